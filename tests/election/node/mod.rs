//! The contract of the node as a stream and a sink. Each test abuses one clause. Time is virtual: what takes a day here takes
//! no time.

mod allocations;
mod bounds;
mod cancel;
mod close;
mod crash;
pub(crate) mod hand;
mod lapse;
mod mistakes;
mod order;
mod tasks;
mod time;
mod traits;
mod wakes;
mod world;
