//! The leader compares the digests that all members have made of their states after the same entry.
//!
//! Each member then gets a [`Verdict`]. A replica that differs keeps running and voting, because the majority can be the side that is
//! wrong, and because a bug that affects all replicas would otherwise stop the whole cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{MachineView, Replication};
use crate::diagnostics::rate_limit::LineBudget;
use crate::raft::history::{Digest, Finding, Verdict};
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
    /// The entry after which the digests are made, or 0.
    index: u64,
    /// When the leader's state machine had not reached that entry yet.
    began: Instant,
    /// When to choose another entry. `None` while the leader's digest is being made.
    next: Option<Instant>,
    /// How long to wait for the leader's digest.
    patience: Duration,
    /// The leader's comparisons are enabled.
    is_enabled: bool,
    /// The complete hashes have differed in the previous comparison, so this one also compares the fields.
    pub(super) is_thorough: bool,
    own: Option<Arc<Digest>>,
    digests: BTreeMap<I, Arc<Digest>>,
    /// For each digest that can be judged, the complete hash of the first one that it agrees with.
    hashes: BTreeMap<I, u64>,
    /// The hash of a majority, and whether the states differ without one.
    majority: Option<u64>,
    is_split: bool,
    /// A member has had newer rules than the active ones during this comparison.
    pub(super) is_mixed: bool,
    /// The members that wait for their first verdict, and for which a pause was cut short.
    hurried: BTreeSet<I>,
    /// Each with the entry at which it was noticed.
    differing: BTreeMap<I, u64>,
    /// `differing` has changed since the last line. A state that differs only now and then changes it in every round.
    owes_line: bool,
    lines: LineBudget,
}

