//! A voter that may not lead, here called a tie-breaker, passes on its log if no other voter can be elected.

use std::ops::RangeInclusive;
use std::time::Duration;

use streamraft::raft::LogLimits;
use streamraft::sim::{
    Builder, Cluster, Conditions, Event, Failure, Invariant, LogInput, LogNode, World,
};
use streamraft::{Command, NodeState, NodeType};
use support::seeds::seeds;

use crate::ms;

type Logs = Cluster<LogNode<u64>>;

const LIMIT: Duration = Duration::from_secs(10);

/// The nodes up to this id are tie-breakers.
#[derive(Debug)]
struct NeverLead(u64);

impl Invariant<LogNode<u64>> for NeverLead {
    fn name(&self) -> &'static str {
        "a tie-breaker never leads"
    }

    fn check(
        &mut self,
        _: &Event<'_, LogNode<u64>>,
        world: &World<LogNode<u64>>,
    ) -> Result<(), String> {
        for (id, node) in world.running().filter(|(id, _)| **id <= self.0) {
            let state = node.raft().state();
            let is_shown = state.leader() == Some(id) || world.leaders().any(|(it, _)| it == id);
            if is_shown || state.lease().is_some() || !node.reads_answered().is_empty() {
                return Err(format!("{id} acts as a leader: {state:?}"));
            }
        }
        Ok(())
    }
}

/// Nodes whose clients write at random times.
pub(super) fn nodes(tie_breakers: u64, size: u64) -> Builder<LogNode<u64>> {
    with_tie_breakers(Cluster::logs(1..=size), tie_breakers)
}

/// Nodes without clients, so that a node that is cut off keeps the newest log until the test writes.
pub(super) fn idle_nodes(tie_breakers: u64, size: u64) -> Builder<LogNode<u64>> {
    let nodes = Cluster::of(1..=size, |boot| LogNode::new(boot, LogLimits::default()));
    with_tie_breakers(nodes, tie_breakers)
}

/// The tie-breakers have the lowest ids, so they are the first in line to campaign.
fn with_tie_breakers(nodes: Builder<LogNode<u64>>, tie_breakers: u64) -> Builder<LogNode<u64>> {
    nodes
        .config(move |config| {
            let can_lead = *config.node_id() > tie_breakers;
            config.can_lead(can_lead)
        })
        .invariant(move || NeverLead(tie_breakers))
}

/// Puts the nodes on a slower network, with the default timeouts of a real node. The simulator's
/// short lease would not outlast a round trip there.
pub(super) fn far_apart(
    nodes: Builder<LogNode<u64>>,
    tie_breakers: u64,
    network: Conditions,
) -> Builder<LogNode<u64>> {
    nodes.conditions(network).config(move |config| {
        let can_lead = *config.node_id() > tie_breakers;
        let config = config.election_timeout(ms(1_000));
        config.heartbeat_interval(ms(100)).can_lead(can_lead)
    })
}

fn term(cluster: &Logs, id: u64) -> u64 {
    cluster.world().state(&id).unwrap().term()
}

fn role(cluster: &Logs, id: u64) -> NodeType {
    cluster.world().state(&id).unwrap().node_type()
}

fn voters(cluster: &Logs, id: u64) -> &[u64] {
    cluster.world().state(&id).unwrap().voters()
}

fn set_nodes(cluster: &mut Logs, id: u64, nodes: &[u64]) -> Result<(), Failure> {
    let request = LogInput::Command(Command::SetNodes(nodes.to_vec()));
    assert_eq!(cluster.ask(&id, request)?, Some(true));
    cluster.run(ms(300))
}

/// Commits entries without any standby, and crashes the leader. Returns the standbys, which are still down.
fn lose_replicas(cluster: &mut Logs, replicas: RangeInclusive<u64>) -> Result<Vec<u64>, Failure> {
    let leader = cluster.settle(LIMIT)?;
    cluster.run(ms(300))?;
    let standbys = Vec::from_iter(replicas.filter(|id| *id != leader));
    standbys.iter().try_for_each(|id| cluster.crash(id))?;
    cluster.ask(&leader, LogInput::ProposeMany(1, 9))?;
    cluster.run(ms(300))?;
    cluster.crash(&leader)?;
    Ok(standbys)
}

