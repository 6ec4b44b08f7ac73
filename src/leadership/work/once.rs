//! Work that runs in one leadership.

use std::future::{Future, poll_fn};
use std::pin::pin;

use super::binding::enter;
use crate::leadership::lease::Token;
use crate::leadership::views::Leadership;
use crate::types::id::Id;

impl<I: Id> Leadership<I> {
    /// Waits until the node is the leader, then runs a future for as long as that leadership lasts.
    ///
    /// Returns the future's output if it completes, or `None` if leadership is lost first or the node is dropped. The
    /// future is dropped when leadership is lost.
    ///
    /// **A planned handover does not wait for this future.** For work that should finish first, or restart with each leadership, use
    /// [`each`](Self::each), and [`Term::gate`](crate::Term::gate) if that work consumes a stream. This method also does not yield
    /// to a node in the same task, so work that never waits keeps that node from being polled.
    ///
    /// Dropping the future cannot recall a write that is already in flight, so send the [`Token`] with every write and have the
    /// receiver reject old tokens.
    ///
    /// ```
    /// use futures::{FutureExt, StreamExt};
    /// use streamraft::{Config, TinyRaft};
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let mut node = TinyRaft::new(Config::new("a", ["a"])?)?;
    /// let leadership = node.leadership();
    /// let drive = async |node: &mut TinyRaft| while node.next().now_or_never().is_some() {};
    ///
    /// drive(&mut node).await;
    /// let done = leadership.run(|token| async move { token.get() }).await;
    /// assert_eq!(done, Some(1)); // the node led until the work was done
    ///
    /// let consumer = leadership.run(|_| std::future::pending::<()>());
    /// let resign = async { node.resign() };
    /// assert_eq!(futures::join!(consumer, resign).0, None); // leadership was lost first
    /// # Ok(()) }
    /// ```
    pub async fn run<F: Future>(&self, make: impl FnOnce(Token) -> F) -> Option<F::Output> {
        let token = self.next_token(|_| true).await?;
        let mut work = pin!(enter(&self.shared, token, || make(token)));
        let work = poll_fn(|cx| enter(&self.shared, token, || work.as_mut().poll(cx)));
        self.until_lost(token, work).await
    }
}
