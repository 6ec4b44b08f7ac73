//! The connections with one peer, as one stream and one sink of messages. Sends keep-alives, and notices silence.
//!
//! Absent here: clocks. The owner calls [`Peer::tick`] at regular intervals.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use futures_sink::Sink;
use tokio::task::coop::has_budget_remaining;

use crate::codec::{Frame, Wire};
use crate::transport::driver::ROUNDS;

/// How many ticks, and so how many keep-alives, there are per idle timeout.
pub(super) const TICKS: u32 = 3;

/// Why a connection has ended.
pub(super) enum End<E> {
    Closed,
    Silent,
    Broken(E),
}

/// A peer with one or two connections. As a sink it never fails: errors come out of [`poll_message`](Self::poll_message).
pub(super) struct Peer<S: Sink<Frame<M>>, M> {
    /// Messages are sent on this connection.
    newest: Connection<S, S::Error>,
    /// Two nodes that dial each other at the same time may each see a different connection as the newest. If both closed the other
    /// one, no connection would be left. So the previous connection is read until it ends by itself.
    previous: Option<Connection<S, S::Error>>,
    /// Tells the node that this peer is lost. `None`: the node has received nothing from the peer.
    pub(super) report: Option<M>,
}

/// Nothing is pinned through a peer.
impl<S: Sink<Frame<M>>, M> Unpin for Peer<S, M> {}

struct Connection<S, E> {
    socket: S,
    /// How many ticks have passed since the last frame arrived.
    silent_ticks: u32,
    keep_alive: KeepAlive,
    /// Sending has failed. Reported only after everything that has arrived, which may be a leader's handover.
    send_error: Option<E>,
    /// The sink is closed.
    is_closed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum KeepAlive {
    Due,
    Unflushed,
    Sent,
}

impl<S, E> Connection<S, E> {
    fn new(socket: S) -> Self {
        Self {
            socket,
            silent_ticks: 0,
            keep_alive: KeepAlive::Sent,
            send_error: None,
            is_closed: false,
        }
    }

    /// Calls the sink unless it has failed. A failed sink is always ready, and discards its items.
    fn poll_sink(
        &mut self,
        cx: &mut Context<'_>,
        call: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<Result<(), E>>,
    ) -> Poll<()>
    where
        S: Unpin,
    {
        if self.send_error.is_none() {
            self.send_error = ready!(call(Pin::new(&mut self.socket), cx)).err();
        }
        if self.send_error.is_some() {
            // `poll_message` reports the error.
            cx.waker().wake_by_ref();
        }
        Poll::Ready(())
    }

    fn start_send<M>(&mut self, frame: Frame<M>)
    where
        S: Sink<Frame<M>, Error = E> + Unpin,
    {
        if self.send_error.is_none() {
            self.send_error = Pin::new(&mut self.socket).start_send(frame).err();
        }
    }

