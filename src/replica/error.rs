//! [`ReplicaError`].

use std::{error, fmt};

use crate::config::ConfigError;
use crate::store::FileStoreError;
use crate::transport::{MeshBuildError, MeshError};
use crate::types::error::debug_as_display;

/// An error that prevents a replica from starting, continuing or stopping cleanly.
#[non_exhaustive]
pub enum ReplicaError {
    /// A setting is missing or invalid.
    Setting {
        /// The name of the environment variable, or of the field.
        name: String,
        /// The problem, and how to fix it.
        problem: String,
    },
    /// An election setting is invalid.
    Config(ConfigError),
    /// The vote file is unusable.
    Store(FileStoreError),
    /// The listener cannot be bound, or the certificates are invalid.
    Transport(MeshBuildError),
    /// The replicated log or its state machine has failed, or a backup is unusable. The cause names the problem and the fix.
    Log(Box<dyn error::Error + Send + Sync>),
    /// The peers have shut this replica out, because another live process has its id.
    Duplicate(MeshError),
    /// The replica has stopped without saving a [write-behind state](crate::guide::divide_work#write-behind) that was used since its last save.
    /// Changes may be lost. A guard does not show whether its holder has only read the state.
    Unsaved,
}

impl fmt::Display for ReplicaError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Setting { name, problem } => write!(f, "{name}: {problem}"),
            Self::Config(error) => error.fmt(f),
            Self::Store(error) => error.fmt(f),
            Self::Transport(error) => error.fmt(f),
            Self::Duplicate(error) => error.fmt(f),
            Self::Log(error) => error.fmt(f),
            Self::Unsaved => f.write_str(
                "the replica has stopped without saving its state, which was used since the last save, so changes may be lost: its log names the cause",
            ),
        }
    }
}

debug_as_display!(ReplicaError);

impl error::Error for ReplicaError {}

impl From<ConfigError> for ReplicaError {
    fn from(error: ConfigError) -> Self {
        Self::Config(error)
    }
}

impl From<FileStoreError> for ReplicaError {
    fn from(error: FileStoreError) -> Self {
        Self::Store(error)
    }
}

impl From<MeshBuildError> for ReplicaError {
    fn from(error: MeshBuildError) -> Self {
        Self::Transport(error)
    }
}
