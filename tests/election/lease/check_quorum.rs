//! A leader without a quorum steps down.
//!
//! Thesis section 6.2: "a leader in Raft steps down if an election timeout elapses without a successful round of
//! heartbeats to a majority of its cluster". Here that timeout is `leadership_timeout`.

use streamraft::{Command, Config, NodeType};

use crate::cluster::ms;
use crate::one::{
    ELECTION_TIMEOUT, HEARTBEAT, LEASE_SPAN, MOMENT, One, config, heartbeat_response, just_before,
    pre_vote, vote,
};

fn is_leader(node: &One) -> bool {
    node.state().node_type() == NodeType::Leader
}

/// The timeout is exact to the nanosecond. It is counted from the sending of the last heartbeat that a quorum answered, and the
/// owner is told.
/// (6.2-1)
#[test]
fn a_leader_without_a_quorum_steps_down_after_leadership_timeout() {
    let mut node = One::leader_with_lease(3);
    node.wait_answered(ms(250), &[2, 3]);
    // The last heartbeat that was answered was sent at 200 ms.
    let left = ELECTION_TIMEOUT - ms(50);

    node.wait(just_before(left));
    assert!(is_leader(&node), "too early");
    let out = node.wait(MOMENT);

    let [state] = &out.states()[..] else {
        panic!("{out:?}")
    };
    assert_eq!((state.node_type(), state.term()), (NodeType::Follower, 1));
    assert_eq!((state.leader(), state.lease()), (None, None));
    assert_eq!(
        out.messages(),
        [],
        "a node that leads no more heartbeats nobody"
    );
}

/// A leader that never gets a response has the same time, counted from its election.
#[test]
fn a_new_leader_that_gets_no_answers_steps_down() {
    let mut node = One::leader(3);
    node.wait(just_before(ELECTION_TIMEOUT));
    assert!(is_leader(&node));
    node.wait(MOMENT);
    assert!(!is_leader(&node));
}

/// The leader's own clock counts, and its timeout may differ from the followers' timeout.
#[test]
fn leadership_timeout_may_differ_from_election_timeout() {
    for limit in [ms(300), ms(5_000)] {
        let mut node = led_by_one(config(1, 3).leadership_timeout(limit));
        // A lease needs both promises: the leader's own, and that of the voters.
        let lease = node.state().lease().expect("confirmed") - node.now;
        assert_eq!(lease, limit.min(LEASE_SPAN));
        node.wait(just_before(limit));
        assert!(is_leader(&node));
        node.wait(MOMENT);
        assert!(!is_leader(&node));
    }
}

fn led_by_one(config: Config<u64>) -> One {
    let mut node = One::new(config.bootstrap());
    let round = node.wait(HEARTBEAT).round_asked().expect("at once");
    node.receive(2, 0, pre_vote(round, true));
    node.receive(2, 1, vote(true));
    node.receive(2, 1, heartbeat_response(0));
    assert!(node.leads());
    node
}

/// The leader counts towards its quorum: with one of three nodes dead, it still leads.
#[test]
fn a_leader_counts_towards_its_own_quorum() {
    for (size, answering) in [(2, &[2][..]), (3, &[3]), (4, &[2, 4]), (5, &[2, 5])] {
        let mut node = One::leader_with_lease(size);
        let out = node.wait_answered(ms(60_000), answering);
        let shown = out.states();
        assert!(
            shown
                .iter()
                .all(|state| state.node_type() == NodeType::Leader),
            "{size} nodes"
        );
        assert_eq!(node.state().followers(), answering);

        // With one response fewer, there is no quorum.
        node.wait_answered(ms(1_001), &answering[1..]);
        assert!(!is_leader(&node), "{size} nodes");
    }
}

/// If a quorum answers different heartbeats, the oldest of these counts, in whichever order the responses arrive.
#[test]
fn a_quorum_confirms_the_oldest_heartbeat_it_answered() {
    let answers = [(2, 400_000), (3, 200_000), (4, 100_000)];
    for order in [[0, 1, 2], [2, 1, 0], [1, 2, 0]] {
        let mut node = One::leader_with_lease(5);
        let start = node.now;
        node.wait(just_before(LEASE_SPAN));
        // Heartbeats were sent at 100, 200, 300 and 400 ms. With the leader, three of five nodes have answered the one of 200
        // ms.
        for (voter, round) in order.map(|at| answers[at]) {
            node.receive(voter, 1, heartbeat_response(round));
            let lease = node.state().lease().expect("it has one");
            assert!(lease <= start + ms(200) + LEASE_SPAN, "{order:?}");
        }

        node.wait(HEARTBEAT);

        assert_eq!(node.state().lease(), Some(start + ms(200) + LEASE_SPAN));
        // The answers were late, so the leader asks for more time, and waits as much longer.
        let extra = node.state().lease_duration().expect("it leads") - ms(500);
        node.wait(just_before(
            start + ms(200) + ELECTION_TIMEOUT + extra - node.now,
        ));
        assert!(is_leader(&node));
        node.wait(MOMENT);
        assert!(!is_leader(&node));
    }
}

/// A leader counts all responses before it steps down, because they may extend its time.
#[test]
fn a_leader_counts_all_answers_before_it_steps_down() {
    let limit = ms(250);
    let mut node = One::new(config(1, 5).leadership_timeout(limit).bootstrap());
    let round = node.wait(HEARTBEAT).round_asked().expect("at once");
    for voter in [2, 3] {
        node.receive(voter, 0, pre_vote(round, true));
    }
    for voter in [2, 3] {
        node.receive(voter, 1, vote(true));
    }
    let start = node.now;
    node.wait(ms(205));
    // Two nodes answer different heartbeats. Together they confirm the one of 100 ms. The next heartbeat is due after the
    // timeout.
    node.receive(2, 1, heartbeat_response(200_000));
    node.receive(3, 1, heartbeat_response(100_000));
    node.wait(start + ms(100) + limit - node.now - MOMENT);
    assert!(is_leader(&node));
    node.wait(MOMENT);
    assert!(!is_leader(&node));
}

/// A leader that is a quorum by itself does not step down after a pause. When it then adds a voter that never answers, it steps
/// down like any other.
#[test]
fn a_lone_leader_steps_down_only_after_a_silent_voter_joins() {
    let limit = ms(300);
    let mut node = One::new(config(1, 1).leadership_timeout(limit).bootstrap());
    node.wait(ms(0));
    node.election.allow_membership_change(false);
    node.command(Command::SetNodes(vec![1, 2])).unwrap();
    node.receive(2, 1, heartbeat_response(0));
    node.now += limit + HEARTBEAT;
    node.election.allow_membership_change(true);
    node.wait(ms(0));
    assert!(node.leads());

    node.wait(HEARTBEAT);
    assert_eq!(node.state().hard_state().membership().voters, [1, 2]);
    node.wait(just_before(limit));
    assert!(is_leader(&node));
    node.wait(MOMENT);
    assert!(!is_leader(&node));
}
