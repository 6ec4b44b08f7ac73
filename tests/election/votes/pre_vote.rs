//! Thesis section 9.6: "In the Pre-Vote algorithm, a candidate only increments its term if it first learns from a
//! majority of the cluster that they would be willing to grant the candidate their votes (if the candidate's log is
//! sufficiently up-to-date, and the voters have not received heartbeats from a valid leader for at least a baseline
//! election timeout)."

use streamraft::{Command, MessageKind, NodeType};

use crate::cluster::{Failed, delay, elected, ms, nodes, order, settled, state, watched};
use crate::one::{
    ELECTION_TIMEOUT, HEARTBEAT, MOMENT, One, ask_pre_vote, config, granted, heartbeat,
    is_pre_vote_request, is_vote_request, just_before, pre_vote, quorum, saved,
};
use support::seeds::seeds;

/// Neither the candidate's term nor the voter's vote or term changes.
#[test]
fn a_pre_vote_does_not_change_the_hard_state() {
    let mut voter = One::restored(3, 3, 4, Some(1));
    let kept = voter.state().hard_state().clone();
    for (term, round) in (4..20).zip(0..) {
        assert_eq!(
            granted(&voter.receive(2, term, ask_pre_vote(round)).to(2)),
            [true]
        );
    }
    assert_eq!(voter.state().hard_state(), &kept);

    let (mut candidate, _) = One::pre_candidate(3);
    candidate.wait(ms(60_000));
    let hard_state = candidate.state().hard_state();
    assert_eq!((hard_state.term(), hard_state.voted_for()), (0, None));
}

/// An isolated node keeps asking for pre-votes forever.
#[test]
fn a_node_that_is_cut_off_does_not_raise_its_term() -> Result<(), Failed> {
    let (nodes, sent) = watched(nodes(1..=3));
    let mut cluster = nodes.build(1)?;
    let leader = cluster.settle(ms(5_000))?;
    let term = state(&cluster, leader).term();
    cluster.isolate(&3);
    sent.clear();

    cluster.run(ms(600_000))?;

    assert_eq!(state(&cluster, 3).term(), term);
    assert_eq!(state(&cluster, 3).node_type(), NodeType::Candidate);
    let asked = sent.senders(is_pre_vote_request);
    assert!(asked.len() > 1_000 && asked.iter().all(|from| *from == 3));
    Ok(())
}

/// (9.6-1)
#[test]
fn a_majority_of_pre_votes_is_needed_before_the_term_rises() {
    for size in 2..=7 {
        let (mut node, round) = One::pre_candidate(size);
        for voter in 2..=quorum(size) {
            assert_eq!(node.state().term(), 0, "{size} nodes");
            node.receive(voter, 0, pre_vote(round, true));
        }
        assert_eq!(node.state().term(), 1, "{size} nodes");
    }
}

/// Responses name the campaign that they answer. A late one does not count, even if it grants.
#[test]
fn pre_votes_from_an_older_round_do_not_count() {
    let (mut node, first) = One::pre_candidate(5);
    node.receive(2, 0, pre_vote(first, true));
    let second = loop {
        let next = node.election.poll_timeout().expect("a voter waits");
        let round = node.wait(next - node.now).round_asked();
        if let Some(round) = round.filter(|round| *round != first) {
            break round;
        }
    };

    for voter in 2..=5 {
        node.receive(voter, 0, pre_vote(first, true));
    }
    assert_eq!((node.state().term(), node.election.stats().stale), (0, 4));

    node.receive(2, 0, pre_vote(second, true));
    node.receive(3, 0, pre_vote(second, true));
    assert_eq!(node.state().term(), 1);
}

/// One voter that answers often is still one voter.
#[test]
fn duplicate_pre_votes_count_once() {
    let (mut node, round) = One::pre_candidate(5);
    for _ in 0..10 {
        node.receive(2, 0, pre_vote(round, true));
    }
    assert_eq!(node.state().term(), 0);
}

/// A pre-vote is no vote. The candidate asks for the vote in the second stage.
#[test]
fn pre_votes_do_not_count_as_votes() {
    let (mut node, round) = One::pre_candidate(3);
    node.receive(2, 0, pre_vote(round, true));
    assert_eq!(node.state().term(), 1);

    node.receive(3, 0, pre_vote(round, true));
    node.receive(3, 1, pre_vote(round, true));

    assert_eq!(node.state().node_type(), NodeType::Candidate);
    let asked = node.wait(HEARTBEAT).receivers(is_vote_request);
    assert!(asked.contains(&2) && asked.contains(&3), "{asked:?}");
}

/// "the voters have not received heartbeats from a valid leader for at least a baseline election timeout"
/// (9.6-3)
#[test]
fn a_pre_vote_is_withheld_while_a_leader_is_heard() {
    let mut node = One::follower(3, 3, 1, 1);
    for at in 0..9 {
        let said = node.receive(2, 1, ask_pre_vote(at)).to(2);
        assert_eq!(granted(&said), [false]);
        node.wait(HEARTBEAT);
    }
    assert_eq!(node.election.stats().withheld, 9);
}

