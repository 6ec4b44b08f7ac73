//! Fixed plans for the faults that the random ones have found. Their seeds still choose how long each piece of work takes, so after a change
//! to the application, check that each plan fails without its fix.

use std::time::Duration;

use crate::check;
use crate::plan::{Event, Features, Plan, Settings, Target, Work};
use crate::register::{Access, Outage};
use crate::timeline::{Span, ms};

pub(crate) const SECOND: Duration = Duration::from_secs(1);

pub(crate) const SETTINGS: Settings = Settings {
    shares: 2,
    drain_timeout: Duration::from_secs(20),
    calendar_offset: 0,
};

pub(crate) const QUICK: Option<Work> = Some(Work::Quick);
pub(crate) const SLOW: Option<Work> = Some(Work::Slow);

/// Two replicas, and each event this many seconds after the last.
pub(crate) fn plan(features: Features, events: &[(u32, Event)]) -> Plan {
    Plan {
        seed: 1,
        replicas: 2,
        latency: Duration::from_millis(1),
        register_latency: Duration::from_millis(5),
        has_write_limit: false,
        access: Access::default(),
        period: 2,
        settings: SETTINGS,
        features,
        events: events
            .iter()
            .map(|(pause, it)| (*pause * SECOND, *it))
            .collect(),
    }
}

/// Case 24.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_slow_share_does_not_pause_the_leader() {
    let features = Features {
        job: QUICK,
        share_job: SLOW,
        ..Features::default()
    };
    let settings = Settings {
        shares: 1,
        ..SETTINGS
    };
    // After the first restart, the leader owns the share.
    let restart = Event::Restart(Target::Leader);
    let plan = plan(features, &[(1, restart), (3, restart)]);
    check(&Plan {
        seed: 3,
        settings,
        ..plan
    });
}

/// Cases 22 and 24. The stall lengthens the promise, and with it the lease of the leader's own share, on which requests hang.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_slow_share_does_not_pause_a_stopping_leader_whose_promise_a_stall_has_lengthened() {
    let features = Features {
        key_requests: Some(Work::Hanging),
        ..Features::default()
    };
    let settings = Settings {
        shares: 1,
        ..SETTINGS
    };
    check(&Plan {
        seed: 307_871,
        replicas: 1,
        latency: ms(2),
        register_latency: ms(27),
        settings,
        events: vec![
            (ms(88), Event::Stall(Target::Leader, ms(1_054))),
            (ms(7_096), Event::Update(settings, true)),
        ],
        ..plan(features, &[])
    });
}

/// Case 24. The third failure of the job moves the leadership while the stopping owner of the share still drains.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_slow_share_does_not_pause_a_leader_whose_job_keeps_failing() {
    let features = Features {
        job: Some(Work::Broken),
        share_job: Some(Work::Hanging),
        ..Features::default()
    };
    let settings = Settings {
        shares: 1,
        drain_timeout: 5 * SECOND,
        ..SETTINGS
    };
    let ledger = check(&Plan {
        seed: 2,
        replicas: 3,
        settings,
        ..plan(features, &[(2, Event::Restart(Target::Any(2)))])
    });
    let timeline = ledger.timeline();
    let shares = timeline.leases_of(Some(0)).map(|(_, it)| it);
    let share = shares.min_by_key(|it| it.span).unwrap();
    let draining = Span(share.open().1, share.span.1);
    let mut successors = timeline.leases_of(None).filter(|(id, _)| id.0 != 1);
    let has_moved = successors.any(|(_, it)| draining.meets(Span::at(it.span.0)));
    assert!(has_moved, "{}", ledger.history());
}

/// Case 24. The share's work returns in the first plan, and meets the drain timeout in the second.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_share_that_finishes_between_two_leaders_moves_at_once() {
    let features = Features {
        share_job: SLOW,
        ..Features::default()
    };
    let restart = (2, Event::Restart(Target::Leader));
    for (seed, drain_timeout) in [(5, 20 * SECOND), (1, ms(1_400))] {
        let ledger = check(&Plan {
            seed,
            // This widens the time between the two leaders.
            register_latency: ms(400),
            settings: Settings {
                shares: 1,
                drain_timeout,
                ..SETTINGS
            },
            ..plan(features.clone(), &[restart, restart])
        });
        let timeline = ledger.timeline();
        let last_gap = |key| {
            let leases = timeline.leases_of(key).map(|it| it.1.span);
            timeline.service.without(leases).pop().unwrap()
        };
        let (leaders, owners) = (last_gap(None), last_gap(Some(0)));
        let finish = Span::at(owners.0);
        assert!(
            leaders.extended(ms(400)).meets(finish),
            "choose another seed: {leaders:?} {owners:?}"
        );
        // A new leader waits 2 s for a share whose owner it does not know.
        assert!(owners.1 < leaders.1 + SECOND, "{leaders:?} {owners:?}");
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn an_update_that_changes_the_number_of_shares_fails_no_request_and_loses_no_write() {
    let features = Features {
        key_requests: QUICK,
        state: QUICK,
        ..Features::default()
    };
    let update = Event::Update(
        Settings {
            shares: 5,
            ..SETTINGS
        },
        true,
    );
    check(&Plan {
        replicas: 4,
        ..plan(features, &[(1, update)])
    });
}

/// Cases 20 and 25. The stop comes before the leader has asked its standby, while a run waits to be recorded.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_stopping_leader_that_has_lost_the_register_does_not_wait_for_its_drain_timeout() {
    let features = Features {
        job: QUICK,
        schedule: QUICK,
        ..Features::default()
    };
    let loss = Event::LoseRegister(Target::Leader, Outage::Refuses, 14 * SECOND);
    let ledger = check(&plan(
        features,
        &[(3, loss), (2, Event::Stop(Target::Leader))],
    ));
    let took = ledger.job_starts_after("loses the register")[0];
    assert!(took < 10 * SECOND, "{took:?}");
}

