//! A replicated log on top of the election (feature `raft`).
//!
//! Every node applies the same commands in the same order. A command is committed when a majority of the voters has it
//! on disk. This is the byte-level API, for large states and custom state machines. Most services should start with the
//! [typed API](crate::guide::replicated_state) instead.
//!
//! | To | Use |
//! |---|---|
//! | run a node | [`Raft`], with [`LogLimits`] |
//! | propose commands and read | [`Client`], and [`LeaderFinder`] to find the leader, even from another process |
//! | apply committed commands | `Raft::state_machine` (feature `codec`), or your own loop over [`AppliedStream`] |
//! | run each command exactly once | [`Session`] in the client, [`Sessions`] in the state machine |
//! | store the log | `DiskLog` (feature `raft-redb`), [`MemoryLog`], or your own [`LogStore`] |
//! | drive a node yourself, without tokio | [`Replication`] |
//!
#![doc = include_str!(concat!(env!("OUT_DIR"), "/src/raft.md"))]

mod applied;
mod applied_index;
mod bulk;
mod client;
mod compaction;
mod entry;
mod error;
mod feed;
mod flow;
mod leader_finder;
mod legacy;
mod limits;
mod links;
mod message;
mod node;
mod pace;
mod pending;
pub(crate) mod relay;
#[cfg(feature = "codec")]
mod remote;
mod replication;
mod rules;
mod session;
mod sizes;
#[cfg(feature = "codec")]
mod state_machine;
mod store;
mod tail;
mod terms;
mod watchdog;
mod wire;

pub use applied::{Applied, AppliedStream};
pub use client::Client;
pub use entry::{Batch, Entry, EntryKind};
pub use error::{ClientError, CompactError, StartError};
pub use leader_finder::LeaderFinder;
pub use limits::LogLimits;
#[doc(hidden)]
pub use links::Links;
pub use message::RaftMessage;
#[doc(hidden)]
pub use message::{
    AppendEntries, AppendEntriesResponse, Conflict, Envelope, Forward, InstallSnapshot,
    InstallSnapshotResponse, LogHeader, Mark, Part, ReadIndexResponse, Receipt, Report, Whole,
};
pub use node::Raft;
#[cfg(feature = "replicated")]
pub(crate) use node::{Origin, SaveRequest};
#[doc(hidden)]
pub use replication::Read;
pub use replication::{LogStats, ReadIndex, Replication};
pub use session::{Session, SessionError, SessionLimits, SessionRequest, Sessions};
#[doc(hidden)]
pub use store::Write;
#[cfg(feature = "raft-redb")]
pub use store::{DiskLog, DiskLogError};
pub use store::{
    LogStore, LogStoreError, MemoryLog, Recovered, SavedCommit, Snapshot, SnapshotPart,
};
