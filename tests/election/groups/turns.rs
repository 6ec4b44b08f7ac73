//! Each of many groups with pending output gets its turn.

use std::collections::BTreeSet;
use std::task::Poll;

use streamraft::groups::LinkMessage;
use tokio::time::advance;

use crate::groups::hand::{ELECTION, HEARTBEAT, Kind, alone, config, hear, poll, sent, shown};
use crate::groups::world::World;
use crate::node::hand::drain;
use crate::one::ask_vote_marked;

#[tokio::test(start_paused = true)]
async fn a_busy_group_does_not_starve_the_others() {
    let mut machine = alone(0..100);
    machine.insert(100, config(1, 3)).expect("a new key");
    let mut said = BTreeSet::new();
    for term in 1..=400 {
        // Each request causes a state and a vote.
        hear(&mut machine, 100, 2, term, ask_vote_marked());
        let Poll::Ready(Some(item)) = poll(&mut machine) else {
            panic!("there is always something");
        };
        let key = shown(&item).map(|(key, _)| key);
        said.extend(key.or(sent(&item).map(|(key, ..)| key)));
    }
    assert_eq!(said.len(), 101, "all were heard");
}

/// Link heartbeats leave on time even while other output waits. Otherwise a slow owner, or one group that receives messages
/// without end, would hold back the heartbeats of all groups.
#[tokio::test(start_paused = true)]
async fn a_busy_group_does_not_suppress_link_heartbeats() {
    let mut world = World::with(3, 0..9);
    world.rest(0..9).await;
    let mut machine = world.kill(1);
    machine.insert(100, config(1, 3)).expect("a new key");
    let mut beats = 0;
    for term in 1..=400 {
        advance(HEARTBEAT / 10).await;
        hear(&mut machine, 100, 2, term, ask_vote_marked());
        let Poll::Ready(Some(item)) = poll(&mut machine) else {
            panic!("there is always something");
        };
        beats += usize::from(sent(&item).is_some_and(|(_, _, message)| {
            matches!(message.kind, Kind::Link(LinkMessage::Heartbeat(_)))
        }));
    }
    assert!(beats >= 8, "{beats} beats in 40 intervals");
}

#[tokio::test(start_paused = true)]
async fn queued_heartbeats_are_dropped_when_the_leadership_expires() {
    let mut world = World::with(3, 0..30);
    world.delay = crate::cluster::ms(1);
    // Groups send their own heartbeats before they are attached.
    world
        .until("its groups are led", |world| {
            world.said_to_be_led(&(0..30)) == 30
        })
        .await;
    world.cut.extend([(1, 2), (1, 3), (2, 1), (3, 1)]);
    let mut machine = world.kill(1);
    drain(&mut machine);
    advance(HEARTBEAT).await;
    let first = poll(&mut machine);
    assert!(first.is_ready(), "half of it has left");
    advance(10 * ELECTION).await;
    for item in drain(&mut machine) {
        if let Some((key, _, message)) = sent(&item) {
            let is_heartbeat = matches!(message.kind, Kind::Heartbeat { .. });
            assert!(
                !is_heartbeat,
                "{key}: a heartbeat of a leadership that ran out"
            );
        }
    }
}
