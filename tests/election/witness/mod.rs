//! Two replicas and a register that holds the third vote, on virtual time.

mod random;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures::{Sink, Stream, StreamExt};
use streamraft::groups::Groups;
use streamraft::raft::{LogLimits, MemoryLog, Raft};
use streamraft::store::MemoryStore;
use streamraft::{Config, Leadership, Message, Register, TinyRaft, Versioned, Witnessed};
use tokio::task::{JoinHandle, LocalSet};
use tokio::time::{Instant, sleep};

use crate::cluster::ms;

/// A row of a database, as a test sees it.
#[derive(Clone, Default)]
struct Row(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    value: Option<Versioned>,
    version: u64,
    latency: Duration,
    is_away: bool,
    /// Accepts any write from a version (`true`), or any that may only create the value.
    ignores: Option<bool>,
    written: Vec<Vec<u8>>,
    reads: u64,
    writes: u64,
}

impl Row {
    fn with<T>(&self, look: impl FnOnce(&mut State) -> T) -> T {
        look(&mut self.0.lock().unwrap())
    }

    /// Half of the time is the way there, the other half the way back.
    async fn act<T>(&self, act: impl FnOnce(&mut State) -> T) -> io::Result<T> {
        let latency = self.with(|state| state.latency);
        sleep(latency / 2).await;
        if self.with(|state| state.is_away) {
            sleep(latency / 2).await;
            return Err(io::Error::other("no connection"));
        }
        let done = self.with(act);
        sleep(latency / 2).await;
        Ok(done)
    }
}

impl Register for Row {
    type Error = io::Error;

    async fn read(&self) -> io::Result<Option<Versioned>> {
        self.act(|state| {
            state.reads += 1;
            state.value.clone()
        })
        .await
    }

    async fn swap(&self, before: Option<String>, value: Vec<u8>) -> io::Result<Option<String>> {
        self.act(|state| {
            state.writes += 1;
            let is_other = state.value.as_ref().map(|value| &value.version) != before.as_ref();
            if is_other && state.ignores != Some(before.is_some()) {
                return None;
            }
            state.version += 1;
            state.written.push(value.clone());
            let version = state.version.to_string();
            state.value = Some(Versioned {
                version: version.clone(),
                value,
            });
            Some(version)
        })
        .await
    }
}

type Letter = (u64, Message<u64>);

/// The network between the replicas.
#[derive(Clone, Default)]
struct Net {
    inboxes: Arc<Mutex<BTreeMap<u64, UnboundedSender<Letter>>>>,
    /// The replicas that are cut off.
    cut: Arc<Mutex<Vec<u64>>>,
}

struct Port {
    me: u64,
    net: Net,
    inbox: UnboundedReceiver<Letter>,
}

impl Stream for Port {
    type Item = Result<Letter, Infallible>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.inbox.poll_next_unpin(cx).map(|letter| letter.map(Ok))
    }
}

impl Sink<Letter> for Port {
    type Error = Infallible;

    fn poll_ready(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn start_send(self: Pin<&mut Self>, (to, message): Letter) -> Result<(), Infallible> {
        let cut = self.net.cut.lock().unwrap();
        if !cut.contains(&to)
            && !cut.contains(&self.me)
            && let Some(inbox) = self.net.inboxes.lock().unwrap().get(&to)
        {
            let _ = inbox.unbounded_send((self.me, message));
        }
        Ok(())
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }
}

const WITNESS: u64 = 9;

/// Two replicas and a witness, or three replicas, each in a task of its own.
struct Cluster {
    voters: Vec<u64>,
    row: Row,
    net: Net,
    disks: BTreeMap<u64, MemoryStore<u64>>,
    replicas: BTreeMap<u64, Replica>,
    lease: Duration,
    seed: u64,
}

struct Replica {
    task: JoinHandle<()>,
    leadership: Leadership<u64>,
}

impl Cluster {
    fn new(
        voters: impl IntoIterator<Item = u64>,
        latency: Duration,
        lease: Duration,
        seed: u64,
    ) -> Self {
        let mut cluster = Self {
            voters: voters.into_iter().collect(),
            row: Row::default(),
            net: Net::default(),
            disks: BTreeMap::new(),
            replicas: BTreeMap::new(),
            lease,
            seed,
        };
        cluster.row.with(|state| state.latency = latency);
        for id in cluster.replica_ids() {
            cluster.start(id);
        }
        cluster
    }

