//! Tired operators start, stop, edit, copy, lose and misconnect nodes. That must never cause two leaders, or a lasting lack of
//! one. Each seed is one day. A repeated seed prints what happened.

use std::time::Instant;

use crate::founding::day::{Counts, day};
use support::seeds::{number, seeds};

/// The node had given its pre-vote and stopped. It was started again alone, while the others founded a cluster with it.
#[test]
fn a_founder_that_stops_before_the_vote_founds_no_second_cluster() {
    for seed in [72_573, 73_798] {
        day(seed, false, &mut Counts::default()).unwrap();
    }
}

/// Any order of starts, stops, edited lists, lost and swapped disks, cut links and wrong addresses.
#[test]
fn no_operator_mistake_causes_two_leaders_or_a_lasting_outage() {
    if let Some(seed) = number("STREAMRAFT_SEED") {
        let mut counts = Counts::default();
        day(seed, true, &mut counts).unwrap();
        return println!("{counts:?}");
    }
    let start = Instant::now();
    let mut counts = Counts::default();
    let run = |seed| Some((seed, day(seed, false, &mut counts).err()?));
    let failures: Vec<(u64, String)> = seeds(100).filter_map(run).collect();
    println!(
        "evidence | operators | {counts} seconds={:.1}",
        start.elapsed().as_secs_f64()
    );
    let shown = &failures[..failures.len().min(20)];
    assert!(
        failures.is_empty(),
        "{} failures: {shown:#?}",
        failures.len()
    );
    if counts.days >= 100 {
        assert!(counts.led > 0 && counts.converged > 0 && counts.two_groups > 0);
    }
}
