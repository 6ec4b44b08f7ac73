//! Log entries, and the batches in which they are stored and sent.

use std::fmt;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::store::LogStoreError;
use crate::encoding::mix;

/// The kind of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum EntryKind {
    /// The empty entry that every leader appends at the start of its term. Committing it commits all earlier entries
    /// (Raft paper, sections 5.4.2 and 8). State machines never see it.
    Noop,
    /// Data that a client has proposed.
    Proposal,
}

impl EntryKind {
    const fn code(self) -> u8 {
        match self {
            Self::Noop => 0,
            Self::Proposal => 1,
        }
    }

    const fn from_code(code: u8) -> Option<Self> {
        match code {
            0 => Some(Self::Noop),
            1 => Some(Self::Proposal),
            _ => None,
        }
    }
}

/// An id from 2^52 to 2^53 for the entry at this position. The term distinguishes the incarnations of a cluster: a new
/// cluster takes its first term from wall-clock time, and `force_nodes` skips many terms.
pub(super) fn unique_id(term: u64, index: u64) -> u64 {
    const FIRST: u64 = 1 << 52;
    FIRST + mix(term).wrapping_add(index) % FIRST
}

/// One entry of the log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Entry {
    /// The position in the log. The first entry has index 1.
    pub index: u64,
    /// The term of the leader that accepted the entry.
    pub term: u64,
    /// The kind of the entry.
    pub kind: EntryKind,
    /// The proposed bytes. They share the buffer of their [`Batch`].
    pub data: Bytes,
}

/// One or more consecutive entries of the same term, in a single buffer that nodes, messages and stores share.
///
/// A batch is always valid, because bytes from a peer or a disk are validated when the batch is created.
#[derive(Clone, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(try_from = "Parts", into = "Parts"))]
pub struct Batch {
    first: u64,
    term: u64,
    count: u32,
    /// One record per entry: the length of the data (`u32`, little-endian), the kind (`u8`), the data.
    records: Bytes,
}

/// How many short batches are joined into one. Joining saves memory, and readers get more entries per call.
pub(super) const JOINED: usize = 64;

/// Batches with more bytes than this in total are not joined.
const MAX_JOINED_BYTES: usize = 8 << 10;

/// The bytes of a record before its data.
pub(super) const RECORD_HEADER: usize = 5;

/// No log reaches this index, so that adding to an index never overflows.
pub(super) const MAX_INDEX: u64 = u64::MAX - (1 << 40);

/// Proposals and snapshots stop at this index, so that each new term can still append its no-op.
pub(super) const MAX_PROPOSAL_INDEX: u64 = MAX_INDEX - (1 << 32);

impl Batch {
    /// Restores a batch from its stored [`records`](Self::records). The first entry has the index `first`.
    ///
    /// # Errors
    /// Returns [`LogStoreError::Damaged`] if the records are empty or invalid, or if `first` is 0 or too large.
    pub fn new(first: u64, term: u64, records: Bytes) -> Result<Self, LogStoreError> {
        let batch = Self::parse(first, term, records);
        batch.map_err(|reason| LogStoreError::Damaged(reason.into()))
    }