impl<I: Id> Comparison<I> {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            index: 0,
            began: now,
            next: now.checked_add(PAUSE),
            patience: PATIENCE,
            is_enabled: true,
            is_thorough: false,
            own: None,
            digests: BTreeMap::new(),
            hashes: BTreeMap::new(),
            majority: None,
            is_split: false,
            is_mixed: false,
            hurried: BTreeSet::new(),
            differing: BTreeMap::new(),
            owes_line: false,
            lines: LineBudget::default(),
        }
    }

    /// Keeps the digest that a member has reported, if it belongs to the chosen entry.
    pub(super) fn insert(&mut self, id: &I, digest: Option<Digest>) {
        if let Some(digest) = digest.filter(|it| it.index == self.index && self.own.is_some()) {
            self.digests.insert(id.clone(), Arc::new(digest));
        }
    }

    /// Ends the pause once for a member that is not ready without a verdict. After a large digest, the pause lasts for minutes.
    pub(super) fn hurry(&mut self, id: &I, is_unconfirmed: bool) {
        if !is_unconfirmed {
            self.hurried.remove(id);
        } else if self.next.is_some() && self.hurried.insert(id.clone()) {
            self.next = Some(self.began);
        }
    }

    /// Waits for the leader's own digest, and measures its cost.
    pub(super) fn watch(&mut self, now: Instant, me: &I, machine: &MachineView<'_>) {
        self.is_enabled = machine.compares;
        if self.next.is_some() {
            return;
        }
        let is_wanted =
            |it: &&Arc<Digest>| it.index == self.index && (it.is_thorough() || !self.is_thorough);
        self.own = machine.digest.filter(is_wanted).cloned();
        (self.digests).extend(self.own.as_ref().map(|it| (me.clone(), Arc::clone(it))));
        let has_failed = machine.failed == self.index && self.index != 0;
        if self.own.is_some() || has_failed || !machine.compares {
            let took = now.saturating_duration_since(self.began);
            self.next = now.checked_add(took.saturating_mul(PAUSES).max(PAUSE));
            if took <= self.patience / 4 {
                self.patience = PATIENCE.max(self.patience / 2);
            }
        } else if machine.applied < self.index {
            self.began = now;
        }
    }

    /// Judges the digests. Returns the entry for the next round.
    pub(super) fn end_round(
        &mut self,
        now: Instant,
        log: &Replication<I>,
        machine: &MachineView<'_>,
    ) -> u64 {
        let members: BTreeSet<_> = log.members().collect();
        self.digests.retain(|id, _| members.contains(id));
        self.hurried.retain(|id| members.contains(id));
        self.differing.retain(|id, _| members.contains(id));
        self.classify();
        if !self.is_thorough && self.hashes.len() < self.digests.len() {
            // Only thorough digests tell a new field from a wrong state.
            self.next = self.next.map(|_| now);
        }
        // With a long `leadership_timeout`, the pause can end before the followers were asked for their finished digests.
        let waited = now.saturating_duration_since(self.began);
        let has_asked = waited >= log.leadership_timeout.saturating_mul(3);
        let is_over = has_asked && self.next.map_or(waited >= self.patience, |at| at <= now);
        self.judge(now, log, &members, is_over);
        if is_over && self.next.is_none() {
            tracing::warn!(
                node = ?log.election.node_id(), entry = self.index,
                "this node has no digest of its state after {:?}, so it restarts the comparison of the replicas", self.patience
            );
            self.patience = self.patience.saturating_mul(2);
            // The log may not have grown. After a round without an entry, the members answer a request for the same entry again.
            (self.index, self.next) = (0, Some(now));
            self.clear();
        } else if machine.compares && members.len() > 1 && is_over {
            // No state machine has passed the last entry, and the question leaves before later entries are committed.
            (self.index, self.began, self.next) = (log.last().index, now, None);
            let mut hashes = self.digests.values().map(|it| it.complete);
            self.is_thorough = hashes
                .next()
                .is_some_and(|first| hashes.any(|it| it != first));
            self.clear();
        }
        self.index
    }

    fn clear(&mut self) {
        self.digests.clear();
        self.hashes.clear();
        (self.own, self.majority) = (None, None);
        (self.is_split, self.is_mixed) = (false, false);
    }

    /// Gives all digests that agree the same hash. One that differs from the leader's gets a hash only if both are thorough.
    fn classify(&mut self) {
        let Some(own) = &self.own else {
            return self.hashes.clear();
        };
        let can_be_judged =
            |it: &Digest| it.complete == own.complete || it.is_thorough() && own.is_thorough();
        let judged = self.digests.iter().filter(|(_, it)| can_be_judged(it));
        let hash = |digest: &Digest| {
            let mut all = [own].into_iter().chain(judged.clone().map(|(_, it)| it));
            all.find(|it| it.agrees_with(digest))
                .map_or(digest.complete, |it| it.complete)
        };
        self.hashes = judged
            .clone()
            .map(|(id, it)| (id.clone(), hash(it)))
            .collect();
    }

    /// The complete hash that a member has reported.
    pub(super) fn hash_of(&self, id: &I) -> Option<u64> {
        self.digests.get(id).map(|it| it.complete)
    }

    /// Call it after [`end_round`](Self::end_round).
    pub(super) fn verdict_for(&self, id: &I) -> Verdict {
        if !self.is_enabled {
            return Verdict::NEVER;
        }
        let Some(own) = &self.own else {
            return Verdict::default();
        };
        let (finding, hash) = match (self.hashes.get(id).zip(self.digests.get(id)), self.majority) {
            // Another release may not know that the majority's hash means the same as its own.
            (Some((hash, digest)), Some(majority)) if *hash == majority => {
                (Finding::Majority, digest.complete)
            }
            (Some(_), Some(majority)) => (Finding::Majority, majority.max(Verdict::MIN_HASH)),
            (Some(_), None) if self.is_split => {
                (Finding::Split, own.complete.max(Verdict::MIN_HASH))
            }
            _ => (Finding::Pending, own.complete),
        };
        Verdict::new(finding, hash, !self.is_mixed)
    }

    /// Names the members whose digests differ from that of a majority of all members. Without such a majority, it names them all.
    fn judge(&mut self, now: Instant, log: &Replication<I>, members: &BTreeSet<&I>, is_over: bool) {
        let (index, hashes, me) = (self.index, &self.hashes, log.election.node_id());
        let count = |hash: u64| hashes.values().filter(|it| **it == hash).count();
        // An operator who adds several nodes may wait for each to be ready before starting the next. So while all digests agree, the
        // nodes that have not joined yet do not count.
        let has_joined =
            |id: &&&I| log.state().voters().contains(id) || self.digests.contains_key(id);
        let total = match hashes.values().min() == hashes.values().max() {
            true => members.iter().filter(has_joined).count(),
            false => members.len(),
        };
        self.majority = hashes.values().copied().find(|it| count(*it) * 2 > total);
        self.is_split = self.majority.is_none() && hashes.values().min() != hashes.values().max();
        let agrees = |(id, hash): (&I, &u64)| (Some(*hash) == self.majority).then(|| id.clone());
        let majority: Vec<I> = hashes.iter().filter_map(agrees).collect();
        let mut silent = members.clone();
        silent.retain(|id| !hashes.contains_key(*id));
        if majority.is_empty() && !silent.is_empty() {
            // One digest against another does not tell which is wrong, and the third may only be late. So this verdict waits until the
            // end, and does not replace an earlier one.
            if !self.is_split || !is_over || !self.differing.is_empty() {
                return;
            }
        }
        let before = self.differing.clone();
        for id in hashes.keys() {
            if majority.contains(id) {
                self.differing.remove(id);
            } else {
                self.differing.entry(id.clone()).or_insert(index);
            }
        }
        self.owes_line |= self.differing != before;
        if !self.owes_line || self.lines.take(now).is_err() {
            return;
        }
        self.owes_line = false;
        let named: Vec<_> = self.differing.keys().collect();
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

    pub(super) fn differing(&self) -> impl Iterator<Item = (&I, u64)> {
        self.differing.iter().map(|(id, index)| (id, *index))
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
                (comparison.index, comparison.next) = (index, None);
                let digest = Arc::new(Digest::exact(index, 7));
                let machine = MachineView {
                    applied: index,
                    newest: 0,
                    allowed: 0,
                    in_force: 0,
                    compares: true,
                    is_typed: false,
                    is_unconfirmed: false,
                    digest: Some(&digest),
                    failed: 0,
                };
                comparison.watch(start + took, &1_u64, &machine);
            }
            assert_eq!(comparison.patience, expected);
        }
    }
}
