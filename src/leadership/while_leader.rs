//! A stream that yields items only while a node is the leader.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_core::{FusedStream, Stream};
use pin_project::pin_project;

use super::burst::Burst;
use super::publisher::LeaseCell;
use super::turns::Turns;
use super::{Leadership, Token};
use crate::runtime::clock::now;
use crate::types::id::Id;

impl<I: Id> Leadership<I> {
    /// Forwards the items of `stream` while this node is the leader.
    ///
    /// The returned stream waits until the node becomes the leader, and ends when leadership is lost, even if `stream`
    /// has more items. It polls `stream` only during that time. If the node is dropped before it becomes the leader,
    /// the returned stream waits forever.
    ///
    /// **A planned handover does not wait for the item in progress**, so the next leader can start while this node is still working.
    /// To consume a queue, use [`Term::gate`](super::Term::gate) inside [`each`](Self::each) instead, which also gives each item its token.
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
            Box::new(Leading {
                token,
                lease: Arc::clone(&leadership.lease),
                expiry: Box::pin(async move { leadership.await_expiry(token).await }),
                burst: Burst::new(),
                turns: Turns::new(now()),
            })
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
    /// Resolves when the node leads.
    Waiting(BoxFuture<Box<Leading>>),
    Leading(Box<Leading>),
    Ended,
}

struct Leading {
    token: Token,
    lease: Arc<LeaseCell>,
    /// Wakes the task when leadership is lost.
    expiry: BoxFuture<()>,
    burst: Burst,
    turns: Turns,
}

impl Leading {
    fn poll_item<S: Stream>(
        &mut self,
        stream: Pin<&mut S>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<S::Item>> {
        let now = now();
        if self.lease.token_at(now) != Some(self.token) || self.expiry.as_mut().poll(cx).is_ready()
        {
            return Poll::Ready(None);
        }
        // Unlike a gate, this stream pauses only if its task has not yielded by itself, and never
        // waits for the runtime. Programs poll it with `now_or_never` and from nested executors.
        let pause = |_| {
            if self.turns.have_passed(now) {
                return Poll::Ready(());
            }
            cx.waker().wake_by_ref();
            Poll::Pending
        };
        ready!(self.burst.poll_proceed(now, pause));
        let item = ready!(stream.poll_next(cx));
        self.burst.on_item();
        Poll::Ready(item)
    }
}

/// A stream that yields items while a node is the leader. Created by [`Leadership::while_leader`].
///
/// - **Wakeups.** The inner stream, the election and the loss of leadership wake the task that polled last.
/// - **Fairness.** If its task takes many or slow items without yielding, the stream returns `Pending` until the task has yielded, so
///   that a node in that task keeps its lease. Like tokio's channels, it does not do that under `unconstrained`.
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
        match &self.phase {
            Phase::Leading(leading) => Some(leading.token),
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
                    *this.phase = Phase::Leading(ready!(elected.as_mut().poll(cx)));
                }
                Phase::Leading(leading) => {
                    let item = ready!(leading.poll_item(this.stream.as_mut(), cx));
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
