//! The names of 0.1.1 and 0.1.2 for [`register_election`](crate::register_election), so that their programs keep compiling.

#[cfg(all(feature = "tcp", feature = "file"))]
pub use crate::register_election::ReplicaId as Seat;
pub use crate::register_election::{
    Action, Assignment as Order, AssignmentAck as Report, Election, Input, Kind, Message, Outcome,
    Output, Record, Settings, Standing, VersionedRecord as Entry,
};
#[cfg(all(feature = "tcp", feature = "file"))]
pub use crate::replica::{Schedule, Shares};

#[doc(hidden)]
impl<I: crate::types::id::Id> Election<I> {
    pub fn set_next_word(&mut self, random: u128) {
        self.set_next_secret(random);
    }

    #[must_use]
    pub fn words(&self) -> &[u128] {
        self.secrets()
    }

    #[must_use]
    pub fn mark(&self, name: &str) -> Option<(u64, bool)> {
        self.watermark(name)
    }
}
