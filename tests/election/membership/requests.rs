//! `set_nodes`: which lists are accepted, and which of several requests wins.

use streamraft::{Command, Error, Inbound, Membership, MessageKind};
use support::traces::listen;
use tracing::Level;

use crate::cluster::{Failed, ms, refusal, state};
use crate::membership::{await_voters, led, wish};
use crate::one::{HEARTBEAT, One, Outputs, heartbeat, heartbeat_response, held, learn, vote};

/// An old replica asks for its old list, but the cluster has received a newer request since.
#[test]
fn an_older_request_does_not_undo_a_newer_one() {
    let mut node = One::leader_with_lease(3);
    let newer = vec![1, 2, 3, 4];
    node.command(Command::SetNodes(newer.clone())).unwrap();
    for edition in [0, held(&node).edition] {
        let mut older = held(&node);
        (older.target, older.edition) = (vec![1, 2], edition);
        learn(&mut node, 2, 1, older, heartbeat_response(0));
        assert_eq!(node.state().target(), newer);
    }
}

/// A node that is being removed may have an outdated list, which must not undo its removal.
#[test]
fn a_voter_that_is_about_to_leave_drops_its_request_and_refuses_new_ones() {
    let mut node = One::follower(3, 3, 1, 1);
    // The second request has a higher edition than the leader's next target.
    for nodes in [vec![1, 2, 3, 4], vec![1, 2, 3, 5]] {
        node.command(Command::SetNodes(nodes)).expect("a good list");
    }
    let mut leaving = held(&node);
    leaving.version.number += 1;
    (leaving.target, leaving.edition) = (vec![1, 2], 1);
    let (log, _guard) = listen(Level::WARN);
    learn(&mut node, 1, 1, leaving, heartbeat(1));
    assert_eq!(log.count("requested=[1, 2, 3, 5]"), 1);
    assert_eq!(node.state().target(), [1, 2]);

    let refused = node.command(Command::SetNodes(vec![1, 2, 3]));
    assert_eq!(refused.err(), Some(Error::NoSay));
}

#[test]
fn only_the_leader_of_the_same_term_accepts_a_requested_target() {
    let wished = |node: &One| {
        let mut wish = held(node);
        wish.target = vec![1, 2];
        wish.edition += 1;
        wish
    };
    let mut node = One::leader_with_lease(3);
    let wish = wished(&node);
    let before = held(&node);
    // The membership's version is of term 1, but the message is of a later term, so that leadership is over.
    learn(&mut node, 2, 2, wish, heartbeat_response(0));
    assert_eq!(held(&node), before);

    let mut node = One::follower(2, 3, 1, 1);
    let (wish, before) = (wished(&node), held(&node));
    learn(&mut node, 3, 1, wish, heartbeat_response(0));
    assert_eq!(held(&node), before);

    let mut node = One::leader_with_lease(3);
    let wish = wished(&node);
    learn(&mut node, 2, 1, wish, heartbeat_response(0));
    assert_eq!(node.state().target(), [1, 2]);
}

#[test]
fn a_withdrawn_membership_change_waits_for_no_node() {
    let mut node = One::leader_with_lease(3);
    node.command(Command::SetNodes(vec![1, 2, 3, 4]))
        .expect("a good list");
    node.wait_answered(HEARTBEAT * 2, &[2, 3]);
    assert_eq!(node.state().waiting_for(), [4]);
    node.command(Command::SetNodes(vec![1, 2, 3]))
        .expect("a good list");
    assert!(node.state().waiting_for().is_empty(), "{:?}", node.state());
}

#[test]
fn a_target_keeps_its_edition_until_it_is_reached() {
    let mut node = One::leader_with_lease(3);
    node.command(Command::SetNodes(vec![1, 2, 3, 4]))
        .expect("a good list");
    let wished = held(&node);
    assert_eq!((wished.version.number, wished.edition), (2, 1));
    node.wait_answered(HEARTBEAT * 2, &[2, 3, 4]);
    let reached = held(&node);
    assert_eq!(reached.voters, [1, 2, 3, 4]);
    assert_eq!(reached.edition, 1);
    assert!(reached.version.number > 2);
}

