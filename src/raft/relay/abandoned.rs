//! The writes that were sent, and whose callers have given up since.
//!
//! They still count towards the limit of writes in flight. Otherwise callers with a deadline could fill the log faster than the state
//! machine applies it, for as long as they keep trying. Absent here: the commands, because a late copy could overwrite a newer value.

use std::collections::BTreeMap;

use super::entries::Key;
use super::loss::Sent;

#[derive(Debug, Default)]
pub(super) struct Abandoned {
    slots: BTreeMap<Key, Slot>,
    bytes: usize,
}

#[derive(Debug)]
struct Slot {
    len: usize,
    sent: Sent,
    /// The end of this node's log at the time by which the write should have reached it.
    expected_by: Option<u64>,
}

impl Abandoned {
    pub(super) fn count(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn insert(&mut self, key: Key, len: usize, sent: Sent) {
        self.bytes += len;
        self.slots.insert(
            key,
            Slot {
                len,
                sent,
                expected_by: None,
            },
        );
    }

    pub(super) fn remove(&mut self, key: Key) {
        self.bytes -= self.slots.remove(&key).map_or(0, |slot| slot.len);
    }

    /// Frees the slots of the writes that may never have an outcome. An overdue write can still be among the entries that wait for the
    /// state machine, so it keeps its slot until those are applied.
    pub(super) fn remove_lost(
        &mut self,
        applied: u64,
        last: u64,
        is_overdue: impl Fn(&Sent) -> bool,
    ) {
        self.slots.retain(|_, slot| {
            if is_overdue(&slot.sent) {
                slot.expected_by.get_or_insert(last);
            }
            // A new leader may have shortened the log.
            slot.expected_by
                .is_none_or(|index| applied < index.min(last))
        });
        self.bytes = self.slots.values().map(|slot| slot.len).sum();
    }
}
