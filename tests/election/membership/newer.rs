//! Newer and conflicting memberships: who may send one, who accepts it, and what it must not change.

use std::time::Duration;

use streamraft::{Command, Config, HardState, Membership, MembershipVersion, NodeType};

use crate::cluster::{Failed, elected, holder, ms, quick, state, tuned};
use crate::membership::node_type;
use crate::one::{
    ELECTION_TIMEOUT, One, Outputs, ask_vote, config, granted, heartbeat, heartbeat_response, held,
    is_vote_request, learn, pre_vote, second_version, vote, waits,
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

/// The saved membership is older than the one in the settings. The node continues with the saved one.
#[test]
fn octo_im_42_a_restored_membership_overrides_the_config() {
    let saved = HardState::new(4, Some(2), Membership::initial([1, 2, 3, 4, 5]));
    let node = One::new(config(3, 3).restore(saved.clone()));
    assert_eq!(node.state().hard_state(), &saved);
    assert_eq!(node.state().voters(), [1, 2, 3, 4, 5]);
}

#[test]
fn a_membership_version_is_displayed_as_term_and_number() {
    assert_eq!(MembershipVersion::new(7, 12).to_string(), "7.12");
}

const STEP: Duration = Duration::from_millis(333);

#[test]
fn a_new_membership_does_not_reset_a_followers_timer() {
    let mut node = One::follower(2, 3, 1, 1);
    let before = node.election.poll_timeout();
    learn(&mut node, 3, 1, second_version(1..=4), pre_vote(0, false));
    assert_eq!(node.state().voters(), [1, 2, 3, 4]);
    assert_eq!(node.election.poll_timeout(), before);
}

#[test]
fn a_new_membership_makes_a_candidate_wait_for_its_turn_again() {
    let mut node = One::new(config(3, 3).bootstrap());
    node.campaign(&[]);
    assert_eq!(node.state().node_type(), NodeType::Candidate);
    learn(&mut node, 1, 0, second_version(1..=4), pre_vote(0, false));
    assert_eq!(
        (node.state().node_type(), node.state().voters().len()),
        (NodeType::Follower, 4)
    );
    assert!(
        waits(&node) >= STEP && waits(&node) < ELECTION_TIMEOUT,
        "{:?}",
        waits(&node)
    );
}

#[test]
fn a_membership_that_differs_in_more_than_its_target_is_a_conflict() {
    type Change = fn(&mut Membership<u64>);
    let changes: [Change; 4] = [
        |other| other.voters = vec![1, 2, 4],
        |other| (other.voters, other.target) = (vec![1, 2, 4], vec![1, 2]),
        |other| other.learners = vec![4],
        |other| (other.learners, other.target) = (vec![4], vec![1, 2]),
    ];
    for (case, change) in changes.into_iter().enumerate() {
        let mut node = One::leader_with_lease(3);
        let mut other = held(&node);
        change(&mut other);
        let before = held(&node);
        learn(&mut node, 2, 1, other, heartbeat_response(0));
        assert_eq!(node.election.stats().conflicting, 1, "case {case}");
        assert_eq!(held(&node), before, "case {case}");
    }
}

#[test]
fn a_membership_of_the_current_term_does_not_clear_the_vote() {
    let mut node = One::restored(1, 3, 5, Some(2));
    let mut membership = second_version(1..=4);
    membership.version.term = 5;
    learn(&mut node, 3, 5, membership, pre_vote(0, false));
    assert_eq!(node.state().voters().len(), 4);
    assert_eq!(node.state().hard_state().voted_for(), Some(&2));
    assert_eq!(node.state().term(), 5);
}

#[test]
fn a_node_started_with_a_wrong_node_list_disturbs_nobody() -> Result<(), Failed> {
    // The list names two of the real voters, and the node itself.
    let nodes = tuned(1..=3, |config| match config.node_id() {
        4 => quick(Config::with_id(4, [1, 2, 4]).expect("a good list by itself")),
        _ => quick(config),
    });
    let mut cluster = nodes.joiners([4]).build(1)?;
    cluster.run(ms(3_000))?;
    let leader = holder(cluster.world()).expect("the real cluster leads itself");
    assert!((1..=3).contains(&leader));
    assert_eq!(elected(&cluster), 1, "undisturbed");
    for id in 1..=3 {
        assert_eq!(state(&cluster, id).voters(), [1, 2, 3]);
    }
    assert_ne!(node_type(&cluster, 4), NodeType::Leader);
    Ok(())
}

#[test]
fn nodes_with_conflicting_memberships_refuse_each_other() -> Result<(), Failed> {
    let nodes = tuned(1..=2, |config| match config.node_id() {
        3 => quick(Config::with_id(3, [1, 2, 3]).expect("a good list by itself")),
        _ => quick(config),
    });
    let mut cluster = nodes.joiners([3]).build(1)?;
    cluster.disconnect(&1, &2);
    cluster.run(ms(2_000))?;
    assert_eq!(
        elected(&cluster),
        0,
        "3 could win with the votes of 1 and 2, which hold another list"
    );
    for id in [1, 2] {
        let stats = cluster.world().node(&id).unwrap().stats();
        assert!(stats.strangers + stats.conflicting > 0);
    }
    Ok(())
}
