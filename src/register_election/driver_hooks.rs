//! What the crate's own driver reads and sets, beside the public interface of [`Election`].

use std::sync::Arc;

use super::record::Rank;
use super::{Election, Record, VersionedRecord};
use crate::id::Id;

impl<I: Id> Election<I> {
    pub(crate) fn set_exit_proof(&mut self, field: Option<String>) {
        self.place = field;
    }

    pub(crate) fn revision(&self) -> u64 {
        self.calls
    }

    pub(crate) fn newest_rank(&self) -> Rank {
        self.newest
    }

    pub(crate) fn versioned_record(&self) -> Option<&Arc<VersionedRecord<I>>> {
        Some(&self.known.as_ref()?.0)
    }

    pub(crate) fn followed_record(&self) -> Option<&Record<I>> {
        Some(self.followed()?.0)
    }

    pub(crate) fn has_exited(&self, id: &I) -> bool {
        self.ended.contains(id)
    }
}
