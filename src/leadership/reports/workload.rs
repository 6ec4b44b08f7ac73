//! [`Workload`]: the work that runs under a node's lease, and whether more may start.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use super::busy::Busy;
use super::guard_count::GuardCount;
use crate::leadership::lease::Token;

#[derive(Debug)]
pub(crate) struct Workload {
    /// The `Term`s, and the runs that count like one.
    holds: AtomicUsize,
    guards: GuardCount,
    threads: Busy,
    /// The last term in which jobs may start. Only a node with a state machine holds them back.
    ready_term: AtomicU64,
    /// The last term that has had a warning about requests that outlived it.
    cut_requests: AtomicU64,
}

impl Workload {
    pub(super) fn new() -> Self {
        Self {
            holds: 0.into(),
            guards: GuardCount::default(),
            threads: Busy::default(),
            ready_term: u64::MAX.into(),
            cut_requests: 0.into(),
        }
    }

    /// Makes a planned handover wait until [`release`](Self::release) is called.
    pub(crate) fn hold(&self) {
        self.holds.fetch_add(1, Ordering::AcqRel);
    }

    pub(crate) fn release(&self) {
        self.holds.fetch_sub(1, Ordering::AcqRel);
    }

    pub(crate) const fn guards(&self) -> &GuardCount {
        &self.guards
    }

    /// The threads on which the node's jobs do blocking work.
    pub(crate) const fn threads(&self) -> &Busy {
        &self.threads
    }

    pub(crate) fn has_term_or_guard(&self) -> bool {
        self.holds.load(Ordering::Acquire) > 0 || !self.guards.is_zero()
    }

    pub(crate) fn ready_term(&self) -> u64 {
        self.ready_term.load(Ordering::Acquire)
    }

    #[cfg(feature = "raft")]
    pub(crate) fn set_ready_term(&self, term: u64) {
        self.ready_term.store(term, Ordering::Release);
    }

    /// Notes a request that has outlived its lease. Returns whether it is the first under this token.
    pub(super) fn count_cut_request(&self, token: Token) -> bool {
        self.cut_requests.fetch_max(token.0, Ordering::Relaxed) < token.0
    }
}
