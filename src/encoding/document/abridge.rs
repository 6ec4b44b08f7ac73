//! Shortens the collections of an encoded state, so that testing the fields of its records does not take a decode of all records.

use super::Draft;
use super::candidates::MAX_LEN;
use super::notes::{IS_FIELD, Notes};
use super::records::{Cursor, MAX_DEPTH, Token, hash};
use super::table::Table;
use crate::encoding::digest::pair;

/// Each collection keeps this many elements, because the bytes do not tell a list from a tuple or an array, and serde's have up to 32.
const KEPT: usize = 32;

/// A state with more kinds of records has data that looks like fields or tags.
const MAX_KINDS: usize = 16_384;

const ARRAY_32: u8 = 0xdd;
const MAP_32: u8 = 0xdf;

/// Keeps the start of each collection, the first record of each kind at each path, and the first one with each field. A value that is short enough for a default
/// stays whole. `None`: nothing can be left out.
pub(super) fn abridge(draft: &Draft) -> Option<Vec<u8>> {
    let mut walk = Walk {
        cursor: Cursor::new(&draft.body),
        notes: &draft.notes,
        maps: 0,
        entries: 0,
        seen: Table::default(),
        kept: Vec::new(),
    };
    walk.value(0, 0)?;
    Some(walk.kept).filter(|it| it.len() < draft.len())
}

struct Walk<'a> {
    cursor: Cursor<'a>,
    notes: &'a Notes,
    /// How many maps and how many entries have begun, which locates the notes of the next ones.
    maps: usize,
    entries: usize,
    /// The path and the kind of each map so far, and the path of each field. A record is of one kind with or without a skipped field.
    seen: Table<(u64, u32), ()>,
    kept: Vec<u8>,
}

impl Walk<'_> {
    /// Copies one value. `path` is the hash of the names of all fields and variants above it.
    fn value(&mut self, path: u64, depth: usize) -> Option<()> {
        let start = self.cursor.at;
        let (len, is_map) = match self.cursor.next().filter(|_| depth <= MAX_DEPTH)? {
            Token::Text(_) | Token::Scalar(..) => (0, false),
            Token::Array(len) => (len, false),
            Token::Map(len) => {
                let kind = *self.notes.kinds.get(self.maps)?;
                self.maps += 1;
                self.seen.get_or_add((path, kind), || ());
                (self.seen.rows.len() <= MAX_KINDS).then_some((len, true))?
            }
        };
        if len <= KEPT {
            (self.kept).extend_from_slice(self.cursor.bytes.get(start..self.cursor.at)?);
            return (0..len).try_for_each(|_| self.part(is_map, path, depth + 1).map(drop));
        }
        let marker = if is_map { MAP_32 } else { ARRAY_32 };
        self.kept.extend([marker, 0, 0, 0, 0]);
        let (first, mut count) = (self.kept.len(), 0_u32);
        for at in 0..len {
            let (before, seen) = (self.kept.len(), self.seen.rows.len());
            let is_field = self.part(is_map, path, depth + 1)?;
            if is_field || at < KEPT || before - first <= MAX_LEN || self.seen.rows.len() > seen {
                count += 1;
            } else {
                self.kept.truncate(before);
            }
        }
        (self.kept.get_mut(first - 4..first)?).copy_from_slice(&count.to_be_bytes());
        Some(())
    }

    /// Copies an element or an entry, and returns whether it is a field.
    fn part(&mut self, is_entry: bool, path: u64, depth: usize) -> Option<bool> {
        if !is_entry {
            return self.value(path, depth).map(|()| false);
        }
        let is_field = self.notes.entries.get(self.entries)? & IS_FIELD != 0;
        self.entries += 1;
        let name = self.cursor.peek_text();
        let name = name.filter(|it| is_field || self.notes.names.get(it).is_some());
        self.value(path, depth)?;
        let path = name.map_or(path, |it| pair(path, hash(it)));
        if is_field {
            self.seen.get_or_add((path, 0), || ());
        }
        self.value(path, depth)?;
        Some(is_field)
    }
}
