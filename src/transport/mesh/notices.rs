//! Warnings about other nodes: each is traced once, and once more with a count when it ends. A wrong setting would
//! otherwise be traced at every dial, for days.
//!
//! Absent here: what deserves a warning.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::id::Id;

/// A problem has ended if it was not seen for this long.
const QUIET: Duration = Duration::from_secs(60);

/// How many different problems of unknown nodes are traced at the same time. An unauthenticated client could invent any number.
const MOST_OF_STRANGERS: usize = 16;

#[derive(Debug)]
pub(super) struct Notices<I> {
    /// By peer (`None`: someone who has dialled this node) and problem.
    open: BTreeMap<(Option<I>, String), Notice>,
    quiet: Duration,
}

#[derive(Debug)]
struct Notice {
    count: u64,
    last: Instant,
}

impl<I: Id> Notices<I> {
    /// `max_backoff` is the longest pause between two dials of the same peer.
    pub(super) fn new(max_backoff: Duration) -> Self {
        Self {
            open: BTreeMap::new(),
            quiet: QUIET.max(max_backoff * 2),
        }
    }

    /// Traces a problem, unless it is known already.
    pub(super) fn warn(&mut self, peer: Option<&I>, problem: String, now: Instant) {
        let key = (peer.cloned(), problem);
        if let Some(notice) = self.open.get_mut(&key) {
            notice.count += 1;
            notice.last = now;
            return;
        }
        let (peer, problem) = &key;
        if let Some(peer) = peer {
            tracing::warn!(?peer, "{problem}");
        } else {
            let strangers = self.open.keys().filter(|(peer, _)| peer.is_none());
            if strangers.count() >= MOST_OF_STRANGERS {
                return;
            }
            tracing::warn!("{problem}");
        }
        let notice = Notice {
            count: 1,
            last: now,
        };
        self.open.insert(key, notice);
    }

    /// The peer is connected, so its problems have ended.
    pub(super) fn connected(&mut self, peer: &I) {
        self.end(|other, _| other == Some(peer));
    }

    /// Ends the problems that were not seen for a while.
    pub(super) fn expire(&mut self, now: Instant) {
        let quiet = self.quiet;
        self.end(|_, notice| now >= notice.last + quiet);
    }

    fn end(&mut self, has_ended: impl Fn(Option<&I>, &Notice) -> bool) {
        self.open.retain(|(peer, problem), notice| {
            let ends = has_ended(peer.as_ref(), notice);
            if ends {
                tracing::warn!(peer = ?peer.as_ref(), count = notice.count, "ended: {problem}");
            }
            !ends
        });
    }

    /// When [`expire`](Self::expire) has something to do.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let last = self.open.values().map(|notice| notice.last).min();
        last.map(|last| last + self.quiet)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_stays_open_until_it_stops_or_the_peer_connects() {
        let start = Instant::now();
        let mut notices = Notices::<u64>::new(Duration::from_secs(1));
        for second in 0..100 {
            let now = start + Duration::from_secs(second);
            notices.warn(Some(&1), "a wrong name".into(), now);
            notices.warn(None, "a wrong name".into(), now);
            notices.expire(now);
        }
        let counts: Vec<_> = notices.open.values().map(|notice| notice.count).collect();
        assert_eq!(counts, [100, 100]);
        notices.connected(&1);
        assert_eq!(notices.open.len(), 1);
        let end = notices.deadline().unwrap();
        notices.expire(end - Duration::from_nanos(1));
        assert_eq!(notices.open.len(), 1);
        notices.expire(end);
        assert_eq!((notices.open.len(), notices.deadline()), (0, None));
    }

    #[test]
    fn strangers_cannot_fill_the_memory() {
        let mut notices = Notices::<u64>::new(QUIET);
        for number in 0..1000 {
            notices.warn(None, format!("cluster {number}"), Instant::now());
        }
        assert_eq!(notices.open.len(), MOST_OF_STRANGERS);
    }
}