#[test]
fn set_nodes_accepts_at_most_max_nodes() {
    let most = Membership::<u64>::MAX_NODES as u64;
    let mut node = One::leader_with_lease(3);
    assert!(
        node.command(Command::SetNodes((1..=most).collect()))
            .is_ok()
    );
    let refused = node.command(Command::SetNodes((1..=most + 1).collect()));
    assert_eq!(refused.err(), Some(Error::TooManyNodes { count: 1_025 }));
}

#[test]
fn a_follower_forwards_set_nodes_to_the_leader() -> Result<(), Failed> {
    let (mut cluster, leader) = led(&[1, 2, 3], &[4])?;
    let follower = (1..=3).find(|id| *id != leader).expect("three nodes");
    wish(&mut cluster, follower, &[1, 2, 3, 4])?;
    assert_eq!(state(&cluster, leader).target(), [1, 2, 3]);
    assert_eq!(
        await_voters(&mut cluster, &[1, 2, 3, 4], ms(1_000))?,
        leader
    );
    Ok(())
}

#[test]
fn a_newer_set_nodes_replaces_a_pending_membership_change() -> Result<(), Failed> {
    let (mut cluster, leader) = led(&[1, 2, 3], &[4, 5])?;
    cluster.lose_power(&5)?;
    wish(&mut cluster, leader, &[1, 2, 3, 5])?;
    cluster.run(ms(500))?;
    assert_eq!(
        state(&cluster, leader).waiting_for(),
        [5],
        "it says what it waits for"
    );
    assert_eq!(
        state(&cluster, leader).voters(),
        [1, 2, 3],
        "and changes nothing unsafe"
    );
    wish(&mut cluster, leader, &[1, 2, 3, 4])?;
    await_voters(&mut cluster, &[1, 2, 3, 4], ms(1_000))?;
    assert!(state(&cluster, leader).waiting_for().is_empty());
    assert!(
        state(&cluster, leader).learners().is_empty(),
        "the one that never came is out again"
    );
    Ok(())
}

#[test]
fn set_nodes_ignores_the_same_list_and_refuses_invalid_lists() -> Result<(), Failed> {
    let (mut cluster, leader) = led(&[1, 2, 3], &[])?;
    let before = state(&cluster, leader).clone();
    wish(&mut cluster, leader, &[3, 1, 2])?;
    assert_eq!(
        state(&cluster, leader),
        &before,
        "the same nodes in another order"
    );
    for (nodes, error) in [
        (vec![], Error::NoNodes),
        (vec![1, 2, 2], Error::DuplicateNode { node: "2".into() }),
        ((0..1_025).collect(), Error::TooManyNodes { count: 1_025 }),
    ] {
        for id in 1..=3 {
            let refused = refusal(&mut cluster, id, Command::SetNodes(nodes.clone()))?;
            assert_eq!(refused, error);
        }
    }
    assert_eq!(
        state(&cluster, leader),
        &before,
        "a refused list leaves the node as it was"
    );
    cluster.run(ms(1_000))?;
    assert_eq!(state(&cluster, leader).voters(), [1, 2, 3]);
    Ok(())
}

#[test]
fn set_nodes_on_a_follower_overrides_a_running_membership_change() -> Result<(), Failed> {
    // Begin when every node has heard of the first request. Two requests that cross on the way count as one, and the leader's
    // is the one that counts.
    for after in 4..40 {
        let (mut cluster, leader) = led(&[1, 2, 3], &[4, 5, 6, 7])?;
        wish(&mut cluster, leader, &[1, 2, 3, 4, 5])?;
        cluster.run(ms(after))?;
        let follower = (1..=3).find(|id| *id != leader).expect("three nodes");
        wish(&mut cluster, follower, &[1, 2, 3, 6])?;
        await_voters(&mut cluster, &[1, 2, 3, 6], ms(2_000))?;
    }
    Ok(())
}

