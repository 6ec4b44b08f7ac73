//! The slot for a peer's connection: a sink that stays while connections come and go.
//!
//! Absent here: dialling, and which of two connections stays.

use std::any::Any;
use std::convert::Infallible;
use std::io::ErrorKind;
use std::mem;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use futures_core::Stream;
use futures_sink::Sink;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::coop::{has_budget_remaining, unconstrained};
use tokio_util::codec::Encoder;

use super::error::MeshError;
use super::handshake::FramedSocket;
use super::sockets::Io;
use super::tie_break::{Claim, DOUBT, Dialler, Probe, Standing};
use crate::codec::{CLOSING, CodecError, Frame, FrameCodec, MessageCodec, Wire};
use crate::runtime::clock::now;

/// How many keep-alives one poll reads before it lets other tasks run.
const MOST_KEEP_ALIVES: usize = 16;

/// How many keep-alives an idle connection sends per idle timeout.
const KEEP_ALIVES: u32 = 3;

/// A late answer gives the peer more time for this long.
const MEMORY: Duration = Duration::from_secs(30);

/// The connection with a peer, if there is one. As a sink it never fails: errors come out of
/// [`poll_next`](Self::poll_next).
pub(super) struct ConnectionSlot<M> {
    pub(super) connection: Option<Connection<M>>,
    /// Why a message could not be written.
    not_sent: Option<CodecError>,
}

/// Nobody pins a message.
impl<M> Unpin for ConnectionSlot<M> {}

/// An open connection, and what is known about it.
pub(super) struct Connection<M> {
    socket: FramedSocket<M>,
    pub(super) dialler: Dialler,
    pub(super) since: Instant,
    /// When bytes arrived last.
    received_at: Instant,
    /// When the peer was asked something, if nothing has arrived since.
    asked_at: Option<Instant>,
    /// The longest wait for an answer of late, and when it ended.
    slowest: (Duration, Instant),
    /// Until then, the connection is not in doubt, because it has just replaced another one.
    pub(super) trusted_until: Instant,
    /// A message that has arrived while another connection served the peer, and when.
    unread: Option<(M, Instant)>,
    /// How many bytes of an incomplete frame have arrived.
    partial_len: usize,
    /// When a frame was sent last.
    sent_at: Instant,
    /// A keep-alive may still be in the buffer.
    needs_flush: bool,
    /// Sending has failed. Reported only after everything that the peer has sent.
    send_error: Option<CodecError>,
    /// The report for the node when this connection ends. `None`: the node has received nothing over it.
    report: Option<M>,
    /// The report to use instead if the end proves that the peer's process has ended.
    proof: Option<M>,
    /// The peer has announced that it closes the connection.
    is_peer_closing: bool,
    /// This node has announced that it closes the connection.
    is_closing: bool,
    /// What has become of the last ping.
    pub(super) probe: Probe,
    /// When that ping was due. An idle connection is silent for good reason until then.
    pinged_at: Instant,
    /// A ping or a pong is due.
    owes_ping: bool,
    owes_pong: bool,
    /// The peer has refused this connection with [`Frame::Duplicate`], which `is_final` or not.
    pub(super) refusal: Option<bool>,
}

impl<M> Connection<M> {
    pub(super) fn new(socket: FramedSocket<M>, dialler: Dialler, now: Instant) -> Self {
        Self {
            socket,
            dialler,
            since: now,
            received_at: now,
            asked_at: None,
            slowest: (Duration::ZERO, now),
            trusted_until: now,
            unread: None,
            partial_len: 0,
            sent_at: now,
            needs_flush: false,
            send_error: None,
            report: None,
            proof: None,
            is_peer_closing: false,
            is_closing: false,
            probe: Probe::Answered,
            pinged_at: now,
            owes_ping: false,
            owes_pong: false,
            refusal: None,
        }
    }

    /// The address of the peer's service, or nothing.
    pub(super) fn service(&self) -> &str {
        &self.socket.codec().agreement.service
    }

