//! Decides which forwarded writes were probably lost, and which are only waiting on a slow link.
//!
//! A timeout cannot tell the two apart, and a copy of every late write would slow the link down further. So this works like TCP's RACK
//! and tail loss probe (RFC 8985): a late write is lost if one that was sent after it has been applied. Without that evidence, only the
//! newest late writes are sent again, and their outcome provides it.

use std::time::{Duration, Instant};

use super::{Attempt, FIRST_RETRY};
use crate::diagnostics::rate_limit::CALM_PERIOD;
use crate::raft::flow::Transfers;

/// A probe repeats the newest late writes that fit into this many bytes, and at least one.
const PROBE_BYTES: usize = 32 << 10;

/// The time per byte on a link of 1 Mbit/s. A longer delay is not blamed on the link, so a small write is never held back.
const SLOWEST: Duration = Duration::from_micros(8);

/// The longest wait for a slow link, which is half of a caller's default timeout.
const MAX_TRANSIT: Duration = Duration::from_secs(5);

/// The number of sizes of a backlog whose speed is measured: [`PROBE_BYTES`], twice as much, and so on. One figure for all sizes would
/// be wrong, because a single write crosses each link in turn, while a long backlog keeps all of them busy.
const SIZES: usize = 8;

/// The transmissions of one write in one term.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    /// The numbers of its first and its latest transmission, among those of all writes.
    first: u64,
    latest: u64,
    began: Instant,
    /// The bytes that were in flight at its first transmission, including its own.
    backlog: usize,
    attempt: Attempt,
}

impl Sent {
    pub(super) fn term(&self) -> u64 {
        self.attempt.term
    }

    pub(super) fn is_repeated(&self) -> bool {
        self.first != self.latest
    }

    fn size_class(&self) -> Option<usize> {
        let class = (self.backlog / PROBE_BYTES).checked_ilog2()?;
        Some((class as usize).min(SIZES - 1))
    }

    fn backlog(&self) -> u32 {
        u32::try_from(self.backlog).unwrap_or(u32::MAX)
    }
}

#[derive(Debug, Default)]
pub(super) struct LossDetector {
    transmissions: u64,
    /// This transmission, or a later one, has reached the leader.
    delivered: u64,
    /// For each size of a backlog, the time per byte that the last write behind such a backlog took, and when that was measured.
    time_per_byte: [Option<(Duration, Instant)>; SIZES],
    next_probe: Option<Instant>,
    transfers: Transfers,
}

impl LossDetector {
    pub(super) fn on_sent(
        &mut self,
        now: Instant,
        term: u64,
        previous: Option<Sent>,
        backlog: usize,
    ) -> Sent {
        self.transmissions += 1;
        let attempt = Attempt::after(previous.map(|it| it.attempt), term, now);
        let new = Sent {
            first: self.transmissions,
            latest: self.transmissions,
            began: now,
            backlog,
            attempt,
        };
        match previous.filter(|it| it.term() == term) {
            Some(previous) => Sent {
                latest: new.latest,
                attempt,
                ..previous
            },
            None => new,
        }
    }

    pub(super) fn on_applied(&mut self, now: Instant, sent: &Sent) {
        // It is unknown which copy has arrived, so only the first one counts.
        self.delivered = self.delivered.max(sent.first);
        if let Some(time) = (sent.size_class()).and_then(|it| self.time_per_byte.get_mut(it)) {
            *time = Some((
                now.saturating_duration_since(sent.began) / sent.backlog(),
                now,
            ));
            // While a long backlog keeps shrinking, the later writes are probably still on their way.
            self.next_probe = self.next_probe.max(Some(now + FIRST_RETRY));
        }
    }

    pub(super) fn note_transfers(&mut self, transfers: Transfers) {
        self.transfers = transfers;
    }

    /// Whether a later write has overtaken this one. The usual pause still applies, because a transport may reorder messages.
    pub(super) fn is_lost(&self, now: Instant, sent: &Sent) -> bool {
        sent.latest < self.delivered && now >= sent.attempt.retry_at
    }

    /// Whether the write takes more than twice as long as the link's recent speed explains.
    pub(super) fn is_late(&self, now: Instant, sent: &Sent) -> bool {
        let measured = sent
            .size_class()
            .and_then(|it| *self.time_per_byte.get(it)?);
        let recent = measured.filter(|(_, at)| now < *at + CALM_PERIOD);
        let per_byte = match self.transfers.progressed_at {
            // The data may be this write, on its way to the leader or back as an entry.
            Some(at) if now < at + FIRST_RETRY => SLOWEST,
            _ => recent.map_or(Duration::ZERO, |(time, _)| SLOWEST.min(time * 2)),
        };
        now >= sent.attempt.retry_at
            && now >= sent.began + MAX_TRANSIT.min(per_byte * sent.backlog())
    }

    /// Chooses the late writes that are sent again. Each comes with its key and its length.
    pub(super) fn probe<K>(&mut self, now: Instant, mut late: Vec<(K, usize, Sent)>) -> Vec<K> {
        // Behind a backlog, a copy could reach the leader after this node has reported the commit, and would be appended again.
        if self.transfers.is_sending || self.next_probe.is_some_and(|at| now < at) {
            return Vec::new();
        }
        late.sort_unstable_by_key(|(_, _, sent)| sent.first);
        let (mut keys, mut bytes) = (Vec::new(), 0);
        while let Some((key, len, sent)) = late.pop()
            && (keys.is_empty() || bytes + len <= PROBE_BYTES)
        {
            keys.push(key);
            bytes += len;
            // Probes take at most a quarter of the slowest link, unless this one is itself overdue by then.
            let transit = SLOWEST * u32::try_from(bytes).unwrap_or(u32::MAX);
            let retry = Attempt::after(Some(sent.attempt), sent.term(), now);
            self.next_probe = Some(retry.retry_at.min(now + transit * 4));
        }
        keys
    }
}
