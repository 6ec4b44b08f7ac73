//! Users' commands and states as bytes, with the checks that they read back unchanged. Nothing here knows of Raft.
#![doc = include_str!("encoding/README.md")]

#[cfg(feature = "codec")]
mod compare;
#[cfg(feature = "serde")]
pub(crate) mod digest;
#[cfg(feature = "codec")]
pub(crate) mod document;
#[cfg(feature = "serde")]
mod pass;
#[cfg(feature = "codec")]
mod shape;
#[cfg(feature = "codec")]
pub(crate) mod snapshot;
#[cfg(feature = "codec")]
mod trace;

/// The mixer of `SplitMix64`. Ids and digests depend on it, so it must never change.
#[inline]
pub(crate) fn mix(number: u64) -> u64 {
    let mut mixed = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
