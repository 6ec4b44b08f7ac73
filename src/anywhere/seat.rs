//! [`Seat`]: the id of a process, and where the others reach it.

use std::fmt;
use std::sync::Arc;

use crate::id::NodeId;

/// One process: its id, which no other process ever has, and the address at which the others reach it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "tools read it from the register")]
pub struct Seat {
    /// The name of the host or pod, a dot, and a random number.
    pub id: NodeId,
    /// The address, as `HOST:PORT`.
    pub address: Arc<str>,
}

impl fmt::Debug for Seat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.id, self.address)
    }
}

impl fmt::Display for Seat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.id.fmt(f)
    }
}
