//! Accepts sockets and runs a limited number of handshakes on them, for a mesh and for an `Acceptor`.
//!
//! Absent here: what is said in a handshake, and timers. The owner polls again at the [deadline](Listener::deadline).

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use rand::RngExt;

use super::backoff::Backoff;
use super::pending::{PendingHandshake, Progress};
use super::sockets::Incoming;
use crate::diagnostics::rate_limit::FaultLog;
use crate::runtime::clock::now;

/// The number of connections that one [`Turn`] accepts before it lets other tasks run.
const MAX_ACCEPTS: usize = 8;

/// A stream of sockets `S`, and the handshakes `F` that are under way on them.
pub(super) struct Listener<S, F> {
    /// `None`: the stream has ended, or there never was one.
    incoming: Option<Incoming<S>>,
    /// At most `max_pending` handshakes, the oldest first.
    pending: Vec<PendingHandshake<F>>,
    pub(super) max_pending: usize,
    /// `None`: a new connection evicts a handshake at once.
    rush: Option<Rush>,
    backoff: Backoff,
    /// A process without free file descriptors fails every `accept` at once, so retrying without a pause would spin.
    paused_until: Option<Instant>,
    /// At the limit of file descriptors, each client that leaves lets one `accept` succeed, and the next one fails again.
    failures: FaultLog,
}

pub(super) enum Event<T> {
    /// A handshake has begun, possibly in the place of another one.
    Accepted { has_evicted: bool },
    /// A handshake has ended with this result.
    Finished(T),
    /// The listener has failed, and is paused.
    Failed { error: io::Error, is_repeat: bool },
}

/// The work that one poll of the owner has done so far.
#[derive(Default)]
pub(super) struct Turn {
    /// The handshakes before this index have been polled.
    polled: usize,
    accepts: usize,
}

impl<S, F> Listener<S, F> {
    pub(super) fn new(incoming: Option<Incoming<S>>, max_pending: usize, backoff: Backoff) -> Self {
        Self {
            incoming,
            pending: Vec::new(),
            max_pending,
            rush: None,
            backoff,
            paused_until: None,
            failures: FaultLog::default(),
        }
    }

    /// Prepares for a [`Rush`] of more clients than `max_pending`.
    #[cfg(feature = "replicated")]
    pub(super) fn expect_rushes(&mut self) {
        self.rush = Some(Rush::default());
    }

    /// A handshake has succeeded, or no connection is waiting for a place.
    pub(super) fn on_progress(&mut self) {
        if let Some(rush) = &mut self.rush {
            rush.stalled_since = None;
        }
    }

    /// Cancels the handshakes, and forgets the failures of the listener.
    pub(super) fn reset(&mut self) {
        self.pending.clear();
        (self.paused_until, self.failures) = (None, FaultLog::default());
    }

    /// Closes the listener, and cancels the handshakes.
    pub(super) fn close(&mut self) {
        self.incoming = None;
        self.reset();
    }

    pub(super) fn is_terminated(&self) -> bool {
        self.incoming.is_none() && self.pending.is_empty()
    }

    pub(super) fn pending(&self) -> usize {
        self.pending.len()
    }

    /// When the listener must be polled again even if nobody connects.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let stalled_until = || Some(self.rush.as_ref()?.stalled_since? + Rush::PATIENCE);
        self.paused_until.or_else(stalled_until)
    }
}

