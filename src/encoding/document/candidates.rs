//! Finds the fields of a document that could hold their defaults. Only fields that all have the same value can all have their default.

use std::ops::Range;

use serde::de::DeserializeOwned;

use super::explain::Reader;
use super::notes::{ByHash, IS_FIELD, IS_UNORDERED, key};
use super::records::{Field, for_each_record, hash, splice};
use super::{Draft, from_bytes};

/// A default field's value is at most this long. Longer ones are not worth a test.
const MAX_LEN: usize = 1_024;

/// If the values at a place differ, and it has at most this many shapes, each shape is tested by itself. They can be the variants of a
/// tagged enum, of which only one has gained the field.
const MAX_SHAPES: usize = 8;

/// A hand-written `Serialize` can make data look like a tag, so that each record has a kind of its own. Kinds are ignored at a place that
/// has more than `MAX_KINDS`, and in a document with more than `MAX_CELLS`.
const MAX_KINDS: usize = 32;
const MAX_CELLS: usize = 16_384;

/// Replaces a field's name, so that the field is missing: the string `"\0"`.
const HIDDEN_NAME: &[u8] = b"\xa1\0";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    /// Lists must have the order of their default, and hash sets can have any.
    Counts,
    /// For the fingerprint, which must compare plain bytes here, as in every release.
    Ignored,
}

/// All fields with the same place, id and kind.
pub(super) struct Cell<'a> {
    pub(super) name: &'a [u8],
    place: u64,
    pub(super) id: u64,
    kind: u32,
    /// The value of all these fields, if it is the same and short.
    value: Option<&'a [u8]>,
    /// The [`mark`] of that value.
    mark: u64,
    is_unordered: bool,
    key_len: usize,
    /// The offsets of the fields, if they have the same value.
    starts: Vec<usize>,
    /// Some of them are entries of a map, or variants, that only have the name of a field.
    has_data: bool,
}

impl Cell<'_> {
    #[inline]
    fn has_value(&self, value: Option<&[u8]>, is_unordered: bool) -> bool {
        self.value.zip(value).is_some_and(|(own, value)| {
            let may_be_shuffled = self.is_unordered && is_unordered && own.len() == value.len();
            own == value || may_be_shuffled && mark(value, true) == self.mark
        })
    }
}

/// Fields that are tested together.
pub(super) struct Group<'c, 'a> {
    pub(super) cells: &'c [Cell<'a>],
    pub(super) value: &'a [u8],
    pub(super) mark: u64,
    pub(super) place: u64,
    /// The kind of their records, if the group consists of all fields with that kind and place.
    pub(super) kind: Option<u32>,
}

/// A hash that is equal for equal values.
pub(super) fn mark(value: &[u8], is_unordered: bool) -> u64 {
    if !is_unordered {
        return hash(value);
    }
    Reader::new(value, &[]).summary().unwrap_or_default()
}

/// The declared fields of a document, sorted by place.
pub(super) struct Candidates<'a> {
    pub(super) cells: Vec<Cell<'a>>,
    has_kinds: bool,
}

impl<'a> Candidates<'a> {
    pub(super) fn of(draft: &'a Draft, order: Order) -> Result<Self, String> {
        let (mut cells, mut index) = (Vec::<Cell<'a>>::new(), ByHash::default());
        let (notes, mut has_kinds) = (&draft.notes, order == Order::Counts);
        index.reserve(notes.entries.len().min(64));
        let mut add = |field: &Field<'a>| {
            has_kinds &= cells.len() < MAX_CELLS;
            let kind = if has_kinds { notes.kind(field) } else { 0 };
            let value = draft.body.get(field.value.clone());
            let value = value.filter(|value| value.len() <= MAX_LEN);
            let is_unordered = order == Order::Counts && notes.has(field, IS_UNORDERED);
            let at = *index
                .entry(key(field.place, field.id, kind))
                .or_insert_with(|| {
                    cells.push(Cell {
                        name: field.name,
                        place: field.place,
                        id: field.id,
                        kind,
                        value,
                        mark: value.map_or(0, |value| mark(value, is_unordered)),
                        is_unordered,
                        key_len: field.key.len(),
                        starts: Vec::new(),
                        has_data: false,
                    });
                    cells.len() - 1
                });
            let Some(cell) = cells.get_mut(at).filter(|cell| cell.value.is_some()) else {
                return;
            };
            if cell.has_value(value, is_unordered) {
                cell.starts.push(field.key.start);
                cell.has_data |= !notes.has(field, IS_FIELD);
            } else {
                (cell.value, cell.starts) = (None, Vec::new());
            }
        };
        for_each_record(&draft.body, &notes.names, |fields| {
            fields.iter().filter(|it| it.is_declared).for_each(&mut add);
        })?;
        cells.sort_unstable_by_key(|it| (it.place, it.id));
        Ok(Self { cells, has_kinds })
    }

