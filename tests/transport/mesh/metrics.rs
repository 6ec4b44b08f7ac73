//! The metrics of a bare node and its mesh.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::future::pending;
use std::io;

use metrics::set_default_local_recorder;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use streamraft::store::VoteStore;
use streamraft::transport::{Adapter, MemoryNetwork};
use streamraft::{HardState, Replica, ReplicaConfig};
use support::clock::ignore_stalls;
use support::folder::Folder;
use support::until_async;

use crate::mesh::certs::Ca;
use crate::mesh::net::*;
use crate::mesh::tls::secure;

const SECOND: Duration = Duration::from_secs(1);

struct Exporter(PrometheusHandle);

/// Records the metrics of this thread until the guard is dropped.
fn record() -> (Exporter, impl Sized) {
    let recorder = Box::leak(Box::new(PrometheusBuilder::new().build_recorder()));
    (
        Exporter(recorder.handle()),
        set_default_local_recorder(recorder),
    )
}

impl Exporter {
    /// The sum of the series that begin with `streamraft_` and this text. `None`: there are none.
    fn sum(&self, beginning: &str) -> Option<f64> {
        let (text, beginning) = (self.0.render(), format!("streamraft_{beginning}"));
        let lines = text.lines().filter(|it| it.starts_with(&beginning));
        let values = lines.map(|it| it.rsplit(' ').next().unwrap().parse().unwrap());
        values.reduce(|a, b| a + b)
    }

    /// The names and labels of all series.
    fn series(&self) -> BTreeSet<String> {
        let text = self.0.render();
        let series = text.lines().filter_map(|it| it.split_once("} "));
        series.map(|(it, _)| it.to_owned()).collect()
    }

    async fn wait_for(&self, sums: &[(&str, f64)]) {
        let is_right = |(name, sum): &(&str, f64)| self.sum(name) == Some(*sum);
        let check = async || {
            sums.iter()
                .all(is_right)
                .then_some(())
                .ok_or(self.0.render())
        };
        until_async(PATIENCE, check).await;
    }
}

/// One node of the cluster, with its id as its label.
fn node(id: u64, of: u64) -> TinyRaft<u64> {
    let config = Config::with_id(id, 1..=of).unwrap().cluster(CLUSTER);
    TinyRaft::new(config)
        .unwrap()
        .report_metrics(id.to_string())
}

/// Polls the stream for this long, but only when it asks for it.
async fn poll_for(time: Duration, stream: &mut (impl Stream + Unpin)) {
    tokio::select! {
        biased;
        () = tokio::time::sleep(time) => {}
        _ = stream.count() => {}
    }
}

async fn with_forward(node: TinyRaft<u64>, mesh: Mesh<u64>) {
    let node = node.stop_on(pending::<()>());
    let (to_peers, from_peers) = Adapter::new(&node, mesh).split();
    let (to_node, from_node) = node.split();
    tokio::try_join!(from_node.forward(to_peers), from_peers.forward(to_node)).unwrap();
}

async fn with_select(node: TinyRaft<u64>, mesh: Mesh<u64>) {
    let mut node = node.stop_on(pending::<()>());
    let mut peers = Adapter::new(&node, mesh);
    loop {
        tokio::select! {
            Some(Ok(item)) = node.next() => peers.send(item).await.unwrap(),
            Some(Ok(input)) = peers.next() => node.send(input).await.unwrap(),
        }
    }
}

async fn with_over(node: TinyRaft<u64>, mesh: Mesh<u64>) {
    node.over(mesh).run(pending::<()>()).await.unwrap();
}

