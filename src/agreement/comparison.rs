//! The leader compares the digests that all members have made of their states after the same entry.
//!
//! Each member then gets a [`Verdict`]. A replica that differs keeps running and voting, because the majority can be the side that is
//! wrong, and because a bug that affects all replicas would otherwise stop the whole cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Answer, Cluster, Digest, Machine, Standing, Subject, Tally, Verdict};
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
    phase: Phase,
    /// The digests of the subject, and the members that were confirmed when they sent theirs.
    digests: BTreeMap<I, Arc<Digest>>,
    confirmed: BTreeSet<I>,
    /// A digest has arrived since the last verdicts.
    has_news: bool,
    /// When to ask the members again, even if no round begins.
    pub(super) ask_at: Option<Instant>,
    /// When the leader's state machine had not reached the subject's entry yet.
    began: Instant,
    /// How long to wait for the leader's digest.
    patience: Duration,
    /// The rules that were active when this comparison began, and the newest that a member has had since.
    active_rules: u32,
    newest_rules: u32,
    /// The members that wait for their first verdict, and for which a pause was cut short.
    hurried: BTreeSet<I>,
    differing: Differing<I>,
}

/// `until` is the time to choose another subject.
#[derive(Debug)]
enum Phase {
    /// The leader waits for its own digest.
    Digesting,
    Collecting {
        own: Arc<Digest>,
        until: Instant,
    },
    /// There is no subject, or the leader has no digest of it.
    Resting {
        until: Instant,
    },
}

impl<I: Id> Comparison<I> {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            subject: Subject::default(),
            phase: Phase::Resting { until: now + PAUSE },
            digests: BTreeMap::new(),
            confirmed: BTreeSet::new(),
            has_news: false,
            ask_at: None,
            began: now,
            patience: PATIENCE,
            active_rules: 0,
            newest_rules: 0,
            hurried: BTreeSet::new(),
            differing: Differing {
                since: BTreeMap::new(),
                owes_line: false,
                lines: LineBudget::default(),
            },
        }
    }

    /// Keeps the digest that a member has reported, if it belongs to the subject.
    pub(super) fn insert(&mut self, id: &I, answer: Answer, is_confirmed: bool) {
        self.newest_rules = self.newest_rules.max(answer.rules);
        if let Some(digest) = answer.digest.filter(|it| it.index == self.subject.index) {
            self.has_news |= self.digests.get(id).is_none_or(|it| **it != digest);
            self.digests.insert(id.clone(), Arc::new(digest));
            self.set_confirmed(id, is_confirmed);
        }
    }

    fn set_confirmed(&mut self, id: &I, is_confirmed: bool) {
        self.confirmed.remove(id);
        self.confirmed.extend(is_confirmed.then(|| id.clone()));
    }

    /// Ends the pause once for a member that is not ready without a verdict. After a large digest, the pause lasts for minutes.
    pub(super) fn hurry(&mut self, id: &I, is_unconfirmed: bool) {
        if !is_unconfirmed {
            self.hurried.remove(id);
        } else if !matches!(self.phase, Phase::Digesting) && self.hurried.insert(id.clone()) {
            (self.phase, self.ask_at) = (Phase::Resting { until: self.began }, Some(self.began));
        }
    }

    /// Whether the leader and all members that it reaches have their digests.
    fn is_complete(&self, cluster: &Cluster<'_, I>) -> bool {
        let mut followers = cluster.state.followers().iter();
        matches!(self.phase, Phase::Collecting { .. })
            && followers.all(|id| self.digests.contains_key(id))
    }

    /// Whether there is something to tell the members before the next round.
    #[inline]
    pub(super) fn is_due(&self, now: Instant, cluster: &Cluster<'_, I>) -> bool {
        self.has_news && self.is_complete(cluster) || self.ask_at.is_some_and(|at| at <= now)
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
        (self.phase, self.ask_at) = (Phase::Resting { until }, self.ask_at.or(Some(until)));
        if let Some(own) = own.cloned() {
            self.digests.insert(me.clone(), Arc::clone(&own));
            (self.phase, self.has_news) = (Phase::Collecting { own, until }, true);
        }
    }

    /// Judges the digests. Returns the subject of the next questions, and the verdicts on it.
    pub(super) fn judge(
        &mut self,
        now: Instant,
        cluster: &Cluster<'_, I>,
        machine: &Machine<'_>,
        standing: Standing,
    ) -> (Subject, BTreeMap<I, Verdict>) {
        let members = cluster.members();
        self.hurried.retain(|id| members.contains(id));
        self.digests.retain(|id, _| members.contains(id));
        self.differing.since.retain(|id, _| members.contains(id));
        self.set_confirmed(cluster.me, standing.is_confirmed());
        // A member of protocol 1 sends its digest only in a later round, and one whose digest has failed sends none.
        let (waited, is_complete) = (
            now.saturating_duration_since(self.began),
            self.is_complete(cluster),
        );
        let has_asked = is_complete || waited >= cluster.leadership_timeout.saturating_mul(3);
        // The members must get the final verdicts before the next subject.
        let has_final_news = mem::take(&mut self.has_news) && is_complete;
        let (mut verdicts, mut do_hashes_differ) = (BTreeMap::new(), false);
        let (until, may_begin) = match &mut self.phase {
            Phase::Digesting => (now, false),
            Phase::Resting { until } => (*until, true),
            Phase::Collecting { own, until } => {
                let digests = &self.digests;
                do_hashes_differ = digests.values().any(|it| it.complete != own.complete);
                let tally = Tally::of(
                    own,
                    digests,
                    &self.confirmed,
                    &members,
                    cluster.state.voters(),
                );
                if !self.subject.is_thorough && tally.judged().count() < digests.len() {
                    // Only thorough digests tell a new field from a wrong state.
                    *until = now;
                }
                if has_final_news && self.confirmed.is_empty() && tally.judged().any(|it| it.1) {
                    tracing::warn!(node = ?cluster.me, "no member was confirmed, as after a crash of all nodes, so the cluster accepts the \
                        state that all have replayed: a changed `apply` would not have been noticed");
                }
                let is_over = has_asked && *until <= now;
                (self.differing).update(now, cluster, (own.index, &tally), is_over);
                let binds = self.newest_rules.max(machine.newest) <= self.active_rules;
                verdicts.extend(
                    tally
                        .judged()
                        .map(|it| (it.0.clone(), tally.verdict_for(it.0, binds))),
                );
                (*until, has_asked && !has_final_news)
            }
        };
        self.ask_at = (until > now || has_final_news).then_some(until);
        if may_begin && until <= now && machine.compares && members.len() > 1 {
            // No state machine has passed the last entry, and the question leaves before later entries are committed.
            self.begin(now, cluster.last, do_hashes_differ);
            (self.active_rules, self.newest_rules) = (machine.in_force, 0);
            verdicts.clear();
        } else if matches!(self.phase, Phase::Digesting) && has_asked && waited >= self.patience {
            self.give_up(now, cluster.me);
        }
        (self.subject, verdicts)
    }

    fn begin(&mut self, now: Instant, index: u64, is_thorough: bool) {
        (self.subject, self.phase) = (Subject { index, is_thorough }, Phase::Digesting);
        (self.began, self.digests, self.confirmed) = (now, BTreeMap::new(), BTreeSet::new());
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
        } else if tally.is_overruled {
            tracing::error!(node = ?me, "the replicas {named:?} differ from {majority:?} at entry {index}, and none of them is confirmed: keep {majority:?} \
                and their logs, which have the acknowledged state. If {named:?} run a new release, roll them back. Otherwise fix the state machine");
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
