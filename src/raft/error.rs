//! The errors of the replicated log that callers see.

use std::fmt;

use super::session::SessionError;
use crate::config::ConfigError;
use crate::runtime::request_queue::NOT_POLLED;
use crate::types::error::debug_as_display;
use crate::types::id::NodeId;

/// An error creating a [`Raft`](super::Raft) node.
#[derive(Clone, PartialEq)]
#[non_exhaustive]
pub enum StartError {
    /// A setting of [`Config`](crate::Config) is invalid.
    Config(ConfigError),
    /// A value of [`LogLimits`](super::LogLimits) is out of range.
    Limit {
        /// The name of the limit.
        field: &'static str,
        /// The value that was given.
        value: u64,
        /// The allowed range.
        rule: String,
    },
    /// The content of the store is inconsistent, because the store is damaged or another program has written to it.
    Damaged(&'static str),
}

impl From<ConfigError> for StartError {
    fn from(error: ConfigError) -> Self {
        Self::Config(error)
    }
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Config(error) => error.fmt(f),
            Self::Limit { field, value, rule } => write!(f, "{field}: {value}: it must be {rule}"),
            Self::Damaged(reason) => write!(f, "the log store is damaged: {reason}"),
        }
    }
}

impl std::error::Error for StartError {}

debug_as_display!(StartError);

/// An error returned by a proposal or a read.
///
/// After [`Unknown`](Self::Unknown), the proposal may still be committed. A [`Session`](Self::Session) error can follow
/// a proposal that was committed. After any other error, the proposal will never be committed.
#[derive(Clone, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum ClientError<I = NodeId> {
    /// This node is not the leader. Send the request to the leader instead.
    NotLeader {
        /// The leader, if known. This is never the node that returned the error.
        leader: Option<I>,
    },
    /// This leader is transferring leadership and does not accept proposals in the meantime. Only
    /// [`Replication::propose`](super::Replication::propose) returns this error; a [`Client`](super::Client) waits
    /// instead.
    Transferring {
        /// The next leader.
        to: I,
    },
    /// The proposal is larger than [`LogLimits::proposal`](super::LogLimits::proposal).
    TooLarge {
        /// The size of the proposal in bytes.
        len: usize,
        /// The maximum size.
        max: usize,
    },
    /// The uncommitted entries have reached [`LogLimits::uncommitted`](super::LogLimits::uncommitted). Only
    /// [`Replication::propose`](super::Replication::propose) returns this error: a [`Client`](super::Client) waits
    /// instead.
    Busy,
    /// The log has run out of indices. Only forged messages can cause this.
    OutOfIndices,
    /// This node lost leadership, stopped or was no longer polled before the entry was committed. The next leader may still commit it.
    ///
    /// To retry safely, propose the command in a [`Session`](super::Session).
    Unknown {
        /// The leader, if this node knows it.
        leader: Option<I>,
    },
    /// The node's [`AppliedStream`](super::AppliedStream) was dropped, so its state may be stale. Only reads return
    /// this error.
    NotApplied,
    /// The state machine has applied more entries than the cluster has committed, so its state comes from another log.
    /// This happens if the log directory is new, or if the state machine's database was copied from elsewhere.
    ///
    /// Start the node with an empty state machine and `applied(0)`, or with the log directory that belongs to the
    /// state.
    AheadOfLog {
        /// The index of the last entry that the state machine has applied, as passed to
        /// [`Raft::applied`](super::Raft::applied).
        applied: u64,
    },
    /// The node has stopped.
    Stopped,
    /// The answer to a session's command is not available.
    Session(SessionError),
    /// Nobody has polled the node for 10 s, so the request was given up without effect.
    NotPolled,
}

impl<I> From<SessionError> for ClientError<I> {
    fn from(error: SessionError) -> Self {
        Self::Session(error)
    }
}

