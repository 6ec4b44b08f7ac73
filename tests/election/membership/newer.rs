//! Newer memberships: who may send one, who accepts it, and who is told of it.

use streamraft::{Command, Membership, MembershipVersion, MessageKind, NodeType};

use crate::one::{
    HEARTBEAT, One, Outputs, ask_vote, granted, heartbeat, heartbeat_response, is_vote_request,
    learn, vote,
};

/// A membership with these voters and this version.
fn membership(term: u64, version: u64, voters: &[u64]) -> Membership<u64> {
    let mut membership = Membership::initial(voters.to_vec());
    (membership.version.term, membership.version.number) = (term, version);
    membership.edition = version;
    membership
}

/// A stranger may have been added since, if it is a voter in the membership that it brings. Other strangers are ignored.
#[test]
fn a_stranger_is_accepted_only_as_a_voter_in_a_newer_membership() {
    let newer = [1, 2, 3, 9];
    let mut with_9_observing = membership(5, 2, &[1, 2, 3]);
    with_9_observing.learners = vec![9];
    let cases = [
        (membership(5, 2, &newer), true),
        (membership(5, 2, &[1, 2, 3]), false),
        (membership(5, 2, &[1, 2]), false),
        (with_9_observing, false),
        // As old as the node's own membership, or older.
        (membership(1, 1, &newer), false),
        (membership(0, 0, &newer), false),
    ];
    for (brought, is_heard) in cases {
        let mut node = One::follower(3, 3, 1, 1);
        learn(&mut node, 1, 1, membership(1, 1, &[1, 2, 3]), heartbeat(0));
        let before = node.state().clone();

        learn(&mut node, 9, 5, brought.clone(), heartbeat(0));

        let strangers = node.election.stats().strangers + node.election.stats().malformed;
        if is_heard {
            assert_eq!((node.state().voters(), strangers), (&newer[..], 0));
            assert_eq!((node.state().term(), node.state().leader()), (5, Some(&9)));
        } else {
            assert_eq!((node.state(), strangers), (&before, 1), "{brought:?}");
        }
    }
}

/// The candidate's voters grant their votes under the older membership.
#[test]
fn a_candidate_that_takes_a_newer_membership_drops_its_campaign() {
    let mut asking = One::pre_candidate(3).0;
    let mut standing = One::candidate(3);
    for node in [&mut asking, &mut standing] {
        let term = node.state().term();
        let newer = membership(0, 2, &[1, 2, 3, 4]);

        let out = learn(node, 2, term, newer, vote(false));

        let state = node.state();
        assert_eq!(
            (state.node_type(), state.term()),
            (NodeType::Follower, term)
        );
        assert_eq!(state.voters(), [1, 2, 3, 4]);
        assert_eq!(out.receivers(is_vote_request), support::NONE);
        for voter in 2..=4 {
            node.receive(voter, term, vote(true));
        }
        assert_eq!(node.state().node_type(), NodeType::Follower, "too late");
    }
}

/// The membership that a leader installed is the newest of its term. A newer one is wrong, or another leader was elected.
#[test]
fn a_leader_takes_a_newer_membership_only_with_a_newer_term() {
    let mut node = One::leader_with_lease(3);
    learn(
        &mut node,
        2,
        1,
        membership(1, 9, &[1, 2]),
        heartbeat_response(0),
    );
    assert_eq!(node.state().voters(), [1, 2, 3]);
    assert!(node.leads());

    learn(
        &mut node,
        2,
        2,
        membership(2, 9, &[1, 2]),
        heartbeat_response(0),
    );
    let state = node.state();
    assert_eq!((state.node_type(), state.term()), (NodeType::Follower, 2));
    assert_eq!(state.voters(), [1, 2]);
}

/// A removed node that still asks under its old membership is told the new one each time, because messages can be lost. The
/// leader keeps nothing about it in between, so it can tell any number of removed nodes.
#[test]
fn a_removed_node_gets_the_membership_each_time_it_asks() {
    let mut node = One::leader_with_lease(3);
    let ask = |round| MessageKind::PreVoteRequest {
        round,
        position: streamraft::LogPosition::default(),
        priority: Some(0),
    };
    for round in 0..5 {
        for stranger in 10..30 {
            let out = node.receive_under(MembershipVersion::new(0, 1), stranger, 0, ask(round));
            let [(to, message)] = &out.messages()[..] else {
                panic!("{stranger} in round {round}: {out:?}")
            };
            assert_eq!((*to, message.membership.is_some()), (stranger, true));
            let refused = matches!(
                message.kind,
                MessageKind::PreVoteResponse { granted: false, .. }
            );
            assert!(refused, "{message:?}");
        }
        let out = node.wait_answered(HEARTBEAT, &[2, 3]);
        let told = out.messages().iter().any(|(to, _)| *to > 3);
        assert!(!told, "told once for each time that it asks: {out:?}");
    }
}

/// A member that holds another list under the same version was started with a wrong list. It gets no vote, and no response that
/// it could take for one.
#[test]
fn a_member_with_a_conflicting_membership_is_ignored() {
    let mut node = One::fresh(3, 3);
    let out = learn(&mut node, 2, 1, membership(0, 1, &[2, 3]), ask_vote());
    assert_eq!((out.0, node.election.stats().conflicting), (vec![], 1));
    assert_eq!(node.state().term(), 0);

    let out = learn(&mut node, 2, 1, membership(0, 1, &[1, 2, 3]), ask_vote());
    assert_eq!(granted(&out.to(2)), [true]);
}

/// The follower's request is older than a target that the leader has set since.
#[test]
fn a_newer_target_cancels_a_followers_set_nodes() {
    let mut node = One::follower(3, 3, 1, 1);
    let targets = |out: &Outputs| -> Vec<Vec<u64>> {
        let memberships = out
            .messages()
            .into_iter()
            .filter_map(|(_, message)| message.membership);
        memberships
            .map(|membership| membership.target.clone())
            .collect()
    };
    node.receive(1, 1, heartbeat(1));
    node.command(Command::SetNodes(vec![1, 2, 3, 4]))
        .expect("a good list");
    let out = node.receive(1, 1, heartbeat(2));
    assert_eq!(targets(&out), [[1, 2, 3, 4]], "it tells the leader");

    let mut newer = membership(1, 2, &[1, 2, 3]);
    newer.target = vec![1, 2, 3, 5];
    newer.learners = vec![5];
    learn(&mut node, 1, 1, newer, heartbeat(3));

    for round in 4..10 {
        let out = node.receive(1, 1, heartbeat(round));
        assert!(!targets(&out).contains(&vec![1, 2, 3, 4]), "{out:?}");
    }
}
