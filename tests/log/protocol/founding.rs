//! An empty cluster is founded only with a permission, and one permission is enough.

use std::time::Duration;

use streamraft::raft::LogLimits;
use streamraft::sim::{Boot, Cluster, LogNode};
use support::seeds::seeds;

use crate::ms;

fn cluster(size: u64, permitted: Option<u64>, seed: u64) -> Cluster<LogNode<u64>> {
    let start = move |boot: &Boot<'_, LogNode<u64>>| {
        let mut node = LogNode::new(boot, LogLimits::default())?;
        node.permit_founding(Some(*node.raft().election().node_id()) == permitted);
        Ok::<_, Box<dyn std::error::Error + Send + Sync>>(node)
    };
    Cluster::of(1..=size, start).build(seed).unwrap()
}

#[test]
fn without_a_permission_no_term_begins() {
    for (seed, size) in seeds(3).zip([1, 3, 5].into_iter().cycle()) {
        let mut cluster = cluster(size, None, seed);
        cluster.run(ms(10_000)).unwrap();
        for id in 1..=size {
            assert_eq!(cluster.world().state(&id).unwrap().term(), 0, "seed {seed}");
        }
    }
}

#[test]
fn the_only_node_with_a_permission_founds_the_cluster_whenever_it_starts() {
    for seed in seeds(20) {
        let (size, founder) = (3 + seed % 2 * 2, 1 + seed % 3);
        let mut cluster = cluster(size, Some(founder), seed);
        cluster.crash(&founder).unwrap();
        cluster.run(ms(seed % 20 * 170)).unwrap();
        cluster.start(&founder).unwrap();
        assert_eq!(cluster.settle(Duration::from_secs(10)).unwrap(), founder);
        // Nodes with a log need no permission.
        cluster.run(ms(1_000)).unwrap();
        cluster.crash(&founder).unwrap();
        assert_ne!(cluster.settle(Duration::from_secs(10)).unwrap(), founder);
    }
}
