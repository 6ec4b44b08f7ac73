//! Model checking of the shipping core. `stateright` takes [`streamraft::Election`] itself, not a model of it, through
//! every order of events within bounds.
//!
//! ```text
//! cargo test --test model                        # quick tests, small bounds: part of tests/long
//! cargo test --test model -- --include-ignored   # all tests, small bounds: after a change to a core
//! tests/model/large                              # large bounds: for releases
//! ```
//!
//! A state consists of the nodes, the messages in flight, and counters of what has happened (`cluster.rs`). A step
//! delivers any message in flight, ticks a clock, fires a due timer, restarts a node from what it saved, or gives a
//! leader a command.
//!
//! `groups.rs` does the same with [`streamraft::groups::Elections`], many elections in one value, and `log.rs` with
//! [`streamraft::raft::Replication`], the replicated log above one. `register.rs` checks elections through a register,
//! and `without_stores.rs` the tokens of nodes that forget everything, in coarser steps. `standing.rs` checks what the
//! verdicts of comparisons make of each node.
//!
//! All worlds share the search (`run.rs`). The first three also share the table of node states (`tables.rs`) and the
//! messages in flight (`post.rs`). A new rule is a variant of the world's `Fault`, and a check in its `judge.rs`.
//!
//! # Simplifications that lose nothing
//!
//! - **A sent message stays in flight.** It may be delivered at any time, repeatedly, or never. So loss, duplication,
//!   delay and reordering are unbounded and need no steps of their own.
//! - **A crash** before a save equals a crash before the message that led to the save. A crash between a save and the
//!   sending equals a crash after messages that are never delivered (`node.rs`).
//! - **A response that does not change its sender** is put in flight as soon as it is possible (`cluster.rs`).
//! - **A message that can no longer have any effect** is removed from flight (`letters.rs`). Every run checks this with
//!   states and messages that it has met.
//! - **State that no rule reads**, such as counters and absolute time, does not distinguish nodes (`view.rs`). Every run
//!   repeats steps of the core from a second state with the same view, and compares the results (`tables.rs`).
//!
//! # What is bounded
//!
//! Each configuration limits the ticks of all clocks together, the restarts, the commands and the highest term. Within
//! these limits, a run is exhaustive. Further limits:
//!
//! - Nodes are called only at whole ticks. An election timeout is one to three ticks. A heartbeat interval and all random
//!   delays are less than one. Any node can campaign first, depending on whose clock ticks first.
//! - Campaign numbers, which are random in 32 bits, never repeat at a node, even after a restart.
//! - A node that is changing its voters, or asking its leader to, receives no old responses from an older term. Their only
//!   effect would be to send a node again what it already has.
//! - Priorities and commands for followers are explored in `tests/election/invariants/random.rs`, `force_nodes` in
//!   `tests/election/membership/force.rs`, and log positions in `log.rs`.
//! - States are identified by 64-bit hashes. Among 10^8 states, the chance that any two collide is 1 in 3,700.

#![cfg(unix)] // `view.rs` reads instants as they are shown there

use simulator as _;

mod bounds;
mod clocks;
mod cluster;
mod election;
mod founding;
mod groups;
mod judge;
mod lease;
mod letters;
mod log;
mod membership;
mod node;
mod post;
mod register;
mod run;
mod stalls;
mod standing;
mod tables;
mod transfer;
mod view;
mod without_stores;
