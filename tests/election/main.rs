//! The election on virtual time. `src/guide/contributing/tests.md` says which folder guards which promise.

use simulator as _;

mod campaign;
mod cluster;
mod config;
mod founding;
mod grid;
mod groups;
mod invariants;
mod leadership;
mod lease;
mod leaving;
mod membership;
mod node;
mod one;
mod receive;
mod register;
mod release;
mod sim;
mod slow_hosts;
mod stalls;
mod votes;
mod witness;
