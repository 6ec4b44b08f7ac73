//! How far one follower is, and what the leader sends it next (thesis 10.2.1, 10.1.3; modelled on etcd's progress).
//!
//! ```text
//!            the logs match                 a conflict
//!   Probe ────────────────────▶ Replicate ────────────▶ Probe
//!     │                             │
//!     │   the next entry is purged  │
//!     └────────▶ Snapshot ◀─────────┘
//!                    │
//!                    │ the follower has the whole snapshot
//!                    └───────────▶ Replicate
//! ```

use bytes::Bytes;

use crate::election::Election;
use crate::election::lag::Lag;
use crate::raft::entry::Batch;
use crate::raft::limits::LogLimits;
use crate::raft::message::{
    AppendEntries, Conflict, InstallSnapshot, InstallSnapshotResponse, LogHeader, RaftMessage,
};
use crate::raft::store::{Snapshot, SnapshotPart};
use crate::raft::tail::Tail;
use crate::raft::terms::Terms;
use crate::types::id::Id;
use crate::types::message::LogPosition;

/// A probe is repeated after each heartbeat, with its entries if they have at most this many bytes. Longer ones may still be on their
/// way, and their copies would pile up behind them.
const MAX_REPEATED: usize = 8 << 10;

#[derive(Clone, Debug)]
pub(super) struct FollowerProgress<I> {
    pub(super) id: I,
    pub(super) is_voter: bool,
    /// The id of the follower's disk.
    pub(super) disk: u32,
    /// Up to this index, the follower's log is durable and matches.
    pub(super) matched: u64,
    /// The index of the next entry to send.
    pub(super) next: u64,
    /// The offset in the [`Tail`] after the last sent entry, and after the last acknowledged one.
    sent: u64,
    acknowledged: u64,
    /// The commit index that the follower has reported, and the one that it was sent.
    pub(super) commit: u64,
    sent_commit: u64,
    /// The newest read round that the follower has confirmed.
    pub(super) round: u64,
    /// A heartbeat went out, or a read has begun. Earlier messages may be lost, so whatever the follower lacks is sent again.
    pub(super) is_due: bool,
    /// The newest heartbeat, and how far the logs matched when it was sent.
    matched_at_heartbeat: (u64, u64),
    /// The last index of the log at the last two heartbeats, the older one first.
    heartbeat_ends: [u64; 2],
    /// The commit index at the start of the last two periods, the older one first.
    period_commits: [u64; 2],
    state: ProgressState,
    /// Entries from the store that are older than those in memory.
    loaded: Option<Batch>,
}

#[derive(Clone, Debug)]
enum ProgressState {
    /// It is unknown where the logs match. The leader sends one message at a time.
    Probe { has_sent: bool },
    /// The leader sends entries without waiting for responses.
    Replicate,
    /// The follower needs purged entries.
    Snapshot(SnapshotSender),
}

/// A snapshot on its way to a follower.
///
/// Parts are sent one after the other, up to [`LogLimits::window`] ahead of the follower's responses. None is sent twice unless
/// the follower reports that one is missing. After each heartbeat, the leader sends a part without data, so that the follower
/// notices a loss.
#[derive(Clone, Debug)]
struct SnapshotSender {
    snapshot: Snapshot,
    /// How many bytes the follower has. `None` until it has responded, since it may have parts from another leader.
    received: Option<u64>,
    /// The offset after the last sent part.
    sent: u64,
    /// How often the sender went back to an earlier part.
    attempt: u32,
    must_ask: bool,
    /// The data of the next part.
    loaded: Option<Bytes>,
}

/// A read from the store for a follower. Public for this crate's tests only.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Read {
    /// [`LogStore::poll_read`](crate::raft::LogStore::poll_read).
    Entries { first: u64, max_bytes: usize },
    /// [`LogStore::poll_read_snapshot`](crate::raft::LogStore::poll_read_snapshot).
    Snapshot { offset: u64, max_bytes: usize },
}

/// The leader's log, as far as it can be sent.
pub(super) struct LogView<'a> {
    pub(super) header: LogHeader,
    pub(super) commit: u64,
    pub(super) terms: &'a Terms,
    pub(super) tail: &'a Tail,
    pub(super) snapshot: Option<&'a Snapshot>,
    /// Whether to send a message if only the commit index is new.
    pub(super) announces_commit: bool,
    pub(super) limits: &'a LogLimits,
}