/// Case 24. The slow register keeps the service without a leader while the follower stops.
#[test]
fn a_follower_that_stops_between_two_leaders_hands_its_shares_over_at_once() {
    let features = Features {
        share_job: QUICK,
        ..Features::default()
    };
    let mut plan = plan(features, &[(3, Event::Stop(Target::Leader))]);
    plan.events.push((ms(300), Event::Stop(Target::Any(0))));
    (plan.replicas, plan.settings.shares) = (3, 6);
    plan.register_latency = ms(100);
    check(&plan);
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_job_that_heeds_the_notice_is_not_cancelled_and_restarts_whenever_the_outage_ends() {
    let features = Features {
        job: QUICK,
        heeds_notice: true,
        ..Features::default()
    };
    let mut outcomes = std::collections::BTreeSet::new();
    for millis in [23_500, 30_000] {
        let outage = Event::Outage(Outage::Refuses, Duration::from_millis(millis));
        let history = check(&plan(features.clone(), &[(1, outage)])).history();
        assert!(!history.contains("cancelled"), "{history}");
        outcomes.insert(["ahead of its lease", "the lease expired"].map(|it| history.contains(it)));
    }
    assert!(
        outcomes.contains(&[true, false]) && outcomes.contains(&[true, true]),
        "{outcomes:?}"
    );
}

#[test]
fn a_standby_that_stops_during_an_outage_does_not_stop_the_job() {
    let features = Features {
        job: QUICK,
        ..Features::default()
    };
    let outage = Event::Outage(Outage::Refuses, 12 * SECOND);
    let events = [(2, outage), (1, Event::Restart(Target::Any(1)))];
    let history = check(&plan(features, &events)).history();
    assert!(!history.contains("cancelled"), "{history}");
}

/// The ledger allows the job no pause here. The first stop makes the leader replace a standby with a write that is never answered.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn followers_that_stop_one_by_one_during_an_outage_do_not_stop_the_job() {
    let outage = Event::Outage(Outage::Refuses, 11 * SECOND);
    let stop = (1, Event::Stop(Target::Any(1)));
    check(&Plan {
        replicas: 5,
        ..plan(quick_job(), &[(3, outage), stop, stop, stop, stop])
    });
}

/// Slow work is nearly always in the middle of a round. The plan is gentle, so the ledger accepts no lost change and no refusal.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_handover_saves_the_last_change_of_each_job() {
    let features = Features {
        job: SLOW,
        schedule: SLOW,
        share_job: SLOW,
        state: SLOW,
        jobs_use_state: true,
        ..Features::default()
    };
    let restart = Event::Restart(Target::Leader);
    let plan = plan(features, &[(2, restart), (2, restart)]);
    assert!(plan.is_gentle());
    check(&Plan { period: 20, ..plan });
}

pub(crate) fn quick_job() -> Features {
    Features {
        job: QUICK,
        ..Features::default()
    }
}

#[test]
fn a_rolling_update_changes_the_leader_once() {
    let plan = plan(quick_job(), &[(5, Event::Update(SETTINGS, true))]);
    let ledger = check(&Plan {
        replicas: 3,
        ..plan
    });
    let starts = ledger.job_starts_after("Update");
    assert_eq!(starts.len(), 1, "{starts:?}\n{}", ledger.history());
}

/// The outage ends after the first warning of each replica, and before the second one is due.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn without_a_register_every_replica_says_that_nobody_leads() {
    let outage = Event::Outage(Outage::Refuses, 30 * SECOND);
    let plan = plan(quick_job(), &[(1, outage)]);
    let history = check(&Plan {
        replicas: 3,
        ..plan
    })
    .history();
    let warnings = history.lines().filter(|it| it.contains("no leader for"));
    let warnings: Vec<&str> = warnings.collect();
    assert_eq!(warnings.len(), 3, "{history}");
    for process in [" p1 ", " p2 ", " p3 "] {
        let explains = |it: &&str| it.contains(process) && it.contains("s: the register: ");
        assert!(warnings.iter().any(explains), "{process}\n{history}");
    }
}

