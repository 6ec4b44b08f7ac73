//! Disks, followers and state machines that are slower than their clients.

mod busy;
mod lagging;
mod load;
mod slow;
mod stuck;
mod warnings;
