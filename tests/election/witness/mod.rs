//! Two replicas and a register that holds the third vote, on virtual time.

mod random;
mod rules;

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
    heartbeat_interval: Duration,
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
        Self::with_heartbeat_interval(voters, latency, lease, ms(100), seed)
    }

    fn with_heartbeat_interval(
        voters: impl IntoIterator<Item = u64>,
        latency: Duration,
        lease: Duration,
        heartbeat_interval: Duration,
        seed: u64,
    ) -> Self {
        let mut cluster = Self {
            voters: voters.into_iter().collect(),
            row: Row::default(),
            net: Net::default(),
            disks: BTreeMap::new(),
            replicas: BTreeMap::new(),
            lease,
            heartbeat_interval,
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
        let config = config.heartbeat_interval(self.heartbeat_interval);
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
