//! The end of the term counter, which only forged messages reach. Nothing there may undo a promise.

use streamraft::{
    Command, Config, HardState, Inbound, Membership, MembershipVersion, Message, MessageKind,
};

use crate::one::{ELECTION_TIMEOUT, One, config};

/// The last term in which a node accepts messages, and from which it can be restored.
const LAST: u64 = u64::MAX - (1 << 40);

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
