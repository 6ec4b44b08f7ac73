//! A stopping follower stays until its leader releases it, and a successor is chosen again after the drain.
//!
//! A simulated leader drains until its timeout.

use std::time::Duration;

use streamraft::sim::{Cluster, Conditions, Rng};
use streamraft::{Command, Election};
use support::seeds::seeds;

use crate::cluster::ms;

const DRAIN: Duration = Duration::from_secs(3);

/// Returns three nodes, and their ids. The first one leads.
fn three(seed: u64) -> (Cluster, [u64; 3]) {
    let nodes = Cluster::elections(1..=3_u64).config(|it| {
        let it = it.election_timeout(ms(1_000)).heartbeat_interval(ms(100));
        it.drain_timeout(DRAIN)
    });
    let nodes = nodes.conditions(Conditions::good().delay(ms(1), ms(5)));
    let mut cluster = nodes.build(seed).unwrap();
    cluster.run(ms(5_000)).unwrap();
    let leader = holder(&cluster).unwrap();
    (cluster, [0, 1, 2].map(|it| (leader + it - 1) % 3 + 1))
}

fn holder(cluster: &Cluster) -> Option<u64> {
    cluster.world().lease_holders().next().map(|(id, _)| *id)
}

fn ask(cluster: &mut Cluster, id: u64, command: Command<u64>) -> bool {
    cluster.ask(&id, command).unwrap() == Some(true)
}

fn is_stopped(cluster: &Cluster, id: u64) -> bool {
    cluster.world().node(&id).is_some_and(Election::is_stopped)
}

#[test]
fn a_follower_that_the_quorum_can_spare_stops_within_a_round_trip() {
    let (mut cluster, [leader, follower, _]) = three(0);
    ask(&mut cluster, follower, Command::Stop);
    cluster.run(ms(11)).unwrap();
    assert!(is_stopped(&cluster, follower));
    let state = cluster.world().state(&leader).unwrap();
    assert!(!state.is_draining() && state.lease().is_some());
}

#[test]
fn the_leader_keeps_its_lease_for_its_drain_in_whatever_order_all_nodes_are_stopped() {
    for seed in seeds(24) {
        let ((mut cluster, mut ids), mut rng) = (three(seed), Rng::new(seed));
        let leader = ids[0];
        ids.rotate_left(rng.up_to(2) as usize);
        for id in ids {
            ask(&mut cluster, id, Command::Stop);
            let gap = rng.up_to(2) * rng.up_to(250);
            cluster.run(ms(gap)).unwrap();
        }
        cluster.run(DRAIN - ms(1_600)).unwrap();
        assert_eq!(holder(&cluster), Some(leader), "seed {seed}");
        cluster.run(ms(1_700)).unwrap();
        assert!(ids.iter().all(|id| is_stopped(&cluster, *id)), "{seed}");
    }
}

#[test]
fn a_second_stop_and_a_silent_leader_end_the_wait_of_a_follower() {
    for is_silent in [false, true] {
        let (mut cluster, [leader, first, last]) = three(0);
        cluster.crash(&first).unwrap();
        cluster.run(ms(2_000)).unwrap();
        ask(&mut cluster, last, Command::Stop);
        cluster.run(ms(1_000)).unwrap();
        assert!(cluster.world().state(&leader).unwrap().is_draining());
        assert!(!is_stopped(&cluster, last));
        if is_silent {
            cluster.isolate(&leader);
            cluster.run(ms(600)).unwrap();
        } else {
            ask(&mut cluster, last, Command::Stop);
        }
        assert!(is_stopped(&cluster, last), "{is_silent}");
    }
}

#[test]
fn a_successor_that_stops_or_becomes_unfit_during_the_drain_is_replaced() {
    for command in [Command::Stop, Command::SetFit(false)] {
        let (mut cluster, ids @ [leader, ..]) = three(0);
        ask(&mut cluster, leader, Command::SetFit(false));
        cluster.run(ms(2_000)).unwrap();
        let state = cluster.world().state(&leader).unwrap();
        let chosen = *state.transferring_to().unwrap();
        ask(&mut cluster, chosen, command.clone());
        cluster.run(DRAIN).unwrap();
        let other = ids.into_iter().find(|it| ![leader, chosen].contains(it));
        assert_eq!(holder(&cluster), other, "{command:?}");
    }
}

#[test]
fn a_named_successor_that_stops_or_becomes_unfit_during_the_drain_does_not_take_over() {
    for command in [Command::Stop, Command::SetFit(false)] {
        let (mut cluster, [leader, named, _]) = three(0);
        ask(&mut cluster, leader, Command::Transfer(named));
        cluster.run(DRAIN - ms(200)).unwrap();
        ask(&mut cluster, named, command.clone());
        cluster.run(ms(300)).unwrap();
        assert_eq!(holder(&cluster), Some(leader), "{command:?}");
    }
}

#[test]
fn a_waiting_follower_stops_with_its_leader() {
    let (mut cluster, [leader, first, last]) = three(0);
    cluster.crash(&first).unwrap();
    ask(&mut cluster, leader, Command::Stop);
    cluster.run(ms(2_000)).unwrap();
    ask(&mut cluster, last, Command::Stop);
    cluster.run(ms(200)).unwrap();
    assert!(!is_stopped(&cluster, last));
    ask(&mut cluster, leader, Command::Stop);
    cluster.run(ms(11)).unwrap();
    assert!(is_stopped(&cluster, last));
}

#[test]
fn a_transfer_waits_for_a_node_that_restarts_after_a_stop() {
    let (mut cluster, [leader, named, _]) = three(0);
    ask(&mut cluster, named, Command::Stop);
    cluster.run(ms(2_000)).unwrap();
    cluster.restart(&named).unwrap();
    assert!(ask(&mut cluster, leader, Command::Transfer(named)));
    cluster.run(DRAIN + ms(500)).unwrap();
    assert_eq!(holder(&cluster), Some(named));
}

#[test]
fn a_transfer_to_a_stopping_node_is_refused() {
    let (mut cluster, [leader, stopping, healthy]) = three(0);
    ask(&mut cluster, stopping, Command::Stop);
    cluster.run(ms(11)).unwrap();
    assert!(!ask(&mut cluster, leader, Command::Transfer(stopping)));
    assert!(ask(&mut cluster, leader, Command::Transfer(healthy)));
}