    /// The longest frame that the peer accepts. `None`: the peer has not said.
    pub(super) fn peer_max_frame_len(&self) -> Option<u32> {
        Some(self.socket.codec().agreement.max_frame_len).filter(|len| *len > 0)
    }

    /// Whether the two connections certainly lead to different processes.
    pub(super) fn is_rival_of(&self, other: &Self) -> bool {
        let [one, other] = [self, other].map(|it| it.socket.codec().agreement.process);
        one.zip(other).is_some_and(|(one, other)| one != other)
    }

    /// Asks whether the peer's process is alive. Its backlog can still arrive after it has exited, so only an answer proves that.
    pub(super) fn ping(&mut self, now: Instant) {
        if mem::replace(&mut self.probe, Probe::Open) == Probe::Answered {
            (self.owes_ping, self.pinged_at) = (true, now);
            self.asked_at.get_or_insert(now);
        }
    }

    /// The report for the node when this connection has ended. `is_closed`: it has ended without an error.
    ///
    /// A running process announces that it closes a connection. If there was no announcement, the process has ended, and its
    /// system has closed the connection.
    pub(super) fn report_end(&mut self, is_closed: bool) -> Option<M> {
        let is_announced = self.is_peer_closing || !self.socket.codec().agreement.announces_closing;
        let proof = self.proof.take().filter(|_| is_closed && !is_announced);
        proof.or(self.report.take())
    }

    /// When the connection must be polled again even if nothing arrives.
    pub(super) fn deadline(&self, idle_timeout: Duration) -> Instant {
        let next_keep_alive = self.sent_at + idle_timeout / KEEP_ALIVES;
        next_keep_alive.min(self.received_at + idle_timeout)
    }

    /// When the connection is in doubt unless something arrives. A firewall or NAT may have forgotten it, and a new one would work.
    ///
    /// After [`trusted_until`](Self::trusted_until) at the earliest. So a slow peer, or one that answers nobody, is not dialled again and
    /// again.
    pub(super) fn doubted_at(&self, idle_timeout: Duration) -> Option<Instant> {
        let asked_at = self.asked_at?;
        // On an overloaded host, each needless handshake would make the next answer even later.
        let wait = (idle_timeout / DOUBT).max(self.slowest.0 * 2);
        Some((asked_at + wait).max(self.trusted_until))
    }

    /// When nothing has arrived for so long that a new connection of the same node counts.
    pub(super) fn silent_at(&self, idle_timeout: Duration) -> Instant {
        self.received_at.max(self.pinged_at) + idle_timeout / DOUBT
    }

    pub(super) fn standing(&self, now: Instant, idle_timeout: Duration) -> Standing {
        let doubted_at = self.doubted_at(idle_timeout);
        Standing {
            is_in_doubt: doubted_at.is_some_and(|at| now >= at),
            silence: now.saturating_duration_since(self.received_at.max(self.pinged_at)),
        }
    }

    /// Whether a message has arrived while another connection served the peer.
    pub(super) fn has_spoken(&self) -> bool {
        self.unread.is_some()
    }

    pub(super) fn take_first(&mut self) -> Option<M> {
        self.unread.take().map(|(message, _)| message)
    }

    /// Restarts the timeouts, because nobody has polled the mesh until now.
    pub(super) fn restart_timeouts(&mut self, now: Instant) {
        let asked_at = self.asked_at.map(|_| now);
        self.hear(now);
        self.asked_at = asked_at;
    }

    fn hear(&mut self, now: Instant) {
        self.received_at = now;
        if let Some(asked_at) = self.asked_at.take() {
            let (wait, (slowest, at)) = (now.saturating_duration_since(asked_at), self.slowest);
            if wait >= slowest || now > at + MEMORY {
                self.slowest = (wait, now);
            }
        }
    }

    /// Keeps an error of the socket for [`ConnectionSlot::poll_next`].
    fn fail(&mut self, error: CodecError, cx: &Context<'_>) {
        self.send_error = Some(error);
        cx.waker().wake_by_ref();
    }
}

