//! A connection that needs no task: its user polls it.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, try_join3};
use tokio::time::Instant;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{
    AsyncMessage, Client, Config, Error, SimpleQueryMessage, SimpleQueryRow, Socket,
};

use super::encryption::{Encryption, Stream};
use super::failure::Failure;
use crate::register::LIMIT;
use crate::runtime::blocking;

/// After this time without a query, a connection is tested before its use. A leader writes more often.
const STALE: Duration = Duration::from_secs(15);

/// If the test of an idle connection takes this much longer than its fastest query, a replacement is opened beside it.
const GRACE: Duration = Duration::from_millis(50);

/// - With a stricter isolation level, a statement would not see what was committed while it waited for a lock.
/// - The only sign of a cancelled commit is a warning, which a role's `client_min_messages` could suppress.
/// - The timeouts end a statement that nobody waits for any more. Until then, each retry occupies one more connection of the server.
const BEGIN: &str = "begin isolation level read committed; set local synchronous_commit = on; \
    set local client_min_messages = warning; set local statement_timeout = 8000; set local lock_timeout = 3000";

/// Fails unless the server accepts writes.
const REQUIRE_PRIMARY: &str = "do $$ begin \
    if pg_is_in_recovery() then \
      raise 'this server is a standby, which can lose writes' using errcode = '25006', hint = 'give the address of the primary'; \
    elsif current_setting('transaction_read_only')::bool then \
      raise 'the database is read-only for this user' using errcode = '25006', hint = 'turn off default_transaction_read_only for the role, \
        the database or the server. A provider may set it when the disk is full'; \
    end if; end $$";

type Driver = tokio_postgres::Connection<Socket, Stream>;

pub(super) struct Connection {
    client: Arc<Client>,
    /// Carries the messages of the client.
    driver: Box<Driver>,
    used_at: Instant,
    /// The time of the fastest query, up to a limit.
    fastest: Duration,
    activity: Activity,
}

enum Activity {
    Idle,
    Transacting,
    /// The connection can be used once this statement has been answered. It outlives the operation that has sent it.
    Awaiting(BoxFuture<'static, Result<(), Error>>),
}

impl Connection {
    /// Connects to the one host in `config`, which must be a primary.
    pub(super) async fn open(config: Config, tls: Encryption) -> Result<Self, Failure> {
        // Hashing the password takes 0.4 s in a debug build, which would cost a leader its lease if it ran on the caller's thread.
        let connect = async move { config.connect(tls).await };
        let connected = blocking::drive("streamraft-postgres", connect).await;
        let no_thread =
            |error| Failure::Local(format!("cannot start a thread for connecting: {error}"));
        let (client, driver) = connected.map_err(no_thread)??;
        let mut connection = Self {
            client: Arc::new(client),
            driver: Box::new(driver),
            used_at: Instant::now(),
            fastest: GRACE * 5,
            activity: Activity::Idle,
        };
        // A standby refuses any statement at the level `serializable`, with a less helpful error.
        let check = format!("set transaction isolation level read committed; {REQUIRE_PRIMARY}");
        connection.send(check);
        connection.await_answer().await?;
        Ok(connection)
    }

    /// The server may have closed an idle connection. Or a NAT has forgotten it, and silently drops its packets.
    /// Such a connection never answers. This method is cancel safe: the next call waits for the same answer.
    pub(super) async fn is_alive(&mut self) -> bool {
        if self.await_answer().await.is_err() {
            return false;
        }
        if self.used_at.elapsed() < STALE {
            return drive::<()>(&mut self.driver, pending())
                .now_or_never()
                .is_none();
        }
        self.used_at = Instant::now();
        self.send("select".to_owned());
        self.await_answer().await.is_ok()
    }

    /// When [`is_alive`](Self::is_alive) returns at the latest, if the server is as fast as usual.
    pub(super) fn answer_due(&self) -> Instant {
        let asked_at = if self.awaits_answer() {
            self.used_at
        } else {
            Instant::now()
        };
        asked_at + self.fastest + GRACE
    }

    pub(super) fn awaits_answer(&self) -> bool {
        !matches!(self.activity, Activity::Idle)
    }

    /// Whether the server has been silent for longer than any operation waits.
    pub(super) fn is_dead(&self) -> bool {
        self.awaits_answer() && self.used_at.elapsed() >= LIMIT
    }

