//! Thesis section 3.10: leadership transfer.

use streamraft::sim::Failure;
use streamraft::{Command, LogPosition, MessageKind, MsgRouter, NodeType};

use crate::cluster::{delay, elected, holder, ms, nodes, order, settled, state};
use crate::one::{
    ELECTION_TIMEOUT, HEARTBEAT, LEASE_SPAN, MOMENT, One, ask_pre_vote, ask_vote, ask_vote_marked,
    config, granted, heartbeat, heartbeat_response, heartbeat_response_at, is_heartbeat,
    is_pre_vote_request, is_timeout_now, is_vote_request, just_before, marked, vote,
};
use support::seeds::seeds;

/// "a leader would need to expire its lease before transferring leadership" (6.4.1). So the owner is told first. An owner that
/// takes one item at a time has stopped leading before `TimeoutNow` leaves.
/// (6.4.1-4) (3.10-3)
#[test]
fn a_leader_gives_up_its_lease_before_it_sends_timeout_now() {
    for command in [Command::Transfer(2), Command::Resign, Command::Stop] {
        let mut node = One::leader_with_lease(3);
        node.election
            .handle(node.now, command.clone().into())
            .expect("it leads");

        let first = node.election.poll_output();
        let rest = node.drain();

        let Some(MsgRouter::ToSelf(state)) = first else {
            panic!("{command:?}: {first:?} comes first")
        };
        assert_eq!(state.lease(), None);
        assert_eq!(rest.receivers(is_timeout_now), [2]);
        assert_eq!(rest.messages()[0].1.term, 1);
    }
}

/// "This request has the same effect as the target server's election timer firing: the target server starts a new
/// election (incrementing its term and becoming a candidate)."
/// (3.10-4)
#[test]
fn a_transfer_target_starts_an_election_at_once() {
    let mut node = One::follower(2, 3, 1, 1);

    let out = node.receive(1, 1, MessageKind::TimeoutNow);

    let state = &out.states()[0];
    assert_eq!((state.node_type(), state.term()), (NodeType::Candidate, 2));
    assert_eq!(state.hard_state().voted_for(), Some(&2));
    assert_eq!(out.receivers(is_vote_request), [1, 3]);
    assert_eq!(out.receivers(is_pre_vote_request), support::NONE);
}

/// Only a follower obeys `TimeoutNow`, and only from the leader that it follows, in their term.
#[test]
fn a_node_obeys_timeout_now_only_from_its_leader() {
    let mut follower = One::follower(2, 3, 1, 4);
    let kept = follower.state().hard_state().clone();
    for (from, term) in [(3, 4), (1, 3), (3, 3), (9, 4)] {
        assert_eq!(follower.receive(from, term, MessageKind::TimeoutNow).0, []);
    }
    assert_eq!(follower.state().hard_state(), &kept);

    let mut leader = One::leader_with_lease(3);
    assert_eq!(leader.receive(2, 1, MessageKind::TimeoutNow).0, []);
    assert!(leader.leads());
}

/// A whole transfer takes no election timeout.
#[test]
fn a_transfer_takes_a_few_message_delays() -> Result<(), Failure> {
    for seed in seeds(5) {
        let mut cluster = nodes(1..=5).conditions(delay(1, 10)).build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        let to = leader % 5 + 1;
        let term = state(&cluster, leader).term();
        order(&mut cluster, leader, Command::Transfer(to))?;

        let took = cluster.run_until(ms(1_000), |world| settled(world) == Some(to))?;

        // `TimeoutNow`, the vote requests, the votes, the first heartbeat and its response take five delays.
        assert!(
            took.is_some_and(|took| took <= ms(50)),
            "seed {seed}: {took:?}\n{}",
            cluster.chart()
        );
        assert_eq!(state(&cluster, to).term(), term + 1);
    }
    Ok(())
}

/// "2. The prior leader fully updates the target server's log to match its own". `TimeoutNow` is sent as soon as the target has
/// caught up, and not before.
/// (3.10-1) (3.10-2)
#[test]
fn timeout_now_is_sent_only_after_the_target_has_caught_up() {
    let mut node = One::leader_with_lease(3);
    node.election.set_position(LogPosition::new(1, 8));

    let out = node.command(Command::Transfer(2)).expect("it leads");
    assert_eq!(out.receivers(is_timeout_now), support::NONE);
    assert!(!node.leads(), "it stops serving at once all the same");
    assert_eq!(
        node.wait(HEARTBEAT).receivers(is_timeout_now),
        support::NONE
    );

    node.receive(2, 1, heartbeat_response_at(100_000, LogPosition::new(1, 8)));
    assert_eq!(node.wait(HEARTBEAT).receivers(is_timeout_now), [2]);
}