/// A script calls an admin endpoint behind a load balancer, several times within one heartbeat interval.
#[test]
fn the_last_of_several_quick_requests_on_different_followers_wins() -> Result<(), Failed> {
    for phase in 0..10 {
        let (mut cluster, leader) = led(&[1, 2, 3], &[])?;
        cluster.run(ms(500 + 10 * phase))?;
        let (log, _guard) = listen(Level::WARN);
        let followers = (1..=3).filter(|id| *id != leader).cycle();
        for (new, follower) in (4..8).zip(followers) {
            wish(&mut cluster, follower, &[1, 2, 3, new])?;
            cluster.run(ms(20))?;
            assert_eq!(state(&cluster, leader).target(), [1, 2, 3, new]);
        }
        assert_eq!(log.lines(), [""; 0]);
    }
    Ok(())
}

#[test]
fn a_request_that_loses_against_a_different_one_is_logged() -> Result<(), Failed> {
    for (rival, warnings) in [(4, 0), (5, 1)] {
        let (mut cluster, leader) = led(&[1, 2, 3], &[4, 5])?;
        let (log, _guard) = listen(Level::WARN);
        wish(&mut cluster, leader % 3 + 1, &[1, 2, 3, 4])?;
        wish(&mut cluster, leader, &[1, 2, 3, rival])?;
        await_voters(&mut cluster, &[1, 2, 3, rival], ms(1_000))?;
        assert_eq!(log.count("requested=[1, 2, 3, 4]"), warnings);
    }
    Ok(())
}

/// A request looks like a membership with another target, so a node with an older version would install it.
#[test]
fn a_deposed_leader_learns_the_real_membership_from_a_follower_with_a_request() {
    let (mut deposed, mut follower) = (One::leader_with_lease(3), One::fresh(3, 3));
    let mut current = held(&deposed);
    current.version.term = 2;
    learn(&mut follower, 2, 2, current.clone(), heartbeat(0));
    follower.command(Command::SetNodes(vec![2, 3])).unwrap();

    let out = follower.receive_under(held(&deposed).version, 1, 1, heartbeat(0));
    let (_, response) = out.messages().remove(0);
    let input = Inbound::FromNode(3, response);
    deposed.election.handle(deposed.now, input).unwrap();
    assert_eq!(held(&deposed), current);
}

#[test]
fn a_request_waits_until_the_leader_has_confirmed_a_membership_of_an_earlier_term() {
    let sent_target = |out: Outputs| Some(out.messages().pop()?.1.membership?.target.clone());
    let mut node = One::follower(3, 3, 1, 1);
    let out = node.command(Command::SetNodes(vec![1, 3])).unwrap();
    assert_eq!(sent_target(out), Some(vec![1, 2, 3]));
    let out = node.receive(1, 1, heartbeat(1));
    assert_eq!(sent_target(out), Some(vec![1, 3]));
}

/// The leader would extend its lease for that response, although this node does not withhold its vote.
#[test]
fn a_request_acknowledges_no_heartbeat_of_a_leader_that_the_node_has_never_heard() {
    let mut node = One::follower(3, 3, 1, 1);
    node.receive(2, 2, vote(false));
    let refusal = MessageKind::PreVoteResponse {
        round: node.wait(ms(3_000)).round_asked().expect("it campaigns"),
        granted: false,
        leader: Some(2),
    };
    node.receive(1, 2, refusal);
    assert_eq!((node.state().term(), node.state().leader()), (2, Some(&2)));
    let out = node.command(Command::SetNodes(vec![2, 3])).unwrap();
    assert_eq!(out.to(2), []);
}
