//! Decides whether a state is the one that the cluster has acknowledged. It has no clock and no I/O.
//!
//! A node rebuilds its state by replaying its log, so a release with another `apply` would rewrite history. Two checks catch that:
//!
//! - After a restart, the replay must reach the node's [`Checkpoint`].
//! - While it runs, the node's [`Digest`] must match the leader's [`Verdict`].

mod fields;
mod verdict;

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

#[cfg(any(test, feature = "replicated"))]
pub(crate) use fields::Field;
pub(crate) use fields::Fields;
pub(super) use verdict::{Finding, Verdict};

/// The hashes of a state after the entry at `index`.
///
/// A *thorough* digest knows which fields hold their defaults. That costs a decode of the state per field, so a node makes one only
/// after the complete hashes have differed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Digest {
    pub(crate) index: u64,
    /// Equal for equal states of one release.
    pub(crate) complete: u64,
    /// Of a thorough digest: the hash without the fields that hold their defaults. It decides if one of two digests has no `fields`.
    pub(crate) fingerprint: Option<u64>,
    pub(crate) fields: Fields,
    /// Identifies the program that has made the digest, or 0.
    pub(crate) executable: u64,
}

impl Digest {
    /// The digest of a state that has only one hash.
    pub(crate) fn exact(index: u64, hash: u64) -> Self {
        Self {
            index,
            complete: hash,
            fingerprint: Some(hash),
            ..Self::default()
        }
    }

    pub(super) fn is_thorough(&self) -> bool {
        self.fingerprint.is_some()
    }

    fn hashes(&self) -> impl Iterator<Item = u64> {
        self.fingerprint.into_iter().chain([self.complete])
    }

    /// Whether the states are equal, apart from the fields that only one of their releases has.
    pub(crate) fn agrees_with(&self, other: &Self) -> bool {
        if self.fields.is_empty() || other.fields.is_empty() {
            return self.hashes().any(|own| other.hashes().any(|it| it == own));
        }
        self.complete == other.complete || self.fields.explain_difference(&other.fields)
    }
}

/// A [`Digest`] that a majority has shared, or that the node had when it stopped.
pub(crate) type Checkpoint = Arc<Digest>;

/// Names a checkpoint or a snapshot for an operator: `INDEX-HASH`. The hash that a replay arrives at is not part of the name, because it changes at
/// each start if `apply` reads the clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(
    not(any(test, feature = "replicated")),
    expect(dead_code, reason = "only `Replicated` checks a replay")
)]
pub(crate) struct Mismatch(pub(crate) u64, pub(crate) u64);

impl From<&Digest> for Mismatch {
    fn from(checkpoint: &Digest) -> Self {
        Self(checkpoint.index, checkpoint.complete)
    }
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:016x}", self.0, self.1)
    }
}

impl FromStr for Mismatch {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (index, hash) = text
            .split_once('-')
            .filter(|it| it.1.len() == 16)
            .ok_or(())?;
        let hash = u64::from_str_radix(hash, 16).map_err(drop)?;
        Ok(Self(index.parse().map_err(drop)?, hash))
    }
}

/// Whether this node's state is trusted, according to past comparisons.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Standing {
    #[default]
    Trusted,
    /// The state may be wrong. It gets no checkpoint and no snapshot, so that a rollback can rebuild the right one from the log.
    Doubted,
    /// The node has joined a cluster with an empty log, so it has had no checkpoint, and no majority has shared its state yet. It is
    /// treated as doubted, and is not ready.
    Unconfirmed,
    /// A majority has another state, so this one must also serve nobody.
    Outvoted,
}

/// The checkpoint and the standing, which persist across restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct History {
    pub(crate) checkpoint: Option<Checkpoint>,
    pub(crate) standing: Standing,
}

impl History {
    /// Keeps the later checkpoint.
    pub(super) fn advance(&mut self, checkpoint: &Checkpoint) {
        let is_older =
            |it: &Checkpoint| it.index <= checkpoint.index && !Arc::ptr_eq(it, checkpoint);
        if self.checkpoint.as_ref().is_none_or(is_older) {
            self.checkpoint = Some(Arc::clone(checkpoint));
        }
    }

    /// Takes in a verdict on this node's digest. `awaits_rules`: this release has newer rules than the active ones.
    pub(super) fn judge(&mut self, digest: &Arc<Digest>, verdict: Verdict, awaits_rules: bool) {
        let (has_majority, binds) = (verdict.finding == Finding::Majority, verdict.binds);
        if has_majority && verdict.names(digest) {
            self.standing = Standing::Trusted;
            self.advance(digest);
        } else if has_majority && binds && !awaits_rules {
            // This node serves again only when a majority agrees, so its replay needs no check. That lets it take the majority's release.
            (self.standing, self.checkpoint) = (Standing::Outvoted, None);
        } else if verdict.is_decided() && (binds || awaits_rules) {
            // Otherwise this node has the older rules, and cannot tell a wrong state from the new fields of its peers.
            self.standing = self.standing.max(Standing::Doubted);
        }
    }
}

#[cfg(test)]
mod tests;
