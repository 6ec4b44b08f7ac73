//! The election rules on virtual time.

use simulator as _;

mod allocations;
mod anywhere;
mod cluster;
mod config;
mod details;
mod end_of_terms;
mod failing_work;
mod failover;
mod faults;
mod fitness;
mod groups;
mod judge;
mod knowledge;
mod known_bugs;
mod leadership;
mod long_lease;
mod membership;
mod newer;
mod node;
mod one;
mod operator;
mod paper;
mod preferred;
mod priority;
mod renewal;
mod rollout;
mod rounds;
mod shares;
mod sim;
mod witness;
mod work;
