//! [`Lease`]: the term that a node leads, and when its lease ends.

#[cfg(feature = "groups")]
pub(crate) mod extension;
mod token;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::types::id::Id;
use crate::types::state::NodeState;
pub use token::Token;

/// The term that a node leads and the end of its lease. Only the node writes. Readers take no lock.
#[derive(Debug)]
pub(crate) struct Lease {
    /// The instant from which `end` counts.
    origin: Instant,
    /// The shortest lease, which a lone leader has left at any time.
    span: Duration,
    /// The last term of which a lease was shown, or 0.
    term: AtomicU64,
    /// The end of the lease, in nanoseconds since `origin`, or [`ALONE`], or [`OVER`].
    end: AtomicU64,
    /// For a group of `Groups`: what extends the lease besides the node's own heartbeats.
    #[cfg(feature = "groups")]
    extension: arc_swap::ArcSwapOption<extension::LeaseExtension>,
}

/// Stands for a lease without an end: the leader is a quorum by itself.
///
/// Nobody else can lead before that leader installs a second voter, even if its owner does not poll it. The owner's views see
/// the end of the new lease before the new membership leaves the node.
const ALONE: u64 = u64::MAX;

/// Stands for a lease that is over. It never comes back: the next lease has another term, so that no two runs of a job get the
/// same token.
const OVER: u64 = 0;

impl Lease {
    pub(super) fn new(origin: Instant, span: Duration) -> Self {
        Self {
            origin,
            span,
            term: AtomicU64::new(0),
            end: AtomicU64::new(OVER),
            #[cfg(feature = "groups")]
            extension: arc_swap::ArcSwapOption::empty(),
        }
    }

    /// The length of the shortest lease.
    pub(crate) const fn span(&self) -> Duration {
        self.span
    }

    /// The term and the end of its lease, as written together. `None`: there is no lease, or it is over.
    pub(super) fn load(&self) -> Option<(u64, u64)> {
        let term = self.term.load(Ordering::Acquire);
        let end = self.end.load(Ordering::Acquire);
        // A writer sets the term to 0 before it writes the end of another term's lease.
        let is_same_term = self.term.load(Ordering::Acquire) == term;
        (term != 0 && end != OVER && is_same_term).then_some((term, end))
    }

    /// The end of a lease. The caller has read the clock before: a lone leader may install a second voter at any later instant, and
    /// its lease runs from there.
    pub(super) fn decode(&self, now: Instant, end: u64) -> Instant {
        match end {
            ALONE => now + self.span,
            nanos => self.origin + Duration::from_nanos(nanos),
        }
    }

    /// The lease that holds at `now`, and its end.
    ///
    /// The first reader that finds the lease expired ends it for all, and calls `on_expiry`. The node may be about to extend
    /// it, and learns from [`has_expired`](Self::has_expired) that it is too late.
    pub(super) fn held_at(
        &self,
        now: Instant,
        on_expiry: impl FnOnce(),
    ) -> Option<(Token, Instant)> {
        loop {
            // Read first. When an extension ends, the node has already written how far it went.
            #[cfg(feature = "groups")]
            let extended = self
                .extension
                .load()
                .as_ref()
                .and_then(|it| Some((it.term, it.lease_end()?)));
            let (term, nanos) = self.load()?;
            let end = self.decode(now, nanos);
            #[cfg(feature = "groups")]
            let end = match extended {
                Some((of, extended)) if of == term => end.max(extended),
                _ => end,
            };
            if now < end {
                return Some((Token(term), end));
            }
            let ended = self
                .end
                .compare_exchange(nanos, OVER, Ordering::AcqRel, Ordering::Acquire);
            if ended.is_ok() {
                on_expiry();
                return None;
            }
        }
    }

    /// The token of the lease that holds at `now`.
    pub(super) fn token_at(&self, now: Instant, on_expiry: impl FnOnce()) -> Option<Token> {
        // The extension is read only if it matters. Most often the lease itself holds.
        let lease = self.load().filter(|(_, end)| now < self.decode(now, *end));
        match lease {
            Some((term, _)) => Some(Token(term)),
            None => self.held_at(now, on_expiry).map(|(token, _)| token),
        }
    }

    /// Whether the node or a view has seen the lease with this token end. This does not read the clock.
    pub(crate) fn is_over(&self, token: Token) -> bool {
        self.load().is_none_or(|(term, _)| term != token.0)
    }

    /// Whether the lease of this term was shown, and is over.
    pub(super) fn has_expired(&self, term: u64) -> bool {
        self.term.load(Ordering::Acquire) == term && self.end.load(Ordering::Acquire) == OVER
    }

    /// The lease that this state shows, in the form that [`load`](Self::load) returns.
    pub(super) fn encode<I: Id>(&self, state: &NodeState<I>) -> Option<(u64, u64)> {
        let end = state.lease()?;
        let end = if state.leads_alone() {
            ALONE
        } else {
            nanos_since(self.origin, end)
        };
        Some((state.term(), end))
    }

    /// Writes the lease, in the form that [`load`](Self::load) returns. `None`: the last one is over.
    ///
    /// If that ends the last lease, `on_end` gets its token, before the next one becomes visible.
    pub(super) fn write(&self, lease: Option<(u64, u64)>, on_end: impl FnOnce(Token)) {
        let shown = self.term.load(Ordering::Relaxed);
        let (term, end) = lease.unwrap_or((shown, OVER));
        if term == shown {
            let extend = |before| (before != OVER).then_some(end);
            let _ = self
                .end
                .try_update(Ordering::AcqRel, Ordering::Acquire, extend);
            if lease.is_none() {
                on_end(Token(shown));
            }
        } else {
            self.term.store(0, Ordering::Release);
            on_end(Token(shown));
            self.end.store(end, Ordering::Release);
            self.term.store(term, Ordering::Release);
        }
    }

    /// Replaces what extends the lease. A reader that still holds the old extension gets nothing more from it.
    #[cfg(feature = "groups")]
    pub(super) fn set_extension(&self, extension: Option<extension::LeaseExtension>) {
        if let Some(old) = self.extension.swap(extension.map(Into::into)) {
            old.invalidate();
        }
    }
}

/// An instant in a form that fits an atomic.
pub(super) fn nanos_since(origin: Instant, at: Instant) -> u64 {
    u64::try_from(at.saturating_duration_since(origin).as_nanos()).unwrap_or(u64::MAX)
}
