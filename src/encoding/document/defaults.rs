//! Proves which fields of a document hold their defaults, by decoding the document without them.
//!
//! A field is tested by itself until the process has [`learned`] its default. After that, one decode confirms all fields that hold theirs.

use std::any::TypeId;
use std::collections::{BTreeMap, BTreeSet};

use super::candidates::{self, Group, mark};
use super::learned::{self, Learned};
use super::notes::IS_UNORDERED;
use super::records::{Cursor, MAX_DEPTH, depth, for_each_field};
use super::{Decoder, Draft, MAX_TESTS, PANICKED, Value, caught};

/// A field that has only been seen at its default is tested again when it first has another value, in case it is computed. That is not
/// urgent, so these tests of one document decode at most this many bytes, or the document twice.
const RETEST_BYTES: usize = 256 << 10;

impl Draft {
    /// The ids of the default fields, in ascending order.
    pub(super) fn default_ids(&self, decoder: Decoder<'_>, id: TypeId) -> Result<Vec<u64>, String> {
        let cells = candidates::cells(self)?;
        let mut groups = candidates::groups(&cells);
        groups.retain(Group::can_hide);
        let mut defaults = BTreeMap::new();
        for cell in self
            .prove(decoder, id, &groups)
            .iter()
            .flat_map(|it| it.cells)
        {
            *defaults.entry(cell.id).or_insert(0_usize) += 1;
        }
        // Two places can have fields with the same id. A reader may drop them only if both hold their defaults.
        for cell in &cells {
            (defaults.entry(cell.id)).and_modify(|count| *count = count.wrapping_sub(1));
        }
        defaults.retain(|_, count| *count == 0);
        Ok(defaults.into_keys().collect())
    }

    /// Returns the groups that hold their defaults.
    fn prove<'g, 'c, 'a>(
        &self,
        decoder: Decoder<'_>,
        id: TypeId,
        groups: &'g [Group<'c, 'a>],
    ) -> Vec<&'g Group<'c, 'a>> {
        let key = |group: &Group<'_, '_>| Some((group.place, group.kind?, id));
        let mut retests = (RETEST_BYTES / self.len().max(1)).max(2);
        // Hiding a field also hides the fields inside it, which proves nothing about them. So each depth of values has its own decode.
        let (mut expected, mut unknown) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for (group, known) in groups.iter().zip(learned::get(groups.iter().map(key))) {
            match known {
                Some(Learned::Matched(mark) | Learned::Default(mark)) if mark == group.mark => {
                    let depth = depth(&mut Cursor::new(group.value), 1, MAX_DEPTH);
                    expected.entry(depth).or_default().push(group);
                }
                Some(Learned::Matched(_)) if retests > 0 => {
                    retests -= 1;
                    unknown.push(group);
                }
                Some(Learned::Rejected(mark)) if mark == group.mark => {}
                Some(Learned::Matched(_) | Learned::Default(_) | Learned::NoDefault) => {}
                Some(Learned::Rejected(_) | Learned::Varies) | None => unknown.push(group),
            }
        }
        let mut proven = Vec::new();
        for groups in expected.into_values() {
            let is_confirmed =
                caught(|| self.is_unchanged(&*self.without(decoder, &groups)?, &groups));
            let next = if is_confirmed == Ok(true) {
                &mut proven
            } else {
                &mut unknown
            };
            next.extend(groups);
        }
        let confirmed = proven.len();
        for group in unknown.into_iter().take(MAX_TESTS) {
            let result =
                caught(|| self.test(decoder, group)).unwrap_or_else(|error| failure(group, &error));
            if let Some(key) = key(group) {
                learned::add(key, result);
            }
            proven.extend(matches!(result, Learned::Matched(_)).then_some(group));
        }
        // Each of two fields can be computed from the other, and an older release may drop both.
        if proven.len() > confirmed.max(1)
            && caught(|| self.is_unchanged(&*self.without(decoder, &proven)?, &proven)) != Ok(true)
        {
            proven.truncate(confirmed);
        }
        proven
    }

    fn test(&self, decoder: Decoder<'_>, group: &Group<'_, '_>) -> Result<Learned, String> {
        let decoded = self.without(decoder, &[group])?;
        if self.is_unchanged(&*decoded, &[group])? {
            return Ok(Learned::Matched(group.mark));
        }
        let marks = self.marks(&*decoded, &[group])?.concat();
        Ok(match Vec::from_iter(BTreeSet::from_iter(marks))[..] {
            [] => Learned::NoDefault,
            [default] if default != group.mark => Learned::Default(default),
            _ => Learned::Varies,
        })
    }

    /// Whether `decoded`, which was decoded without the fields of `groups`, equals the original value.
    fn is_unchanged(&self, decoded: &dyn Value, groups: &[&Group<'_, '_>]) -> Result<bool, String> {
        if !self.has_digest_of(decoded) {
            return Ok(false);
        }
        // The digest ignores the order of lists, so a value that has one must be compared too.
        let mut lists = groups.to_vec();
        lists.retain(|group| mark(group.value, true) != group.mark);
        if lists.is_empty() {
            return Ok(true);
        }
        let marks = self.marks(decoded, &lists)?;
        let is_same = |(group, marks): (&&Group<'_, '_>, &Vec<u64>)| {
            !marks.is_empty() && marks.iter().all(|mark| *mark == group.mark)
        };
        Ok(lists.iter().zip(&marks).all(is_same))
    }

    /// For each group, the marks of the values that its fields have in `decoded`.
    fn marks(
        &self,
        decoded: &dyn Value,
        groups: &[&Group<'_, '_>],
    ) -> Result<Vec<Vec<u64>>, String> {
        let Self { body, notes, .. } = Self::new(decoded)?;
        let mut marks = vec![Vec::new(); groups.len()];
        for_each_field(&body, &self.notes.names, |field| {
            let place = field.place();
            for (group, marks) in groups.iter().zip(&mut marks) {
                let is_member = || match group.kind {
                    Some(kind) => kind == notes.kind(field),
                    None => group.cells.iter().any(|cell| cell.id == field.id()),
                };
                if place == group.place && is_member() {
                    marks.push(mark(field.value, notes.has(field, IS_UNORDERED)));
                }
            }
        })?;
        Ok(marks)
    }
}

/// Decides whether an error would recur for every value of the field. Serde's errors are only text, so this reads their wording.
///
/// Otherwise each required field would be tested again whenever its value changes, which nearly triples the instructions to encode a
/// command with a user record. The result only selects later tests, so a reworded error costs time, and never data.
fn failure(group: &Group<'_, '_>, error: &str) -> Learned {
    let name = group.cells.first().map(|it| it.name).unwrap_or_default();
    let is_missing = error == format!("missing field `{}`", String::from_utf8_lossy(name));
    let is_refused = error.starts_with("data did not match any variant");
    if is_missing || is_refused || error == PANICKED {
        return Learned::NoDefault;
    }
    Learned::Rejected(group.mark)
}

#[cfg(test)]
mod tests;
