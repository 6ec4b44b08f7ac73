//! A leader's connection has ended: who campaigns when, and who may vote.

use std::time::Duration;

use streamraft::{Message, MessageKind, NodeType};

use crate::cluster::{Failed, delay, holder, ms, nodes, state};
use crate::one::{
    HEARTBEAT, MOMENT, One, Outputs, ask_pre_vote, ask_vote, config, granted, heartbeat,
    is_pre_vote_request, just_before, saved,
};
use support::seeds::seeds;

const LEASE: Duration = ms(400);

/// A heartbeat that asks to withhold votes for 400 ms.
fn heartbeat_with_lease(round: u64) -> MessageKind<u64> {
    MessageKind::Heartbeat {
        round,
        succession: Some(0),
        lease_ms: 400,
    }
}

/// Node 2 of three, which has just heard from its leader, node 1.
fn follower() -> One {
    let mut node = One::fresh(2, 3);
    node.receive(1, 1, heartbeat_with_lease(0));
    node
}

fn disconnected(node: &mut One, from: u64, exited: bool) -> Outputs {
    let message = Message::disconnected(exited);
    node.receive_under(message.membership_version, from, 0, message.kind)
}

fn campaigns(out: &Outputs) -> bool {
    !out.receivers(is_pre_vote_request).is_empty()
}

#[test]
fn the_first_successor_campaigns_as_soon_as_the_lease_ends() {
    let mut node = follower();
    node.wait(ms(90));
    disconnected(&mut node, 1, false);
    assert!(!campaigns(&node.wait(just_before(LEASE - ms(90)))));
    assert!(campaigns(&node.wait(HEARTBEAT / 16)));
}

#[test]
fn a_leader_whose_process_has_exited_is_replaced_at_once() {
    let mut node = follower();
    assert_eq!(granted(&node.receive(3, 2, ask_vote()).to(3)), [false]);
    disconnected(&mut node, 1, true);
    assert!(campaigns(&node.wait(HEARTBEAT / 16)));

    let mut node = follower();
    node.receive(3, 1, ask_pre_vote(7));
    let out = disconnected(&mut node, 1, true);
    assert_eq!(
        granted(&out.to(3)),
        [true],
        "the pre-vote that was withheld"
    );
}

#[test]
fn votes_stay_withheld_if_a_disconnected_leader_may_be_alive() {
    let mut node = follower();
    disconnected(&mut node, 1, false);
    node.wait(just_before(LEASE));
    assert_eq!(granted(&node.receive(3, 2, ask_vote()).to(3)), [false]);
    node.wait(MOMENT);
    assert_eq!(granted(&node.receive(3, 2, ask_vote()).to(3)), [true]);
}

/// The connection broke, and a new one is up before the lease has ended.
#[test]
fn a_follower_does_not_campaign_if_its_leader_reconnects() {
    let mut node = follower();
    disconnected(&mut node, 1, false);
    node.wait(HEARTBEAT);
    node.receive(1, 1, heartbeat_with_lease(100_000));
    assert!(!campaigns(&node.wait(just_before(ms(400)))));
}

#[test]
fn a_disconnect_from_a_node_that_does_not_lead_is_ignored() {
    for (from, exited) in [(3, false), (3, true), (9, true)] {
        let mut node = follower();
        let before = node.election.clone();
        assert_eq!(disconnected(&mut node, from, exited).0, []);
        assert!(node.election == before, "{from} does not lead");
    }
    // A learner has no vote, and never campaigns.
    let mut learner = One::new(config(4, 3).restore(saved(0, None, 4)));
    learner.receive(1, 1, heartbeat(0));
    disconnected(&mut learner, 1, false);
    // A leader follows nobody.
    let mut leader = One::leader_with_lease(3);
    disconnected(&mut leader, 2, true);
    assert!(leader.leads());
}

#[test]
fn a_node_withholds_votes_during_the_lease_even_after_a_restart() {
    // Its own election timeout is shorter than the leader's lease.
    let short = || config(2, 3).election_timeout(ms(300));
    let mut node = One::new(short().bootstrap());
    node.receive(1, 1, heartbeat_with_lease(0));
    assert!(
        !campaigns(&node.wait(just_before(LEASE))),
        "its own vote is withheld too"
    );
    assert_eq!(granted(&node.receive(3, 2, ask_vote()).to(3)), [false]);

    let saved = node.state().hard_state().clone();
    let mut node = One::new(short().restore(saved));
    assert!(!campaigns(&node.wait(just_before(LEASE))));
    assert_eq!(granted(&node.receive(3, 2, ask_vote()).to(3)), [false]);
    node.wait(MOMENT);
    assert_eq!(granted(&node.receive(3, 2, ask_vote()).to(3)), [true]);
}

#[test]
fn a_follower_saves_the_lease_length_when_it_changes() {
    let mut node = follower();
    let asked = |lease_ms| MessageKind::Heartbeat {
        round: 1,
        succession: Some(0),
        lease_ms,
    };
    let out = node.receive(1, 1, asked(900));
    assert_eq!(out.states().len(), 1, "{out:?}");
    assert_eq!(node.receive(1, 1, asked(900)).states().len(), 0);
    // A request for more than a day is refused.
    node.receive(1, 1, asked(u32::MAX));
    assert_eq!(node.election.stats().malformed, 1);
}

/// A process is killed, and its kernel closes its connections. All other nodes notice that at about the same time.
#[test]
fn a_killed_leader_is_replaced_within_its_lease_in_clusters_of_any_size() -> Result<(), Failed> {
    for size in [2, 3, 5, 9] {
        for seed in seeds(5) {
            let mut cluster = nodes(1..=size).conditions(delay(0, 1)).build(seed)?;
            let leader = cluster.settle(ms(10_000))?;
            cluster.run(ms(1_000) + ms(seed % 200 * 7))?;
            let term = state(&cluster, leader).term();
            cluster.crash(&leader)?;
            if size == 2 {
                continue; // one of two is no quorum
            }
            let took = cluster.run_until(ms(600), |world| holder(world).is_some())?;
            assert!(
                took.is_some(),
                "{size} nodes, seed {seed}:\n{}",
                cluster.chart()
            );
            let next = holder(cluster.world()).expect("just seen");
            assert_eq!(state(&cluster, next).node_type(), NodeType::Leader);
            assert_eq!(
                state(&cluster, next).term(),
                term + 1,
                "one campaign is enough"
            );
        }
    }
    Ok(())
}
