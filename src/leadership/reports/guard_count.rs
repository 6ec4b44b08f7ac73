//! [`GuardCount`]: how many requests of the current lease are in progress.

use std::sync::atomic::{AtomicU64, Ordering};

/// The low half counts the guards, and the high half numbers the leases. A request that has outlived its lease does not count for the
/// next one, or it would hold up each later handover for the whole drain timeout.
#[derive(Debug, Default)]
pub(crate) struct GuardCount(AtomicU64);

const COUNT: u64 = u32::MAX as u64;

/// The lease for which a guard was counted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Generation(u64);

impl GuardCount {
    /// Forgets all guards. Call it before a new token becomes visible.
    pub(crate) fn reset(&self) {
        let next = |value: u64| Some((value | COUNT).wrapping_add(1));
        let _ = self.0.try_update(Ordering::AcqRel, Ordering::Acquire, next);
    }

    pub(crate) fn add(&self) -> Generation {
        Generation(self.0.fetch_add(1, Ordering::AcqRel) & !COUNT)
    }

    pub(crate) fn add_clone(&self, of: Generation) {
        self.update(of, |value| value + 1);
    }

    /// Returns whether this was the last guard of the current lease.
    pub(crate) fn remove(&self, of: Generation) -> bool {
        self.update(of, |value| value - 1) == Some(1)
    }

    /// This is a write, so that either it sees a new guard, or that guard's owner sees all that the caller has published before.
    pub(crate) fn is_zero(&self) -> bool {
        self.0.fetch_add(0, Ordering::AcqRel) & COUNT == 0
    }

    /// Returns the count before the change, unless the lease has been replaced.
    fn update(&self, of: Generation, change: fn(u64) -> u64) -> Option<u64> {
        let next = |value: u64| (value & !COUNT == of.0).then(|| change(value));
        let before = self.0.try_update(Ordering::AcqRel, Ordering::Acquire, next);
        Some(before.ok()? & COUNT)
    }
}
