//! Each node has one vote per term, and only votes count.

use streamraft::sim::Failure;
use streamraft::{
    HardState, LogPosition, Membership, MembershipVersion, Message, MessageKind, NodeType,
};

use crate::cluster::{delay, elected, ms, nodes, set_position, settled, watched};
use crate::one::{
    ELECTION_TIMEOUT, One, ask_pre_vote, ask_vote, ask_vote_marked, config, granted, heartbeat,
    heartbeat_response, is_pre_vote_request, is_vote_request, pre_vote, vote,
};
use support::seeds::seeds;

/// Node 3 of five, which has voted for 2 in term 4.
fn voter() -> One {
    let mut node = One::restored(3, 5, 3, None);
    assert_eq!(granted(&node.receive(2, 4, ask_vote()).to(2)), [true]);
    node
}

fn assert_no_second_vote(node: &mut One, why: &str) {
    for kind in [ask_vote(), ask_vote_marked()] {
        let out = node.receive(4, 4, kind);
        assert!(!granted(&out.to(4)).contains(&true), "{why}");
        assert_eq!(node.state().hard_state().voted_for(), Some(&2), "{why}");
    }
}

/// ktoso/akka-raft#56: a voter that handled another message forgot its vote, and granted a second one in the term.
#[test]
fn akka_raft_56_no_other_message_makes_a_voter_forget_its_vote() {
    let kinds = [
        heartbeat(0),
        heartbeat_response(0),
        ask_pre_vote(3),
        pre_vote(3, true),
        pre_vote(3, false),
        vote(true),
        vote(false),
        MessageKind::Unknown,
    ];
    for kind in kinds {
        for (from, term) in [(2, 4), (4, 4), (5, 4), (2, 3), (4, 0), (9, 4)] {
            let mut node = voter();
            node.receive(from, term, kind.clone());
            assert_no_second_vote(&mut node, &format!("{kind:?} from {from} in term {term}"));
            node.wait(ELECTION_TIMEOUT);
            assert_no_second_vote(&mut node, &format!("{kind:?}, and a while after"));
        }
    }
}

/// microsoft/CCF#8094: an unmatched message of the leader in the same term made a voter step down and clear its vote.
#[test]
fn ccf_8094_a_message_of_the_same_term_does_not_clear_the_vote() {
    let mut node = voter();
    node.election.set_position(LogPosition::new(9, 9));
    // The leader that got this vote now has a shorter log. The node still follows it, and keeps its vote.
    node.receive(2, 4, heartbeat(0));
    assert_eq!(node.state().leader(), Some(&2));
    assert_no_second_vote(&mut node, "following");

    // A candidate that follows the leader of its term keeps its vote for itself.
    let mut candidate = One::candidate(3);
    candidate.receive(2, 1, heartbeat(0));
    candidate.wait(ELECTION_TIMEOUT);
    let out = candidate.receive(3, 1, ask_vote());
    assert!(!granted(&out.to(3)).contains(&true));
    assert_eq!(candidate.state().hard_state().voted_for(), Some(&1));
}

/// camunda/camunda#5356: a node voted for two candidates in one term, with a change of its role in between.
#[test]
fn camunda_5356_a_role_change_does_not_reset_the_vote() {
    let mut node = voter();
    // The node gives up its candidate and campaigns itself, which does not change the term yet.
    let out = node.wait(ELECTION_TIMEOUT * 3);
    assert!(!out.receivers(is_pre_vote_request).is_empty());
    assert_eq!(
        (node.state().node_type(), node.state().term()),
        (NodeType::Candidate, 4)
    );
    assert_no_second_vote(&mut node, "asking for pre-votes");
    // The node becomes a follower again.
    node.receive(2, 4, heartbeat(0));
    assert_eq!(node.state().node_type(), NodeType::Follower);
    node.wait(ELECTION_TIMEOUT);
    assert_no_second_vote(&mut node, "having followed");
}

/// andreev-io/little-raft#44: a candidate counted a delayed grant of an older term.
#[test]
fn little_raft_44_a_vote_granted_in_another_term_does_not_count() {
    let mut node = One::candidate(5);
    node.campaign(&[2, 3]);
    assert_eq!(node.state().term(), 2);

    for voter in 2..=5 {
        node.receive(voter, 1, vote(true));
        node.receive(voter, 0, vote(true));
    }

    assert_eq!(node.state().node_type(), NodeType::Candidate);
    assert_eq!(node.election.stats().stale, 8);
    // A vote of a newer term does not count either, because this node did not campaign in that term.
    node.receive(2, 3, vote(true));
    assert_eq!(
        (node.state().node_type(), node.state().term()),
        (NodeType::Follower, 3)
    );
}

/// xnnyygn/xraft#27: one vote that the network duplicated was counted twice.
#[test]
fn xraft_27_a_duplicated_vote_counts_once() {
    let mut node = One::candidate(5);
    for _ in 0..10 {
        node.receive(2, 1, vote(true));
    }
    assert_eq!(node.state().node_type(), NodeType::Candidate);
    node.receive(3, 1, vote(true));
    assert_eq!(node.state().node_type(), NodeType::Leader);
}

/// Mininglamp-OSS/octo-im#42: term and vote were lost in a change of role and a restart. Here the state that comes out before a
/// message is enough to continue from.
#[test]
fn octo_im_42_the_state_saved_before_a_vote_prevents_a_second_vote() {
    let mut node = One::restored(3, 5, 3, None);
    let out = node.receive(2, 4, ask_vote());
    let said = out
        .0
        .iter()
        .position(|output| matches!(output, streamraft::MsgRouter::ToNode(..)));
    let kept = out.states()[0].hard_state().clone();
    assert_eq!(said, Some(1), "the state first: {out:?}");

    let mut again = One::new(config(3, 5).restore(kept));
    assert_no_second_vote(&mut again, "at once");
    again.wait(ELECTION_TIMEOUT);
    assert_no_second_vote(&mut again, "after its window");
    again.wait(ELECTION_TIMEOUT * 2);
    assert_no_second_vote(&mut again, "campaigning");
}