/// The leader is dead, and a candidate asks voters that heard the last heartbeat slightly later. They keep the request and
/// answer it when their window ends. Otherwise the candidate would lose a whole timeout.
/// (4.2.3-2)
#[test]
fn a_withheld_pre_vote_is_granted_once_the_leader_times_out() {
    let mut node = One::follower(3, 3, 1, 1);
    node.wait(ms(600));
    let said = node.receive(2, 1, ask_pre_vote(5)).to(2);
    assert_eq!(granted(&said), [false]);

    assert_eq!(node.wait(just_before(ms(400))).0, []);
    let said = node.wait(MOMENT).to(2);

    assert!(
        matches!(
            said[..],
            [(
                1,
                MessageKind::PreVoteResponse {
                    round: 5,
                    granted: true,
                    ..
                }
            )]
        ),
        "{said:?}"
    );
    assert_eq!(node.wait(ms(200)).to(2), [], "answered once");
}

/// The window after a restart ends in the same way.
#[test]
fn a_restarted_node_answers_pre_votes_after_an_election_timeout() {
    let mut node = One::new(config(3, 3).restore(saved(1, Some(1), 3)));
    node.receive(2, 1, ask_pre_vote(5));
    assert_eq!(node.wait(just_before(ELECTION_TIMEOUT)).0, []);
    assert_eq!(granted(&node.wait(MOMENT).to(2)), [true]);
}

/// If the voter hears the leader again, it drops the request.
#[test]
fn a_withheld_pre_vote_is_forgotten_when_the_leader_is_heard_again() {
    let mut node = One::follower(3, 3, 1, 1);
    node.wait(ms(600));
    node.receive(2, 1, ask_pre_vote(5));
    node.receive(1, 1, heartbeat(600_000));
    for round in 7..30 {
        assert_eq!(node.wait(HEARTBEAT).0, []);
        node.receive(1, 1, heartbeat(round * 100_000));
    }
}

/// A voter that refuses names the leader it knows. So a node that reaches only a follower learns who leads.
#[test]
fn a_node_that_reaches_only_followers_learns_who_leads() -> Result<(), Failed> {
    for seed in seeds(4) {
        let mut cluster = nodes(1..=5).build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        let term = state(&cluster, leader).term();
        let cut_off = if leader == 5 { 4 } else { 5 };
        cluster.disconnect(&cut_off, &leader);

        cluster.run(ms(5_000))?;
        let silent = state(&cluster, cut_off);
        assert_eq!(
            (silent.leader(), silent.term()),
            (Some(&leader), term),
            "seed {seed}:\n{}",
            cluster.chart()
        );
        cluster.run(ms(60_000))?;
        assert_eq!(elected(&cluster), 1, "and it deposes nobody");

        // The node learns of a later leader in the same way.
        cluster.lose_power(&leader)?;
        cluster.heal();
        cluster.run(ms(1_000))?;
        let next = cluster.settle(ms(5_000))?;
        assert_ne!(next, leader);
    }
    Ok(())
}

/// A voter in a newer term says so when it refuses. The candidate adopts that term, because it may be the only node that can
/// win.
#[test]
fn a_candidate_learns_a_newer_term_from_a_refusal() {
    let (mut node, round) = One::pre_candidate(3);

    let out = node.receive(2, 6, pre_vote(round, false));

    assert_eq!(node.state().term(), 6);
    assert!(out.round_asked().is_some_and(|next| next != round));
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

/// etcd-io/etcd#8334: with check-quorum, a follower kept its dead leader beyond its own timeout and ignored the
/// pre-votes of its peers.
#[test]
fn etcd_8334_a_dead_leader_blocks_pre_votes_for_one_election_timeout() -> Result<(), Failed> {
    let mut node = One::follower(3, 3, 1, 1);
    node.wait(ELECTION_TIMEOUT);
    assert_eq!(node.state().leader(), Some(&1), "it knows of no other yet");
    assert_eq!(granted(&node.receive(2, 1, ask_pre_vote(1)).to(2)), [true]);

    // Two followers hear only each other, and either may time out first.
    for seed in seeds(5) {
        let mut cluster = nodes(1..=3).conditions(delay(1, 10)).build(seed)?;
        let leader = cluster.settle(ms(10_000))?;
        cluster.lose_power(&leader)?;
        // The earlier of two random timeouts ends within two election timeouts, and votes rarely split.
        let took = cluster.run_until(ms(6_000), |world| settled(world).is_some())?;
        assert!(took.is_some(), "seed {seed}:\n{}", cluster.chart());
    }
    Ok(())
}

/// canonical/raft#279 and #280: a restarted node of a low term was needed for a quorum, but its answers to pre-votes
/// were dropped as stale.
#[test]
fn canonical_raft_279_the_pre_vote_of_a_node_in_a_lower_term_counts() -> Result<(), Failed> {
    let mut node = One::restored(3, 3, 7, None);
    let out = node.campaign(&[]);
    assert_eq!(out.0, []);
    let round = node.wait(HEARTBEAT).round_asked().expect("it asks again");
    node.receive(1, 0, pre_vote(round, true));
    assert_eq!(node.state().term(), 8);

    for seed in seeds(5) {
        let mut cluster = nodes(1..=3).conditions(delay(1, 10)).build(seed)?;
        for _ in 0..3 {
            let leader = cluster.settle(ms(5_000))?;
            order(&mut cluster, leader, Command::Resign)?;
            cluster.run(ms(500))?;
        }
        let leader = cluster.settle(ms(5_000))?;
        // One node is gone, and another comes back without its disk.
        let (gone, blank) = (leader, leader % 3 + 1);
        cluster.lose_power(&gone)?;
        cluster.wipe(&blank)?;
        cluster.start(&blank)?;
        assert_eq!(state(&cluster, blank).term(), 0);
        cluster.settle(ms(5_000))?;
    }
    Ok(())
}
