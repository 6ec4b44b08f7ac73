//! The placement policy: which replica should own each share.
//!
//! [`place`] is a pure function, and no safety rule depends on it. The [assignor](super::assignor) decides when a share may move.
//!
//! 1. A share stays with its owner, unless its work keeps failing there.
//! 2. Shares without an owner go to the least loaded replicas. In a rolling update, those are the new ones.
//! 3. Running shares move only for a replica that is below its part and has [warmed up](has_warmed_up), or for a probe.

#![expect(
    clippy::indexing_slicing,
    reason = "each index is a position in `candidates` or `slots`, and none comes from a message"
)]

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::set::ShareSet;
use crate::election::timestamp::Nanos;

/// A new replica warms up for the oldest replica's head start divided by this number.
const HEAD_START_DIVISOR: Nanos = 4;

/// A replica that can own shares.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate<'a> {
    /// How long it has taken part without a gap.
    pub(super) uptime: Nanos,
    pub(super) health: Health,
    /// The shares whose work keeps failing there.
    pub(super) unfit: &'a ShareSet,
}

/// Whether work succeeds on a replica; see [`Probation`](super::probation::Probation).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Health {
    Good,
    /// It gets no further share, because all its work has failed or its lease keeps expiring.
    Suspended,
    /// It gets one share, to find out whether it works again.
    Probing,
    /// Its acks are overdue, so it gets no further share, even if the work fails on all others.
    Silent,
}

/// The state of a share. The numbers are indexes of candidates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Slot {
    Held(usize),
    /// The owner has released it without being asked, because its work needs a new token or its lease has expired.
    Released(usize),
    Free,
    /// It cannot be assigned yet, because its owner is unknown or is draining it.
    Pending,
}

/// The candidate that should own each share. `None` for a held share means that its owner must release it.
pub(super) fn place(
    candidates: &[Candidate<'_>],
    slots: &[Slot],
    max_warm_up: Nanos,
) -> Vec<Option<usize>> {
    let mut plan = Plan::new(candidates, slots.len());
    let failing: ShareSet = candidates.iter().flat_map(|it| it.unfit.iter()).collect();
    plan.keep_owners(slots);
    plan.place_failing(slots, &failing);
    let targets = plan.targets(max_warm_up, &failing);
    plan.revoke_excess(&targets, &failing);
    plan.assign_free(slots, &targets);
    plan.owners
}

/// Whether running shares may move for a replica with this uptime.
///
/// In a rolling update, an old replica stops soon after a new one has started. If the new one had taken its part from all others by
/// then, the old one's shares would have to fill their gaps, and would move again later. Replicas that start together replace nobody,
/// so the wait is proportional to the head start of the oldest.
fn has_warmed_up(uptime: Nanos, oldest: Nanos, max_warm_up: Nanos) -> bool {
    uptime >= max_warm_up.min(oldest.saturating_sub(uptime) / HEAD_START_DIVISOR)
}

struct Plan<'a> {
    candidates: &'a [Candidate<'a>],
    /// The candidates that may get any share, the oldest first.
    trusted: Vec<usize>,
    /// If work fails on every replica, the cause is elsewhere, and all of them must keep trying.
    trusts_all: bool,
    owners: Vec<Option<usize>>,
    loads: Vec<usize>,
}