    pub(super) fn parse(first: u64, term: u64, records: Bytes) -> Result<Self, &'static str> {
        let (mut rest, mut count) = (&*records, 0_u32);
        while !rest.is_empty() {
            (_, _, rest) = record(rest).ok_or("a record is truncated or of an unknown kind")?;
            count = count.checked_add(1).ok_or("too many entries in a batch")?;
        }
        let last = first.checked_add(u64::from(count));
        if count == 0 {
            return Err("a batch has no entries");
        }
        if first == 0 || last.is_none_or(|last| last > MAX_INDEX) {
            return Err("an entry index is out of range");
        }
        Ok(Self {
            first,
            term,
            count,
            records,
        })
    }

    /// Creates a batch of proposals in the given term. The first entry has the index `first`.
    ///
    /// Returns `None` if there are no proposals, or if `first` is 0 or too large.
    ///
    /// ```
    /// use streamraft::raft::Batch;
    ///
    /// let batch = Batch::of_proposals(7, 2, ["x = 1", "y = 2"]).unwrap();
    /// assert_eq!((batch.first(), batch.last(), batch.term()), (7, 8, 2));
    /// assert_eq!(batch.entries().nth(1).unwrap().data, "y = 2");
    /// ```
    #[must_use]
    pub fn of_proposals<T: AsRef<[u8]>>(
        first: u64,
        term: u64,
        proposals: impl IntoIterator<Item = T>,
    ) -> Option<Self> {
        let mut builder = BatchBuilder::default();
        for data in proposals {
            builder.push(EntryKind::Proposal, data.as_ref());
        }
        Self::parse(first, term, builder.finish(first, term)?.records).ok()
    }

    /// A batch of records that are known to be valid.
    pub(super) fn of_valid(first: u64, term: u64, count: u32, records: Bytes) -> Option<Self> {
        (count > 0).then_some(Self {
            first,
            term,
            count,
            records,
        })
    }

    /// Returns the index of the first entry.
    #[must_use]
    pub fn first(&self) -> u64 {
        self.first
    }

    /// Returns the index of the last entry.
    #[must_use]
    pub fn last(&self) -> u64 {
        self.first + u64::from(self.count) - 1
    }

    /// Returns the term of all entries.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Returns the number of entries.
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "a batch is never empty")]
    pub fn len(&self) -> usize {
        self.count as usize
    }

    /// Returns the size of the [records](Self::records) in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.records.len()
    }

    /// Returns the encoded entries, for a store to persist. [`new`](Self::new) decodes them.
    #[must_use]
    pub fn records(&self) -> &Bytes {
        &self.records
    }

    /// Calls `apply` with the index and data of each proposal from `first` to `last`.
    pub(super) fn for_each_proposal(
        &self,
        first: u64,
        last: u64,
        mut apply: impl FnMut(u64, &[u8]),
    ) {
        let (mut index, mut records) = (self.first, &*self.records);
        while let Some((kind, data, rest)) = record(records).filter(|_| index <= last) {
            if index >= first && kind == EntryKind::Proposal {
                apply(index, data);
            }
            (records, index) = (rest, index + 1);
        }
    }

    /// Returns an iterator over the entries, in order.
    pub fn entries(&self) -> impl Iterator<Item = Entry> + use<> {
        self.clone().into_entries()
    }

    pub(super) fn into_entries(self) -> Entries {
        Entries {
            index: self.first,
            term: self.term,
            records: self.records,
        }
    }

    /// Returns the entries from index `first` onwards, or `None` if the batch ends before `first`.
    #[must_use]
    pub fn from(&self, first: u64) -> Option<Self> {
        self.clone().into_from(first)
    }

    #[inline]
    pub(super) fn into_from(self, first: u64) -> Option<Self> {
        if first <= self.first {
            return Some(self);
        }
        let skipped = first - self.first;
        self.without_first(skipped)
    }

    fn without_first(mut self, skipped: u64) -> Option<Self> {
        if skipped >= u64::from(self.count) {
            return None;
        }
        self.records.advance(self.offset(skipped));
        self.first += skipped;
        self.count -= u32::try_from(skipped).ok()?;
        Some(self)
    }

    /// Returns the entries up to and including index `last`, or `None` if the batch starts after `last`.
    #[must_use]
    pub fn up_to(&self, last: u64) -> Option<Self> {
        self.clone().into_up_to(last)
    }

    pub(super) fn into_up_to(mut self, last: u64) -> Option<Self> {
        if last < self.last() {
            let kept = last.checked_sub(self.first)? + 1;
            self.records.truncate(self.offset(kept));
            self.count = u32::try_from(kept).ok()?;
        }
        Some(self)
    }

    /// Returns as many leading entries as fit into `bytes`, but always at least one.
    #[must_use]
    pub fn at_most(&self, bytes: usize) -> Self {
        if self.size() <= bytes {
            return self.clone();
        }
        let (mut records, mut count, mut end) = (&*self.records, 0_u32, 0);
        while let Some((_, data, rest)) = record(records) {
            let size = RECORD_HEADER + data.len();
            if count > 0 && end + size > bytes {
                break;
            }
            (records, count, end) = (rest, count + 1, end + size);
        }
        Self {
            count,
            records: self.records.slice(..end),
            ..*self
        }
    }

    /// Joins consecutive batches. `None` if they have different terms or too many bytes to copy.
    pub(super) fn joined<'a>(batches: impl Iterator<Item = &'a Self> + Clone) -> Option<Self> {
        let (first, term) = batches
            .clone()
            .next()
            .map(|batch| (batch.first, batch.term))?;
        let mut size = 0;
        for batch in batches.clone() {
            size += batch.size();
            if batch.term != term || size > MAX_JOINED_BYTES {
                return None;
            }
        }
        let (mut records, mut count) = (BytesMut::with_capacity(size), 0);
        for batch in batches {
            records.put_slice(&batch.records);
            count += batch.count;
        }
        Self::of_valid(first, term, count, records.freeze())
    }

    /// The offset after the first `count` records.
    fn offset(&self, count: u64) -> usize {
        let mut rest = &*self.records;
        for _ in 0..count {
            rest = record(rest).map_or(rest, |(_, _, rest)| rest);
        }
        self.records.len() - rest.len()
    }
}

/// The kind and the data of the first record, and the records after it.
fn record(records: &[u8]) -> Option<(EntryKind, &[u8], &[u8])> {
    let (len, rest) = records.split_first_chunk::<4>()?;
    let (kind, rest) = rest.split_first()?;
    let (data, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
    Some((EntryKind::from_code(*kind)?, data, rest))
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (first, last, term) = (self.first, self.last(), self.term);
        write!(f, "entries {first} to {last} of term {term}")
    }
}

/// The entries of a [`Batch`].
#[derive(Clone, Debug)]
pub(super) struct Entries {
    index: u64,
    term: u64,
    records: Bytes,
}

impl Iterator for Entries {
    type Item = Entry;

