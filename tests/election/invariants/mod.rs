//! All rules of safety at once, at every step of runs with random faults.

mod judge;
pub(crate) mod random;
