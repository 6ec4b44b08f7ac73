//! Paper section 5.1: terms.

use streamraft::sim::Rng;
use streamraft::{Message, MessageKind, NodeType};

use crate::cluster::{Failed, delay, elected, hear, ms, nodes, state, tuned, watched};
use crate::one::{
    One, ask_pre_vote, ask_vote, config, granted, heartbeat, heartbeat_response, saved, vote,
};
use support::seeds::seeds;

/// A node of three in each role. All are in term 1, except the one that asks for pre-votes, which is in term 0.
fn in_every_role() -> [One; 4] {
    [
        One::follower(1, 3, 2, 1),
        One::pre_candidate(3).0,
        One::candidate(3),
        One::leader_with_lease(3),
    ]
}

/// "If one server's current term is smaller than the other's, then it updates its current term to the larger value."
/// "If a candidate or leader discovers that its term is out of date, it immediately reverts to follower state."
/// (5.1-2) (5.1-3)
#[test]
fn a_node_adopts_a_newer_term_and_becomes_a_follower() {
    for (one, kind) in in_every_role().into_iter().flat_map(|one| {
        [heartbeat(0), heartbeat_response(0), vote(false)].map(|kind| (one.clone(), kind))
    }) {
        let mut node = one.clone();
        node.receive(3, 7, kind.clone());

        let state = node.state();
        let before = one.state().node_type();
        assert_eq!(
            (state.node_type(), state.term()),
            (NodeType::Follower, 7),
            "{before} {kind:?}"
        );
        assert_eq!(state.hard_state().voted_for(), None, "{before} {kind:?}");
        assert_eq!((state.lease(), state.followers()), (None, &[][..]));
    }
}

/// A vote request has the same effect, unless votes are withheld.
/// (5.1-2)
#[test]
fn a_node_adopts_the_newer_term_of_a_vote_request() {
    let (mut pre_candidate, _) = One::pre_candidate(3);
    let mut candidate = One::candidate(3);

    for node in [&mut pre_candidate, &mut candidate] {
        let out = node.receive(3, 7, ask_vote());

        assert_eq!(granted(&out.to(3)), [true]);
        assert_eq!(
            (node.state().node_type(), node.state().term()),
            (NodeType::Follower, 7)
        );
    }
}

/// "If a server receives a request with a stale term number, it rejects the request." The rejection carries the newer term, so
/// that the sender learns it.
/// (5.1-4)
#[test]
fn a_request_of_a_stale_term_is_rejected_with_the_newer_term() {
    let mut node = One::restored(3, 3, 5, None);

    let said = node.receive(2, 4, heartbeat(0)).to(2);
    assert!(
        matches!(said[..], [(5, MessageKind::HeartbeatResponse { .. })]),
        "{said:?}"
    );

    for kind in [ask_vote(), ask_pre_vote(1)] {
        // A pre-vote in term 3 asks for term 4.
        let said = node.receive(2, 3, kind).to(2);
        assert_eq!((granted(&said), said[0].0), (vec![false], 5), "{said:?}");
    }

    let state = node.state();
    assert_eq!(
        (state.term(), state.leader(), state.hard_state().voted_for()),
        (5, None, None)
    );
}

/// Terms only grow. No message of an older term, and no response, takes a node back.
/// (5.1-1)
#[test]
fn no_message_of_an_older_term_changes_the_term() {
    for term in 0..5 {
        for kind in [
            heartbeat(0),
            heartbeat_response(0),
            vote(true),
            ask_vote(),
            ask_pre_vote(1),
            MessageKind::TimeoutNow,
        ] {
            let mut node = One::restored(3, 3, 5, Some(1));
            node.receive(2, term, kind);
            let state = node.state();
            assert_eq!(
                (state.term(), state.hard_state().voted_for()),
                (5, Some(&1))
            );
            assert_eq!(state.node_type(), NodeType::Follower);
        }
    }
}

/// "Raft ensures that there is at most one leader in a given term." Links are slow here, and messages are lost. The simulator
/// refuses a second leader of a term at every step, and no term is led twice. (5.1-5)
#[test]
fn a_term_has_at_most_one_leader() -> Result<(), Failed> {
    for seed in seeds(50) {
        let nodes = nodes(1..=4).conditions(delay(1, 60).loss(100));
        let mut cluster = nodes.build(seed)?;
        let mut last = 0;
        for _ in 0..6 {
            let leader = cluster.settle(ms(60_000))?;
            let term = state(&cluster, leader).term();
            assert!(term > last, "{leader} leads term {term} after term {last}");
            last = term;
            cluster.lose_power(&leader)?;
            cluster.run(ms(1_500))?;
            cluster.start(&leader)?;
        }
        assert!(elected(&cluster) >= 6);
    }
    Ok(())
}

