//! The rules of the log, on its core: one by one, against bad input, and under random faults.

mod commit_index;
mod coverage;
mod founding;
mod input;
mod joiners;
mod known_bugs;
mod lost_ballot;
mod lost_disk;
pub(crate) mod one;
mod promotions;
pub(crate) mod random;
mod rules;
mod snapshots;
mod stand_in;
mod successors;
