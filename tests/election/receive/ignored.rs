//! Stale replies, unknown kinds, strangers and other clusters are counted and ignored. Output that has become stale is dropped.

use streamraft::{Inbound, MembershipVersion, Message, MessageKind};

use crate::cluster::ms;
use crate::one::{
    HEARTBEAT, One, ask_pre_vote, ask_vote, ask_vote_marked, config, heartbeat, heartbeat_response,
    pre_vote, vote,
};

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

/// In an older crate, one stale reply, even from a stranger, made the leader start over.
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

#[test]
fn an_unknown_kind_is_counted_and_not_answered() {
    let mut node = One::leader_with_lease(3);
    let out = node.receive(2, 1, MessageKind::Unknown);
    assert!(out.0.is_empty());
    assert_eq!(node.election.stats().unsupported, 1);
}
