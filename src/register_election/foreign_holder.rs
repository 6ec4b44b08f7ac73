//! Programs that elect their leader on the same Lease by the rules of client-go. Their leader appears as a record of an unknown leader.

#[cfg(any(feature = "sim", all(feature = "tcp", feature = "file")))]
use std::time::Duration;

use super::record::Record;
use crate::types::id::Id;

/// The field of [`Record::more`] that names the holder of a held record. No replica writes such a record.
pub(super) const HOLDER: &str = "holder";

/// The field of [`Record::more`] that says that another program has used the register. Nothing shows that the last one is gone, so it stays.
const OTHERS: &str = "others";

impl<I: Id> Record<I> {
    /// The meaning of this record after someone else has taken the Lease for `duration`. `name` goes into the log as it is.
    #[cfg(any(feature = "sim", all(feature = "tcp", feature = "file")))]
    pub(crate) fn held(mut self, name: String, duration: Duration) -> Self {
        // If the holder took the Lease too early, the leader of this record may still have a lease. A held record names no leader and no
        // standby, so the only way to replace it is to wait for its lifetime (case 13).
        let own = (!self.is_free).then_some(self.lifetime);
        self.lifetime = duration
            .min(super::record::MAX_DURATION)
            .max(own.unwrap_or_default());
        (self.leader, self.is_free, self.members) = (None, false, Vec::new());
        self.more.insert(HOLDER.to_owned(), name);
        self
    }

    /// Notes that another program has used the register.
    #[cfg(any(feature = "sim", all(feature = "tcp", feature = "file")))]
    pub(crate) fn shared(mut self) -> Self {
        self.more.insert(OTHERS.to_owned(), true.to_string());
        self
    }

    /// The holder of the Lease, if it is not the leader of the stored record.
    pub(crate) fn holder(&self) -> Option<&str> {
        let name = self.more.get(HOLDER).filter(|_| self.leader.is_none());
        name.map(String::as_str)
    }

    /// Whether `next` follows from this record because another program has taken a free Lease, renewed it or released it.
    /// Such a change is no rollback (case 15).
    pub(super) fn passes_to(&self, next: &Self) -> bool {
        match (self.holder(), next.holder()) {
            (Some(_), Some(_)) => true,
            (Some(_), None) => next.is_free,
            (None, Some(_)) => self.is_free,
            (None, None) => false,
        }
    }

    /// Whether another program has used the register.
    pub(super) fn is_shared(&self) -> bool {
        self.more.contains_key(OTHERS)
    }
}

#[cfg(all(test, feature = "sim"))]
mod tests {
    use super::*;

    /// A standby that has missed the last write trusts the held record, and would take over after one promise.
    #[test]
    fn a_held_record_names_nobody_and_outlasts_both_leaders() {
        let mut record = Record::first(false, Duration::from_secs(30));
        (record.leader, record.members) = (Some(9), vec![1]);
        let held = record.held("go".to_owned(), Duration::from_secs(16));
        assert_eq!((held.leader, held.members), (None, Vec::new()));
        assert_eq!(held.lifetime.as_secs(), 30);
    }
}
