//! One process's connection to the register, which can fail apart from the others.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::OptionFuture;
use streamraft::register_election::{Record, ReplicaId};
use streamraft::{Register, Versioned};
use support::store::Store;
use tokio::time::Instant;

use crate::executor::Pid;
use crate::network::process_at;
use crate::timeline::Stored;

/// The server closes a connection that has been idle for this long. Only the leader's renewals keep one open.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(11);

/// How the processes reach the register.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Access {
    /// The time to open a connection. A request that is cancelled, or that fails in an outage, closes its connection.
    pub(crate) login: Duration,
    /// The additional latency of the first, second and third process. The list repeats for the later ones.
    pub(crate) distances: [Duration; 3],
    /// The requests of a process take turns, so one that hangs blocks the others until it is cancelled.
    pub(crate) has_one_lock: bool,
}

impl Access {
    pub(crate) fn max_distance(&self) -> Duration {
        self.distances.into_iter().max().unwrap()
    }
}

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
    login: Duration,
    distance: Duration,
    lock: Option<Arc<tokio::sync::Mutex<()>>>,
    /// Since when the process has had an open connection that no request uses.
    idle_since: Arc<Mutex<Option<Instant>>>,
}

impl Connection {
    pub(crate) fn to(store: Store, has_write_limit: bool) -> Self {
        Self {
            store,
            has_write_limit,
            ..Self::default()
        }
    }

    pub(crate) fn another(&self, access: Access, process: Pid) -> Self {
        Self {
            outage: Arc::default(),
            login: access.login,
            distance: access.distances[(process - 1) % access.distances.len()],
            lock: access.has_one_lock.then(Arc::default),
            idle_since: Arc::default(),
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
                token: record.token,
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

    async fn send<T>(&self, request: impl Future<Output = Result<T, String>>) -> Result<T, String> {
        let _turn = OptionFuture::from(self.lock.as_ref().map(|it| it.lock())).await;
        let idle_since = self.idle_since.lock().unwrap().take();
        let is_open = idle_since.is_some_and(|it| it.elapsed() < IDLE_TIMEOUT);
        let delay = self.distance + self.login * u32::from(!is_open && !self.is_down());
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        let answer = request.await;
        *self.idle_since.lock().unwrap() = (!self.is_down()).then(Instant::now);
        answer
    }

    async fn serve_read(&self) -> Result<Option<Versioned>, String> {
        if self.is_down() {
            return self.fail("connection refused").await;
        }
        self.store.read().await
    }

    async fn serve_swap(
        &self,
        before: Option<String>,
        value: Vec<u8>,
    ) -> Result<Option<String>, String> {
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

impl Register for Connection {
    type Error = String;

    async fn read(&self) -> Result<Option<Versioned>, String> {
        self.send(self.serve_read()).await
    }

    async fn swap(&self, before: Option<String>, value: Vec<u8>) -> Result<Option<String>, String> {
        self.send(self.serve_swap(before, value)).await
    }
}
