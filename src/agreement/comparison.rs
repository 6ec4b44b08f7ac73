//! The leader compares the digests that all members have made of their states after the same entry.
//!
//! Each member then gets a [`Verdict`]. A replica that differs keeps running and voting, because the majority can be the side that is
//! wrong, and because a bug that affects all replicas would otherwise stop the whole cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Cluster, Digest, Machine, Subject, Tally, Verdict};
use crate::diagnostics::rate_limit::LineBudget;
use crate::types::id::Id;

/// The shortest pause between two comparisons.
const PAUSE: Duration = Duration::from_secs(5);

/// The pause after a digest, as a multiple of the time that the digest took.
const PAUSES: u32 = 50;

/// How long the leader first waits for its own digest. Its state machine may have skipped the request, because it was still busy with
/// the digests for earlier leaders. The wait doubles each time, so that it finally suffices for a digest of any duration.
/// Each digest that arrives early halves it again.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Comparison<I> {
    subject: Subject,
    phase: Phase<I>,
    /// When the leader's state machine had not reached the subject's entry yet.
    began: Instant,
    /// How long to wait for the leader's digest.
    patience: Duration,
    /// A member has had newer rules than the active ones during this comparison.
    is_mixed: bool,
    /// The members that wait for their first verdict, and for which a pause was cut short.
    hurried: BTreeSet<I>,
    differing: Differing<I>,
}

/// `until` is the time to choose another subject.
#[derive(Debug)]
enum Phase<I> {
    /// The leader waits for its own digest.
    Digesting,
    Collecting {
        own: Arc<Digest>,
        digests: BTreeMap<I, Arc<Digest>>,
        until: Instant,
    },
    /// There is no subject, or the leader has no digest of it.
    Resting { until: Instant },
}

impl<I> Phase<I> {
    fn until(&mut self) -> Option<&mut Instant> {
        match self {
            Self::Digesting => None,
            Self::Collecting { until, .. } | Self::Resting { until } => Some(until),
        }
    }
}

impl<I: Id> Comparison<I> {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            subject: Subject::default(),
            phase: Phase::Resting { until: now + PAUSE },
            began: now,
            patience: PATIENCE,
            is_mixed: false,
            hurried: BTreeSet::new(),
            differing: Differing {
                since: BTreeMap::new(),
                owes_line: false,
                lines: LineBudget::default(),
            },
        }
    }

    /// Keeps the digest that a member has reported, if it belongs to the subject.
    pub(super) fn insert(&mut self, id: &I, digest: Option<Digest>) {
        if let Phase::Collecting { digests, .. } = &mut self.phase
            && let Some(digest) = digest.filter(|it| it.index == self.subject.index)
        {
            digests.insert(id.clone(), Arc::new(digest));
        }
    }

    /// Ends the pause once for a member that is not ready without a verdict. After a large digest, the pause lasts for minutes.
    pub(super) fn hurry(&mut self, id: &I, is_unconfirmed: bool) {
        if !is_unconfirmed {
            self.hurried.remove(id);
        } else if let Some(until) = self.phase.until()
            && self.hurried.insert(id.clone())
        {
            *until = self.began;
        }
    }

    /// Waits for the leader's own digest, and measures its cost.
    pub(super) fn watch(&mut self, now: Instant, me: &I, machine: &Machine<'_>) {
        let (Phase::Digesting, Subject { index, is_thorough }) = (&self.phase, self.subject) else {
            return;
        };
        debug_assert!(index != 0, "a leader has an entry of its term");
        let is_wanted = |it: &&Arc<Digest>| it.index == index && (it.is_thorough() || !is_thorough);
        let own = machine.digest.filter(is_wanted);
        if own.is_some() || machine.failed == index || !machine.compares {
            self.end_digesting(now, me, own);
        } else if machine.applied < index {
            self.began = now;
        }
    }

    fn end_digesting(&mut self, now: Instant, me: &I, own: Option<&Arc<Digest>>) {
        let took = now.saturating_duration_since(self.began);
        let until = now + took.saturating_mul(PAUSES).max(PAUSE);
        if took <= self.patience / 4 {
            self.patience = PATIENCE.max(self.patience / 2);
        }
        self.phase = own.map_or(Phase::Resting { until }, |own| Phase::Collecting {
            own: Arc::clone(own),
            digests: BTreeMap::from([(me.clone(), Arc::clone(own))]),
            until,
        });
    }

    /// Judges the digests. Returns the subject of the next round, and the verdicts on it.
    pub(super) fn end_round(
        &mut self,
        now: Instant,
        cluster: &Cluster<'_, I>,
        machine: &Machine<'_>,
        is_mixed: bool,
    ) -> (Subject, BTreeMap<I, Verdict>) {
        let members = cluster.members();
        self.is_mixed |= is_mixed;
        self.hurried.retain(|id| members.contains(id));
        self.differing.since.retain(|id, _| members.contains(id));
        // With a long `leadership_timeout`, the pause can end before the followers were asked for their finished digests.
        let waited = now.saturating_duration_since(self.began);
        let has_asked = waited >= cluster.leadership_timeout.saturating_mul(3);
        let (mut verdicts, mut do_hashes_differ) = (BTreeMap::new(), false);
        if let Phase::Collecting {
            own,
            digests,
            until,
        } = &mut self.phase
        {
            digests.retain(|id, _| members.contains(id));
            let mut hashes = digests.values().map(|it| it.complete);
            do_hashes_differ = (hashes.next()).is_some_and(|first| hashes.any(|it| it != first));
            let tally = Tally::of(own, digests, &members, cluster.state.voters());
            if !self.subject.is_thorough && tally.judged().count() < digests.len() {
                // Only thorough digests tell a new field from a wrong state.
                *until = now;
            }
            let is_over = has_asked && *until <= now;
            (self.differing).update(now, cluster, (own.index, &tally), is_over);
            let verdict = |(id, _): (&I, _)| (id.clone(), tally.verdict_for(id, !self.is_mixed));
            verdicts.extend(tally.judged().map(verdict));
        }
        match self.phase.until().copied() {
            None if has_asked && waited >= self.patience => self.give_up(now, cluster.me),
            Some(until) if has_asked && until <= now && machine.compares && members.len() > 1 => {
                // No state machine has passed the last entry, and the question leaves before later entries are committed.
                self.begin(now, cluster.last, do_hashes_differ);
                verdicts.clear();
            }
            _ => {}
        }
        (self.subject, verdicts)
    }

    fn begin(&mut self, now: Instant, index: u64, is_thorough: bool) {
        (self.subject, self.phase) = (Subject { index, is_thorough }, Phase::Digesting);
        (self.began, self.is_mixed) = (now, false);
    }

    /// The log may not have grown. After a round without a subject, the members answer a request for the same entry again.
    fn give_up(&mut self, now: Instant, me: &I) {
        tracing::warn!(
            node = ?me, entry = self.subject.index,
            "this node has no digest of its state after {:?}, so it restarts the comparison of the replicas", self.patience
        );
        self.patience = self.patience.saturating_mul(2);
        (self.subject, self.phase) = (Subject::default(), Phase::Resting { until: now });
    }

    pub(super) fn differing(&self) -> impl Iterator<Item = (&I, u64)> {
        self.differing.since.iter().map(|(id, index)| (id, *index))
    }
}

