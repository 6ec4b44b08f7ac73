//! Dials one peer again and again, for a mesh and for a `Dialer`: when, at which address, and what is logged about it.
//!
//! Absent here: what is said in a handshake, and timers. The owner begins an attempt when it is [due](PeerDialer::due_at), and polls it.

use std::fmt::Display;
use std::time::{Duration, Instant};

use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;

use super::absence::{Absence, AbsenceLog, FailedDial};
use super::addr::PeerAddr;
use super::backoff::Backoff;
use super::cause::Cause;
use super::handshake::HandshakeError;
use super::route::Route;
use super::sockets::{Connector, Opening};
use crate::diagnostics::notices::Notices;
use crate::types::id::Id;

/// This node's end of its connections: the resources that all peers share.
pub(super) struct Endpoint<I> {
    pub(super) connector: Connector,
    /// Where this node listens, if that is known.
    pub(super) listening_at: Option<PeerAddr>,
    pub(super) rng: Xoshiro256PlusPlus,
    pub(super) notices: Notices<I>,
    absences: AbsenceLog<I>,
}

impl<I: Id> Endpoint<I> {
    pub(super) fn new(connector: Connector, max_backoff: Duration, seed: u64) -> Self {
        Self {
            connector,
            listening_at: None,
            notices: Notices::new(max_backoff),
            rng: Xoshiro256PlusPlus::seed_from_u64(seed),
            absences: AbsenceLog::new(),
        }
    }
}

/// Why an attempt has failed.
pub(super) enum Failure<I> {
    /// This other node has answered.
    WrongId(I),
    /// The handshake of a mesh, which includes connecting, has failed.
    Mesh(HandshakeError),
    /// The user's handshake has returned this error.
    Rejected(String),
    /// The user's handshake has not begun, or not finished.
    Unreachable(Cause, String),
}

/// The attempts `A` to connect to one peer.
pub(super) struct PeerDialer<A> {
    /// `None`: an unlisted node, which has dialled this one.
    addr: Option<PeerAddr>,
    /// The addresses that the peer's host name has resolved to.
    route: Route,
    state: State<A>,
    backoff: Backoff,
    /// `None`: the peer has no connection.
    connected_at: Option<Instant>,
    /// The number of connections in a row that have ended sooner than the maximum backoff.
    brief_connections: u32,
    absence: Absence,
}

/// ```text
///              the pause is over, and the owner needs a connection
///   Waiting ───────────────────────────────────────────────────────▶ Dialling
///      ▲                                                                │
///      └────────────── connected, refused, unreachable, timed out ──────┘
/// ```
enum State<A> {
    /// Until that instant at least.
    Waiting(Instant),
    Dialling(A),
}

impl<A> PeerDialer<A> {
    pub(super) fn new(backoff: Backoff, now: Instant) -> Self {
        Self {
            addr: None,
            route: Route::default(),
            state: State::Waiting(now),
            backoff,
            connected_at: None,
            brief_connections: 0,
            absence: Absence::default(),
        }
    }

    pub(super) fn addr(&self) -> Option<&PeerAddr> {
        self.addr.as_ref()
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connected_at.is_some()
    }

    pub(super) fn brief_connections(&self) -> u32 {
        self.brief_connections
    }

    /// When the next attempt may begin. `None`: one is under way, or the peer has no address.
    pub(super) fn due_at(&self) -> Option<Instant> {
        match self.state {
            State::Waiting(until) => self.addr.as_ref().map(|_| until),
            State::Dialling(_) => None,
        }
    }

    /// The attempt that is under way.
    pub(super) fn attempt(&mut self) -> Option<&mut A> {
        match &mut self.state {
            State::Waiting(_) => None,
            State::Dialling(attempt) => Some(attempt),
        }
    }

    /// Sets the address, and makes the next attempt due.
    pub(super) fn set_addr(&mut self, addr: PeerAddr, now: Instant) {
        if self.addr.as_ref() != Some(&addr) {
            self.route = Route::default();
        }
        self.addr = Some(addr);
        self.backoff.reset();
        self.cancel(now);
    }

    /// Cancels the attempt or the pause.
    pub(super) fn cancel(&mut self, now: Instant) {
        self.state = State::Waiting(now);
    }

