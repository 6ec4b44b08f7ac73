//! A job that ends, and with it all replicas.

use std::error::Error;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::task::Poll;

use super::{Replica, ReplicaError};
use crate::leadership::Term;
use crate::register_election::progress::COMPLETED;
use crate::runtime::clock::date_token;
use crate::types::state::TOKENS_PER_SECOND;

/// How far the clocks of two hosts may differ.
const MAX_CLOCK_SKEW: u64 = 60 * TOKENS_PER_SECOND;

impl Replica {
    /// Runs the replica until the job has completed on any replica, and returns the job's status. Returns `None` if
    /// `shutdown` resolves before that. If the job has completed on this replica, its status is returned even if the register
    /// could not store it before the shutdown.
    ///
    /// `work` runs as in [`try_each`](crate::Leadership::try_each). It returns `Some(status)` when it has completed,
    /// and `None` if it stopped early for a handover. A status counts as `None` if the end of the term has cut a [gate](Term::gate) short.
    /// The status is published through the register to all replicas that are running at that time. A replica that starts later runs the
    /// job again, and so does the next leader if this one dies before it has written the status or sent it to its standbys.
    ///
    /// ```no_run
    /// # use streamraft::{Replica, ReplicaError, Token};
    /// # async fn migrate(_: Token) -> std::io::Result<()> { Ok(()) }
    /// # async fn run(replica: Replica) -> Result<(), ReplicaError> {
    /// let work = async |term: streamraft::Term| {
    ///     migrate(term.token()).await?;
    ///     Ok(Some(0))
    /// };
    /// let status = replica.run_once(work, Replica::stop_signal()).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails if the replica has no register.
    pub async fn run_once<W>(
        mut self,
        mut work: W,
        shutdown: impl Future,
    ) -> Result<Option<u8>, ReplicaError>
    where
        W: AsyncFnMut(Term) -> Result<Option<u8>, Box<dyn Error + Send + Sync>>,
    {
        let backend =
            self.register_backend("register", "tell each other that a job is complete")?;
        let watermark = &backend.node.get_mut().watermark(COMPLETED)?;
        // Watermarks up to `past` belong to jobs that completed before this replica started.
        let (at_start, date) = (OnceLock::new(), date_token());
        let past = async || {
            let found = match watermark.reached(0).await {
                // If the record was deleted, the leader writes the watermark of an earlier job back. That must not count as this job.
                0 => date.saturating_sub(MAX_CLOCK_SKEW) << 8,
                found => found,
            };
            *at_start.get_or_init(|| found | 0xff)
        };
        // Kept across leaderships, so that this process does not repeat the job if it loses its lease before the watermark is written.
        let mut completed = None;
        let mut warned_of = None;
        let job = self.leadership().try_each(async |mut term| {
            let past = past().await;
            if completed.is_none() && watermark.reached(0).await <= past {
                let failover_at = watermark.subscribe().borrow().and_then(|it| it.failover_at);
                if failover_at.is_some() && std::mem::replace(&mut warned_of, failover_at) != failover_at {
                    tracing::warn!(
                        "this run may be a repeat: the last leader did not hand over, and may have begun or finished the job"
                    );
                }
                let Some(status) = work(term.duplicate()).await? else {
                    return Ok(());
                };
                if term.has_cut_gate() && term.is_ending() {
                    tracing::warn!(status, "the job will run again, because the end of the term has closed its gate before the input ended");
                    return Ok(());
                }
                let value = past.saturating_add(1).max(date_token() << 8);
                completed = Some(value | u64::from(status));
            }
            // The work is over, so a stop or an outage from here on cancels nothing.
            term.report_itself();
            watermark.raise(completed.unwrap_or(0)).await;
            term.ending().await;
            Ok(())
        });
        let mut shutdown = pin!(shutdown);
        let mut complete = pin!(async { watermark.reached(past().await.saturating_add(1)).await });
        let jobs = Arc::clone(self.0.leadership.jobs());
        let stop = poll_fn(|cx| match complete.as_mut().poll(cx) {
            Poll::Ready(_) => {
                jobs.is_complete.store(true, Ordering::Relaxed);
                Poll::Ready(())
            }
            Poll::Pending => shutdown.as_mut().poll(cx).map(drop),
        });
        self.run(job, stop).await?;
        let value = watermark.get();
        let value = value.filter(|value| at_start.get().is_some_and(|past| value > past));
        let status = value.or(completed).map(|value| value.to_le_bytes()[0]);
        match (value, completed) {
            (Some(_), None) => tracing::info!(status, "another replica has completed the job"),
            (None, Some(_)) => tracing::warn!(
                status,
                "the job has completed, but the register has not recorded that: another replica may run it again"
            ),
            _ => {}
        }
        Ok(status)
    }
}
