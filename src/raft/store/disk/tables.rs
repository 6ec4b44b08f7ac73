//! The log as two tables of a database.
//!
//! | table | key | value |
//! |---|---|---|
//! | `entries` | the index of the first entry of a piece | its term (8 bytes), the CRC-32 of key, term and records (4), the records of a [`Batch`] |
//! | `state` | `owner` | the format version (1 byte), the cluster, the node's id |
//! | | `hard state`, `purged`, `snapshot`, `flushes` | as postcard writes them |
//!
//! The format version covers all files of the directory: this database, the journal, the flush count and the snapshots. So one
//! transaction can change the format of everything, and an older release refuses the directory before it reads the other files.
//!
//! Numbers are little-endian. Pieces follow each other without gaps. A piece has entries of one term and at most
//! [`PIECE`] bytes, or one longer entry. The first piece may begin before the purged position.

use bytes::Bytes;
use redb::{KeyRange, ReadableTable, Table, TableDefinition, TableError, WriteTransaction};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::snapshots::InstalledSnapshot;
use crate::raft::sizes::{Sizes, StoredSizes};
use crate::raft::{Batch, Recovered};
use crate::types::id::Id;
use crate::types::message::LogPosition;
use crate::types::state::{HardState, stored};

/// A little less than 32 KiB. The database rounds the size of a piece up to a power of two, so a full piece wastes nothing.
/// An entry is never split, so a piece with one long entry can waste half of its page.
pub(super) const PIECE: usize = (32 << 10) - 64;

pub(super) const VERSION: u8 = 1;
const ENTRIES: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("entries");
const STATE: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("state");

/// A [`DiskLogError`](super::DiskLogError) without its path.
pub(super) enum TableFault {
    Database(redb::Error),
    Damaged(String),
    NotALog,
    Version(u8),
    ForeignCluster { found: String, expected: String },
    ForeignNode { found: String, expected: String },
    OutOfOrder(String),
    NotWritable,
}

impl<E: Into<redb::Error>> From<E> for TableFault {
    fn from(error: E) -> Self {
        Self::Database(error.into())
    }
}

fn damaged<T>(reason: impl Into<String>) -> Result<T, TableFault> {
    Err(TableFault::Damaged(reason.into()))
}

fn missing<T>(index: u64) -> Result<T, TableFault> {
    damaged(format!("the entry at {index} is missing"))
}

/// The ends of the log. Every write is checked against them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LogRange {
    /// The number of flushes up to the last transaction, including those that went through the journal.
    pub(super) flushes: u64,
    pub(super) purged: LogPosition,
    pub(super) last: LogPosition,
}

fn checksum(first: u64, term: &[u8], records: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&first.to_le_bytes());
    hasher.update(term);
    hasher.update(records);
    hasher.finalize()
}

/// Parses and checks a row of the table `entries`.
fn piece(first: u64, value: &[u8]) -> Result<Batch, TableFault> {
    let parse = || {
        let (term, rest) = value
            .split_first_chunk::<8>()
            .ok_or("the term is missing")?;
        let (sum, records) = rest
            .split_first_chunk::<4>()
            .ok_or("the checksum is missing")?;
        if checksum(first, term, records) != u32::from_le_bytes(*sum) {
            return Err("checksum mismatch");
        }
        let records = Bytes::copy_from_slice(records);
        Batch::parse(first, u64::from_le_bytes(*term), records)
    };
    parse().map_err(|reason| TableFault::Damaged(format!("the entries from {first} on: {reason}")))
}

/// The piece with the entry at `index`.
fn piece_with(
    entries: &impl ReadableTable<u64, &'static [u8]>,
    index: u64,
) -> Result<Option<Batch>, TableFault> {
    let Some(row) = entries.range(..=index)?.next_back() else {
        return Ok(None);
    };
    let (first, value) = row?;
    let piece = piece(first.value(), value.value())?;
    Ok((piece.last() >= index).then_some(piece))
}

