//! Limits the memory of the large replies that wait to be sent.
//!
//! The size of a reply is known only after its query has run. A reply that finds no room is discarded, because keeping it would mean
//! holding back all further queries, even small ones. To make that rare, the budget remembers which queries had large replies, and those
//! wait for room before they run.
#![expect(clippy::disallowed_types, reason = "the query threads share it")]

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::diagnostics::notices::Notices;
use crate::runtime::clock::now;

/// Replies up to this size do not count, because the limit of concurrent requests bounds their memory.
pub(super) const MAX_SMALL_REPLY: usize = 64 << 10;

pub(super) const NO_ROOM: &str =
    "the node is busy with large replies: make fewer large queries at once, or split their replies";

/// More queries than a node has connections.
const MAX_REMEMBERED: usize = 8_192;

/// The checksum of an encoded query. A collision only causes a wrong estimate.
pub(super) type QueryId = u32;

/// Reserved bytes, which return to the budget when this value is dropped.
#[derive(Default)]
pub(super) struct Room(Option<OwnedSemaphorePermit>);

impl Room {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_none()
    }
}

pub(super) struct ReplyBudget {
    max_reply: usize,
    free_bytes: Arc<Semaphore>,
    /// Only for replies of up to a 64th of the largest size. A query that waits for `free_bytes` claims all of them, so a few long
    /// downloads would otherwise hold up every reply of 100 kB.
    spare_bytes: Arc<Semaphore>,
    history: Mutex<History>,
}

#[derive(Default)]
struct History {
    /// The length of each query's last reply, if that reply was large.
    lengths: BTreeMap<QueryId, usize>,
    notices: Notices,
}

impl ReplyBudget {
    /// Creates a budget for three replies of the largest size.
    pub(super) fn new(max_reply: usize) -> Self {
        Self {
            max_reply,
            free_bytes: Arc::new(Semaphore::new(3 * max_reply)),
            spare_bytes: Arc::new(Semaphore::new(max_reply / 2)),
            history: Mutex::default(),
        }
    }

    /// The room that a query probably needs. Without the margin, each reply from a growing state would be slightly too large.
    pub(super) fn estimate(&self, query: QueryId) -> Option<usize> {
        self.history().lengths.get(&query).map(|len| len + len / 8)
    }

    /// Waits for room, in the order of the calls.
    pub(super) async fn reserve(&self, len: usize) -> Room {
        let permit = Arc::clone(&self.free_bytes).acquire_many_owned(self.permits(len));
        Room(permit.await.ok())
    }

    pub(super) fn try_reserve(&self, len: usize) -> Option<Room> {
        let take = |bytes: &Arc<Semaphore>| {
            Arc::clone(bytes)
                .try_acquire_many_owned(self.permits(len))
                .ok()
        };
        let spare = (len <= self.max_reply / 64).then_some(&self.spare_bytes);
        let permit = take(&self.free_bytes).or_else(|| take(spare?))?;
        Some(Room(Some(permit)))
    }

    /// Exchanges the room that a query has reserved for the room that its reply needs. `None`: the reply must be discarded.
    pub(super) fn admit(&self, query: QueryId, len: usize, reserved: Room) -> Option<Room> {
        let History { lengths, notices } = &mut *self.history();
        if !notices.is_empty() {
            notices.expire(now());
        }
        if len <= MAX_SMALL_REPLY {
            lengths.remove(&query);
            return Some(Room::default());
        }
        if lengths.len() >= MAX_REMEMBERED {
            lengths.clear();
        }
        lengths.insert(query, len);
        let kept = Room(reserved.0.and_then(|mut permit| permit.split(len)));
        let room = if kept.is_empty() {
            self.try_reserve(len)
        } else {
            Some(kept)
        };
        if room.is_none() {
            let problem = "the memory for large replies is full: make fewer large queries at once, or split their replies";
            notices.warn_of(
                "discarded a reply, so its query must run again",
                &problem,
                now(),
            );
        }
        room
    }

    fn permits(&self, len: usize) -> u32 {
        len.min(self.max_reply).try_into().unwrap_or(u32::MAX)
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_waiting_download_does_not_hold_up_replies_of_a_megabyte() {
        let budget = ReplyBudget::new(64 << 20);
        let _downloads = [(); 3].map(|()| budget.try_reserve(50 << 20).unwrap());
        let mut waiting = Box::pin(budget.reserve(50 << 20));
        assert!(futures::poll!(&mut waiting).is_pending());

        let rooms = (0..100).map_while(|query| budget.admit(query, 1 << 20, Room::default()));
        assert_eq!(Vec::from_iter(rooms).len(), 32);
        assert!(budget.try_reserve(2 << 20).is_none());
    }
}
