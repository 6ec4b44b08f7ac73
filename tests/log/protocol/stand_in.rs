//! A voter that may not lead, here called a tie-breaker, passes on its log if no other voter can be elected.

use std::ops::RangeInclusive;
use std::time::Duration;

use streamraft::Command;
use streamraft::sim::{Builder, Cluster, Event, Failure, Invariant, LogInput, LogNode, World};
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

/// The tie-breakers have the lowest ids, so they are the first in line to campaign.
pub(super) fn nodes(tie_breakers: u64, size: u64) -> Builder<LogNode<u64>> {
    Cluster::logs(1..=size)
        .config(move |config| {
            let can_lead = *config.node_id() > tie_breakers;
            config.can_lead(can_lead)
        })
        .invariant(move || NeverLead(tie_breakers))
}

fn term(cluster: &Logs, id: u64) -> u64 {
    cluster.world().state(&id).unwrap().term()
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
