//! A map for keys that recur in the order in which they were added, as the fields of a collection's records do.

use std::cell::Cell;
use std::collections::BTreeMap;

/// This many rows are searched without an index, because most commands have fewer fields.
const FEW: usize = 24;

/// A lookup first tries the row after the one that was found last. With a `BTreeMap` alone, a snapshot of user records takes a fifth
/// more instructions.
#[derive(Debug)]
pub(super) struct Table<K, V> {
    pub(super) rows: Vec<(K, V)>,
    index: BTreeMap<K, usize>,
    next: Cell<usize>,
}

impl<K, V> Default for Table<K, V> {
    fn default() -> Self {
        let (rows, index, next) = Default::default();
        Self { rows, index, next }
    }
}

impl<K: Copy + Ord, V> Table<K, V> {
    #[inline]
    fn position(&self, key: K) -> Option<usize> {
        let at = match self.rows.get(self.next.get()) {
            Some(row) if row.0 == key => self.next.get(),
            _ => self.search(key)?,
        };
        self.next.set(at + 1);
        Some(at)
    }

    #[inline(never)]
    fn search(&self, key: K) -> Option<usize> {
        let found = self.rows.iter().take(FEW).position(|row| row.0 == key);
        found.or_else(|| self.index.get(&key).copied())
    }

    #[inline]
    pub(super) fn get(&self, key: K) -> Option<&V> {
        Some(&self.rows.get(self.position(key)?)?.1)
    }

    #[inline]
    #[expect(clippy::indexing_slicing, reason = "a table never removes a row")]
    pub(super) fn get_or_add(&mut self, key: K, value: impl FnOnce() -> V) -> &mut V {
        let at = self.position(key).unwrap_or_else(|| self.add(key, value));
        &mut self.rows[at].1
    }

    #[inline(never)]
    fn add(&mut self, key: K, value: impl FnOnce() -> V) -> usize {
        let at = self.rows.len();
        self.index.extend((at >= FEW).then_some((key, at)));
        self.rows.reserve(FEW.saturating_sub(at));
        self.rows.push((key, value()));
        at
    }
}
