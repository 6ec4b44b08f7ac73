//! A leader keeps its lease while its work finishes, up to `drain_timeout`.

use std::time::Duration;

use streamraft::{Command, NodeType};

use crate::cluster::ms;
use crate::one::{One, config, heartbeat_response, is_timeout_now, vote};

const DRAIN: Duration = ms(5_000);

/// The leader of three nodes whose owner gets time to finish.
fn draining() -> One {
    let mut node = One::new(config(1, 3).bootstrap().drain_timeout(DRAIN));
    node.campaign(&[2]);
    node.receive(2, 1, vote(true));
    for voter in [2, 3] {
        node.receive(voter, 1, heartbeat_response(0));
    }
    assert!(node.leads());
    let out = node.command(Command::Transfer(2)).expect("it leads");
    assert_eq!(out.receivers(is_timeout_now), support::NONE);
    assert_eq!(node.state().transferring_to(), Some(&2));
    assert!(node.state().is_draining());
    node
}

#[test]
fn a_draining_leader_keeps_its_lease_until_drain_timeout() {
    let mut node = draining();
    let out = node.wait_answered(DRAIN - ms(1), &[2, 3]);
    assert_eq!(out.receivers(is_timeout_now), support::NONE);
    assert!(node.leads(), "all the time");
    let out = node.wait_answered(ms(2), &[2, 3]);
    assert_eq!(out.receivers(is_timeout_now), [2]);
    assert!(!node.leads());
    assert!(!node.state().is_draining());
}

#[test]
fn a_repeated_resign_or_stop_ends_the_drain() {
    for order in [Command::Resign, Command::Stop] {
        let mut node = draining();
        for _ in 0..2 {
            assert!(node.leads());
            assert!(node.state().is_draining());
            let out = node.command(order.clone()).expect("it leads");
            if !node.leads() {
                break;
            }
            assert_eq!(out.receivers(is_timeout_now), support::NONE);
        }
        let stopped = node.election.is_stopped();
        assert_eq!((node.leads(), stopped), (false, order == Command::Stop));
    }
}

#[test]
fn a_leader_that_loses_its_quorum_during_the_drain_still_stops() {
    for order in [Command::Resign, Command::Stop] {
        let mut node = draining();
        node.command(order.clone()).expect("it leads");
        node.wait(DRAIN / 2);
        assert!(!node.leads());
        assert_eq!(node.election.is_stopped(), order == Command::Stop);
    }
}

#[test]
fn a_stopping_leader_whose_lease_is_not_renewed_hands_over_just_before_it_ends() {
    let mut node = draining();
    node.command(Command::Stop).expect("it leads");
    node.wait_answered(DRAIN / 2, &[2, 3]);
    let end = node.state().lease().expect("a lease");
    let out = node.wait(end - node.now - ms(30));
    assert_eq!(out.receivers(is_timeout_now), support::NONE);
    assert!(node.leads());
    let out = node.wait(ms(29));
    assert_eq!(out.receivers(is_timeout_now), [2]);
    assert!(!node.leads() && node.election.is_stopped());
}

#[test]
fn a_leader_is_elected_again_if_its_successor_dies_during_the_drain() {
    let mut node = draining();
    node.wait_answered(DRAIN, &[3]);
    assert_eq!(
        (node.state().node_type(), node.state().term()),
        (NodeType::Candidate, 2),
        "its work has finished, and the next run needs another token"
    );
    assert_eq!(node.state().transferring_to(), None);
    assert!(!node.state().is_draining());
    node.receive(3, 2, vote(true));
    node.receive(3, 2, heartbeat_response(0));
    assert!(node.leads());
}