/// "If leadership transfer does not complete after about an election timeout, the prior leader aborts the transfer and resumes
/// accepting client requests." The owner's work has ended with the lease, so the leader resumes with another token: it is
/// elected again. (3.10-6)
#[test]
fn a_leader_is_elected_again_if_its_target_lags_behind() {
    let mut node = One::leader_with_lease(3);
    node.election.set_position(LogPosition::new(1, 8));
    node.command(Command::Transfer(2)).expect("it leads");

    let out = node.wait_answered(just_before(ELECTION_TIMEOUT), &[2, 3]);
    assert_eq!(out.states().len(), 0, "{out:?}");
    assert_eq!(node.state().transferring_to(), Some(&2));
    let out = node.wait(MOMENT);

    let state = &out.states()[0];
    assert_eq!((state.node_type(), state.term()), (NodeType::Candidate, 2));
    assert_eq!(state.transferring_to(), None);
    assert_eq!(marked(&out), [2, 3]);
    node.receive(3, 2, vote(true));
    node.receive(3, 2, heartbeat_response(0));
    assert!(node.leads());
}

/// `TimeoutNow` cannot be called back, and the target may obey it at any time. So the leader is elected again in a higher term,
/// where the old order is stale.
#[test]
fn a_leader_is_reelected_if_the_target_ignores_timeout_now() {
    let mut node = One::leader_with_lease(3);
    node.command(Command::Transfer(2)).expect("it leads");
    let out = node.wait_answered(just_before(ELECTION_TIMEOUT), &[3]);
    // `TimeoutNow` is repeated with every heartbeat, and no confirmation gives a lease.
    assert_eq!(out.receivers(is_timeout_now), [2; 9]);
    assert!(out.states().iter().all(|state| state.lease().is_none()));
    assert_eq!(node.state().node_type(), NodeType::Leader);

    let out = node.wait(MOMENT);
    let state = &out.states()[0];
    assert_eq!((state.node_type(), state.term()), (NodeType::Candidate, 2));
    assert_eq!(state.transferring_to(), None);
    // The followers still withhold their votes for this leader, so its requests need the transfer flag.
    assert_eq!(marked(&out), [2, 3]);
    node.receive(3, 2, vote(true));
    node.receive(3, 2, heartbeat_response(0));
    assert!(node.leads());

    // The target learns of the new term, and then ignores the old order.
    let mut target = One::follower(2, 3, 1, 1);
    target.receive(1, 2, heartbeat(0));
    assert_eq!(target.receive(1, 1, MessageKind::TimeoutNow).0, []);
    assert_eq!(target.state().leader(), Some(&1));
}

/// The target is dead. The cluster has no lease for one election timeout, and no longer.
#[test]
fn a_transfer_to_a_dead_node_costs_one_election_timeout() -> Result<(), Failure> {
    for seed in seeds(5) {
        let mut cluster = nodes(1..=3).conditions(delay(1, 5)).build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        let dead = leader % 3 + 1;
        cluster.lose_power(&dead)?;
        cluster.run(ms(20))?;
        order(&mut cluster, leader, Command::Transfer(dead))?;
        assert_eq!(holder(cluster.world()), None);

        let took = cluster.run_until(ms(5_000), |world| settled(world).is_some())?;

        assert!(
            took.is_some_and(|took| took >= ELECTION_TIMEOUT && took <= ms(1_030)),
            "seed {seed}: {took:?}"
        );
        assert_eq!(holder(cluster.world()), Some(leader));
    }
    Ok(())
}

/// A leader without a quorum does not wait for its transfer to end: check-quorum makes it step down.
#[test]
fn a_leader_cut_off_during_a_transfer_steps_down() {
    let mut node = One::leader_with_lease(3);
    node.command(Command::Transfer(2)).expect("it leads");
    node.wait(ELECTION_TIMEOUT);
    assert_ne!(node.state().node_type(), NodeType::Leader);
    assert_eq!(node.state().transferring_to(), None);
    assert_eq!(node.state().lease(), None);
}

/// Resigning hands over to the first successor: alive, with the longest log, and with the highest priority.
#[test]
fn a_leader_that_resigns_hands_over_to_the_first_successor() {
    let position = LogPosition::new(1, 8);
    let answers = [
        // Position and priority of nodes 2, 3 and 4; 5 is dead.
        ([(8, 0), (8, 0), (8, 0)], Some(2)),
        ([(8, 0), (8, 5), (8, 0)], Some(3)),
        ([(8, 1), (7, 5), (8, 2)], Some(4)),
        ([(7, 1), (7, 5), (7, 2)], Some(3)),
        ([(7, 1), (6, 5), (7, 2)], Some(4)),
    ];
    for (answers, expected) in answers {
        for command in [Command::Resign, Command::Stop] {
            let mut node = One::leader(5);
            node.election.set_position(position);
            for (voter, (index, priority)) in (2..).zip(answers) {
                let kind = MessageKind::HeartbeatResponse {
                    round: 0,
                    position: LogPosition::new(1, index),
                    priority: Some(priority),
                };
                node.receive(voter, 1, kind);
            }

            let out = node.command(command).expect("it leads");

            assert_eq!(out.states()[0].node_type(), NodeType::Follower);
            assert_eq!(out.receivers(is_timeout_now), Vec::from_iter(expected));
            assert_eq!(out.receivers(is_heartbeat), support::NONE);
        }
    }
}

