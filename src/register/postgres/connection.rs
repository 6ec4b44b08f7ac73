//! A connection that needs no task: its user polls it.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use tokio_postgres::config::TargetSessionAttrs;
use tokio_postgres::{Client, Error, SimpleQueryMessage, SimpleQueryRow};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::failure::{Failure, in_full};
use super::settings::Settings;
use crate::blocking;

/// After this time without a query, a connection is tested before its use. A leader writes more often.
const STALE: Duration = Duration::from_secs(15);

/// The test of an idle connection may take this much longer than its fastest query.
const GRACE: Duration = Duration::from_millis(50);

pub(super) struct Connection {
    client: Client,
    /// Carries the messages of the client.
    driver: Pin<Box<dyn Future<Output = Result<(), Error>> + Send>>,
    used_at: Instant,
    /// The time of the fastest query, up to a limit.
    fastest: Duration,
}

impl Connection {
    /// Connects on another thread. Hashing the password takes 0.4 s in a debug build, which would cost a leader its lease.
    pub(super) async fn open(settings: Arc<Settings>) -> Result<Self, Failure> {
        let opened = blocking::drive("streamraft-postgres", async move {
            Self::connect(&settings).await
        });
        opened
            .await
            .map_err(|error| Failure::Local(format!("no thread to connect with: {error}")))?
    }

    async fn connect(settings: &Settings) -> Result<Self, Failure> {
        let tls = MakeRustlsConnect::new(settings.tls());
        let (client, driver) = match settings.config.connect(tls.clone()).await {
            // The operation finds out whether this is a standby or a read-only database.
            Err(error) if in_full(&error).contains("does not allow writes") => {
                let mut config = settings.config.clone();
                config.target_session_attrs(TargetSessionAttrs::Any);
                config.connect(tls).await?
            }
            connected => connected?,
        };
        Ok(Self {
            client,
            driver: Box::pin(driver),
            used_at: Instant::now(),
            fastest: GRACE * 5,
        })
    }

    /// The server may have closed an idle connection. Or a NAT has forgotten it, and drops its packets without a word.
    pub(super) async fn is_alive(&mut self) -> bool {
        if self.used_at.elapsed() < STALE {
            return poll_fn(|cx| Poll::Ready(self.driver.as_mut().poll(cx).is_pending())).await;
        }
        let answer = timeout(self.fastest + GRACE, self.query("select")).await;
        matches!(answer, Ok(Ok(_)))
    }

    /// Sends statements as one message, and returns the last row.
    pub(super) async fn query(&mut self, sql: &str) -> Result<SimpleQueryRow, Failure> {
        self.used_at = Instant::now();
        let mut query = pin!(self.client.simple_query(sql));
        let messages = poll_fn(|cx| {
            let driver = self.driver.as_mut().poll(cx);
            // The answer may have come just before the end of the connection.
            match (query.as_mut().poll(cx), driver) {
                (Poll::Ready(done), _) => Poll::Ready(done),
                (Poll::Pending, Poll::Ready(end)) => Poll::Ready(end.map(|()| Vec::new())),
                (Poll::Pending, Poll::Pending) => Poll::Pending,
            }
        });
        let row = messages
            .await?
            .into_iter()
            .rev()
            .find_map(|message| match message {
                SimpleQueryMessage::Row(row) => Some(row),
                _ => None,
            });
        self.fastest = self.fastest.min(self.used_at.elapsed());
        row.ok_or(Failure::Closed)
    }
}
