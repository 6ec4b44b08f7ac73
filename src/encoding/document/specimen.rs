//! The hashes by which a state is compared with other replicas, and with itself before a restart.
//!
//! All of them ignore the order of fields, of entries and of elements, and all fields that are empty.

use std::any::TypeId;
use std::cell::Cell;
use std::collections::BTreeSet;

use super::abridge::abridge;
use super::candidates;
use super::columns::{Column, columns, fingerprint};
use super::records::{self, splice};
use super::{Decoder, Draft, MAX_TESTS, NIL, Value, caught};
use crate::encoding::digest::{MAX_LEVELS, Mode};

/// An encoded state. Its hashes ignore types, because all releases must find the same ones.
pub(crate) struct Specimen {
    draft: Draft,
    /// The complete hash, once a walk has computed it.
    complete: Cell<Option<u64>>,
}

/// The hash of one [column](super::columns). Its name and the paths are hashes too.
pub(crate) struct FieldHash {
    pub(crate) name: u64,
    pub(crate) path: u64,
    pub(crate) parent: u64,
    pub(crate) hash: u64,
    /// Whether the field is empty or holds its default. `None`: it could, but was not tested.
    pub(crate) is_default: Option<bool>,
}

impl Specimen {
    pub(crate) fn new(value: &dyn Value) -> Result<Self, String> {
        Self::with_mode(value, Mode::Fast)
    }

    /// A specimen that can [become a document](Self::finish) afterwards, so that one pass serves a digest and a snapshot. Its
    /// [`fingerprint`](Self::fingerprint) is not that of other releases, and fewer of its fields may count as defaults.
    pub(crate) fn storable(value: &dyn Value) -> Result<Self, String> {
        Self::with_mode(value, Mode::Strict)
    }

    fn with_mode(value: &dyn Value, mode: Mode) -> Result<Self, String> {
        let draft = caught(|| value.draft(mode, MAX_LEVELS, Some(BTreeSet::new())))?;
        let complete = Cell::new(None);
        Ok(Self { draft, complete })
    }

    /// Checks a [`storable`](Self::storable) specimen, and returns its document.
    pub(crate) fn finish(self, decoder: Decoder<'_>, id: TypeId) -> Result<Vec<u8>, String> {
        debug_assert_eq!(self.draft.mode, Mode::Strict);
        self.draft.finish(decoder, id)
    }

    pub(crate) fn len(&self) -> usize {
        self.draft.len()
    }

    /// Equal for equal states of one release. After [`fields`](Self::fields), it needs no walk of its own.
    pub(crate) fn complete(&self) -> Result<u64, String> {
        let walk = || fingerprint(&self.draft.body, &self.draft.notes.names);
        let complete = self.complete.get().map_or_else(walk, Ok)?;
        self.complete.set(Some(complete));
        Ok(complete)
    }

    /// A small state with the same kinds of records, whose fields therefore have the same defaults. `None`: this one is as small.
    ///
    /// # Errors
    /// Fails if the type rejects or changes that state, as when its records refer to each other.
    pub(crate) fn abridged(&self, decoder: Decoder<'_>) -> Result<Option<Self>, String> {
        let Some(body) = abridge(&self.draft) else {
            return Ok(None);
        };
        let short = caught(|| Self::new(&*(decoder.decode)(&body)?))?;
        if short.complete()? != fingerprint(&body, &short.draft.notes.names)? {
            return Err("it comes back changed".to_owned());
        }
        Ok(Some(short))
    }

    /// The hashes of all fields, or none if there are too many. It decodes the state once for each path that `is_tested`.
    ///
    /// A field that `skip_serializing_if` has left out is an empty one, whose path is its name.
    pub(crate) fn fields(
        &self,
        decoder: Decoder<'_>,
        is_tested: Option<&dyn Fn(u64) -> bool>,
    ) -> Vec<FieldHash> {
        let Some((complete, columns)) = columns(&self.draft, is_tested.is_some()) else {
            return Vec::new();
        };
        self.complete.set(Some(complete));
        let is_default = |column: &Column| match is_tested {
            _ if column.hash == 0 => Some(true),
            _ if column.has_data => Some(false),
            Some(is_tested) if is_tested(column.path) => Some(self.is_default(decoder, column)),
            _ => None,
        };
        let stored = columns.iter().map(|column| FieldHash {
            name: column.name,
            path: column.path,
            parent: columns.get(column.parent).map_or(0, |it| it.path),
            hash: column.hash,
            is_default: is_default(column),
        });
        let skipped = self
            .draft
            .notes
            .skipped
            .iter()
            .flatten()
            .map(|name| FieldHash {
                name: *name,
                path: *name,
                parent: 0,
                hash: 0,
                is_default: Some(true),
            });
        stored.chain(skipped).collect()
    }

    /// Whether this release would have the same state after it has loaded a snapshot of a release without the field.
    fn is_default(&self, decoder: Decoder<'_>, column: &Column) -> bool {
        let test = || {
            let without = records::remove(&self.draft.body, column.starts.clone())?;
            Ok(self.draft.has_digest_of(&*(decoder.decode)(&without)?))
        };
        !column.starts.is_empty() && caught(test) == Ok(true)
    }

    /// The hash that compares states of different types without their [`fields`](Self::fields), which a state with too many of them and
    /// a checkpoint of 0.2 lack. It ignores the fields that hold their defaults, and decodes the state once for each field that could.
    ///
    /// It uses nothing that the process has [`learned`](super::learned). A default can depend on other fields, so replicas that had
    /// learned it from different states would report different hashes for equal states.
    pub(crate) fn fingerprint(&self, decoder: Decoder<'_>) -> Result<u64, String> {
        let (draft, names) = (&self.draft, &self.draft.notes.names);
        let (cells, mut defaults) = (candidates::cells(draft)?, Vec::new());
        for group in candidates::groups(&cells).into_iter().take(MAX_TESTS) {
            if fingerprint(group.value, names)? != 0
                && group.can_hide()
                && caught(|| Ok(draft.has_digest_of(&*draft.without(decoder, &[&group])?)))
                    == Ok(true)
            {
                defaults.extend(group.values());
            }
        }
        // Splicing copies the whole state.
        match defaults.is_empty() {
            true => self.complete(),
            false => fingerprint(&splice(&draft.body, defaults, NIL), names),
        }
    }
}
