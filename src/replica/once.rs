//! A job that ends, and with it all replicas.

use std::error::Error;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::OnceLock;
use std::task::Poll;

use super::Replica;
use crate::leadership::Term;
use crate::member::MemberError;

/// The mark that counts the completed jobs. Its lowest byte is the status of the last one.
const MARK: &str = "(completed)";

impl Replica {
    /// Runs the replica until its job is complete, here or on another replica, and returns the job's status. `None`: `shutdown` came first.
    ///
    /// The work runs as in [`try_each`](crate::Leadership::try_each). It returns `Some` status when it is complete, and `None` if it has
    /// stopped early for a handover. The register tells that status to all replicas that run at that time. A replica that starts later
    /// does the job again. So does the next leader, if this one dies before the register has the status.
    ///
    /// ```no_run
    /// # use streamraft::{MemberError, Replica, Token};
    /// # async fn migrate(_: Token) -> std::io::Result<()> { Ok(()) }
    /// # async fn run(replica: Replica) -> Result<(), MemberError> {
    /// let work = async |term: streamraft::Term| {
    ///     migrate(term.token()).await?;
    ///     Ok(Some(0))
    /// };
    /// let status = replica.run_once(work, Replica::stop_signal()).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// There is no register.
    pub async fn run_once<W>(
        mut self,
        mut work: W,
        shutdown: impl Future,
    ) -> Result<Option<u8>, MemberError>
    where
        W: AsyncFnMut(Term) -> Result<Option<u8>, Box<dyn Error + Send + Sync>>,
    {
        let anchored = self.anchored("register", "tell each other that a job is complete")?;
        let memory = &anchored.remember(MARK)?;
        // The mark when this replica has started.
        let at_start = OnceLock::new();
        let first = async || {
            let found = memory.reached(0).await;
            *at_start.get_or_init(|| found)
        };
        // It outlasts a leadership, so this process does not repeat the job if the mark is late.
        let mut completed = None;
        let job = self.leadership().try_each(async |mut term| {
            let first = first().await;
            if completed.is_none() && memory.reached(0).await == first {
                let Some(status) = work(term.duplicate()).await? else {
                    return Ok(());
                };
                completed = Some((first | 0xff).saturating_add(1 + u64::from(status)));
            }
            memory.raise(completed.unwrap_or(first)).await;
            term.ending().await;
            Ok(())
        });
        let mut shutdown = pin!(shutdown);
        let mut complete = pin!(async { memory.reached(first().await.saturating_add(1)).await });
        let stop = poll_fn(|cx| match complete.as_mut().poll(cx) {
            Poll::Ready(_) => Poll::Ready(()),
            Poll::Pending => shutdown.as_mut().poll(cx).map(drop),
        });
        self.run(job, stop).await?;
        let mark = memory.get().map(|(mark, _)| mark);
        let mark = mark.filter(|mark| at_start.get().is_some_and(|first| mark > first));
        Ok(mark.map(|mark| mark.to_le_bytes()[0]))
    }
}
