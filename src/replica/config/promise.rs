//! The setting for a longer or shorter lease.

use std::time::Duration;

use serde::Deserializer;

use super::{ReplicaConfig, ReplicaError, invalid_setting, parse};
use crate::config::Config;

/// Heartbeats are a fifth of the promise apart, and timers are not much finer.
const SHORTEST: Duration = Duration::from_millis(100);

/// The limit with a list of peers.
const LONGEST: Duration = Duration::from_secs(60);

impl ReplicaConfig {
    /// How long the other replicas wait for a silent leader. Default 500 ms. It gets
    /// [longer by itself](crate::guide::failover) on a busy machine or a slow network.
    ///
    /// With a longer promise, the job survives even the first pause of up to about 80 % of it. **The price:** after each crash of the
    /// leader, nobody works for that long. A planned handover takes no longer. The leader's value counts, so a rolling update can change it.
    ///
    /// | replicas with | from 100 ms to |
    /// |---|---|
    /// | a register | 15 s, which is half of the lifetime of its record |
    /// | a `file:` register, or shares | 1 s |
    /// | a list of peers | 60 s |
    ///
    /// With a list, this is the [`lease_duration`](Config::lease_duration). A promise above 1 s is also the
    /// [`election_timeout`](Config::election_timeout), so a leader that is cut off, or whose disk hangs, steps down as late.
    /// After a restart of all replicas, nobody leads for that long either.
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
                    "{promise:?}: with {with}, choose {SHORTEST:?} to {longest:?}, or remove the setting"
                );
                Err(invalid_setting(self.name("promise"), problem))
            }
            promise => Ok(promise.map(|it| Duration::from_millis(it.as_millis() as u64))),
        }
    }

    pub(super) fn add_promise(&self, config: Config) -> Result<Config, ReplicaError> {
        let Some(promise) = self.promise_up_to(LONGEST, "a list of peers")? else {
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

/// Reads the setting from a file.
pub(super) fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    #[derive(serde::Deserialize)]
    struct Typed(#[serde(deserialize_with = "parse::read_duration")] Duration);
    let promise: Option<Typed> = serde::Deserialize::deserialize(from)?;
    Ok(promise.map(|Typed(promise)| promise))
}
