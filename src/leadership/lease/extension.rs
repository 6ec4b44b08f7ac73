//! Extends the lease of one group through the heartbeats that all groups of a node share.
//!
//! Absent here: why an answered link heartbeat counts for a group. `groups` decides that.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The links whose answered heartbeats extend the lease of one group, without any work for the group itself.
#[derive(Debug)]
pub(crate) struct LeaseExtension {
    /// The term whose lease is extended.
    pub(super) term: u64,
    /// How many links must have answered.
    quorum: usize,
    /// The links to voters. Each comes with the first round that counts for this group, and for how long an answered round counts.
    links: Box<[(Arc<AnsweredRound>, u64, Duration)]>,
    is_valid: AtomicBool,
}

/// The newest round of a link that was answered. Readers take no lock.
#[derive(Debug)]
pub(crate) struct AnsweredRound {
    /// Rounds are microseconds since this instant.
    origin: Instant,
    round: AtomicU64,
}

impl AnsweredRound {
    const NONE: u64 = u64::MAX;

    pub(crate) fn new(origin: Instant, round: Option<u64>) -> Self {
        Self {
            origin,
            round: AtomicU64::new(round.unwrap_or(Self::NONE)),
        }
    }

    pub(crate) fn set(&self, round: u64) {
        self.round.store(round, Ordering::Release);
    }

    /// When the newest answered round was sent, if it is `first` or a later one.
    fn sent_at(&self, first: u64) -> Option<Instant> {
        let round = self.round.load(Ordering::Acquire);
        let counts = round != Self::NONE && round >= first;
        counts.then(|| self.origin + Duration::from_micros(round))
    }
}

impl LeaseExtension {
    pub(crate) fn new(
        term: u64,
        quorum: usize,
        links: Box<[(Arc<AnsweredRound>, u64, Duration)]>,
    ) -> Self {
        Self {
            term,
            quorum,
            links,
            is_valid: AtomicBool::new(true),
        }
    }

    /// Later answers of the links no longer count.
    pub(super) fn invalidate(&self) {
        self.is_valid.store(false, Ordering::Release);
    }

    /// The end of the lease that a quorum of links has confirmed.
    pub(super) fn lease_end(&self) -> Option<Instant> {
        let answered = || {
            let links = self.links.iter();
            links.filter_map(|(link, first, span)| Some(link.sent_at(*first)? + *span))
        };
        let has_quorum =
            |end: &Instant| answered().filter(|other| other >= end).count() >= self.quorum;
        let end = answered().filter(has_quorum).max()?;
        // A reader can load this value just before it is replaced, and the rounds after. Those rounds may belong to a group
        // that has lost its leadership meanwhile. So validity is checked last.
        let is_valid = self.is_valid.load(Ordering::Acquire);
        is_valid.then_some(end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No test from outside can hit the window between a reader's load of the extension and its load of the rounds.
    #[test]
    fn an_invalidated_extension_never_gives_a_lease() {
        let (origin, lease_span) = (Instant::now(), Duration::from_secs(1));
        let link = Arc::new(AnsweredRound::new(origin, None));
        let links = Box::new([(Arc::clone(&link), 5, lease_span)]);
        let extension = LeaseExtension::new(3, 1, links);
        link.set(4);
        assert_eq!(extension.lease_end(), None, "before its first round");
        link.set(5);
        assert_eq!(
            extension.lease_end(),
            Some(origin + Duration::from_micros(5) + lease_span)
        );
        extension.invalidate();
        link.set(1_000_000);
        assert_eq!(extension.lease_end(), None);
    }
}