    fn pair(latency: Duration) -> Self {
        Self::new([1, 2, WITNESS], latency, ms(600), 0)
    }

    fn replica_ids(&self) -> Vec<u64> {
        let ids = self.voters.iter().copied();
        ids.filter(|id| *id != WITNESS).collect()
    }

    fn start(&mut self, me: u64) {
        let disk = self.disks.entry(me).or_default().clone();
        let config = Config::with_id(me, self.replica_ids()).unwrap();
        let config = config.seed(self.seed * 10 + me).lease_duration(self.lease);
        let config = config.election_timeout(self.lease.max(ms(1_000)));
        let config = if self.voters.contains(&WITNESS) {
            config.witness(WITNESS)
        } else {
            config
        };
        let config = config.restore(disk.saved()).first_term(1);
        let (outside, inbox) = unbounded();
        self.net.inboxes.lock().unwrap().insert(me, outside);
        let port = Port {
            me,
            net: self.net.clone(),
            inbox,
        };
        let port = Witnessed::new(port, &config, self.row.clone());
        let node = TinyRaft::new(config).unwrap();
        let leadership = node.leadership();
        let node = node.durable(disk).over(port);
        let task = tokio::task::spawn_local(node.for_each(async |state| drop(state.unwrap())));
        self.replicas.insert(me, Replica { task, leadership });
    }

    /// The node ends at once, and sends nothing more.
    async fn kill(&mut self, id: u64) {
        self.net.cut.lock().unwrap().push(id);
        let Replica { task, .. } = self.replicas.remove(&id).unwrap();
        task.abort();
        let _ = task.await;
        self.net.cut.lock().unwrap().clear();
    }

    fn leaders(&self) -> Vec<u64> {
        let replicas = self.replicas.iter();
        let leads = replicas.filter(|(_, replica)| replica.leadership.is_leader());
        leads.map(|(id, _)| *id).collect()
    }

    /// Lets this much time pass. Returns how long there was no leader.
    async fn watch(&self, time: Duration) -> Duration {
        let (end, mut without) = (Instant::now() + time, Duration::ZERO);
        while Instant::now() < end {
            sleep(ms(1)).await;
            let leaders = self.leaders();
            assert!(leaders.len() < 2, "two leaders");
            if leaders.is_empty() {
                without += ms(1);
            }
        }
        without
    }

    /// The leaders, with their terms.
    fn reigns(&self) -> Vec<(u64, u64)> {
        let leaders = self.leaders().into_iter();
        leaders
            .map(|id| (id, self.replicas[&id].leadership.state().term()))
            .collect()
    }

    /// Lets this much time pass in one step. The leader and its term must stay the same.
    async fn rest(&self, time: Duration) {
        let before = self.reigns();
        assert_eq!(before.len(), 1);
        sleep(time).await;
        assert_eq!(self.reigns(), before);
    }

    async fn leader(&self) -> (u64, Duration) {
        let began = Instant::now();
        while self.leaders().is_empty() {
            assert!(began.elapsed() < ms(60_000), "nobody leads");
            self.watch(ms(1)).await;
        }
        (self.leaders()[0], began.elapsed())
    }

    /// Waits until a leader has these voters.
    async fn has_voters(&self, voters: &[u64]) -> u64 {
        let began = Instant::now();
        loop {
            let (leader, _) = self.leader().await;
            let state = self.replicas[&leader].leadership.state();
            if state.voters() == voters {
                return leader;
            }
            assert!(
                began.elapsed() < ms(60_000),
                "the voters are {:?}",
                state.voters()
            );
            self.watch(ms(10)).await;
        }
    }

    /// One of the replicas sees within a minute that the register has lost its vote, and the witness gets it back.
    async fn gets_over_a_loss(&mut self) {
        self.leader().await;
        sleep(ms(61_000)).await;
        let leader = self.settled().await;
        self.kill(leader).await;
        assert_eq!(self.leader().await.0, 3 - leader);
        self.start(leader);
        self.settled().await;
    }

    /// Waits until the cluster is founded and the witness has its vote.
    async fn settled(&self) -> u64 {
        self.has_voters(&self.voters).await;
        sleep(ms(5_000)).await;
        self.leader().await.0
    }
}

fn run<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = { runtime }.enable_all().start_paused(true).build().unwrap();
    runtime.block_on(LocalSet::new().run_until(test))
}

