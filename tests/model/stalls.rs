//! A leader steps down after its own stall, or hands over while its strikes extend its lease.

use std::time::Duration;

use streamraft::{Command, Inbound, MsgRouter};

use crate::bounds::{Bounds, MOST_NODES};
use crate::clocks::Drift;
use crate::judge::Sight;
use crate::node::Body;
use crate::run::{check, is_large};
use crate::view::TICK;

/// Lets time pass without a call. Then node 1 handles its timers, and all messages arrive at once.
fn pass(bodies: &mut [Body], time: Duration) {
    for body in &mut *bodies {
        body.now += time;
    }
    bodies[0].election.handle_timeout(bodies[0].now);
    let next = |body: &mut Body| Some((*body.election.node_id(), body.election.poll_output()?));
    while let Some((from, output)) = bodies.iter_mut().find_map(next) {
        match output {
            MsgRouter::ToSelf(state) => {
                bodies[usize::from(from) - 1].disk = state.hard_state().clone();
            }
            MsgRouter::ToNode(to, message) => {
                let body = &mut bodies[usize::from(to) - 1];
                body.named[usize::from(from) - 1] = message.membership_version;
                let input = Inbound::FromNode(from, message);
                body.election.handle(body.now, input).expect("it runs");
            }
            _ => unreachable!("no other output"),
        }
    }
}

/// Runs the cluster until node 1 is elected with two strikes. That takes more ticks than a search can explore.
pub(crate) fn stall_leader(mut bodies: Vec<Body>) -> Vec<Body> {
    for _ in 0..2 {
        pass(&mut bodies, TICK * 3);
        // Only node 1 handles its timers, so it is elected again.
        for _ in 0..24 {
            pass(&mut bodies, TICK / 2);
        }
    }
    let state = bodies[0].election.state();
    assert!(state.term() == 3 && state.lease_duration() > Some(TICK * 7));
    bodies
}

fn stalls() -> Bounds {
    Bounds {
        timeouts: [8; MOST_NODES],
        leases: [2; MOST_NODES],
        longest_lease: 8,
        drift: Drift::Bounded(2),
        led: true,
        late: true,
        restarts: u8::from(is_large()),
        ..Bounds::three("stalls")
    }
}

#[test]
fn leases_never_overlap_when_a_stalled_leader_steps_down() {
    check(Bounds {
        ticks: if is_large() { 7 } else { 6 },
        max_term: 2,
        sights: vec![Sight::LaterLeader, Sight::NextLease],
        ..stalls()
    });
}

#[test]
fn leases_never_overlap_when_a_stalling_leader_hands_over() {
    check(Bounds {
        name: "stalls-extended",
        has_stalled: true,
        ticks: if is_large() { 4 } else { 2 },
        max_term: 4,
        orders: vec![vec![Command::Transfer(2)]],
        sights: vec![Sight::LaterLeader, Sight::Transfer, Sight::NextLease],
        ..stalls()
    });
}
