//! [`Tally`]: which of the digests in one comparison have a majority, and the [`Verdict`] that each member gets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Digest;

/// The result of the current comparison for one member.
///
/// `hash` is the complete hash that the member has reported. After a restart, it can be that of the previous release. `binds` is
/// `false` while new rules are waiting, whose new fields can make equal states look different.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Verdict {
    /// The leader judges nobody, because its comparisons are disabled.
    Never,
    #[default]
    Pending,
    /// A majority has this state.
    Shared { hash: u64 },
    /// A majority has another state.
    Outvoted { hash: u64, binds: bool },
    /// The states differ, and none has a majority.
    Split { hash: u64, binds: bool },
}

impl Verdict {
    /// The hash that was judged, if any.
    pub fn hash(self) -> Option<u64> {
        match self {
            Self::Never | Self::Pending => None,
            Self::Shared { hash } | Self::Outvoted { hash, .. } | Self::Split { hash, .. } => {
                Some(hash)
            }
        }
    }
}

#[derive(Debug)]
pub struct Tally<'a, I> {
    /// The members whose digests can be judged. Each has its complete hash, and that of the first digest that it agrees with.
    votes: BTreeMap<&'a I, (u64, u64)>,
    majority: Option<u64>,
    is_unanimous: bool,
    /// Most members have another state than `majority`, but none of those is confirmed.
    pub(super) is_overruled: bool,
}

impl<'a, I: Ord> Tally<'a, I> {
    /// `digests` includes the leader's `own`. One that differs from it is judged only if both are thorough.
    ///
    /// A majority counts only if one of its members is `confirmed`. Otherwise two new disks with a changed `apply` could confirm each
    /// other, and outvote the only node with the acknowledged state. If no member is confirmed, all of them must agree.
    pub fn of(
        own: &Digest,
        digests: &'a BTreeMap<I, Arc<Digest>>,
        confirmed: &BTreeSet<I>,
        members: &BTreeSet<&I>,
        voters: &[I],
    ) -> Self {
        debug_assert!(digests.values().all(|it| it.index == own.index));
        debug_assert!(digests.keys().all(|id| members.contains(id)));
        let can_be_judged =
            |it: &Digest| it.complete == own.complete || it.is_thorough() && own.is_thorough();
        let judged = digests.iter().filter(|(_, it)| can_be_judged(it));
        let vote = |digest: &Digest| {
            let mut all = [own].into_iter().chain(judged.clone().map(|(_, it)| &**it));
            let first = all.find(|it| it.agrees_with(digest)).unwrap_or(digest);
            (digest.complete, first.complete)
        };
        let votes = BTreeMap::from_iter(judged.clone().map(|(id, it)| (id, vote(it))));
        let states = votes.values().map(|it| it.1);
        let is_unanimous = states.clone().min() == states.clone().max();
        // An operator who adds several nodes may wait for each to be ready before starting the next. So while all digests agree, the
        // nodes that have not joined yet do not count.
        let counts = |id: &&&I| !is_unanimous || voters.contains(id) || digests.contains_key(id);
        let total = members.iter().filter(counts).count();
        let has_majority =
            |state: &u64| states.clone().filter(|it| it == state).count() * 2 > total;
        let most = states.clone().find(has_majority);
        let backed = votes.iter().filter(|it| confirmed.contains(it.0));
        let backed = BTreeSet::from_iter(backed.map(|(_, vote)| vote.1));
        let majority = most.and_then(|state| match backed.first() {
            _ if backed.contains(&state) => Some(state),
            Some(only) => (backed.len() == 1).then_some(*only),
            None => (is_unanimous && votes.len() == total).then_some(state),
        });
        Self {
            majority,
            votes,
            is_unanimous,
            is_overruled: majority.is_some() && majority != most,
        }
    }

    pub fn verdict_for(&self, id: &I, binds: bool) -> Verdict {
        match (self.votes.get(id).copied(), self.majority) {
            (Some((hash, state)), Some(majority)) if state == majority => Verdict::Shared { hash },
            (Some((hash, _)), Some(_)) => Verdict::Outvoted { hash, binds },
            (Some((hash, _)), None) if !self.is_unanimous => Verdict::Split { hash, binds },
            _ => Verdict::Pending,
        }
    }

    /// The members whose digests were judged, and whether each has the state of a majority.
    pub(super) fn judged(&self) -> impl Iterator<Item = (&'a I, bool)> {
        (self.votes.iter()).map(|(id, vote)| (*id, Some(vote.1) == self.majority))
    }

    pub(super) fn is_unanimous(&self) -> bool {
        self.is_unanimous
    }
}
