//! A host that degrades: the leader's stalls keep getting longer, so that each one extends the lease in time for the next.

use std::rc::Rc;
use std::time::Duration;

use super::steps::{Step, Steps};
use crate::sim::builder::Builder;
use crate::sim::cluster::Cluster;
use crate::sim::failure::Failure;
use crate::sim::invariant::is_settled;
use crate::sim::invariant::slow_host_left::{LONG_STALL_PERCENT, MAX_LONG_STALLS};
use crate::sim::protocol::Protocol;
use crate::sim::rng::{Purpose, Rng};

/// The first stall extends the lease without expiring it.
const FIRST_STALL_PERCENT: u32 = 65;

/// Durations are percentages of the leader's lease before its first stall.
#[derive(Clone, Copy)]
struct SlowHost {
    longest_stall: u32,
    gap: u32,
    long_stalls: u32,
    /// Earlier faults can justify that a leader stays: it may have tried a handover already, or distrust its successors. So the work must
    /// move only in a cluster that has just restarted. Otherwise the stalls meet whatever faults there are.
    restarts_cluster: bool,
}

/// Adds a degrading host to one run in four. It has a generator of its own, so that a seed's other steps do not depend on it.
pub(super) fn insert<P: Protocol>(builder: &Builder<P>, seed: u64, steps: &mut Steps<P>) {
    let mut rng = Rng::of(seed, Purpose::SlowHost, [0, 0]);
    let applies = builder.faults.pauses && (builder.leaves_slow_hosts)(&builder.timing());
    if !applies || steps.is_empty() || !rng.chance(250) {
        return;
    }
    let at = rng.below(steps.len() + 1);
    // Without crashes, a user's invariant may rely on state in memory.
    let restarts_cluster = rng.chance(700) && builder.faults.crashes;
    let mut one_of = |of: &[u32]| rng.pick(of).copied().unwrap_or_default();
    let host = SlowHost {
        longest_stall: one_of(&[LONG_STALL_PERCENT, 200, 300, 1_000]),
        gap: one_of(&[200, 400, 600]),
        // After a few stalls, the next faults can strike during the handover.
        long_stalls: if restarts_cluster {
            MAX_LONG_STALLS + 1
        } else {
            one_of(&[2, 3, 4, 6])
        },
        restarts_cluster,
    };
    let step = Step {
        after: Duration::ZERO,
        act: Rc::new(move |cluster: &mut Cluster<P>| host.degrade(cluster)),
    };
    steps.insert(at, step);
}

impl SlowHost {
    fn degrade<P: Protocol>(self, cluster: &mut Cluster<P>) -> Result<(), Failure> {
        if self.restarts_cluster {
            restart(cluster)?;
        }
        let holder = cluster.world().lease_holders().next();
        let holder = holder.and_then(|(id, state)| Some((id.clone(), state.lease_duration()?)));
        let Some((id, lease)) = holder else {
            return Ok(());
        };
        cluster.count_slow_host(&id);
        let (mut stall, mut long_stalls) = (FIRST_STALL_PERCENT, 0);
        while long_stalls < self.long_stalls {
            long_stalls += u32::from(stall >= LONG_STALL_PERCENT);
            cluster.set_slow_host(self.restarts_cluster.then(|| (id.clone(), long_stalls)));
            cluster.pause(&id, lease * stall / 100);
            cluster.run(lease * (stall + self.gap) / 100)?;
            stall = self.longest_stall.min(stall * 13 / 10);
        }
        cluster.set_slow_host(None);
        Ok(())
    }
}

/// Ends all faults, restarts all nodes, and waits until a leader knows its successors.
fn restart<P: Protocol>(cluster: &mut Cluster<P>) -> Result<(), Failure> {
    let timing = cluster.world().timing;
    cluster.recover()?;
    // A delayed heartbeat would pass an extended lease on to the new processes.
    cluster.run_until(timing.settling_limit(), |world| !world.calm_for().is_zero())?;
    let ids: Vec<_> = cluster
        .world()
        .running()
        .map(|(id, _)| id.clone())
        .collect();
    ids.iter().try_for_each(|id| cluster.restart(id))?;
    cluster.run_until(timing.settling_limit(), is_settled)?;
    cluster.run(timing.lease_duration * 8)
}