impl<M: Wire> Connection<M> {
    /// Finds out whether this connection should replace the one that serves the peer now. `ours` is the cluster of this node.
    /// Reads one message, and keeps it for [`poll_message`](Self::poll_message).
    pub(super) fn poll_claim(
        &mut self,
        now: Instant,
        cx: &mut Context<'_>,
        ours: Option<u32>,
    ) -> Claim {
        if self.unread.is_none() {
            match self.poll_message(now, cx) {
                Poll::Pending => return Claim::Silent,
                Poll::Ready(Err(_)) => return Claim::Ended,
                Poll::Ready(Ok(message)) => self.unread = Some((message, now)),
            }
        }
        let Some((message, came)) = &self.unread else {
            return Claim::Silent;
        };
        match (message.cluster_id(), ours) {
            (Some(theirs), Some(ours)) if theirs == ours => Claim::Proven,
            (Some(_), Some(_)) => Claim::Foreign,
            _ => Claim::Unproven(now.saturating_duration_since(*came)),
        }
    }

    /// Tells the peer that another process has its id. If that frame is lost, the peer dials again, and is told again.
    pub(super) fn refuse_duplicate(mut self, is_final: bool) {
        let (mut codec, mut bytes) = (FrameCodec::<M>::new(MessageCodec::new()), BytesMut::new());
        let _ = codec.encode(Frame::Duplicate { is_final }, &mut bytes);
        write_at_once(self.socket.get_mut(), bytes);
    }

    /// Sends the ping and the pong that are due.
    #[cold]
    fn send_probes(&mut self, cx: &mut Context<'_>) -> Result<(), CodecError> {
        for (is_due, frame) in [
            (&mut self.owes_ping, Frame::Ping),
            (&mut self.owes_pong, Frame::Pong),
        ] {
            if *is_due && Pin::new(&mut self.socket).poll_ready(cx)?.is_ready() {
                Pin::new(&mut self.socket).start_send(frame)?;
                (*is_due, self.needs_flush) = (false, true);
            }
        }
        Ok(())
    }

    /// Sends a keep-alive if nothing was sent for a while.
    fn poll_keep_alive(
        &mut self,
        now: Instant,
        cx: &mut Context<'_>,
        idle_timeout: Duration,
    ) -> Result<(), CodecError> {
        if self.owes_ping || self.owes_pong {
            self.send_probes(cx)?;
        }
        let mut socket = Pin::new(&mut self.socket);
        if now >= self.sent_at + idle_timeout / KEEP_ALIVES {
            // A full socket needs no keep-alive: the peer still has to read what is in it.
            self.sent_at = now;
            if socket.as_mut().poll_ready(cx)?.is_ready() {
                socket.as_mut().start_send(Frame::KeepAlive)?;
                self.needs_flush = true;
            }
        }
        if self.needs_flush && socket.poll_flush(cx)?.is_ready() {
            self.needs_flush = false;
        }
        Ok(())
    }