/// Reads the entry at `first` and as many entries of its term after it as fit into `max_bytes`. Reads at least one
/// entry.
pub(super) fn read(
    transaction: &redb::ReadTransaction,
    first: u64,
    max_bytes: usize,
) -> Result<Batch, TableFault> {
    let entries = transaction.open_table(ENTRIES)?;
    let found = piece_with(&entries, first)?;
    let Some(batch) = found.and_then(|piece| piece.from(first)) else {
        return missing(first);
    };
    let mut rows = entries.range(batch.last() + 1..)?;
    let (mut records, mut last) = (Vec::new(), batch.last());
    while batch.size() + records.len() < max_bytes {
        let Some(row) = rows.next() else { break };
        let (index, value) = row?;
        let next = piece(index.value(), value.value())?;
        if next.term() != batch.term() {
            break;
        }
        if next.first() != last + 1 {
            return missing(last + 1);
        }
        if batch.size() + records.len() + next.size() > max_bytes {
            break;
        }
        records.extend_from_slice(next.records());
        last = next.last();
    }
    if records.is_empty() {
        return Ok(batch.at_most(max_bytes));
    }
    let all = [batch.records(), records.as_slice()].concat();
    Batch::parse(first, batch.term(), all.into())
        .map_err(|reason| TableFault::Damaged(reason.into()))
}

/// Whether a batch can follow the entry at `last`.
pub(super) fn check_order(last: LogPosition, batch: &Batch) -> Result<(), TableFault> {
    if batch.first() == last.index + 1 && batch.term() >= last.term {
        return Ok(());
    }
    let reason = format!("{batch:?} cannot follow the entry at {last:?}");
    Err(TableFault::OutOfOrder(reason))
}

/// Changes the tables within one transaction.
pub(super) struct TableWriter<'a> {
    entries: Table<'a, u64, &'static [u8]>,
    state: Table<'a, &'static str, &'static [u8]>,
    range: LogRange,
    /// The last piece. It is not in the table yet, so that short batches can be added to it.
    open_piece: Option<(LogPosition, Vec<u8>)>,
}

impl<'a> TableWriter<'a> {
    pub(super) fn new(
        transaction: &'a WriteTransaction,
        range: LogRange,
    ) -> Result<Self, TableFault> {
        let mut tables = Self {
            entries: transaction.open_table(ENTRIES)?,
            state: transaction.open_table(STATE)?,
            range,
            open_piece: None,
        };
        tables.range.flushes += 1;
        let flushes = tables.range.flushes;
        tables.set("flushes", &flushes)?;
        Ok(tables)
    }

    /// Ends the changes. Returns the ends of the log after the commit.
    pub(super) fn finish(mut self) -> Result<LogRange, TableFault> {
        self.insert_open_piece()?;
        Ok(self.range)
    }

    fn set(&mut self, key: &'static str, value: &impl Serialize) -> Result<(), TableFault> {
        let bytes = postcard::to_vec(value).map_err(|_| TableFault::NotWritable)?;
        self.state.insert(key, bytes.as_slice())?;
        Ok(())
    }

    pub(super) fn set_owner<I: Serialize>(
        &mut self,
        cluster: &str,
        node_id: &I,
    ) -> Result<(), TableFault> {
        self.set("owner", &(VERSION, cluster, node_id))
    }

    pub(super) fn save<I: Serialize>(
        &mut self,
        hard_state: &HardState<I>,
    ) -> Result<(), TableFault> {
        self.set("hard state", hard_state)
    }

    pub(super) fn install(&mut self, installed: &InstalledSnapshot) -> Result<(), TableFault> {
        self.set("snapshot", installed)
    }

    pub(super) fn append(&mut self, batch: &Batch) -> Result<(), TableFault> {
        check_order(self.range.last, batch)?;
        let mut rest = Some(batch.clone());
        while let Some(batch) = rest {
            let room = match &self.open_piece {
                Some((start, records)) if start.term == batch.term() => {
                    PIECE.saturating_sub(records.len())
                }
                _ => 0,
            };
            let mut part = batch.at_most(room);
            if part.size() > room {
                self.insert_open_piece()?;
                part = batch.at_most(PIECE);
            }
            let start = LogPosition::new(batch.term(), batch.first());
            let (_, records) = self.open_piece.get_or_insert_with(|| (start, Vec::new()));
            records.extend_from_slice(part.records());
            self.range.last = LogPosition::new(part.term(), part.last());
            rest = batch.from(part.last() + 1);
        }
        Ok(())
    }

