//! Machines that crash, restart, lose connections in one or both directions, or are not polled for long.

use std::task::Poll;

use streamraft::groups::LinkMessage;
use streamraft::{Message, NodeType};
use tokio::time::advance;

use crate::cluster::ms;
use crate::groups::hand::{ELECTION, Kind, LEASE, Machine, config, poll, sent, shown};
use crate::groups::world::{World, now};
use crate::node::hand::drain;

const GROUPS: u64 = 60;

async fn at_rest() -> World<Machine> {
    let mut world = World::with(3, 0..GROUPS);
    world.rest(0..GROUPS).await;
    for key in 0..GROUPS {
        assert_eq!(
            world.leader(now(), key),
            Some(1 + key % 3),
            "the preferred one leads"
        );
    }
    world
}

fn led_by(id: u64) -> impl Iterator<Item = u64> {
    (0..GROUPS).filter(move |key| 1 + key % 3 == id)
}

#[tokio::test(start_paused = true)]
async fn a_dead_nodes_groups_get_new_leaders_and_others_keep_theirs() {
    let mut world = at_rest().await;
    // The crash happens within a heartbeat interval.
    world.run(ms(37)).await;
    drop(world.kill(2));
    let took = world
        .until("all are led", |world| {
            for key in led_by(1).chain(led_by(3)) {
                assert!(world.leader(now(), key).is_some(), "{key} lost its leader");
            }
            world.led(now(), 0..GROUPS) as u64 == GROUPS
        })
        .await;
    println!(
        "{} groups of a dead machine were led again after {took:?}",
        led_by(2).count()
    );
    assert!(took >= LEASE && took <= 3 * ELECTION, "{took:?}");
    // The surviving machines rest: no group sends its own heartbeats to the dead machine.
    world.rest(0..GROUPS).await;
}

/// One connection carries the heartbeats of all groups, so its end is reported once, with the key of any group.
#[tokio::test(start_paused = true)]
async fn one_disconnect_report_reaches_all_groups_led_over_it() {
    for (exited, most) in [(true, ms(50)), (false, LEASE + ms(150))] {
        let mut world = at_rest().await;
        world.run(ms(37)).await;
        drop(world.kill(2));
        for id in [1, 3] {
            world
                .machine(id)
                .on_receive(2, (0, Message::disconnected(exited)));
        }
        let took = world
            .until("all are led", |world| {
                world.led(now(), 0..GROUPS) as u64 == GROUPS
            })
            .await;
        assert!(took <= most, "{took:?}");
        world.rest(0..GROUPS).await;
    }
}

/// Both machines stay up, and are soon connected again.
#[tokio::test(start_paused = true)]
async fn groups_keep_their_leaders_when_a_connection_is_replaced() {
    let mut world = at_rest().await;
    for _ in 0..20 {
        world
            .machine(1)
            .on_receive(2, (7, Message::disconnected(false)));
        world
            .machine(2)
            .on_receive(1, (7, Message::disconnected(false)));
        world.run(ms(130)).await;
        for key in 0..GROUPS {
            assert_eq!(world.leader(now(), key), Some(1 + key % 3));
        }
    }
    world.rest(0..GROUPS).await;
}

#[tokio::test(start_paused = true)]
async fn a_restarted_node_leads_its_preferred_groups_again() {
    let mut world = at_rest().await;
    drop(world.kill(2));
    world.rest(0..GROUPS).await;
    world.restart(2, 3);
    world
        .until("it leads its groups", |world| {
            led_by(2).all(|key| world.leader(now(), key) == Some(2))
        })
        .await;
    world.rest(0..GROUPS).await;
    assert_eq!(world.led(now(), 0..GROUPS) as u64, GROUPS);
}

