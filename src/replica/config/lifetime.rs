//! The setting for how long the job outlasts its register.

use std::time::Duration;

use super::{ReplicaConfig, ReplicaError, invalid_setting};

/// The leader needs time for a write and a retry within its lease.
const MIN_LIFETIME: Duration = Duration::from_secs(5);
const MAX_LIFETIME: Duration = Duration::from_secs(3_600);

impl ReplicaConfig {
    /// Sets how long the leader's record in the register stays valid without being renewed, from 5 s to 1 hour.
    /// Defaults to 30 s, or to 2 s with a `file:` register.
    ///
    /// During an outage of the register, the job and all shares keep running for 90% of the lifetime, minus up to 10
    /// s. With a lifetime of 5 minutes, that is over 4 minutes. Failover after a leader crash still takes half a
    /// second, because the standbys monitor the leader directly.
    ///
    /// **The trade-off:** there is no leader for a full lifetime on the first start, unless the register was
    /// initialized with an empty value, and after the leader has died together with all its standbys. If the replicas
    /// cannot reach each other, every failover after a crash takes a full lifetime, so choose a short one in that case.
    ///
    /// [The guide](crate::guide::deploy#when-the-register-is-down) covers outages, and changing the lifetime of a running service.
    pub fn lifetime(mut self, lifetime: Duration) -> Self {
        self.lifetime = Some(lifetime);
        self
    }

    pub(crate) fn checked_lifetime(&self) -> Result<Option<Duration>, ReplicaError> {
        match self.lifetime {
            Some(lifetime) if !(MIN_LIFETIME..=MAX_LIFETIME).contains(&lifetime) => {
                let problem =
                    format!("{lifetime:?} is out of range: choose 5s to 1h, or remove the setting");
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
