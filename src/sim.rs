//! A deterministic cluster simulator for tests.
//!
//! Nodes, the network, disks and clocks all run on virtual time, and all randomness comes from one seed.
//!
//! The simulator runs the same [`Election`](crate::Election) as a real node. It injects faults, and checks Raft's
//! invariants after every event. If a run violates an invariant, the simulator shrinks the run to a few faults and
//! reports its seed, with which you can replay it.
//!
//! ```
//! use streamraft::sim::Cluster;
//!
//! // Twenty random runs with crashes, partitions, pauses, slow disks, lost messages and clocks that drift.
//! let summary = Cluster::elections([1, 2, 3]).check(0..20)?;
//! assert!(summary.elections >= 20);
//! # Ok::<(), streamraft::sim::Failure>(())
//! ```
//!
//! | To | Use |
//! |---|---|
//! | run random faults | [`Cluster::elections`], then [`Builder::check`] |
//! | write a test step by step | [`Builder::build`], then the methods of [`Cluster`] |
//! | inspect nodes, leases and disks | [`Cluster::world`] |
//! | test your own protocol | [`Protocol`] and [`Cluster::of`] |
//! | test a state machine over a replicated log | `LogNode` (feature `raft`) |
//! | add a custom invariant | [`Invariant`] |
//!
#![doc = include_str!(concat!(env!("OUT_DIR"), "/src/sim.md"))]

mod builder;
mod chart;
mod clock;
mod cluster;
mod conditions;
mod election;
mod failure;
mod faults;
#[cfg(feature = "groups")]
mod groups;
mod invariant;
#[cfg(feature = "raft")]
mod log;
mod node;
mod protocol;
mod random;
mod register;
mod register_election;
mod rng;
mod summary;
mod timing;
#[cfg(all(feature = "codec", feature = "file"))]
mod witness;
mod world;

pub use builder::Builder;
pub use cluster::Cluster;
pub use conditions::Conditions;
pub use failure::Failure;
pub use faults::Faults;
pub use invariant::{Event, Invariant};
#[cfg(feature = "raft")]
pub use log::{LogInput, LogNode, StateMachine};
pub use protocol::{Boot, Output, Protocol};
pub use rng::Rng;
pub use summary::Summary;
pub use world::World;