/// Drops the leader of three nodes, and then its successor.
async fn lose_two_leaders<F>(drive: fn(TinyRaft<u64>, Mesh<u64>) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    ignore_stalls();
    let (exporter, _guard) = record();
    let runtime = tokio::runtime::Handle::current().metrics();
    let tasks_before = runtime.num_alive_tasks();
    let net = Net::of((1..=3).map(|id| builder(id).report_metrics(id.to_string())));
    let start = |site: Site| tokio::spawn(drive(node(site.id(), 3), site.mesh));
    let tasks: Vec<_> = net.0.into_iter().map(start).collect();
    for (alive, connections) in [(3, 6.0), (2, 2.0)] {
        let sums = [("is_leader", 1.0), ("connected_peers", connections)];
        exporter.wait_for(&sums).await;
        assert_eq!(runtime.num_alive_tasks(), tasks_before + alive);
        assert_eq!(exporter.sum("voters"), Some(9.0));
        let leads = |id| exporter.sum(&format!("is_leader{{service=\"{id}\"")) == Some(1.0);
        tasks[(1..=3).position(leads).unwrap()].abort();
    }
    let sums = ["is_leader", "lease_seconds", "connected_peers"].map(|it| (it, 0.0));
    exporter.wait_for(&sums).await;
    assert!(exporter.sum("leader_changes_total") >= Some(2.0));
    assert!(exporter.sum("heartbeat_seconds_count") >= Some(2.0));
}

