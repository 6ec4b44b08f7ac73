//! A cluster with a quorum gets a leader soon and keeps it: which node campaigns, and when.

mod candidates;
mod disconnects;
mod failover;
mod fitness;
mod liveness;
mod priority;
mod ranks;
mod rollout;
mod slow_disks;
mod stable_leader;
mod succession;
mod timeouts;
