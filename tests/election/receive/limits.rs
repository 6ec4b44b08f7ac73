//! Limits: the last value that is accepted, and the first that is refused.

use std::sync::Arc;

use streamraft::{
    Command, Error, HardState, Inbound, Membership, MembershipVersion, Message, MessageKind,
};

use crate::one::{ELECTION_TIMEOUT, One, config, heartbeat, is_pre_vote_request};

/// How far ahead a term or a version may be.
const MOST_AHEAD: u64 = 1 << 40;

#[test]
fn a_term_too_far_ahead_is_refused_as_malformed() {
    for (ahead, heard) in [(MOST_AHEAD, true), (MOST_AHEAD + 1, false)] {
        let mut node = One::fresh(2, 3);
        node.receive(1, ahead, heartbeat(0));
        assert_eq!(node.state().leader().is_some(), heard, "{ahead} ahead");
        assert_eq!(node.election.stats().malformed, u64::from(!heard));
    }
}

#[test]
fn a_membership_version_too_far_ahead_is_ignored() {
    for (version, learnt) in [(1 + MOST_AHEAD, true), (2 + MOST_AHEAD, false)] {
        let mut node = One::fresh(2, 3);
        let mut membership = Membership::initial(1..=4);
        membership.version.number = version;
        let message = Message::new(1, MembershipVersion::new(0, version), heartbeat(0))
            .with_membership(Arc::new(membership));
        node.election
            .handle(node.now, Inbound::FromNode(1, message))
            .expect("messages are no mistakes");
        assert_eq!(
            node.state().voters().len() == 4,
            learnt,
            "version {version}"
        );
    }
}

#[test]
fn a_node_campaigns_in_any_term_below_the_limit() {
    let last = u64::MAX - MOST_AHEAD;
    for (term, campaigns) in [
        (1 << 30, true),
        (1 << 50, true),
        (last - 1, true),
        (last, false),
    ] {
        let mut node = One::restored(1, 3, term, None);
        let out = node.wait(ELECTION_TIMEOUT * 3);
        assert_eq!(
            out.receivers(is_pre_vote_request).is_empty(),
            !campaigns,
            "term {term}"
        );
    }
}

#[test]
fn force_nodes_moves_to_a_term_far_ahead() {
    for term in [0, 1 << 30, 1 << 50] {
        let mut node = One::restored(1, 3, term, None);
        node.election
            .handle(node.now, Inbound::FromSelf(Command::ForceNodes(vec![1, 2])))
            .expect("a good list");
        assert_eq!(node.state().term(), term + (1 << 20));
        assert_eq!(node.state().voters(), [1, 2]);
    }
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
fn an_unknown_kind_is_counted_and_not_answered() {
    let mut node = One::leader_with_lease(3);
    let out = node.receive(2, 1, MessageKind::Unknown);
    assert!(out.0.is_empty());
    assert_eq!(node.election.stats().unsupported, 1);
}

#[test]
fn a_membership_version_is_displayed_as_term_and_number() {
    assert_eq!(MembershipVersion::new(7, 12).to_string(), "7.12");
}

#[test]
fn a_restored_membership_version_must_leave_room_to_grow() {
    let last = u64::MAX - MOST_AHEAD;
    for (version, accepted) in [(last, true), (last + 1, false)] {
        let mut membership = Membership::initial(1..=3);
        membership.version.number = version;
        let config = config(1, 3).restore(HardState::new(1, None, membership));
        assert_eq!(config.check().is_ok(), accepted, "version {version}");
    }
}
