//! Keeps equal memberships once. Most groups of a node have the same members, often under the same version.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Weak};

use crate::types::id::Id;
use crate::types::membership::{Membership, SharedMembership};

/// The memberships in use, by hash. Keeps none alive.
#[derive(Clone, Debug)]
pub(super) struct Memberships<I> {
    known: HashMap<u64, Weak<Membership<I>>>,
    /// Above this number, memberships that nobody uses are removed.
    clean_at: usize,
}

impl<I: Id> Memberships<I> {
    pub(super) fn new() -> Self {
        Self {
            known: HashMap::new(),
            clean_at: 64,
        }
    }

    /// Returns an equal membership that is in use, or remembers this one.
    pub(super) fn find(&mut self, membership: &SharedMembership<I>) -> Option<SharedMembership<I>> {
        let mut hasher = DefaultHasher::new();
        membership.hash(&mut hasher);
        let entry = self.known.entry(hasher.finish()).or_default();
        let known = entry.upgrade().filter(|known| known == membership);
        if known.is_none() {
            *entry = Arc::downgrade(membership);
            if self.known.len() > self.clean_at {
                self.known.retain(|_, known| known.strong_count() > 0);
                self.clean_at = self.known.len().max(32) * 2;
            }
        }
        known
    }
}