impl<I> FollowerProgress<I> {
    /// A follower whose progress is unknown. The leader's log ends at the index `last`.
    pub(super) fn new(id: I, is_voter: bool, last: u64) -> Self {
        Self {
            id,
            is_voter,
            disk: 0,
            matched: 0,
            next: last + 1,
            sent: 0,
            acknowledged: 0,
            commit: 0,
            sent_commit: 0,
            round: 0,
            is_due: false,
            matched_at_heartbeat: (0, 0),
            heartbeat_ends: [last; 2],
            period_commits: [0; 2],
            state: ProgressState::Probe { has_sent: false },
            loaded: None,
        }
    }

    /// Reports to the election how far the follower's log reaches.
    pub(super) fn report_position(&self, terms: &Terms, election: &mut Election<I>)
    where
        I: Id,
    {
        if let Some(term) = terms.term_at(self.matched) {
            election.mark_position(&self.id, LogPosition::new(term, self.matched));
        }
    }

    /// The follower sends from this disk. Another disk than before may lack entries that the follower has acknowledged, so its
    /// progress starts from zero. The leader's log ends at the index `last`.
    pub(super) fn on_disk(&mut self, disk: u32, last: u64) -> bool
    where
        I: Clone,
    {
        if self.disk == disk {
            return false;
        }
        let has_changed = self.disk != 0;
        if has_changed {
            *self = Self::new(self.id.clone(), self.is_voter, last);
        }
        self.disk = disk;
        has_changed
    }

    /// A heartbeat goes out to the follower. `round` and `period` are in microseconds.
    pub(super) fn on_heartbeat(&mut self, last: u64, commit: u64, round: u64, period: u64) {
        if round.checked_div(period) != self.matched_at_heartbeat.0.checked_div(period) {
            self.period_commits = [self.period_commits[1], commit];
        }
        self.is_due = true;
        self.matched_at_heartbeat = (round, self.matched);
        self.heartbeat_ends = [self.heartbeat_ends[1], last];
    }

    /// Whether the response to the newest heartbeat shows fewer entries than the follower had acknowledged before that heartbeat.
    pub(super) fn lacks_acknowledged(&self, round: u64, position: LogPosition) -> bool {
        let (newest, matched) = self.matched_at_heartbeat;
        round == newest && position.index < matched && !self.needs_snapshot()
    }

    /// Whether the follower lacks only entries of the last two heartbeat intervals.
    pub(super) fn has_caught_up(&self) -> bool {
        self.matched >= self.heartbeat_ends[0]
    }

    /// A follower is far behind if it lacks committed entries that are not on their way, or were committed over a period ago. A
    /// learner is far behind until it has caught up.
    pub(super) fn lag(&self, commit: u64) -> Lag {
        let is_sent = matches!(self.state, ProgressState::Replicate) && self.next > commit;
        let is_far = match self.is_voter {
            true => self.matched < commit && !is_sent || self.matched < self.period_commits[0],
            false => !self.has_caught_up(),
        };
        if is_far {
            Lag::Far
        } else if self.has_caught_up() {
            Lag::Close
        } else {
            Lag::Moderate
        }
    }

    pub(super) fn needs_snapshot(&self) -> bool {
        matches!(self.state, ProgressState::Snapshot(_))
    }

    /// The end of the snapshot that is on its way to the follower, and how many bytes the follower has acknowledged.
    pub(super) fn snapshot_progress(&self) -> Option<(LogPosition, u64)> {
        let ProgressState::Snapshot(sender) = &self.state else {
            return None;
        };
        Some((sender.snapshot.position, sender.received.unwrap_or(0)))
    }

    /// Whether there can be a message for the follower. A cheap check, because usually there is none.
    #[inline]
    pub(super) fn may_have_message(&self, log: &LogView<'_>) -> bool {
        self.is_due
            || self.next <= log.terms.last().index
            || log.announces_commit && self.sent_commit < log.commit
            || !matches!(self.state, ProgressState::Replicate)
    }

