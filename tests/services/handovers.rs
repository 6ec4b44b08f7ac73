//! Fixed plans in which a leader has a reason to hand over while nobody can write. The ledger allows no pause in so short an outage.

use crate::check;
use crate::plan::{Event, Features, Plan, Settings, Target, Work};
use crate::register::{Access, Outage};
use crate::scenarios::{QUICK, SECOND, SETTINGS, SLOW, plan};
use crate::timeline::{Span, ms};
use crate::warnings::NOBODY_FIT;

const OUTAGE: Event = Event::Outage(Outage::Refuses, SECOND.saturating_mul(12));

/// The leader runs a job, and the shares' jobs change their state.
fn service() -> Features {
    Features {
        job: QUICK,
        share_job: QUICK,
        state: QUICK,
        jobs_use_state: true,
        ..Features::default()
    }
}

fn check_without_loss(plan: &Plan) {
    let ledger = check(plan);
    assert!(ledger.losses().is_empty(), "{}", ledger.history());
}

/// One database is the register, and the store of the job and the state. The job fails for the third time after about 3 s.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_leader_whose_job_fails_does_not_hand_over_into_an_outage() {
    let features = Features {
        job: QUICK,
        key_requests: QUICK,
        state: QUICK,
        shares_database: true,
        ..Features::default()
    };
    check_without_loss(&plan(features, &[(3, OUTAGE)]));
}

/// In this plan and the next, no renewal has revealed the outage yet.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn an_unfit_leader_does_not_hand_over_into_an_outage() {
    let unfit = Event::Unfit(Target::Leader, 12 * SECOND);
    check_without_loss(&plan(service(), &[(3, OUTAGE), (1, unfit)]));
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_leader_does_not_hand_over_to_a_higher_priority_in_an_outage() {
    let features = Features {
        uses_stop_on: true,
        ..service()
    };
    check_without_loss(&plan(features, &[(3, OUTAGE), (1, Event::Prefer(0))]));
}

/// The health checks query the register's database, and fail one after another.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn an_outage_that_fails_all_health_checks_moves_no_share() {
    let features = Features {
        checks_health: true,
        ..service()
    };
    let ledger = check(&plan(features, &[(3, OUTAGE)]));
    let timeline = ledger.timeline();
    let outage = Span::at(timeline.faults[0].span.0).extended(OUTAGE.outage_length().unwrap());
    let mut ends = timeline.leases.values().map(|it| Span::at(it.open().1));
    assert!(!ends.any(|it| it.meets(outage)), "{}", ledger.history());
}

/// The database has no free connection for the health checks, while the register's open connections still work.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn the_leader_warns_once_each_time_that_no_replica_is_fit() {
    let [first, second] = [0, 1].map(|it| Event::Unfit(Target::Any(it), 10 * SECOND));
    let twice = [(3, first), (0, second), (13, first), (0, second)];
    for (events, warnings) in [
        (&twice[..], 2),
        (&[(3, Event::Unfit(Target::Leader, 5 * SECOND))], 0),
    ] {
        let history = check(&plan(service(), events)).history();
        assert_eq!(history.matches(NOBODY_FIT).count(), warnings, "{history}");
    }
}

/// The handover waits for a scheduled run, whose result the leader then fails to store.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_leader_that_notices_an_outage_during_the_drain_restarts_its_job_at_once() {
    let features = Features {
        job: QUICK,
        schedule: SLOW,
        ..Features::default()
    };
    let unfit = Event::Unfit(Target::Leader, 30 * SECOND);
    let outage = Event::Outage(Outage::Refuses, 16 * SECOND);
    let plan = plan(features, &[(16, unfit), (1, outage)]);
    let history = check(&Plan { period: 15, ..plan }).history();
    assert!(history.contains("the handover was called off"), "{history}");
}

/// The drain times out 4.7 s after the new priority, so the leader skips the renewal at 4 s.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_leader_on_a_slow_register_notices_an_outage_just_before_the_drain_timeout() {
    let features = Features {
        job: Some(Work::Hanging),
        uses_stop_on: true,
        ..service()
    };
    let settings = Settings {
        drain_timeout: 4 * SECOND,
        ..SETTINGS
    };
    let slow = Event::SlowRegister(ms(700), 6 * SECOND);
    let outage = Event::Outage(Outage::Refuses, 6 * SECOND);
    let plan = plan(features, &[(3, slow), (0, Event::Prefer(0)), (3, outage)]);
    let history = check(&Plan { settings, ..plan }).history();
    assert!(history.contains("the handover was called off"), "{history}");
}

/// The first health check recovers before the retry. The second one fails after the server would have closed an idle connection.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_slow_login_makes_only_the_first_handover_fail() {
    let features = Features {
        job: QUICK,
        ..Features::default()
    };
    let access = Access {
        login: ms(500),
        ..Access::default()
    };
    let [brief, lasting] = [1, 15].map(|it| Event::Unfit(Target::Leader, it * SECOND));
    let plan = plan(features, &[(15, brief), (20, lasting)]);
    let history = check(&Plan { access, ..plan }).history();
    let failures = history.matches("no successor has taken over in time");
    assert_eq!(failures.count(), 1, "{history}");
}

/// The job fails, and takes a new token, while the write of a run's result hangs.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn the_retry_of_a_job_does_not_wait_for_the_register() {
    let features = Features {
        job: QUICK,
        schedule: QUICK,
        shares_database: true,
        ..Features::default()
    };
    for pause in 2..4 {
        let outage = Event::Outage(Outage::Hangs, 12 * SECOND);
        check(&plan(features.clone(), &[(pause, outage)]));
    }
}

/// The only replica retries its job every 30 s. The sixteenth retry, after six minutes, falls into the outage.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_failing_job_does_not_use_up_the_last_token_in_an_outage() {
    let features = Features {
        job: Some(Work::Broken),
        key_requests: QUICK,
        state: QUICK,
        ..Features::default()
    };
    let plan = plan(features, &[(355, OUTAGE)]);
    check_without_loss(&Plan {
        replicas: 1,
        ..plan
    });
}

/// In this seed, a share is moving just when a throttled register would accept the successor's write, and the leader has a standby to add.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_moving_share_does_not_cost_the_successor_its_turn_to_write() {
    assert!(Plan::with_common_causes(7270).has_write_limit);
    check(&Plan::with_common_causes(7270));
}
