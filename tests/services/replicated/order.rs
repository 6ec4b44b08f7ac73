//! Checks a state machine whose answers reveal how many commands it has applied.
//!
//! That number is the position of an operation in the one order of all commands, so no search is needed. The check covers a whole run
//! across all keys, whereas a `History` is short and has one key.

use std::collections::{BTreeMap, BTreeSet};

use crate::linear::history::Value;

/// The highest position that any caller had seen when an operation began.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Began(u64);

/// The results that the callers received. Each command has a different value, and each method panics at a violation.
#[derive(Debug, Default)]
pub(crate) struct Order {
    newest: u64,
    acknowledged: BTreeMap<Value, u64>,
    refused: BTreeSet<Value>,
}

impl Order {
    pub(crate) fn begin(&self) -> Began {
        Began(self.newest)
    }

    /// A read has seen the first `count` commands.
    pub(crate) fn on_read(&mut self, Began(seen): Began, count: u64) {
        assert!(
            count >= seen,
            "stale read: it saw {count} commands, after another caller had seen {seen}"
        );
        self.newest = self.newest.max(count);
    }

    /// A write was acknowledged as the command at `position`, which counts from 1.
    pub(crate) fn on_write(&mut self, Began(seen): Began, value: Value, position: u64) {
        assert!(
            position > seen,
            "write {value} is command {position}, but began after a caller had seen {seen}"
        );
        self.newest = self.newest.max(position);
        self.acknowledged.insert(value, position);
    }

    /// A write has failed with an error that rules out any effect.
    pub(crate) fn on_refused(&mut self, value: Value) {
        self.refused.insert(value);
    }

    /// Compares the answers with the commands that were applied.
    pub(crate) fn check(&self, applied: &[Value]) {
        let mut positions = BTreeMap::new();
        for (value, position) in applied.iter().zip(1..) {
            let earlier = positions.insert(value, position);
            assert_eq!(earlier, None, "write {value} was applied twice");
            let is_refused = self.refused.contains(value);
            assert!(!is_refused, "write {value} was refused, but applied");
        }
        for (value, position) in &self.acknowledged {
            let found = positions.get(value);
            assert_eq!(found, Some(position), "write {value} was lost or moved");
        }
    }
}
