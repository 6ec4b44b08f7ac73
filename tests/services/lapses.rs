//! The log explains a failover that has waited for an extended promise, and dropouts that keep restarting the job.

use std::time::Duration;

use crate::check;
use crate::plan::{Event, Features, Plan, Target};
use crate::scenarios::{QUICK, SECOND, plan};
use crate::timeline::ms;
use crate::world::World;

const LONG_WAIT: &str = "the failover has waited";
const DROPOUT: &str = "the lease has expired again";

fn job() -> Features {
    Features {
        job: QUICK,
        ..Features::default()
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn only_a_successor_that_has_waited_for_an_extended_promise_says_so() {
    let stall = (3, Event::Stall(Target::Leader, ms(380)));
    let kill = (2, Event::Kill(Target::Leader, SECOND));
    let restart = (2, Event::Restart(Target::Leader));
    for (events, lines) in [
        (&[stall, kill][..], 1),
        (&[stall, restart], 0),
        (&[kill], 0),
    ] {
        let history = check(&plan(job(), events)).history();
        let remedy = "instead of 500ms, because delays had extended it: a lease grows to at most 16 times promise";
        let counts = [LONG_WAIT, remedy].map(|it| history.matches(it).count());
        assert_eq!(counts, [lines; 2], "{history}");
    }
}

/// Cuts these replicas off from the others and the register, twice. Returns the number of the job's restarts, and the log.
fn dropouts(features: Features, targets: &[Target], length: Duration) -> (usize, String) {
    let cut = |pause| {
        let pauses = std::iter::once(pause).chain(std::iter::repeat(Duration::ZERO));
        pauses.zip(targets.iter().map(|it| Event::Partition(*it, length, true)))
    };
    let ledger = World::run(Plan {
        replicas: 3,
        // A needless takeover extends the promise for up to 15 s.
        events: cut(3 * SECOND).chain(cut(ms(16_030))).collect(),
        ..plan(features, &[])
    });
    let (history, timeline) = (ledger.history(), ledger.timeline());
    let is_restart = |start| (timeline.service.0..timeline.service.1).contains(&start);
    let leases = timeline.leases_of(None);
    (
        leases.filter(|(_, it)| is_restart(it.span.0)).count(),
        history,
    )
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn the_second_dropout_names_a_promise_that_bridges_it() {
    for targets in [&[Target::Leader][..], &[0, 1, 2].map(Target::Any)] {
        let (restarts, history) = dropouts(job(), targets, ms(700));
        assert_eq!(
            (restarts, history.matches(DROPOUT).count()),
            (2, 1),
            "{history}"
        );
        let (_, advice) = history.split_once("or set promise=").expect(&history);
        let promise = Some(ms(advice.split_once("ms").unwrap().0.parse().unwrap()));
        assert!(promise <= Some(3 * SECOND), "{history}");
        let (restarts, history) = dropouts(Features { promise, ..job() }, targets, ms(700));
        assert_eq!(
            (restarts, history.matches(DROPOUT).count()),
            (0, 0),
            "{history}"
        );
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn no_promise_is_advised_that_shares_do_not_allow() {
    let features = Features {
        share_job: QUICK,
        ..job()
    };
    let (_, history) = dropouts(features, &[Target::Leader], ms(1_500));
    assert_eq!(
        history.matches("no allowed promise").count(),
        1,
        "{history}"
    );
}

#[test]
fn neither_a_crash_nor_a_leaders_own_stall_counts_as_a_dropout() {
    let (kill, stall) = (
        Event::Kill(Target::Leader, SECOND),
        Event::Stall(Target::Leader, ms(700)),
    );
    let dropout = Event::Partition(Target::Leader, ms(700), true);
    for events in [[(3, kill), (5, dropout)], [(3, dropout), (5, stall)]] {
        let history = check(&plan(job(), &events)).history();
        assert!(!history.contains(DROPOUT), "{history}");
    }
}