    fn insert_open_piece(&mut self) -> Result<(), TableFault> {
        match self.open_piece.take() {
            Some((start, records)) => self.insert(start, &records),
            None => Ok(()),
        }
    }

    fn insert(&mut self, start: LogPosition, records: &[u8]) -> Result<(), TableFault> {
        let term = start.term.to_le_bytes();
        let sum = checksum(start.index, &term, records).to_le_bytes();
        let value = [&term[..], &sum, records].concat();
        self.entries.insert(start.index, value.as_slice())?;
        Ok(())
    }

    fn remove(&mut self, indices: impl KeyRange<u64>) -> Result<(), TableFault> {
        Ok(self.entries.retain_in(indices, |_, _| false)?)
    }

    pub(super) fn truncate(&mut self, last: u64) -> Result<(), TableFault> {
        let LogRange { purged, .. } = self.range;
        if last < purged.index {
            let reason = format!("cannot truncate after {last}: the log begins after {purged:?}");
            return Err(TableFault::OutOfOrder(reason));
        }
        if last >= self.range.last.index {
            return Ok(());
        }
        self.insert_open_piece()?;
        let cut = piece_with(&self.entries, last)?;
        self.remove(last + 1..)?;
        self.range.last = purged;
        if last == purged.index {
            return self.remove(..);
        }
        let Some(kept) = cut.and_then(|piece| piece.up_to(last)) else {
            return missing(last);
        };
        self.range.last = LogPosition::new(kept.term(), last);
        let start = LogPosition::new(kept.term(), kept.first());
        self.insert(start, kept.records())
    }

    /// Removes the entries up to `position`, or about `max_bytes` of them. A later call with the same position continues.
    pub(super) fn purge(
        &mut self,
        position: LogPosition,
        max_bytes: usize,
    ) -> Result<(), TableFault> {
        if position.index <= self.range.purged.index {
            return Ok(());
        }
        if position.index > self.range.last.index {
            let last = self.range.last;
            let reason = format!("cannot purge to {position:?}: the log ends at {last:?}");
            return Err(TableFault::OutOfOrder(reason));
        }
        self.insert_open_piece()?;
        // The piece with the next entry stays.
        let end = if position.index == self.range.last.index {
            self.range.last = position;
            u64::MAX
        } else {
            let next = position.index + 1;
            match piece_with(&self.entries, next)? {
                Some(piece) => piece.first(),
                None => return missing(next),
            }
        };
        self.range.purged = position;
        let (mut removed, mut term) = (0, position.term);
        while let Some(first) = self.first_piece()?.filter(|first| *first < end) {
            if removed >= max_bytes {
                self.range.purged = LogPosition::new(term, first - 1);
                break;
            }
            if let Some((_, value)) = self.entries.pop_first()? {
                let value = value.value();
                removed += value.len();
                term = value
                    .first_chunk()
                    .map_or(term, |it| u64::from_le_bytes(*it));
            }
        }
        let purged = self.range.purged;
        self.set("purged", &purged)
    }

    fn first_piece(&self) -> Result<Option<u64>, TableFault> {
        Ok(self.entries.first()?.map(|(first, _)| first.value()))
    }

    pub(super) fn reset(&mut self, position: LogPosition) -> Result<(), TableFault> {
        self.open_piece = None;
        (self.range.purged, self.range.last) = (position, position);
        self.set("purged", &position)?;
        self.remove(..)
    }
}

/// The content of the tables.
pub(super) struct TableContent<I> {
    pub(super) recovered: Recovered<I>,
    pub(super) range: LogRange,
    pub(super) installed: Option<InstalledSnapshot>,
    /// An earlier release wrote the hard state, so it must be [saved](TableWriter::save) again.
    pub(super) is_outdated: bool,
}

