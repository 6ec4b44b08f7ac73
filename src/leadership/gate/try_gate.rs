//! [`TryGate`]: a gate for a source that can fail.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::{FusedStream, Stream, TryStream};
use pin_project::pin_project;

use super::Gate;
use crate::leadership::work::term::Term;
use crate::types::id::{Id, NodeId};

impl<I: Id> Term<I> {
    /// Like [`gate`](Self::gate), but for a stream of `Result`s: it yields each `Ok` item with a `Term`, and passes errors through.
    ///
    /// The result is a `TryStream`, so `try_next`, `try_for_each_concurrent` and `forward` work on it. Return the error from
    /// [`try_each`](crate::Leadership::try_each), which subscribes again, and moves the work to another node if it keeps failing.
    ///
    /// ```
    /// use std::io;
    /// use futures::prelude::*;
    /// use streamraft::ManualLeadership;
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)] async fn main() {
    /// let manual = ManualLeadership::new();
    /// let token = manual.grant();
    /// let term = manual.leadership().terms().next().await.unwrap();
    ///
    /// let source = stream::iter([Err(io::Error::other("connection reset")), Ok("book")]);
    /// let mut orders = term.try_gate(source);
    /// assert!(orders.try_next().await.is_err());
    /// let (term, order) = orders.try_next().await.unwrap().unwrap();
    /// assert_eq!((term.token(), order), (token, "book"));
    /// # }
    /// ```
    ///
    /// `try_for_each_concurrent` drops its unfinished items at the first error, so the source must deliver those again. The guide
    /// has [a complete job](crate::guide::jobs#consume-a-stream).
    ///
    /// # Panics
    /// Like a timer, the gate panics if it has to wait outside a tokio runtime that has time enabled.
    pub fn try_gate<S: TryStream>(&self, stream: S) -> TryGate<S, I> {
        TryGate {
            gate: self.gate(Results(stream)),
        }
    }
}

/// A stream that yields the `Ok` items of its input, each with a [`Term`], and its errors. Created by [`Term::try_gate`].
///
/// An error keeps its place among the items, and does not end the stream. The order, end, wakeups, fairness and cancel safety are those
/// of [`Gate`].
#[pin_project]
#[must_use = "streams do nothing unless polled"]
pub struct TryGate<S, I = NodeId> {
    #[pin]
    gate: Gate<Results<S>, I>,
}

impl<S: TryStream, I: Id> Stream for TryGate<S, I> {
    type Item = Result<(Term<I>, S::Ok), S::Error>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let item = ready!(self.project().gate.poll_next(cx));
        Poll::Ready(item.map(|(mut term, result)| {
            term.has_item = result.is_ok();
            result.map(|item| (term, item))
        }))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.gate.size_hint()
    }
}

impl<S: TryStream, I: Id> FusedStream for TryGate<S, I> {
    /// Returns `true` once the stream has returned `None`.
    fn is_terminated(&self) -> bool {
        self.gate.is_terminated()
    }
}

impl<S, I> fmt::Debug for TryGate<S, I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TryGate").field(&self.gate).finish()
    }
}

/// Shows the compiler that the items of a `TryStream` are `Result`s.
#[pin_project]
struct Results<S>(#[pin] S);

impl<S: TryStream> Stream for Results<S> {
    type Item = Result<S::Ok, S::Error>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.project().0.try_poll_next(cx)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.0.size_hint()
    }
}
