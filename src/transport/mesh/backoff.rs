//! How long to wait before the next attempt: longer each time, and different on each node.

use std::time::Duration;

use rand::RngExt;

/// Pauses that double from the minimum to the maximum. Each is shortened at random, by up to a half.
#[derive(Clone, Debug)]
pub(super) struct Backoff {
    min: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    /// `min` must not be above `max`.
    pub(super) fn new(min: Duration, max: Duration) -> Self {
        Self {
            min,
            max,
            next: min,
        }
    }

    pub(super) fn max(&self) -> Duration {
        self.max
    }

    /// The pause before the next attempt.
    pub(super) fn pause(&mut self, rng: &mut impl RngExt) -> Duration {
        let pause = self.next;
        self.next = pause.saturating_mul(2).min(self.max);
        pause.mul_f64(rng.random_range(0.5..=1.0))
    }

    /// Reports how long a connection has lasted. If that was shorter than the maximum pause, it counts as another
    /// failure. Without this rule, two nodes with the same id would replace each other's connection without any pause.
    pub(super) fn connection_lasted(&mut self, span: Duration) {
        if span >= self.max {
            self.reset();
        }
    }

    /// The next pause is the minimum again.
    pub(super) fn reset(&mut self) {
        self.next = self.min;
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::Xoshiro256PlusPlus;

    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn pauses_double_up_to_the_maximum_with_jitter() {
        for seed in 0..100 {
            let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
            let mut backoff = Backoff::new(ms(10), ms(70));
            for whole in [10, 20, 40, 70, 70] {
                let pause = backoff.pause(&mut rng);
                assert!(ms(whole) / 2 <= pause && pause <= ms(whole), "{pause:?}");
            }
        }
    }

    #[test]
    fn two_nodes_do_not_retry_in_lockstep() {
        let pauses = |seed| {
            let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
            let mut backoff = Backoff::new(ms(10), ms(1000));
            [(); 8].map(|()| backoff.pause(&mut rng))
        };
        let apart = pauses(1).iter().zip(pauses(2)).all(|(a, b)| *a != b);
        assert!(apart);
        assert_eq!(pauses(1), pauses(1));
    }

    #[test]
    fn only_a_lasting_connection_resets_the_backoff() {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(7);
        let mut backoff = Backoff::new(ms(10), ms(1000));
        for _ in 0..5 {
            backoff.pause(&mut rng);
        }
        backoff.connection_lasted(ms(999));
        assert!(backoff.clone().pause(&mut rng) >= ms(160));
        backoff.connection_lasted(ms(1000));
        assert!(backoff.pause(&mut rng) <= ms(10));
    }

    #[test]
    fn the_longest_pauses_do_not_overflow() {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(7);
        let mut backoff = Backoff::new(Duration::MAX / 4, Duration::MAX / 2);
        for _ in 0..5 {
            backoff.pause(&mut rng);
        }
    }
}
