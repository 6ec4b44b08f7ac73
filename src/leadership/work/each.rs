//! Work that runs in every leadership.

use std::error::Error;
use std::future::Future;
use std::pin::Pin;

use super::runs::{Outcome, Runs};
use super::term::Term;
use crate::leadership::views::Leadership;
use crate::types::id::Id;

impl<I: Id> Leadership<I> {
    /// Runs your work each time this node becomes the leader. Returns when the node is dropped.
    ///
    /// The work receives a [`Term`], which tells it when to finish. If leadership is lost first, the work is dropped. Work that returns
    /// early logs a warning, and runs again only in the next leadership. The exception is work that finished for a planned handover,
    /// which runs again if the handover fails. For work that can fail, use [`try_each`](Self::try_each).
    ///
    /// ```
    /// use std::time::Duration;
    /// use futures::StreamExt;
    /// use streamraft::{Config, TinyRaft};
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let config = Config::new("a", ["a"])?.drain_timeout(Duration::from_secs(30));
    /// let mut node = TinyRaft::new(config)?;
    /// let leadership = node.leadership();
    /// let mut rounds = 0;
    /// let job = leadership.each(async |mut term| {
    ///     while term.tick(Duration::from_secs(1)).await {
    ///         rounds += 1; // send `term.token()` along with every write
    ///     }
    /// });
    /// let replica = async {
    ///     let _ = tokio::time::timeout(Duration::from_millis(2500), node.by_ref().for_each(|_| async {})).await;
    ///     node.stop(); // the job finishes first
    ///     node.for_each(|_| async {}).await;
    /// };
    /// futures::join!(job, replica);
    /// assert_eq!(rounds, 3);
    /// # Ok(()) }
    /// ```
    ///
    /// Dropping the returned future drops the work. If the work panics, this future panics too, unless the work belongs to a share.
    /// A node that outlives the panic warns in each later leadership, until a job with the same [name](Self::named), or from the same line, starts.
    /// While it has no job at all, it is also unfit to lead.
    ///
    /// **In a spawned task**, the work must own everything it uses. Write `async move`, or use [`try_each_boxed`](Self::try_each_boxed):
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use streamraft::Leadership;
    /// # struct Pool;
    /// # struct Connection<'a>(&'a Pool);
    /// # impl Pool { async fn get(&self) -> Connection<'_> { Connection(self) } }
    /// # impl Connection<'_> { async fn execute(&mut self, _: &str) {} }
    /// fn start(leadership: &Leadership, pool: Pool) {
    ///     tokio::spawn(leadership.each(async move |mut term| {
    ///         while term.tick(Duration::from_secs(1)).await {
    ///             pool.get().await.execute("update invoices ...").await;
    ///         }
    ///     }));
    /// }
    /// ```
    #[track_caller]
    pub fn each<W>(&self, mut work: W) -> impl Future<Output = ()> + use<W, I>
    where
        W: AsyncFnMut(Term<I>),
    {
        let mut runs = Runs::new(self, false);
        async move {
            while let Some(term) = runs.next().await {
                let token = term.token;
                let work = Box::pin(async {
                    work(term).await;
                    Outcome(Ok(()))
                });
                runs.attempt(token, work).await;
            }
        }
    }

    /// Runs work that can fail each time this node becomes the leader, and retries it. Returns when the node is dropped.
    ///
    /// This is like [`each`](Self::each), but work that returns an error or panics is retried, with a backoff from 1 s to 30 s, which
    /// [`max_backoff`](Self::max_backoff) shortens. Each failure is logged at `WARN`. After a panic, the values that the work has captured may be in an inconsistent state.
    ///
    /// **Each attempt has its own fencing token**, because a request of the failed attempt may still be in flight. Getting a new token
    /// takes a few round trips, and does not change the leader. All jobs of the node share the token, so the other jobs are told to
    /// finish, as in a planned handover, and then restart. [Scheduled runs](crate::guide::divide_work#run-a-job-on-a-schedule) in progress are not interrupted: the retry waits for them.
    /// It also waits for runs that start in the meantime, but then holds back further runs, so that overlapping runs cannot starve it.
    ///
    /// After three [failures in a row](Leadership#which-failures-count), the node hands leadership over to another fit node. It counts as fit again one minute after its
    /// last failure. A group's job is only retried. The guide lists [all kinds of failure](crate::guide::jobs#when-a-job-fails).
    ///
    /// ```
    /// use std::time::Duration;
    /// use futures::StreamExt;
    /// use streamraft::{Config, TinyRaft};
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let mut node = TinyRaft::new(Config::new("a", ["a"])?)?;
    /// let mut answers = ["no connection", "7", "8"].into_iter();
    /// let mut sum = 0;
    /// let job = node.leadership().try_each(async |mut term| {
    ///     while term.tick(Duration::from_secs(1)).await {
    ///         let Some(answer) = answers.next() else { break };
    ///         sum += answer.parse::<u32>()?; // the first one ends this attempt
    ///     }
    ///     Ok(())
    /// });
    /// let _ = tokio::time::timeout(Duration::from_secs(10), futures::future::join(job, node.for_each(|_| async {}))).await;
    /// assert_eq!(sum, 15);
    /// # Ok(()) }
    /// ```
    #[track_caller]
    pub fn try_each<W>(&self, mut work: W) -> impl Future<Output = ()> + use<W, I>
    where
        W: AsyncFnMut(Term<I>) -> Result<(), Box<dyn Error + Send + Sync>>,
    {
        let mut runs = Runs::new(self, true);
        async move {
            while let Some(term) = runs.next().await {
                let token = term.token;
                let work = Box::pin(async { Outcome(work(term).await) });
                runs.attempt(token, work).await;
            }
        }
    }

    /// Like [`try_each`](Self::try_each), but takes a closure that returns a future. The result is always `Send`, even if the work borrows,
    /// and a trait can name its type.
    ///
    /// If a job's closure captures a reference, and you pass the job to `tokio::spawn` or return it from a trait method, the compiler
    /// may report "implementation of `Send` is not general enough" or "lifetime may not live long enough". There are three fixes:
    ///
    /// - Pass the job to `Replica::run` instead of spawning it.
    /// - Write `each(async move |term| ..)` and capture an `Arc` instead of a reference.
    /// - Use this method, as shown below. The future cannot borrow from the closure, so keep the job's state outside the closure.
    ///
    /// ```
    /// # use streamraft::{Leadership, Term};
    /// # struct Pool;
    /// # async fn send_invoices(_: &Pool, _: Term) -> Result<(), Box<dyn std::error::Error + Send + Sync>> { Ok(()) }
    /// fn start(leadership: Leadership, pool: Pool) {
    ///     tokio::spawn(async move { leadership.try_each_boxed(|term| send_invoices(&pool, term)).await });
    /// }
    /// ```
    #[track_caller]
    pub fn try_each_boxed<'a, W, F>(
        &self,
        mut work: W,
    ) -> Pin<Box<dyn Future<Output = ()> + Send + 'a>>
    where
        W: FnMut(Term<I>) -> F + Send + 'a,
        F: Future<Output = Result<(), Box<dyn Error + Send + Sync>>> + Send + 'a,
    {
        let mut runs = Runs::new(self, true);
        Box::pin(async move {
            while let Some(term) = runs.next().await {
                let token = term.token;
                let work = Box::pin(async { Outcome(work(term).await) });
                runs.attempt(token, work).await;
            }
        })
    }
}