    fn poll_keep_alive<M>(&mut self, cx: &mut Context<'_>) -> Poll<()>
    where
        S: Sink<Frame<M>, Error = E> + Unpin,
    {
        if self.keep_alive == KeepAlive::Due {
            ready!(self.poll_sink(cx, S::poll_ready));
            self.start_send(Frame::KeepAlive);
            self.keep_alive = KeepAlive::Unflushed;
        }
        if self.keep_alive == KeepAlive::Unflushed {
            ready!(self.poll_sink(cx, S::poll_flush));
            self.keep_alive = KeepAlive::Sent;
        }
        Poll::Ready(())
    }

    /// Flushes and closes the sink. `false`: the sink has failed, now or earlier.
    fn poll_close_sink<M>(&mut self, cx: &mut Context<'_>) -> Poll<bool>
    where
        S: Sink<Frame<M>, Error = E> + Unpin,
    {
        // A sink that has failed may panic if it is used again.
        if !self.is_closed && self.send_error.is_none() {
            self.is_closed = ready!(Pin::new(&mut self.socket).poll_close(cx)).is_ok();
            self.keep_alive = KeepAlive::Sent;
        }
        Poll::Ready(self.is_closed)
    }

    fn poll_message<M>(&mut self, cx: &mut Context<'_>) -> Poll<Result<M, End<E>>>
    where
        S: Stream<Item = Result<Frame<M>, E>> + Sink<Frame<M>, Error = E> + Unpin,
    {
        let _ = self.poll_keep_alive(cx);
        for _ in 0..ROUNDS {
            let end = match Pin::new(&mut self.socket).poll_next(cx) {
                Poll::Ready(Some(Ok(frame))) => {
                    self.silent_ticks = 0;
                    match frame {
                        Frame::Message(message) => return Poll::Ready(Ok(message)),
                        _ => continue,
                    }
                }
                Poll::Ready(Some(Err(error))) => End::Broken(error),
                Poll::Ready(None) => End::Closed,
                // A tokio socket seems empty to a task that has used up its budget.
                Poll::Pending if self.send_error.is_some() && !has_budget_remaining() => break,
                Poll::Pending => match self.send_error.take() {
                    Some(error) => End::Broken(error),
                    // The first tick may have come right after the last frame, so it does not count.
                    None if self.silent_ticks > TICKS => End::Silent,
                    None => return Poll::Pending,
                },
            };
            return Poll::Ready(Err(end));
        }
        // A peer that sends nothing but keep-alives must not hold the task.
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl<S, M, E> Peer<S, M>
where
    S: Stream<Item = Result<Frame<M>, E>> + Sink<Frame<M>, Error = E> + Unpin,
    M: Wire,
{
    pub(super) fn new(socket: S) -> Self {
        Self {
            newest: Connection::new(socket),
            previous: None,
            report: None,
        }
    }

    /// Sends on this connection from now on. Of three connections, the oldest is dropped.
    pub(super) fn add(&mut self, socket: S) {
        // The old connection may have messages in its buffer, which would otherwise wait for its next keep-alive.
        if self.newest.keep_alive == KeepAlive::Sent {
            self.newest.keep_alive = KeepAlive::Unflushed;
        }
        self.previous = Some(std::mem::replace(&mut self.newest, Connection::new(socket)));
    }

    /// A third of the idle timeout has passed.
    pub(super) fn tick(&mut self) {
        for connection in self.previous.iter_mut().chain([&mut self.newest]) {
            connection.silent_ticks = connection.silent_ticks.saturating_add(1);
            connection.keep_alive = KeepAlive::Due;
        }
    }

    /// The next message. After an error, the peer has no connection left, and the caller removes it.
    pub(super) fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<Result<M, End<E>>> {
        let received = match self.previous.as_mut().map(|it| it.poll_message(cx)) {
            Some(Poll::Ready(Ok(message))) => Ok(message),
            Some(Poll::Ready(Err(_))) => {
                self.previous = None;
                ready!(self.newest.poll_message(cx))
            }
            Some(Poll::Pending) | None => ready!(self.newest.poll_message(cx)),
        };
        match &received {
            Ok(message) if self.report.is_none() => self.report = message.disconnected(false),
            Ok(_) => {}
            Err(_) => {
                if let Some(previous) = self.previous.take() {
                    self.newest = previous;
                    // The messages that wait are for this connection now.
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
            }
        }
        Poll::Ready(received)
    }
}

impl<S, M, E> Sink<M> for Peer<S, M>
where
    S: Stream<Item = Result<Frame<M>, E>> + Sink<Frame<M>, Error = E> + Unpin,
{
    type Error = Infallible;

    fn poll_ready(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.newest.poll_sink(cx, S::poll_ready).map(Ok)
    }

    fn start_send(mut self: Pin<&mut Self>, message: M) -> Result<(), Infallible> {
        self.newest.start_send(Frame::Message(message));
        Ok(())
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.newest.poll_sink(cx, S::poll_flush).map(Ok)
    }

    /// Ready when the peer has closed the connection too. Dropping a TCP socket with unread bytes resets the connection, and the peer
    /// could lose the last messages.
    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // After crossing dials, a peer that is closing too waits for the end of our previous connection. We do not wait for that
        // connection, because it may be dead.
        self.previous
            .take_if(|it| it.poll_close_sink(cx) == Poll::Ready(false));
        let connection = &mut self.newest;
        if !ready!(connection.poll_close_sink(cx)) {
            return Poll::Ready(Ok(()));
        }
        for _ in 0..ROUNDS {
            if ready!(connection.poll_message(cx)).is_err() {
                return Poll::Ready(Ok(()));
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}
