//! A sink that calls an async function, and survives its errors.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_sink::Sink;

/// Creates a sink that calls an async function for each item, and stays usable after an error.
///
/// Use it with [`Both`](crate::transport::Both) to make a transport from a client that has an `async fn publish`.
/// `futures::sink::unfold` does not suit a transport, because it panics when it is used after an error.
///
/// ```
/// use futures::prelude::*;
/// use streamraft::Message;
/// use streamraft::transport::{Both, sink_fn};
/// # use std::io;
/// # #[derive(Clone)] struct Client;
/// # impl Client {
/// #     async fn publish(&self, _: u64, _: Message<u64>) -> io::Result<()> { Err(io::Error::other("busy")) }
/// #     fn subscribe(&self) -> stream::Pending<io::Result<(u64, Message<u64>)>> { stream::pending() }
/// # }
/// # fn check<T: Sink<(u64, Message<u64>)> + Stream + Send + Unpin>(_: &T) {}
/// # let client = Client;
///
/// // The sink can borrow the client:
/// let publisher = sink_fn(|(to, message)| client.publish(to, message));
/// let transport = Both::new(client.subscribe(), publisher);
/// # check(&transport);
/// # drop(transport);
///
/// // Or it can own the client, and clone it for each message:
/// let subscriber = client.subscribe();
/// let publisher = sink_fn(move |(to, message)| {
///     let client = client.clone();
///     async move { client.publish(to, message).await }
/// });
/// let transport = Both::new(subscriber, publisher);
/// # check(&transport);
/// ```
///
/// - **Order.** One call runs at a time, so a slow call delays the messages to all peers. Do not wait for the recipient in
///   the function, and give it a timeout if the client has none.
/// - **Errors.** A failed call loses only its own item. The next `poll_flush`, `poll_close` or `start_send` returns the
///   error, so `send` returns the result of its call. `start_send` accepts its item even then.
/// - **Convert errors inside the function.** `sink_map_err` and `sink_err_into` panic at the second error.
/// - **Wakeups.** A call makes progress only in `poll_ready`, `poll_flush` and `poll_close`, and wakes the task that
///   polled last.
/// - **Closing** waits for the current call, like flushing.
/// - **Cancel safety.** Once the sink has accepted an item, dropping the future of `send`, `flush` or `close` does not
///   cancel its call, which continues at the next poll. Dropping the sink cancels the call.
pub fn sink_fn<T, F, Fut, E>(f: F) -> SinkFn<T, F, Fut, E>
where
    F: FnMut(T) -> Fut,
    Fut: Future<Output = Result<(), E>>,
{
    SinkFn {
        f,
        call: Box::pin(None),
        error: None,
        start: |f, item| f(item),
        poll: Fut::poll,
    }
}

/// The sink that [`sink_fn`] returns.
#[must_use = "sinks do nothing unless polled"]
pub struct SinkFn<T, F, Fut, E> {
    f: F,
    /// Boxed, so that a transport needs no `pin!`. All calls reuse the allocation.
    call: Pin<Box<Option<Fut>>>,
    /// Waits for the next flush or item, because `send` and `feed` would drop their own item after an error from `poll_ready`.
    error: Option<E>,
    // These two pointers replace bounds on the `Sink` implementation. With the bounds, rustc cannot prove that an `async` block
    // that forwards into this sink is `Send` if `Fut` or `E` contains a lifetime, as a borrowed client or a `Box<dyn Error>` does.
    start: fn(&mut F, T) -> Fut,
    poll: PollFn<Fut, Result<(), E>>,
}

type PollFn<Fut, T> = fn(Pin<&mut Fut>, &mut Context<'_>) -> Poll<T>;

/// Only the call is pinned, and it is in a box.
impl<T, F, Fut, E> Unpin for SinkFn<T, F, Fut, E> {}

impl<T, F, Fut, E> Sink<T> for SinkFn<T, F, Fut, E> {
    type Error = E;

    /// Waits for the current call. Never fails.
    fn poll_ready(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), E>> {
        let poll = self.poll;
        if let Some(call) = self.call.as_mut().as_pin_mut() {
            let result = ready!(poll(call, cx));
            self.call.set(None);
            self.error = self.error.take().or(result.err());
        }
        Poll::Ready(Ok(()))
    }

    /// Calls the function, and returns the previous call's error. If calls fail slowly, the caller's queue is never empty, so no
    /// flush would report them.
    fn start_send(mut self: Pin<&mut Self>, item: T) -> Result<(), E> {
        let call = (self.start)(&mut self.f, item);
        self.call.set(Some(call));
        self.error.take().map_or(Ok(()), Err)
    }

    /// Waits for the current call, and returns its error.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), E>> {
        ready!(self.as_mut().poll_ready(cx))?;
        Poll::Ready(self.error.take().map_or(Ok(()), Err))
    }

    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), E>> {
        self.poll_flush(cx)
    }
}

impl<T, F, Fut, E> fmt::Debug for SinkFn<T, F, Fut, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SinkFn")
            .field("is_busy", &self.call.is_some())
            .finish_non_exhaustive()
    }
}