#[test]
fn a_standby_that_lags_takes_over_from_a_tie_breaker() -> Result<(), Failure> {
    for seed in seeds(8) {
        for (tie_breakers, size) in [(1, 3), (2, 5)] {
            let mut cluster = nodes(tie_breakers, size).build(seed)?;
            let standby = lose_replicas(&mut cluster, tie_breakers + 1..=size)?[0];
            let (is_fit, needs_snapshot) = (seed & 1 == 0, seed & 2 == 0);
            for id in (1..=tie_breakers).filter(|_| needs_snapshot) {
                cluster.ask(&id, LogInput::Compact)?;
            }
            cluster.start(&standby)?;
            cluster.ask(&standby, LogInput::Command(Command::SetFit(is_fit)))?;
            assert_eq!(cluster.settle(LIMIT)?, standby);
        }
    }
    Ok(())
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn two_standbys_that_catch_up_together_do_not_split_the_votes() -> Result<(), Failure> {
    for seed in seeds(40) {
        let mut cluster = nodes(2, 5).build(seed)?;
        let standbys = lose_replicas(&mut cluster, 3..=5)?;
        let before = term(&cluster, 1);
        cluster.crash(&2)?;
        standbys.iter().try_for_each(|id| cluster.start(id))?;
        cluster.settle(LIMIT)?;
        assert_eq!(term(&cluster, 1), before + 2, "{}", cluster.chart());
    }
    Ok(())
}

#[test]
fn a_tie_breaker_leaves_the_election_to_a_standby_that_can_win() -> Result<(), Failure> {
    for seed in seeds(4) {
        let mut cluster = nodes(1, 3).build(seed)?;
        for _ in 0..5 {
            let leader = cluster.settle(LIMIT)?;
            cluster.run(ms(500))?;
            let before = term(&cluster, 1);
            cluster.cut(&leader, &1);
            cluster.run(ms(50))?;
            cluster.crash(&leader)?;
            cluster.settle(LIMIT)?;
            assert_eq!(term(&cluster, 1), before + 1, "{}", cluster.chart());
            cluster.heal();
            cluster.start(&leader)?;
        }
    }
    Ok(())
}

#[test]
fn a_stand_in_refuses_requests_and_keeps_its_term_until_a_replica_returns() -> Result<(), Failure> {
    let mut cluster = nodes(2, 3).build(0)?;
    lose_replicas(&mut cluster, 3..=3)?;
    let before = term(&cluster, 1);
    cluster.run(LIMIT)?;
    assert_eq!(term(&cluster, 1), before + 1);
    for id in [1, 2] {
        let transfer = LogInput::Command(Command::Transfer(3));
        for request in [LogInput::ProposeMany(2, 1), LogInput::Read, transfer] {
            assert_eq!(cluster.ask(&id, request)?, Some(false));
        }
    }
    cluster.start(&3)?;
    assert_eq!(cluster.settle(LIMIT)?, 3);
    Ok(())
}

/// The simulator's invariants judge this run, so it also shows that they see a stand-in.
#[test]
fn a_stand_in_needs_all_committed_entries_and_a_quorum() -> Result<(), Failure> {
    let mut cluster = nodes(2, 3).build(0)?;
    cluster.settle(LIMIT)?;
    cluster.run(ms(300))?;
    cluster.isolate(&1);
    lose_replicas(&mut cluster, 3..=3)?;
    cluster.heal();
    cluster.run(LIMIT)?;
    assert_eq!(cluster.world().state(&1).unwrap().leader(), Some(&2));
    cluster.isolate(&2);
    cluster.run(LIMIT)
}

#[test]
fn a_tie_breaker_that_is_cut_off_leaves_the_failover_to_the_standby() -> Result<(), Failure> {
    for seed in seeds(4) {
        let mut cluster = idle_nodes(3, 5).build(seed)?;
        let leader = cluster.settle(LIMIT)?;
        cluster.run(ms(300))?;
        cluster.disconnect(&1, &4);
        cluster.disconnect(&1, &5);
        cluster.run(ms(2_000))?;
        let before = term(&cluster, 2);
        cluster.lose_power(&leader)?;
        cluster.run(ms(2_000))?;
        assert_eq!(role(&cluster, 9 - leader), NodeType::Leader);
        assert_eq!(term(&cluster, 2), before + 1);
    }
    Ok(())
}

#[test]
fn a_tie_breaker_campaigns_only_while_it_hears_a_node_that_needs_its_log() -> Result<(), Failure> {
    for seed in seeds(4) {
        let mut cluster = idle_nodes(3, 5).build(seed)?;
        let standby = lose_replicas(&mut cluster, 4..=5)?[0];
        cluster.crash(&2)?;
        cluster.crash(&3)?;
        cluster.run(ms(2_000))?;
        assert_eq!(role(&cluster, 1), NodeType::Follower);
        cluster.start(&standby)?;
        cluster.run(ms(1_000))?;
        let has_given_up = |it: &World<_>| it.state(&1).unwrap().node_type() != NodeType::Candidate;
        assert_eq!(cluster.run_until(ms(2_000), has_given_up)?, None);

        cluster.disconnect(&1, &standby);
        cluster.run(ms(1_000))?;
        assert_eq!(role(&cluster, 1), NodeType::Follower);
    }
    Ok(())
}

#[test]
fn a_tie_breaker_that_has_waited_stands_in_as_soon_as_a_standby_asks() -> Result<(), Failure> {
    for seed in seeds(8) {
        let mut cluster = idle_nodes(3, 5).build(seed)?;
        let standby = lose_replicas(&mut cluster, 4..=5)?[0];
        cluster.run(ms(2_000 + 20 * (seed % 8)))?;
        cluster.start(&standby)?;
        let before = term(&cluster, 1);
        let asks = |it: &World<_>| it.state(&standby).unwrap().node_type() == NodeType::Candidate;
        let is_elected = |it: &World<_>| it.state(&1).unwrap().term() > before;
        cluster.run_until(LIMIT, |it| asks(it) || is_elected(it))?;
        // The standby gives way after one heartbeat interval of 40 ms, whereas a turn lasts 150 ms.
        assert!(cluster.run_until(ms(100), is_elected)?.is_some());
    }
    Ok(())
}

#[test]
fn only_up_to_three_voters_elect_a_stand_in_that_nobody_needs() -> Result<(), Failure> {
    for seed in seeds(4) {
        for (size, elections) in [(3, 1), (4, 0)] {
            let mut cluster = idle_nodes(size - 1, size).build(seed)?;
            lose_replicas(&mut cluster, size..=size)?;
            let before = term(&cluster, 1);
            // The two turns that a tie-breaker skips last at least 150 ms each.
            cluster.run(ms(290))?;
            assert_eq!(term(&cluster, 1), before);
            cluster.run(ms(2_000))?;
            assert_eq!(term(&cluster, 1), before + elections);
        }
    }
    Ok(())
}

#[test]
fn a_stand_in_restores_the_only_replica_after_it_has_lost_its_disk() -> Result<(), Failure> {
    for seed in seeds(4) {
        for size in [3, 5] {
            let mut cluster = nodes(size - 1, size).build(seed)?;
            lose_replicas(&mut cluster, size..=size)?;
            cluster.wipe(&size)?;
            cluster.start(&size)?;
            assert_eq!(cluster.settle(LIMIT)?, size);
        }
    }
    Ok(())
}

/// A known limit: a tie-breaker with an empty log never stands in.
#[test]
fn no_stand_in_restores_a_disk_that_was_lost_before_the_first_entry() -> Result<(), Failure> {
    let mut cluster = idle_nodes(2, 3).build(0)?;
    // Entries wait for this slow link, but election messages do not.
    cluster.set_conditions(Conditions::good().bandwidth(100));
    let is_led = |it: &World<LogNode<u64>>| it.lease_holders().next().is_some();
    cluster.run_until(LIMIT, is_led)?;
    cluster.isolate(&3);
    cluster.wipe(&3)?;
    cluster.run(ms(300))?;
    cluster.recover()?;
    for id in [1, 2] {
        assert_eq!(cluster.world().node(&id).unwrap().raft().last().index, 0);
    }
    assert_eq!(cluster.run_until(LIMIT, is_led)?, None);
    Ok(())
}

/// The standby never campaigns, and the tie-breakers have not heard that it has lost its vote.
#[test]
fn a_stand_in_restores_the_vote_of_a_standby_that_has_a_log() -> Result<(), Failure> {
    for seed in seeds(8) {
        let mut cluster = idle_nodes(3, 5).build(seed)?;
        let leader = cluster.settle(LIMIT)?;
        let standby = 9 - leader;
        cluster.run(ms(300))?;
        cluster.wipe(&standby)?;
        cluster.start(&standby)?;
        let follows = |it: &NodeState<u64>| it.leader() == Some(&leader);
        cluster.run_until(LIMIT, |it| it.state(&standby).is_some_and(follows))?;
        (1..=3).for_each(|id| cluster.cut(&leader, &id));
        let has_log = |it: &World<LogNode<u64>>| it.node(&standby).unwrap().raft().last().index > 0;
        assert!(cluster.run_until(LIMIT, has_log)?.is_some());
        cluster.crash(&leader)?;
        assert_eq!(role(&cluster, standby), NodeType::Learner);
        assert_eq!(voters(&cluster, 1), [1, 2, 3, 4, 5]);
        assert_eq!(cluster.settle(LIMIT)?, standby);
    }
    Ok(())
}

#[test]
fn a_stand_in_replaces_the_only_replica_on_request() -> Result<(), Failure> {
    for seed in seeds(4) {
        let mut cluster = nodes(3, 4).joiners([5]).build(seed)?;
        lose_replicas(&mut cluster, 4..=4)?;
        cluster.run(ms(2_000))?;
        set_nodes(&mut cluster, 1 + seed % 3, &[1, 2, 3, 5])?;
        assert_eq!(cluster.settle(LIMIT)?, 5);
        cluster.run(ms(1_000))?;
        assert_eq!(voters(&cluster, 5), [1, 2, 3, 5]);
    }
    Ok(())
}

#[test]
fn a_stand_in_keeps_a_silent_voter_until_its_replacement_votes() -> Result<(), Failure> {
    for seed in seeds(4) {
        for (old, new) in [(3, 4), (4, 5)] {
            let target = Vec::from_iter((1..old).chain([new]));
            let mut cluster = nodes(old - 1, old).joiners([new]).build(seed)?;
            cluster.crash(&new)?;
            cluster.settle(LIMIT)?;
            set_nodes(&mut cluster, old, &target)?;
            cluster.crash(&old)?;
            cluster.run(ms(2_000))?;
            assert_eq!(voters(&cluster, 1), Vec::from_iter(1..=old));
            cluster.start(&old)?;
            assert_eq!(cluster.settle(LIMIT)?, old);

            cluster.crash(&old)?;
            cluster.start(&new)?;
            assert_eq!(cluster.settle(LIMIT)?, new);
            cluster.run(ms(1_000))?;
            assert_eq!(voters(&cluster, new), target);
        }
    }
    Ok(())
}

/// A learner never campaigns, so the tie-breakers have nobody to refuse.
#[test]
fn a_tie_breaker_tells_a_learner_of_the_promotion_that_it_has_missed() -> Result<(), Failure> {
    for seed in seeds(4) {
        let mut cluster = idle_nodes(3, 4).joiners([5]).build(seed)?;
        cluster.settle(LIMIT)?;
        let request = Command::SetNodes(vec![1, 2, 3, 4, 5]);
        cluster.ask(&4, LogInput::Command(request))?;
        cluster.run_until(LIMIT, |it| it.state(&4).unwrap().voters().contains(&5))?;
        cluster.crash(&5)?;
        cluster.run(ms(300))?;
        cluster.crash(&4)?;
        cluster.run(ms(2_000))?;
        cluster.start(&5)?;
        assert_eq!(role(&cluster, 5), NodeType::Learner);
        assert_eq!(cluster.settle(LIMIT)?, 5);
    }
    Ok(())
}

#[test]
fn a_tie_breaker_that_was_removed_while_it_was_down_learns_of_it() -> Result<(), Failure> {
    for seed in seeds(4) {
        let mut cluster = idle_nodes(3, 5).build(seed)?;
        let leader = cluster.settle(LIMIT)?;
        cluster.run(ms(300))?;
        cluster.crash(&1)?;
        set_nodes(&mut cluster, leader, &[2, 3, 4, 5])?;
        cluster.run(ms(2_000))?;
        cluster.start(&1)?;
        assert_eq!(voters(&cluster, 1), [1, 2, 3, 4, 5]);
        cluster.run(ms(2_000))?;
        assert_eq!(voters(&cluster, 1), [2, 3, 4, 5]);
    }
    Ok(())
}
