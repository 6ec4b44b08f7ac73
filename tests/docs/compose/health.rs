use std::time::Duration;
use streamraft::{Command, Error, NodeHandle};
use tokio::time::{self, MissedTickBehavior, timeout};

async fn report_health(node: NodeHandle, check: impl AsyncFn() -> bool) {
    let mut ticks = time::interval(Duration::from_secs(1));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut is_fit = false; // until the first check has passed
    while node.send(Command::SetFit(is_fit)).await != Err(Error::Stopped) {
        ticks.tick().await;
        is_fit = timeout(Duration::from_secs(3), check()).await == Ok(true);
    }
}
// end of the snippet

use futures::{StreamExt, future};
use std::sync::atomic::{AtomicBool, Ordering};
use streamraft::transport::{Adapter, MemoryNetwork};
use streamraft::{Config, Leadership, TinyRaft};

/// The settings of one of three nodes. The cluster prefers `c` as its leader.
fn config(name: &str) -> Config {
    let config = Config::new(name, ["a", "b", "c"]).unwrap();
    config.leader_priority(u64::from(name == "c"))
}

/// Spawns a node, which starts to run when the test next waits.
fn start(network: &MemoryNetwork, config: Config) -> (Leadership, NodeHandle) {
    let node = TinyRaft::new(config).unwrap();
    let (view, transport) = (node.leadership(), network.connect(node.node_id().clone()));
    let node = node.stop_on(future::pending::<()>());
    let handle = node.handle();
    let (to_peers, from_peers) = Adapter::new(&node, transport).split();
    let (to_node, from_node) = node.split();
    tokio::spawn(from_node.forward(to_peers));
    tokio::spawn(from_peers.forward(to_node));
    (view, handle)
}

async fn leads_within(seconds: u64, node: &Leadership) -> bool {
    let elected = timeout(Duration::from_secs(seconds), node.elected());
    elected.await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn a_hanging_check_moves_the_leadership_until_a_later_check_passes() {
    static HANGS: AtomicBool = AtomicBool::new(false);
    let network = MemoryNetwork::new();
    let [(a, _), (b, _), (c, handle)] = ["a", "b", "c"].map(|name| start(&network, config(name)));
    let check = async || !HANGS.load(Ordering::Relaxed) || future::pending().await;
    tokio::spawn(report_health(handle, check));
    time::sleep(Duration::from_secs(60)).await;
    assert!(c.is_leader());

    HANGS.store(true, Ordering::Relaxed);
    time::sleep(Duration::from_secs(10)).await;
    assert!(a.is_leader() || b.is_leader());

    HANGS.store(false, Ordering::Relaxed);
    assert!(leads_within(60, &c).await, "no later check has run");
}

#[tokio::test(start_paused = true)]
async fn the_reports_end_with_the_node_even_if_the_check_hangs() {
    let (_, handle) = start(&MemoryNetwork::new(), config("a"));
    let reports = tokio::spawn(report_health(handle.clone(), future::pending));
    time::sleep(Duration::from_secs(10)).await;
    assert!(!reports.is_finished());

    handle.send(Command::Stop).await.unwrap();
    assert!(timeout(Duration::from_secs(10), reports).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_node_does_not_get_the_job_before_its_first_check_has_passed() {
    let network = MemoryNetwork::new();
    let warm_up = |name: &str, duration: Duration| {
        let (view, handle) = start(&network, config(name));
        let check = move || futures::FutureExt::map(time::sleep(duration), |()| true);
        tokio::spawn(report_health(handle, check));
        view
    };
    let healthy = ["a", "b"].map(|name| warm_up(name, Duration::ZERO));
    time::sleep(Duration::from_secs(10)).await;
    assert!(healthy.iter().any(Leadership::is_leader));

    let preferred = warm_up("c", Duration::from_millis(2_900));
    let early = timeout(Duration::from_millis(2_800), preferred.elected()).await;
    assert!(early.is_err(), "its first check is still running");
    assert!(leads_within(60, &preferred).await);
}

/// An unfit node can win the first election, as the page of limits says, but it does not stay.
#[tokio::test(start_paused = true)]
async fn the_only_fit_node_soon_leads_if_all_nodes_start_together() {
    for seed in 0..20 {
        let network = MemoryNetwork::new();
        let [_, fit, _] = ["a", "b", "c"].map(|name| {
            let (view, handle) = start(&network, config(name).seed(seed));
            tokio::spawn(report_health(handle, move || future::ready(name == "b")));
            view
        });
        assert!(leads_within(5, &fit).await, "seed {seed}");
    }
}