/// ClickHouse/ClickHouse#121252: pre-votes checked only for a leader, and not the log. So a node that could not win got them
/// and deposed the leader, again and again.
#[test]
fn clickhouse_121252_a_node_that_cannot_win_gets_no_pre_vote() -> Result<(), Failure> {
    let mut voter = One::restored(3, 3, 4, None);
    voter.election.set_position(LogPosition::new(4, 7));
    assert_eq!(
        granted(&voter.receive(2, 4, ask_pre_vote(1)).to(2)),
        [false]
    );
    // A node with an older membership gets no pre-vote either.
    let mut message = Message::new(4, MembershipVersion::new(0, 0), ask_pre_vote(2));
    let position = LogPosition::new(4, 7);
    message.kind = MessageKind::PreVoteRequest {
        round: 2,
        position,
        priority: Some(0),
    };
    let input = streamraft::Inbound::FromNode(2, message);
    voter.election.handle(voter.now, input).expect("no mistake");
    assert_eq!(granted(&voter.drain().to(2)), [false]);

    for seed in seeds(4) {
        let (nodes, sent) = watched(nodes(1..=3).conditions(delay(1, 10)));
        let mut cluster = nodes.build(seed)?;
        // Node 1 would be the first to campaign, but its log is behind.
        set_position(&mut cluster, &[2, 3], LogPosition::new(1, 5))?;
        cluster.run(ms(60_000))?;
        let leader = settled(cluster.world()).expect("2 or 3");
        assert_eq!(
            (leader, elected(&cluster)),
            (2, 1),
            "seed {seed}:\n{}",
            cluster.chart()
        );
        cluster.lose_power(&2)?;
        cluster.run(ms(60_000))?;
        assert_eq!((settled(cluster.world()), elected(&cluster)), (Some(3), 2));
        assert!(!sent.senders(is_vote_request).contains(&1));
    }
    Ok(())
}

/// hashicorp/raft#476: a node that was not in its own membership became a candidate.
#[test]
fn hashicorp_raft_476_a_non_member_never_campaigns() {
    let saved = HardState::new(5, None, Membership::initial([1, 2]));
    let mut node = One::new(config(3, 3).restore(saved));
    assert_eq!(node.state().node_type(), NodeType::Learner);
    assert_eq!(node.wait(ELECTION_TIMEOUT * 100).0, []);
    let out = node.receive(1, 5, MessageKind::TimeoutNow);
    assert_eq!(out.receivers(is_vote_request), support::NONE);
    assert_eq!(
        (node.state().node_type(), node.state().term()),
        (NodeType::Learner, 5)
    );
}

fn with_an_observer(version: u64) -> Membership<u64> {
    let mut membership = Membership::initial([1, 2]);
    membership.learners = vec![3];
    membership.version.number = version;
    membership
}

/// redpanda-data/redpanda#8495: a learner asked for votes and blocked the node that could win.
#[test]
fn redpanda_8495_a_learner_never_campaigns() {
    let saved = HardState::new(5, None, with_an_observer(1));
    let mut node = One::new(config(3, 3).restore(saved));
    for at in 0..100 {
        assert_eq!(
            node.receive(1, 5, heartbeat(at))
                .receivers(is_pre_vote_request),
            support::NONE
        );
        assert_eq!(node.wait(ELECTION_TIMEOUT * 3).messages(), []);
    }
    let out = node.receive(1, 5, MessageKind::TimeoutNow);
    assert_eq!(out.receivers(is_vote_request), support::NONE);
    assert_eq!(node.state().node_type(), NodeType::Learner);
}

#[test]
fn redpanda_8495_votes_from_learners_do_not_count() {
    let mut membership = Membership::initial([1, 2, 3]);
    membership.learners = vec![4, 5];
    let saved = HardState::new(5, None, membership);
    let mut node = One::new(config(1, 5).restore(saved));
    let out = node.campaign(&[4, 5]);
    assert_eq!(out.receivers(is_vote_request), support::NONE);
    node.campaign(&[2]);
    assert_eq!(
        (node.state().node_type(), node.state().term()),
        (NodeType::Candidate, 6)
    );
    for learner in [4, 5] {
        node.receive(learner, 6, vote(true));
    }
    assert_eq!(node.state().node_type(), NodeType::Candidate);
    node.receive(3, 6, vote(true));
    assert_eq!(node.state().node_type(), NodeType::Leader);
}

/// tikv/raft-rs#57, etcd-io/etcd#10998: a promoted learner that did not know of its promotion refused a vote that was needed.
#[test]
fn raft_rs_57_a_learner_unaware_of_its_promotion_votes() {
    let saved = HardState::new(5, None, with_an_observer(1));
    let mut node = One::new(config(3, 3).restore(saved));
    node.wait(ELECTION_TIMEOUT);
    let request = |term, kind| {
        let message = Message::new(term, MembershipVersion::new(0, 2), kind);
        streamraft::Inbound::FromNode(1, message)
    };

    node.election
        .handle(node.now, request(5, ask_pre_vote(1)))
        .expect("no mistake");
    assert_eq!(granted(&node.drain().to(1)), [true]);
    node.election
        .handle(node.now, request(6, ask_vote()))
        .expect("no mistake");
    let out = node.drain();
    assert_eq!(granted(&out.to(1)), [true]);
    assert_eq!(out.states()[0].hard_state().voted_for(), Some(&1));
}
