//! The setting for a longer or shorter lease.

use std::time::Duration;

use serde::Deserializer;

use super::{ReplicaConfig, ReplicaError, invalid_setting, parse};
use crate::config::Config;
use crate::register_election::Settings;

/// Heartbeats are a fifth of the promise apart, and timers are not much finer.
const SHORTEST: Duration = Duration::from_millis(100);

/// The limit with a list of peers.
const LONGEST: Duration = Duration::from_secs(60);

impl ReplicaConfig {
    /// Sets how long the other replicas wait for an unresponsive leader before they take over. Defaults to 500 ms. The
    /// wait is [extended automatically](crate::Config#overloaded-hosts-and-slow-networks) on an overloaded host or a slow network.
    ///
    /// With a longer promise, the job survives a stall of up to about 80% of the promise, even before any automatic
    /// extension.
    ///
    /// **The trade-off:** after each leader crash, the job is down for the length of the promise. The leader's value
    /// applies to all replicas, so you can change it with a rolling update. A new leader inherits the current
    /// promise, so a lower value takes effect gradually.
    ///
    /// | configuration | allowed range |
    /// |---|---|
    /// | a register | 100 ms to 15 s, or to half the lifetime if that is less |
    /// | a `file:` register, or shares | 100 ms to 1 s |
    /// | a static peer list | 100 ms to 60 s |
    ///
    /// With a static peer list, the promise is the [`lease_duration`](Config::lease_duration). A promise above 1 s also
    /// becomes the [`election_timeout`](Config::election_timeout), so a leader that is partitioned or whose disk hangs
    /// takes that long to step down. After all replicas restart, there is also no leader for that long.
    ///
    /// # Limits of the automatic extension
    ///
    /// - **With a register**, the promise grows to at most 16 times this setting, and never beyond 8 s, or 1 s with a
    ///   `file:` register. A setting above that limit stays as it is. An extended promise is halved after each period
    ///   without delays. That period is 60 times this setting, but at most 30 s.
    /// - **With a static peer list**, it grows to at most 8 s, or stays at this setting if that is higher.
    /// - **With [shares](crate::Shares)**, it is normally capped at 1 s, because work on all shares stops if there is no
    ///   leader for more than a second. The limit for a register applies instead once the leader has stalled for more
    ///   than 1 s, or has lost its lease at that cap.
    ///
    /// An extended promise normally does not delay a planned handover. The exception is a leader that still owns
    /// shares, because they drain slowly or because only its leader-only job is failing. The extension also lengthened
    /// the leases on those shares, so the handover waits up to 6 s for it to expire.
    pub fn promise(mut self, promise: Duration) -> Self {
        self.promise = Some(promise);
        self
    }

    /// The promise in whole milliseconds, if it is set. `with` names what limits it to `longest`.
    pub(crate) fn promise_up_to(
        &self,
        longest: Duration,
        with: &str,
    ) -> Result<Option<Duration>, ReplicaError> {
        match self.promise {
            Some(promise) if !(SHORTEST..=longest).contains(&promise) => {
                let problem = format!(
                    "{promise:?} is out of range: with {with}, choose {SHORTEST:?} to {longest:?}, or remove the \
                     setting"
                );
                Err(invalid_setting(self.name("promise"), problem))
            }
            promise => Ok(promise.map(|it| Duration::from_millis(it.as_millis() as u64))),
        }
    }

    pub(super) fn add_promise(&self, config: Config) -> Result<Config, ReplicaError> {
        let Some(promise) = self.promise_up_to(LONGEST, "a static peer list")? else {
            return Ok(config);
        };
        let heartbeat = config.get_heartbeat_interval().min(promise / 5);
        let election = config.get_election_timeout().max(promise);
        let random = config.get_random_timeout();
        let longest = config.get_max_lease_duration();
        Ok(config
            .max_lease_duration(longest)
            .lease_duration(promise)
            .heartbeat_interval(heartbeat)
            .election_timeout(election)
            .random_timeout(random))
    }
}

/// How long the register may take to remove a crashed standby before the leader's lease expires.
///
/// The lease ends at 90% of the promise. The leader begins the write once the standby has missed three heartbeats and half of the promise.
pub(crate) fn removal_budget(promise: Duration) -> Duration {
    let heartbeat = promise.min(Settings::default().promise) / 5;
    let detection = (heartbeat * 3).max(promise / 2) + heartbeat / 4;
    (promise * 9 / 10).saturating_sub(detection)
}

/// The shortest round promise, up to `longest`, that leaves time for a write with this latency and a quarter more.
pub(crate) fn promise_for_latency(latency: Duration, longest: Duration) -> Option<Duration> {
    let seconds = (1..=longest.as_secs()).map(Duration::from_secs);
    let mut promises = std::iter::once(Settings::default().promise).chain(seconds);
    promises.find(|it| removal_budget(*it) >= latency * 5 / 4)
}

/// Reads the setting from a file.
pub(super) fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    #[derive(serde::Deserialize)]
    struct Typed(#[serde(deserialize_with = "parse::read_duration")] Duration);
    let promise: Option<Typed> = serde::Deserialize::deserialize(from)?;
    Ok(promise.map(|Typed(promise)| promise))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slower_register_needs_a_longer_promise() {
        let ms = Duration::from_millis;
        for (latency, longest, promise) in [
            (100, 15_000, Some(500)),
            (101, 15_000, Some(1_000)),
            (300, 1_000, Some(1_000)),
            (301, 15_000, Some(2_000)),
            (301, 1_000, None),
            (5_000, 15_000, None),
        ] {
            let found = promise_for_latency(ms(latency), ms(longest));
            assert_eq!(found, promise.map(ms), "{latency} ms");
        }
    }
}
