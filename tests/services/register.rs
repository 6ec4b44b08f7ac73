//! One process's connection to the register, which can fail apart from the others.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use streamraft::register_election::{Record, ReplicaId};
use streamraft::{Register, Versioned};
use support::store::Store;
use tokio::time::Instant;

use crate::network::process_at;
use crate::timeline::Stored;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Outage {
    #[default]
    None,
    Refuses,
    Hangs,
    /// The next write is committed without an answer, and later requests are refused, as in a database failover.
    LosesAnswer,
    /// The store accepts one write per second.
    Throttles,
}

struct Write {
    at: Instant,
    value: Vec<u8>,
    is_answered: bool,
}

#[derive(Clone, Default)]
pub(crate) struct Connection {
    store: Store,
    /// Each write waits until a second has passed since the last one, as the client of an object store retries a throttled write.
    has_write_limit: bool,
    writes: Arc<Mutex<Vec<Write>>>,
    outage: Arc<Mutex<Outage>>,
}

impl Connection {
    pub(crate) fn to(store: Store, has_write_limit: bool) -> Self {
        Self {
            store,
            has_write_limit,
            ..Self::default()
        }
    }

    pub(crate) fn another(&self) -> Self {
        Self {
            outage: Arc::default(),
            ..self.clone()
        }
    }

    pub(crate) fn set_latency(&self, latency: Duration) {
        self.store.with(|it| it.latency = latency);
    }

    pub(crate) fn set(&self, outage: Outage) {
        *self.outage.lock().unwrap() = outage;
    }

    pub(crate) fn is_down(&self) -> bool {
        !matches!(self.outage(), Outage::None | Outage::Throttles)
    }

    /// Every record that the register has held, with its time since `origin`.
    pub(crate) fn history(&self, origin: Instant) -> Vec<Stored> {
        let pid = |it: &ReplicaId| process_at(&it.address);
        let stored = |write: &Write| {
            let record = Record::<ReplicaId>::decode(&write.value).unwrap();
            Stored {
                at: write.at - origin,
                is_answered: write.is_answered,
                leader: record.leader.as_ref().map(pid),
                standbys: record.members.iter().map(pid).collect(),
            }
        };
        self.writes.lock().unwrap().iter().map(stored).collect()
    }

    fn is_early(&self) -> bool {
        let writes = self.writes.lock().unwrap();
        (writes.last()).is_some_and(|it| it.at.elapsed() < Duration::from_secs(1))
    }

    async fn write(
        &self,
        before: Option<String>,
        value: Vec<u8>,
        is_answered: bool,
    ) -> Result<Option<String>, String> {
        let version = self.store.swap(before, value.clone()).await?;
        if version.is_some() {
            let at = Instant::now();
            self.writes.lock().unwrap().push(Write {
                at,
                value,
                is_answered,
            });
        }
        Ok(version)
    }

    fn outage(&self) -> Outage {
        *self.outage.lock().unwrap()
    }

    async fn fail<T>(&self, error: &str) -> Result<T, String> {
        if self.outage() == Outage::Hangs {
            pending::<()>().await;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
        Err(error.to_owned())
    }
}

impl Register for Connection {
    type Error = String;

    async fn read(&self) -> Result<Option<Versioned>, String> {
        if self.is_down() {
            return self.fail("connection refused").await;
        }
        self.store.read().await
    }

    async fn swap(&self, before: Option<String>, value: Vec<u8>) -> Result<Option<String>, String> {
        while self.has_write_limit && self.is_early() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        match self.outage() {
            Outage::Refuses | Outage::Hangs => self.fail("connection refused").await,
            Outage::Throttles if self.is_early() => self.fail("too many requests").await,
            Outage::LosesAnswer => {
                self.set(Outage::Refuses);
                self.write(before, value, false).await?;
                self.fail("connection reset").await
            }
            Outage::None | Outage::Throttles => self.write(before, value, true).await,
        }
    }
}
