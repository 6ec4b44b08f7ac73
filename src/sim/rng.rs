//! The randomness of a run. All of it comes from the seed.

use std::hash::Hasher;
use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

/// A random number generator that returns the same numbers for the same seed.
#[derive(Clone, Debug)]
pub struct Rng(Xoshiro256PlusPlus);

/// The purpose of a random number. Each purpose has its own sequence, so a draw for one does not affect the others.
///
/// That is why a run from which the shrinker removed a fault stays similar to the original run.
#[derive(Clone, Copy, Debug)]
pub(super) enum Purpose {
    Faults = 1,
    LastInput = 2,
    Clocks = 3,
    Start = 4,
    Crash = 5,
    Message = 6,
    Write = 7,
    #[cfg(feature = "raft")]
    Log = 8,
    #[cfg(feature = "raft")]
    LogLimits = 9,
    #[cfg(feature = "raft")]
    LogClients = 10,
    SlowHost = 11,
}

impl Rng {
    /// Creates a generator from a seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(Xoshiro256PlusPlus::seed_from_u64(seed))
    }

    /// The generator for one purpose of a run. `key` tells apart several generators with the same purpose.
    pub(super) fn of(seed: u64, purpose: Purpose, key: [u64; 2]) -> Self {
        let parts = [purpose as u64, key[0], key[1]];
        Self::new(parts.into_iter().fold(seed, mix))
    }

    /// Returns a number in the range `0..=most`.
    pub fn up_to(&mut self, most: u64) -> u64 {
        self.0.random_range(0..=most)
    }

    /// Returns a number in the range `0..end`, or 0 if `end` is 0.
    pub fn below(&mut self, end: usize) -> usize {
        if end < 2 {
            0
        } else {
            self.0.random_range(0..end)
        }
    }

    /// Returns `true` with a probability of `per_mille` in a thousand.
    pub fn chance(&mut self, per_mille: u16) -> bool {
        per_mille > 0 && self.0.random_range(0..1_000) < per_mille
    }

    /// Returns a random element, or `None` if the slice is empty.
    pub fn pick<'a, T>(&mut self, of: &'a [T]) -> Option<&'a T> {
        of.get(self.below(of.len()))
    }

    pub(super) fn nanos_between(&mut self, least: u64, most: u64) -> u64 {
        if least >= most {
            least
        } else {
            self.0.random_range(least..=most)
        }
    }
}

/// Mixes a number into a hash.
const fn mix(hash: u64, part: u64) -> u64 {
    (hash ^ part)
        .wrapping_mul(0x9e37_79b9_7f4a_7c15)
        .rotate_left(29)
}

/// A hash of everything that happens. The standard library's hasher is slow without optimization, and most tests are compiled
/// that way.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Digest(u64);

impl Hasher for Digest {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_u64(&mut self, part: u64) {
        // Inverted, so that leading zeros count too.
        self.0 = mix(!self.0, part);
    }

    fn write_usize(&mut self, part: usize) {
        self.write_u64(part as u64);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// A duration in nanoseconds, or the greatest number if it does not fit.
pub(super) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
