//! Tracks what was written to the store, what must still be written, and what is durable.
//!
//! There is no queue. At most one write of each kind waits, and one range of entries. One flush runs at a time. Everything that
//! is written meanwhile is part of the next one (group commit).

use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::raft::entry::Batch;
use crate::raft::pace::Pace;
use crate::raft::store::{Snapshot, SnapshotPart, Write};
use crate::types::id::Id;
use crate::types::message::LogPosition;
use crate::types::state::HardState;

#[derive(Clone, Debug)]
pub(super) struct WriteBehind<I> {
    /// The hard state that was written last.
    saved: Option<HardState<I>>,
    saved_state: Durability,
    /// The durability of the newest part of a snapshot.
    parts_state: Durability,
    /// The durability of the snapshot that was installed last.
    installed_state: Durability,
    /// The index of the last written entry.
    written: u64,
    /// The index of the last durable entry. All entries before it are durable too.
    durable: u64,
    /// The store still has entries after this index that the log has removed.
    truncate: Option<u64>,
    /// Consecutive parts are joined while they wait.
    part: Option<SnapshotPart>,
    /// The size of all parts that are not durable.
    part_bytes: u64,
    install: Option<Snapshot>,
    reset: Option<LogPosition>,
    purge: Option<LogPosition>,
    /// Something was written since the last flush began.
    is_dirty: bool,
    flush: Option<RunningFlush>,
    /// The snapshot of which the store has parts, until it is complete.
    unfinished: Option<Snapshot>,
    load: Load,
}

/// How many bytes the store gets, and how many it can take.
#[derive(Clone, Copy, Debug, Default)]
struct Load {
    /// Of all entries so far.
    total: u64,
    /// Of the entries, and of the parts of snapshots, that wait for the next flush.
    entries: u64,
    parts: u64,
    /// Of the running flush.
    flushing: u64,
    /// `None` until a flush was measured.
    pace: Option<Pace>,
    /// See [`LogStore::room_left`](crate::raft::LogStore::room_left).
    room_left: Option<u64>,
    /// The last snapshot for which the store had no room.
    too_large: Option<Snapshot>,
}

/// How far a write has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Durability {
    Written,
    Flushing,
    Durable,
}

#[derive(Clone, Copy, Debug)]
struct RunningFlush {
    began: Instant,
    /// For how long the whole process has stalled since then.
    stalled: Duration,
    /// The index of the last entry that the flush makes durable.
    last: u64,
}

impl<I: Id> WriteBehind<I> {
    /// A store that holds this hard state and the entries up to `last`.
    pub(super) fn new(saved: Option<HardState<I>>, last: u64) -> Self {
        Self {
            saved,
            saved_state: Durability::Durable,
            parts_state: Durability::Durable,
            installed_state: Durability::Durable,
            written: last,
            durable: last,
            truncate: None,
            part: None,
            part_bytes: 0,
            install: None,
            reset: None,
            purge: None,
            is_dirty: false,
            flush: None,
            unfinished: None,
            load: Load::default(),
        }
    }

    /// The next write that must come before new entries. The hard state comes first: nothing of a term is durable
    /// before the term is.
    #[inline]
    pub(super) fn next_write(&mut self, hard_state: &HardState<I>) -> Option<Write<I>> {
        let is_saved = self.is_last_saved(hard_state);
        // Usually there is nothing to write. `take` would move every value to find that out.
        let is_waiting = self.part.is_some()
            || self.install.is_some()
            || self.reset.is_some()
            || self.truncate.is_some();
        if is_saved && !is_waiting {
            return None;
        }
        let write = if !is_saved {
            self.saved = Some(hard_state.clone());
            self.saved_state = Durability::Written;
            Write::Save(hard_state.clone())
        } else if let Some(part) = self.part.take() {
            self.parts_state = Durability::Written;
            self.load.parts += part.data.len() as u64;
            Write::WriteSnapshot(part)
        } else if let Some(snapshot) = self.install.take() {
            self.installed_state = Durability::Written;
            Write::InstallSnapshot(snapshot)
        } else if let Some(position) = self.reset.take() {
            Write::Reset(position)
        } else {
            Write::Truncate(self.truncate.take()?)
        };
        self.is_dirty = true;
        Some(write)
    }

