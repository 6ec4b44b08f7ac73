//! The defaults that this process has learned, so that it does not test each field of each document.
//!
//! They only choose which fields are tested. Each document proves its own default fields, so a wrong entry cannot make a reader drop data.
//! But it proves them together, which covers a reader that drops only some of them unless one default depends on another field's absence.
#![expect(clippy::disallowed_types, reason = "all threads share the defaults")]

use std::any::TypeId;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The place and the kind of a field, and the type of its document.
type Key = (u64, u32, TypeId);

/// The table is emptied when it has this many entries, which take about 1 MiB.
const CAPACITY: usize = 14_000;

/// The result of decoding documents without one field. Values are represented by their [marks](super::candidates::mark).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Learned {
    /// The field is required, or its default is never written.
    NoDefault,
    /// The field had this value, and got it back. It could also be computed from other fields, and so get any value back.
    Matched(u64),
    /// The field had another value, and got this one.
    Default(u64),
    /// The type has rejected a document in which the field had this value. It may accept others.
    Rejected(u64),
    /// The default depends on other data or on the time, so each document needs a test.
    Varies,
}

impl Learned {
    /// Combines this result with that of a later test.
    fn and(self, later: Self) -> Self {
        use Learned::{Default, Matched, Rejected, Varies};
        match (self, later) {
            (Varies, _) => Varies,
            (Matched(a) | Default(a), Matched(b) | Default(b)) if a != b => Varies,
            (Default(_), Matched(_)) | (Matched(_) | Default(_), Rejected(_)) => self,
            _ => later,
        }
    }
}

/// No code of a user's type runs under this lock.
fn table() -> MutexGuard<'static, BTreeMap<Key, Learned>> {
    static TABLE: Mutex<BTreeMap<Key, Learned>> = Mutex::new(BTreeMap::new());
    TABLE.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn get(keys: impl Iterator<Item = Option<Key>>) -> Vec<Option<Learned>> {
    let table = table();
    keys.map(|key| table.get(&key?).copied()).collect()
}

pub(super) fn add(key: Key, result: Learned) {
    let mut table = table();
    if table.len() >= CAPACITY {
        table.clear();
    }
    let known = table.entry(key).or_insert(result);
    *known = known.and(result);
}