    /// One group for each place, or for each of its shapes. The fingerprint depends on these groups and their order.
    pub(super) fn by_shape(&self) -> Vec<Group<'_, 'a>> {
        let places = self.cells.chunk_by(|a, b| a.place == b.place);
        places.flat_map(by_shape).collect()
    }

    /// Prepares [`by_kind`](Self::by_kind).
    pub(super) fn sort_by_kind(&mut self) {
        for place in self.cells.chunk_by_mut(|a, b| a.place == b.place) {
            place.sort_unstable_by_key(|it| it.kind);
            if !has_few_kinds(place) || !self.has_kinds {
                place.sort_unstable_by_key(|it| it.id);
                place.iter_mut().for_each(|cell| cell.kind = 0);
            }
        }
    }

    /// One group for each field of each type or variant. So a variant's new field is not tested with a required field of another one.
    pub(super) fn by_kind(&self) -> Vec<Group<'_, 'a>> {
        let mut groups = Vec::new();
        for cells in (self.cells).chunk_by(|a, b| (a.place, a.kind) == (b.place, b.kind)) {
            match cells.first().map(|it| it.kind) {
                Some(0) => groups.extend(by_shape(cells)),
                kind => groups.extend(Group::new(cells, kind)),
            }
        }
        groups.retain(Group::can_hide);
        groups
    }
}

fn has_few_kinds(place: &[Cell<'_>]) -> bool {
    place.chunk_by(|a, b| a.kind == b.kind).count() <= MAX_KINDS
}

fn by_shape<'c, 'a>(place: &'c [Cell<'a>]) -> Vec<Group<'c, 'a>> {
    let shapes = place.chunk_by(|a, b| a.id == b.id);
    match Group::new(place, None) {
        Some(all) => vec![all],
        None if shapes.clone().count() > MAX_SHAPES => Vec::new(),
        None => shapes.filter_map(|it| Group::new(it, None)).collect(),
    }
}

impl<'c, 'a> Group<'c, 'a> {
    fn new(cells: &'c [Cell<'a>], kind: Option<u32>) -> Option<Self> {
        let first = cells.first()?;
        let is_same = |it: &Cell<'_>| first.has_value(it.value, it.is_unordered);
        cells.iter().all(is_same).then_some(Self {
            cells,
            value: first.value?,
            mark: first.mark,
            place: first.place,
            kind,
        })
    }

    /// Hiding the key of a map would hand the user's `Deserialize` data that was never stored.
    pub(super) fn can_hide(&self) -> bool {
        !self.cells.iter().any(|cell| cell.has_data)
    }

    fn keys(&self) -> impl Iterator<Item = Range<usize>> {
        let cells = self.cells.iter();
        cells.flat_map(|cell| cell.starts.iter().map(|at| *at..at + cell.key_len))
    }

    pub(super) fn values(&self) -> impl Iterator<Item = Range<usize>> {
        self.keys().map(|key| key.end..key.end + self.value.len())
    }
}

impl Draft {
    /// Decodes the document as if it lacked these fields.
    pub(super) fn without<T: DeserializeOwned>(
        &self,
        groups: &[&Group<'_, '_>],
    ) -> Result<T, String> {
        let keys = groups.iter().flat_map(|group| group.keys()).collect();
        from_bytes(&splice(&self.body, keys, HIDDEN_NAME))
    }
}