    /// The next message for the follower. `None` if it has everything or must respond first.
    #[inline(always)]
    pub(super) fn next_message<J>(&mut self, log: &LogView<'_>) -> Option<RaftMessage<J>> {
        let is_due = std::mem::take(&mut self.is_due);
        if !self.needs_snapshot() && log.terms.term_at(self.next - 1).is_none() {
            self.state = ProgressState::Snapshot(SnapshotSender::new(*log.snapshot?));
        }
        let entries = match &mut self.state {
            ProgressState::Snapshot(sender) => {
                sender.must_ask |= is_due;
                return Some(RaftMessage::InstallSnapshot(sender.next_part(log)?));
            }
            ProgressState::Probe { has_sent } => {
                let is_repeat = std::mem::replace(has_sent, true);
                if is_repeat && !is_due {
                    return None;
                }
                let found = log.tail.get(self.next, log.limits.message);
                let batch = found.map(|(batch, _)| batch);
                batch.filter(|it| !is_repeat || it.size() <= MAX_REPEATED)
            }
            ProgressState::Replicate => match self.next_batch(log) {
                None if is_due && self.lacks_something(log) || self.needs_commit(log) => None,
                None => return None,
                entries => entries,
            },
        };
        self.append_entries(log, entries)
    }

    /// Whether the follower has not confirmed everything. The messages or the responses may be lost.
    fn lacks_something(&self, log: &LogView<'_>) -> bool {
        self.matched + 1 < self.next || self.commit < log.commit || self.round < log.header.round
    }

    /// Whether to announce the commit index in a message of its own. If the follower has yet to acknowledge entries,
    /// the commit index waits for the next message after that. The follower does not respond; if the announcement is
    /// lost, the next heartbeat repeats it.
    fn needs_commit(&self, log: &LogView<'_>) -> bool {
        log.announces_commit && self.sent_commit < log.commit && self.matched + 1 == self.next
    }

    #[inline(always)]
    fn append_entries<J>(
        &mut self,
        log: &LogView<'_>,
        entries: Option<Batch>,
    ) -> Option<RaftMessage<J>> {
        let before = entries.as_ref().map_or(self.next, Batch::first) - 1;
        let previous = LogPosition::new(log.terms.term_at(before)?, before);
        self.sent_commit = log.commit;
        Some(RaftMessage::AppendEntries(AppendEntries {
            header: log.header,
            previous,
            commit: log.commit,
            entries,
        }))
    }

    /// The next entries, if the window has room for them.
    #[inline(always)]
    fn next_batch(&mut self, log: &LogView<'_>) -> Option<Batch> {
        let next = self.next;
        if next > log.terms.last().index {
            return None;
        }
        let is_waiting = self.matched + 1 < next;
        if is_waiting && self.sent.saturating_sub(self.acknowledged) >= log.limits.window {
            return None;
        }
        let (batch, end) = match log.tail.get(next, log.limits.message) {
            Some(found) => found,
            // Entries from the store are not counted in the window, so they are sent one batch at a time.
            None if is_waiting => return None,
            None => (self.loaded.take_if(|batch| batch.first() == next)?, 0),
        };
        self.next = batch.last() + 1;
        self.sent = self.sent.max(end);
        Some(batch)
    }

    /// The next read from the store for this follower.
    pub(super) fn next_read(&self, log: &LogView<'_>) -> Option<Read> {
        let max_bytes = log.limits.message;
        let first = self.next;
        match &self.state {
            ProgressState::Probe { .. } => None,
            ProgressState::Replicate => {
                let is_stored_only = first <= log.terms.last().index
                    && first > log.terms.purged().index
                    && log.tail.first().is_none_or(|oldest| first < oldest);
                let loaded = self.loaded.as_ref().map(Batch::first);
                (is_stored_only && loaded != Some(first))
                    .then_some(Read::Entries { first, max_bytes })
            }
            ProgressState::Snapshot(sender) => {
                let is_newest = log.snapshot == Some(&sender.snapshot);
                let offset = sender.sent;
                (is_newest && sender.wants_data(log.limits.window))
                    .then_some(Read::Snapshot { offset, max_bytes })
            }
        }
    }

    pub(super) fn entries_read(&mut self, batch: Batch) {
        self.loaded = Some(batch);
    }

