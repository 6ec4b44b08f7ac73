//! Digests of any serializable value. All releases must compute the same [`digest`], because it compares replicas.
//!
//! Equal hash maps and hash sets serialize in different orders, and serde does not tell a set from a list. So the digests of the elements
//! of a collection are added up. Names of types and fields do not count, as in a snapshot, except in the [strict](Mode::Strict) mode.

use serde::Serialize;
use serde::de::value::Error;

use super::mix;
use super::pass::{Observer, Pass};

/// How many values can be nested, counting each `Some` and each newtype. Serde recurses, so a deeper value could overflow the stack.
pub(crate) const MAX_LEVELS: usize = 1_024;

#[derive(Clone, Copy, Debug, PartialEq)]
#[cfg_attr(
    not(feature = "codec"),
    expect(dead_code, reason = "only documents use the other modes")
)]
pub(crate) enum Mode {
    /// The mode of [`digest`]. The results of the other modes must not leave the process.
    Stable,
    /// Tells the same values apart as [`digest`], but is faster for short strings.
    Fast,
    /// Also counts the names of types and fields, and the types of scalars. Only they reveal that an untagged enum has come back as
    /// another variant with the same content.
    Strict,
}

impl Mode {
    /// Returns `None` if the value has more than [`MAX_LEVELS`] levels.
    pub(crate) fn digest<T: Serialize + ?Sized>(self, value: &T) -> Option<u64> {
        self.digest_and_forms(value).0
    }

    /// Also returns whether the value may have a human-readable form, which the digest does not cover.
    pub(super) fn digest_and_forms<T: Serialize + ?Sized>(self, value: &T) -> (Option<u64>, bool) {
        let mut pass = Pass::new(OnlyDigest, self, MAX_LEVELS);
        let digest = pass.value(value).ok().filter(|_| !pass.is_too_deep);
        (digest, pass.has_two_forms.get())
    }

    #[inline]
    pub(super) fn hash(self, bytes: &[u8]) -> u64 {
        // `crc32fast` is slow for a short input, which it reads byte by byte.
        if self == Self::Stable || bytes.len() >= 256 {
            return pair(bytes.len() as u64, crc32fast::hash(bytes).into());
        }
        fast_hash(bytes)
    }

    /// Adds the name of a type or a field to a digest, in the strict mode.
    #[inline]
    pub(super) fn named(self, name: &str, digest: u64) -> u64 {
        match self {
            Self::Strict => digest.wrapping_add(fast_hash(name.as_bytes())),
            Self::Stable | Self::Fast => digest,
        }
    }
}

struct OnlyDigest;

impl Observer for OnlyDigest {
    fn fail(&mut self, _: Error) -> Result<u64, Error> {
        Ok(0)
    }
}

/// A value that fails to serialize has the digest 0, and so does one that is nested too deeply.
pub(crate) fn digest<T: Serialize + ?Sized>(value: &T) -> u64 {
    Mode::Stable.digest(value).unwrap_or_default()
}

/// Whether the value has more than [`MAX_LEVELS`] levels.
pub(crate) fn is_too_deep<T: Serialize + ?Sized>(value: &T) -> bool {
    Mode::Stable.digest(value).is_none()
}

#[inline]
pub(super) fn pair(first: u64, second: u64) -> u64 {
    mix(mix(first) ^ second)
}

/// A hash that must not leave the process.
#[inline]
pub(super) fn fast_hash(bytes: &[u8]) -> u64 {
    let last = match bytes.last_chunk() {
        Some(last) => u64::from_le_bytes(*last),
        None => (bytes.iter()).fold(0, |word, byte| word << 8 | u64::from(*byte)),
    };
    let add = |sum, word: &[u8; 8]| mix(sum ^ u64::from_le_bytes(*word));
    let len = (bytes.len() as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mix(bytes.as_chunks().0.iter().fold(len, add) ^ last)
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::digest;

    #[test]
    fn small_differences_change_the_digest() {
        let map = |a, b| digest(&HashMap::from([("a", a), ("b", b)]));
        assert_ne!(map(1, 2), map(2, 1));
        assert_ne!(digest(&(1, 2)), digest(&(2, 1)));
        assert_ne!(digest(&vec![1, 4]), digest(&vec![2, 3]));
        assert_ne!(digest(&vec![0]), digest(&vec![0, 0]));
        assert_ne!(digest(&Some(0)), digest(&None::<u8>));
        assert_ne!(digest("ab"), digest("ba"));
    }

    #[test]
    fn the_digest_is_that_of_earlier_releases() {
        let value = (
            HashMap::from([("a", vec![Some(-1), None])]),
            0.5,
            Ok::<_, ()>(7_u128),
        );
        assert_eq!(digest(&value), 0xa3aa_61f8_363d_7b70);
    }
}
