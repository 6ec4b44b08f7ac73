//! Three voters, and what can happen to them. Every write must succeed, and be applied once and in order.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::try_join_all;
use streamraft::Config;
use streamraft::raft::{LogLimits, Raft};
use streamraft::replicated::ReplicatedHandle;
use tokio::time::Instant;

use crate::node::{Group, Node, Troubled};
use crate::replicated::sessions::{ClientKind, run_clients};
use crate::replicated::{Bank, deposit, pad, start};

/// Slow timers make a calm hour cheap.
const HEARTBEAT: Duration = Duration::from_secs(3);
pub(super) const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) const TRAILING: u64 = 1 << 20;

const LARGE_COMMAND: usize = 64 << 10;

pub(super) struct Cluster {
    seed: u64,
    group: Group,
    banks: BTreeMap<u64, ReplicatedHandle<Bank>>,
    last_id: u64,
    /// The sum of all acknowledged deposits.
    total: u64,
    pub(super) peak_log: u64,
    /// The leader that [`fail_over`](Self::fail_over) has frozen. Its memory still counts.
    frozen: Option<Node>,
}

impl Cluster {
    pub(super) async fn new(seed: u64) -> Self {
        let mut cluster = Self {
            seed,
            group: Group::default(),
            banks: BTreeMap::new(),
            last_id: 3,
            total: 0,
            peak_log: 0,
            frozen: None,
        };
        for id in 1..=3 {
            let config = Config::with_id(id, 1..=3).unwrap().bootstrap();
            cluster.start(config, Troubled::default());
        }
        cluster.catch_up().await;
        cluster
    }

    fn start(&mut self, config: Config<u64>, store: Troubled) {
        self.seed = self.seed.wrapping_mul(31).wrapping_add(1);
        let config = (config.seed(self.seed))
            .election_timeout(ELECTION_TIMEOUT)
            .heartbeat_interval(HEARTBEAT);
        let limits = LogLimits::default().trailing(TRAILING).cache(0);
        let node = Raft::new(config, limits, store).unwrap();
        let id = *node.node_id();
        self.group.nodes.insert(id, node);
        let bank = start::<Bank>(&mut self.group, id);
        self.banks.insert(id, bank.with_timeout(Duration::MAX));
    }

    /// Waits until every node has all acknowledged writes, and no others.
    async fn catch_up(&mut self) {
        let reads = try_join_all(self.banks.values().map(|it| it.read(Bank::total)));
        let totals = self.group.until(reads).await.unwrap();
        assert!(totals.iter().all(|it| *it == self.total), "{totals:?}");
    }

    pub(super) fn leader_first(&self) -> Vec<u64> {
        let mut ids = Vec::from_iter(self.group.nodes.keys().copied());
        ids.sort_by_key(|id| Some(*id) != self.group.leader());
        ids
    }

    pub(super) async fn write_bytes(&mut self, id: u64, bytes: usize) {
        for _ in 0..bytes / LARGE_COMMAND {
            let write = self.banks[&id].write(pad(LARGE_COMMAND));
            assert_eq!(self.group.until(write).await, Ok(self.total));
            self.peak_log = self.peak_log.max(self.log_bytes());
        }
    }

    pub(super) async fn write_burst(&mut self, id: u64, count: u64) {
        let writes = try_join_all((0..count).map(|_| self.banks[&id].write(deposit(1))));
        let expected = Vec::from_iter(self.total + 1..=self.total + count);
        assert_eq!(self.group.until(writes).await, Ok(expected));
        self.total += count;
    }

    pub(super) async fn serve_clients(&mut self, count: u64, closes: bool) {
        let kind = match closes {
            true => ClientKind::Closes,
            false => ClientKind::Vanishes,
        };
        let via = self.leader_first()[1];
        self.total = run_clients(&mut self.group, via, &self.banks[&via], count, kind).await;
    }

    async fn stop(&mut self, id: u64) -> Troubled {
        self.group.nodes.get_mut(&id).unwrap().stop();
        let ended = self.banks.remove(&id).unwrap().ended();
        self.group.until(ended).await;
        self.group.stores.remove(&id).unwrap()
    }

    fn crash(&mut self, id: u64) -> Troubled {
        self.banks.remove(&id);
        self.group.nodes.remove(&id).unwrap().into_store()
    }

    pub(super) async fn deploy(&mut self) {
        for id in self.leader_first() {
            let store = self.stop(id).await;
            self.start(Config::join(id), store);
            self.catch_up().await;
        }
    }

    pub(super) async fn crash_and_restart(&mut self, ids: &[u64]) {
        for &id in ids {
            let store = self.crash(id);
            self.start(Config::join(id), store);
        }
        self.catch_up().await;
    }

    pub(super) async fn replace(&mut self, old: u64, has_crashed: bool) {
        if has_crashed {
            self.crash(old);
            self.catch_up().await;
        }
        let leader = self.leader_first()[0];
        self.last_id += 1;
        self.start(Config::join(self.last_id), Troubled::default());
        let voters = Vec::from_iter(self.banks.keys().copied().filter(|id| *id != old));
        let view = self.group.nodes[&voters[0]].leadership();
        let node = self.group.nodes.get_mut(&leader).unwrap();
        node.set_nodes(voters.clone()).unwrap();
        while view.state().voters() != voters {
            self.group.run(HEARTBEAT).await;
        }
        self.group
            .until(view.wait_for_voters(voters))
            .await
            .unwrap();
        // Until then, the new node holds its snapshots back, and the guide tells the operator to wait.
        let deadline = Instant::now() + ELECTION_TIMEOUT * 10;
        while !self.banks[&self.last_id].is_ready() {
            assert!(Instant::now() < deadline, "it is not ready");
            self.group.run(HEARTBEAT).await;
        }
        if !has_crashed {
            self.stop(old).await;
        }
        self.catch_up().await;
    }

    /// Nothing fails, and each node takes a write now and then.
    pub(super) async fn stay_calm(&mut self, minutes: u32) {
        for minute in 0..minutes {
            if minute % 10 == 0 {
                for id in self.leader_first() {
                    self.write_burst(id, 1).await;
                }
            }
            for _ in 0..2 {
                self.group.run(Duration::from_secs(30)).await;
            }
        }
    }

    /// The most bytes of entries in one store.
    pub(super) fn log_bytes(&self) -> u64 {
        let stores = self.group.nodes.values().map(Raft::store);
        stores.map(Troubled::log_bytes).max().unwrap()
    }

    /// Writes until the leader takes a snapshot.
    pub(super) async fn next_snapshot_len(&mut self) -> u64 {
        let leader = self.leader_first()[0];
        let snapshot = |group: &Group| *group.nodes[&leader].log().snapshot().unwrap();
        let before = snapshot(&self.group);
        while snapshot(&self.group) == before {
            self.write_bytes(leader, LARGE_COMMAND).await;
            self.group.run(HEARTBEAT).await;
        }
        snapshot(&self.group).len
    }

    pub(super) async fn fail_over(&mut self) -> Duration {
        let (ids, began) = (self.leader_first(), Instant::now());
        self.frozen = self.group.nodes.remove(&ids[0]);
        self.write_burst(ids[1], 1).await;
        began.elapsed()
    }

    pub(super) fn into_stores(self) -> impl Iterator<Item = Troubled> {
        assert!(self.group.failures.is_empty(), "{:?}", self.group.failures);
        let nodes = self.group.nodes.into_values().chain(self.frozen);
        nodes.map(Raft::into_store)
    }
}
