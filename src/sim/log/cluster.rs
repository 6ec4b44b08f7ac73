//! Clusters that test the replicated log itself.

use super::{LogInput, LogNode};
use crate::raft::LogLimits;
use crate::sim::builder::Builder;
use crate::sim::cluster::Cluster;
use crate::sim::election::{last_voters, random_command};
use crate::sim::protocol::Boot;
use crate::sim::rng::{Purpose, Rng};
use crate::sim::timing::Timing;
use crate::types::id::Id;

/// Limits so small that runs reach all of them. They differ at every start.
fn small_limits(seed: u64) -> LogLimits {
    let mut rng = Rng::of(seed, Purpose::LogLimits, [0, 0]);
    let mut one_of = |of: &[u64]| rng.pick(of).copied().unwrap_or_default();
    let message = usize::try_from(one_of(&[40, 200, 1_000])).unwrap_or(40);
    let (window, uncommitted) = (one_of(&[60, 300, 1_000]), one_of(&[300, 3_000]));
    LogLimits::default()
        .message(message)
        .window(window)
        .uncommitted(uncommitted.max(window))
        .cache(one_of(&[0, 100, 10_000]))
        .trailing(one_of(&[0, 60, 3_000]))
}

fn random_input<I: Id>(rng: &mut Rng, ids: &[I]) -> Option<LogInput<I>> {
    Some(match rng.up_to(11) {
        0..=4 => LogInput::ProposeMany(rng.up_to(999), rng.up_to(9)),
        5 => LogInput::Read,
        6 | 7 => LogInput::Compact,
        8 | 9 => LogInput::DiskSize(*rng.pick(&[0, 300, 1_000, 10_000])?),
        _ => LogInput::Command(random_command(rng, ids)?),
    })
}

impl<I: Id> Cluster<LogNode<I>> {
    /// Returns a builder for a cluster with a replicated log, random clients and small [`LogLimits`].
    ///
    /// Random runs also propose, read, take snapshots, fill disks, transfer leadership, resign, and change priorities and voters.
    pub fn logs(voters: impl IntoIterator<Item = I>) -> Builder<LogNode<I>> {
        let start = |boot: &Boot<'_, LogNode<I>>| {
            let mut rng = Rng::of(boot.seed, Purpose::LogClients, [0, 0]);
            let mut one_of = |of: &[u16]| rng.pick(of).copied().unwrap_or_default();
            let proposals = one_of(&[0, 30, 300, 1_000]);
            let (reads, snapshots) = (one_of(&[0, 20, 100]), one_of(&[0, 10, 50]));
            let node = LogNode::new(boot, small_limits(boot.seed));
            node.map(|node| node.with_clients([proposals, reads, snapshots]))
        };
        Self::of(voters, start)
            .slow_hosts(Timing::leaves_slow_hosts)
            .inputs(random_input)
            .last_inputs(|rng, ids| Some(LogInput::All(last_voters(rng, ids)?, 1_000)))
    }
}