/// The members whose digests differ from that of a majority of all members. Without such a majority, it has them all.
#[derive(Debug)]
struct Differing<I> {
    /// Each with the entry at which it was noticed.
    since: BTreeMap<I, u64>,
    /// They have changed since the last line. A state that differs only now and then changes them in every round.
    owes_line: bool,
    lines: LineBudget,
}

impl<I: Id> Differing<I> {
    fn update(
        &mut self,
        now: Instant,
        cluster: &Cluster<'_, I>,
        (index, tally): (u64, &Tally<'_, I>),
        is_over: bool,
    ) {
        let majority = Vec::from_iter(
            tally
                .judged()
                .filter_map(|(id, agrees)| agrees.then_some(id)),
        );
        let (me, mut silent) = (cluster.me, cluster.members());
        silent.retain(|id| tally.judged().all(|it| it.0 != *id));
        // One digest against another does not tell which is wrong, and the third may only be late. So this verdict waits until the
        // end, and does not replace an earlier one.
        let is_final = !tally.is_unanimous() && is_over && self.since.is_empty();
        if majority.is_empty() && !silent.is_empty() && !is_final {
            return;
        }
        let before = self.since.clone();
        for (id, agrees) in tally.judged() {
            if agrees {
                self.since.remove(id);
            } else {
                self.since.entry(id.clone()).or_insert(index);
            }
        }
        self.owes_line |= self.since != before;
        if !self.owes_line || self.lines.take(now).is_err() {
            return;
        }
        self.owes_line = false;
        let named = Vec::from_iter(self.since.keys());
        if named.is_empty() {
            // Logged as a warning, so that every log that shows the error also shows the recovery.
            tracing::warn!(node = ?me, "the replicas are consistent again at entry {index}");
        } else if majority.is_empty() && !silent.is_empty() {
            tracing::error!(node = ?me, "the replicas {named:?} differ at entry {index}: to find out which are wrong, the members {silent:?} must also be \
                running, with state comparison enabled");
        } else if majority.is_empty() {
            tracing::error!(node = ?me, "the replicas {named:?} differ at entry {index}, and no state has a majority: fix the state machine, then back up \
                the replica that you trust, move all logs aside, and restore the cluster from that backup");
        } else {
            tracing::error!(node = ?me, "the replicas {named:?} differ from {majority:?} at entry {index}: if {named:?} run a new release, roll them back. \
                Otherwise fix the state machine, then restart them one at a time, with their logs moved aside");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_for_a_digest_shrinks_again_unless_digests_need_it() {
        for (took, expected) in [(PAUSE, PATIENCE), (PATIENCE * 3, PATIENCE * 8)] {
            let start = Instant::now();
            let mut comparison = Comparison::new(start);
            comparison.patience = PATIENCE * 16;
            for index in 1..10 {
                comparison.begin(start, index, false);
                let digest = Arc::new(Digest::exact(index, 7));
                let machine = Machine {
                    applied: index,
                    compares: true,
                    digest: Some(&digest),
                    ..Machine::default()
                };
                comparison.watch(start + took, &1_u64, &machine);
            }
            assert_eq!(comparison.patience, expected);
        }
    }
}
