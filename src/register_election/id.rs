//! [`ReplicaId`]: the id of a process, and where the other replicas reach it.

use std::fmt;
use std::sync::Arc;

use crate::types::id::NodeId;

/// One process: its id, which no other process ever has, and the address at which the other replicas reach it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "tools read it from the register")]
pub struct ReplicaId {
    /// The name of the host or pod, a dot, and the fingerprint of the process's key or a random number.
    pub id: NodeId,
    /// The address, as `HOST:PORT`.
    #[serde(with = "crate::types::shared")]
    pub address: Arc<str>,
}

impl ReplicaId {
    /// The part of the id that is new at each start.
    pub(crate) fn suffix(&self) -> &str {
        self.id.as_str().rsplit_once('.').map_or("", |(_, it)| it)
    }
}

impl fmt::Debug for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // An unauthenticated peer chooses both parts. Without escaping, a line break in them would forge a line in the log.
        let (id, address) = (self.id.as_str(), &self.address);
        write!(f, "{}@{}", id.escape_debug(), address.escape_debug())
    }
}

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.id.fmt(f)
    }
}
