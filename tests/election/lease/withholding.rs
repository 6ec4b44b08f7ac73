//! A voter that has heard a leader withholds its vote.
//!
//! Thesis section 4.2.3: "if a server receives a `RequestVote` request within the minimum election timeout of hearing
//! from a current leader, it does not update its term or grant its vote." The leader's lease (6.4.1) relies on it.

use streamraft::{Command, Config, HardState, Inbound, Message, MessageKind, NodeType};

use crate::cluster::{Failed, delay, elected, hear, holder, ms, nodes, state, tuned};
use crate::one::{
    ELECTION_TIMEOUT, HEARTBEAT, LEASE_SPAN, MOMENT, One, WITHHELD, ask_pre_vote, ask_vote,
    ask_vote_marked, config, granted, heartbeat, is_pre_vote_request, is_vote_request, just_before,
    saved, second_version, vote,
};
use support::seeds::seeds;

/// (4.2.3-1)
#[test]
fn a_withheld_vote_request_does_not_change_the_hard_state() {
    let mut node = One::follower(3, 3, 1, 1);
    let kept = node.state().hard_state().clone();

    for term in [2, 9, 1_000] {
        let out = node.receive(2, term, ask_vote());

        let said = out.to(2);
        assert_eq!(granted(&said), [false]);
        assert_eq!(said[0].0, 1, "answered in the voter's own term");
        assert_eq!(out.states(), []);
    }
    assert_eq!(node.state().hard_state(), &kept);
    assert_eq!(node.state().leader(), Some(&1));
    assert_eq!(node.election.stats().withheld, 3);
}

/// The time counts from the last heartbeat received, to the nanosecond.
#[test]
fn a_follower_withholds_votes_for_exactly_one_election_timeout() {
    let mut node = One::follower(3, 3, 1, 1);
    node.wait(ms(300));
    node.receive(1, 1, heartbeat(300_000));

    node.wait(just_before(ELECTION_TIMEOUT));
    assert_eq!(granted(&node.receive(2, 2, ask_vote()).to(2)), [false]);
    node.wait(MOMENT);
    assert_eq!(granted(&node.receive(2, 2, ask_vote()).to(2)), [true]);
}

/// For a follower, a layer above that heard from the leader counts like a heartbeat.
#[test]
fn mark_alive_counts_as_a_heartbeat_from_the_leader() {
    let mut node = One::follower(3, 3, 1, 1);
    for _ in 0..50 {
        node.wait(ms(900));
        let out = node.command(Command::MarkAlive).expect("allowed");
        assert_eq!(out.0, []);
        assert_eq!(granted(&node.receive(2, 2, ask_vote()).to(2)), [false]);
    }
    assert_eq!(node.state().node_type(), NodeType::Follower);

    // Without a leader, `MarkAlive` has no effect.
    let mut node = One::restored(3, 3, 1, None);
    node.command(Command::MarkAlive).expect("allowed");
    assert_eq!(granted(&node.receive(2, 2, ask_vote()).to(2)), [true]);
}

/// A leader votes for nobody while its lease holds, as if it heard itself.
#[test]
fn a_leader_withholds_its_vote_while_its_lease_holds() {
    let mut node = One::leader_with_lease(3);
    node.wait(just_before(LEASE_SPAN));
    let before = node.receive(2, 2, ask_vote());
    assert_eq!(granted(&before.to(2)), [false]);
    assert_eq!((node.state().term(), node.leads()), (1, true));

    node.wait(MOMENT);
    assert_eq!(granted(&node.receive(2, 2, ask_vote()).to(2)), [true]);
}

/// A restarted node has forgotten when it last heard a leader. So it withholds its vote for an election timeout from its start,
/// and leases survive the restarts of the nodes that granted them.
#[test]
fn a_node_withholds_its_vote_after_a_restart() {
    for fresh in [config(3, 3), config(3, 3).restore(saved(5, Some(1), 3))] {
        let mut node = One::new(fresh);
        node.wait(just_before(ELECTION_TIMEOUT));
        assert_eq!(granted(&node.receive(2, 9, ask_vote()).to(2)), [false]);
        assert_ne!(node.state().term(), 9);
        node.wait(MOMENT);
        assert_eq!(granted(&node.receive(2, 9, ask_vote()).to(2)), [true]);
    }
    // A cluster of one waits too: it may have had more nodes when it gave its promise.
    let mut alone = One::new(config(1, 1).restore(saved(5, Some(1), 1)));
    assert_eq!(alone.wait(just_before(ELECTION_TIMEOUT)).0, []);
    alone.wait(HEARTBEAT * 11);
    assert_eq!(alone.state().node_type(), NodeType::Leader);
    assert_eq!(alone.state().term(), 6);
}

/// An older release saved no id of the disk. The node gets one at its start, but unlike a node on an empty disk, it may have
/// granted a lease.
#[test]
fn a_node_withholds_its_vote_after_an_upgrade_gives_its_disk_an_id() {
    let mut membership = second_version(1..=3);
    membership.cluster_id = 7;
    let request = Message::new(9, membership.version, ask_vote()).with_origin(7, 0);
    let mut node = One::new(config(3, 3).restore(HardState::new(5, Some(1), membership)));
    for (time, is_granted) in [(just_before(ELECTION_TIMEOUT), false), (MOMENT, true)] {
        node.wait(time);
        let input = Inbound::FromNode(2, request.clone());
        node.election.handle(node.now, input).expect("a message");
        assert_eq!(granted(&node.drain().to(2)), [is_granted]);
    }
}

