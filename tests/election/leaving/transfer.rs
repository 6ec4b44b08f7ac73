//! Thesis section 3.10: leadership transfer.

use streamraft::{Command, LogPosition, MessageKind, MsgRouter, NodeType};

use crate::cluster::{
    Cluster, Failed, delay, holder, ms, nodes, order, set_position, settled, state, tuned, watched,
};
use crate::leaving::fail_transfers;
use crate::one::{
    ELECTION_TIMEOUT, HEARTBEAT, MOMENT, One, ask_pre_vote, ask_vote, ask_vote_marked, granted,
    heartbeat, heartbeat_response, heartbeat_response_at, is_timeout_now, just_before, marked,
    round, vote,
};
use support::seeds::seeds;
use support::traces::listen;
use tracing::Level;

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

/// A whole transfer takes no election timeout.
#[test]
fn a_transfer_takes_a_few_message_delays() -> Result<(), Failed> {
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

/// The target has only just died. The cluster has no lease for one election timeout, and no longer.
#[test]
fn a_transfer_to_a_dead_node_costs_one_election_timeout() -> Result<(), Failed> {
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

#[test]
fn a_transfer_to_a_long_silent_voter_costs_no_lease_and_fails_with_a_warning() -> Result<(), Failed>
{
    for drain in [ms(0), ms(500)] {
        let nodes = tuned(1..=3, move |config| config.drain_timeout(drain));
        let mut cluster = nodes.conditions(delay(1, 5)).build(1)?;
        let leader = cluster.settle(ms(5_000))?;
        let dead = leader % 3 + 1;
        cluster.lose_power(&dead)?;
        cluster.run(ms(2_000))?;
        let (log, _guard) = listen(Level::WARN);
        order(&mut cluster, leader, Command::Transfer(dead))?;
        assert_eq!(state(&cluster, leader).transferring_to(), Some(&dead));

        let lost = cluster.run_until(ms(3_000), |world| holder(world) != Some(leader))?;

        assert_eq!(lost, None);
        assert_eq!(state(&cluster, leader).transferring_to(), None);
        assert_eq!(log.count("transfer cancelled"), 1, "{:?}", log.lines());
    }
    Ok(())
}

/// A script restarts a node and hands over to it, before the leader has heard from that node again.
#[test]
fn a_transfer_to_a_voter_that_has_just_returned_waits_for_no_heartbeat() -> Result<(), Failed> {
    for seed in seeds(5) {
        let mut cluster = nodes(1..=3).conditions(delay(1, 2)).build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        let to = leader % 3 + 1;
        cluster.lose_power(&to)?;
        cluster.run(ms(2_010))?;
        cluster.start(&to)?;
        order(&mut cluster, leader, Command::Transfer(to))?;
        let took = cluster.run_until(ms(20), |world| holder(world) == Some(to))?;
        assert!(took.is_some(), "{}", cluster.chart());
    }
    Ok(())
}

#[test]
fn a_leader_that_stops_while_it_waits_for_a_silent_voter_hands_over_to_another() {
    let mut node = waiting_leader();
    let out = node.command(Command::Stop).expect("it runs");
    assert_eq!(out.receivers(is_timeout_now), [3]);
}

#[test]
fn a_leader_that_stops_during_the_drain_of_a_transfer_keeps_its_choice() -> Result<(), Failed> {
    for offset in 0..2 {
        let nodes = tuned(1..=3, |config| config.drain_timeout(ms(500)));
        let mut cluster = nodes.conditions(delay(1, 5)).build(1)?;
        let leader = cluster.settle(ms(5_000))?;
        let to = (leader + offset) % 3 + 1;
        order(&mut cluster, leader, Command::Transfer(to))?;
        order(&mut cluster, leader, Command::Stop)?;
        let took = cluster.run_until(ms(600), |world| holder(world) == Some(to))?;
        assert!(took.is_some(), "{}", cluster.chart());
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

/// redpanda-data/redpanda#2606, hashicorp/raft#487: leadership was transferred to a node whose log was behind. It raised the
/// term and lost, and nobody led.
#[test]
fn redpanda_2606_a_lagging_node_gets_no_timeout_now() -> Result<(), Failed> {
    for seed in seeds(4) {
        let (nodes, sent) = watched(nodes(1..=3).conditions(delay(1, 10)));
        let mut cluster = nodes.build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        let (behind, level) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        set_position(&mut cluster, &[leader, level], LogPosition::new(1, 5))?;
        cluster.run(ms(500))?;
        order(&mut cluster, leader, Command::Transfer(behind))?;
        assert_eq!(
            holder(cluster.world()),
            None,
            "it stops serving while it tries"
        );

        let took = cluster.run_until(ms(5_000), |world| settled(world).is_some())?;

        // The leader is elected again, which takes five messages.
        let limit = ELECTION_TIMEOUT + ms(50);
        assert!(took.is_some_and(|took| took <= limit), "{took:?}");
        assert_eq!(holder(cluster.world()), Some(leader));
        assert_eq!(sent.senders(is_timeout_now), support::NONE);
        // A leader that resigns looks for a successor whose log is up to date.
        cluster.run(ms(100))?;
        order(&mut cluster, leader, Command::Resign)?;
        let took = cluster.run_until(ms(200), |world| settled(world) == Some(level))?;
        assert!(took.is_some(), "seed {seed}:\n{}", cluster.chart());
    }
    Ok(())
}

/// databendlabs/openraft#2088: the `TimeoutNow` of a transfer was lost. The leader had stopped serving and never resumed.
#[test]
fn openraft_2088_a_lost_timeout_now_costs_one_election_timeout() -> Result<(), Failed> {
    for seed in seeds(5) {
        let mut cluster = nodes(1..=3).conditions(delay(1, 10)).build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        let to = leader % 3 + 1;
        cluster.run(ms(500))?;
        cluster.cut(&leader, &to);
        order(&mut cluster, leader, Command::Transfer(to))?;
        assert_eq!(state(&cluster, leader).transferring_to(), Some(&to));

        let took = cluster.run_until(ms(5_000), |world| holder(world).is_some())?;

        assert!(
            took.is_some_and(|took| took <= ms(1_050)),
            "seed {seed}: {took:?}"
        );
        let now = holder(cluster.world()).expect("just seen");
        assert_eq!(state(&cluster, now).transferring_to(), None);
    }
    Ok(())
}

#[test]
fn a_new_leader_does_not_give_up_its_lease_for_a_voter_that_has_never_answered() {
    let mut node = One::leader(3);
    node.command(Command::Transfer(3)).expect("it leads");
    node.receive(2, 1, heartbeat_response(0));
    assert!(node.leads());
}

/// A leader whose transfer waits, because node 2 is silent.
fn waiting_leader() -> One {
    let mut node = One::leader_with_lease(3);
    node.wait_answered(ELECTION_TIMEOUT * 2, &[3]);
    node.command(Command::Transfer(2)).expect("it leads");
    node
}

#[test]
fn a_waiting_transfer_continues_when_a_higher_layer_has_heard_the_successor() {
    let mut node = waiting_leader();
    node.election.mark_answered(&2, node.now, node.now);
    assert_eq!(node.wait(HEARTBEAT).receivers(is_timeout_now), [2]);
}

#[test]
fn a_waiting_transfer_keeps_the_lease_if_the_successor_returns_unfit() {
    for (priority, keeps_lease) in [(Some(0), false), (None, true)] {
        let mut node = waiting_leader();
        let response = MessageKind::HeartbeatResponse {
            round: round(&node.wait(HEARTBEAT)),
            position: LogPosition::default(),
            priority,
        };
        node.receive(2, 1, response);
        assert_eq!(node.leads(), keeps_lease);
    }
}

#[test]
fn a_waiting_transfer_is_logged_as_failed_if_the_leader_resigns_as_the_last_voter() {
    let (mut node, (log, _guard)) = (waiting_leader(), listen(Level::WARN));
    node.command(Command::SetNodes(vec![1])).expect("it leads");
    node.wait_answered(HEARTBEAT * 5, &[3]);
    assert_eq!(node.state().voters(), [1]);
    node.command(Command::Resign).expect("it runs");
    assert_eq!(log.count("leadership transfer to 2 failed"), 1);
}

#[test]
fn an_idle_group_cancels_a_transfer_to_a_silent_voter() -> Result<(), Failed> {
    let mut cluster = Cluster::groups(1..=3_u64, 1)
        .conditions(delay(2, 2))
        .build(1)?;
    assert_eq!(cluster.settle(ms(10_000))?, 1);
    cluster.lose_power(&2)?;
    cluster.run(ms(2_000))?;
    let (log, _guard) = listen(Level::WARN);
    cluster.ask(&1, (None, Some(Command::Transfer(2))))?;
    cluster.run(ms(1_100))?;
    assert_eq!(log.count("transfer cancelled"), 1, "{:?}", log.lines());
    Ok(())
}

/// Only the endless attempts of a removed leader are rate-limited.
#[test]
fn every_requested_transfer_that_times_out_is_logged() {
    let (mut node, (log, _guard)) = (One::leader_with_lease(3), listen(Level::WARN));
    fail_transfers(&mut node, 20);
    assert_eq!(log.count("leadership transfer to 2 failed"), 20);
}
