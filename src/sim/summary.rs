//! Counts of what happened in runs.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// Statistics about one or more runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Summary {
    /// The number of random runs.
    pub seeds: u64,
    /// The number of events: messages that arrived, timers that fired and writes that completed.
    pub steps: u64,
    /// The number of messages that were sent.
    pub messages: u64,
    /// The number of messages that were lost.
    pub lost: u64,
    /// The number of faults and inputs, by kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// The number of leaders that were elected.
    pub elections: u64,
    /// The number of runs that lost too many disks to ever have a leader again.
    pub stranded: u64,
    /// The virtual time that passed.
    pub time: Duration,
    /// The longest time from the last fault of a run until the cluster had settled.
    pub longest_healing: Duration,
    /// A hash of all events. Two runs with the same [digest](super::Cluster::digest) were identical.
    pub digest: u64,
}

impl Summary {
    /// Adds the counts of other runs.
    pub fn add(&mut self, other: &Self) {
        self.seeds += other.seeds;
        self.steps += other.steps;
        self.messages += other.messages;
        self.lost += other.lost;
        self.elections += other.elections;
        self.stranded += other.stranded;
        self.time += other.time;
        self.longest_healing = self.longest_healing.max(other.longest_healing);
        self.digest = self.digest.wrapping_add(other.digest);
        for (kind, count) in &other.faults {
            *self.faults.entry(kind).or_default() += count;
        }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let faults: u64 = self.faults.values().sum();
        write!(
            f,
            "seeds={} steps={} messages={} lost={} faults={faults} (",
            self.seeds, self.steps, self.messages, self.lost
        )?;
        for (at, (kind, count)) in self.faults.iter().enumerate() {
            let gap = if at == 0 { "" } else { " " };
            write!(f, "{gap}{kind}={count}")?;
        }
        let hours = self.time.as_secs_f64() / 3_600.0;
        write!(
            f,
            ") elections={} stranded={} virtual_hours={hours:.2} longest_healing_ms={}",
            self.elections,
            self.stranded,
            self.longest_healing.as_millis()
        )
    }
}