/// How long there is no leader after the leader was killed.
fn takeover(voters: &[u64], latency: Duration, lease: Duration, seed: u64) -> Duration {
    run(async {
        let mut cluster = Cluster::new(voters.iter().copied(), latency, lease, seed);
        let leader = cluster.settled().await;
        cluster.kill(leader).await;
        cluster.leader().await.1
    })
}

#[test]
fn a_witness_delays_a_takeover_by_at_most_three_operations() {
    const RUNS: u32 = 6;
    for (latency, lease) in [(2, 600), (30, 600), (200, 1_000)] {
        let (latency, lease) = (ms(latency), ms(lease));
        let mean = |voters: &[u64]| {
            let times = (0..RUNS).map(|seed| takeover(voters, latency, lease, seed.into()));
            times.sum::<Duration>() / RUNS
        };
        let (pair, three) = (mean(&[1, 2, WITNESS]), mean(&[1, 2, 3]));
        println!(
            "evidence | takeover with a lease of {lease:?} | three nodes {three:?}, two and a register that answers in {latency:?} {pair:?}"
        );
        assert!(pair <= three + latency * 3 + ms(20));
    }
}

#[test]
fn either_replica_leads_alone_without_interruption() {
    for (latency, lease) in [(2, 600), (30, 600), (200, 1_000)] {
        run(async {
            let mut pair = Cluster::new([1, 2, WITNESS], ms(latency), ms(lease), 0);
            for _ in 0..2 {
                let leader = pair.settled().await;
                // The follower fails, and the leader keeps its lease.
                let follower = 3 - leader;
                pair.kill(follower).await;
                assert_eq!(pair.watch(ms(10_000)).await, Duration::ZERO, "{latency} ms");
                pair.start(follower);
                let leader = pair.settled().await;
                // The leader fails, and the follower takes over.
                pair.kill(leader).await;
                assert_eq!(pair.leader().await.0, 3 - leader);
                assert_eq!(pair.watch(ms(10_000)).await, Duration::ZERO, "{latency} ms");
                pair.start(leader);
            }
        });
    }
}

#[test]
fn an_idle_replica_reads_the_register_once_a_minute() {
    run(async {
        let pair = Cluster::pair(ms(5));
        pair.settled().await;
        // At its first look, a replica tells the witness that it has a vote.
        pair.rest(ms(61_000)).await;
        pair.row.with(|state| (state.reads, state.writes) = (0, 0));
        pair.rest(ms(600_000)).await;
        let (reads, writes) = pair.row.with(|state| (state.reads, state.writes));
        assert_eq!(writes, 0);
        assert!(
            (18..=22).contains(&reads),
            "{reads} reads by two nodes in ten minutes"
        );
    });
}

#[test]
fn two_replicas_can_lead_without_the_register_but_one_cannot() {
    run(async {
        let mut pair = Cluster::pair(ms(5));
        pair.settled().await;
        pair.row.with(|state| state.is_away = true);
        pair.rest(ms(600_000)).await;
        let leader = pair.leaders()[0];
        pair.kill(leader).await;
        assert_eq!(
            pair.watch(ms(20_000)).await,
            ms(20_000),
            "one of three votes"
        );
        pair.row.with(|state| state.is_away = false);
        let (next, took) = pair.leader().await;
        assert_eq!(next, 3 - leader);
        assert!(took < ms(3_000), "{took:?}");
    });
}

#[test]
fn a_register_unavailable_at_the_start_gets_its_vote_later() {
    run(async {
        let pair = Cluster::pair(ms(5));
        pair.row.with(|state| state.is_away = true);
        pair.has_voters(&[1, 2]).await;
        pair.rest(ms(100_000)).await;
        pair.row.with(|state| state.is_away = false);
        pair.settled().await;
    });
}

#[test]
fn a_deleted_or_restored_register_has_no_vote_until_both_replicas_run() {
    run(async {
        let mut pair = Cluster::pair(ms(5));
        let leader = pair.settled().await;
        let backup = pair.row.with(|state| state.value.clone());
        // The other replica relies on the witness, which is not in the backup.
        pair.kill(leader).await;
        pair.leader().await;
        pair.start(leader);
        pair.settled().await;
        assert_ne!(pair.row.with(|state| state.value.clone()), backup);
        for value in [backup, None] {
            pair.row.with(|state| state.value = value.clone());
            let leader = pair.leader().await.0;
            pair.kill(3 - leader).await;
            assert!(
                pair.watch(ms(20_000)).await > ms(18_000),
                "a vote without memory counted"
            );
            // No replica that has seen the loss is left.
            pair.kill(leader).await;
            for id in [1, 2] {
                pair.start(id);
            }
            pair.gets_over_a_loss().await;
            pair.row.with(|state| state.value = None);
            pair.gets_over_a_loss().await;
        }
    });
}

