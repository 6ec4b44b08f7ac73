//! Fixed plans in which the job must move, although the register makes that difficult. `progress.rs` limits the time and the restarts.

use crate::check;
use crate::lasting_causes::LASTING;
use crate::plan::{Event, Features, Plan, Target};
use crate::register::{Access, Outage};
use crate::scenarios::{QUICK, SECOND, plan, quick_job};
use crate::timeline::ms;

const UNFIT: Event = Event::Unfit(Target::Leader, LASTING);
const FAILING: Event = Event::BreakJob(Target::Leader, LASTING);

fn check_move(plan: &Plan) {
    let ledger = check(plan);
    let timeline = ledger.timeline();
    let mut leases = timeline.leases_of(None);
    let has_moved = leases.any(|(id, it)| id.0 != 1 && it.span.0 < timeline.service.1);
    assert!(has_moved, "{}", ledger.history());
}

fn check_move_after_login(cause: Event) {
    let mut plan = plan(quick_job(), &[(14, cause)]);
    (plan.access.login, plan.features.uses_stop_on) = (ms(700), true);
    check_move(&plan);
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn an_unfit_leader_leaves_for_a_standby_that_must_log_in() {
    check_move_after_login(UNFIT);
}

#[test]
fn a_failing_leader_leaves_for_a_standby_that_must_log_in() {
    check_move_after_login(FAILING);
}

#[test]
fn an_outranked_leader_leaves_for_a_standby_that_must_log_in() {
    check_move_after_login(Event::Prefer(0));
}

fn frequent_writes(events: &[(u32, Event)]) -> Plan {
    let features = Features {
        schedule: QUICK,
        is_at_most_once: true,
        ..quick_job()
    };
    Plan {
        period: 1,
        ..plan(features, events)
    }
}

/// The first handover fails, because the standby cannot write.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_leader_that_writes_every_second_leaves_after_an_earlier_handover_has_failed() {
    let loss = Event::LoseRegister(Target::Any(1), Outage::Refuses, 2 * SECOND);
    let first = Event::Unfit(Target::Leader, SECOND);
    check_move(&frequent_writes(&[(2, loss), (0, first), (32, UNFIT)]));
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_leader_that_writes_every_second_leaves_for_a_distant_standby() {
    let mut plan = frequent_writes(&[(2, UNFIT)]);
    plan.access.distances[1] = ms(200);
    check_move(&plan);
}

/// A failing job does not move during a scheduled run, and here each write begins the next run.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_failing_leader_leaves_between_the_runs_of_a_schedule_that_uses_up_the_write_limit() {
    for is_at_most_once in [false, true] {
        let mut plan = frequent_writes(&[(3, FAILING)]);
        (plan.has_write_limit, plan.features.is_at_most_once) = (true, is_at_most_once);
        check_move(&plan);
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_failing_leader_leaves_although_each_write_takes_longer_than_the_period_of_its_schedule() {
    let slow = Event::SlowRegister(ms(1_300), 2 * LASTING);
    let failing = Event::BreakJob(Target::Leader, 2 * LASTING);
    let ledger = check(&frequent_writes(&[(2, slow), (1, failing)]));
    let timeline = ledger.timeline();
    let (_, next) = timeline.leases_of(None).find(|it| it.0.0 != 1).unwrap();
    let is_in_time = next.span.0 < timeline.faults[0].span.0 + 20 * SECOND;
    assert!(is_in_time, "{}", ledger.history());
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_failing_leader_that_must_stay_keeps_its_schedule_and_logs_the_reason() {
    let unfit = Event::Unfit(Target::Any(1), 25 * SECOND);
    let mut plan = frequent_writes(&[(2, unfit), (0, FAILING)]);
    plan.has_write_limit = true;
    let history = check(&plan).history();
    let (before, _) = history
        .split_once("the handover is waiting for a replica that is fit")
        .unwrap_or_else(|| panic!("{history}"));
    let (_, waiting) = before.split_once("unless another replica").unwrap();
    assert!(waiting.matches(" runs 1").count() >= 7, "{history}");
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn an_unknown_write_limit_does_not_keep_restarting_the_job() {
    let limit = Event::Outage(Outage::Throttles, LASTING);
    check(&frequent_writes(&[(2, limit), (1, UNFIT)]));
}

/// The shares keep running at the first latency, and pause once at the second.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_slow_register_lengthens_a_handover_only_by_its_requests() {
    for latency in [1_300, 2_000] {
        let slow = Event::SlowRegister(ms(latency), LASTING);
        let mut plan = frequent_writes(&[(2, slow), (1, UNFIT)]);
        plan.features.share_job = QUICK;
        check_move(&plan);
    }
}

/// The standby's first request after the kill never ends.
#[test]
fn a_request_that_hangs_behind_one_lock_delays_a_failover_only_briefly() {
    let hang = Event::LoseRegister(Target::Any(1), Outage::Hangs, SECOND);
    let kill = Event::Kill(Target::Leader, SECOND);
    let ledger = check(&Plan {
        access: Access {
            has_one_lock: true,
            ..Access::default()
        },
        ..plan(quick_job(), &[(3, hang), (0, kill)])
    });
    let took = ledger.job_starts_after("is killed")[0];
    assert!(took < 4 * SECOND, "{took:?}\n{}", ledger.history());
}
