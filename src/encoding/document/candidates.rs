//! Finds the fields of a document that could hold their defaults. Only fields that all have the same value can all have their default.

use std::iter::once;
use std::ops::Range;

use super::difference::summary;
use super::notes::{IS_FIELD, IS_FLATTENED, IS_UNORDERED};
use super::records::{for_each_field, remove, splice};
use super::table::Table;
use super::{Decoder, Draft, Value};
use crate::encoding::digest::{Mode, fast_hash};

/// A default field's value is at most this long. Longer ones are not worth a test.
pub(super) const MAX_LEN: usize = 1_024;

/// If the values at a place differ, and it has at most this many ids, each id is tested by itself. They can be the variants of a
/// tagged enum, of which only one has gained the field.
const MAX_IDS: usize = 8;

/// A hand-written `Serialize` can make data look like a tag, so that each record has a kind of its own. Kinds are ignored at a place that
/// has more than `MAX_KINDS`, and in a document with more than `MAX_CELLS`.
const MAX_KINDS: usize = 32;
const MAX_CELLS: usize = 16_384;

/// Replaces a field's name, so that the field is missing: the string `"\0"`.
const HIDDEN_NAME: &[u8] = b"\xa1\0";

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
    /// The offsets of the fields, if they have the same value. Most cells of a command have only the first, which needs no allocation.
    first_start: usize,
    later_starts: Vec<usize>,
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
        return fast_hash(value);
    }
    summary(value).unwrap_or_default()
}

/// The declared fields of a document, sorted by place, kind and id. Where kinds are ignored, they are 0.
pub(super) fn cells(draft: &Draft) -> Result<Vec<Cell<'_>>, String> {
    let (mut cells, notes) = (Table::default(), &draft.notes);
    // The fingerprint must ignore kinds, flattened fields and notes of order, as in every release.
    let is_strict = draft.mode == Mode::Strict;
    let mut has_kinds = is_strict;
    for_each_field(&draft.body, &notes.names, |field| {
        if !(field.is_declared || is_strict && notes.has(field, IS_FLATTENED)) {
            return;
        }
        has_kinds &= cells.rows.len() < MAX_CELLS;
        let kind = if has_kinds { notes.kind(field) } else { 0 };
        let value = Some(field.value).filter(|value| value.len() <= MAX_LEN);
        let is_unordered = is_strict && notes.has(field, IS_UNORDERED);
        let key = (field.hash, field.parent, field.siblings, kind);
        let cell = cells.get_or_add(key, || Cell {
            name: field.name,
            place: field.place(),
            id: field.id(),
            kind,
            value,
            mark: value.map_or(0, |value| mark(value, is_unordered)),
            is_unordered,
            key_len: field.key.len(),
            first_start: field.key.start,
            later_starts: Vec::new(),
            has_data: false,
        });
        if cell.first_start == field.key.start {
            cell.has_data = !notes.has(field, IS_FIELD);
        } else if cell.has_value(value, is_unordered) {
            cell.later_starts.push(field.key.start);
            cell.has_data |= !notes.has(field, IS_FIELD);
        } else if cell.value.is_some() {
            (cell.value, cell.later_starts) = (None, Vec::new());
        }
    })?;
    let mut cells = Vec::from_iter(cells.rows.into_iter().map(|(_, cell)| cell));
    cells.sort_unstable_by_key(|it| (it.place, it.kind, it.id));
    for place in cells.chunk_by_mut(|a, b| a.place == b.place) {
        if !has_kinds || place.chunk_by(|a, b| a.kind == b.kind).count() > MAX_KINDS {
            place.iter_mut().for_each(|cell| cell.kind = 0);
            place.sort_unstable_by_key(|it| it.id);
        }
    }
    Ok(cells)
}

/// One group for each field of each type or variant, so that a variant's new field is not tested with a required field of another one.
/// Without kinds, one group for each place, or for each of its ids. The fingerprint depends on those groups and their order.
pub(super) fn groups<'c, 'a>(cells: &'c [Cell<'a>]) -> Vec<Group<'c, 'a>> {
    let mut groups = Vec::with_capacity(cells.len());
    for cells in cells.chunk_by(|a, b| (a.place, a.kind) == (b.place, b.kind)) {
        let kind = cells.first().map(|it| it.kind).filter(|kind| *kind != 0);
        let by_id = cells.chunk_by(|a, b| a.id == b.id);
        if let Some(group) = Group::new(cells, kind) {
            groups.push(group);
        } else if kind.is_none() && by_id.clone().count() <= MAX_IDS {
            groups.extend(by_id.filter_map(|cells| Group::new(cells, None)));
        }
    }
    groups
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
        self.cells.iter().flat_map(|cell| {
            let starts = once(&cell.first_start).chain(&cell.later_starts);
            starts.map(|at| *at..at + cell.key_len)
        })
    }

    pub(super) fn values(&self) -> impl Iterator<Item = Range<usize>> {
        self.keys().map(|key| key.end..key.end + self.value.len())
    }
}

impl Draft {
    /// Decodes the document as if it lacked these fields.
    pub(super) fn without<'t>(
        &self,
        decoder: Decoder<'t>,
        groups: &[&Group<'_, '_>],
    ) -> Result<Box<dyn Value + 't>, String> {
        let keys = || groups.iter().flat_map(|group| group.keys());
        match (decoder.decode)(&splice(&self.body, keys().collect(), HIDDEN_NAME)) {
            // Removing the fields needs a walk over the whole document, so it is only for types with `deny_unknown_fields`.
            Err(error) if self.mode == Mode::Strict && rejects_hidden_name(&error) => {
                (decoder.decode)(&remove(&self.body, keys().map(|it| it.start).collect())?)
            }
            decoded => decoded,
        }
    }
}

/// Serde's errors are only text, so this reads their wording. After a rewording, fewer fields would pass for defaults.
fn rejects_hidden_name(error: &str) -> bool {
    error.starts_with("unknown field `_`") || error.starts_with("data did not match any variant")
}
