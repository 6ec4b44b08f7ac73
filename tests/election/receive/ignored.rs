//! Faults 4, 6, 7 and 11: bad or excessive input.

use streamraft::sim::Failure;
use streamraft::{Config, Inbound, LogPosition, MembershipVersion, Message, MessageKind, NodeType};

use crate::cluster::{Cluster, delay, elected, hear, ms, nodes, settled, state};
use crate::one::{
    HEARTBEAT, One, ask_pre_vote, ask_vote, ask_vote_marked, config, heartbeat, heartbeat_response,
    pre_vote, vote,
};
use support::seeds::seeds;

/// Fault 4: an empty, spaced or long name caused a panic, as did a list without the node itself. Duplicates inflated the
/// quorum.
#[test]
fn invalid_node_ids_and_lists_are_refused_with_a_reason() {
    let long = "a".repeat(64);
    let cases: [(&str, &[&str], &str); 7] = [
        ("", &["a"], "node_id"),
        ("a b", &["a b"], "node_id"),
        (&long, &[&long], "node_id"),
        ("a", &["a", ""], "nodes"),
        ("a", &["a", "b\t"], "nodes"),
        ("a", &[], "empty"),
        ("a", &["a", "b", "b"], "twice"),
    ];
    for (me, nodes, expected) in cases {
        let refused = Config::new(me, nodes.iter()).expect_err(expected);
        assert!(
            refused.to_string().contains(expected),
            "{me:?} {nodes:?}: {refused}"
        );
    }
    let longest = "a".repeat(63);
    assert!(Config::new(&longest, [&longest]).is_ok());
}

/// A waiting message can become stale, such as a response in a term that is over or a heartbeat of a former leader. It is
/// discarded then. A message carries the term in which it leaves, so it would be false.
#[test]
fn queued_messages_that_became_stale_are_never_sent() {
    let hear = |node: &mut One, from, term, kind| {
        let message = Message::new(term, MembershipVersion::new(0, 1), kind);
        let input = Inbound::FromNode(from, message);
        node.election
            .handle(node.now, input)
            .expect("messages are no mistakes");
    };
    // Two candidates ask in two terms before the first answer has left.
    for first in [ask_vote(), ask_pre_vote(1)] {
        let mut voter = One::restored(3, 5, 1, None);
        hear(&mut voter, 2, 2, first);
        hear(&mut voter, 4, 3, ask_vote());
        let out = voter.drain();
        assert_eq!(out.receivers(|_| true), [4], "{out:?}");
        assert_eq!(out.states()[0].hard_state().voted_for(), Some(&4));
    }
    // A leader's heartbeats wait when it learns that its leadership is over.
    let mut leader = One::leader_with_lease(3);
    leader.now += HEARTBEAT;
    leader.election.handle_timeout(leader.now);
    hear(&mut leader, 2, 4, heartbeat_response(0));
    assert_eq!(leader.drain().messages(), []);
    // A candidate's requests wait when it hears the leader of its term.
    let mut candidate = One::candidate(3);
    candidate.now += HEARTBEAT;
    candidate.election.handle_timeout(candidate.now);
    hear(&mut candidate, 2, 1, heartbeat(0));
    let said = candidate.drain();
    assert!(
        matches!(said.to(2)[..], [(1, MessageKind::HeartbeatResponse { .. })]),
        "{said:?}"
    );
    assert_eq!(said.to(3), []);
}

/// Fault 11, first half: one stale reply, even from a stranger, made the leader start over.
#[test]
fn a_leader_ignores_stale_replies_and_strangers() {
    let mut leader = One::leader_with_lease(3);
    leader.wait_answered(ms(250), &[2, 3]);
    let before = leader.election.clone();
    let mut said = 0;
    let kinds = [
        heartbeat_response(0),
        heartbeat_response(100_000),
        vote(true),
        vote(false),
        pre_vote(1, true),
        pre_vote(1, false),
    ];
    for kind in &kinds {
        for (from, term) in [(2, 0), (3, 0), (3, 1), (9, 0), (9, 1), (9, 2), (9, 1 << 30)] {
            assert_eq!(
                leader.receive(from, term, kind.clone()).0,
                [],
                "{kind:?} from {from}"
            );
            said += 1;
        }
    }
    let stats = *leader.election.stats();
    assert_eq!(stats.stale + stats.strangers, said);
    assert_eq!(stats.strangers, 4 * 6);
    assert_eq!(leader.state(), before.state());
    assert_eq!(leader.election.poll_timeout(), before.poll_timeout());
    assert!(leader.leads());
}

