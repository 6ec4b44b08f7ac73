//! Leader election through a compare-and-swap register. Replicas need no peer list, stable identity or disk.
//!
//! All that they share is a [`Register`](crate::Register): one small value that names the leader and the standbys that may take over.
//! The replicas find each other through it, and then exchange heartbeats directly. This module is the protocol, without a clock, I/O
//! or randomness. [`RegisterNode`](crate::RegisterNode) polls it, and [`Replica`](crate::Replica) runs it for a service.
//! [The contributor's page](crate::guide::contributing::register_election) explains the protocol, and why two leases never overlap.

mod adaptive_lease;
mod admission;
mod claims;
#[cfg(all(feature = "tcp", feature = "file"))]
mod codec;
mod election;
mod follower;
mod foreign_holder;
#[cfg(all(feature = "tcp", feature = "file"))]
mod id;
mod leader;
mod lifetimes;
mod not_before;
mod peers;
pub(crate) mod record;
mod register_state;
mod secrets;
mod settings;
pub(crate) mod shares;
mod shutdown;
mod standbys;
#[cfg(any(feature = "sim", all(feature = "tcp", feature = "file")))]
pub(crate) mod timetable;
pub(crate) mod watermarks;
mod write_check;

use std::sync::Arc;

pub use election::Election;
#[cfg(all(feature = "tcp", feature = "file"))]
pub use id::ReplicaId;
pub use record::{Record, VersionedRecord};
pub use settings::Settings;
pub use shares::{Assignment, AssignmentAck};

/// A message between two replicas.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Message<I> {
    /// From the leader to all others.
    Heartbeat {
        /// Counts the leader's heartbeats.
        round: u64,
        /// The value of the register and its version. The promise in it is that of this heartbeat.
        entry: Arc<VersionedRecord<I>>,
        /// The leader has released its lease, and the receiver may take over.
        is_over: bool,
    },
    /// The receiver of a heartbeat promises not to take over for a while.
    Answer {
        /// The round of the heartbeat.
        round: u64,
        /// How well the sender could lead.
        standing: Standing,
    },
    /// Asks a leader for heartbeats.
    Hello,
    /// From the leader: the assignment of shares to the receiver.
    Order(Box<Assignment>),
    /// Acknowledges an assignment: which shares the sender owns.
    Report(Box<AssignmentAck>),
    /// In place of a message: the transport reports that the process of the sender has certainly exited. If that is wrong, two
    /// replicas can lead at once.
    Ended,
    /// A kind that only a newer release knows.
    Unknown,
    /// From a leader that hands over: its successor, so that the followers find the next leader without reading the register.
    Heir(Arc<I>),
    /// To the leader: the [machine](Election::set_machine) on which the sender runs.
    Machine(u64),
    /// From a new replica that has read the record with this token and number: asks the leader to write a newer one. Reading that
    /// one shows that both use the same register.
    RequestWrite(u64, u64),
    /// From a leader that cannot reach the register: asks a standby to show that it can write.
    CheckRegister,
    /// Answers [`CheckRegister`](Self::CheckRegister) with the round of heartbeats in which the sender's last write succeeded.
    RegisterChecked(Option<u64>),
}

/// How well a replica can lead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[expect(clippy::exhaustive_structs, reason = "a part of a message")]
pub struct Standing {
    /// It is stopping or may never lead, so it must not become a standby.
    pub is_leaving: bool,
    /// Whether it can do the work.
    pub is_fit: bool,
    /// Higher ones are preferred.
    pub priority: u64,
    /// How long it has run, in milliseconds. A deployment stops the oldest replicas first, so the youngest is preferred.
    pub age: u64,
}

impl Standing {
    fn merit(self) -> (bool, u64) {
        (self.is_fit, self.priority)
    }
}

/// The kinds of messages. A newer message of a kind replaces an older one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[doc(hidden)]
#[non_exhaustive]
pub enum Kind {
    Heartbeat,
    Answer,
    Hello,
    Order,
    Report,
    Other,
    Heir,
    Machine,
    RequestWrite,
    CheckRegister,
    RegisterChecked,
}

impl<I> Message<I> {
    const fn kind(&self) -> Kind {
        match self {
            Self::Heartbeat { .. } => Kind::Heartbeat,
            Self::Answer { .. } => Kind::Answer,
            Self::Hello => Kind::Hello,
            Self::Order(_) => Kind::Order,
            Self::Report(_) => Kind::Report,
            Self::Heir(_) => Kind::Heir,
            Self::Machine(_) => Kind::Machine,
            Self::RequestWrite(..) => Kind::RequestWrite,
            Self::CheckRegister => Kind::CheckRegister,
            Self::RegisterChecked(_) => Kind::RegisterChecked,
            Self::Ended | Self::Unknown => Kind::Other,
        }
    }
}

/// An operation on the register.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Action<I> {
    /// Read the value.
    Read,
    /// Write the record if the register still has this version. `None`: if it holds no value.
    Swap(Option<Arc<str>>, Record<I>),
}

/// The result of an [`Action`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Outcome<I> {
    /// The value that was read, if there is one.
    Read(Option<Arc<VersionedRecord<I>>>),
    /// The record was written, and this is its version.
    Swapped(Arc<str>),
    /// The register has another version, and nothing was written.
    Conflict,
    /// It is not known whether the operation took effect. Every error and every time-out is of this kind.
    Unknown,
}

/// An input of an [`Election`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Input<I> {
    /// A message from another replica. The transport must make sure that nobody else can use its id.
    Message(I, Message<I>),
    /// The operation with this number has ended.
    Done(u64, Outcome<I>),
    /// Whether this replica can do the work.
    SetFit(bool),
    /// Whether the leader's own job can work here. If not, another replica is preferred as leader, but this one keeps its shares.
    SetJobFit(bool),
    /// Replicas with a higher priority are preferred as leader.
    SetPriority(u64),
    /// Hand over to another replica.
    Resign,
    /// Hand over, and exit. The second time, without waiting for the work.
    Stop,
    /// The work of a leader that is [draining](Election::is_draining) has finished.
    WorkDone,
    /// The work on these shares has ended, each under this token. If it should go on, it needs another token.
    SharesDone(Vec<(u32, u64)>),
    /// The work on these shares must finish now, because it needs another token.
    FinishShares(Vec<u32>),
    /// The shares whose work keeps failing on this replica. Another one gets them, if there is any.
    SetUnfitShares(Vec<u32>),
    /// Another thread has read the clock and has seen the lease end.
    LeaseSeenToEnd,
    /// A message from an unauthenticated sender. It is ignored.
    #[doc(hidden)]
    Guest(I, Message<I>),
    /// Raises a watermark: the register should hold at least this number under this name. This replica writes it as soon as it leads, and
    /// [`Election::watermark`] shows it. With 0, the watermark is only watched. Ignored for a name that
    /// [a schedule](crate::guide::schedules) cannot have, and beyond 100 names.
    RaiseMark(String, u64),
}

/// An output of an [`Election`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Output<I> {
    /// Send a message.
    Send(I, Message<I>),
    /// Carry out an operation on the register, and report it under this number. Only the newest one counts.
    Operate(u64, Action<I>),
}