    pub(super) fn snapshot_read(&mut self, snapshot: Option<Snapshot>, offset: u64, data: Bytes) {
        if let ProgressState::Snapshot(sender) = &mut self.state
            && snapshot == Some(sender.snapshot)
            && sender.sent == offset
        {
            sender.loaded = Some(data);
        }
    }

    /// The follower's log matches up to this index. Returns whether that is new.
    pub(super) fn on_matched(&mut self, matched: u64, tail: &Tail) -> bool {
        let is_new = matched > self.matched;
        if is_new {
            self.matched = matched;
            self.next = self.next.max(matched + 1);
            let has_all = self.next == matched + 1;
            self.acknowledged = if has_all {
                self.sent
            } else {
                tail.end_of(matched).min(self.sent)
            };
        }
        let replicates = match &self.state {
            ProgressState::Probe { .. } => matched + 1 >= self.next,
            ProgressState::Snapshot(sender) => matched >= sender.snapshot.position.index,
            ProgressState::Replicate => false,
        };
        if replicates {
            self.state = ProgressState::Replicate;
            self.next = self.matched + 1;
            self.sent = tail.end_of(self.matched);
            self.acknowledged = self.sent;
        }
        is_new
    }

    /// The follower has rejected entries. Goes back to where the logs can match.
    pub(super) fn on_conflict(&mut self, conflict: Conflict, terms: &Terms) {
        let is_response = match &self.state {
            ProgressState::Probe { .. } => conflict.previous == self.next - 1,
            // The follower rejects all later messages too. The first rejection is enough.
            ProgressState::Replicate => conflict.previous < self.next,
            ProgressState::Snapshot(_) => false,
        };
        // A rejection of acknowledged entries was sent before the acknowledgement.
        if is_response && conflict.previous > self.matched {
            let last_match = terms.last_match(conflict.hint).index;
            self.next = (last_match + 1).clamp(self.matched + 1, conflict.previous);
            self.state = ProgressState::Probe { has_sent: false };
            self.loaded = None;
        }
    }

    /// The follower says how many bytes of a snapshot it has. Returns whether that is possible.
    pub(super) fn on_snapshot_received(&mut self, response: &InstallSnapshotResponse) -> bool {
        if response.received > response.snapshot.len {
            return false;
        }
        if let ProgressState::Snapshot(sender) = &mut self.state
            && sender.snapshot == response.snapshot
        {
            sender.on_response(response);
        }
        true
    }
}

impl SnapshotSender {
    fn new(snapshot: Snapshot) -> Self {
        Self {
            snapshot,
            received: None,
            sent: 0,
            attempt: 0,
            must_ask: true,
            loaded: None,
        }
    }

    fn next_part(&mut self, log: &LogView<'_>) -> Option<InstallSnapshot> {
        let newest = *log.snapshot?;
        if newest != self.snapshot {
            // The store no longer has the older snapshot.
            *self = Self::new(newest);
        }
        let data = match self.loaded.take() {
            Some(data) => data,
            None if self.must_ask => Bytes::new(),
            None => return None,
        };
        self.must_ask &= !data.is_empty();
        let part = SnapshotPart::new(self.snapshot, self.sent, data);
        self.sent = part.end();
        Some(InstallSnapshot {
            header: log.header,
            attempt: self.attempt,
            part,
        })
    }

    /// Whether to read the next part. One part can always be on its way. More than one must fit into the window.
    fn wants_data(&self, window: u64) -> bool {
        self.received.is_some_and(|received| {
            let on_the_way = self.sent.saturating_sub(received);
            self.loaded.is_none()
                && self.sent < self.snapshot.len
                && (on_the_way == 0 || on_the_way < window)
        })
    }

    fn on_response(&mut self, response: &InstallSnapshotResponse) {
        if self.received.is_some() {
            // A response to an earlier attempt is outdated: the sender has gone back since, and sends the missing parts again.
            if response.attempt != self.attempt {
                return;
            }
            if !response.is_incomplete {
                self.received = self.received.max(Some(response.received));
                return;
            }
        }
        self.attempt = self.attempt.wrapping_add(1);
        self.sent = response.received;
        self.loaded = None;
        self.received = Some(response.received);
    }
}
