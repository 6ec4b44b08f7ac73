//! The names of 0.1.1 and 0.1.2 for [`register_election`](crate::register_election), so that their programs keep compiling.

#[cfg(all(feature = "tcp", feature = "file"))]
pub use crate::register_election::ReplicaId as Seat;
pub use crate::register_election::{
    Action, Assignment as Order, AssignmentAck as Report, Election, Input, Kind, Message, Outcome,
    Output, Record, Settings, Standing, VersionedRecord as Entry,
};
#[cfg(all(feature = "tcp", feature = "file"))]
pub use crate::replica::{Schedule, Shares};
