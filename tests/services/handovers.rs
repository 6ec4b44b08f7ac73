//! Fixed plans in which a leader has a reason to hand over while nobody can write. The ledger allows no pause in so short an outage.

use crate::check;
use crate::plan::{Event, Features, Plan, Target};
use crate::register::Outage;
use crate::scenarios::{QUICK, SECOND, plan};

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
fn an_unfit_leader_does_not_hand_over_into_an_outage() {
    let unfit = Event::Unfit(Target::Leader, 12 * SECOND);
    check_without_loss(&plan(service(), &[(3, OUTAGE), (1, unfit)]));
}

#[test]
fn a_leader_does_not_hand_over_to_a_higher_priority_in_an_outage() {
    let features = Features {
        uses_stop_on: true,
        ..service()
    };
    check_without_loss(&plan(features, &[(3, OUTAGE), (1, Event::Prefer(0))]));
}
