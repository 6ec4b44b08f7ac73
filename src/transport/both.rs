//! A stream and a sink as one value.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_core::{FusedStream, Stream};
use futures_sink::Sink;
use pin_project::pin_project;

/// Combines a stream and a sink into one value. This is the reverse of `split`, and needs no lock.
///
/// [`over`](crate::TinyRaft::over) expects a transport that is a stream and a sink. Use `Both` if your transport comes
/// as two values, such as two channels, or the subscriber and the publisher of a message broker.
///
/// ```
/// use futures::{StreamExt, channel::mpsc};
/// use streamraft::{Config, NodeId, NodeType, TinyRaft};
/// use streamraft::transport::Both;
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let node = |id| TinyRaft::new(Config::new(id, ["a", "b"])?.bootstrap());
/// let (to_a, from_b) = mpsc::channel(8);
/// let (to_b, from_a) = mpsc::channel(8);
/// let from = |id| { let id = NodeId::new(id).unwrap(); move |(_, message)| Ok::<_, mpsc::SendError>((id.clone(), message)) };
/// let mut a = node("a")?.over(Both::new(from_b.map(from("b")), to_b));
/// let mut b = node("b")?.over(Both::new(from_a.map(from("a")), to_a));
/// loop {
///     let state = tokio::select! { Some(state) = a.next() => state?, Some(state) = b.next() => state? };
///     if state.node_type() == NodeType::Leader {
///         break;
///     }
/// }
/// # Ok(()) }
/// ```
///
/// **The sink must [stay usable after an error](crate::transport#errors-of-a-transport)**, which `sink::unfold` and `SinkExt::with` do not.
///
/// Each call is delegated to the stream or the sink, which determines wakeups, errors and cancel safety. The two
/// are independent: closing the sink does not end the stream, and the end of the stream does not close the sink.
#[pin_project]
#[derive(Clone, Debug)]
#[must_use = "streams and sinks do nothing unless polled"]
pub struct Both<St, Si> {
    #[pin]
    stream: St,
    #[pin]
    sink: Si,
}

impl<St, Si> Both<St, Si> {
    /// Joins a stream and a sink.
    pub fn new(stream: St, sink: Si) -> Self {
        Self { stream, sink }
    }

    /// Returns references to the stream and the sink.
    #[must_use]
    pub fn get_ref(&self) -> (&St, &Si) {
        (&self.stream, &self.sink)
    }

    /// Returns mutable references to the stream and the sink.
    pub fn get_mut(&mut self) -> (&mut St, &mut Si) {
        (&mut self.stream, &mut self.sink)
    }

    /// Returns pinned mutable references to the stream and the sink.
    pub fn get_pin_mut(self: Pin<&mut Self>) -> (Pin<&mut St>, Pin<&mut Si>) {
        let this = self.project();
        (this.stream, this.sink)
    }

    /// Returns the stream and the sink. `Both` buffers nothing, so no item is lost.
    pub fn into_inner(self) -> (St, Si) {
        (self.stream, self.sink)
    }
}

impl<St: Stream, Si> Stream for Both<St, Si> {
    type Item = St::Item;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<St::Item>> {
        self.project().stream.poll_next(cx)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.stream.size_hint()
    }
}

impl<St: FusedStream, Si> FusedStream for Both<St, Si> {
    fn is_terminated(&self) -> bool {
        self.stream.is_terminated()
    }
}

impl<St, Si: Sink<T>, T> Sink<T> for Both<St, Si> {
    type Error = Si::Error;

    fn poll_ready(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Si::Error>> {
        self.project().sink.poll_ready(cx)
    }

    fn start_send(self: Pin<&mut Self>, item: T) -> Result<(), Si::Error> {
        self.project().sink.start_send(item)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Si::Error>> {
        self.project().sink.poll_flush(cx)
    }

    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Si::Error>> {
        self.project().sink.poll_close(cx)
    }
}
