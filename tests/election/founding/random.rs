//! Tired operators start, stop, edit, copy, lose and misconnect nodes. That must never cause two leaders, or a lasting lack of
//! one. Each seed is one day. A repeated seed prints what happened.

use std::time::Instant;

use crate::founding::day::{Counts, day};
use support::seeds::{is_repeated, seeds};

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
    let start = Instant::now();
    let mut counts = Counts::default();
    for seed in seeds(100) {
        day(seed, is_repeated(), &mut counts).unwrap();
    }
    println!(
        "evidence | operators | {counts} seconds={:.1}",
        start.elapsed().as_secs_f64()
    );
    if counts.days >= 100 {
        assert!(counts.led > 0 && counts.converged > 0 && counts.two_groups > 0);
    }
}