/// The outage spares the newcomer, which takes over when the record has expired. The others learn of that when the outage ends.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_new_leader_is_not_reported_as_unreachable_before_it_could_be_heard() {
    let outage = Event::Outage(Outage::Refuses, 45 * SECOND);
    let plan = plan(
        quick_job(),
        &[(2, outage), (1, Event::Kill(Target::Leader, SECOND))],
    );
    let history = check(&plan).history();
    let is_about = |text| {
        history
            .lines()
            .any(|it| it.contains(text) && it.contains(" p2 "))
    };
    assert!(
        is_about(": p3.") && !is_about("the leader p3."),
        "{history}"
    );
}

/// Case 10. The 17 s before the kill include the 2 s of the stall.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn failover_is_fast_15_seconds_after_one_stall_and_slow_after_two() {
    let stall = Event::Stall(Target::Leader, 2 * SECOND);
    let kill = Event::Kill(Target::Leader, SECOND);
    let once = [(1, stall), (17, kill)];
    let twice = [(1, stall), (5, stall), (17, kill)];
    for (events, expected) in [(&once[..], 400..600), (&twice, 7_900..8_100)] {
        let ledger = check(&plan(quick_job(), events));
        let took = ledger.job_starts_after("is killed")[0].as_millis();
        assert!(expected.contains(&took), "{took} ms\n{}", ledger.history());
    }
}

/// Case 10. The last leader has started after the stall, and takes over while the lengthened promise runs down.
#[test]
fn a_rolling_update_does_not_renew_the_long_promise_of_a_single_stall() {
    let stall = Event::Stall(Target::Leader, 2 * SECOND);
    let kill = Event::Kill(Target::Leader, SECOND);
    let events = [(1, stall), (8, Event::Update(SETTINGS, true)), (7, kill)];
    let ledger = check(&plan(quick_job(), &events));
    let took = ledger.job_starts_after("is killed")[0];
    assert!(took < SECOND, "{took:?}\n{}", ledger.history());
}

/// A new replica that tested the register only after its takeover would be silent for a second, and a standby could replace it.
#[test]
fn a_write_limit_does_not_delay_the_lease_of_a_replica_that_has_just_started() {
    let ledger = check(&Plan {
        has_write_limit: true,
        ..plan(quick_job(), &[])
    });
    let timeline = ledger.timeline();
    let (_, lease) = timeline.leases_of(None).next().unwrap();
    let delay = lease.span.0 - timeline.records[0].at;
    assert!(delay < ms(100), "{delay:?}\n{}", ledger.history());
}

/// Case 20. The outage spares the replica that replaces the standby.
#[test]
fn a_leader_without_register_and_lease_blocks_a_newcomer_for_under_10_seconds() {
    let outage = Event::Outage(Outage::Refuses, 15 * SECOND);
    let events = [(2, outage), (1, Event::Kill(Target::Any(1), SECOND))];
    let ledger = check(&plan(quick_job(), &events));
    let took = ledger.job_starts_after("starts with")[0];
    let history = ledger.history();
    assert!(took < 10 * SECOND, "{took:?}\n{history}");
    assert!(history.contains("because the standby p2."), "{history}");
}

/// The plan is gentle, so the ledger also limits the pause of the job.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_rolling_update_on_a_register_with_one_write_per_second_moves_the_job_once() {
    let plan = plan(quick_job(), &[(5, Event::Update(SETTINGS, true))]);
    let ledger = check(&Plan {
        replicas: 3,
        has_write_limit: true,
        ..plan
    });
    let starts = ledger.job_starts_after("Update");
    assert_eq!(starts.len(), 1, "{starts:?}\n{}", ledger.history());
}

/// Case 22. After the stalls, the leader's shares rely on its lengthened lease when the retry of its job takes a new token.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_failing_job_does_not_cost_a_leader_the_state_of_its_shares() {
    let features = Features {
        job: Some(Work::Broken),
        key_requests: QUICK,
        state: QUICK,
        ..Features::default()
    };
    let stall = Event::Stall(Target::Leader, ms(2_500));
    let last = Event::Stall(Target::Leader, ms(10));
    let plan = plan(features, &[(1, stall), (3, stall), (20, last)]);
    let ledger = check(&Plan {
        replicas: 1,
        ..plan
    });
    let timeline = ledger.timeline();
    let after_stalls = |at: &Duration| *at > timeline.faults[1].span.1 + 3 * SECOND;
    let began = |key| timeline.leases_of(key).map(|(_, it)| it.span.0);
    assert!(began(None).any(|at| after_stalls(&at)), "no retry");
    assert!(
        !began(Some(0)).any(|at| after_stalls(&at)),
        "{}",
        ledger.history()
    );
}

/// In this seed, the register accepts the takeover of a new replica, and then throttles the probe of its conditional writes.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_takeover_repeats_a_failed_probe_at_once() {
    let history = check(&Plan::with_independent_faults(55782)).history();
    assert!(history.contains("too many requests"), "{history}");
}

/// Users filter by this target, although the module is in `diagnostics`.
#[test]
fn the_line_about_a_new_leader_has_the_target_of_earlier_releases() {
    let history = check(&plan(Features::default(), &[])).history();
    assert!(history.contains("streamraft::diagnostics::status_log: this replica leads"));
}