/// The other machines notice nothing but new session numbers.
#[tokio::test(start_paused = true)]
async fn a_quick_restart_deposes_no_leader_on_other_nodes() {
    let mut world = at_rest().await;
    drop(world.kill(2));
    world.restart(2, 3);
    for _ in 0..100 {
        world.run(ms(50)).await;
        for key in led_by(1).chain(led_by(3)) {
            assert_eq!(world.leader(now(), key), Some(1 + key % 3));
        }
    }
    world.rest(0..GROUPS).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_silent_link_recovers_without_a_leader_change() {
    for silence in [ms(150), ELECTION, 3 * ELECTION, 20 * ELECTION] {
        let mut world = at_rest().await;
        world.cut.extend([(1, 2), (2, 1)]);
        // Both machines still reach the third. So no leader has to step down, and no pre-vote succeeds.
        for _ in 0..10 {
            world.run(silence / 10).await;
            for key in 0..GROUPS {
                assert_eq!(world.leader(now(), key), Some(1 + key % 3), "{silence:?}");
            }
        }
        world.cut.clear();
        world.rest(0..GROUPS).await;
        for key in 0..GROUPS {
            assert_eq!(world.leader(now(), key), Some(1 + key % 3), "{silence:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_one_way_link_failure_deposes_no_group_leader() {
    for cut in [(1, 2), (2, 1)] {
        let mut world = at_rest().await;
        let terms: Vec<u64> = world
            .saved
            .values()
            .map(streamraft::HardState::term)
            .collect();
        world.cut.insert(cut);
        for _ in 0..40 {
            world.run(ELECTION / 2).await;
            for key in 0..GROUPS {
                assert_eq!(world.leader(now(), key), Some(1 + key % 3), "{cut:?}");
            }
        }
        world.cut.clear();
        world.rest(0..GROUPS).await;
        let later: Vec<u64> = world
            .saved
            .values()
            .map(streamraft::HardState::term)
            .collect();
        assert_eq!(terms, later, "{cut:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_isolated_node_steps_down_and_leads_again_once_reconnected() {
    let mut world = at_rest().await;
    world.cut.extend([(1, 2), (2, 1), (1, 3), (3, 1)]);
    world
        .until("its leases end", |world| {
            led_by(1).all(|key| !world.machines[&1].is_leader(&key))
        })
        .await;
    // `leader` checks at every instant that there are not two.
    world
        .until("all are led", |world| {
            world.led(now(), 0..GROUPS) as u64 == GROUPS
        })
        .await;
    world
        .until("it steps down", |world| {
            let states = led_by(1).filter_map(|key| world.machines[&1].state(&key));
            states
                .into_iter()
                .all(|state| state.node_type() != NodeType::Leader)
        })
        .await;
    world.run(10 * ELECTION).await;
    world.cut.clear();
    world
        .until("it is preferred", |world| {
            led_by(1).all(|key| world.leader(now(), key) == Some(1))
        })
        .await;
    world.rest(0..GROUPS).await;
}

/// The leadership timeout ends long after the followers are thought to be dead. The leader must still step down then.
#[tokio::test(start_paused = true)]
async fn an_isolated_node_steps_down_after_its_leadership_timeout() {
    let tune = |config: streamraft::Config<u64>| config.leadership_timeout(5 * ELECTION);
    let mut world = World::tuned(3, tune).filled(0..6, |config, _| tune(config));
    world.rest(0..6).await;
    world.cut.extend([(1, 2), (2, 1), (1, 3), (3, 1)]);
    let is_leader = |world: &World<Machine>, key: u64| {
        let state = world.machines[&1].state(&key).expect("it is there");
        state.node_type() == NodeType::Leader
    };
    world.run(4 * ELECTION).await;
    assert!([0, 3].iter().all(|key| is_leader(&world, *key)), "not yet");
    world.run(2 * ELECTION).await;
    assert!(!(0..6).any(|key| is_leader(&world, key)));
}

/// More groups than one call handles.
#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn an_unpolled_node_reports_its_lost_leaderships_first() {
    const MANY: u64 = 300;
    let mut world = World::with(3, 0..MANY);
    world.rest(0..MANY).await;
    let mut machine = world.kill(1);
    let views: Vec<_> = (0..MANY)
        .map(|key| machine.leadership(&key).expect("it is there"))
        .collect();
    assert_eq!(
        views.iter().filter(|view| view.is_leader()).count() as u64,
        MANY / 3
    );
    advance(10 * ELECTION).await;
    assert!(views.iter().all(|view| !view.is_leader()), "without a poll");
    assert!(
        (0..MANY).all(|key| !machine.is_leader(&key)),
        "without a poll"
    );
    let mut told = std::collections::BTreeSet::new();
    while let Poll::Ready(Some(item)) = poll(&mut machine) {
        assert!(views.iter().all(|view| !view.is_leader()));
        if let Some((key, state)) = shown(&item) {
            assert_ne!(state.node_type(), NodeType::Leader);
            told.insert(key);
        }
        if let Some((key, _, message)) = sent(&item) {
            let is_of_a_leader = matches!(
                message.kind,
                Kind::Heartbeat { .. } | Kind::Link(LinkMessage::Attach(_))
            );
            assert!(
                !is_of_a_leader,
                "{key}: a heartbeat of a leadership that ran out"
            );
            assert!(
                key % 3 != 0
                    || told.contains(&key)
                    || matches!(
                        message.kind,
                        Kind::Link(LinkMessage::Heartbeat(_) | LinkMessage::HeartbeatResponse(_))
                    )
            );
        }
    }
    assert!(led_by(1).all(|key| told.contains(&key)));
    // The others have elected new leaders meanwhile, and the machine joins them again.
    world.machines.insert(1, machine);
    world.rest(0..MANY).await;
    assert_eq!(world.led(now(), 0..MANY) as u64, MANY);
}

#[tokio::test(start_paused = true)]
async fn late_heartbeat_responses_restore_no_leadership() {
    let mut world = at_rest().await;
    let mut machine = world.kill(1);
    world.run(ms(130)).await;
    // No message reached the machine meanwhile. Now its own heartbeats are answered, ten election timeouts late.
    let beats = drain(&mut machine);
    advance(10 * ELECTION).await;
    for item in beats {
        if let Some((key, to, message)) = sent(&item)
            && let Kind::Link(LinkMessage::Heartbeat(beat)) = &message.kind
        {
            let answer = Kind::Link(LinkMessage::HeartbeatResponse(beat.clone()));
            let answer = Message::new(0, message.membership_version, answer);
            machine.on_receive(to, (key, answer));
        }
    }
    assert!((0..GROUPS).all(|key| !machine.is_leader(&key)));
    for item in drain(&mut machine) {
        if let Some((_, state)) = shown(&item) {
            assert_ne!(state.node_type(), NodeType::Leader);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn groups_are_led_only_with_a_quorum_of_nodes() {
    for count in [2, 5] {
        let mut world = World::with(count, 0..10);
        world.rest(0..10).await;
        assert_eq!(world.led(now(), 0..10), 10);
        drop(world.kill(count));
        world.run(5 * ELECTION).await;
        let led = world.led(now(), 0..10);
        assert_eq!(
            led,
            if count == 2 { 0 } else { 10 },
            "one of two is no quorum"
        );
        world.restart(count, count);
        world.rest(0..10).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_disk_is_not_logged_by_every_group() {
    let mut world = World::new(3).filled(0..GROUPS, |config, _| config.restore(None));
    world.rest(0..GROUPS).await;
    let (log, _guard) = support::traces::listen(tracing::Level::WARN);
    drop(world.kill(3));
    world.saved.retain(|(id, _), _| *id != 3);
    world.restart(3, 3);
    for key in 0..GROUPS {
        world.insert(now(), 3, key, config(3, 3).restore(None));
    }
    world.run(ms(5_000)).await;
    assert_eq!(log.count("a voter's disk has changed"), 2 * 16);
}
