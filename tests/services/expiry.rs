//! Fixed plans in which the lease of a state runs out, or nearly does. The ledger also checks that no save overlaps another or outlives its lease.

use crate::check;
use crate::ledger::{Ledger, Subject};
use crate::plan::{Event, Features, Plan, Target, Work};
use crate::register::Outage;
use crate::scenarios::{QUICK, SECOND, SLOW, plan};
use crate::timeline::{Key, ms};
use crate::world::World;

const HOLD: &str = "so new requests wait";

const RENEWAL: &str = "the lease was renewed";

/// A job and requests change the leader's state.
fn leader_state(state: Option<Work>) -> Features {
    Features {
        job: QUICK,
        leader_requests: QUICK,
        state,
        jobs_use_state: true,
        ..Features::default()
    }
}

fn share_state() -> Features {
    Features {
        share_job: QUICK,
        key_requests: QUICK,
        state: QUICK,
        jobs_use_state: true,
        ..Features::default()
    }
}

/// Returns the ledger of a plan that must hold requests, and lose nothing.
fn check_without_loss(plan: &Plan) -> Ledger {
    let ledger = check(plan);
    let history = ledger.history();
    assert!(ledger.losses().is_empty(), "{history}");
    assert!(history.contains(HOLD), "{history}");
    assert!(!history.contains("was dropped"), "{history}");
    ledger
}

/// For each lease of this key that ended during the service, whether its work was told to finish first.
fn ends(ledger: &Ledger, key: Key) -> Vec<bool> {
    let timeline = ledger.timeline();
    let leases = timeline.leases_of(key).map(|it| it.1);
    let ended = leases.filter(|it| (timeline.service.0..timeline.service.1).contains(&it.span.1));
    ended.map(|it| it.drained_at.is_some()).collect()
}

/// Each save takes up to a second, so it must begin long before the lease itself looks short.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn the_leader_saves_before_an_outage_ends_its_lease_and_its_work_is_not_told_to_finish() {
    let outage = Event::Outage(Outage::Refuses, 28 * SECOND);
    let ledger = check_without_loss(&plan(leader_state(SLOW), &[(0, outage)]));
    assert_eq!(ends(&ledger, None), [false]);
}

/// Requests are held and their changes are saved, so no periodic save is left for the end of the lease to cut off.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn periodic_saves_pause_after_the_save_before_an_expiry() {
    let features = Features {
        saves_often: true,
        heeds_notice: true,
        ..leader_state(SLOW)
    };
    check_without_loss(&Plan {
        seed: 5,
        ..plan(
            features,
            &[(0, Event::Outage(Outage::Refuses, 28 * SECOND))],
        )
    });
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn all_shares_are_saved_when_an_outage_leaves_no_leader() {
    let outage = Event::Outage(Outage::Hangs, 32 * SECOND);
    let ledger = check_without_loss(&plan(share_state(), &[(3, outage)]));
    assert_eq!(ends(&ledger, Some(0)), [false]);
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn the_leader_continues_under_its_token_if_the_register_returns_after_the_save() {
    let outage = Event::Outage(Outage::Refuses, 22 * SECOND);
    let ledger = check_without_loss(&plan(leader_state(SLOW), &[(0, outage)]));
    assert!(ledger.history().contains(RENEWAL), "{}", ledger.history());
    assert_eq!(ends(&ledger, None), [false; 0]);
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn an_owner_that_is_cut_off_saves_and_continues_if_its_lease_is_renewed() {
    for (time, is_renewed) in [(ms(1_200), true), (3 * SECOND, false)] {
        let partition = Event::Partition(Target::Any(1), time, true);
        let ledger = check_without_loss(&plan(share_state(), &[(1, partition)]));
        let history = ledger.history();
        let is_renewal = |line: &str| line.contains(RENEWAL) && line.contains("share=");
        assert_eq!(history.lines().any(is_renewal), is_renewed, "{history}");
        let has_expired = (0..8).any(|key| ends(&ledger, Some(key)).contains(&false));
        assert_eq!(has_expired, !is_renewed, "{history}");
    }
}

/// The requests that have arrived during the stall run before the job of the state does.
#[test]
fn an_owner_admits_no_request_when_it_wakes_up_just_before_its_lease_ends() {
    let stall = Event::Stall(Target::Any(1), ms(1_500));
    check_without_loss(&plan(share_state(), &[(1, stall)]));
}

/// In this seed, the write limit delays the takeover, which leaves the new leader 50 ms of its first lease.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_first_lease_that_is_nearly_over_admits_no_request() {
    let plan = Plan::with_independent_faults(15938);
    assert!(plan.has_write_limit, "choose another seed: {plan:?}");
    check(&plan);
}

/// In this seed, a periodic save fails just before the lease runs low, and a request holds the state until the end.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn the_pause_after_a_failed_save_does_not_delay_the_last_one() {
    let plan = Plan::with_independent_faults(44923);
    let fits = plan.features.has_hanging_requests() && plan.features.saves_often;
    assert!(fits, "choose another seed: {plan:?}");
    check(&plan);
}

#[test]
fn a_leader_that_is_cut_off_saves_before_its_lease_ends() {
    let partition = Event::Partition(Target::Leader, SECOND, true);
    let ledger = check_without_loss(&plan(leader_state(QUICK), &[(1, partition)]));
    assert_eq!(ends(&ledger, None), [false]);
}

#[test]
fn a_leader_saves_and_continues_if_its_standby_is_killed_and_replaced_at_once() {
    let kill = Event::Kill(Target::Any(1), ms(10));
    let ledger = check_without_loss(&plan(leader_state(QUICK), &[(1, kill)]));
    assert!(ledger.history().contains(RENEWAL), "{}", ledger.history());
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_failover_holds_no_request_for_the_shares_of_other_replicas() {
    let kill = Event::Kill(Target::Leader, SECOND);
    let ledger = check(&Plan {
        replicas: 3,
        latency: ms(5),
        register_latency: ms(100),
        ..plan(share_state(), &[(2, kill)])
    });
    assert!(!ledger.history().contains(HOLD), "{}", ledger.history());
}

/// In the first seed, the leader stops just after it has recorded that a follower has left, so its successor must wait a second to write.
/// In the second, the owner of a share is no standby, and must find that successor first.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_handover_that_waits_for_a_write_limit_holds_no_request() {
    for plan in [1002, 51885].map(Plan::with_independent_faults) {
        assert!(plan.has_write_limit, "choose another seed: {plan:?}");
        let history = check(&plan).history();
        assert!(!history.contains(HOLD), "{history}");
    }
}

/// With round trips of a second, each renewal leaves less time than the usual notice. The ledger's times do not apply to such a network.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_follower_behind_a_very_slow_network_serves_its_shares() {
    let calm = Event::SlowRegister(ms(5), SECOND);
    let ledger = World::run(Plan {
        latency: ms(500),
        ..plan(share_state(), &[(25, calm)])
    });
    let timeline = ledger.timeline();
    let of_follower = timeline.leases.iter().filter(|(id, _)| id.0 == 2);
    let requests = of_follower.flat_map(|(_, lease)| lease.done(Subject::Request));
    let served = requests.filter(|it| it.span.1 < timeline.service.1).count();
    assert!(served > 20, "{served}\n{}", ledger.history());
}
