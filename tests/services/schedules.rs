//! Fixed plans in which a handover or a fault meets a scheduled run. The note in `scenarios.rs` applies to them, too.

use crate::check;
use crate::plan::{Event, Features, Plan, Settings, Target, Work};
use crate::register::Outage;
use crate::scenarios::{QUICK, SECOND, SETTINGS, SLOW, plan};
use crate::timeline::ms;

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_slow_scheduled_run_pauses_neither_jobs_nor_requests() {
    let features = Features {
        job: QUICK,
        schedule: SLOW,
        leader_requests: QUICK,
        ..Features::default()
    };
    // The events begin after the first run, so this stop comes a second into the second.
    let plan = plan(features, &[(16, Event::Restart(Target::Leader))]);
    check(&Plan { period: 15, ..plan });
}

/// The run takes at least 6 s and the job at least 3 s, so the two together exceed the drain timeout.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_job_that_has_waited_for_a_scheduled_run_still_gets_its_drain_timeout() {
    let features = Features {
        job: SLOW,
        schedule: SLOW,
        ..Features::default()
    };
    let drain_timeout = 10 * SECOND;
    let settings = Settings {
        drain_timeout,
        ..SETTINGS
    };
    let plan = plan(features, &[(19, Event::Restart(Target::Leader))]);
    let history = check(&Plan {
        period: 15,
        settings,
        ..plan
    })
    .history();
    assert!(!history.contains("WARN"), "{history}");
}

#[test]
fn a_run_that_a_crash_repeats_has_a_warning() {
    let features = Features {
        schedule: Some(Work::Slow),
        ..Features::default()
    };
    let history = check(&plan(features, &[(3, Event::Kill(Target::Leader, SECOND))])).history();
    assert!(history.contains("may be a repeat"), "{history}");
}

/// The standby takes over only to free the record, and the next leader has never heard the one that was killed.
#[test]
fn a_crash_has_its_warnings_even_if_the_standby_is_stopping() {
    let features = Features {
        schedule: SLOW,
        ..Features::default()
    };
    let mut plan = plan(features, &[(3, Event::Kill(Target::Leader, SECOND))]);
    plan.events.push((ms(100), Event::Stop(Target::Any(0))));
    let history = check(&plan).history();
    assert!(history.contains("leaves the job to the next"), "{history}");
    assert!(history.contains("may be a repeat"), "{history}");
}

/// Cases 20 and 25. The ledger allows only the pause of a planned handover, no repeated run, and no warning of an expired lease.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_leader_that_has_lost_the_register_hands_over_without_waiting_to_record_its_run() {
    let features = Features {
        job: QUICK,
        schedule: QUICK,
        ..Features::default()
    };
    let loss = Event::LoseRegister(Target::Leader, Outage::Refuses, 12 * SECOND);
    let ledger = check(&plan(features, &[(3, loss)]));
    let starts = ledger.job_starts_after("loses the register");
    assert!(starts.len() == 1 && starts[0] < 10 * SECOND, "{starts:?}");
    assert!(ledger.history().contains("is handing over, because"));
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_schedule_resumes_after_a_write_was_committed_without_an_answer() {
    let features = Features {
        job: QUICK,
        schedule: QUICK,
        shares_database: true,
        ..Features::default()
    };
    for seed in 0..2 {
        let outage = Event::Outage(Outage::LosesAnswer, 6 * SECOND);
        check(&Plan {
            seed,
            ..plan(features.clone(), &[(1, outage)])
        });
    }
}

/// Case 25.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_run_that_has_finished_during_a_long_outage_is_not_repeated() {
    let features = Features {
        schedule: QUICK,
        ..Features::default()
    };
    let outage = Event::Outage(Outage::Refuses, 37 * SECOND);
    check(&Plan {
        seed: 3,
        period: 45,
        ..plan(features, &[(41, outage)])
    });
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_run_that_a_handover_cuts_off_uses_no_attempt() {
    let features = Features {
        schedule: SLOW,
        max_attempts: Some(1),
        ..Features::default()
    };
    let settings = Settings {
        drain_timeout: SECOND,
        ..SETTINGS
    };
    let plan = plan(features, &[(16, Event::Restart(Target::Leader))]);
    let history = check(&Plan {
        period: 15,
        settings,
        ..plan
    })
    .history();
    assert_eq!(history.matches("runs 1800000030").count(), 2, "{history}");
}

/// The run takes at least 6 s, and the handover comes too late for it.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_run_that_is_cut_off_costs_the_state_nothing() {
    let features = Features {
        schedule: SLOW,
        leader_requests: QUICK,
        state: SLOW,
        ..Features::default()
    };
    let settings = Settings {
        drain_timeout: SECOND * 3 / 2,
        ..SETTINGS
    };
    let plan = plan(features, &[(3, Event::Restart(Target::Leader))]);
    let history = check(&Plan { settings, ..plan }).history();
    assert!(
        history.contains("was canceled") && !history.contains("was dropped"),
        "{history}"
    );
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn an_edit_of_the_calendar_keeps_the_overdue_run_and_names_the_backlog_that_it_skips() {
    let features = Features {
        schedule: Some(Work::Broken),
        runs_each_missed: true,
        ..Features::default()
    };
    let edited = Settings {
        calendar_offset: 1,
        ..SETTINGS
    };
    let history = check(&plan(features, &[(10, Event::Update(edited, true))])).history();
    let is_run = |line: &&str| line.contains(" runs 18");
    let time = |line: &str| line.rsplit(' ').next().unwrap().to_owned();
    let (before, after) = history.split_once("the last fault has ended").unwrap();
    let overdue = before.lines().rfind(is_run).map(time);
    assert_eq!(after.lines().find(is_run).map(time), overdue, "{history}");
    assert!(history.contains("skipping any later times"), "{history}");
}

/// Case 25. In this seed, leaders stop right after the claim of a run, so the register does not accept its result before the handover.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_finished_at_most_once_run_is_not_reported_as_lost_after_a_throttled_handover() {
    let plan = Plan::with_independent_faults(2012);
    // The ledger allows no warning in a gentle plan.
    let fits = plan.is_gentle() && plan.has_write_limit && plan.features.is_at_most_once;
    assert!(fits, "choose another seed: {plan:?}");
    check(&plan);
}

/// The first leader cannot store its claim of the run, so its successor claims and runs it. Then the first replica leads again.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_leader_that_returns_does_not_redeem_its_claim_of_an_at_most_once_run() {
    let features = Features {
        schedule: QUICK,
        is_at_most_once: true,
        ..Features::default()
    };
    let loss = Event::LoseRegister(Target::Leader, Outage::Refuses, 12 * SECOND);
    let plan = plan(
        features,
        &[(24, loss), (15, Event::Restart(Target::Leader))],
    );
    let history = check(&Plan { period: 30, ..plan }).history();
    assert_eq!(history.matches("runs 1800000060").count(), 1, "{history}");
}