    /// Begins to connect, and turns that into an attempt.
    pub(super) fn begin(&mut self, connector: &mut Connector, attempt: impl FnOnce(Opening) -> A) {
        if let Some(addr) = &self.addr {
            self.state = State::Dialling(attempt(connector(addr.clone(), &self.route)));
        }
    }

    /// The attempt has reached the right node, so the next one tries the same IP address first.
    pub(super) fn keep_route(&self) {
        self.route.settle(true);
    }

    /// Returns the connection of a successful handshake, unless another node than `id` has answered.
    pub(super) fn verify<I: Id, C>(&self, id: &I, answer: (I, C)) -> Result<C, Failure<I>> {
        let (found, connection) = answer;
        if found != *id {
            return Err(Failure::WrongId(found));
        }
        self.keep_route();
        Ok(connection)
    }

    /// Ends the attempt, and starts the pause before the next one.
    pub(super) fn finish(&mut self, rng: &mut Xoshiro256PlusPlus, now: Instant) {
        self.route.settle(false);
        self.state = State::Waiting(now + self.backoff.pause(rng));
    }

    /// Logs a failed attempt. The absence of a peer that `is_excused` causes no warning.
    #[cold]
    pub(super) fn report<I: Id>(
        &mut self,
        id: &I,
        failure: Failure<I>,
        is_excused: bool,
        endpoint: &mut Endpoint<I>,
        now: Instant,
    ) {
        let Some(addr) = &self.addr else { return };
        let mut mismatch = |problem: String| {
            endpoint.notices.warn(Some(id), &problem, now);
            (Cause::Mismatch, problem)
        };
        let (cause, error) = match failure {
            Failure::WrongId(found) => mismatch(format!(
                "{found:?} answers at {addr}, which is configured as the address of this peer"
            )),
            Failure::Mesh(error) => {
                let (cause, hint) = (Cause::of_handshake(&error), error.hint_for_dial());
                if cause == Cause::Mismatch {
                    mismatch(format!(
                        "cannot connect with this peer at {addr}: {error}{hint}"
                    ));
                }
                (cause, error.to_string())
            }
            Failure::Rejected(error) => mismatch(format!(
                "the handshake with this peer at {addr} failed: {error}"
            )),
            Failure::Unreachable(cause, error) => (cause, error),
        };
        if !self.is_connected() {
            let dial = FailedDial {
                peer: id,
                addr,
                route: &self.route,
                cause,
                error: &error,
                listening_at: endpoint.listening_at.as_ref(),
            };
            (endpoint.absences).on_failure(&mut self.absence, &dial, is_excused, now);
        }
    }

    /// The peer has a connection that was opened at `since`, by either side.
    pub(super) fn on_connected<I: Id>(
        &mut self,
        id: &I,
        since: Instant,
        endpoint: &mut Endpoint<I>,
    ) {
        self.connected_at = Some(since);
        if self.absence.end() {
            tracing::info!(peer = ?id, "connected to a peer that could not be reached");
        }
        endpoint.notices.connected(id);
    }

    /// The connection has ended, so a pause begins unless an attempt is under way. A loss that `is_excused` causes no warning.
    #[cold]
    pub(super) fn on_lost<I: Id>(
        &mut self,
        id: &I,
        error: Option<&dyn Display>,
        is_excused: bool,
        endpoint: &mut Endpoint<I>,
        now: Instant,
    ) {
        let since = self.connected_at.take().unwrap_or(now);
        let lasted = now.saturating_duration_since(since);
        self.backoff.connection_lasted(lasted);
        self.brief_connections = match lasted < self.backoff.max() {
            true => self.brief_connections.saturating_add(1),
            false => 0,
        };
        if let State::Waiting(until) = &mut self.state {
            *until = now + self.backoff.pause(&mut endpoint.rng);
        }
        let times = self.brief_connections;
        if times > 1 && times.is_power_of_two() {
            // An error names its peer.
            let peer = error.is_none().then_some(tracing::field::debug(id));
            let error = error.map(tracing::field::display);
            tracing::info!(
                peer,
                times,
                error,
                "every connection closes right after the handshake: see the log of this peer"
            );
        }
        if let Some(addr) = self.addr.as_ref().filter(|_| !is_excused) {
            (endpoint.absences).on_loss(&mut self.absence, id, addr, error, now);
        }
    }
}
