//! The setting for how long the job outlasts its register.

use std::time::Duration;

use super::{ReplicaConfig, ReplicaError, invalid_setting};

/// The leader needs time for a write and a retry within its lease.
const MIN_LIFETIME: Duration = Duration::from_secs(5);
const MAX_LIFETIME: Duration = Duration::from_secs(3_600);

impl ReplicaConfig {
    /// How long the leader's record in the register counts without a renewal, from 5 s to an hour. Default 30 s, or 2 s with `file:`.
    ///
    /// The job and all shares outlast an outage of the register for 90 % of the lifetime, less up to 10 s. With 5 minutes, that is over
    /// 4 minutes. A crash of the leader still costs half a second, because its standbys watch it directly.
    ///
    /// **The price:** nobody leads for a whole lifetime at a first start without an empty value, and after the leader has died together with all its
    /// standbys. If the replicas cannot reach each other, every crash costs a lifetime, so choose a short one there.
    ///
    /// [The guide](crate::guide::registers#when-the-register-is-down) covers outages, and changing the lifetime of a running service.
    pub fn lifetime(mut self, lifetime: Duration) -> Self {
        self.lifetime = Some(lifetime);
        self
    }

    pub(crate) fn checked_lifetime(&self) -> Result<Option<Duration>, ReplicaError> {
        match self.lifetime {
            Some(lifetime) if !(MIN_LIFETIME..=MAX_LIFETIME).contains(&lifetime) => {
                let problem = format!("{lifetime:?}: choose 5s to 1h, or remove the setting");
                Err(invalid_setting(self.name("lifetime"), problem))
            }
            lifetime => Ok(lifetime),
        }
    }

    pub(super) fn refuse_lifetime(&self) -> Result<(), ReplicaError> {
        self.lifetime.map_or(Ok(()), |lifetime| {
            let problem = format!(
                "{lifetime:?}: only replicas with a register have a lifetime: remove the setting"
            );
            Err(invalid_setting(self.name("lifetime"), problem))
        })
    }
}
