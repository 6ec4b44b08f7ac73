//! The seeded generator. It has its own random numbers, because tests pin the digests of its values.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::Hash;

use bytes::Bytes;

/// Names of fields, variants and tags of the family, and other text that an encoding could mistake for its own.
const WORDS: [&str; 16] = [
    "", "\0", "id", "name", "users", "teams", "version", "type", "fee", "memo", "limit", "Deposit",
    "sales", "7", "a\nb", "é",
];

pub(crate) struct Source {
    state: u64,
    /// The next collection has thousands of entries.
    is_large: bool,
}

pub(crate) trait Generate {
    fn generate(source: &mut Source) -> Self;
}

impl Source {
    /// Every eighth seed yields one large collection. `name` separates the values that are made from one seed.
    pub(crate) fn new(seed: u64, name: &str) -> Self {
        let add = |state: u64, byte| state.wrapping_mul(257).wrapping_add(u64::from(byte));
        Self {
            state: name.bytes().fold(seed, add),
            is_large: seed % 8 == 7,
        }
    }

    pub(crate) fn any<T: Generate>(&mut self) -> T {
        T::generate(self)
    }

    /// `SplitMix64`.
    fn bits(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.state ^ (self.state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub(crate) fn below(&mut self, end: usize) -> usize {
        (self.bits() % end as u64) as usize
    }

    pub(crate) fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())].clone()
    }

    /// The length of a collection.
    pub(crate) fn count(&mut self) -> usize {
        if std::mem::take(&mut self.is_large) {
            return 1_100 + self.below(1_000);
        }
        self.pick(&[0, 1, 1, 2, 2, 3, 5])
    }

    /// The depth of a recursive value: small, near a common limit, or beyond it. Dropping or comparing the value still fits the stack.
    pub(crate) fn depth(&mut self) -> usize {
        self.pick(&[0, 1, 2, 3, 60, 125, 130, 250, 255, 300])
    }

    fn many<T: Generate, C: FromIterator<T>>(&mut self) -> C {
        (0..self.count()).map(|_| self.any()).collect()
    }
}

/// Small numbers are the most frequent, because they equal defaults and each other. 192 is the byte of `nil` in `MessagePack`.
macro_rules! integers {
    ($($type:ty)*) => {$(
        impl Generate for $type {
            fn generate(source: &mut Source) -> Self {
                let random = source.bits() as Self;
                source.pick(&[0, 0, 0, 1, 2, 5, 5, 192_u8 as Self, Self::MIN, Self::MAX, random])
            }
        }
    )*};
}

integers!(u8 u16 u32 u64 u128 i8 i32 i64 i128);

macro_rules! generate {
    ($([$($generics:tt)*] $type:ty: |$source:ident| $value:expr;)*) => {$(
        impl<$($generics)*> Generate for $type {
            fn generate($source: &mut Source) -> Self {
                $value
            }
        }
    )*};
}

pub(super) use generate;

generate! {
    [] (): |_source| ();
    [] bool: |source| source.below(2) == 1;
    [] char: |source| source.pick(&['\0', 'a', 'é']);
    [] f32: |source| source.pick(&[0.0, 0.1, 5.0, f32::INFINITY]);
    [] f64: |source| source.pick(&[0.0, -0.0, 0.1, 5.0, f64::MIN]);
    [] String: |source| match source.below(3) {
        0 => format!("k{}", source.below(100_000)),
        _ => source.pick(&WORDS).to_owned(),
    };
    [] Bytes: |source| match source.below(3) {
        0 => Self::from_static(b"\xc0\xff"),
        _ => source.any::<String>().into(),
    };
    [T: Generate] Option<T>: |source| source.any::<bool>().then(|| source.any());
    [A: Generate, B: Generate] (A, B): |source| (source.any(), source.any());
    [T: Generate] Vec<T>: |source| source.many::<T, _>();
    [T: Generate + Ord] BTreeSet<T>: |source| source.many::<T, _>();
    [T: Generate + Eq + Hash] HashSet<T>: |source| source.many::<T, _>();
    [K: Generate + Ord, V: Generate] BTreeMap<K, V>: |source| source.many::<(K, V), _>();
    [K: Generate + Eq + Hash, V: Generate] HashMap<K, V>: |source| source.many::<(K, V), _>();
}