/// Reads and checks everything that the tables hold for this node of this cluster.
pub(super) fn recover<I: Id + DeserializeOwned>(
    transaction: &redb::ReadTransaction,
    cluster: &str,
    node_id: &I,
) -> Result<TableContent<I>, TableFault> {
    let state = match transaction.open_table(STATE) {
        Err(TableError::TableDoesNotExist(_) | TableError::TableTypeMismatch { .. }) => {
            return Err(TableFault::NotALog);
        }
        state => state?,
    };
    let Some(owner) = state.get("owner")? else {
        return Err(TableFault::NotALog);
    };
    check_owner(owner.value(), cluster, node_id)?;
    let purged = get(&state, "purged")?.unwrap_or_default();
    let (mut hard_state, mut is_outdated) = (None, false);
    if let Some(value) = state.get("hard state")? {
        let Some(stored) = stored::read(value.value(), cluster) else {
            return damaged("the hard state cannot be read");
        };
        if !stored.state.is_possible() {
            return damaged("the membership is invalid");
        }
        (hard_state, is_outdated) = (Some(stored.state), stored.is_outdated);
    }
    let installed: Option<InstalledSnapshot> = get(&state, "snapshot")?;
    let (terms, last, sizes) = scan(&transaction.open_table(ENTRIES)?, purged)?;
    let recovered = Recovered {
        hard_state,
        snapshot: installed.as_ref().map(|installed| installed.snapshot),
        purged,
        terms,
        last: last.index,
        commit: None,
        sizes: StoredSizes(Some(sizes)),
    };
    let range = LogRange {
        flushes: get(&state, "flushes")?.unwrap_or_default(),
        purged,
        last,
    };
    Ok(TableContent {
        recovered,
        range,
        installed,
        is_outdated,
    })
}

fn get<T: DeserializeOwned>(
    state: &impl ReadableTable<&'static str, &'static [u8]>,
    key: &'static str,
) -> Result<Option<T>, TableFault> {
    let Some(value) = state.get(key)? else {
        return Ok(None);
    };
    match postcard::take_from_bytes(value.value()) {
        Ok((found, [])) => Ok(Some(found)),
        _ => damaged(format!("the {key} cannot be read")),
    }
}

fn check_owner<I: Id + DeserializeOwned>(
    bytes: &[u8],
    cluster: &str,
    node_id: &I,
) -> Result<(), TableFault> {
    match bytes.first() {
        Some(&VERSION) => {}
        Some(version) => return Err(TableFault::Version(*version)),
        None => return damaged("the owner is missing"),
    }
    // Reads the cluster alone first: the id after it may have another type.
    let owner = postcard::take_from_bytes::<(u8, &str)>(bytes);
    let Ok(((_, found), rest)) = owner else {
        return damaged("the cluster name is missing");
    };
    if found != cluster {
        return Err(TableFault::ForeignCluster {
            found: found.to_owned(),
            expected: cluster.to_owned(),
        });
    }
    match postcard::take_from_bytes::<I>(rest) {
        Ok((found, [])) if found == *node_id => Ok(()),
        Ok((found, [])) => Err(TableFault::ForeignNode {
            found: format!("{found:?}"),
            expected: format!("{node_id:?}"),
        }),
        _ => damaged("the node id is of a different type"),
    }
}

/// The first entry of each term, the last entry, and the sizes. Reads every piece, so that a gap is found when the log is opened.
fn scan(
    entries: &impl ReadableTable<u64, &'static [u8]>,
    purged: LogPosition,
) -> Result<(Vec<LogPosition>, LogPosition, Sizes), TableFault> {
    let (mut terms, mut last): (Vec<LogPosition>, _) = (Vec::new(), purged);
    let mut sizes = Sizes::new(purged.index);
    for row in entries.iter()? {
        let (first, value) = row?;
        let piece = piece(first.value(), value.value())?;
        let next = last.index + 1;
        let follows = if terms.is_empty() {
            piece.first() <= next && piece.last() >= next
        } else {
            piece.first() == next
        };
        if !follows || piece.term() < last.term {
            return damaged(format!("{piece:?} are stored after the entry at {last:?}"));
        }
        if terms.last().is_none_or(|start| start.term != piece.term()) {
            terms.push(LogPosition::new(piece.term(), next));
        }
        last = LogPosition::new(piece.term(), piece.last());
        sizes.extend(piece.last(), piece.size() as u64);
    }
    Ok((terms, last, sizes))
}