    /// Ends a transaction whose caller was cancelled. If it failed, it would otherwise occupy a connection of a pooler.
    pub(super) fn abandon_transaction(&mut self) {
        if matches!(self.activity, Activity::Transacting) {
            self.send("rollback".to_owned());
            // The first poll queues the statement, and the second one writes it. The next user notices a broken connection.
            let _ = (0..2).find_map(|_| self.await_answer().now_or_never());
        }
    }

    /// Begins a transaction and runs `sql`, which must end it, in one round trip. Returns the last row.
    ///
    /// `sql` reads its `arguments` with `current_setting`. They are bound as parameters, because the server logs the text of a
    /// statement that fails.
    pub(super) async fn transact(
        &mut self,
        arguments: &[(&str, &str)],
        sql: &str,
    ) -> Result<SimpleQueryRow, Failure> {
        let setters = (1..).zip(arguments);
        let setters =
            setters.map(|(n, (name, _))| format!("set_config('{name}', ${n}, true) is null"));
        let set = format!("select {}", Vec::from_iter(setters).join(", "));
        let values = arguments.iter();
        let values = Vec::from_iter(values.map(|(_, it)| (it as &(dyn ToSql + Sync), Type::TEXT)));
        // All locks are taken and released within this one message, so a client that stalls cannot block the other replicas.
        let work = format!("{REQUIRE_PRIMARY}; {sql}");
        self.used_at = Instant::now();
        self.activity = Activity::Transacting;
        let pipeline = try_join3(
            self.client.batch_execute(BEGIN),
            self.client.query_typed(&set, &values),
            self.client.simple_query(&work),
        );
        let done = drive(&mut self.driver, pipeline).await;
        self.activity = Activity::Idle;
        let messages = match done {
            Ok((_, _, messages)) => messages,
            Err(failure) => {
                // A pooler would have to discard a connection that is left in a failed transaction.
                if !failure.is_disconnect() {
                    self.send("rollback".to_owned());
                    self.await_answer().await?;
                }
                return Err(failure);
            }
        };
        let row = messages.into_iter().rev().find_map(|it| match it {
            SimpleQueryMessage::Row(row) => Some(row),
            _ => None,
        });
        row.ok_or(Failure::Closed)
    }

    /// Says goodbye if that needs no waiting. Otherwise a server or a pooler logs an unexpected end of the connection.
    pub(super) fn close(mut self) {
        drop((self.activity, self.client));
        let mut cx = Context::from_waker(Waker::noop());
        let _ = self.driver.poll_message(&mut cx);
    }

    fn send(&mut self, sql: String) {
        let client = Arc::clone(&self.client);
        self.activity =
            Activity::Awaiting(Box::pin(async move { client.batch_execute(&sql).await }));
    }

    async fn await_answer(&mut self) -> Result<(), Failure> {
        while let Activity::Awaiting(statement) = &mut self.activity {
            let done = drive(&mut self.driver, statement).await;
            // That warning belongs to an abandoned transaction, whose write does not count as confirmed anyway.
            if !matches!(done, Err(Failure::Unreplicated)) {
                self.activity = Activity::Idle;
                self.fastest = self.fastest.min(self.used_at.elapsed());
                return done;
            }
        }
        Ok(())
    }
}

/// Polls a request together with the connection that carries it.
async fn drive<T>(
    driver: &mut Driver,
    request: impl Future<Output = Result<T, Error>>,
) -> Result<T, Failure> {
    let mut request = pin!(request);
    poll_fn(|cx| {
        let end = loop {
            match driver.poll_message(cx) {
                // If a commit that waits for the synchronous standby is cancelled, Postgres warns and then reports success. A failover
                // would lose that write. The server may translate the warning, but not the name of the routine.
                Poll::Ready(Some(Ok(AsyncMessage::Notice(notice))))
                    if notice.routine() == Some("SyncRepWaitForLSN") =>
                {
                    return Poll::Ready(Err(Failure::Unreplicated));
                }
                Poll::Ready(Some(Ok(_))) => {}
                Poll::Ready(Some(Err(error))) => break Poll::Ready(Err(error.into())),
                Poll::Ready(None) => break Poll::Ready(Err(Failure::Closed)),
                Poll::Pending => break Poll::Pending,
            }
        };
        // The answer may have come just before the end of the connection.
        match request.as_mut().poll(cx) {
            Poll::Ready(done) => Poll::Ready(Ok(done?)),
            Poll::Pending => end,
        }
    })
    .await
}
