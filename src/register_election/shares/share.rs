//! [`Share`]: one row of the leader's table, and how long shares had no owner.

use std::mem;
use std::time::Duration;

use super::MAX_SHARES;
use crate::election::timestamp::{Nanos, Timestamp};
use crate::types::id::Id;

/// The possible owner of a share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Owner<I> {
    Nobody,
    /// A replica that has sent no ack to this leader yet.
    Unknown,
    Replica(I),
}

#[derive(Clone, Debug)]
pub(super) struct Share<I> {
    pub(super) owner: Owner<I>,
    /// The last assignment to the owner that contained it.
    pub(super) assignment: u64,
    /// The owner has acknowledged it.
    pub(super) is_taken: bool,
    /// Since when the owner has run it under one token, without reporting it as unfit.
    pub(super) working_since: Option<Timestamp>,
    /// The owner was told to release it.
    pub(super) is_revoked: bool,
    /// While nobody owns it: the last owner, if that replica has released it without being asked.
    pub(super) released_by: Option<I>,
    /// While nobody owns it: the last owner, and when that one was known to own it. `None`: it never had an owner.
    before: Option<(Owner<I>, Timestamp)>,
}

impl<I: Id> Share<I> {
    pub(super) const fn new(owner: Owner<I>) -> Self {
        Self {
            owner,
            assignment: 0,
            is_taken: false,
            working_since: None,
            is_revoked: false,
            released_by: None,
            before: None,
        }
    }

    /// The leader has chosen this owner, which has not acknowledged the share yet.
    pub(super) fn give(&mut self, owner: I) {
        let before = self.before.take();
        *self = Self::new(Owner::Replica(owner));
        self.before = before;
    }

    /// Its owner has acknowledged it.
    pub(super) fn take(&mut self, now: Timestamp, gaps: &mut Gaps) {
        self.is_taken = true;
        if let Some((before, since)) = self.before.take() {
            gaps.add(now.since(since), before != self.owner);
        }
    }

    /// Nobody owns it any more. `since`: when the owner was last known to own it.
    pub(super) fn free(&mut self, since: Option<Timestamp>) {
        let had_owner = self.is_taken || self.owner == Owner::Unknown;
        let free = Self::new(Owner::Nobody);
        let Self { owner, before, .. } = mem::replace(self, free);
        self.before = if had_owner {
            since.map(|since| (owner, since))
        } else {
            before
        };
    }
}

/// How long shares had no owner, and whether another replica owns them now. Bounded, because nobody has to take them out.
#[derive(Clone, Debug, Default)]
pub(super) struct Gaps(Vec<(Duration, bool)>);

impl Gaps {
    fn add(&mut self, time: Nanos, has_moved: bool) {
        if self.0.len() < MAX_SHARES as usize {
            self.0.push((Duration::from_nanos(time), has_moved));
        }
    }

    pub(super) fn take(&mut self) -> Vec<(Duration, bool)> {
        mem::take(&mut self.0)
    }
}