#[tokio::test]
async fn the_gauges_follow_two_crashes_under_forward() {
    lose_two_leaders(with_forward).await;
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn the_gauges_follow_two_crashes_under_select() {
    lose_two_leaders(with_select).await;
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn the_gauges_follow_two_crashes_under_over() {
    lose_two_leaders(with_over).await;
}

/// The series that this program reports. It must be the only voter.
async fn series_of(program: impl Future) -> BTreeSet<String> {
    let (exporter, _guard) = record();
    tokio::select! {
        _ = program => panic!("it has ended"),
        () = exporter.wait_for(&[("is_leader", 1.0), ("connected_peers", 0.0)]) => exporter.series(),
    }
}

#[tokio::test]
async fn a_node_and_its_mesh_have_the_names_and_labels_of_a_replica() {
    let folder = Folder::new();
    let config = ReplicaConfig::new("1", ["a=127.0.0.1:1"], &*folder);
    let replica = Replica::new(config.id("a").listen("127.0.0.1:0")).unwrap();
    let of_replica = series_of(replica.run(pending::<()>(), pending::<()>())).await;
    let mesh = builder(1).report_metrics("1").build().unwrap();
    let mut series = series_of(with_over(node(1, 1), mesh)).await;
    series.insert("streamraft_outage_remaining_seconds{service=\"1\"".to_owned());
    series.insert("streamraft_states_held{service=\"1\"".to_owned());
    assert_eq!(series, of_replica);
    let released = "is_leader lease_seconds term voters promise_seconds leader_changes_total leaderless_seconds heartbeat_seconds \
        jobs_returned job_failures_total connected_peers refused_connections_total dropped_messages_total";
    for name in released.split(' ') {
        let name = format!("streamraft_{name}{{service=\"1\"");
        assert!(series.iter().any(|it| it.starts_with(&name)), "{name}");
    }
    assert_eq!(
        series.iter().filter(|it| it.contains("reason=")).count(),
        12
    );
}

#[tokio::test]
async fn the_guide_lists_every_alert_and_says_rightly_which_apply_to_a_node() {
    let mesh = secure(1, Ca::new().tls(1)).report_metrics("mesh");
    let series = series_of(with_over(node(1, 1), mesh.build().unwrap())).await;
    let read = |file| std::fs::read_to_string(support::root().join(file)).unwrap();
    let (guide, reference) = (read("src/reference/alerts.md"), read("src/replica.md"));
    let mut rows = guide.lines().filter(|it| it.starts_with("| `Streamraft"));
    for rule in read("examples/service/alerts.yml")
        .split("- alert: ")
        .skip(1)
    {
        let mut words = rule.split(|it: char| !it.is_alphanumeric() && it != '_');
        let (alert, mut applies) = (words.next().unwrap(), "yes");
        for metric in words.filter(|it| it.starts_with("streamraft_")) {
            assert!(reference.contains(&format!("`{metric}`")), "{metric}");
            match series.iter().find(|it| it.starts_with(metric)) {
                None => applies = "no",
                Some(it) if it.contains("mesh") => applies = "with a `Mesh`",
                Some(_) => {}
            }
        }
        let row = rows.next().expect(alert);
        let is_right = row.contains(alert) && row.ends_with(&format!("| {applies} |"));
        assert!(is_right, "{alert}, {applies}: {row}");
    }
    assert_eq!(rows.next(), None);
}

#[tokio::test(start_paused = true)]
async fn a_node_and_its_jobs_report_only_after_opting_in() {
    for opts_in in [false, true] {
        let (exporter, _guard) = record();
        let mut node = TinyRaft::new(Config::with_id(1, [1]).unwrap()).unwrap();
        let mut has_failed = false;
        let job = node.leadership().try_each(async move |_| {
            let is_retry = std::mem::replace(&mut has_failed, true);
            is_retry.then_some(()).ok_or("a bad order".into())
        });
        if opts_in {
            node = node.report_metrics("1").report_metrics("ignored");
        }
        let running = futures::future::join(job, with_over(node, builder(1).build().unwrap()));
        let mut running = Box::pin(running.into_stream());
        poll_for(30 * SECOND, &mut running).await;
        let errors = r#"job_failures_total{service="1",reason="error"}"#;
        for name in [errors, "jobs_returned", "is_leader{service=\"1\""] {
            assert_eq!(exporter.sum(name), opts_in.then_some(1.0), "{name}");
        }
        drop(running);
        assert_eq!(exporter.sum("jobs_returned"), opts_in.then_some(0.0));
        assert_eq!(exporter.sum("connected_peers"), None);
        assert_eq!(exporter.series().is_empty(), !opts_in);
    }
}

#[tokio::test(start_paused = true)]
async fn a_dropped_stream_of_terms_counts_as_a_returned_job_until_a_job_replaces_it() {
    let (exporter, _guard) = record();
    let mut node = node(1, 1);
    let view = node.leadership();
    let mut count = async || {
        poll_for(10 * SECOND, &mut node).await;
        exporter.sum("jobs_returned").unwrap()
    };
    let start = |name| tokio::spawn(view.named(name).each(async |mut it| it.ending().await));
    drop(view.named("orders").terms());
    assert_eq!(count().await, 1.0, "dropped before the election");
    drop(view.terms().next().await);
    assert_eq!(count().await, 2.0, "a wait that no job has followed");
    start("invoices");
    assert_eq!(count().await, 1.0);
    drop(view.terms().next().await);
    assert_eq!(count().await, 1.0, "a wait beside a running job");
    start("orders");
    assert_eq!(count().await, 0.0);
}

#[tokio::test(start_paused = true)]
async fn a_job_that_has_panicked_counts_as_returned_until_a_job_replaces_it() {
    let (exporter, _guard) = record();
    let mut node = node(1, 1);
    let view = node.leadership().named("orders");
    tokio::spawn(view.each(async |_| panic!("a bad order")));
    poll_for(10 * SECOND, &mut node).await;
    assert_eq!(exporter.sum("jobs_returned"), Some(1.0));
    tokio::spawn(view.each(async |mut it| it.ending().await));
    poll_for(10 * SECOND, &mut node).await;
    assert_eq!(exporter.sum("jobs_returned"), Some(0.0));
}

/// A node that waits to be added and a mesh without peers have no timers of their own.
#[tokio::test(start_paused = true)]
async fn an_idle_node_and_an_idle_mesh_set_their_gauges_every_second() {
    let joining = TinyRaft::new(Config::join(1_u64)).unwrap();
    let mesh = builder(1).report_metrics("mesh").build().unwrap();
    tokio::spawn(joining.report_metrics("joining").count());
    tokio::spawn(node(1, 1).count());
    tokio::spawn(mesh.count());
    tokio::time::sleep(100 * SECOND).await;
    for _ in 0..5 {
        let (exporter, _guard) = record();
        tokio::time::sleep(SECOND.mul_f64(1.1)).await;
        assert_eq!(exporter.sum("is_leader{service=\"joining"), Some(0.0));
        assert_eq!(exporter.sum("is_leader"), Some(1.0));
        assert_eq!(exporter.sum("connected_peers"), Some(0.0));
    }
}

#[test]
fn a_node_that_waits_to_be_added_still_needs_no_runtime() {
    let node = TinyRaft::new(Config::join(1_u64)).unwrap();
    assert_eq!(node.report_metrics("1").count().now_or_never(), None);
}

#[tokio::test(start_paused = true)]
async fn a_stopped_or_dropped_node_does_not_lead_and_leaves_the_label_to_its_replacement() {
    let (exporter, _guard) = record();
    let (mut old, mut new) = (node(1, 1), node(1, 1));
    poll_for(SECOND / 10, &mut old).await;
    assert_eq!(exporter.sum("is_leader"), Some(1.0));
    old.stop();
    old.by_ref().count().await;
    assert_eq!(exporter.sum("is_leader"), Some(0.0));
    poll_for(2 * SECOND, &mut new).await;
    old.stop();
    drop(old);
    assert_eq!(exporter.sum("is_leader"), Some(1.0));
    drop(new);
    assert_eq!(exporter.sum("is_leader"), Some(0.0));
}

#[tokio::test]
async fn a_closed_mesh_has_no_peers() {
    let (exporter, _guard) = record();
    let mut net = Net::of([builder(1).report_metrics("1"), builder(2)]);
    net.0[0].send(9, 0);
    let sums = [("connected_peers", 1.0), ("dropped_messages_total", 1.0)];
    net.during("a report", exporter.wait_for(&sums)).await;
    net.0[0].mesh.close().await.unwrap();
    assert_eq!(exporter.sum("connected_peers"), Some(0.0));
}

/// The answer to every save.
type Answer = Poll<Result<(), io::ErrorKind>>;

struct Disk<'a>(&'a Cell<Answer>);

impl VoteStore<u64> for Disk<'_> {
    type Error = io::ErrorKind;

    fn poll_save(self: Pin<&mut Self>, _: &mut Context<'_>, _: &HardState<u64>) -> Answer {
        self.0.get()
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_does_not_lead_before_its_vote_is_saved_or_after_its_store_has_failed() {
    let (exporter, _guard) = record();
    let answer = Cell::new(Poll::Pending);
    let mut node = node(1, 1).durable(Disk(&answer));
    // Lets one save at a time succeed, until the one that records the election hangs.
    for _ in 0..10 {
        poll_for(5 * SECOND, &mut node).await;
        if node.get_ref().is_leader() {
            break;
        }
        answer.set(Poll::Ready(Ok(())));
        node.next().await;
        answer.set(Poll::Pending);
    }
    assert!(node.get_ref().is_leader() && !node.is_leader());
    assert_eq!(exporter.sum("is_leader"), Some(0.0));
    answer.set(Poll::Ready(Ok(())));
    poll_for(5 * SECOND, &mut node).await;
    assert_eq!(exporter.sum("is_leader"), Some(1.0));
    answer.set(Poll::Ready(Err(io::ErrorKind::StorageFull)));
    node.get_mut().set_nodes([1, 2]).unwrap();
    timeout(PATIENCE, node.by_ref().count()).await.unwrap();
    assert_eq!(exporter.sum("is_leader"), Some(0.0));
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_disk_hangs_does_not_show_beside_its_successor() {
    let (exporter, _guard) = record();
    let network = MemoryNetwork::new();
    let answers = [(); 3].map(|()| Cell::new(Poll::Ready(Ok(()))));
    let start = |(id, answer)| node(id, 3).durable(Disk(answer)).over(network.connect(id));
    let mut nodes = futures::stream::select_all((1..).zip(&answers).map(start));
    poll_for(10 * SECOND, &mut nodes).await;
    let leader = nodes.iter_mut().find(|it| it.get_ref().is_leader());
    let leader = leader.unwrap().get_mut().get_mut();
    let id = *leader.node_id();
    answers[id as usize - 1].set(Poll::Pending);
    leader.set_nodes(1..=4).unwrap();
    poll_for(10 * SECOND, &mut nodes).await;
    let own = exporter.sum(&format!("is_leader{{service=\"{id}\""));
    assert_eq!((own, exporter.sum("is_leader")), (Some(0.0), Some(1.0)));
}
