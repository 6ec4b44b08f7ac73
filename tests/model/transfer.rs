//! A leader hands over or resigns while messages of its own elections and commands are still in flight. Meanwhile, clocks
//! drift, nodes are polled late, and nodes restart.

use streamraft::Command;

use crate::bounds::{Bounds, MOST_NODES};
use crate::clocks::Drift;
use crate::judge::Sight;
use crate::node::Fault;
use crate::run::{check, detect, is_large};

fn small() -> Bounds {
    Bounds {
        timeouts: [3; MOST_NODES],
        leases: [3; MOST_NODES],
        drift: Drift::Bounded(3),
        led: true,
        late: true,
        ticks: 1,
        restarts: 1,
        orders: vec![vec![
            Command::Transfer(2),
            Command::Transfer(3),
            Command::Resign,
        ]],
        sights: vec![
            Sight::Leader,
            Sight::LaterLeader,
            Sight::Transfer,
            Sight::NextLease,
        ],
        ..Bounds::three("transfer")
    }
}

/// Enough time for a transfer to expire, and for the leader to be elected again after it.
fn expiring() -> Bounds {
    Bounds {
        name: "transfer-expiring",
        ticks: 5,
        restarts: 0,
        max_term: 2,
        ..small()
    }
}

/// Fewer ticks than in [`expiring`], but with a restart and a third term.
fn large() -> Bounds {
    Bounds {
        ticks: 3,
        sights: vec![
            Sight::Leader,
            Sight::LaterLeader,
            Sight::LeaderAfterRestart,
            Sight::Transfer,
            Sight::NextLease,
        ],
        ..small()
    }
}

/// A transfer expires. The leader and its successor campaign in the same term, both with `transfer` set.
fn lapsed() -> Bounds {
    Bounds {
        name: "transfer-lapsed",
        timeouts: [1; MOST_NODES],
        leases: [1; MOST_NODES],
        drift: Drift::Any,
        late: false,
        restarts: 0,
        ..small()
    }
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn a_transfer_that_lapses_is_safe() {
    check(if is_large() {
        Bounds {
            restarts: 1,
            ..lapsed()
        }
    } else {
        lapsed()
    });
}

/// The leader gets a new list at any point of a transfer, which may expire, and whose successor may disconnect.
#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn a_new_list_during_a_transfer_is_safe() {
    let orders = vec![
        vec![Command::Transfer(2)],
        vec![Command::SetNodes(vec![1, 2])],
    ];
    check(Bounds {
        name: "transfer-new-list",
        orders: orders.clone(),
        max_term: 2,
        ..lapsed()
    });
    check(Bounds {
        name: "transfer-disconnected",
        orders,
        disconnects: true,
        ticks: 0,
        restarts: 0,
        max_term: 2,
        ..small()
    });
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn handing_over_is_safe() {
    check(if is_large() { large() } else { small() });
    if is_large() {
        check(expiring());
    }
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn the_model_detects_a_disk_that_loses_a_vote() {
    let forgetful = Bounds {
        forgetful: true,
        restarts: 1,
        ..lapsed()
    };
    detect(forgetful, |fault| {
        matches!(fault, Fault::TwoVotes | Fault::TwoLeaders)
    });
}

/// The drain outlasts the search, so the leader hands over only because its lease is not renewed.
#[test]
fn a_stopping_leader_safely_hands_over_at_the_end_of_its_lease() {
    let unrenewed = || Bounds {
        name: "transfer-unrenewed",
        leases: [2; MOST_NODES],
        drift: Drift::Bounded(3),
        drains: true,
        ticks: 3,
        restarts: 0,
        max_term: 2,
        orders: vec![vec![Command::Stop]],
        sights: vec![Sight::LaterLeader],
        ..small()
    };
    check(unrenewed());
    check(Bounds {
        name: "transfer-lingering",
        lingers: true,
        ..unrenewed()
    });
}

/// The second follower that stops makes the leader drain, and take a new term or hand over.
#[test]
fn leases_never_overlap_when_any_two_nodes_stop() {
    check(Bounds {
        name: "transfer-release",
        leases: [2; MOST_NODES],
        drift: Drift::Bounded(3),
        drains: true,
        ticks: 2,
        restarts: 0,
        max_term: 2,
        orders: vec![vec![Command::Stop]; 2],
        orders_all: true,
        sights: vec![Sight::Lease],
        ..small()
    });
}
