//! A seeded simulation of a service's rollouts: good and bad releases, kept and new disks, canaries, and digests that fail.
//!
//! The operator restarts one node at a time, goes on when it is ready, and otherwise rolls it back. A good release must become ready, a bad
//! one must not, and each ready node must have exactly the acknowledged orders.

use streamraft::raft::Raft;
use streamraft::replicated::{ReplicatedHandle, RequestError};
use streamraft::sim::Rng;
use support::seeds::seeds;

use super::abstentions::{FAILS, Flaky};
use super::canaries::{Canary, Command, cancel};
use super::new_disks::becomes_ready;
use super::{Lenient, Strict, crash, order, stop};
use crate::ms;
use crate::node::{Group, Troubled, config};
use crate::replicated::{short_log, start, three};

enum Node {
    Old(ReplicatedHandle<Lenient>),
    Flaky(ReplicatedHandle<Flaky<0>>),
    Canary(ReplicatedHandle<Canary>),
}

struct Service {
    group: Group,
    rng: Rng,
    nodes: Vec<(u64, Node)>,
    acknowledged: usize,
}

impl Service {
    fn boot(&mut self, id: u64, store: Troubled) {
        let config = config(id, 3).seed(self.rng.up_to(u32::MAX.into()));
        let node = Raft::new(config, short_log(), store).unwrap();
        self.group.nodes.insert(id, node);
    }

    /// Returns the disk for the next start, which may be a new one.
    async fn take_down(&mut self, id: u64, may_crash: bool) -> Troubled {
        let store = match may_crash && self.rng.chance(500) {
            true => crash(&mut self.group, id),
            false => stop(&mut self.group, id).await,
        };
        match self.rng.chance(400) {
            true => Troubled::default(),
            false => store,
        }
    }

    async fn deploy_good(&mut self, id: u64, store: Troubled) -> Node {
        self.boot(id, store);
        let group = &mut self.group;
        let node = match self.rng.below(3) {
            0 => Node::Old(start(group, id)),
            1 => Node::Flaky(start(group, id)),
            _ => Node::Canary(start(group, id)),
        };
        let count = match &node {
            Node::Old(it) if becomes_ready(group, it, 20).await => {
                group.until(it.read(Lenient::count)).await
            }
            Node::Flaky(it) if becomes_ready(group, it, 20).await => {
                group.until(it.read(|it| it.amounts.len())).await
            }
            Node::Canary(it) if becomes_ready(group, it, 20).await => {
                group.until(it.read(|it| it.amounts.len())).await
            }
            _ => panic!("a good release is not ready: {:?}", group.failures),
        };
        assert_eq!(count, Ok(self.acknowledged));
        node
    }

    /// Returns the disk for the rollback.
    async fn deploy_bad(&mut self, id: u64, store: Troubled) -> Troubled {
        self.boot(id, store);
        let strict = start::<Strict>(&mut self.group, id);
        assert!(
            !becomes_ready(&mut self.group, &strict, 8).await,
            "a bad release is ready"
        );
        match self.group.failures.pop() {
            Some(_) => self.group.stores.remove(&id).unwrap(),
            None => stop(&mut self.group, id).await,
        }
    }

    async fn write(&mut self) {
        let has_old = self
            .nodes
            .iter()
            .any(|(_, it)| !matches!(it, Node::Canary(_)));
        let group = &mut self.group;
        match &self.nodes[self.rng.below(3)].1 {
            Node::Old(it) => group.until(it.write(1)).await.unwrap(),
            Node::Flaky(it) => group.until(it.write(1)).await.unwrap(),
            Node::Canary(it) => {
                if has_old {
                    let refused = group.until(it.write(cancel(1))).await;
                    assert!(
                        matches!(refused, Err(RequestError::Invalid(_))),
                        "{refused:?}"
                    );
                }
                group.until(it.write(Command::Order(1))).await.unwrap();
            }
        }
        self.acknowledged += 1;
    }

    async fn step(&mut self) {
        let (at, is_bad) = (self.rng.below(3), self.rng.chance(300));
        let id = self.nodes[at].0;
        if self.rng.chance(300) {
            FAILS.set(true);
            self.group.run(ms(self.rng.up_to(12_000))).await;
            FAILS.set(false);
        }
        // After a crash, the newest commands are replayed unchecked, which is a known limit.
        let mut store = self.take_down(id, !is_bad).await;
        if is_bad {
            store = self.deploy_bad(id, store).await;
        }
        self.nodes[at].1 = self.deploy_good(id, store).await;
        for _ in 0..=self.rng.below(3) {
            self.write().await;
        }
        self.group.run(ms(100)).await;
        assert!(self.group.failures.is_empty(), "{:?}", self.group.failures);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn every_bad_release_is_stopped_and_no_good_one() {
    for seed in seeds(10) {
        let (mut group, ids, handles) = three::<Lenient>(short_log()).await;
        order(&mut group, &handles[0]).await;
        let mut service = Service {
            group,
            rng: Rng::new(seed),
            nodes: ids.into_iter().zip(handles.map(Node::Old)).collect(),
            acknowledged: 20,
        };
        for _ in 0..10 {
            service.step().await;
        }
    }
}
