//! What replicas that route requests know of the owners, and what that costs. Time is virtual, and a message takes a millisecond.

use std::collections::BTreeSet;

use bytes::BytesMut;
use streamraft::codec::MessageCodec;
use streamraft::register_election::{Input, Message};
use support::sample::assert_sample;
use tokio_util::codec::{Decoder, Encoder};

use crate::cluster::ms;
use crate::register::world::World;

fn routing(replicas: u8, shares: u32) -> World {
    let mut world = World::new(replicas, shares);
    (1..=replicas).for_each(|id| world.tell(id, Input::WatchOwners));
    world.run(1_000);
    world.routing.clear();
    world
}

/// Whether this replica has the right address for every share.
fn knows_all(world: &World, id: u8, shares: usize) -> bool {
    let right = world.replicas.iter().map(|(owner, replica)| {
        let address = format!("{}{owner}", world.scheme);
        let hints = replica
            .shares()
            .map(|it| world.replicas[&id].owner_address(it.0));
        hints.filter(|hint| *hint == Some(&*address)).count()
    });
    right.sum::<usize>() == shares
}

fn all_know_all(world: &World, shares: usize) -> bool {
    let mut ids = world.replicas.keys();
    ids.all(|id| knows_all(world, *id, shares))
}

fn encoded(message: &Message<u8>) -> BytesMut {
    let mut bytes = BytesMut::new();
    let mut codec = MessageCodec::<Message<u8>>::default();
    codec.encode(message.clone(), &mut bytes).unwrap();
    assert_eq!(
        codec.decode(&mut bytes.clone()).unwrap().as_ref(),
        Some(message)
    );
    bytes
}

/// The receiver and the size of each update.
fn updates(world: &World) -> impl Iterator<Item = (u8, usize)> {
    let updates = world.routing.iter();
    let updates = updates.filter(|(_, it)| matches!(it, Message::Owners(_)));
    updates.map(|(to, message)| (*to, encoded(message).len()))
}

#[test]
fn only_a_replica_that_asks_learns_the_owners_and_gets_nothing_more_at_rest() {
    let mut world = World::new(4, 20);
    world.stop(world.another());
    world.run(5_000);
    assert_eq!(world.routing, []);

    let asking = world.another();
    world.tell(asking, Input::WatchOwners);
    world.run(5);
    assert!(knows_all(&world, asking, 20));
    assert!(updates(&world).all(|(to, _)| to == asking));
    world.routing.clear();
    world.run(10_000);
    assert_eq!(updates(&world).count(), 0);
    assert!(world.routing.len() <= 21, "two acks per second");
}

#[test]
fn hints_follow_a_clean_stop_within_milliseconds() {
    for leads in [false, true] {
        let mut world = routing(4, 20);
        world.stop(world.victim(leads));
        world.run(10);
        assert!(all_know_all(&world, 20));
        for _ in 0..300 {
            world.run(10);
            assert!(all_know_all(&world, 20), "a new leader keeps the hints");
        }
    }
}

/// No replica has proof of the exit, as when the machine has failed.
#[test]
fn hints_are_right_within_three_seconds_of_a_crash() {
    for leads in [false, true] {
        let mut world = routing(8, 40);
        world.kill(world.victim(leads));
        world.run(2_700);
        assert!(all_know_all(&world, 40));
    }
}

/// Otherwise requests would keep asking an owner that refuses them.
#[test]
fn a_share_has_no_hint_while_it_drains() {
    let mut world = routing(3, 3);
    world.is_endless = true;
    let victim = world.another();
    let (share, ..) = world.replicas[&victim].shares().next().unwrap();
    world.stop(victim);
    world.run(10);
    for replica in world.replicas.values() {
        assert_eq!(replica.owner_address(share), None);
    }
}

#[test]
fn a_lost_update_is_sent_again() {
    let mut world = routing(4, 20);
    world.lost = (world.now + ms(200), |it| matches!(it, Message::Owners(_)));
    world.stop(world.another());
    world.run(150);
    assert!(!all_know_all(&world, 20));
    world.run(700);
    assert!(all_know_all(&world, 20));
}

#[test]
fn a_new_leader_sends_only_what_has_changed() {
    let mut world = routing(10, 1_000);
    let leader = world.leader();
    world.tell(leader, Input::Resign);
    world.run(3_000);
    assert!(world.leader() != leader && all_know_all(&world, 1_000));
    let sizes: Vec<usize> = updates(&world).map(|(_, size)| size).collect();
    assert!(
        sizes.len() == 9 && sizes.iter().all(|it| *it < 80),
        "{sizes:?}"
    );
}

