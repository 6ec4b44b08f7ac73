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

/// Chooses a digest that is faster than [`digest`], and must not leave the process.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Mode {
    /// Tells the same values apart as [`digest`].
    Fast,
    /// Also counts the names of types and fields, and the types of scalars. Only they reveal that an untagged enum has come back as
    /// another variant with the same content.
    Strict,
}

#[cfg_attr(
    not(feature = "codec"),
    expect(dead_code, reason = "only documents use these digests")
)]
impl Mode {
    /// Returns `None` if the value has more than [`MAX_LEVELS`] levels.
    pub(crate) fn digest<T: Serialize + ?Sized>(self, value: &T) -> Option<u64> {
        self.digest_and_forms(value).0
    }

    /// Also returns whether the value may have a human-readable form, which the digest does not cover.
    pub(super) fn digest_and_forms<T: Serialize + ?Sized>(self, value: &T) -> (Option<u64>, bool) {
        OnlyDigest::<false>.run(self, value)
    }
}

struct OnlyDigest<const IS_STABLE: bool>;

impl<const IS_STABLE: bool> OnlyDigest<IS_STABLE> {
    fn run<T: Serialize + ?Sized>(self, mode: Mode, value: &T) -> (Option<u64>, bool) {
        let mut pass = Pass::new(self, mode, MAX_LEVELS);
        let digest = pass.value(value).ok().filter(|_| !pass.is_too_deep);
        (digest, pass.has_two_forms.get())
    }
}

impl<const IS_STABLE: bool> Observer for OnlyDigest<IS_STABLE> {
    const IS_STABLE: bool = IS_STABLE;

    type Open = ();

    fn fail(&mut self, _: Error) -> Result<u64, Error> {
        Ok(0)
    }
}

/// A value that fails to serialize has the digest 0, and so does one that is nested too deeply.
pub(crate) fn digest<T: Serialize + ?Sized>(value: &T) -> u64 {
    OnlyDigest::<true>.run(Mode::Fast, value).0.unwrap_or(0)
}

/// Whether the value has more than [`MAX_LEVELS`] levels.
pub(crate) fn is_too_deep<T: Serialize + ?Sized>(value: &T) -> bool {
    OnlyDigest::<true>.run(Mode::Fast, value).0.is_none()
}

#[inline]
pub(super) fn pair(first: u64, second: u64) -> u64 {
    mix(mix(first) ^ second)
}

/// Like [`pair`] with a quarter of its multiplications, for hashes that do not leave the process. For small numbers it is almost
/// linear, so [`mix`] them before they are added up.
#[inline]
pub(super) fn fast_pair(first: u64, second: u64) -> u64 {
    let (first, second) = (
        first ^ 0x243f_6a88_85a3_08d3,
        second ^ 0x9e37_79b9_7f4a_7c15,
    );
    let product = u128::from(first).wrapping_mul(second.into());
    // Without the last term, a factor of 0 would erase the other one.
    ((product >> 64) as u64 ^ product as u64).wrapping_add(first ^ second)
}

/// A hash that must not leave the process.
#[inline]
pub(super) fn fast_hash(bytes: &[u8]) -> u64 {
    let mut sum = (bytes.len() as u64).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mut rest = bytes;
    while let Some((block, later @ [_, ..])) = rest.split_first_chunk() {
        let block = u128::from_le_bytes(*block);
        (sum, rest) = (fast_pair(sum ^ block as u64, (block >> 64) as u64), later);
    }
    // Two reads that may overlap cover the last 16 bytes without a loop.
    let (first, last) = if let Some((first, last)) = rest.first_chunk().zip(rest.last_chunk()) {
        (u64::from_le_bytes(*first), u64::from_le_bytes(*last))
    } else if let Some((first, last)) = rest.first_chunk().zip(rest.last_chunk()) {
        let word = |bytes: &[u8; 4]| u64::from(u32::from_le_bytes(*bytes));
        (word(first), word(last))
    } else {
        let byte = |it: Option<&u8>| it.map_or(0, |it| u64::from(*it));
        (
            byte(rest.first()) << 8 | byte(rest.get(1)),
            byte(rest.last()),
        )
    };
    fast_pair(sum ^ first, last)
}

#[cfg(test)]
mod tests;
