//! A leader is elected whenever one is possible.

use streamraft::sim::Failure;
use streamraft::{
    Command, HardState, LogPosition, Membership, MembershipVersion, Message, MessageKind, NodeType,
};

use crate::campaign::preferred::crash_every_30_s;
use crate::cluster::{
    delay, elected, hear, holder, ms, nodes, order, set_position, settled, state, tuned, watched,
};
use crate::one::{
    ELECTION_TIMEOUT, HEARTBEAT, One, ask_pre_vote, ask_vote, ask_vote_marked, config, granted,
    heartbeat, heartbeat_response, is_timeout_now, pre_vote, saved, vote,
};
use support::seeds::seeds;

/// etcd-io/etcd#8501: with pre-vote, a node of a high term and a short log and one of a low term and a long log dropped
/// each other's messages and never elected anyone.
#[test]
fn etcd_8501_a_short_log_in_a_high_term_does_not_block_an_election() -> Result<(), Failure> {
    for seed in seeds(5) {
        let nodes = tuned(1..=3, |config| match config.node_id() {
            1 => config.restore(saved(9, Some(3), 3)),
            _ => config.restore(saved(3, None, 3)),
        });
        let mut cluster = nodes.conditions(delay(1, 10)).build(seed)?;
        cluster.lose_power(&3)?;
        set_position(&mut cluster, &[1], LogPosition::new(1, 1))?;
        set_position(&mut cluster, &[2], LogPosition::new(2, 5))?;

        let leader = cluster.settle(ms(4_000))?;

        assert_eq!(leader, 2, "only its log is long enough");
        assert_eq!(state(&cluster, 2).term(), 10);
    }
    Ok(())
}

/// etcd-io/etcd#8334: with check-quorum, a follower kept its dead leader beyond its own timeout and ignored the
/// pre-votes of its peers.
#[test]
fn etcd_8334_a_dead_leader_blocks_pre_votes_for_one_election_timeout() -> Result<(), Failure> {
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
fn canonical_raft_279_the_pre_vote_of_a_node_in_a_lower_term_counts() -> Result<(), Failure> {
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

/// redpanda-data/redpanda#31547: replies that only said "busy" carried no term. So a follower in a higher term neither deposed
/// the leader nor followed it.
#[test]
fn redpanda_31547_every_refusal_carries_the_term() -> Result<(), Failure> {
    // After a restart the node withholds its votes for a while, but it answers.
    let mut node = One::new(config(3, 3).restore(saved(9, None, 3)));
    for kind in [heartbeat(0), ask_vote(), ask_pre_vote(1)] {
        let said = node.receive(1, 2, kind).to(1);
        assert_eq!(said.len(), 1);
        assert_eq!(said[0].0, 9, "{said:?}");
    }

    for seed in seeds(5) {
        let mut cluster = nodes(1..=3).conditions(delay(1, 10)).build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        let (other, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        let version = state(&cluster, other).hard_state().membership().version;
        let newer = Message::new(20, version, vote(false));
        hear(&mut cluster, (third, other), newer)?;
        assert_eq!(state(&cluster, other).term(), 20);
        cluster.run(ms(500))?;
        cluster.settle(ms(5_000))?;
        let terms = [1, 2, 3].map(|id| state(&cluster, id).term());
        assert!(terms.iter().all(|term| *term > 20), "{terms:?}");
    }
    Ok(())
}

/// redpanda-data/redpanda#2606, hashicorp/raft#487: leadership was transferred to a node whose log was behind. It raised the
/// term and lost, and nobody led.
#[test]
fn redpanda_2606_a_lagging_node_gets_no_timeout_now() -> Result<(), Failure> {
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
fn openraft_2088_a_lost_timeout_now_costs_one_election_timeout() -> Result<(), Failure> {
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

/// rqlite/rqlite#1712: a message with the term `u64::MAX` was accepted, and no election was possible any more.
#[test]
fn rqlite_1712_a_forged_term_does_not_exhaust_the_term_counter() -> Result<(), Failure> {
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

/// hashicorp/raft#503 and #683: the leader's disk hung while its heartbeats continued, so nobody took over. Here a node gives
/// no output until its owner has saved the previous output.
#[test]
fn hashicorp_raft_503_a_leader_that_hangs_is_replaced() -> Result<(), Failure> {
    for seed in seeds(5) {
        let mut cluster = nodes(1..=3).conditions(delay(1, 10)).build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        cluster.run(ms(500 + seed))?;
        cluster.pause(&leader, ms(30_000));

        let took = cluster.run_until(ms(5_000), |world| {
            holder(world).is_some_and(|other| other != leader)
        })?;

        assert!(
            took.is_some_and(|took| took <= ms(1_100)),
            "seed {seed}: {took:?}"
        );
        let (next, elections) = (holder(cluster.world()), elected(&cluster));
        cluster.run(ms(40_000))?;
        assert_eq!(
            (settled(cluster.world()), elected(&cluster)),
            (next, elections)
        );
        assert_eq!(state(&cluster, leader).node_type(), NodeType::Follower);
    }
    Ok(())
}

/// The saved membership is older than the one in the settings. The node continues with the saved one.
#[test]
fn octo_im_42_a_restored_membership_overrides_the_config() {
    let saved = HardState::new(4, Some(2), Membership::initial([1, 2, 3, 4, 5]));
    let node = One::new(config(3, 3).restore(saved.clone()));
    assert_eq!(node.state().hard_state(), &saved);
    assert_eq!(node.state().voters(), [1, 2, 3, 4, 5]);
}

/// scrypster/muninndb#531: a preferred node that crashed every 30 s got leadership back each time, 240 leader changes an hour.
#[test]
fn muninndb_531_a_crash_looping_node_stops_regaining_leadership() -> Result<(), Failure> {
    let nodes = tuned(1..=3, |config| {
        let priority = if *config.node_id() == 3 { 10 } else { 0 };
        config.leader_priority(priority).heartbeat_interval(ms(300))
    });
    let mut cluster = nodes.conditions(delay(0, 5)).build(1)?;
    cluster.run(ms(10_000))?;
    assert_eq!(holder(cluster.world()), Some(3), "it is preferred");
    let first = crash_every_30_s(&mut cluster, 60)?;
    let next = crash_every_30_s(&mut cluster, 60)?;
    assert!(
        first <= 16 && next <= 2,
        "{first}, then {next} leader changes"
    );
    Ok(())
}