impl<I> ClientError<I> {
    /// Returns the node to ask instead, if the error names one. [`LeaderFinder`](super::LeaderFinder) follows such
    /// redirects without looping.
    #[must_use]
    pub fn leader(&self) -> Option<&I> {
        match self {
            Self::NotLeader { leader } | Self::Unknown { leader } => leader.as_ref(),
            Self::Transferring { to } => Some(to),
            _ => None,
        }
    }
}

impl<I: fmt::Debug> fmt::Display for ClientError<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader {
                leader: Some(leader),
            } => write!(f, "this node is not the leader; ask {leader:?}"),
            Self::NotLeader { leader: None } => {
                f.write_str("this node is not the leader and does not know the leader")
            }
            Self::Transferring { to } => write!(f, "leadership is being handed over to {to:?}"),
            Self::TooLarge { len, max } => {
                write!(
                    f,
                    "proposal of {len} bytes: it must be at most {max} bytes; split it, or raise LogLimits::proposal"
                )
            }
            Self::Busy => f.write_str("too many proposals are waiting to be committed"),
            Self::OutOfIndices => f.write_str("the log has run out of indices"),
            Self::Unknown { leader } => {
                f.write_str("this node lost leadership, stopped or is not being polled, so the outcome is unknown")?;
                match leader {
                    Some(leader) => write!(f, "; the leader is now {leader:?}"),
                    None => Ok(()),
                }
            }
            Self::NotApplied => f.write_str(
                "the stream of applied entries was dropped, so this node's state may be stale",
            ),
            Self::AheadOfLog { applied } => write!(
                f,
                "the state machine has applied entry {applied}, which this cluster has never committed, so its state comes from \
                 another log: start this node with an empty state machine, or with the log directory that belongs to the state"
            ),
            Self::Stopped => f.write_str("the node has stopped"),
            Self::Session(error) => error.fmt(f),
            Self::NotPolled => write!(f, "the request has no effect, because {NOT_POLLED}"),
        }
    }
}

impl<I: fmt::Debug> std::error::Error for ClientError<I> {}

debug_as_display!(ClientError<I: fmt::Debug>);

/// An error storing a snapshot. The log is unchanged, except after [`NotPolled`](Self::NotPolled).
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum CompactError {
    /// The snapshot's position is invalid. It must be that of a committed entry after the end of the installed
    /// snapshot, with that entry's term.
    Position {
        /// The last entry in the snapshot.
        index: u64,
        /// The last entry in the installed snapshot, or 0 without one.
        installed: u64,
        /// The last committed entry.
        commit: u64,
    },
    /// Another snapshot is being written, sent or received. Try again later.
    Busy,
    /// The part does not start where the previous one ended.
    Order,
    /// The parts do not match the checksum of the snapshot.
    Checksum,
    /// The node has stopped.
    Stopped,
    /// There is not enough disk space for the snapshot.
    Full,
    /// Nobody has polled the node for 10 s. If the node had begun to store the snapshot, it may still finish.
    NotPolled,
}

impl fmt::Display for CompactError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Position {
                index,
                installed,
                commit,
            } => write!(
                f,
                "snapshot ends at entry {index}: it must end after entry {installed} (the end of the installed snapshot), \
                 but not after entry {commit} (the last committed one)"
            ),
            Self::Busy => f.write_str("another snapshot is in progress: try again later"),
            Self::Full => f.write_str(
                "there is not enough disk space for the snapshot: enlarge the volume, or shrink the state with commands, but delete no file of the log",
            ),
            Self::NotPolled => write!(f, "the snapshot may or may not be stored, because {NOT_POLLED}"),
            Self::Order => f.write_str("the snapshot part is out of order: it must start where the previous part ended"),
            Self::Checksum => f.write_str("the parts do not match the checksum of the snapshot"),
            Self::Stopped => f.write_str("the node has stopped"),
        }
    }
}

impl std::error::Error for CompactError {}

debug_as_display!(CompactError);