/// The successor lacks an entry, so it would need the vote of this leader, which refuses.
#[test]
fn a_leader_that_resigns_skips_successors_that_cannot_win() {
    for (alive, expected) in [(2, vec![]), (3, vec![2])] {
        let mut node = One::leader(5);
        node.election.set_position(LogPosition::new(1, 8));
        for voter in 2..2 + alive {
            let kind = MessageKind::HeartbeatResponse {
                round: 0,
                position: LogPosition::new(1, 7),
                priority: Some(0),
            };
            node.receive(voter, 1, kind);
        }
        let out = node.command(Command::Resign).expect("it leads");
        assert_eq!(out.receivers(is_timeout_now), expected, "{alive} are alive");
    }
}

/// A node is no successor if it has been silent for an election timeout, even if its log was up to date.
#[test]
fn a_leader_that_resigns_does_not_hand_over_to_a_dead_node() {
    let position = LogPosition::new(1, 8);
    let mut node = One::leader(4);
    node.election.set_position(position);
    node.receive(4, 1, heartbeat_response_at(0, position));
    node.receive(2, 1, heartbeat_response(0));
    node.receive(3, 1, heartbeat_response(0));
    node.wait_answered(ELECTION_TIMEOUT + HEARTBEAT * 2, &[2, 3]);
    assert_eq!(node.state().followers(), [2, 3]);

    let out = node.command(Command::Resign).expect("it leads");

    assert_eq!(
        out.receivers(is_timeout_now),
        support::NONE,
        "two are behind, one is dead"
    );
}

/// During a transfer, a leader has no lease. So it withholds no vote, not even from a candidate without the transfer flag.
#[test]
fn a_leader_grants_votes_during_a_transfer() {
    for request in [ask_vote(), ask_vote_marked()] {
        let mut node = One::leader_with_lease(3);
        node.command(Command::Transfer(2)).expect("it leads");
        node.wait_answered(ms(500), &[3]);
        assert_eq!(node.state().node_type(), NodeType::Leader);
        assert_eq!(granted(&node.receive(2, 1, ask_pre_vote(1)).to(2)), [true]);
        assert_eq!(granted(&node.receive(2, 2, request).to(2)), [true]);
    }
}

/// A leader that was elected by a transfer has no lease before its own first confirmation.
#[test]
fn a_leader_elected_by_transfer_earns_its_own_lease() {
    let mut node = One::new(config(2, 3));
    node.receive(1, 1, heartbeat(0));
    node.receive(1, 1, MessageKind::TimeoutNow);
    node.receive(1, 2, vote(true));
    assert_eq!(
        (node.state().node_type(), node.state().lease()),
        (NodeType::Leader, None)
    );
    node.receive(1, 2, heartbeat_response(0));
    assert_eq!(node.state().lease(), Some(node.now + LEASE_SPAN));
}

/// "Its next message to the prior leader will include its new term number, causing the prior leader to step down. At this
/// point, leadership transfer is complete." (3.10-5)
#[test]
fn the_old_leader_steps_down_on_the_targets_vote_request() {
    let mut node = One::leader_with_lease(3);
    node.command(Command::Transfer(2)).expect("it leads");

    let out = node.receive(2, 2, ask_vote_marked());

    let state = &out.states()[0];
    assert_eq!((state.node_type(), state.term()), (NodeType::Follower, 2));
    assert_eq!(state.transferring_to(), None);
    assert_eq!(granted(&out.to(2)), [true]);
}

/// The prior leader gave the transfer up, but its target still obeys later: "at worst this mistake will result in an extra
/// election". (3.10-7)
#[test]
fn a_late_timeout_now_costs_at_most_one_extra_election() -> Result<(), Failure> {
    for seed in seeds(5) {
        let mut cluster = nodes(1..=3).conditions(delay(1, 5)).build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        let to = leader % 3 + 1;
        cluster.run(ms(500))?;
        // `TimeoutNow` waits in the target's socket until the transfer has lapsed and the leader is elected again.
        cluster.pause(&to, ms(900 + 5 * seed));
        order(&mut cluster, leader, Command::Transfer(to))?;
        cluster.run(ms(5_000))?;

        assert!(
            settled(cluster.world()).is_some(),
            "seed {seed}:\n{}",
            cluster.chart()
        );
        // The first leader, its second election, and one more.
        assert!(elected(&cluster) <= 3, "seed {seed}:\n{}", cluster.chart());
    }
    Ok(())
}

/// optimism#18697: two nodes that could not do the work handed over to each other, and never to the third one.
#[test]
fn a_leader_that_resigns_does_not_hand_back_to_its_predecessor() {
    let mut node = One::follower(2, 3, 1, 1);
    node.receive(1, 1, MessageKind::TimeoutNow);
    for voter in [1, 3] {
        node.receive(voter, 2, vote(true));
    }
    for voter in [1, 3] {
        node.receive(voter, 2, heartbeat_response(0));
    }
    let out = node.command(Command::Resign).unwrap();
    assert_eq!(out.receivers(is_timeout_now), [3]);
}