/// "In some situations an election will result in a split vote. In this case the term will end with no leader; a new term
/// (with a new election) will begin shortly." (5.1-6)
#[test]
fn a_split_vote_ends_its_term_and_a_new_one_begins_shortly() -> Result<(), Failed> {
    let mut split = 0;
    for seed in seeds(200) {
        let nodes = tuned(1..=4, |config| config.random_timeout(ms(40)).bootstrap());
        let (nodes, sent) = watched(nodes.conditions(delay(5, 30)));
        let mut cluster = nodes.build(seed)?;
        // The first two campaign at nearly the same time and do not hear each other.
        cluster.disconnect(&1, &2);

        let took = cluster.run_until(ms(60_000), |world| world.leaders().next().is_some())?;

        let (_, leader) = cluster.world().leaders().next().expect("a leader");
        let term = leader.term();
        if term > 1 {
            split += 1;
            // With its own vote, a candidate needs two more.
            let most = (1..=4).map(|id| sent.voters(id, 1).len()).max();
            assert!(most <= Some(1), "seed {seed}: {most:?}");
            assert!(took <= Some(ms(3_000 * term)), "seed {seed}: {took:?}");
        }
    }
    assert!(
        split >= seeds(200).count() * 3 / 100,
        "only {split} elections were split"
    );
    Ok(())
}

#[test]
fn a_restarted_cluster_elects_a_leader_in_a_newer_term() -> Result<(), Failed> {
    for seed in seeds(2) {
        for size in [1, 3] {
            let mut cluster = nodes(1..=size).conditions(delay(1, 5)).build(seed)?;
            for term in 1..6 {
                let leader = cluster.settle(ms(3_000))?;
                assert_eq!(state(&cluster, leader).term(), term);
                cluster.run(ms(777))?;
                (1..=size).try_for_each(|id| cluster.lose_power(&id))?;
                (1..=size).try_for_each(|id| cluster.start(&id))?;
            }
        }
    }
    Ok(())
}

/// redpanda-data/redpanda#31547: replies that only said "busy" carried no term. So a follower in a higher term neither deposed
/// the leader nor followed it.
#[test]
fn redpanda_31547_every_refusal_carries_the_term() -> Result<(), Failed> {
    // After a restart the node withholds its votes for a while, but it answers.
    let mut node = One::new(config(3, 3).restore(saved(9, None, 3)));
    for kind in [heartbeat(0), ask_vote(), ask_pre_vote(1)] {
        let said = node.receive(1, 2, kind).to(1);
        assert_eq!(said.len(), 1);
        assert_eq!(said[0].0, 9, "{said:?}");
    }

    for seed in seeds(5) {
        let mut cluster = nodes(1..=3).conditions(delay(1, 10)).build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        let (other, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        let version = state(&cluster, other).hard_state().membership().version;
        let newer = Message::new(20, version, vote(false));
        hear(&mut cluster, (third, other), newer)?;
        assert_eq!(state(&cluster, other).term(), 20);
        cluster.run(ms(500))?;
        cluster.settle(ms(5_000))?;
        let terms = [1, 2, 3].map(|id| state(&cluster, id).term());
        assert!(terms.iter().all(|term| *term > 20), "{terms:?}");
    }
    Ok(())
}

/// In an older crate, a restarted leader led its old term again without an election.
#[test]
fn a_restarted_leader_does_not_lead_its_term_again() -> Result<(), Failed> {
    for seed in seeds(10) {
        let mut cluster = nodes(1..=3).conditions(delay(1, 10)).build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        let term = state(&cluster, leader).term();
        cluster.run(ms(Rng::new(seed).up_to(1_000)))?;
        cluster.lose_power(&leader)?;
        cluster.start(&leader)?;

        let restarted = state(&cluster, leader);
        assert_eq!(
            (restarted.node_type(), restarted.term()),
            (NodeType::Follower, term)
        );
        assert_eq!(restarted.leader(), None);
        assert_eq!(
            restarted.hard_state().voted_for(),
            Some(&leader),
            "its vote is kept"
        );
        cluster.run_until(ms(10_000), |world| world.leaders().next().is_some())?;
        let (_, next) = cluster.world().leaders().next().expect("a leader");
        assert!(next.term() > term, "seed {seed}");
    }
    Ok(())
}
