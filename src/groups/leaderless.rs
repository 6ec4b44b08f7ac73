//! One warning for all groups that have no leader.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::Elections;
use crate::diagnostics::no_leader::NoLeader;
use crate::diagnostics::outage_log::OutageLog;
use crate::types::id::Id;

/// The shortest time between two looks at all groups without a leader.
const MIN_PAUSE: Duration = Duration::from_millis(500);

/// Thousands of groups elect their leaders one after the other. While they make progress, the others may wait this long.
const MAX_QUEUE_TIME: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Leaderless<K> {
    /// The groups without a leader, and since when they have had none.
    groups: HashMap<K, Instant>,
    /// When a group last got a leader.
    elected_at: Option<Instant>,
    check_at: Option<Instant>,
    log: OutageLog,
}

impl<K: Id> Leaderless<K> {
    pub(super) fn new(log: OutageLog) -> Self {
        Self {
            groups: HashMap::new(),
            elected_at: None,
            check_at: None,
            log,
        }
    }

    /// A group is new, or has a new state.
    pub(super) fn set(&mut self, now: Instant, key: &K, has_leader: bool) {
        if !has_leader {
            self.groups.entry(key.clone()).or_insert(now);
            self.check_at.get_or_insert(now + self.log.grace());
        } else if self.groups.remove(key).is_some() {
            self.elected_at = Some(now);
            if self.groups.is_empty() {
                (self.groups, self.check_at) = (HashMap::new(), None);
                self.end(now);
            }
        }
    }

    /// Logs a warning if one is due, and returns when to call again.
    #[inline]
    pub(super) fn update<I: Id>(&mut self, now: Instant, all: &Elections<K, I>) -> Option<Instant> {
        if self.check_at? <= now {
            self.check_at = self.check(now, all).map(|at| at.max(now + MIN_PAUSE));
        }
        self.check_at
    }

    #[cold]
    fn check<I: Id>(&mut self, now: Instant, all: &Elections<K, I>) -> Option<Instant> {
        self.groups.retain(|key, _| all.group(key).is_some());
        self.groups.shrink_to_fit();
        let grace = self.log.grace();
        let overdue = self
            .groups
            .iter()
            .filter(|(_, since)| **since + grace <= now);
        let Some((key, since)) = overdue.clone().min_by_key(|(key, since)| (**since, *key)) else {
            self.end(now);
            return self.groups.values().min().map(|since| *since + grace);
        };
        let is_progressing = self.elected_at.is_some_and(|at| now < at + grace);
        if is_progressing && now < *since + MAX_QUEUE_TIME {
            return Some(now);
        }
        Some(
            self.log
                .update(tracing::field::Empty, now, *since, true, || {
                    // A candidate that has just begun a new ballot does not know yet who is silent, but another group probably does.
                    let explain = |(key, _)| {
                        let election = &all.group(key)?.election;
                        let is_waiting = !election.is_candidate();
                        let reason = election.explain_failure();
                        let reason = reason.map(|it| it.for_node(election.state().hard_state()));
                        Some((
                            key,
                            reason.or(is_waiting.then_some(NoLeader::WaitingForOthers))?,
                        ))
                    };
                    let mut candidates = std::iter::once((key, since)).chain(overdue.clone());
                    let (key, reason) = candidates.find_map(explain)?;
                    let (count, all) = (overdue.count(), all.len());
                    Some(format!(
                        "in {count} of {all} groups, such as {key:?}: {reason}"
                    ))
                }),
        )
    }

    fn end(&mut self, now: Instant) {
        if let Some(since) = self.log.end() {
            let seconds = (now - since).as_secs_f32();
            tracing::info!("every group has a leader again after {seconds:.0}s");
        }
    }
}
