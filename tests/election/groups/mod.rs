//! Tests of `Groups`: its contract as a stream and a sink, link heartbeats, faults, outsiders, mistakes, and the cost at rest.
//! Time is virtual, except in one test that blocks a thread.

mod backlog;
mod bad_input;
mod beats;
mod busy;
mod chaos;
mod close;
mod contract;
mod faults;
mod forged;
mod hand;
mod leadership;
mod membership;
mod mistakes;
mod over;
mod race;
pub(crate) mod random;
mod removal;
mod scale;
mod turns;
mod wakes;
pub(crate) mod world;
