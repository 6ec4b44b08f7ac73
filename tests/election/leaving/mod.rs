//! A leader that transfers, resigns or stops finishes its work and hands over.

mod drain;
mod old_handovers;
mod overlaps;
mod pairs;
mod resign;
mod step_down;
mod timeout_now;
mod transfer;
