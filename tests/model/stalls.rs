//! A leader hands over because it keeps stalling, while its lease is extended.

use std::time::Duration;

use streamraft::{Inbound, MsgRouter};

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

/// Runs the cluster until the stalls of node 1 have just added up. That takes more ticks than a search can explore.
pub(crate) fn stall_leader(mut bodies: Vec<Body>) -> Vec<Body> {
    // The first stall lengthens the lease, but also ends it, so node 1 is elected again.
    pass(&mut bodies, TICK);
    pass(&mut bodies, Duration::ZERO);
    // The followers become prompt enough to stay so if they miss all heartbeats of the search. A short stall keeps the lease long.
    for beat in 0..48 {
        pass(&mut bodies, if beat == 24 { TICK * 2 } else { TICK / 2 });
    }
    for _ in 0..5 {
        pass(&mut bodies, TICK * 3);
    }
    bodies
}

#[test]
fn leases_never_overlap_when_a_stalling_leader_hands_over() {
    check(Bounds {
        timeouts: [8; MOST_NODES],
        leases: [2; MOST_NODES],
        longest_lease: 8,
        drift: Drift::Bounded(2),
        led: true,
        has_stalled: true,
        late: true,
        ticks: if is_large() { 4 } else { 2 },
        restarts: u8::from(is_large()),
        max_term: 3,
        sights: vec![Sight::LaterLeader, Sight::Transfer, Sight::NextLease],
        ..Bounds::three("stalls")
    });
}