    fn next(&mut self) -> Option<Entry> {
        let (kind, len) = record(&self.records).map(|(kind, data, _)| (kind, data.len()))?;
        self.records.advance(RECORD_HEADER);
        let entry = Entry {
            index: self.index,
            term: self.term,
            kind,
            data: self.records.split_to(len),
        };
        self.index += 1;
        Some(entry)
    }
}

/// The serialized form of a [`Batch`].
#[cfg(feature = "serde")]
#[derive(serde::Serialize, serde::Deserialize)]
struct Parts {
    first: u64,
    term: u64,
    records: Bytes,
}

#[cfg(feature = "serde")]
impl TryFrom<Parts> for Batch {
    type Error = &'static str;

    fn try_from(parts: Parts) -> Result<Self, &'static str> {
        Self::parse(parts.first, parts.term, parts.records)
    }
}

#[cfg(feature = "serde")]
impl From<Batch> for Parts {
    fn from(batch: Batch) -> Self {
        Self {
            first: batch.first,
            term: batch.term,
            records: batch.records,
        }
    }
}

/// Collects the entries of the next [`Batch`].
#[derive(Clone, Debug, Default)]
pub(super) struct BatchBuilder {
    records: BytesMut,
    count: u32,
}

/// How much memory a builder reserves at a time.
const CHUNK: usize = 64 << 10;

impl BatchBuilder {
    /// Whether data of this length fits without moving the earlier entries to a larger buffer.
    pub(super) fn has_room(&self, len: usize) -> bool {
        self.count == 0 || self.records.capacity() - self.records.len() >= RECORD_HEADER + len
    }

    pub(super) fn push(&mut self, kind: EntryKind, data: &[u8]) {
        let size = RECORD_HEADER + data.len();
        if self.records.capacity() - self.records.len() < size {
            self.records.reserve(size.max(CHUNK));
        }
        // `LogLimits::proposal` keeps the length far below 4 GiB.
        self.records
            .put_u32_le(u32::try_from(data.len()).unwrap_or(u32::MAX));
        self.records.put_u8(kind.code());
        self.records.put_slice(data);
        self.count += 1;
    }

    /// The size of the records in bytes.
    pub(super) fn size(&self) -> usize {
        self.records.len()
    }

    /// The number of entries.
    pub(super) fn len(&self) -> u64 {
        u64::from(self.count)
    }

    /// The collected entries as a batch that begins at `first`. `None` without entries.
    pub(super) fn finish(&mut self, first: u64, term: u64) -> Option<Batch> {
        let count = std::mem::take(&mut self.count);
        Batch::of_valid(first, term, count, self.records.split().freeze())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(first: u64, term: u64, proposals: &[&str]) -> Batch {
        Batch::of_proposals(first, term, proposals).unwrap()
    }

    #[test]
    fn for_each_proposal_visits_the_proposals_in_the_given_range() {
        let mut builder = BatchBuilder::default();
        builder.push(EntryKind::Noop, b"");
        for data in ["a", "bb", "ccc", "d"] {
            builder.push(EntryKind::Proposal, data.as_bytes());
        }
        let batch = builder.finish(4, 2).unwrap();
        let shown = |first, last| {
            let mut shown = Vec::new();
            batch.for_each_proposal(first, last, |index, data| {
                shown.push((index, String::from_utf8_lossy(data).into_owned()));
            });
            shown
        };
        let all: Vec<_> = (5..)
            .zip(["a", "bb", "ccc", "d"].map(str::to_owned))
            .collect();
        assert_eq!(shown(0, 99), all, "without the no-op");
        assert_eq!(shown(6, 7), all[1..3]);
        assert_eq!(shown(8, 8), all[3..]);
        assert_eq!(shown(9, 99), []);
        assert_eq!(shown(1, 4), []);
    }

    #[test]
    fn a_batch_is_cut_at_either_end() {
        let whole = batch(5, 2, &["a", "bb", "ccc", "d"]);
        assert_eq!(whole.from(7), Some(batch(7, 2, &["ccc", "d"])));
        assert_eq!(whole.up_to(6), Some(batch(5, 2, &["a", "bb"])));
        for index in [0, 5] {
            assert_eq!(whole.from(index).as_ref(), Some(&whole));
        }
        for index in [8, u64::MAX] {
            assert_eq!(whole.up_to(index).as_ref(), Some(&whole));
        }
        assert_eq!((whole.from(9), whole.up_to(4)), (None, None));
    }

    #[test]
    fn only_batches_of_the_same_term_are_joined_into_one() {
        let parts = [
            batch(5, 2, &["a", "bb"]),
            batch(7, 2, &["ccc"]),
            batch(8, 2, &["d"]),
        ];
        assert_eq!(
            Batch::joined(parts.iter()),
            Some(batch(5, 2, &["a", "bb", "ccc", "d"]))
        );
        let others = [batch(5, 2, &["a"]), batch(6, 3, &["b"])];
        assert_eq!(Batch::joined(others.iter()), None);
        assert_eq!(Batch::joined([].iter()), None);
    }
}