#[test]
fn a_cut_between_the_replicas_does_not_depose_the_leader() {
    run(async {
        let pair = Cluster::pair(ms(5));
        let leader = pair.settled().await;
        let before = pair.reigns();
        // The other replica has read the register before it was needed.
        pair.rest(ms(61_000)).await;
        // Both replicas reach the register all the time.
        pair.net.cut.lock().unwrap().push(3 - leader);
        assert_eq!(pair.watch(ms(10_000)).await, Duration::ZERO);
        pair.net.cut.lock().unwrap().clear();
        assert_eq!(pair.watch(ms(10_000)).await, Duration::ZERO);
        assert_eq!(pair.reigns(), before);
    });
}

#[test]
fn the_register_never_gets_the_same_value_twice() {
    run(async {
        let mut pair = Cluster::pair(ms(5));
        for _ in 0..5 {
            let leader = pair.settled().await;
            pair.kill(leader).await;
            pair.leader().await;
            pair.watch(ms(5_000)).await;
            pair.start(leader);
        }
        let written = pair.row.with(|state| state.written.clone());
        let different: BTreeSet<_> = written.iter().collect();
        assert!(written.len() > 20, "only {} writes", written.len());
        assert_eq!(different.len(), written.len());
    });
}

#[test]
fn a_register_that_ignores_a_condition_lets_no_replica_lead_alone() {
    for (ignores, rule) in [(true, "If-Match"), (false, "If-None-Match")] {
        run(async {
            let (log, _listening) = support::traces::listen(tracing::Level::ERROR);
            // An earlier release has given the witness its vote.
            let mut pair = Cluster::pair(ms(5));
            pair.settled().await;
            pair.kill(1).await;
            pair.kill(2).await;
            pair.row.with(|state| state.ignores = Some(ignores));
            pair.start(1);
            assert_eq!(pair.watch(ms(10_000)).await, ms(10_000));
            assert_eq!(log.count(rule), 1, "{:#?}", log.lines());
            pair.start(2);
            pair.leader().await;
        });
    }
}

/// The port of a node that is not part of any running cluster.
fn outside(cluster: &str, row: &Row) -> Witnessed<Port, u64> {
    let config = Config::with_id(1, [1, 2]).unwrap();
    let config = config.cluster(cluster).witness(WITNESS);
    let (net, (outbox, inbox)) = (Net::default(), unbounded());
    net.inboxes.lock().unwrap().insert(1, outbox);
    let port = Port { me: 1, net, inbox };
    Witnessed::new(port, &config, row.clone())
}

#[test]
fn a_register_that_never_answers_counts_as_a_failure() {
    run(async {
        let row = Row::default();
        row.with(|state| state.latency = ms(86_400_000));
        let mut port = outside("orders", &row);
        let message = tokio::time::timeout(ms(180_000), port.next()).await;
        assert!(message.is_err(), "{message:?}");
        assert!((1..=3).contains(&port.failures()), "{}", port.failures());
    });
}

#[test]
fn a_register_of_another_cluster_is_refused() {
    run(async {
        let orders = Cluster::pair(ms(5));
        orders.settled().await;
        let value = orders.row.with(|state| state.value.clone());
        let mut port = outside("billing", &orders.row);
        let message = tokio::time::timeout(ms(1_000), port.next()).await;
        assert!(message.is_err(), "{message:?}");
        assert_eq!(port.failures(), 1);
        assert_eq!(orders.row.with(|state| state.value.clone()), value);
    });
}

#[test]
fn raft_and_groups_refuse_a_witness() {
    let config = || Config::with_id(1, [1, 2]).unwrap().witness(WITNESS);
    let log = Raft::new(config(), LogLimits::default(), MemoryLog::new());
    let groups = Groups::<u64, u64>::new(&config());
    for error in [
        log.unwrap_err().to_string(),
        groups.unwrap_err().to_string(),
    ] {
        assert!(
            error.contains("does not support a witness") && error.contains("use a third node"),
            "{error}"
        );
    }
    let listed = Config::with_id(1, [1, 2, WITNESS])
        .unwrap()
        .witness(WITNESS);
    let error = TinyRaft::new(listed).unwrap_err().to_string();
    assert!(error.contains("in the list of nodes"), "{error}");
}
