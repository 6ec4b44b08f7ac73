//! Hashes a state as a whole, and in the same walk field by field, so that two releases can compare the fields that both of them have.
//!
//! A *column* is one field of one type, in all its records: the `zip` of each `address` of all `users`. Its hash covers the values, and the
//! keys of the maps above them, but not the fields inside them, which have columns of their own. So a new field changes no other column.
//! Checkpoints store these hashes, and replicas exchange them, so they must never change.

use super::Draft;
use super::candidates::MAX_LEN;
use super::notes::{IS_FIELD, Names};
use super::records::{Cursor, MALFORMED, MAX_DEPTH, Token, hash};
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

impl Column {
    /// Adds the hash of a value of `len` bytes.
    #[inline]
    fn add(&mut self, keys: u64, value: u64, len: usize) {
        if value != 0 {
            self.hash = self.hash.wrapping_add(pair(keys, value));
        }
        self.has_data |= len > MAX_LEN || *self.first_value.get_or_insert(value) != value;
    }
}

/// A hash that ignores the order of elements and entries, and the declared fields that are empty. It is 0 for an empty value.
pub(super) fn fingerprint(bytes: &[u8], names: &Names<'_>) -> Result<u64, String> {
    let hashes = Walk::<false>::new(bytes, names).value(0, 0, 0);
    Ok(hashes.ok_or(MALFORMED)?.whole)
}

/// Returns the [`fingerprint`] and the columns, or `None` if those are too many. With `locates`, they get their `starts`.
pub(super) fn columns(draft: &Draft, locates: bool) -> Option<(u64, Vec<Column>)> {
    let mut walk = Walk::<true> {
        entries: &draft.notes.entries,
        columns: vec![Column::default()],
        locates,
        ..Walk::new(&draft.body, &draft.notes.names)
    };
    let Hashes { whole, own } = walk.value(0, 0, 0)?;
    walk.columns.first_mut()?.hash = own;
    Some((whole, walk.columns))
}

/// The hashes of a value with and without the fields inside it.
#[derive(Clone, Copy, Default)]
struct Hashes {
    whole: u64,
    own: u64,
}

struct Walk<'a, const HAS_COLUMNS: bool> {
    cursor: Cursor<'a>,
    names: &'a Names<'a>,
    /// The notes about the entries of maps from here on.
    entries: &'a [u16],
    columns: Vec<Column>,
    /// The column for a name inside another column.
    children: Table<(usize, u64), usize>,
    locates: bool,
}

impl<'a, const HAS_COLUMNS: bool> Walk<'a, HAS_COLUMNS> {
    fn new(bytes: &'a [u8], names: &'a Names<'a>) -> Self {
        Self {
            cursor: Cursor::new(bytes),
            names,
            entries: &[],
            columns: Vec::new(),
            children: Table::default(),
            locates: false,
        }
    }

    /// Reads one value. `keys` is the hash of the keys above it.
    #[inline(always)]
    fn value(&mut self, column: usize, keys: u64, depth: usize) -> Option<Hashes> {
        let whole = match self.cursor.next().filter(|_| depth <= MAX_DEPTH)? {
            Token::Text(text) => hash(text),
            Token::Scalar(marker, content) => scalar_hash(marker, content),
            Token::Array(len) => return self.array(len, column, keys, depth + 1),
            Token::Map(len) => return self.map(len, column, keys, depth + 1),
        };
        Some(Hashes { whole, own: whole })
    }

    fn array(&mut self, len: usize, column: usize, keys: u64, depth: usize) -> Option<Hashes> {
        let mut sum = Hashes::default();
        for _ in 0..len {
            let Hashes { whole, own } = self.value(column, keys, depth)?;
            sum.whole = sum.whole.wrapping_add(pair(1, whole));
            if HAS_COLUMNS {
                sum.own = sum.own.wrapping_add(pair(1, own));
            }
        }
        Some(sum)
    }

    fn map(&mut self, len: usize, column: usize, keys: u64, depth: usize) -> Option<Hashes> {
        // A map never counts as empty in a column, or a struct would be the same as `None`.
        let (mut filled, mut empty, mut own, mut is_struct) = (0_u64, 0_u64, 1_u64, true);
        for _ in 0..len {
            let start = self.cursor.at;
            let note = self.entries.split_off_first().filter(|_| HAS_COLUMNS);
            let (key, is_text, declared) = self.key(is_struct, column, keys, depth)?;
            is_struct &= declared == Some(true);
            let is_field = is_text && note.is_some_and(|it| it & IS_FIELD != 0);
            // Two variants can have fields with the same name.
            let is_variant = HAS_COLUMNS && len == 1 && declared == Some(false);
            let inner = match is_field || is_variant {
                true => self.child(column, key.own)?,
                false => column,
            };
            let is_data = HAS_COLUMNS && !is_field;
            let (inner_keys, value_start) = (
                if is_data { pair(keys, key.own) } else { keys },
                self.cursor.at,
            );
            let value = self.value(inner, inner_keys, depth)?;
            let sum = if value.whole == 0 {
                &mut empty
            } else {
                &mut filled
            };
            *sum = sum.wrapping_add(pair(key.whole, value.whole));
            if is_data {
                own = own.wrapping_add(pair(key.own, value.own));
            } else if is_field {
                let inner = self.columns.get_mut(inner)?;
                inner.add(keys, value.own, self.cursor.at - value_start);
                if self.locates && !inner.has_data {
                    inner.starts.push(start);
                }
            }
        }
        let whole = filled.wrapping_add(if is_struct { 0 } else { empty });
        Some(Hashes { whole, own })
    }

    /// Reads a key. Also returns whether it is a string, and for a declared name, whether some field has it. After a
    /// key that is data, no later one of the map needs to be looked up.
    #[inline(always)]
    fn key(
        &mut self,
        may_be_name: bool,
        column: usize,
        keys: u64,
        depth: usize,
    ) -> Option<(Hashes, bool, Option<bool>)> {
        let mut after = self.cursor;
        let Token::Text(text) = after.next().filter(|_| depth <= MAX_DEPTH)? else {
            return Some((self.value(column, keys, depth)?, false, None));
        };
        self.cursor = after;
        let declared = may_be_name.then(|| self.names.get(text)).flatten();
        let whole = declared.map_or_else(|| hash(text), |it| it.0);
        Some((Hashes { whole, own: whole }, true, declared.map(|it| it.1)))
    }

    #[inline]
    fn child(&mut self, parent: usize, name: u64) -> Option<usize> {
        let known = self.children.get((parent, name)).copied();
        known.or_else(|| self.new_child(parent, name))
    }

    #[cold]
    fn new_child(&mut self, parent: usize, name: u64) -> Option<usize> {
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

#[inline]
pub(super) fn scalar_hash(marker: u8, content: &[u8]) -> u64 {
    match marker {
        // Zero, null and `false`.
        0x00 | 0xc0 | 0xc2 => 0,
        0xca | 0xcb => float_hash(content),
        _ => pair(marker.into(), hash(content)),
    }
}

fn float_hash(bits: &[u8]) -> u64 {
    let single = bits.try_into().map(|bits| f32::from_be_bytes(bits).into());
    match single.or_else(|_| bits.try_into().map(f64::from_be_bytes)) {
        // The bits of a NaN depend on the processor.
        Ok(number) if !number.is_nan() => number.to_bits(),
        _ => u64::MAX,
    }
}