impl<'a> Plan<'a> {
    fn new(candidates: &'a [Candidate<'a>], count: usize) -> Self {
        let mut plan = Self {
            candidates,
            trusted: Vec::new(),
            trusts_all: candidates.iter().all(|it| it.health != Health::Good),
            owners: vec![None; count],
            loads: vec![0; candidates.len()],
        };
        let all = 0..candidates.len();
        plan.trusted = all.filter(|at| plan.is_trusted(*at)).collect();
        plan.trusted
            .sort_by_key(|at| Reverse(candidates[*at].uptime));
        plan
    }

    fn is_trusted(&self, at: usize) -> bool {
        let health = self.candidates[at].health;
        health == Health::Good || self.trusts_all && health != Health::Silent
    }

    fn fails(&self, at: usize, share: u32) -> bool {
        self.candidates[at].unfit.contains(share)
    }

    fn assign(&mut self, share: u32, to: usize) {
        self.owners[share as usize] = Some(to);
        self.loads[to] += 1;
    }

    fn keep_owners(&mut self, slots: &[Slot]) {
        for (share, slot) in (0..).zip(slots) {
            match *slot {
                Slot::Held(by) => self.assign(share, by),
                Slot::Released(by) if self.is_trusted(by) && !self.fails(by, share) => {
                    self.assign(share, by);
                }
                Slot::Released(_) | Slot::Free | Slot::Pending => {}
            }
        }
    }

    /// A share whose work keeps failing goes to a replica where it has not failed. If there is none, it stays where it was.
    fn place_failing(&mut self, slots: &[Slot], failing: &ShareSet) {
        for (share, slot) in (0..).zip(slots) {
            let is_free = self.owners[share as usize].is_none() && *slot != Slot::Pending;
            if !is_free || !failing.contains(share) {
                continue;
            }
            let best = self.trusted.iter().copied().min_by_key(|at| {
                let moves = *slot != Slot::Released(*at);
                (self.fails(*at, share), moves, self.loads[*at])
            });
            if let Some(best) = best {
                self.assign(share, best);
            }
        }
    }

    /// How many shares each candidate should own when all pending shares have been assigned.
    fn targets(&self, max_warm_up: Nanos, failing: &ShareSet) -> Vec<usize> {
        let mut targets = self.loads.clone();
        let mut unowned = self.owners.len() - self.loads.iter().sum::<usize>();
        self.add_probes(&mut targets, &mut unowned);
        // Each new replica inherits a whole part before the next one gets any. Two half-loaded replicas would have to take running
        // shares from the others when they have warmed up.
        let part = self.highest(&targets).saturating_sub(1);
        for at in &self.trusted {
            let added = part.saturating_sub(targets[*at]).min(unowned);
            targets[*at] += added;
            unowned -= added;
        }
        // The youngest replica wins a tie, because a rolling update stops it last.
        self.spread(&mut targets, unowned, |at| self.candidates[at].uptime);
        if self.must_rebalance(&targets, max_warm_up, failing) {
            let taken = |at: &usize| std::mem::take(&mut targets[*at]);
            let total = self.trusted.iter().map(taken).sum();
            // The most loaded replica wins a tie, so that few shares move.
            self.spread(&mut targets, total, |at| Reverse(self.loads[at]));
        }
        targets
    }

    /// Reserves one share for each replica that is due for a probe. It is a running share only if all shares have owners.
    fn add_probes(&self, targets: &mut [usize], unowned: &mut usize) {
        for (at, candidate) in self.candidates.iter().enumerate() {
            if candidate.health != Health::Probing || self.trusts_all || targets[at] > 0 {
                continue;
            }
            let busiest = self.trusted.iter().max_by_key(|it| targets[**it]);
            match busiest {
                _ if *unowned > 0 => *unowned -= 1,
                Some(busiest) if targets[*busiest] > 1 => targets[*busiest] -= 1,
                _ => return,
            }
            targets[at] = 1;
        }
    }

    /// Whether a replica that may take running shares is at least two below another.
    fn must_rebalance(&self, targets: &[usize], max_warm_up: Nanos, failing: &ShareSet) -> bool {
        // A share that fails everywhere goes from replica to replica. If it counted as load, a healthy share would move after each step.
        let mut healthy = targets.to_vec();
        for owner in failing
            .iter()
            .filter_map(|share| *self.owners.get(share as usize)?)
        {
            healthy[owner] = healthy[owner].saturating_sub(1);
        }
        let uptimes = self.trusted.iter().map(|at| self.candidates[*at].uptime);
        let (oldest, highest) = (uptimes.max().unwrap_or(0), self.highest(&healthy));
        self.trusted.iter().any(|at| {
            let it = &self.candidates[*at];
            // A replica that has lost a failing share gets none in exchange, because that one might fail there, too.
            let is_working = it.health == Health::Good && it.unfit.is_empty();
            targets[*at] + 1 < highest
                && is_working
                && has_warmed_up(it.uptime, oldest, max_warm_up)
        })
    }

    fn highest(&self, targets: &[usize]) -> usize {
        let targets = self.trusted.iter().map(|at| targets[*at]);
        targets.max().unwrap_or(0)
    }

    /// Adds `amount` shares, each to the trusted candidate with the lowest target, and then with the lowest `rank`.
    fn spread<R: Ord>(&self, targets: &mut [usize], amount: usize, rank: impl Fn(usize) -> R) {
        let entry = |at: &usize| Reverse((targets[*at], rank(*at), *at));
        let mut lowest: BinaryHeap<_> = self.trusted.iter().map(entry).collect();
        for _ in 0..amount {
            if let Some(mut top) = lowest.peek_mut() {
                let Reverse((target, _, at)) = &mut *top;
                *target += 1;
                targets[*at] = *target;
            }
        }
    }

    /// A share that fails on some replica is never revoked, because it could end up there again.
    fn revoke_excess(&mut self, targets: &[usize], failing: &ShareSet) {
        for (share, owner) in (0..).zip(&mut self.owners) {
            let is_excess =
                |at: &mut usize| self.loads[*at] > targets[*at] && !failing.contains(share);
            if let Some(at) = owner.take_if(is_excess) {
                self.loads[at] -= 1;
            }
        }
    }

    /// Gives each free share to the candidate that is farthest below its target.
    fn assign_free(&mut self, slots: &[Slot], targets: &[usize]) {
        let below = (0..targets.len()).filter(|at| self.loads[*at] < targets[*at]);
        let mut room: BinaryHeap<_> = below.map(|at| (targets[at] - self.loads[at], at)).collect();
        for (share, slot) in (0..).zip(slots) {
            let is_free = matches!(slot, Slot::Free | Slot::Released(_));
            if is_free
                && self.owners[share as usize].is_none()
                && let Some((left, at)) = room.pop()
            {
                self.assign(share, at);
                room.extend((left > 1).then_some((left - 1, at)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Health::{Good, Probing, Silent, Suspended};
    use super::*;

    /// The uptime in seconds, the health, and the unfit shares.
    type Replica = (Nanos, Health, &'static [u32]);

    const OLD: Replica = (600, Good, &[]);
    const NEW: Replica = (10, Good, &[]);
    const NEWER: Replica = (5, Good, &[]);

    /// One character per share. `a` is held by the first replica and `A` was released by it, `.` is free, and `?` is pending.
    /// In the result, `-` means no owner.
    fn placed(replicas: &[Replica], shares: &str) -> String {
        let sets = replicas.iter().map(|it| it.2.iter().copied().collect());
        let sets: Vec<ShareSet> = sets.collect();
        let candidates = replicas.iter().zip(&sets);
        let candidates = candidates.map(|(&(uptime, health, _), unfit)| Candidate {
            uptime,
            health,
            unfit,
        });
        let slots = shares.bytes().map(|it| match it {
            b'.' => Slot::Free,
            b'?' => Slot::Pending,
            b'a'.. => Slot::Held((it - b'a').into()),
            _ => Slot::Released((it - b'A').into()),
        });
        let owners = place(&Vec::from_iter(candidates), &Vec::from_iter(slots), 30);
        let letter = |at: usize| ['a', 'b', 'c', 'd'][at];
        owners.iter().map(|it| it.map_or('-', letter)).collect()
    }

    #[test]
    fn each_rule_of_the_placement() {
        let (warm, hurt) = ((30, Good, &[][..]), (600, Good, &[0][..]));
        let (broken, probed) = ((600, Suspended, &[0, 1][..]), (600, Probing, &[0, 1][..]));
        #[rustfmt::skip]
        let table: &[(&str, &[Replica], &str, &str)] = &[
            ("no replica", &[], "..?", "---"),
            ("first start", &[NEW, NEW], "....", "baba"),
            ("balanced", &[OLD, OLD], "aaabb", "aaabb"),
            ("a retry stays", &[OLD, NEW], "aaAa", "aaaa"),
            ("a newcomer waits", &[OLD, OLD, NEW], "aaabbb", "aaabbb"),
            ("a newcomer inherits", &[OLD, NEW], "aaa...", "aaabbb"),
            ("the youngest gets the remainder", &[OLD, NEW], "aa...", "aabbb"),
            ("one newcomer after the other", &[OLD, NEWER, NEW], "aaaa...", "aaaaccc"),
            ("a warm newcomer takes its part", &[OLD, OLD, warm], "aaabbb", "-aa-bb"),
            ("one rebalance serves all newcomers", &[OLD, warm, NEW], "aaaaaa", "----aa"),
            ("draining shares are enough", &[OLD, warm], "aaa???", "aaa---"),
            ("replicas that start together", &[NEW, NEWER], "aaaa", "--aa"),
            ("the remainder stays", &[OLD, OLD], "abbbb", "a-bbb"),
            ("a failing share moves, without an exchange", &[hurt, OLD], "Aabb", "babb"),
            ("a share that fails everywhere stays", &[hurt, hurt], "Aaab", "aaab"),
            ("a failing share is no reason to rebalance", &[OLD, hurt, OLD], "cbbcca", "cbbcca"),
            ("a share that has failed is not revoked", &[hurt, OLD, OLD], "bbb", "b--"),
            ("a broken replica gets nothing", &[broken, OLD], "AAb.", "bbbb"),
            ("a broken replica keeps what runs", &[broken, OLD], "bbaa", "bbaa"),
            ("a probe takes one share", &[probed, OLD], "bbbbbb", "bb-bbb"),
            ("a probe takes a free share", &[probed, OLD], "bb.bbb", "bbabbb"),
            ("one probe at a time", &[probed, OLD], "bbabbb", "bbabbb"),
            ("a failed probe leaves", &[broken, OLD], "bbAbbb", "bbbbbb"),
            ("a probe takes no replica's only share", &[(600, Probing, &[]), OLD], "b", "b"),
            ("a silent replica keeps what runs, and gets no more", &[(600, Silent, &[]), OLD], "abb.", "abbb"),
            ("a silent replica is worse than a broken one", &[(600, Silent, &[]), broken], "B.", "bb"),
            ("all are broken", &[broken, probed], "ABA.", "abab"),
        ];
        for (name, replicas, before, after) in table {
            assert_eq!(placed(replicas, before), *after, "{name}");
        }
    }
}