/// One voter of five sends nothing but pre-vote requests, a thousand per second. It claims to be the best leader.
#[test]
fn a_pre_vote_flood_neither_deposes_a_leader_nor_blocks_elections() -> Result<(), Failure> {
    for seed in seeds(4) {
        let mut cluster = nodes(1..=5).conditions(delay(1, 5)).build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        let flooder = leader % 5 + 1;
        cluster.lose_power(&flooder)?;
        let flood = |cluster: &mut Cluster, round: u64| {
            let live: Vec<u64> = cluster.world().running().map(|(id, _)| *id).collect();
            for to in live {
                let state = state(cluster, to);
                let version = state.hard_state().membership().version;
                let request = MessageKind::PreVoteRequest {
                    round,
                    position: LogPosition::new(state.term(), 99),
                    priority: Some(99),
                };
                let message = Message::new(state.term() + seed % 2, version, request);
                hear(cluster, (flooder, to), message)?;
            }
            cluster.run(ms(1))
        };
        let elections = elected(&cluster);
        for round in 0..2_000 {
            flood(&mut cluster, round)?;
        }
        assert_eq!(
            settled(cluster.world()),
            Some(leader),
            "seed {seed}:\n{}",
            cluster.chart()
        );
        assert_eq!(elected(&cluster), elections);

        cluster.lose_power(&leader)?;
        let mut round = 0;
        while settled(cluster.world()).is_none() {
            assert!(round < 3_000, "seed {seed}:\n{}", cluster.chart());
            flood(&mut cluster, round)?;
            round += 1;
        }
    }
    Ok(())
}

/// Fault 11, second half: votes of strangers counted.
#[test]
fn votes_of_strangers_do_not_count() {
    let (mut pre_candidate, round) = One::pre_candidate(5);
    let mut candidate = One::candidate(5);
    for stranger in [0, 6, 7, 8, u64::MAX] {
        pre_candidate.receive(stranger, 0, pre_vote(round, true));
        candidate.receive(stranger, 1, vote(true));
    }
    // A vote from outside in the node's own name does not count either.
    pre_candidate.receive(1, 0, pre_vote(round, true));
    candidate.receive(1, 1, vote(true));

    assert_eq!(pre_candidate.state().term(), 0);
    assert_eq!(candidate.state().node_type(), NodeType::Candidate);
    for node in [&candidate, &pre_candidate] {
        let stats = node.election.stats();
        assert_eq!((stats.strangers, stats.malformed), (5, 1));
    }
}

#[test]
fn strangers_are_neither_voted_for_nor_followed() {
    let mut node = One::restored(3, 3, 1, None);
    for kind in [
        ask_vote(),
        ask_vote_marked(),
        ask_pre_vote(1),
        heartbeat(0),
        MessageKind::TimeoutNow,
    ] {
        assert_eq!(node.receive(9, 5, kind).0, []);
    }
    assert_eq!(node.state().term(), 1);
    assert_eq!(node.election.stats().strangers, 5);
}

#[test]
fn a_node_of_another_cluster_takes_no_part() {
    let mut candidate = One::new(config(1, 3).cluster("orders").bootstrap());
    let (to, request) = candidate.wait(HEARTBEAT).messages().remove(0);
    for (name, answers, foreign) in [("orders", 1, 0), ("bills", 0, 1)] {
        let mut node = One::new(config(to, 3).cluster(name).bootstrap());
        let input = Inbound::FromNode(1, request.clone());
        node.election.handle(node.now, input).expect("no mistake");

        assert_eq!(node.drain().to(1).len(), answers, "{name}");
        assert_eq!(node.election.stats().foreign_cluster, foreign, "{name}");
    }
}