    /// The next message. `Err(None)`: the peer has closed the connection.
    fn poll_message(
        &mut self,
        now: Instant,
        cx: &mut Context<'_>,
    ) -> Poll<Result<M, Option<CodecError>>> {
        if let Some((message, _)) = self.unread.take() {
            return Poll::Ready(Ok(message));
        }
        for _ in 0..MOST_KEEP_ALIVES {
            let Poll::Ready(frame) = Pin::new(&mut self.socket).poll_next(cx) else {
                // A long frame over a slow network takes longer than the idle timeout. Each part of it shows that the
                // peer is alive.
                let partial_len = self.socket.read_buffer().len();
                if mem::replace(&mut self.partial_len, partial_len) != partial_len {
                    self.hear(now);
                }
                return Poll::Pending;
            };
            let frame = match frame.transpose() {
                // With TLS, a process that was killed has sent no `close_notify`.
                Err(CodecError::Io(error))
                    if error.kind() == ErrorKind::UnexpectedEof
                        && self.socket.read_buffer().is_empty() =>
                {
                    None
                }
                frame => frame.map_err(Some)?,
            };
            match frame {
                Some(Frame::Message(message)) => {
                    self.hear(now);
                    return Poll::Ready(Ok(message));
                }
                Some(Frame::KeepAlive) => self.hear(now),
                Some(Frame::Closing) => self.is_peer_closing = true,
                Some(Frame::Ping) => {
                    self.owes_pong = true;
                    cx.waker().wake_by_ref();
                }
                Some(Frame::Pong) => {
                    self.probe = Probe::Answered;
                    self.hear(now);
                }
                Some(Frame::Duplicate { is_final }) => {
                    let is_final = is_final && self.socket.codec().agreement.process.is_some();
                    (self.refusal, self.is_peer_closing) = (Some(is_final), true);
                    return Poll::Ready(Err(None));
                }
                None => return Poll::Ready(Err(None)),
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl<M: Wire> ConnectionSlot<M> {
    pub(super) fn new() -> Self {
        Self {
            connection: None,
            not_sent: None,
        }
    }

    /// The next message, or an error. After an error other than [`MeshError::NotSent`], the caller removes the
    /// connection.
    pub(super) fn poll_next<I: Clone>(
        &mut self,
        peer: &I,
        now: Instant,
        cx: &mut Context<'_>,
        idle_timeout: Duration,
    ) -> Poll<Result<M, MeshError<I>>> {
        let peer = || peer.clone();
        if let Some(source) = self.not_sent.take() {
            let peer = peer();
            return Poll::Ready(Err(MeshError::NotSent { peer, source }));
        }
        let Some(connection) = &mut self.connection else {
            return Poll::Pending;
        };
        let sent = match connection.send_error.take() {
            Some(error) => Err(error),
            None => connection.poll_keep_alive(now, cx, idle_timeout),
        };
        // Messages come before errors of sending: a peer that stops sends its last messages before it closes the
        // connection.
        let error = match (connection.poll_message(now, cx), sent) {
            (Poll::Ready(Ok(message)), sent) => {
                connection.send_error = sent.err();
                if connection.report.is_none() {
                    connection.report = message.disconnected(false);
                    connection.proof = message.disconnected(true);
                }
                return Poll::Ready(Ok(message));
            }
            // A tokio socket seems empty to a task that has used up its budget.
            (Poll::Pending, Err(error)) if !has_budget_remaining() => {
                connection.fail(error, cx);
                return Poll::Pending;
            }
            (Poll::Ready(Err(None)), sent) => {
                // Linux reports a reset or a timeout only once. If a write got that error, the next read looks like a clean close,
                // although the peer may be running. After a real close, a write fails with `BrokenPipe`.
                match sent {
                    Ok(()) => {}
                    Err(CodecError::Io(error)) if error.kind() == ErrorKind::BrokenPipe => {}
                    Err(_) => connection.proof = None,
                }
                MeshError::Closed { peer: peer() }
            }
            (Poll::Ready(Err(Some(source))), _) | (Poll::Pending, Err(source)) => {
                MeshError::Broken {
                    peer: peer(),
                    source,
                }
            }
            (Poll::Pending, Ok(())) if now >= connection.received_at + idle_timeout => {
                MeshError::Silent {
                    peer: peer(),
                    idle_timeout,
                }
            }
            (Poll::Pending, Ok(())) => return Poll::Pending,
        };
        Poll::Ready(Err(error))
    }

    /// The connection, unless sending on it has failed.
    fn sendable(&mut self) -> Option<&mut Connection<M>> {
        let connection = self.connection.as_mut();
        connection.filter(|connection| connection.send_error.is_none())
    }
}

impl<M: Wire> Sink<M> for ConnectionSlot<M> {
    type Error = Infallible;

    /// Pending without a connection, so messages wait for the next one.
    fn poll_ready(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        let Some(connection) = self.sendable() else {
            return Poll::Pending;
        };
        match Pin::new(&mut connection.socket).poll_ready(cx) {
            Poll::Ready(Ok(())) => Poll::Ready(Ok(())),
            Poll::Ready(Err(error)) => {
                connection.fail(error, cx);
                Poll::Pending
            }
            Poll::Pending => Poll::Pending,
        }
    }

    fn start_send(mut self: Pin<&mut Self>, message: M) -> Result<(), Infallible> {
        if let Some(connection) = &mut self.connection {
            connection.sent_at = now();
            if message.expects_answer() {
                connection.asked_at.get_or_insert(connection.sent_at);
            }
            let sent = Pin::new(&mut connection.socket).start_send(Frame::Message(message));
            self.not_sent = sent.err().or(self.not_sent.take());
        }
        Ok(())
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        if self.not_sent.is_some() {
            cx.waker().wake_by_ref();
        }
        let Some(connection) = self.sendable() else {
            return Poll::Ready(Ok(()));
        };
        let flushed = Pin::new(&mut connection.socket).poll_flush(cx);
        flushed.map(|flushed| {
            if let Err(error) = flushed {
                connection.fail(error, cx);
            }
            Ok(())
        })
    }

    /// Ready when the peer has closed the connection too, or when it fails. A socket that is closed with unread bytes
    /// in it resets the connection, and the peer could lose the last messages.
    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        let Some(connection) = &mut self.connection else {
            return Poll::Ready(Ok(()));
        };
        // The errors below are discarded, and a later read would take a reset for a clean close.
        connection.proof = None;
        if connection.socket.codec().agreement.announces_closing && !connection.is_closing {
            if ready!(Pin::new(&mut connection.socket).poll_ready(cx)).is_err() {
                return Poll::Ready(Ok(()));
            }
            connection.is_closing = true;
            let _ = Pin::new(&mut connection.socket).start_send(Frame::Closing);
        }
        if ready!(Pin::new(&mut connection.socket).poll_close(cx)).is_ok() {
            while ready!(connection.poll_message(now(), cx)).is_ok() {}
        }
        Poll::Ready(Ok(()))
    }
}

impl<M> Drop for Connection<M> {
    /// Announces the end, because this process goes on. Otherwise the peer would assume that the process and its lease
    /// have ended.
    fn drop(&mut self) {
        if !self.socket.codec().agreement.announces_closing {
            return;
        }
        let mut bytes = self.socket.write_buffer_mut().split();
        if !self.is_closing {
            bytes.extend_from_slice(&CLOSING);
        }
        let nowhere: Box<dyn Io> = Box::new(tokio::io::empty());
        let mut io = mem::replace(self.socket.get_mut(), nowhere);
        if !write_at_once(&mut io, bytes) && !reset_on_drop(&*io) {
            tracing::debug!(
                "cannot announce the close on a full socket, so it stays open until this process exits"
            );
            mem::forget(io);
        }
    }
}

/// Makes the system reset a TCP connection when it is dropped. The peer does not take that for the end of the process.
/// `false` for other sockets, which cannot do that.
fn reset_on_drop(io: &dyn Io) -> bool {
    #[cfg(feature = "__rustls")]
    if let Some(below) = super::key::below(io) {
        return reset_on_drop(below);
    }
    let io: &dyn Any = io;
    let tcp = io.downcast_ref::<TcpStream>();
    tcp.is_some_and(|socket| socket.set_zero_linger().is_ok())
}

/// Whether the socket has taken everything, or is broken anyway.
fn write_at_once(io: &mut Box<dyn Io>, mut bytes: BytesMut) -> bool {
    let write = async {
        io.write_all_buf(&mut bytes).await?;
        io.flush().await
    };
    // The task may have used up its budget. The socket would seem to be full then.
    let write = pin!(unconstrained(write));
    match write.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(Ok(())) => true,
        Poll::Ready(Err(error)) => matches!(
            error.kind(),
            ErrorKind::BrokenPipe
                | ErrorKind::ConnectionAborted
                | ErrorKind::ConnectionReset
                | ErrorKind::NotConnected
                | ErrorKind::TimedOut
        ),
        Poll::Pending => false,
    }
}

#[cfg(test)]
mod tests;
