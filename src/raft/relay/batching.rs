//! Lets the writes of a busy node gather, so that they share their messages, syncs and thread wakeups.
//!
//! tokio polls the node right after each caller, so every write would otherwise travel alone. With 64 callers on three nodes, batches
//! save about 7% of the CPU time per write.
//!
//! ```text
//!   open ── a batch leaves, and the node is busy ──▶ gathering ── it is no longer busy, or MAX_DELAY has passed ──▶ open
//! ```

use std::time::{Duration, Instant};

use crate::raft::entry::RECORD_HEADER;
use crate::raft::message::Forward;

/// A node is busy while this many writes are on their way. With fewer callers, no write ever waits.
const MIN_IN_FLIGHT: u64 = 4;

/// The longest wait, which tokio rounds up to its next tick. Without it, a write on a slow link would wait for a whole round trip.
const MAX_DELAY: Duration = Duration::from_millis(1);

/// The leader holds at most this many bytes of forwarded writes. A larger batch would save little.
const MAX_HELD: usize = 64 << 10;

#[derive(Debug)]
pub(super) struct Batching<I> {
    /// The end of the wait, while writes gather.
    until: Option<Instant>,
    /// The messages that have reached the leader meanwhile. The node's own writes wait in their queue.
    held: Vec<(I, Forward)>,
    held_bytes: usize,
    /// The leader has appended the writes of another node since the last batch.
    has_appended: bool,
}

impl<I: Clone> Batching<I> {
    pub(super) fn new() -> Self {
        Self {
            until: None,
            held: Vec::new(),
            held_bytes: 0,
            has_appended: false,
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.until
    }

    /// Records how many writes were in flight before and after the node has taken the waiting ones.
    pub(super) fn end_batch(&mut self, now: Instant, before: u64, after: u64) {
        // An empty batch begins no wait, or a node without a majority would wake up every millisecond.
        let has_writes = std::mem::take(&mut self.has_appended) || after > before;
        self.until = (has_writes && after >= MIN_IN_FLIGHT).then(|| now + MAX_DELAY);
    }

    /// Ends the wait if it is over. Returns whether new writes may leave.
    pub(super) fn try_open(&mut self, now: Instant, in_flight: u64) -> bool {
        (self.until).take_if(|until| now >= *until || in_flight < MIN_IN_FLIGHT);
        self.until.is_none()
    }

    /// Keeps the writes of another node for the next batch. Returns `false` if they must be appended now, after the held ones.
    pub(super) fn try_hold(&mut self, from: &I, forward: &Forward) -> bool {
        let lengths = forward.proposals.iter().map(|it| it.len() + RECORD_HEADER);
        let bytes = self.held_bytes + lengths.sum::<usize>();
        let may_hold = self.until.is_some() && bytes <= MAX_HELD;
        if may_hold {
            self.held.push((from.clone(), forward.clone()));
            self.held_bytes = bytes;
        }
        self.has_appended |= !may_hold;
        may_hold
    }

    /// Returns the held messages in the order of their arrival.
    pub(super) fn release(&mut self) -> impl Iterator<Item = (I, Forward)> {
        self.held_bytes = 0;
        self.held.drain(..)
    }
}
