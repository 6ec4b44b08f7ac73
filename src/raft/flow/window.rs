//! How many bytes may be on their way to one peer: as many as delay a heartbeat by a small share of the lease.
//!
//! The signal is the time that a receipt takes, as in TCP Vegas and LEDBAT (RFC 6817). It includes the data for other peers on the same
//! uplink, and every buffer that this node cannot see.

use std::time::{Duration, Instant};

/// The window of a link whose speed is unknown. For four followers, that takes 0.1 s at 20 Mbit/s.
const INITIAL: u64 = 64 << 10;

/// No window is smaller, so that a sender always makes progress.
const MIN: u64 = 16 << 10;

/// The shortest part, except for the last one of a message.
pub(super) const MIN_PART: u64 = MIN / 2;

/// The most data in one message, unless the transport is known. It fits into the 64 KiB that the guide's transports allow, even as JSON with four characters per byte.
pub(super) const MAX_PART: u64 = 16_000;

/// Bulk data may add this share of the lease to a round trip. The election extends the lease if a round trip takes about half of it.
const SHARE: u32 = 8;

/// Each window gets this much more than the delay allows. That favors the small ones, so the windows on one uplink become equal, and no
/// follower falls behind while the others keep the link busy.
const BONUS: u64 = 8 << 10;

/// If a node has moved no more than this during a round trip, its own data does not explain the delay.
const QUIET: u64 = 128 << 10;

/// A window that was not needed for this long shrinks, because the link may have become slower or busier.
const PERIOD: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub(super) struct Window {
    bytes: u64,
    max_part: u64,
    /// The round trip of an empty link.
    base: Duration,
    /// The most bytes in flight during this period.
    peak: u64,
    period_end: Instant,
}

/// What one receipt shows.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) rtt: Duration,
    /// The bytes that were in flight when the part or the mark was sent, including its own.
    pub(super) in_flight: u64,
    /// The bytes that no earlier receipt has covered.
    pub(super) covered: u64,
    /// The bytes that this node has exchanged with all peers during the round trip.
    pub(super) traffic: u64,
    /// Messages are waiting for room.
    pub(super) is_limited: bool,
    /// It was sent before the window last shrank for a loss.
    pub(super) is_recovering: bool,
}

impl Window {
    pub(super) fn new(now: Instant, max_part: u64) -> Self {
        Self {
            bytes: INITIAL,
            max_part,
            base: Duration::MAX,
            peak: 0,
            period_end: now + PERIOD,
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The length of a part, and the most bytes between two marks. Several of them fit into the window, so the link never runs dry.
    pub(super) fn step(&self) -> u64 {
        (self.bytes / 4).clamp(MIN_PART, self.max_part)
    }

    /// The longest message that need not be cut, if the window has this much room.
    pub(super) fn max_whole(&self, room: u64) -> u64 {
        room.clamp(MIN_PART, self.max_part)
    }

    pub(super) fn learn(&mut self, sample: Sample, lease: Duration) {
        // The base must be able to rise, or a longer route would keep the window small for good. The rules for that are strict,
        // because senders that took each other's backlog for the base would keep raising the delay.
        let is_idle = !sample.is_limited && sample.traffic <= 2 * MIN;
        let has_collapsed = self.bytes <= 3 * MIN
            && sample.traffic <= QUIET
            && sample.rtt > self.base.saturating_add(lease / SHARE);
        if sample.rtt < self.base || is_idle || has_collapsed {
            self.base = sample.rtt;
        }
        self.peak = self.peak.max(sample.in_flight);
        let target = self.base.saturating_add(lease / SHARE);
        let fits = u128::from(sample.in_flight) * target.as_nanos() / sample.rtt.as_nanos().max(1);
        let fits = u64::try_from(fits).map_or(u64::MAX, |it| it.saturating_add(BONUS));
        if sample.rtt > target && fits < self.bytes {
            self.bytes = MIN.max(fits);
        } else if sample.is_limited && !sample.is_recovering {
            // At most doubles per round trip, because a shaper lets a short burst pass at any speed.
            self.bytes = fits.clamp(self.bytes, self.bytes + sample.covered);
        }
    }

    /// Returns the previous size. A transport without flow control of its own, such as UDP, drops what does not fit, including heartbeats.
    pub(super) fn halve(&mut self) -> u64 {
        let half = MIN.max(self.bytes / 2);
        std::mem::replace(&mut self.bytes, half)
    }

    pub(super) fn restore(&mut self, bytes: u64) {
        self.bytes = self.bytes.max(bytes);
    }

    pub(super) fn shrink_if_unused(&mut self, now: Instant) {
        if now >= self.period_end {
            let needed = std::mem::take(&mut self.peak).saturating_mul(2);
            self.bytes = self.bytes.min(needed.max(INITIAL));
            self.period_end = now + PERIOD;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_millis(500);

    /// Keeps the window full for some round trips of a link that `flows` such windows share. Returns the milliseconds of the last one.
    fn settle(window: &mut Window, base_millis: u64, bytes_per_milli: u64, flows: u64) -> u64 {
        let mut millis = 0;
        for _ in 0..40 {
            let (bytes, traffic) = (window.bytes(), window.bytes() * flows);
            millis = base_millis.max(traffic / bytes_per_milli);
            let sample = Sample {
                rtt: Duration::from_millis(millis),
                in_flight: bytes,
                covered: bytes,
                traffic,
                is_limited: true,
                is_recovering: false,
            };
            window.learn(sample, LEASE);
        }
        millis
    }

    fn measured(now: Instant, base_millis: u64) -> Window {
        let base = Duration::from_millis(base_millis);
        Window {
            base,
            ..Window::new(now, MAX_PART)
        }
    }

    #[test]
    fn the_window_fills_any_link_and_adds_about_an_eighth_of_the_lease() {
        for (base, speed, flows) in [
            (1, 2_500, 2),
            (1, 2_500, 4),
            (80, 125_000, 2),
            (300, 2_500, 4),
        ] {
            let millis = settle(&mut measured(Instant::now(), base), base, speed, flows);
            assert!((55..=85).contains(&(millis - base)), "{base}: {millis}");
        }
    }

    #[test]
    fn the_window_follows_a_link_that_gets_slower_or_longer() {
        let mut window = measured(Instant::now(), 1);
        settle(&mut window, 1, 125_000, 2);
        assert!(settle(&mut window, 1, 2_500, 2) <= 75);
        settle(&mut window, 150, 125_000, 2);
        assert!(window.bytes() >= 150 * 125_000 / 2, "{window:?}");
    }

    #[test]
    fn the_window_recovers_if_the_route_gets_only_a_little_longer() {
        let mut window = measured(Instant::now(), 20);
        settle(&mut window, 120, 125_000, 2);
        assert!(window.bytes() >= 120 * 125_000 / 2, "{window:?}");
    }

    #[test]
    fn a_window_shrinks_only_while_it_is_unused() {
        let now = Instant::now();
        let mut window = measured(now, 1);
        settle(&mut window, 1, 125_000, 2);
        let learned = window.bytes();
        window.shrink_if_unused(now + PERIOD);
        assert_eq!(window.bytes(), learned);
        window.shrink_if_unused(now + PERIOD * 2);
        assert_eq!(window.bytes(), INITIAL);
    }
}
