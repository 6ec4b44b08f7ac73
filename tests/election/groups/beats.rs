//! Link heartbeats: groups at rest send nothing else. When they stop for a group, and what lost or late messages cost.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::SinkExt;
use streamraft::{Command, Inbound};
use tokio::time::advance;

use crate::cluster::ms;
use crate::groups::hand::{ELECTION, HEARTBEAT, LEASE, Machine, config};
use crate::groups::world::{World, now};

/// Number of heartbeat intervals in `a_while`.
const ROUNDS: u64 = 100;

async fn a_while(world: &mut World<Machine>) -> BTreeMap<(u64, u64, &'static str), u64> {
    world.counts.clear();
    world
        .run(HEARTBEAT * u32::try_from(ROUNDS).expect("few"))
        .await;
    std::mem::take(&mut world.counts)
}

#[tokio::test(start_paused = true)]
async fn idle_groups_share_one_heartbeat_per_interval_and_peer() {
    for groups in [1, 3, 30] {
        let mut world = World::with(3, 0..groups);
        world.rest(0..groups).await;
        // With one group, one machine leads. With three or more, all do.
        let leading = if groups == 1 { vec![1] } else { vec![1, 2, 3] };
        let counts = a_while(&mut world).await;
        let mut expected = BTreeMap::new();
        for from in leading {
            for to in (1..=3).filter(|to| *to != from) {
                expected.insert((from, to, "Beat"), ROUNDS);
                expected.insert((to, from, "BeatAck"), ROUNDS);
            }
        }
        assert_eq!(counts, expected, "{groups}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn shared_heartbeats_alone_renew_all_leases() {
    let mut world = World::with(3, 0..9);
    world.rest(0..9).await;
    let terms = |world: &World<_>| {
        let states = world
            .saved
            .iter()
            .map(|(at, saved): (_, &streamraft::HardState<u64>)| (*at, saved.term()));
        states.collect::<BTreeMap<_, _>>()
    };
    let before = terms(&world);
    world.spoke.clear();
    for _ in 0..600 {
        world.run(ELECTION).await;
        assert_eq!(world.led(now(), 0..9), 9);
    }
    assert_eq!((terms(&world), world.spoke.len()), (before, 0));
}

#[tokio::test(start_paused = true)]
async fn a_node_without_groups_sends_no_messages() {
    let mut world = World::with(3, 0..9);
    world.rest(0..9).await;
    for id in 1..=3 {
        for key in 0..9 {
            world.machine(id).remove(&key).expect("it is there");
        }
    }
    // A machine reports its removed groups until the peer has acknowledged them.
    world.run(ELECTION).await;
    assert_eq!(a_while(&mut world).await, BTreeMap::new());
    let dues = world
        .machines
        .values()
        .filter_map(|machine| machine.get_ref().poll_timeout());
    assert_eq!(dues.count(), 0, "there is nothing to wait for");
}

#[tokio::test(start_paused = true)]
async fn removing_a_group_on_a_follower_wakes_no_other_group() {
    let mut world = World::with(3, 0..9);
    world.rest(0..9).await;
    let follower = (1..=3)
        .find(|id| world.leader(now(), 4) != Some(*id))
        .expect("one of two");
    let kept = world.machine(follower).remove(&4).expect("it is there");
    assert_eq!(
        kept,
        world.saved[&(follower, 4)],
        "all that must be remembered"
    );
    world.spoke.clear();
    world.run(5 * ELECTION).await;
    assert_eq!(
        (
            world.led(now(), 0..9),
            world.spoke.iter().copied().collect::<Vec<_>>()
        ),
        (9, vec![4])
    );
    assert!(
        world.machines[&follower].stats().unknown_groups > 0,
        "heartbeats that nobody answers"
    );
    world.insert(now(), follower, 4, config(follower, 3));
    world.rest(0..9).await;
}

/// The command ends an attachment, but not the leadership.
#[tokio::test(start_paused = true)]
async fn set_priority_reattaches_a_group_without_an_election() {
    let mut world = World::with(3, 0..9);
    world.rest(0..9).await;
    let leader = world.leader(now(), 4).expect("it is led");
    let follower = (1..=3).find(|id| *id != leader).expect("one of two");
    let term = world.saved[&(leader, 4)].term();
    let input = Inbound::FromSelf((4, Command::SetPriority(1)));
    world
        .machine(follower)
        .send(input)
        .await
        .expect("it is there");
    world.spoke.clear();
    world.rest(0..9).await;
    assert_eq!(world.spoke.iter().collect::<Vec<_>>(), [&4]);
    assert_eq!(
        (world.leader(now(), 4), world.saved[&(leader, 4)].term()),
        (Some(leader), term)
    );
}

/// The lost message can be any from the first campaign until the groups rest.
#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn groups_come_to_rest_even_if_any_one_message_is_lost() {
    let mut world = World::with(3, 0..2);
    world.rest(0..2).await;
    let needed = world.posted;
    assert!(needed > 40, "{needed}");
    for number in 1..=needed {
        let mut world = World::with(3, 0..2);
        world.lost.insert(number);
        world.rest(0..2).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn duplicated_and_late_messages_change_nothing() {
    for late in [0, 1, 30, 250, 1_500, 6_000] {
        let mut world = World::with(3, 0..4);
        world.delay = ms(3);
        world.echo = Some(ms(late));
        world
            .until("all are led", |world| world.led(now(), 0..4) == 4)
            .await;
        world.run(10 * ELECTION).await;
        let terms: Vec<u64> = world
            .saved
            .values()
            .map(streamraft::HardState::term)
            .collect();
        for _ in 0..50 {
            world.run(ELECTION / 5).await;
            assert_eq!(world.led(now(), 0..4), 4, "{late}");
        }
        let later: Vec<u64> = world
            .saved
            .values()
            .map(streamraft::HardState::term)
            .collect();
        assert_eq!(later, terms, "{late}");
        world.echo = None;
        world.run(ms(late)).await;
        world.rest(0..4).await;
    }
}

/// The round trip is longer than a heartbeat interval. So the last response arrives when no heartbeat is due any more.
#[tokio::test(start_paused = true)]
async fn reinserted_groups_share_heartbeats_again() {
    let mut world = World::with(2, 0..1);
    world.delay = ms(80);
    world.rest(0..1).await;
    for round in 0..3 {
        for id in 1..=2 {
            world.machine(id).remove(&0).expect("it is there");
        }
        world.run(10 * ELECTION).await;
        world.counts.clear();
        world.run(ELECTION).await;
        assert_eq!(
            world.counts,
            BTreeMap::new(),
            "{round}: nobody leads anything"
        );
        for id in 1..=2 {
            world.insert(now(), id, 0, config(id, 2).leader_priority(2 - id));
        }
        world.rest(0..1).await;
    }
}

/// The offer arrives after the report that its attachment has ended. A follower that accepts it would wait for a missing leader
/// for as long as the machines exchange heartbeats for other groups.
#[tokio::test(start_paused = true)]
async fn a_late_attach_offer_does_not_delay_the_next_election() {
    let mut world = World::with(3, 0..9);
    world.held = Some((0, "Attach"));
    let is_led = |world: &mut World<_>| world.leader(now(), 0) == Some(1);
    world.until("it leads", is_led).await;
    world.run(5 * ELECTION).await;
    world.machine(1).remove(&0).expect("it is there");
    world.run(2 * HEARTBEAT).await;
    world.held = None;
    let late = std::mem::take(&mut world.aside);
    assert!(late.len() >= 2, "both followers were asked");
    for letter in late {
        world.post_it(now(), letter);
    }
    let took = world
        .until("it is led", |world| world.leader(now(), 0).is_some())
        .await;
    assert!(took <= 3 * ELECTION, "{took:?}");
}

/// Length of a lease after a stall, if the machines have no stores.
const LONG_LEASE: Duration = LEASE.saturating_mul(2);

/// Stalls all machines beyond the lease of group 0. Machine 1 is elected again, and asks for a longer lease.
async fn stall(world: &mut World<Machine>) {
    advance(ms(700)).await;
    world.run(2 * ELECTION).await;
    let state = world.machines[&1].state(&0).expect("it is there");
    assert!(state.lease() > Some(now() + LEASE), "{state:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_stall_is_logged_once_for_all_groups_and_again_if_it_returns_much_later() {
    let mut world = World::with(3, 0..6);
    world.rest(0..6).await;
    let (log, _guard) = support::traces::listen(tracing::Level::WARN);
    for calm in [0, 900] {
        world.run(Duration::from_secs(calm)).await;
        stall(&mut world).await;
        assert_eq!(log.count("not scheduled in time"), 3, "{:#?}", log.lines());
        log.take();
    }
}

#[tokio::test(start_paused = true)]
async fn shared_heartbeats_alone_renew_a_long_lease_and_the_view_shows_all_of_it() {
    let mut world = World::with(3, 0..1);
    world.rest(0..1).await;
    let view = world.machine(1).leadership(&0).expect("it is there");
    stall(&mut world).await;
    world.spoke.clear();
    for _ in 0..30 {
        world.run(HEARTBEAT).await;
        assert!(world.spoke.is_empty(), "the group sends its own messages");
        let left = view.lease().expect("it leads") - now();
        assert!(
            left <= LONG_LEASE && left + HEARTBEAT >= LONG_LEASE,
            "{left:?}"
        );
    }
}

/// A follower that accepts an offer may have restarted, and know only an old heartbeat that asked for a short lease. It would then
/// vote for another node while the leader still relies on the long lease.
#[tokio::test(start_paused = true)]
async fn shared_heartbeats_renew_a_long_lease_only_after_the_follower_answers_a_group_heartbeat() {
    let mut world = World::with(3, 0..1);
    world.rest(0..1).await;
    let view = world.machine(1).leadership(&0).expect("it is there");
    world.held = Some((0, "Attach"));
    stall(&mut world).await;
    let (token, lease) = (view.token(), view.lease());

    // The followers accept the offers, but from now on they receive only shared heartbeats.
    world.held = Some((0, "Heartbeat"));
    for offer in std::mem::take(&mut world.aside) {
        world.post_it(now(), offer);
    }
    world.counts.clear();
    world.run(3 * HEARTBEAT).await;
    let counts = world.take_counts();
    assert!(counts.contains_key("Attached") && counts.contains_key("BeatAck"));
    assert_eq!(view.lease(), lease);

    world.held = None;
    world.rest(0..1).await;
    assert_eq!(view.token(), token);
}
