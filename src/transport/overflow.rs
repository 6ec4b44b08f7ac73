//! Counts and logs the messages that did not fit into a peer's queue.

use std::fmt;

use super::queue::{MAX_BYTES, MAX_COUNT, Overflow};
use crate::diagnostics::notices::Notices;
use crate::runtime::clock::now;

/// The overflows of all queues of one sink. They share a rate limit, so that neither many peers nor reconnects can flood the log.
#[derive(Debug, Default)]
pub(super) struct OverflowLog {
    count: u64,
    /// `None` until the first warning, because each peer's queue has a log that it may never use.
    notices: Option<Box<Notices>>,
}

impl OverflowLog {
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    #[cold]
    pub(super) fn record(&mut self, peer: &dyn fmt::Debug, overflow: Overflow) {
        self.count = self.count.saturating_add(1);
        if overflow.is_retransmitted {
            return;
        }
        let mib = MAX_BYTES >> 20;
        let detail = format_args!(
            "peer {peer:?} has reached the limit of {MAX_COUNT} messages or {mib} MiB; \
             send more slowly, or use your own channel with backpressure for messages that must arrive"
        );
        let topic = "dropping messages because a send queue is full";
        let notices = self.notices.get_or_insert_default();
        notices.warn_of(topic, &detail, now());
    }

    /// Logs the total once the overflows have stopped. The sink calls this whenever it flushes, so it needs no timer.
    #[inline]
    pub(super) fn expire(&mut self) {
        if let Some(notices) = self.notices.as_mut().filter(|it| !it.is_empty()) {
            notices.expire(now());
        }
    }
}
