//! Hashes a state field by field, so that two releases can compare the fields that both of them have.
//!
//! A *column* is one field of one type, in all its records: the `zip` of each `address` of all `users`. Its hash covers the values, and the
//! keys of the maps above them, but not the fields inside them, which have columns of their own. So a new field changes no other column.
//! Checkpoints store these hashes, and replicas exchange them, so they must never change.

use super::Draft;
use super::candidates::MAX_LEN;
use super::notes::{IS_FIELD, Names, Notes};
use super::records::{Cursor, MAX_DEPTH, Token, hash, scalar_digest};
use super::table::Table;
use crate::encoding::digest::pair;

/// A state with more columns has data that looks like fields, and gets none.
const MAX_COLUMNS: usize = 1_024;

/// From this depth on, a field joins the column of an enclosing field with the same name. A tree would otherwise have a column per node.
const FOLD_DEPTH: usize = 4;

#[derive(Default)]
pub(super) struct Column {
    /// The hashes of the field's name, and of all names from the root to it.
    pub(super) name: u64,
    pub(super) path: u64,
    /// The index of the enclosing column. The first column is the root, which encloses itself.
    pub(super) parent: usize,
    depth: usize,
    /// 0 if all values are empty.
    pub(super) hash: u64,
    first_value: Option<u64>,
    /// The values differ or are long, so they are no constant default.
    pub(super) has_data: bool,
    /// The offsets of the fields, unless they have data.
    pub(super) starts: Vec<usize>,
}

/// Returns `None` if the state has too many columns. With `locates`, they get their `starts`.
pub(super) fn columns(draft: &Draft, locates: bool) -> Option<Vec<Column>> {
    let mut walk = Walk {
        cursor: Cursor::new(&draft.body),
        notes: &draft.notes,
        entries: 0,
        columns: vec![Column::default()],
        children: Table::default(),
        locates,
    };
    let hash = walk.value(0, 0, 0)?;
    walk.columns.first_mut()?.hash = hash;
    Some(walk.columns)
}

struct Walk<'a> {
    cursor: Cursor<'a>,
    notes: &'a Notes,
    /// How many entries of maps have begun, which locates the next one's notes.
    entries: usize,
    columns: Vec<Column>,
    /// The column for a name inside another column.
    children: Table<(usize, u64), usize>,
    locates: bool,
}

impl Walk<'_> {
    /// Returns the hash of a value without the fields inside it. `keys` is the hash of the keys above it.
    fn value(&mut self, column: usize, keys: u64, depth: usize) -> Option<u64> {
        match self.cursor.next().filter(|_| depth <= MAX_DEPTH)? {
            Token::Text(text) => Some(hash(text)),
            Token::Scalar(marker, content) => Some(scalar_digest(marker, content)),
            Token::Array(len) => (0..len).try_fold(0, |sum, _| {
                Some(pair(1, self.value(column, keys, depth + 1)?).wrapping_add(sum))
            }),
            // A map never counts as empty, or a struct would be the same as `None`.
            Token::Map(len) => (0..len).try_fold(1_u64, |sum, _| {
                Some(sum.wrapping_add(self.entry(column, keys, depth + 1, len == 1)?))
            }),
        }
    }

    /// Returns the hash of an entry of a map, or 0 if it is a field.
    fn entry(&mut self, column: usize, keys: u64, depth: usize, is_only: bool) -> Option<u64> {
        let (start, text) = (self.cursor.at, self.cursor.peek_text());
        let note = self.notes.entries.get(self.entries).copied();
        self.entries += 1;
        let key = self.value(column, keys, depth)?;
        if text.is_none() || note.is_none_or(|it| it & IS_FIELD == 0) {
            // Two variants can have fields with the same name.
            let names: &Names<'_> = &self.notes.names;
            let inner = match text.filter(|_| is_only).and_then(|it| names.get(it)) {
                Some((_, false)) => self.child(column, key)?,
                _ => column,
            };
            return Some(pair(key, self.value(inner, pair(keys, key), depth)?));
        }
        let (inner, value_start) = (self.child(column, key)?, self.cursor.at);
        let value = self.value(inner, keys, depth)?;
        let inner = self.columns.get_mut(inner)?;
        if value != 0 {
            inner.hash = inner.hash.wrapping_add(pair(keys, value));
        }
        let is_long = self.cursor.at - value_start > MAX_LEN;
        inner.has_data |= is_long || *inner.first_value.get_or_insert(value) != value;
        if self.locates && !inner.has_data {
            inner.starts.push(start);
        }
        Some(0)
    }

    fn child(&mut self, parent: usize, name: u64) -> Option<usize> {
        if let Some(child) = self.children.get((parent, name)) {
            return Some(*child);
        }
        let &Column { path, depth, .. } = self.columns.get(parent)?;
        let outer = |at: &usize| Some(self.columns.get(*at)?.parent).filter(|it| *it != 0);
        let has_name = |at: &usize| self.columns.get(*at).is_some_and(|it| it.name == name);
        let folded = std::iter::successors(Some(parent), outer).find(has_name);
        let child = (folded.filter(|_| depth >= FOLD_DEPTH)).unwrap_or(self.columns.len());
        if child == self.columns.len() {
            self.columns.push(Column {
                name,
                path: pair(path, name),
                parent,
                depth: depth + 1,
                ..Column::default()
            });
        }
        (child < MAX_COLUMNS).then(|| *self.children.get_or_add((parent, name), || child))
    }
}
