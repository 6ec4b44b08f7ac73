//! Model check of many elections in one value: [`streamraft::groups::Elections`] as shipped, on machines whose link heartbeats
//! replace the heartbeats of all groups between them.
//!
//! The simplifications of the single election's model (`main.rs`) apply here too, but link messages are never considered
//! spent. Every run begins with all followers attached. Besides the rules of elections, two rules of links are checked in
//! every state (`groups/judge.rs`). If one end of a link has ended an attachment, the other end is told. And the two ends of
//! an attachment have the same term and membership.
//!
//! # What is bounded
//!
//! - The sessions that a machine renews, and the attachments that one end of a link ends. Alternating messages of two
//!   sessions, or alternating offers of one group, would make these numbers grow forever.
//! - A leader receives no old responses to campaigns of an older term, like a leader that changes its voters in `main.rs`.
//! - There are at most two groups and three machines.

mod bounds;
mod judge;
mod letters;
mod machine;
mod view;
mod world;

use streamraft::Command;

use crate::clocks::Drift;
use crate::node::Fault;
use crate::run::{check, detect, is_large};
use bounds::{Bounds, Order};
use judge::Sight;

/// Two machines. Heartbeats of the leader arrive late or never. Only the leader is polled.
fn silent() -> Bounds {
    Bounds {
        machines: 2,
        polled: vec![1],
        ticks: 5,
        sights: vec![Sight::ProlongedByBeat],
        ..Bounds::three("groups-silent")
    }
}

/// Heartbeats arrive late or never, until the follower takes over. That takes three ticks of each clock: the leader needs one to
/// extend its lease and two to outlive it.
fn overtaken() -> Bounds {
    Bounds {
        name: "groups-overtaken",
        polled: vec![1, 2],
        ticks: 6,
        sights: vec![
            Sight::ProlongedByBeat,
            Sight::EndedByBeat,
            Sight::EndedByAnswer,
            Sight::NextLease,
        ],
        ..silent()
    }
}

/// One of two groups is handed over or resigned, while link heartbeats continue for the other.
fn ordered() -> Bounds {
    Bounds {
        machines: 2,
        leaders: vec![1, 1],
        ticks: 1,
        orders: vec![vec![
            Order::Tell(0, Command::Transfer(2)),
            Order::Tell(0, Command::Resign),
        ]],
        sights: vec![
            Sight::Attached,
            Sight::ProlongedByBeat,
            Sight::EndedByBeat,
            Sight::EndedByAnswer,
            Sight::NextLease,
        ],
        ..Bounds::three("groups-ordered")
    }
}

/// A voter leaves during a lease that it has confirmed. Only the leader is polled.
fn changed() -> Bounds {
    Bounds {
        ticks: 1,
        polled: vec![1],
        orders: vec![vec![Order::Tell(0, Command::SetNodes(vec![1, 2]))]],
        sights: vec![
            Sight::ProlongedByBeat,
            Sight::Changed,
            Sight::ChangedInLease,
        ],
        ..Bounds::three("groups-changed")
    }
}

/// A group is removed from a machine and put back, while the offers of its first attachments are in flight.
fn removed() -> Bounds {
    Bounds {
        machines: 2,
        ticks: 1,
        kept: true,
        orders: vec![vec![Order::Remove(0)]],
        sights: vec![
            Sight::Attached,
            Sight::ProlongedByBeat,
            Sight::EndedByBeat,
            Sight::EndedByAnswer,
            Sight::LateOffer,
            Sight::Returned,
        ],
        ..Bounds::three("groups-removed")
    }
}

/// A machine restarts while link messages are in flight.
fn restarted() -> Bounds {
    Bounds {
        machines: 2,
        ticks: 1,
        restarts: 1,
        renewals: 3,
        kept: true,
        sights: vec![
            Sight::Attached,
            Sight::ProlongedByBeat,
            Sight::VoidedByListener,
        ],
        ..Bounds::three("groups-restarted")
    }
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn link_heartbeats_extend_a_lease_only_while_votes_are_withheld() {
    check(if is_large() { overtaken() } else { silent() });
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn attachments_end_when_leadership_or_members_change() {
    check(if is_large() {
        Bounds {
            leaders: vec![1, 2],
            ticks: 2,
            orders: vec![vec![
                Order::Tell(0, Command::Transfer(2)),
                Order::Tell(0, Command::Resign),
                Order::Tell(1, Command::SetNodes(vec![2])),
                Order::Remove(0),
            ]],
            ..ordered()
        }
    } else {
        ordered()
    });
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn a_lease_stays_safe_when_a_voter_that_confirmed_it_leaves() {
    check(if is_large() {
        Bounds {
            ticks: 3,
            polled: vec![1, 2, 3],
            ..changed()
        }
    } else {
        changed()
    });
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn no_late_offer_brings_an_attachment_back() {
    check(if is_large() {
        Bounds {
            machines: 3,
            ticks: 2,
            ..removed()
        }
    } else {
        removed()
    });
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn a_restart_of_either_machine_voids_all_attachments() {
    check(if is_large() {
        Bounds {
            machines: 3,
            ticks: 2,
            ..restarted()
        }
    } else {
        restarted()
    });
    if is_large() {
        check(Bounds {
            name: "groups-restarted-two",
            machines: 3,
            leaders: vec![1, 1],
            ticks: 3,
            kept: false,
            ..restarted()
        });
    }
}

/// A leader restarts and is elected again.
fn led_again() -> Bounds {
    Bounds {
        machines: 2,
        polled: vec![1],
        late: false,
        ticks: 4,
        restarts: 1,
        sights: vec![Sight::Attached, Sight::ProlongedByBeat],
        ..Bounds::three("groups-led-again")
    }
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn a_reelected_leader_attaches_its_groups_again() {
    check(if is_large() {
        Bounds {
            kept: true,
            ..led_again()
        }
    } else {
        led_again()
    });
    if is_large() {
        check(Bounds {
            name: "groups-led-again-two",
            leaders: vec![1, 1],
            // Ended attachments multiply the states of two groups. The search above covers them for one group.
            endings: 0,
            ..led_again()
        });
    }
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn the_model_detects_an_incarnation_reused_after_a_restart() {
    let nameless = Bounds {
        nameless: true,
        ..restarted()
    };
    detect(nameless, |fault| *fault == Fault::LeftBehind);
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn the_groups_model_detects_clocks_beyond_the_drift_limit() {
    let beyond = Bounds {
        drift: Drift::Bounded(3),
        ..silent()
    };
    detect(beyond, |fault| *fault == Fault::NotWithheld);
}
