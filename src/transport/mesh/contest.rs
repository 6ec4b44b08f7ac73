//! Tells two nodes with the same id from one node on a slow link.
//!
//! On a slow link, a peer doubts its connection and replaces it, while the old one still delivers its backlog. So two connections speak
//! at once. But the backlog ends, and the peer trusts its new connection for an idle timeout. A rival dials again after each backoff.

use std::time::Instant;

use super::builder::MeshSettings;

/// A series of moments at which two connections with the id of one peer have both carried messages.
#[derive(Default)]
pub(super) struct Contest {
    /// The first moment and the last one.
    series: Option<(Instant, Instant)>,
}

impl Contest {
    /// Adds a moment. Returns whether the series is too long for a single node.
    pub(super) fn add<I>(&mut self, now: Instant, settings: &MeshSettings<I>) -> bool {
        let gap = (settings.idle_timeout * 3 / 4).max(settings.max_backoff * 2);
        let series = self.series.filter(|(_, last)| now < *last + gap);
        let first = series.map_or(now, |(first, _)| first);
        self.series = Some((first, now));
        now >= first + settings.idle_timeout
    }

    /// Whether a rival may still be there.
    pub(super) fn is_recent<I>(&self, now: Instant, settings: &MeshSettings<I>) -> bool {
        let span = settings.max_backoff * 2 + settings.idle_timeout;
        self.series.is_some_and(|(_, last)| now < last + span)
    }
}
