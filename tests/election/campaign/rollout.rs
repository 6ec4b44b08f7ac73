//! Rolling updates in Kubernetes. A restarted pod has another address, and a name server answers with the old one until its cache
//! forgets it.

use std::fs;
use std::time::Duration;

use streamraft::sim::Failure;

use crate::cluster::{Failed, holder, ms, nodes};

/// How long a name server may answer with the old address.
const CACHED: Duration = Duration::from_secs(30);

/// How long a restarted pod takes to become ready.
const STARTING: Duration = Duration::from_secs(2);

const PODS: [u64; 3] = [0, 1, 2];

/// Restarts all pods as a `StatefulSet` does: the last one first, and the next one when the previous one is ready, which takes at
/// least `delay`. Returns the longest time without a leader.
fn roll_out(delay: Duration) -> Result<Duration, Failure> {
    let mut cluster = nodes(PODS).build(1)?;
    cluster.settle(ms(5_000))?;
    let mut restarted = [None; PODS.len()];
    let (mut longest, mut led_at) = (Duration::ZERO, cluster.world().now());
    for pod in PODS.into_iter().rev() {
        cluster.restart(&pod)?;
        restarted[pod as usize] = Some(cluster.world().now());
        let end = cluster.world().now() + STARTING.max(delay).max(CACHED * u32::from(pod == 0));
        while cluster.world().now() < end {
            let now = cluster.world().now();
            let is_known = |pod: u64| restarted[pod as usize].is_none_or(|at| now >= at + CACHED);
            cluster.heal();
            for (one, other) in [(0, 1), (0, 2), (1, 2)] {
                // The two pods dial each other. One that finds the other is enough.
                if !is_known(one) && !is_known(other) {
                    cluster.disconnect(&one, &other);
                }
            }
            cluster.run(ms(100))?;
            if holder(cluster.world()).is_some() {
                led_at = cluster.world().now();
            }
            longest = longest.max(cluster.world().now() - led_at);
        }
    }
    Ok(longest)
}

#[test]
fn a_rollout_of_the_stateful_set_outlasts_cached_addresses() -> Result<(), Failed> {
    let file = support::root().join("examples/service/statefulset.yaml");
    let manifest = fs::read_to_string(file).expect("a file");
    let mut lines = manifest.lines().map(str::trim);
    let seconds = lines.find_map(|line| line.strip_prefix("initialDelaySeconds: "));
    let seconds = seconds.and_then(|seconds| seconds.parse().ok());
    let delay = Duration::from_secs(seconds.expect("a number"));
    let [fast, slow] = [Duration::ZERO, delay].map(roll_out);
    let (fast, slow) = (fast?, slow?);
    println!("the longest time without a leader: {slow:?}, and without the delay {fast:?}");
    assert!(fast > CACHED / 2, "{fast:?}");
    assert!(slow < ms(3_000), "{slow:?}");
    Ok(())
}
