//! [`Digest`]: the hashes of a state, by which nodes and releases compare it.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Fields;

/// The hashes of a state after the entry at `index`.
///
/// A *thorough* digest knows which fields hold their defaults. That costs a decode of the state per field, so a node makes one only
/// after the complete hashes have differed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Digest {
    pub index: u64,
    /// Equal for equal states of one release.
    pub complete: u64,
    /// Of a thorough digest: the hash without the fields that hold their defaults. It decides if one of two digests has no `fields`.
    pub fingerprint: Option<u64>,
    pub fields: Fields,
    /// Identifies the program that has made the digest, or 0.
    #[serde(skip)]
    pub executable: u64,
}

impl Digest {
    /// The digest of a state that has only one hash.
    pub fn exact(index: u64, hash: u64) -> Self {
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
    pub fn agrees_with(&self, other: &Self) -> bool {
        if self.fields.is_empty() || other.fields.is_empty() {
            return self.hashes().any(|own| other.hashes().any(|it| it == own));
        }
        self.complete == other.complete || self.fields.explain_difference(&other.fields)
    }
}

/// A [`Digest`] that a majority has shared, or that the node had when it stopped.
pub type Checkpoint = Arc<Digest>;

/// Names a checkpoint or a snapshot for an operator: `INDEX-HASH`. The hash that a replay arrives at is not part of the name, because it changes at
/// each start if `apply` reads the clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mismatch(pub u64, pub u64);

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
