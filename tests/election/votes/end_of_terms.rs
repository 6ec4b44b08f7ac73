//! The end of the counters for terms and versions, which only forged messages reach. Nothing there may undo a promise.

use std::sync::Arc;

use streamraft::{
    Command, Config, HardState, Inbound, Membership, MembershipVersion, Message, MessageKind,
};

use crate::cluster::{Failed, delay, elected, hear, holder, ms, nodes, state};
use crate::one::{
    ELECTION_TIMEOUT, One, ask_vote_marked, config, heartbeat, heartbeat_response,
    is_pre_vote_request,
};
use support::seeds::seeds;

/// The last term in which a node accepts messages, and from which it can be restored.
const LAST: u64 = u64::MAX - MOST_AHEAD;

fn at(term: u64) -> One {
    let saved = HardState::new(term, Some(2), Membership::initial(1..=3));
    let mut one = One::new(config(1, 3).restore(saved));
    one.wait(ELECTION_TIMEOUT);
    one
}

#[test]
fn timeout_now_in_the_last_term_leaves_a_restorable_state() {
    let mut one = at(LAST);
    let order = Message::new(LAST, MembershipVersion::new(0, 1), MessageKind::TimeoutNow);
    one.election
        .handle(one.now, Inbound::FromNode(2, order))
        .expect("messages are no mistakes");
    let saved = one.state().hard_state().clone();
    let restored = Config::with_id(1, 1..=3)
        .expect("good settings")
        .restore(saved);
    assert_eq!(restored.check(), Ok(()));
}

#[test]
fn forcing_voters_in_the_last_term_allows_no_second_vote() {
    let mut one = at(LAST);
    let before = one.state().hard_state().clone();
    let _ = one
        .election
        .handle(one.now, Inbound::FromSelf(Command::ForceNodes(vec![1])));
    let after = one.state().hard_state();
    assert!(after.term() > before.term() || after.voted_for() == before.voted_for());
    assert!(
        after.membership() == before.membership()
            || after.membership().version > before.membership().version
    );
}

#[test]
fn forcing_voters_never_lowers_the_term() {
    let mut one = at(LAST);
    let order = Message::new(LAST, MembershipVersion::new(0, 1), MessageKind::TimeoutNow);
    one.election
        .handle(one.now, Inbound::FromNode(2, order))
        .expect("messages are no mistakes");
    let term = one.state().term();
    let _ = one
        .election
        .handle(one.now, Inbound::FromSelf(Command::ForceNodes(vec![1])));
    assert!(one.state().term() >= term);
}

/// rqlite/rqlite#1712: a message with the term `u64::MAX` was accepted, and no election was possible any more.
#[test]
fn rqlite_1712_a_forged_term_does_not_exhaust_the_term_counter() -> Result<(), Failed> {
    for seed in seeds(4) {
        let mut cluster = nodes(1..=3).conditions(delay(1, 10)).build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        let forged = |kind| Message::new(u64::MAX, MembershipVersion::new(0, 1), kind);
        for to in [1, 2, 3] {
            for from in [1, 2, 3, 9] {
                // A membership of such a term is refused too.
                let mut membership = Membership::initial([9]);
                membership.version.term = u64::MAX;
                for message in [
                    forged(heartbeat(0)),
                    forged(heartbeat_response(0)),
                    forged(ask_vote_marked()),
                    forged(MessageKind::TimeoutNow),
                    forged(heartbeat(0)).with_membership(membership.into()),
                ] {
                    hear(&mut cluster, (from, to), message)?;
                }
            }
        }
        assert_eq!(
            (holder(cluster.world()), elected(&cluster)),
            (Some(leader), 1)
        );
        cluster.lose_power(&leader)?;
        let next = cluster.settle(ms(5_000))?;
        assert_eq!(state(&cluster, next).term(), 2);
        assert_eq!(state(&cluster, next).voters(), [1, 2, 3]);
    }
    Ok(())
}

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
fn a_restored_membership_version_must_leave_room_to_grow() {
    let last = u64::MAX - MOST_AHEAD;
    for (version, accepted) in [(last, true), (last + 1, false)] {
        let mut membership = Membership::initial(1..=3);
        membership.version.number = version;
        let config = config(1, 3).restore(HardState::new(1, None, membership));
        assert_eq!(config.check().is_ok(), accepted, "version {version}");
    }
}
