//! The job that must run on one member at a time.
//!
//! The job knows nothing about elections. It gets a [`Leadership`], and sends the token along with every write.

use std::convert::Infallible;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{StreamExt, future};
use streamraft::{Leadership, NodeId, Term, Token};
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_stream::wrappers::IntervalStream;

use super::Failure;
use super::ledger::{self, Outcome};
use super::report::Report;

/// A writer that appends an entry to a file at every tick, while its node leads.
pub(crate) struct Job {
    pub(crate) writer: NodeId,
    pub(crate) file: Arc<PathBuf>,
    pub(crate) tick: Duration,
    /// How long an entry takes to reach the file.
    pub(crate) transit: Duration,
    pub(crate) started: Instant,
}

impl Job {
    /// Works whenever the node leads, until something fails.
    pub(crate) async fn run(&self, leadership: &Leadership) -> Result<Infallible, Failure> {
        // Unlike `each`, `terms` cancels nothing, so a late write reaches the file, which must refuse it.
        let mut terms = leadership.terms();
        while let Some(mut term) = terms.next().await {
            let token = term.token();
            match self.append(token, "begin").await? {
                Outcome::Accepted { number: entry } => {
                    let token = token.get();
                    self.say(Report::Leads { token, entry })?;
                    self.work(term).await?;
                }
                Outcome::Refused { newest } => {
                    self.refused(token, newest)?;
                    // There is a newer leader. This node will learn of it soon.
                    term.ending().await;
                }
            }
        }
        // The node has stopped, and its owner is about to drop this job.
        future::pending().await
    }

    /// Appends an entry at every tick until the term ends.
    async fn work(&self, term: Term) -> Result<(), Failure> {
        let token = term.token();
        let mut ticks = interval(self.tick);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut ticks = term.gate(IntervalStream::new(ticks));
        while let Some((_term, _)) = ticks.next().await {
            // The process can be paused right here, after all its own checks. So the write carries the token, and the file checks
            // it.
            sleep(self.transit).await;
            match self.append(token, "tick").await? {
                Outcome::Accepted { number: entry } => {
                    let token = token.get();
                    self.say(Report::Wrote { token, entry })?;
                }
                Outcome::Refused { newest } => self.refused(token, newest)?,
            }
        }
        let token = token.get();
        self.say(Report::Lost { token })?;
        Ok(())
    }

    /// Appends an entry on tokio's blocking pool. This can take long if another process is paused while it holds the file's lock.
    async fn append(&self, token: Token, what: &'static str) -> io::Result<Outcome> {
        let (file, writer) = (Arc::clone(&self.file), self.writer.clone());
        let append = move || ledger::append(&file, token.get(), writer.as_str(), what);
        let outcome = tokio::task::spawn_blocking(append).await?;
        let named = |error: io::Error| {
            io::Error::new(error.kind(), format!("{}: {error}", self.file.display()))
        };
        outcome.map_err(named)
    }

    fn refused(&self, token: Token, newest: u64) -> io::Result<()> {
        let token = token.get();
        self.say(Report::Refused { token, newest })
    }

    pub(crate) fn say(&self, report: Report) -> io::Result<()> {
        let seconds = self.started.elapsed().as_secs_f64();
        writeln!(io::stdout().lock(), "{seconds:.3}s {report}")
    }
}