impl<S, F: Future + Unpin> Listener<S, F> {
    /// Continues the handshakes, and then accepts sockets and calls `begin` for each. The owner starts each of its own polls with a
    /// new `turn`, so that every handshake is polled once and learns the current waker.
    pub(super) fn poll(
        &mut self,
        turn: &mut Turn,
        rng: &mut impl RngExt,
        cx: &mut Context<'_>,
        begin: impl FnOnce(S, Arc<Progress>) -> F,
    ) -> Poll<Event<F::Output>> {
        while let Some(handshake) = self.pending.get_mut(turn.polled) {
            if let Poll::Ready(result) = handshake.poll(cx) {
                self.pending.remove(turn.polled);
                return Poll::Ready(Event::Finished(result));
            }
            turn.polled += 1;
        }
        while turn.accepts < MAX_ACCEPTS {
            turn.accepts += 1;
            match ready!(self.poll_socket(cx)) {
                Ok(socket) => {
                    self.failures.end();
                    let has_evicted = self.make_room();
                    // A peer speaks first when it dials, so most handshakes finish in this turn and never occupy a place.
                    turn.polled = self.pending.len();
                    let handshake = PendingHandshake::new(|progress| begin(socket, progress));
                    self.pending.push(handshake);
                    return Poll::Ready(Event::Accepted { has_evicted });
                }
                Err(error) if is_of_one_connection(&error) => {}
                Err(error) => return Poll::Ready(self.pause(error, rng)),
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn poll_socket(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<S>> {
        let Some(incoming) = &mut self.incoming else {
            return Poll::Pending;
        };
        self.paused_until.take_if(|until| *until <= now());
        let is_full = self.pending.len() >= self.max_pending;
        if self.paused_until.is_some()
            || (is_full && self.rush.as_mut().is_some_and(|it| it.must_wait(now())))
        {
            return Poll::Pending;
        }
        match incoming.as_mut().poll_next(cx) {
            Poll::Ready(Some(accepted)) => return Poll::Ready(accepted),
            Poll::Ready(None) => self.incoming = None,
            Poll::Pending => {}
        }
        self.on_progress();
        Poll::Pending
    }

    /// Evicts a handshake if all places are taken, and returns whether it has done so.
    ///
    /// Silent clients go first, so that a flood of them cannot lock out a peer. The newer half is spared, because a peer is also silent
    /// until its first bytes arrive. Otherwise clients that only begin a handshake would make that peer the first to be evicted.
    fn make_room(&mut self) -> bool {
        let is_full = self.pending.len() >= self.max_pending;
        if is_full {
            let mut older = self.pending.iter().take(self.max_pending.div_ceil(2));
            let silent = older.position(PendingHandshake::is_silent);
            self.pending.remove(silent.unwrap_or(0));
        }
        is_full
    }

    #[cold]
    fn pause(&mut self, error: io::Error, rng: &mut impl RngExt) -> Event<F::Output> {
        let now = now();
        let is_repeat = !self.failures.is_calm(now);
        if !is_repeat {
            self.backoff.reset();
        }
        self.paused_until = Some(now + self.backoff.pause(rng));
        if self.failures.caused_by(&error).record(now) {
            tracing::warn!(%error, "cannot accept connections");
        }
        Event::Failed { error, is_repeat }
    }
}

/// Whether a connection has ended while it waited to be accepted, which is no failure of the listener.
fn is_of_one_connection(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::ConnectionAborted
            | ErrorKind::ConnectionReset
            | ErrorKind::ConnectionRefused
            | ErrorKind::Interrupted
    )
}

/// Lets connections wait in the listener's backlog while all places are taken by handshakes that make progress. When a thousand clients
/// reconnect after a failover, they would otherwise evict each other, and none would get through.
#[derive(Default)]
pub(super) struct Rush {
    /// Since when connections have been waiting without any handshake succeeding.
    stalled_since: Option<Instant>,
    /// Until then, new connections evict handshakes, because unauthenticated clients seem to be holding the places.
    evicts_until: Option<Instant>,
}

impl Rush {
    pub(super) const PATIENCE: Duration = Duration::from_secs(1);
    const EVICTION_TIME: Duration = Duration::from_secs(10);

    /// Returns whether a new connection must wait for a place.
    fn must_wait(&mut self, now: Instant) -> bool {
        if self.evicts_until.is_some_and(|until| now < until) {
            return false;
        }
        if now < *self.stalled_since.get_or_insert(now) + Self::PATIENCE {
            return true;
        }
        (self.stalled_since, self.evicts_until) = (None, Some(now + Self::EVICTION_TIME));
        false
    }
}