/// "I have permission to disrupt the leader—it told me to!"
/// (4.2.3-5)
#[test]
fn the_transfer_flag_bypasses_vote_withholding() {
    let mut follower = One::follower(3, 3, 1, 1);
    let out = follower.receive(2, 2, ask_vote_marked());
    assert_eq!(granted(&out.to(2)), [true]);
    assert_eq!(follower.state().term(), 2);

    let mut leader = One::leader_with_lease(3);
    let out = leader.receive(2, 2, ask_vote_marked());
    assert_eq!(granted(&out.to(2)), [true]);
    assert!(!leader.leads(), "what it votes away it does not keep");
    assert_eq!(out.states()[0].lease(), None);
}

/// The transfer flag is for the campaign that the leader ordered, in the term after the leader's own.
#[test]
fn the_transfer_flag_applies_to_one_campaign_only() {
    let mut node = One::follower(2, 3, 1, 1);
    let ordered = node.receive(1, 1, MessageKind::TimeoutNow);
    assert_eq!(marks(&ordered.to(1)), [(2, true)]);
    assert_eq!(ordered.receivers(is_pre_vote_request), support::NONE);
    // A repeated request belongs to the same campaign.
    let again = marks(&node.wait(HEARTBEAT).to(3));
    assert!(
        !again.is_empty() && again.iter().all(|mark| *mark == (2, true)),
        "{again:?}"
    );

    let next = node.campaign(&[1]);

    assert_eq!(marks(&next.to(1)), [(3, false)]);
    // A late copy of `TimeoutNow` is from an older term.
    let out = node.receive(1, 1, MessageKind::TimeoutNow);
    assert_eq!(out.0, []);
    assert_eq!(node.state().term(), 3);
}

fn marks(said: &[(u64, MessageKind<u64>)]) -> Vec<(u64, bool)> {
    let mark = |(term, kind): &(u64, MessageKind<u64>)| match kind {
        MessageKind::VoteRequest { transfer, .. } => Some((*term, *transfer)),
        _ => None,
    };
    said.iter().filter_map(mark).collect()
}

/// A withheld vote is no refusal. The voter answers in an older term, so the candidate keeps waiting, and wins when the window
/// is over.
#[test]
fn a_candidate_can_win_votes_that_were_withheld_at_first() {
    let mut candidate = One::candidate(3);
    for voter in [2, 3] {
        candidate.receive(voter, 0, vote(false));
    }
    assert_eq!(candidate.state().node_type(), NodeType::Candidate);
    let asked = candidate.wait(HEARTBEAT).receivers(is_vote_request);
    assert!(asked.contains(&2) && asked.contains(&3), "{asked:?}");
    candidate.receive(3, 1, vote(true));
    assert_eq!(candidate.state().node_type(), NodeType::Leader);
}

/// In the candidate's own term, a voter that withholds sends nothing, because a refusal in that term would be final.
#[test]
fn a_withheld_vote_in_the_same_term_sends_no_refusal() {
    let mut node = One::new(config(3, 3).restore(saved(5, None, 3)));
    assert_eq!(node.receive(2, 5, ask_vote()).0, []);
    assert_eq!(node.election.stats().withheld, 1);
    node.wait(ELECTION_TIMEOUT);
    assert_eq!(granted(&node.receive(2, 5, ask_vote()).to(2)), [true]);
}

/// "while a leader is able to get heartbeats to its cluster, it will not be deposed by larger term numbers". This holds for any
/// candidate, in any term, however often it asks. (4.2.3-4)
#[test]
fn a_live_leader_is_not_deposed_by_higher_terms() -> Result<(), Failed> {
    for seed in seeds(4) {
        let mut cluster = nodes(1..=3).conditions(delay(1, 10)).build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        cluster.run(ms(500))?;
        let noisy = leader % 3 + 1;
        for term in 2..200 {
            for to in (1..=3).filter(|id| *id != noisy) {
                let membership_version = state(&cluster, noisy).hard_state().membership().version;
                for kind in [ask_vote(), ask_pre_vote(term)] {
                    let message = Message::new(term, membership_version, kind);
                    hear(&mut cluster, (noisy, to), message)?;
                }
            }
            cluster.run(ms(37))?;
            assert_eq!(
                holder(cluster.world()),
                Some(leader),
                "seed {seed}:\n{}",
                cluster.chart()
            );
        }
        assert_eq!(elected(&cluster), 1, "seed {seed}");
        assert_eq!(state(&cluster, leader).term(), 1);
    }
    Ok(())
}

/// `bootstrap` is for a cluster that has never run, but it may stay in the settings.
#[test]
fn bootstrap_has_no_effect_after_a_restart() -> Result<(), Failed> {
    for size in [1, 2, 3] {
        let mut cluster = tuned(1..=size, Config::bootstrap).build(1)?;
        cluster.settle(ms(200))?;
        (1..=size).try_for_each(|id| cluster.lose_power(&id))?;
        (1..=size).try_for_each(|id| cluster.start(&id))?;

        let took = cluster.run_until(ms(1_200), |world| holder(world).is_some())?;
        assert!(took >= Some(WITHHELD), "{size} nodes: {took:?}");
    }
    Ok(())
}
