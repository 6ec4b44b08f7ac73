//! Leases, with clocks that drift apart as far as the settings allow, nodes that are polled late, and restarts.

use crate::bounds::{Bounds, MOST_NODES};
use crate::clocks::Drift;
use crate::judge::Sight;
use crate::node::Fault;
use crate::run::{check, detect, is_large};

/// An election timeout of two ticks gives a lease of one. No clock ticks twice while another stands still.
fn small() -> Bounds {
    Bounds {
        timeouts: [2; MOST_NODES],
        leases: [2; MOST_NODES],
        drift: Drift::Bounded(2),
        led: true,
        late: true,
        ticks: 5,
        max_term: 2,
        sights: vec![Sight::Leader, Sight::LaterLeader, Sight::NextLease],
        ..Bounds::three("lease")
    }
}

/// Fewer ticks, and a voter that restarts while it must withhold its vote.
fn restarted() -> Bounds {
    Bounds {
        name: "lease-restart",
        ticks: 4,
        restarts: 1,
        sights: vec![
            Sight::Leader,
            Sight::LaterLeader,
            Sight::LeaderAfterRestart,
            Sight::NextLease,
        ],
        ..small()
    }
}

/// An election timeout of three ticks: a clock may permanently run twice as fast as another.
fn large() -> Bounds {
    Bounds {
        name: "lease-large",
        timeouts: [3; MOST_NODES],
        leases: [3; MOST_NODES],
        drift: Drift::Bounded(3),
        ticks: 6,
        ..restarted()
    }
}

/// Each leader asks for votes to be withheld for as long as its own settings say. Node 1 asks for longer than the other nodes' own
/// timeouts, and node 3 has not heard from node 1 yet.
fn uneven() -> Bounds {
    Bounds {
        name: "lease-uneven",
        timeouts: [3, 2, 2, 2],
        leases: [3, 2, 2, 2],
        unaware: Some(3),
        disconnects: true,
        restarts: u8::from(is_large()),
        sights: vec![Sight::Leader, Sight::LaterLeader, Sight::NextLease],
        ticks: 4,
        ..restarted()
    }
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn leases_never_overlap_within_the_drift_limit() {
    check(if is_large() { large() } else { small() });
    if is_large() {
        check(Bounds {
            name: "lease-more-ticks",
            ticks: 7,
            restarts: 0,
            sights: small().sights,
            ..large()
        });
    }
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn leases_never_overlap_when_voters_restart() {
    check(if is_large() {
        Bounds {
            ticks: 5,
            ..restarted()
        }
    } else {
        restarted()
    });
}

/// A leader that has stood still asks for four ticks, and its lease grows from one to two.
#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn leases_never_overlap_while_pauses_make_them_longer() {
    check(Bounds {
        name: "lease-longer",
        timeouts: [4; MOST_NODES],
        longest_lease: 4,
        ticks: if is_large() { 6 } else { 5 },
        restarts: u8::from(is_large()),
        ..small()
    });
}

#[test]
fn leases_of_different_lengths_never_overlap_after_disconnects() {
    check(uneven());
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn the_lease_model_detects_clocks_beyond_the_drift_limit() {
    let beyond = Bounds {
        drift: Drift::Bounded(3),
        ..restarted()
    };
    detect(beyond, |fault| *fault == Fault::TwoLeases);
}
