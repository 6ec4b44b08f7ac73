//! A leader tracks which peers have its membership. Only their responses count towards a membership step, and the others get it again.

use streamraft::{Command, MembershipVersion, MessageKind};

use crate::one::{
    ELECTION_TIMEOUT, HEARTBEAT, One, ask_pre_vote, brings_membership, heartbeat,
    heartbeat_response,
};

/// A response to a heartbeat from before the installation does not count, even if its sender holds the new membership. The
/// sender's vote may be free before the lease that an older quorum confirmed has ended.
#[test]
fn a_membership_is_confirmed_only_by_heartbeats_sent_after_it() {
    let mut node = One::leader_with_lease(3);
    node.wait(HEARTBEAT);
    node.wait(HEARTBEAT / 2);
    node.command(Command::SetNodes(vec![1, 2, 3, 4]))
        .expect("a good list");
    let (before, since) = (100_000, 150_000);
    node.receive(4, 1, heartbeat_response(since));

    node.receive(2, 1, heartbeat_response(before));
    node.wait(HEARTBEAT / 4);
    assert_eq!(
        node.state().voters(),
        [1, 2, 3],
        "2 holds it by its membership_version, and answered too old a heartbeat"
    );

    node.receive(2, 1, heartbeat_response(since));
    node.wait(HEARTBEAT);
    assert_eq!(node.state().voters(), [1, 2, 3, 4]);
}

#[test]
fn a_leader_resends_the_membership_to_an_outdated_peer() {
    let mut node = One::leader_with_lease(3);
    assert!(
        !brings_membership(&node.wait_answered(HEARTBEAT, &[2, 3]), 2),
        "it holds it"
    );

    node.receive_under(MembershipVersion::new(0, 1), 2, 1, ask_pre_vote(1));

    assert!(brings_membership(&node.wait_answered(HEARTBEAT, &[3]), 2));
}

#[test]
fn a_leader_resends_the_membership_to_a_peer_that_was_silent() {
    let mut node = One::leader_with_lease(3);
    assert!(
        !brings_membership(&node.wait_answered(HEARTBEAT, &[2, 3]), 2),
        "it holds it"
    );

    node.wait_answered(ELECTION_TIMEOUT + HEARTBEAT, &[3]);

    assert!(brings_membership(&node.wait_answered(HEARTBEAT, &[3]), 2));
}

/// A voter withheld a pre-vote because of one leader. It does not answer when the window of another leader ends.
#[test]
fn a_withheld_pre_vote_is_dropped_when_the_leader_changes() {
    let mut node = One::follower(5, 5, 1, 1);
    node.receive(2, 5, ask_pre_vote(1));
    // Another node leads a newer term. In its window, a third node asks.
    node.receive(3, 2, heartbeat(0));
    node.receive(4, 2, ask_pre_vote(9));

    let answered = node.wait(ELECTION_TIMEOUT);

    let yes = |kind: &MessageKind<u64>| {
        matches!(kind, MessageKind::PreVoteResponse { granted: true, .. })
    };
    assert_eq!(
        answered.receivers(yes),
        [4],
        "2 asked in a campaign that is long over"
    );
}
