//! Voters change one at a time, and every node learns of the change.

mod newer;
mod removal;
mod requests;
mod spreading;
mod steps;
