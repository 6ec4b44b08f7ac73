//! A stream that yields items only while a node is the leader.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::{FusedStream, Stream};
use pin_project::pin_project;

use super::Leadership;
use crate::leadership::lease::Token;
use crate::types::id::Id;

impl<I: Id> Leadership<I> {
    /// Forwards the items of `stream` while this node is the leader.
    ///
    /// The returned stream waits until the node becomes the leader, and ends when leadership is lost, even if `stream`
    /// has more items. It polls `stream` only during that time. If the node is dropped before it becomes the leader,
    /// the returned stream waits forever.
    ///
    /// **A planned handover does not wait for the item in progress**, so the next leader can start while this node is still working.
    /// To consume a queue, use [`Term::gate`](crate::Term::gate) inside [`each`](Self::each) instead, which also gives each item its token.
    ///
    /// **Unlike a gate, this stream never makes its task yield.** A backlog that is always ready can therefore starve a node in the
    /// same task, which then loses its lease.
    ///
    /// ```
    /// use futures::{StreamExt, stream};
    /// use streamraft::{Config, TinyRaft};
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let mut node = TinyRaft::new(Config::new("a", ["a"])?)?;
    /// let mut jobs = node.leadership().while_leader(stream::iter(1..));
    ///
    /// tokio::select! {
    ///     job = jobs.next() => assert_eq!(job, Some(1)),
    ///     _ = node.by_ref().for_each(|_| async {}) => {}
    /// }
    /// node.resign();
    /// assert_eq!(jobs.next().await, None);
    /// # Ok(()) }
    /// ```
    pub fn while_leader<S: Stream>(&self, stream: S) -> WhileLeader<S> {
        let leadership = self.clone();
        let elected = Box::pin(async move {
            let token = leadership.elected().await;
            let lost: BoxFuture<()> = Box::pin(async move { leadership.lost(token).await });
            (token, lost)
        });
        WhileLeader {
            stream,
            phase: Phase::Waiting(elected),
        }
    }
}

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// ```text
///   Waiting ── elected ──▶ Leading ── leadership is lost, or the stream has ended ──▶ Ended
/// ```
enum Phase {
    /// Resolves when the node leads. Returns the token, and a future that resolves when leadership is lost.
    Waiting(BoxFuture<(Token, BoxFuture<()>)>),
    Leading(Token, BoxFuture<()>),
    Ended,
}

/// A stream that yields items while a node is the leader. Created by [`Leadership::while_leader`].
///
/// - **Wakeups.** The inner stream, the election and the loss of leadership wake the task that polled last.
/// - **Cancel safety.** The future of `next()` can be dropped at any await point without losing an item.
#[pin_project]
#[must_use = "streams do nothing unless polled"]
pub struct WhileLeader<S> {
    #[pin]
    stream: S,
    phase: Phase,
}

impl<S> WhileLeader<S> {
    /// Returns the fencing token of the leadership during which items are forwarded, or `None` before and after that
    /// leadership.
    #[must_use]
    pub fn token(&self) -> Option<Token> {
        match self.phase {
            Phase::Leading(token, _) => Some(token),
            Phase::Waiting(_) | Phase::Ended => None,
        }
    }

    /// Returns a reference to the inner stream.
    pub fn get_ref(&self) -> &S {
        &self.stream
    }

    /// Returns a mutable reference to the inner stream. Polling it directly bypasses the leadership check.
    pub fn get_mut(&mut self) -> &mut S {
        &mut self.stream
    }

    /// Returns a pinned mutable reference to the inner stream. Polling it directly bypasses the leadership check.
    pub fn get_pin_mut(self: Pin<&mut Self>) -> Pin<&mut S> {
        self.project().stream
    }

    /// Returns the inner stream with its remaining items.
    pub fn into_inner(self) -> S {
        self.stream
    }
}

impl<S: Stream> Stream for WhileLeader<S> {
    type Item = S::Item;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<S::Item>> {
        let mut this = self.project();
        loop {
            match this.phase {
                Phase::Waiting(elected) => {
                    let (token, lost) = ready!(elected.as_mut().poll(cx));
                    *this.phase = Phase::Leading(token, lost);
                }
                Phase::Leading(_, lost) => {
                    let item = match lost.as_mut().poll(cx) {
                        Poll::Ready(()) => None,
                        Poll::Pending => ready!(this.stream.as_mut().poll_next(cx)),
                    };
                    if item.is_none() {
                        *this.phase = Phase::Ended;
                    }
                    return Poll::Ready(item);
                }
                Phase::Ended => return Poll::Ready(None),
            }
        }
    }
}

impl<S: Stream> FusedStream for WhileLeader<S> {
    /// Returns `true` once the stream has returned `None`.
    fn is_terminated(&self) -> bool {
        matches!(self.phase, Phase::Ended)
    }
}

impl<S: fmt::Debug> fmt::Debug for WhileLeader<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WhileLeader")
            .field("stream", &self.stream)
            .finish_non_exhaustive()
    }
}
