//! The version of an object: its version id, a space, and its `ETag`. Google Cloud compares the id, and the other stores the tag.
//!
//! Heartbeats carry the version that the leader's write has returned. A standby that reads the same record with another version assumes
//! that someone has rewritten it, and waits for a whole lifetime. But stores do not always report the same id for a PUT and a GET:
//!
//! | bucket | PUT | GET |
//! |---|---|---|
//! | S3 without versioning | none | none |
//! | S3 with versioning | an id | the same id |
//! | S3 with suspended versioning | none | `null` |
//! | R2 | an id | none |
//!
//! So a write returns the version that a read would.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwapOption;

const DEFAULT_PROMISE: Duration = Duration::from_millis(500);
const MAX_READ_BACK_GRACE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq)]
enum IdKind {
    Absent,
    Null,
    Unique,
}

impl IdKind {
    fn of(version: &str) -> Self {
        match split(version).0 {
            "" => Self::Absent,
            "null" => Self::Null,
            _ => Self::Unique,
        }
    }
}

pub(super) fn join(id: Option<String>, e_tag: Option<String>) -> String {
    format!("{} {}", id.unwrap_or_default(), e_tag.unwrap_or_default())
}

fn split(version: &str) -> (&str, &str) {
    version.split_once(' ').unwrap_or(("", version))
}

/// What a store has shown about its version ids.
#[derive(Default)]
pub(super) struct VersionIds {
    last_read: ArcSwapOption<IdKind>,
    /// The ids of the last write for which the PUT and the GET were seen to differ.
    last_pair: ArcSwapOption<(IdKind, IdKind)>,
    /// Whether the next write has time to be read back. A process's first write is its takeover, during which nobody renews the shares.
    may_read_back: AtomicBool,
    /// The promise of the replica that uses this register.
    pub(super) promise: OnceLock<Duration>,
}

impl VersionIds {
    pub(super) fn on_read(&self, version: &str) {
        self.last_read.store(Some(Arc::new(IdKind::of(version))));
    }

    /// The version that a read of this write would return. `None`: only a read can tell. For example, the first id after reads
    /// without one may come from R2, or from a bucket whose versioning has just been enabled. A write that has no time for
    /// that read assumes that the bucket is unchanged, and the next write verifies it.
    pub(super) fn predict(&self, before: Option<&str>, written: &str) -> Option<String> {
        let must_guess = !self.may_read_back.swap(true, Relaxed) && before.is_some();
        let (put, get) = (IdKind::of(written), *self.last_read.load_full()?);
        let is_known = self.last_pair.load().as_deref() == Some(&(put, get))
            || must_guess && before.map(IdKind::of) == Some(get);
        let (_, e_tag) = split(written);
        match get {
            _ if put == get => Some(written.to_owned()),
            IdKind::Absent if is_known => Some(format!(" {e_tag}")),
            IdKind::Null if is_known => Some(format!("null {e_tag}")),
            _ => must_guess.then(|| written.to_owned()),
        }
    }

    /// How much longer than a write its read-back may take. The election waits for two promises or four times the usual latency, which
    /// covers both requests. After that it would repeat the write and get a conflict, so the lease would depend on a read.
    pub(super) fn read_back_grace(&self) -> Duration {
        MAX_READ_BACK_GRACE.min(*self.promise.get().unwrap_or(&DEFAULT_PROMISE))
    }

    /// Keeps slow reads from making every write time out.
    pub(super) fn skip_next_read_back(&self) {
        self.may_read_back.store(false, Relaxed);
    }

    /// Returns the version of a write that was read back. A different tag belongs to another replica's write, and must not be adopted.
    pub(super) fn on_read_back(&self, written: String, read: String) -> String {
        let pair = (IdKind::of(&written), IdKind::of(&read));
        if split(&written).1 != split(&read).1 || pair.0 == pair.1 {
            return written;
        }
        self.last_pair.store(Some(Arc::new(pair)));
        read
    }
}