    /// Records that the store is getting this batch, which follows the last written entry.
    #[inline]
    pub(super) fn append(&mut self, batch: &Batch) {
        self.written = batch.last();
        self.load.total += batch.size() as u64;
        self.load.entries += batch.size() as u64;
        self.is_dirty = true;
    }

    /// The next write that must come after new entries.
    #[inline]
    pub(super) fn next_purge(&mut self) -> Option<Write<I>> {
        let position = self.purge.take()?;
        self.is_dirty = true;
        Some(Write::Purge(position))
    }

    /// The index of the last written entry.
    pub(super) fn written(&self) -> u64 {
        self.written
    }

    /// The index up to which all entries are durable.
    pub(super) fn durable(&self) -> u64 {
        self.durable
    }

    /// Whether this hard state is durable.
    pub(super) fn has_saved(&self, hard_state: &HardState<I>) -> bool {
        self.saved_state == Durability::Durable && self.is_last_saved(hard_state)
    }

    /// Whether this hard state was written last.
    #[inline]
    fn is_last_saved(&self, hard_state: &HardState<I>) -> bool {
        let saved = self.saved.as_ref();
        saved.is_some_and(|saved| saved.is_same(hard_state))
    }

    /// Queues the next part of a snapshot.
    pub(super) fn write_part(&mut self, part: &SnapshotPart) {
        self.part_bytes += part.data.len() as u64;
        let follows = |waiting: &mut SnapshotPart| {
            waiting.snapshot == part.snapshot && waiting.end() == part.offset
        };
        let mut next = part.clone();
        if let Some(waiting) = self.part.take_if(follows) {
            next.offset = waiting.offset;
            next.data = [waiting.data, next.data].concat().into();
        }
        self.part = Some(next);
        self.unfinished = Some(part.snapshot).filter(|whole| part.end() < whole.len);
    }

    /// Frees the room of an unfinished snapshot: a part at offset 0 discards the earlier ones.
    pub(super) fn discard_parts(&mut self) {
        if let Some(snapshot) = self.unfinished.take() {
            self.part = Some(SnapshotPart::new(snapshot, 0, Bytes::new()));
        }
    }

    /// How many bytes of snapshots wait for the disk. All parts count until the last one is durable.
    pub(super) fn part_bytes(&self) -> u64 {
        self.part_bytes
    }

    /// Whether all parts of snapshots are durable.
    pub(super) fn has_durable_parts(&self) -> bool {
        self.part.is_none() && self.parts_state == Durability::Durable
    }

    /// Queues the installation of a snapshot whose last part has been queued.
    pub(super) fn install(&mut self, snapshot: Snapshot) {
        self.install = Some(snapshot);
    }

    /// Whether a complete snapshot still waits to be passed to the store.
    pub(super) fn has_queued_install(&self) -> bool {
        self.install.is_some()
    }

    /// Whether the newest snapshot is installed and durable.
    pub(super) fn has_installed_snapshot(&self) -> bool {
        self.install.is_none() && self.installed_state == Durability::Durable
    }

    /// Records how much room a nearly full store has left.
    pub(super) fn set_room_left(&mut self, room: Option<u64>) {
        self.load.room_left = room;
    }

    pub(super) fn is_nearly_full(&self) -> bool {
        self.load.room_left.is_some()
    }

    /// Decides whether the store has room for a snapshot that this node begins to write. The decision holds for all its parts.
    pub(super) fn check_room_for(&mut self, snapshot: Snapshot) {
        let fits = self.load.room_left.is_none_or(|room| snapshot.len <= room);
        self.load.too_large = (!fits).then_some(snapshot);
    }

    /// Records that a flush failed while this snapshot was being written, so that its remaining parts are refused.
    pub(super) fn mark_too_large(&mut self, snapshot: Snapshot) {
        self.load.too_large = Some(snapshot);
    }

    pub(super) fn is_too_large(&self, snapshot: Snapshot) -> bool {
        self.load.too_large == Some(snapshot)
    }

    /// The log has removed the entries up to `position`, because a snapshot covers them.
    pub(super) fn purge(&mut self, position: LogPosition) {
        self.purge = Some(position);
    }

