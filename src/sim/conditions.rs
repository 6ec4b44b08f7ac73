//! How well the network and the disks work.

use std::time::Duration;

use super::rng::{Rng, nanos};
use super::timing::Timing;

/// The quality of the network and the disks: message delay and loss, and the duration of disk writes.
///
/// ```
/// use std::time::Duration;
/// use streamraft::sim::Conditions;
///
/// let bad = Conditions::good().loss(100).delay(Duration::ZERO, Duration::from_millis(80));
/// assert_eq!(bad.loss, 100); // per thousand
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Conditions {
    /// The minimum and maximum delay of a message. Messages with different delays can be reordered.
    pub delay: (Duration, Duration),
    /// The number of messages per thousand that are lost.
    pub loss: u16,
    /// The number of messages per thousand that arrive twice.
    pub duplication: u16,
    /// The number of messages per thousand that arrive late, after messages that were sent later.
    pub late: u16,
    /// The longest additional delay of a late message.
    pub lateness: Duration,
    /// The bandwidth of each link in bytes per second and direction, or `None` for no limit. Only messages with a
    /// [size](super::Protocol::size) queue behind each other.
    pub bandwidth: Option<u64>,
    /// The shortest and the longest duration of a disk write.
    pub disk: (Duration, Duration),
    /// Whether the other nodes get proof that the process of a [crashed](super::Cluster::crash) node has exited.
    pub no_proxies: bool,
}

impl Conditions {
    /// Returns lossless conditions in which messages take 1 to 5 ms and disk writes are instantaneous.
    #[must_use]
    pub const fn good() -> Self {
        Self {
            delay: (Duration::from_millis(1), Duration::from_millis(5)),
            loss: 0,
            duplication: 0,
            late: 0,
            lateness: Duration::ZERO,
            bandwidth: None,
            disk: (Duration::ZERO, Duration::ZERO),
            no_proxies: false,
        }
    }

    /// Sets the shortest and the longest delay of a message.
    #[must_use]
    pub const fn delay(mut self, least: Duration, most: Duration) -> Self {
        self.delay = (least, most);
        self
    }

    /// Sets how many messages per thousand are lost.
    #[must_use]
    pub const fn loss(mut self, per_mille: u16) -> Self {
        self.loss = per_mille;
        self
    }

    /// Sets how many messages per thousand arrive twice.
    #[must_use]
    pub const fn duplication(mut self, per_mille: u16) -> Self {
        self.duplication = per_mille;
        self
    }

    /// Sets how many messages per thousand arrive late, and their maximum additional delay.
    #[must_use]
    pub const fn late(mut self, per_mille: u16, lateness: Duration) -> Self {
        self.late = per_mille;
        self.lateness = lateness;
        self
    }

    /// Sets how many bytes a link carries per second in each direction.
    #[must_use]
    pub const fn bandwidth(mut self, bytes_per_second: u64) -> Self {
        self.bandwidth = Some(bytes_per_second);
        self
    }

    /// Sets the shortest and the longest duration of a disk write.
    #[must_use]
    pub const fn disk(mut self, least: Duration, most: Duration) -> Self {
        self.disk = (least, most);
        self
    }

    /// Gives the other nodes proof that the process of a crashed node has exited, like the `no_proxies` setting of a
    /// `Mesh`, so that they can elect a new leader immediately.
    #[must_use]
    pub const fn no_proxies(mut self) -> Self {
        self.no_proxies = true;
        self
    }

    /// Whether no message is lost or late, and network and disks are fast compared to the heartbeat interval.
    ///
    /// Links with little bandwidth count as stable too, because election messages do not wait behind others.
    pub(super) fn is_calm(&self, timing: &Timing) -> bool {
        let fast = timing.heartbeat_interval / 4;
        self.loss == 0 && self.late == 0 && self.delay.1 <= fast && self.disk.1 <= fast
    }

    /// How long a link takes to carry this many bytes.
    pub(super) fn transfer_time(&self, bytes: usize) -> u64 {
        let Some(bandwidth) = self.bandwidth else {
            return 0;
        };
        let nanos = bytes as u128 * 1_000_000_000 / u128::from(bandwidth.max(1));
        u64::try_from(nanos).unwrap_or(u64::MAX)
    }

    /// The longest time that a message can take, if it does not wait for others.
    pub(super) fn longest_delay(&self) -> Duration {
        if self.late > 0 {
            self.delay.1 + self.lateness
        } else {
            self.delay.1
        }
    }

    /// The delays of a message and of its duplicate. A lost message has neither.
    pub(super) fn delays(&self, rng: &mut Rng) -> [Option<u64>; 2] {
        if rng.chance(self.loss) {
            return [None, None];
        }
        let first = self.draw_delay(rng);
        // A network that delivers messages late may also repeat them long after that.
        let second = rng
            .chance(self.duplication)
            .then(|| self.draw_delay(rng) * if rng.chance(self.late) { 20 } else { 1 });
        [Some(first), second]
    }

    fn draw_delay(&self, rng: &mut Rng) -> u64 {
        let delay = rng.nanos_between(nanos(self.delay.0), nanos(self.delay.1));
        if rng.chance(self.late) {
            delay + rng.nanos_between(0, nanos(self.lateness))
        } else {
            delay
        }
    }

    /// Random conditions. Most of them still let a cluster elect a leader.
    pub(super) fn random(rng: &mut Rng, timing: &Timing) -> Self {
        let unit = timing.heartbeat_interval;
        let some = |rng: &mut Rng, of: &[u16]| rng.pick(of).copied().unwrap_or_default();
        let percent = some(rng, &[0, 2, 12, 12, 50, 200]);
        let most = unit * u32::from(percent) / 100;
        let lateness = timing.election_timeout * u32::from(some(rng, &[1, 2, 4]));
        let disk = unit * u32::from(some(rng, &[0, 0, 0, 10, 50])) / 100;
        let bandwidths = [None, None, Some(3_000), Some(30_000)];
        let bandwidth = rng.pick(&bandwidths).copied().flatten();
        Self {
            bandwidth,
            no_proxies: rng.chance(300),
            ..Self::good()
        }
        .delay(Duration::ZERO, most)
        .loss(some(rng, &[0, 0, 0, 50, 200, 400]))
        .duplication(some(rng, &[0, 0, 100, 300]))
        .late(some(rng, &[0, 0, 20, 100, 300]), lateness)
        .disk(Duration::ZERO, disk)
    }
}

impl std::fmt::Display for Conditions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self {
            delay,
            loss,
            duplication,
            late,
            lateness,
            bandwidth,
            disk,
            no_proxies,
        } = self;
        let percent = |per_mille: &u16| f64::from(*per_mille) / 10.0;
        write!(
            f,
            "delay {:?} to {:?}, loss {}%, duplication {}%, late {}% by {lateness:?}, disk {:?} to {:?}",
            delay.0,
            delay.1,
            percent(loss),
            percent(duplication),
            percent(late),
            disk.0,
            disk.1
        )?;
        if let Some(bytes) = bandwidth {
            write!(f, ", {bytes} bytes per second")?;
        }
        if *no_proxies {
            f.write_str(", no proxies")?;
        }
        Ok(())
    }
}
