//! Tests of the replicated log. `README.md` lists them.

use simulator as _;

mod busy;
mod commit_index;
mod comparisons;
mod conversation;
mod coverage;
mod disk;
mod encrypted;
mod formats;
mod ids;
mod input;
mod jobs;
mod joiners;
mod known_bugs;
mod lagging;
mod linear;
mod load;
mod loopback;
mod lost_disk;
mod misuse;
mod new_rules;
mod node;
mod one;
mod over;
mod parking;
mod properties;
mod queue;
mod random;
mod repairs;
mod replicated;
mod rules;
mod session_table;
mod sessions;
mod slow;
mod snapshots;
mod state_machine;
mod state_types;
mod stores;
mod stuck;
mod successors;
mod values;
mod wire;

#[path = "../../examples/log_in_memory.rs"]
mod example;

use std::time::Duration;

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

#[test]
fn the_in_memory_log_example_runs() {
    example::main().unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_in_memory_log_example_returns_the_right_sums() {
    assert_eq!(example::run().await.unwrap(), [5_250, 5_250]);
}
