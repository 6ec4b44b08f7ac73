//! Finds the fields of a document that a type has dropped.
//!
//! Serde does not report ignored fields below `flatten`, `tag` and `untagged`. So the decoded value is encoded again, and each field
//! that does not come back is a *suspect*. It may also have been read under an alias, or converted. A test tells these apart: it replaces
//! the field's value, and checks whether the decoded result changes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::records::{Field, for_each_field, splice};
use super::{Decoder, Draft, MAX_TESTS, NIL, caught, printable};

/// Replaces a field's value. A type that reads the field rejects it or yields another result: `[{"\0": true}, "\0"]`.
const POISON: &[u8] = b"\x92\x81\xa1\0\xc3\xa1\0";

/// Up to this many suspects with the same id are tested one by one. They can belong to different types, of which only some know them.
const FEW: usize = 16;

/// The names of up to `limit` fields with data that `again`, which was decoded from `document`, has lost.
pub(super) fn lost(
    document: &[u8],
    again: Draft,
    decoder: Decoder<'_>,
    limit: usize,
) -> Result<Vec<String>, String> {
    // For each place, the sum of its values' hashes in the document, minus the sum of those that came back.
    let mut places: BTreeMap<u64, u64> = BTreeMap::new();
    let end = for_each_field(document, &again.notes.names, |field| {
        let sum = places.entry(field.place()).or_default();
        *sum = sum.wrapping_add(field.shallow_hash());
    })?;
    for_each_field(&again.body, &again.notes.names, |field| {
        if let Some(sum) = places.get_mut(&field.place()) {
            *sum = sum.wrapping_sub(field.shallow_hash());
        }
    })?;
    places.retain(|_, sum| *sum != 0);
    if places.is_empty() {
        return Ok(Vec::new());
    }
    let (body, ids) = document.split_at_checked(end).unwrap_or_default();
    let defaults = ids.as_chunks().0.iter().copied().map(u64::from_le_bytes);
    let mut search = Search {
        body: body.to_vec(),
        again,
        decoder,
        defaults: defaults.collect(),
        tests: 0,
    };
    let mut lost = Vec::new();
    while let Some((place, name)) = search.first_field(|it| places.contains_key(&it.place()))? {
        places.remove(&place);
        if search.has_lost_data(place, &name)? && !lost.contains(&name) {
            lost.push(name);
        }
        if lost.len() >= limit {
            break;
        }
    }
    Ok(lost)
}

struct Search<'t> {
    /// The document, without the fields that were found to be dropped.
    body: Vec<u8>,
    /// The decoded value, encoded again.
    again: Draft,
    decoder: Decoder<'t>,
    defaults: BTreeSet<u64>,
    tests: usize,
}

/// The suspects at one place that have the same id.
#[derive(Default)]
struct Suspects {
    values: Vec<Range<usize>>,
    /// Some field with the same value did come back, so not all of these can be dropped.
    is_mixed: bool,
}

impl Search<'_> {
    /// The place and name of the first field that matches. A field comes before the fields inside it.
    fn first_field(
        &self,
        matches: impl Fn(&Field<'_>) -> bool,
    ) -> Result<Option<(u64, String)>, String> {
        let mut first: Option<Field<'_>> = None;
        for_each_field(&self.body, &self.again.notes.names, |field| {
            let is_first = (first.as_ref()).is_none_or(|it| field.key.start < it.key.start);
            if is_first && matches(field) {
                first = Some(field.clone());
            }
        })?;
        Ok(first.map(|it| (it.place(), printable(&String::from_utf8_lossy(it.name)))))
    }

    /// The fields at this place whose values have not all come back, by id.
    fn suspects(&self, place: u64) -> Result<BTreeMap<u64, Suspects>, String> {
        let names = &self.again.notes.names;
        let count = |bytes: &[u8]| {
            let mut counts: BTreeMap<u64, usize> = BTreeMap::new();
            for_each_field(bytes, names, |field| {
                if field.place() == place {
                    *counts.entry(field.shallow_hash()).or_default() += 1;
                }
            })
            .map(|_| counts)
        };
        let (stored, returned) = (count(&self.body)?, count(&self.again.body)?);
        let mut by_id: BTreeMap<u64, Suspects> = BTreeMap::new();
        for_each_field(&self.body, names, |field| {
            let hash = (field.place() == place).then(|| field.shallow_hash());
            if let Some(hash) = hash.filter(|hash| stored.get(hash) > returned.get(hash)) {
                let suspects = by_id.entry(field.id()).or_default();
                suspects.values.push(field.value_range());
                suspects.is_mixed |= returned.contains_key(&hash);
            }
        })?;
        Ok(by_id)
    }

    fn has_lost_data(&mut self, place: u64, name: &str) -> Result<bool, String> {
        let (mut droppable, mut has_lost) = (Vec::new(), false);
        for (id, Suspects { values, is_mixed }) in self.suspects(place)? {
            if has_lost || self.defaults.contains(&id) {
                droppable.extend(values);
                continue;
            }
            let at_once = if is_mixed || values.len() <= FEW {
                1
            } else {
                values.len()
            };
            for values in values.chunks(at_once) {
                self.tests += 1;
                if self.tests > MAX_TESTS {
                    return Err(format!(
                        "too many fields have changed to check that this release knows them all, such as `{name}`"
                    ));
                }
                if self.are_ignored(values) {
                    has_lost = true;
                    break;
                }
            }
            if has_lost {
                droppable.extend(values);
            }
        }
        // The fields inside a dropped field need no test of their own.
        if !droppable.is_empty() && self.are_ignored(&droppable) {
            self.body = splice(&self.body, droppable, NIL);
        }
        Ok(has_lost)
    }

    fn are_ignored(&self, values: &[Range<usize>]) -> bool {
        let poisoned = splice(&self.body, values.to_vec(), POISON);
        caught(|| {
            Ok(self
                .again
                .has_digest_of(&*(self.decoder.decode)(&poisoned)?))
        }) == Ok(true)
    }
}
