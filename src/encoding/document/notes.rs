//! The facts about a value that serde reveals while it is encoded, and that its bytes do not show.

use std::collections::BTreeSet;

use super::records::{Field, hash};
use super::table::Table;

/// The names of fields and variants that a value declares, each with its [`hash`] and whether some field has it. In the encoded value,
/// they look like the keys of any other map.
pub(super) type Names<'a> = Table<&'a [u8], (u64, bool)>;

/// The key of the entry is a field's name, and not data. The keys of a flattened struct count, but not those of a flattened map.
pub(super) const IS_FIELD: u16 = 1 << 15;

/// The order of the parts of the entry's value means nothing, because it has no list or ordered map with several elements.
pub(super) const IS_UNORDERED: u16 = 1 << 14;

/// The entry is a field of a struct that uses `flatten`, or is flattened. Serde does not declare its name.
pub(super) const IS_FLATTENED: u16 = 1 << 13;

/// Some bits of the entry's digest. They locate a value that comes back with the same bytes, but as another type.
pub(super) const DIGEST: u16 = IS_FLATTENED - 1;

/// One name can have several roles in a value.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Role {
    Field,
    Variant,
    Skipped,
}

#[derive(Debug, Default)]
pub(super) struct Notes {
    pub(super) names: Names<'static>,
    /// For each map, a hash of its Rust type, its variant or tag, and its declared fields. Maps of one *kind* have the same defaults.
    pub(super) kinds: Vec<u32>,
    /// For each entry of a map, [`IS_FIELD`], [`IS_UNORDERED`], [`IS_FLATTENED`] and [`DIGEST`].
    pub(super) entries: Vec<u16>,
    /// The [`hash`] of each name that `skip_serializing_if` has left out, if those are wanted.
    pub(super) skipped: Option<BTreeSet<u64>>,
}

impl Notes {
    pub(super) fn declare(&mut self, name: &'static str, role: Role) {
        let name = name.as_bytes();
        if role != Role::Skipped {
            self.names.get_or_add(name, || (hash(name), false)).1 |= role == Role::Field;
        } else if let Some(skipped) = &mut self.skipped {
            skipped.insert(hash(name));
        }
    }

    #[inline]
    pub(super) fn kind(&self, field: &Field<'_>) -> u32 {
        self.kinds.get(field.map).copied().unwrap_or_default()
    }

    #[inline]
    pub(super) fn has(&self, field: &Field<'_>, flag: u16) -> bool {
        (self.entries.get(field.entry)).is_some_and(|note| note & flag != 0)
    }
}
