//! Cuts a long message into parts, and joins them again in whatever order they arrive.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};

use super::window::MIN_PART;
use crate::raft::entry::Batch;
use crate::raft::message::{
    AppendEntries, Envelope, Forward, InstallSnapshot, LogHeader, Part, RaftMessage, Whole,
};
use crate::raft::store::SnapshotPart;

/// How many incomplete messages of one peer are kept. There are several only if parts are lost, repeated or reordered.
const MAX_INCOMPLETE: usize = 16;

/// No correct node sends such a part.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Malformed;

impl Part {
    /// The whole message as a single part. `None`: the message has no data.
    pub(super) fn of<I>(message: &RaftMessage<I>, id: u64) -> Option<Self> {
        let (header, whole, data) = match message {
            RaftMessage::AppendEntries(append) => {
                let batch = append.entries.as_ref()?;
                let whole = Whole::Entries {
                    previous: append.previous,
                    commit: append.commit,
                    term: batch.term(),
                };
                (append.header, whole, batch.records().clone())
            }
            RaftMessage::InstallSnapshot(install) => {
                let whole = Whole::Snapshot {
                    attempt: install.attempt,
                    snapshot: install.part.snapshot,
                    offset: install.part.offset,
                };
                (install.header, whole, install.part.data.clone())
            }
            RaftMessage::Forward(forward) => {
                let batch = Batch::of_proposals(1, 0, &forward.proposals)?;
                let whole = Whole::Proposals { read: forward.read };
                (forward.header, whole, batch.records().clone())
            }
            RaftMessage::Note(note) => (
                note.header,
                Whole::Note { topic: note.format },
                note.data.clone(),
            ),
            _ => return None,
        };
        Some(Self::new(header, id, whole, data))
    }

    /// Takes the first `len` bytes as a part of their own, or all if there are fewer.
    pub(super) fn split_to(&mut self, len: u64) -> Self {
        let len = usize::try_from(len).map_or(self.data.len(), |it| it.min(self.data.len()));
        let data = self.data.split_to(len);
        let first = Self { data, ..*self };
        self.offset += len as u64;
        first
    }
}

/// The incomplete messages of one peer.
#[derive(Debug, Default)]
pub(super) struct Assembler {
    /// The one that has waited longest for a part comes first.
    incomplete: VecDeque<Incomplete>,
}

#[derive(Debug)]
struct Incomplete {
    id: u64,
    whole: Whole,
    len: u64,
    /// By their offsets. Memory is taken only for data that has arrived, not for the length that a peer announces.
    parts: BTreeMap<u64, Bytes>,
    received: u64,
    extended_at: Instant,
}

impl Assembler {
    /// Returns the message that this part completes. Keeps at most `max_bytes`, and drops the oldest messages to stay below that.
    pub(super) fn add<I>(
        &mut self,
        now: Instant,
        part: Part,
        max_bytes: u64,
    ) -> Result<Option<RaftMessage<I>>, Malformed> {
        let size = part.data.len() as u64;
        let end = part.offset.saturating_add(size);
        // Tiny parts would take far more memory than they count for.
        if part.len > max_bytes || end > part.len || end < part.len && size < MIN_PART {
            return Err(Malformed);
        }
        let key = (part.id, part.whole, part.len);
        let known = (self.incomplete.iter()).rposition(|it| (it.id, it.whole, it.len) == key);
        let known = known.and_then(|at| self.incomplete.remove(at));
        let mut message = known.unwrap_or_else(|| Incomplete {
            id: part.id,
            whole: part.whole,
            len: part.len,
            parts: BTreeMap::new(),
            received: 0,
            extended_at: now,
        });
        message.extended_at = now;
        message.parts.entry(part.offset).or_insert_with(|| {
            message.received += size;
            part.data
        });
        if message.received >= message.len {
            return message.join(part.header).map(Some).ok_or(Malformed);
        }
        self.incomplete.push_back(message);
        while self.incomplete.len() > MAX_INCOMPLETE || self.bytes() > max_bytes {
            self.incomplete.pop_front();
        }
        Ok(None)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.incomplete.iter().map(|it| it.received).sum()
    }

    /// Drops the messages that their sender has given up, and those that only consist of a late copy of a part.
    #[inline]
    pub(super) fn expire(&mut self, now: Instant, max_age: impl Fn() -> Duration) {
        (self.incomplete).retain(|it| now.saturating_duration_since(it.extended_at) <= max_age());
    }
}

impl Incomplete {
    /// `None` if the parts overlap, or if their data is invalid.
    fn join<I>(self, header: LogHeader) -> Option<RaftMessage<I>> {
        let mut data = BytesMut::with_capacity(usize::try_from(self.len).ok()?);
        for (offset, part) in self.parts {
            if offset != data.len() as u64 {
                return None;
            }
            data.extend_from_slice(&part);
        }
        let data = data.freeze();
        Some(match self.whole {
            Whole::Entries {
                previous,
                commit,
                term,
            } => {
                let batch = Batch::parse(previous.index.checked_add(1)?, term, data).ok()?;
                let append = AppendEntries::new(header, previous, commit, Some(batch));
                RaftMessage::AppendEntries(append)
            }
            Whole::Snapshot {
                attempt,
                snapshot,
                offset,
            } => RaftMessage::InstallSnapshot(InstallSnapshot {
                header,
                attempt,
                part: SnapshotPart::new(snapshot, offset, data),
            }),
            Whole::Proposals { read } => {
                let entries = Batch::parse(1, 0, data).ok()?.into_entries();
                let proposals = entries.map(|it| it.data).collect();
                RaftMessage::Forward(Forward::new(header, proposals, read))
            }
            Whole::Note { topic: format } => RaftMessage::Note(Envelope {
                header,
                format,
                data,
            }),
        })
    }
}
