//! What an operator needs from a node: its status log, the stream of leaders, and the wait for a change of the voters.

mod dangers;
mod defaults;
mod dropouts;
mod leaders;
mod procedures;
mod replicas;
mod slow_stores;
mod stalls;
mod status_log;
mod waits;
mod world;
mod wrong_lists;
