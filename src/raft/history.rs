//! Decides whether a state is the one that the cluster has acknowledged. It has no clock and no I/O.
//!
//! A node rebuilds its state by replaying its log, so a release with another `apply` would rewrite history. Two checks catch that:
//!
//! - After a restart, the replay must reach the node's [`Checkpoint`].
//! - While it runs, the node's [`Digest`] must match the leader's [`Verdict`].

use std::fmt;
use std::str::FromStr;

/// The hashes of a state after the entry at `index`.
///
/// Equal states can have different hashes, because the fingerprint leaves out the fields that hold their defaults. A default can depend
/// on the release, on the date, and on the order of a hash set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Digest {
    pub(crate) index: u64,
    /// Equal in two releases even if only one of them knows a new field.
    pub(crate) fingerprint: u64,
    /// Leaves nothing out, so it is always equal within one release.
    pub(crate) complete: u64,
    /// The other hashes that an equal state can have elsewhere.
    pub(crate) variants: Vec<u64>,
}

impl Digest {
    /// The digest of a state that has only one hash.
    #[cfg(any(test, feature = "serde"))]
    pub(crate) fn exact(index: u64, hash: u64) -> Self {
        Self {
            index,
            fingerprint: hash,
            complete: hash,
            variants: Vec::new(),
        }
    }

    /// All hashes that an equal state can have, beginning with the fingerprint.
    pub(super) fn hashes(&self) -> impl Iterator<Item = u64> {
        let variants = self.variants.iter().copied();
        [self.fingerprint, self.complete]
            .into_iter()
            .chain(variants)
    }

    /// Whether this is the state of the checkpoint.
    #[cfg(feature = "replicated")]
    pub(crate) fn reaches(&self, checkpoint: Checkpoint) -> bool {
        (self.hashes()).any(|it| it == checkpoint.fingerprint || it == checkpoint.complete)
    }

    pub(crate) fn checkpoint(&self) -> Checkpoint {
        Checkpoint {
            index: self.index,
            fingerprint: self.fingerprint,
            complete: self.complete,
        }
    }
}

/// The stored part of a [`Digest`] that a majority has shared, or that the node had when it stopped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Checkpoint {
    pub(crate) index: u64,
    pub(crate) fingerprint: u64,
    pub(crate) complete: u64,
}

/// Names a checkpoint for an operator: `INDEX-HASH`. The hash that a replay arrives at is not part of the name, because it changes at
/// each start if `apply` reads the clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(
    not(any(test, feature = "replicated")),
    expect(dead_code, reason = "only `Replicated` checks a replay")
)]
pub(crate) struct Mismatch(u64, u64);

impl From<Checkpoint> for Mismatch {
    fn from(checkpoint: Checkpoint) -> Self {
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

/// The result of the current comparison for one member. The leader sends it in the commit index of a question, a field that 0.1.14
/// sets to 0 and ignores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Verdict(pub(super) u64);

impl Default for Verdict {
    fn default() -> Self {
        Self::new(Finding::Pending, 0, false)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// The leader has not judged this member yet. The hash is the leader's own.
    Pending = 1,
    /// The hash is that of a majority.
    Majority = 2,
    /// The states differ, and none has a majority. The hash is the leader's own.
    Split = 3,
}

impl Verdict {
    /// The leader judges nobody, because it runs 0.1.14 or its comparisons are disabled.
    pub(super) const NEVER: Self = Self(0);

    /// A member ignores a verdict against it that names a lower hash, because a leader of 0.2 counts failed digests as votes for 0.
    pub(super) const MIN_HASH: u64 = 0b1000;

    const FINDING: u64 = 0b011;
    const BINDS: u64 = 0b100;
    const HASH: u64 = !0b111;

    /// A verdict `binds` unless new rules are waiting, whose new fields can make equal states look different.
    pub(super) fn new(finding: Finding, hash: u64, binds: bool) -> Self {
        let binds = if binds { Self::BINDS } else { 0 };
        Self(hash & Self::HASH | binds | finding as u64)
    }

    pub(super) fn is(self, finding: Finding) -> bool {
        self.0 & Self::FINDING == finding as u64
    }

    /// The hash of this digest that the verdict names, if any.
    pub(super) fn shared_with(self, digest: &Digest) -> Option<u64> {
        (digest.hashes()).find(|it| self.0 != 0 && (self.0 ^ it) & Self::HASH == 0)
    }
}

/// Whether this node's state is trusted, according to past comparisons.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Standing {
    #[default]
    Trusted,
    /// The state may be wrong. It gets no checkpoint and no snapshot, so that a rollback can rebuild the right one from the log.
    Doubted,
    /// A majority has another state, so this one must also serve nobody.
    Outvoted,
}

/// The checkpoint and the standing, which persist across restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct History {
    pub(crate) checkpoint: Option<Checkpoint>,
    pub(crate) standing: Standing,
}

impl History {
    /// Keeps the later checkpoint.
    pub(super) fn advance(&mut self, checkpoint: Checkpoint) {
        if self
            .checkpoint
            .is_none_or(|it| it.index <= checkpoint.index)
        {
            self.checkpoint = Some(checkpoint);
        }
    }

    /// Takes in a verdict on this node's digest. `awaits_rules`: this release has newer rules than the active ones.
    pub(super) fn judge(&mut self, digest: &Digest, verdict: Verdict, awaits_rules: bool) {
        let (has_majority, binds) = (
            verdict.is(Finding::Majority),
            verdict.0 & Verdict::BINDS != 0,
        );
        if has_majority && verdict.shared_with(digest).is_some() {
            self.standing = Standing::Trusted;
            // The failed digests of release 0.2 would confirm a state that has lost everything.
            if digest.complete != 0 {
                self.advance(digest.checkpoint());
            }
        } else if verdict.0 < Verdict::MIN_HASH {
            // The other members have abstained.
        } else if has_majority && binds && !awaits_rules {
            // This node serves again only when a majority agrees, so its replay needs no check. That lets it take the majority's release.
            (self.standing, self.checkpoint) = (Standing::Outvoted, None);
        } else if (has_majority || verdict.is(Finding::Split)) && (binds || awaits_rules) {
            // Otherwise this node has the older rules, and cannot tell a wrong state from the new fields of its peers.
            self.standing = self.standing.max(Standing::Doubted);
        }
    }
}

#[cfg(test)]
mod tests;