    /// The log has removed the entries after the index `last`.
    pub(super) fn truncate(&mut self, last: u64) {
        if self.written > last {
            self.truncate = Some(self.truncate.map_or(last, |before| before.min(last)));
            self.written = last;
        }
        self.forget(last);
    }

    /// The log now begins after `position`. Former entries count as durable only up to the index `kept`.
    pub(super) fn reset(&mut self, position: LogPosition, kept: u64) {
        self.truncate = None;
        self.reset = Some(position);
        self.written = position.index;
        self.forget(kept);
    }

    /// Removed entries after the index `last` may be durable, or become so with the running flush. New entries at the
    /// same indices are not durable with them (etcd-io/etcd#1690).
    fn forget(&mut self, last: u64) {
        self.durable = self.durable.min(last);
        if let Some(flush) = &mut self.flush {
            flush.last = flush.last.min(last);
        }
    }

    pub(super) fn wants_flush(&self) -> bool {
        self.is_dirty && self.flush.is_none()
    }

    pub(super) fn begin_flush(&mut self, now: Instant) {
        self.is_dirty = false;
        let load = &mut self.load;
        (load.flushing, load.entries, load.parts) = (load.entries + load.parts, 0, 0);
        self.advance(Durability::Written, Durability::Flushing);
        self.flush = Some(RunningFlush {
            began: now,
            stalled: Duration::ZERO,
            last: self.written,
        });
    }

    /// Learns the speed of the disk from the running flush, which has succeeded at `now`. Call it before
    /// [`end_flush`](Self::end_flush). `initial` is the estimate to start from if no flush has been measured yet.
    pub(super) fn measure_flush(&mut self, now: Instant, initial: Pace) {
        if let Some(began) = self.flush_began() {
            let pace = self.load.pace.get_or_insert(initial);
            pace.learn(self.load.flushing, now.saturating_duration_since(began));
        }
    }

    /// The flush has ended. Returns whether one was running.
    pub(super) fn end_flush(&mut self) -> bool {
        let Some(flush) = self.flush.take() else {
            return false;
        };
        self.advance(Durability::Flushing, Durability::Durable);
        self.durable = self.durable.max(flush.last);
        if self.has_durable_parts() {
            self.part_bytes = 0;
        }
        true
    }

    /// The flush has failed. The next one includes its writes.
    pub(super) fn fail_flush(&mut self) {
        if self.flush.take().is_some() {
            self.is_dirty = true;
            self.load.entries += self.load.flushing;
            self.advance(Durability::Flushing, Durability::Written);
        }
    }

    fn advance(&mut self, from: Durability, to: Durability) {
        for state in [
            &mut self.saved_state,
            &mut self.parts_state,
            &mut self.installed_state,
        ] {
            if *state == from {
                *state = to;
            }
        }
    }

    /// When the running flush began.
    pub(super) fn flush_began(&self) -> Option<Instant> {
        self.flush.as_ref().map(|flush| flush.began)
    }

    /// The process has not run from `from` until `now`, so it could not have seen the running flush end.
    pub(super) fn excuse_stall(&mut self, from: Instant, now: Instant) {
        if let Some(flush) = &mut self.flush {
            flush.stalled += now.saturating_duration_since(from.max(flush.began));
        }
    }

    /// When the running flush would have begun without the stalls of the process.
    pub(super) fn flush_awaited_since(&self) -> Option<Instant> {
        self.flush.as_ref().map(|flush| flush.began + flush.stalled)
    }

    /// How many bytes one flush should hold.
    pub(super) fn max_flush(&self) -> u64 {
        self.load.pace.as_ref().map_or(u64::MAX, Pace::bytes)
    }

    /// How many bytes of entries the store has taken so far.
    pub(super) fn written_bytes(&self) -> u64 {
        self.load.total
    }

    /// How many bytes of written entries wait for the next flush.
    pub(super) fn waiting_bytes(&self) -> u64 {
        self.load.entries
    }

    /// How many bytes the running flush holds.
    pub(super) fn flushing_bytes(&self) -> u64 {
        self.load.flushing
    }

    /// Whether everything is written and durable.
    pub(super) fn is_idle(&self) -> bool {
        self.part.is_none() && self.install.is_none() && !self.is_dirty && self.flush.is_none()
    }
}
