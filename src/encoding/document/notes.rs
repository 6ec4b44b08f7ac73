//! The facts about a value that serde reveals while it is encoded, and that its bytes do not show.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::LazyLock;

use super::records::{Field, hash};
use crate::encoding::digest::pair;

/// A map whose keys are hashes already. The default hasher would double the cost of a walk through a document.
pub(super) type ByHash<V> = HashMap<u64, V, Salted>;

/// Mixes a secret into each key, so that stored text cannot be chosen to make keys collide.
#[derive(Clone, Copy)]
pub(super) struct Salted(u64);

impl Default for Salted {
    fn default() -> Self {
        static SALT: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(0));
        Self(*SALT)
    }
}

impl BuildHasher for Salted {
    type Hasher = Self;

    #[inline]
    fn build_hasher(&self) -> Self {
        *self
    }
}

impl Hasher for Salted {
    fn write(&mut self, bytes: &[u8]) {
        self.write_u64(hash(bytes));
    }

    #[inline]
    fn write_u64(&mut self, key: u64) {
        let product = u128::from(self.0 ^ key) * 0x9e37_79b9_7f4a_7c15;
        self.0 = (product >> 64) as u64 ^ product as u64;
    }

    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Field,
    Variant,
    /// The name of a type, or of a skipped field. It is not in the document.
    Unwritten,
}

/// The names of fields and variants that a value declares, by their hash. In the encoded value, they look like the keys of any other map.
#[derive(Debug, Default)]
pub(super) struct Names(ByHash<(&'static str, Role)>);

impl Names {
    #[inline]
    pub(super) fn role(&self, hash: u64, name: &[u8]) -> Option<Role> {
        let (declared, role) = self.0.get(&hash)?;
        (declared.as_bytes() == name).then_some(*role)
    }
}

/// The key of the entry is a field's name, and not data. The keys of a flattened struct count, but not those of a flattened map.
pub(super) const IS_FIELD: u16 = 1 << 15;

/// The order of the parts of the entry's value means nothing, because it has no list or ordered map with several elements.
pub(super) const IS_UNORDERED: u16 = 1 << 14;

/// A checksum of the types in the entry. It locates a value that comes back with the same bytes, but as another type.
pub(super) const TYPES: u16 = IS_UNORDERED - 1;

#[derive(Debug, Default)]
pub(super) struct Notes {
    pub(super) names: Names,
    /// For each map, a hash of its Rust type, its variant or tag, and its declared fields. Maps of one *kind* have the same defaults.
    pub(super) kinds: Vec<u32>,
    /// For each entry of a map, [`IS_FIELD`], [`IS_UNORDERED`] and [`TYPES`].
    pub(super) entries: Vec<u16>,
}

impl Notes {
    #[inline]
    pub(super) fn kind(&self, field: &Field<'_>) -> u32 {
        self.kinds.get(field.map).copied().unwrap_or_default()
    }

    #[inline]
    pub(super) fn has(&self, field: &Field<'_>, flag: u16) -> bool {
        (self.entries.get(field.entry)).is_some_and(|note| note & flag != 0)
    }
}

/// Collects [`Notes`].
pub(super) struct Recorder {
    pub(super) notes: Notes,
    /// The hashes of recent names, by their address. A large state repeats a few names millions of times.
    recent: [Option<(&'static str, Role, u64)>; 64],
}

impl Recorder {
    pub(super) fn new() -> Self {
        Self {
            notes: Notes::default(),
            recent: [None; 64],
        }
    }

    /// Records a name, and returns its hash.
    #[inline]
    pub(super) fn name(&mut self, name: &'static str, role: Role) -> u64 {
        let address = (name.as_ptr().addr() as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let slot = (address >> 58) as usize;
        match self.recent.get(slot).copied().flatten() {
            Some((seen, as_role, hash)) if std::ptr::eq(seen, name) && as_role == role => hash,
            _ => self.add(slot, name, role),
        }
    }

    fn add(&mut self, slot: usize, name: &'static str, role: Role) -> u64 {
        let hash = hash(name.as_bytes());
        let names = &mut self.notes.names.0;
        match role {
            Role::Field => _ = names.insert(hash, (name, role)),
            Role::Variant => _ = names.entry(hash).or_insert((name, role)),
            Role::Unwritten => {}
        }
        if let Some(recent) = self.recent.get_mut(slot) {
            *recent = Some((name, role, hash));
        }
        hash
    }

    /// Adds the hash of a name or a tag to the kind of a map.
    #[inline]
    pub(super) fn describe(&mut self, map: usize, hash: u64) {
        if let Some(kind) = self.notes.kinds.get_mut(map) {
            *kind = kind.wrapping_mul(31).wrapping_add(hash as u32);
        }
    }
}

/// Combines the hashes that identify a field into one key.
#[inline]
pub(super) fn key(first: u64, second: u64, kind: u32) -> u64 {
    pair(first.wrapping_add(kind.into()), second)
}
