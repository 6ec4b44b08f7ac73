//! A register in a row of Postgres. `postgres/operation.sql` finds the row, and reads or writes it.

mod certificate;
mod connection;
mod failure;
mod settings;
mod sslmode;

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::timeout;

use self::connection::Connection;
use self::failure::Failure;
use self::settings::Settings;
use super::{Register, RegisterError, Versioned, hex, new_version};

/// An operation fails after this time.
const LIMIT: Duration = Duration::from_secs(10);

/// The server ends a statement after this time, even if nobody waits for it any more.
const STATEMENT_LIMIT: Duration = Duration::from_secs(8);

/// The server waits for a lock for so long. Meanwhile each repeated try takes one more of its connections.
const LOCK_LIMIT: Duration = Duration::from_secs(3);

/// A register in a row of Postgres.
pub(super) struct Postgres {
    settings: Arc<Settings>,
    name: String,
    /// This replica has seen a table. If it is gone, somebody has dropped it, and a leader may still run.
    has_seen_table: AtomicBool,
    /// The log has named the tables whose services are unknown.
    has_warned: AtomicBool,
    /// A connection without a running operation.
    idle: Mutex<Option<Connection>>,
}

#[derive(Clone, Copy, PartialEq)]
enum Operation<'a> {
    Read,
    Swap(Option<&'a str>, &'a [u8]),
}

impl Postgres {
    /// A register in the row `name`. Connects at the first operation.
    pub(super) fn new(address: &str, name: &str) -> Result<Self, RegisterError> {
        let settings = Settings::parse(address).map_err(|text| {
            RegisterError::new(format!("postgres: {}", failure::one_line(&text)))
        })?;
        Ok(Self {
            settings: Arc::new(settings),
            name: name.to_owned(),
            has_seen_table: AtomicBool::new(false),
            has_warned: AtomicBool::new(false),
            idle: Mutex::new(None),
        })
    }

    /// The first server, as `HOST:PORT`.
    pub(super) fn server(&self) -> Option<String> {
        self.settings.server()
    }

    /// Returns `VALUE VERSION` for a read, and the new version for a swap. `None`: no value, or a conflict.
    async fn run(&self, operation: Operation<'_>) -> Result<Option<String>, RegisterError> {
        let done = timeout(LIMIT, self.run_with_retry(operation)).await;
        done.unwrap_or(Err(Failure::Silent))
            .map_err(|failure| failure.explain(&self.settings))
    }

    async fn run_with_retry(&self, operation: Operation<'_>) -> Result<Option<String>, Failure> {
        let idle = self.idle().take();
        let mut lost = None;
        if let Some(mut connection) = idle
            && connection.is_alive().await
        {
            match self.run_on(connection, operation).await {
                Err(failure) if failure.is_disconnect() => lost = Some(failure),
                done => return done,
            }
        }
        let connection = Connection::open(self.settings.clone()).await?;
        match (self.run_on(connection, operation).await?, lost) {
            // The first try may have been carried out, and have caused this conflict.
            (None, Some(failure)) if operation != Operation::Read => Err(failure),
            (answer, _) => Ok(answer),
        }
    }

    /// Keeps the connection only after a success. After an error, a new one may reach another server or get other settings.
    async fn run_on(
        &self,
        mut connection: Connection,
        operation: Operation<'_>,
    ) -> Result<Option<String>, Failure> {
        let mut query = async || {
            let done = connection.query(&self.sql(operation)).await;
            if done.as_ref().err().is_none_or(Failure::shows_table) {
                self.has_seen_table.store(true, Ordering::Relaxed);
            }
            done
        };
        let row = match query().await {
            Err(failure) if failure.is_race() => query().await?,
            done => done?,
        };
        *self.idle() = Some(connection);
        let column = |index: usize| {
            row.try_get(index)
                .map(|text| text.filter(|text| !text.is_empty()))
        };
        if let Some(tables) = column(1)?
            && !self.has_warned.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(
                "the register in Postgres: this user cannot tell whether {tables} has a row for {:?}, too. If replicas of this \
                 service use that table, two can lead at once: give all replicas one user and one search_path",
                self.name
            );
        }
        Ok(column(0)?.map(str::to_owned))
    }

    fn idle(&self) -> MutexGuard<'_, Option<Connection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The statements of an operation. They are one transaction, because they are sent as one message.
    fn sql(&self, operation: Operation<'_>) -> String {
        let (verb, before, value) = match operation {
            Operation::Read => ("read", None, &[][..]),
            Operation::Swap(None, value) => ("insert", None, value),
            Operation::Swap(before, value) => ("update", before, value),
        };
        let is_new = before.is_none() && !self.has_seen_table.load(Ordering::Relaxed);
        let arguments = [
            ("streamraft.name", &*self.name),
            ("streamraft.operation", verb),
            ("streamraft.before", before.unwrap_or_default()),
            ("streamraft.version", &new_version()),
            ("streamraft.value", &hex::encode(value)),
            ("streamraft.is_new", &is_new.to_string()),
        ];
        let path = self.settings.search_path.as_deref();
        let arguments = arguments
            .into_iter()
            .chain(path.map(|path| ("search_path", path)));
        let arguments = arguments
            .map(|(name, value)| format!("set_config('{name}', {}, true) is null", text(value)));
        let lines = include_str!("postgres/operation.sql")
            .lines()
            .map(str::trim);
        // With a stricter isolation level, a statement would not see what was committed while it waited for the lock.
        format!(
            "set transaction isolation level read committed; set local synchronous_commit = on; \
             set local statement_timeout = {}; set local lock_timeout = {}; select {}; {}",
            STATEMENT_LIMIT.as_millis(),
            LOCK_LIMIT.as_millis(),
            Vec::from_iter(arguments).join(", "),
            Vec::from_iter(lines.filter(|line| !line.starts_with("--"))).join("\n"),
        )
    }
}

/// A text as SQL. In hexadecimal digits, no text can end the statement.
fn text(text: &str) -> String {
    format!(
        "convert_from(decode('{}', 'hex'), 'UTF8')",
        hex::encode(text.as_bytes())
    )
}

impl Register for Postgres {
    type Error = RegisterError;

    async fn read(&self) -> Result<Option<Versioned>, RegisterError> {
        let answer = self.run(Operation::Read).await?;
        Ok(answer.and_then(|answer| {
            let (value, version) = answer.split_once(' ')?;
            let (version, value) = (version.to_owned(), hex::decode(value)?);
            Some(Versioned { version, value })
        }))
    }

    async fn swap(
        &self,
        before: Option<String>,
        value: Vec<u8>,
    ) -> Result<Option<String>, RegisterError> {
        self.run(Operation::Swap(before.as_deref(), &value)).await
    }
}

impl fmt::Debug for Postgres {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Postgres")
            .field("server", &self.server())
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}
