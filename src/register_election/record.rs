//! The value of the register: the leader, and the standbys that may take over.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use crate::types::id::Id;

/// The greatest token, number or duration in milliseconds that a replica accepts. So sums of them never overflow.
pub(super) const MAX_NUMBER: u64 = 1 << 62;
pub(super) const MAX_DURATION: Duration = Duration::from_secs(24 * 60 * 60);

/// The field of [`Record::more`] with a token that has been used already.
pub(super) const USED: &str = "used";

/// The field of [`Record::more`] with the token of a free record that has replaced a leader without a handover. Leaders before 0.1.5 keep
/// the field, but have another token.
pub(super) const FAILOVER: &str = "failover";

/// The field of [`Record::more`] that lets a replica on the leader's host prove that the leader has exited.
pub(crate) const PLACE: &str = "place";

/// The field of [`Record::more`] in which each write differs from all others.
const SALT: &str = "salt";

pub(crate) fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// 64 bits that stand for this value, in hexadecimal digits.
pub(crate) fn digest(value: impl Hash) -> String {
    format!("{:016x}", hash(value))
}

/// The value in the register.
#[derive(Clone, PartialEq, Eq, Hash)]
#[expect(clippy::exhaustive_structs, reason = "tools read and write it")]
pub struct Record<I> {
    /// Grows with every write under the same token.
    pub number: u64,
    /// The first fencing token of this leader. A greater one belongs to a newer leader, and a newer record.
    pub token: u64,
    /// The leader. `None`: nobody, or someone unknown; see [`is_free`](Self::is_free).
    pub leader: Option<I>,
    /// It is certain that nobody has a lease, so anyone may lead at once.
    pub is_free: bool,
    /// The standbys: the replicas that may take over when their promise ends. The leader's lease needs an answer from each.
    pub members: Vec<I>,
    /// How long a standby waits before it may take over, after it has heard or learned of this leader.
    pub promise: Duration,
    /// Any replica that has seen no write for this long may take over.
    pub lifetime: Duration,
    /// Fields that not every release knows, by name, as JSON. Every write keeps the unknown ones. The field `words` is secret.
    pub more: BTreeMap<String, String>,
}

impl<I: fmt::Debug> fmt::Debug for Record<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut more = self.more.clone();
        if let Some(words) = more.get_mut(super::secrets::FIELD) {
            "<hidden>".clone_into(words);
        }
        f.debug_struct("Record")
            .field("number", &self.number)
            .field("token", &self.token)
            .field("leader", &self.leader)
            .field("is_free", &self.is_free)
            .field("members", &self.members)
            .field("promise", &self.promise)
            .field("lifetime", &self.lifetime)
            .field("more", &more)
            .finish()
    }
}

/// The order of records: first by the token, then by the number.
pub(crate) type Rank = (u64, u64);

impl<I: Id> Record<I> {
    /// A first record. Unless it is free, its leader is unknown, and all replicas wait for its lifetime.
    pub(crate) fn first(is_free: bool, lifetime: Duration) -> Self {
        Self {
            number: 0,
            token: 0,
            leader: None,
            is_free,
            members: Vec::new(),
            promise: Duration::ZERO,
            lifetime,
            more: BTreeMap::new(),
        }
    }

    pub(crate) fn rank(&self) -> Rank {
        (self.token, self.number)
    }

    /// Makes this record differ from all others. The version in S3 is a digest of the value, so an equal value would repeat it (case 8).
    pub(crate) fn salted(mut self, unique: impl Hash) -> Self {
        let salt = format!("\"{}\"", digest(unique));
        self.more.insert(SALT.to_owned(), salt);
        self
    }

    /// Whether this value can recur after a leader has replaced it: no value, a manual edit, or the first record of 0.1.1.
    pub(super) fn can_recur(&self) -> bool {
        let is_unique = self.more.contains_key(SALT) || self.holder().is_some();
        self.rank() == (0, 0) && !self.is_free && !is_unique
    }

    /// A token that has been used already, although this leader did not know it. 0: there is none.
    pub(super) fn used(&self) -> u64 {
        let used = self.more.get(USED).and_then(|text| text.parse().ok());
        used.filter(|token| *token <= MAX_NUMBER).unwrap_or(0)
    }

    /// A copy of this record that says that this token has been used already.
    pub(super) fn with_used(&self, token: u64) -> Self {
        let mut record = self.clone();
        record.number += 1;
        record.more.insert(USED.to_owned(), token.to_string());
        record
    }

    /// Whether a stopping standby has freed this record, because the last leader had failed.
    pub(super) fn is_freed_after_failure(&self) -> bool {
        self.is_free && self.more.get(FAILOVER) == Some(&self.token.to_string())
    }

    /// Whether a replica can have written this record.
    pub(super) fn is_valid(&self) -> bool {
        let leads = |id: &I| self.leader.as_ref() == Some(id);
        self.token <= MAX_NUMBER
            && self.number <= MAX_NUMBER
            && self.promise <= MAX_DURATION
            && self.lifetime <= MAX_DURATION
            && !self.members.iter().any(leads)
    }
}

/// A record with its version in the register.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[expect(clippy::exhaustive_structs, reason = "the answer to a read")]
pub struct VersionedRecord<I> {
    /// Chosen by the register, and never repeated. `None`: the register holds no value.
    pub version: Option<Arc<str>>,
    /// The value.
    pub record: Record<I>,
}