/// The addresses are almost as long as the handshake allows.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_table_that_exceeds_a_frame_arrives_in_parts_and_at_a_limited_rate() {
    let mut world = World::new(0, 0);
    world.scheme = "x".repeat(900);
    let ids: BTreeSet<u8> = (0..70).map(|_| world.start(70)).collect();
    world.is_unseen = true;
    world.run(4_000);
    ids.iter()
        .for_each(|id| world.tell(*id, Input::WatchOwners));
    world.run(100);
    let bytes: usize = updates(&world).map(|(_, size)| size).sum();
    assert!(
        bytes < 1_400_000,
        "{bytes} bytes within a heartbeat interval"
    );
    world.run(900);
    assert!(all_know_all(&world, 70));
    assert!(updates(&world).all(|(_, size)| size < 18_000));
}

#[test]
fn hints_are_dropped_under_a_leader_that_never_answers() {
    let mut world = routing(3, 3);
    world.lost = (world.now + ms(8_000), |it| {
        matches!(it, Message::OwnersAck(_))
    });
    world.tell(world.leader(), Input::Resign);
    world.run(1_000);
    let follower = world.another();
    assert!(knows_all(&world, follower, 3));
    world.run(6_000);
    assert_eq!(world.replicas[&follower].owner_address(0), None);
    assert!(world.is_even(3) && world.moves == 0, "the work goes on");
    world.run(2_000);
    assert!(all_know_all(&world, 3));
}

#[test]
fn a_replica_with_another_number_of_shares_gets_hints_but_none_for_its_own_numbers() {
    let mut world = routing(2, 4);
    let odd = world.start(5);
    world.tell(odd, Input::WatchOwners);
    world.run(3_000);
    assert!(updates(&world).map(|(to, _)| to).eq([odd]));
    assert!((0..5).all(|share| world.replicas[&odd].owner_address(share).is_none()));
}

#[test]
fn a_stopping_replica_follows_the_owners_while_requests_arrive() {
    for (leads, busy, exits) in [
        (false, 0, 1_000),
        (true, 2_000, 3_000),
        (false, 9_000, 4_000),
    ] {
        let mut world = routing(4, 20);
        let (victim, began) = (world.victim(leads), world.now);
        world.stop(victim);
        while let Some(replica) = world.replicas.get_mut(&victim) {
            let passed = world.now - began;
            if passed <= ms(busy) {
                replica.on_request(world.start + world.now);
            }
            if passed == ms(500) {
                let mut others = world.replicas.keys().filter(|id| **id != victim);
                world.stop(*others.next().unwrap());
            }
            assert!(passed != ms(900) || knows_all(&world, victim, 20));
            world.run(50);
        }
        let passed = world.now - began;
        assert!(
            (ms(exits)..ms(exits + 200)).contains(&passed),
            "{passed:?} after requests for {busy} ms"
        );
    }
}

/// Requests can arrive until the other replicas have learned the new owner, however long ago the last one was.
#[test]
fn a_stopping_replica_that_has_routed_requests_stays_for_a_second_after_its_work_has_drained() {
    let mut world = routing(3, 3);
    let (victim, now) = (world.another(), world.start + world.now);
    world.replicas.get_mut(&victim).unwrap().on_request(now);
    world.is_endless = true;
    world.stop(victim);
    world.run(2_000);
    world.is_endless = false;
    world.run(900);
    assert_eq!(world.loads().get(&victim), Some(&0));
    world.run(300);
    assert!(!world.replicas.contains_key(&victim));
}

#[test]
fn a_second_stop_does_not_wait_for_requests() {
    let mut world = routing(3, 3);
    let (victim, now) = (world.another(), world.start + world.now);
    world.replicas.get_mut(&victim).unwrap().on_request(now);
    world.stop(victim);
    world.run(500);
    assert!(world.replicas.contains_key(&victim));
    world.stop(victim);
    world.run(1);
    assert!(!world.replicas.contains_key(&victim));
}

#[test]
fn the_encoding_of_messages_about_owners_never_changes() {
    let version =
        |number| serde_json::json!({"feed": [300, 7], "number": number, "is_complete": true});
    let ack = serde_json::json!({"count": 1_000, "version": version(2)});
    let changes = serde_json::json!([[null, [3]], ["http://10.0.0.7:8080", [0, 999]]]);
    let update =
        serde_json::json!({"after": version(2), "version": version(5), "changes": changes});
    let ack = Message::OwnersAck(serde_json::from_value(ack).unwrap());
    let update = Message::Owners(serde_json::from_value(update).unwrap());
    assert_sample("payloads/anywhere_owners_ack.hex", &encoded(&ack));
    assert_sample("payloads/anywhere_owners.hex", &encoded(&update));
}
