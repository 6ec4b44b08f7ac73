//! A custom register that each replica reaches under its own conditions. All times are in milliseconds.

use std::future::pending;
use std::sync::{Arc, Mutex, MutexGuard};

use streamraft::{Register, Versioned};
use support::row::Row;
use tokio::time::sleep;

use super::service::Observer;
use crate::cluster::ms;

/// One replica's way to the register.
#[derive(Clone, Copy, Default)]
pub(super) struct Link {
    pub(super) latency: u64,
    /// How much longer a request takes if it finds no idle connection.
    pub(super) login: u64,
    pub(super) has_connection: bool,
    pub(super) down_until: u64,
    pub(super) is_read_only: bool,
    /// How many of the next requests never end.
    pub(super) hangs: u8,
}

#[derive(Default)]
pub(super) struct Conditions {
    pub(super) links: [Link; 3],
    pub(super) written_at: u64,
    pub(super) write_interval: u64,
}

#[derive(Clone)]
pub(super) struct Database {
    row: Row,
    conditions: Arc<Mutex<Conditions>>,
    observer: Observer,
}

impl Database {
    pub(super) fn new(observer: Observer) -> Self {
        Self {
            row: Row::new(Vec::new()),
            conditions: Arc::default(),
            observer,
        }
    }

    pub(super) fn conditions(&self) -> MutexGuard<'_, Conditions> {
        self.conditions.lock().unwrap()
    }

    pub(super) fn client(&self, index: usize, has_lock: bool) -> Client {
        Client {
            database: self.clone(),
            index,
            lock: has_lock.then(Default::default),
        }
    }

    async fn write(
        &self,
        index: usize,
        before: Option<String>,
        value: Vec<u8>,
    ) -> Answer<Option<String>> {
        let (Ok(current), now) = (self.row.read().await, self.observer.now());
        {
            let mut conditions = self.conditions();
            if conditions.links[index].is_read_only {
                return Err("permission denied");
            } else if before != current.map(|it| it.version) {
                return Ok(None);
            } else if now < conditions.written_at + conditions.write_interval {
                return Err("too many requests");
            }
            conditions.written_at = now;
        }
        self.observer.state().score.writes += 1;
        Ok(self.row.swap(before, value).await.unwrap())
    }
}

type Answer<T> = Result<T, &'static str>;

pub(super) struct Client {
    database: Database,
    index: usize,
    lock: Option<tokio::sync::Mutex<()>>,
}

impl Client {
    /// A request that is cancelled loses its connection.
    async fn request<T>(&self, action: impl Future<Output = Answer<T>>) -> Answer<T> {
        let _turn = match &self.lock {
            Some(lock) => Some(lock.lock().await),
            None => None,
        };
        let link = self.database.conditions().links[self.index];
        self.database.conditions().links[self.index] = Link {
            hangs: link.hangs.saturating_sub(1),
            has_connection: false,
            ..link
        };
        if link.hangs > 0 {
            pending::<()>().await;
        }
        let one_way = 2 + link.latency / 2;
        let login = if link.has_connection { 0 } else { link.login };
        sleep(ms(login + one_way)).await;
        let answer = match self.database.observer.now() < link.down_until {
            true => Err("connection refused"),
            false => action.await,
        };
        sleep(ms(one_way)).await;
        self.database.conditions().links[self.index].has_connection = true;
        answer
    }
}

impl Register for Client {
    type Error = &'static str;

    async fn read(&self) -> Answer<Option<Versioned>> {
        self.request(async { Ok(self.database.row.read().await.unwrap()) })
            .await
    }

    async fn swap(&self, before: Option<String>, value: Vec<u8>) -> Answer<Option<String>> {
        let (database, index) = (&self.database, self.index);
        let sent_at = database.observer.now();
        let answer = self.request(database.write(index, before, value)).await;
        let now = database.observer.now();
        tracing::info!(now, sent_at, "a write of r{index} returns {answer:?}");
        answer
    }
}
