//! What a seed does: the cluster, its past, and the probe.

use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use support::store::Fault;

use super::ledger::IDLE_TIMEOUT;
use super::{HOUR, SECOND};

const LONGEST_PAST: Duration = Duration::from_secs(2 * HOUR.as_secs());

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Layout {
    TinyRaft,
    /// Two nodes, and a third one that never leads.
    TieBreaker,
    Witness,
    Raft,
    RaftWithTieBreaker,
    Groups,
    Register,
    /// A register, with shares beside the leader's job.
    Shares,
}

impl Layout {
    pub(super) const ALL: [Self; 8] = [
        Self::TinyRaft,
        Self::TieBreaker,
        Self::Witness,
        Self::Raft,
        Self::RaftWithTieBreaker,
        Self::Groups,
        Self::Register,
        Self::Shares,
    ];

    pub(super) fn has_voters(self) -> bool {
        !matches!(self, Self::Register | Self::Shares)
    }

    pub(super) fn has_register(self) -> bool {
        self == Self::Witness || !self.has_voters()
    }

    fn has_tie_breaker(self) -> bool {
        matches!(self, Self::TieBreaker | Self::RaftWithTieBreaker)
    }
}

/// The event after the calm period. `probes.rs` says what must follow it, and how soon.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Probe {
    FailingJob,
    UnfitLeader,
    Crash,
    Stop,
    Removal,
    PreferredReturns,
    PreferredRestarts,
    FailingShare,
    SharesEvenOut,
    ErrorInOutage,
    FaultsAreLogged,
    DeletionIsLogged,
    SlowHost,
}

impl Probe {
    /// The probes that consecutive seeds go through. [`SlowHost`](Self::SlowHost) replaces some of them.
    pub(super) const ALL: [Self; 12] = [
        Self::FailingJob,
        Self::UnfitLeader,
        Self::Crash,
        Self::Stop,
        Self::Removal,
        Self::PreferredReturns,
        Self::PreferredRestarts,
        Self::FailingShare,
        Self::SharesEvenOut,
        Self::ErrorInOutage,
        Self::FaultsAreLogged,
        Self::DeletionIsLogged,
    ];

    fn applies_to(self, layout: Layout) -> bool {
        match self {
            Self::Removal => layout.has_voters(),
            Self::FailingShare | Self::SharesEvenOut => layout == Layout::Shares,
            Self::ErrorInOutage => !layout.has_voters(),
            Self::DeletionIsLogged => matches!(layout, Layout::Witness | Layout::Register),
            _ => true,
        }
    }

    /// The possible seconds of the calm period.
    fn calm(self) -> &'static [u64] {
        match self {
            // These bounds hold whatever came before.
            Self::FailingJob | Self::UnfitLeader | Self::FailingShare => &[0, 0, 20, 300],
            // These probes measure the recovery itself.
            Self::PreferredReturns | Self::PreferredRestarts | Self::SharesEvenOut => &[0],
            // The last slow attempt has failed, its node is fit again, and an extended promise has shrunk.
            Self::Crash | Self::Stop | Self::Removal | Self::ErrorInOutage | Self::SlowHost => {
                &[200, 300]
            }
            Self::FaultsAreLogged | Self::DeletionIsLogged => &[3_600],
        }
    }
}

/// Something that goes wrong for the length of an episode. The numbers are those of the affected nodes.
#[derive(Clone, Debug)]
pub(super) enum Trouble {
    FailingJobs(Vec<usize>),
    FailingChecks(Vec<usize>),
    FailingJobsAndChecks(Vec<usize>),
    /// The health checks fail for this long, and then pass for as long.
    FlappingChecks(Vec<usize>, Duration),
    /// Each job returns a single error every 90 s.
    HarmlessErrors,
    /// The node crashes 10 s after it has taken over, or has waited this long for that.
    CrashLoop(usize, Duration),
    /// These nodes reach no other node.
    Partition(Vec<usize>),
    /// These nodes reach neither another node nor the register.
    NetworkOutage(Vec<usize>),
    /// Once a minute, the successor is cut off just as the leader hands over.
    FailedTransfers,
    /// One node after the other is stopped and started, with this pause in between.
    Restarts(Duration),
    RegisterRefuses(Vec<usize>),
    RegisterHangs(Vec<usize>),
    /// The leader's host degrades.
    SlowHost,
}

impl Trouble {
    /// Whether this node's work fails or is interrupted while another of the nodes that can lead is healthy.
    pub(super) fn singles_out(&self, node: usize, candidates: usize) -> bool {
        match self {
            Self::FailingJobs(nodes)
            | Self::FailingChecks(nodes)
            | Self::FailingJobsAndChecks(nodes) => {
                nodes.contains(&node) && !(0..candidates).all(|it| nodes.contains(&it))
            }
            Self::FlappingChecks(nodes, _) => nodes.contains(&node),
            Self::Restarts(_) | Self::SlowHost => true,
            _ => false,
        }
    }

    /// What this trouble does to the register, and for which nodes.
    pub(super) fn register_fault(&self) -> (Fault, &[usize]) {
        match self {
            Self::RegisterRefuses(nodes) => (Fault::Fails, nodes),
            Self::RegisterHangs(nodes) | Self::NetworkOutage(nodes) => (Fault::Hangs, nodes),
            _ => (Fault::None, &[]),
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Episode {
    /// At most one trouble of the work, and one of the machines, which happen together.
    pub(super) troubles: Vec<Trouble>,
    pub(super) length: Duration,
    /// The time since the previous episode.
    pub(super) gap: Duration,
}

#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) seed: u64,
    pub(super) layout: Layout,
    pub(super) probe: Probe,
    pub(super) nodes: usize,
    pub(super) preferred: Option<usize>,
    /// Heartbeats cost most of the CPU time, so most clusters of voters send fewer than by default. Backoffs do not depend on them.
    pub(super) heartbeat_interval: Duration,
    pub(super) drain_timeout: Duration,
    pub(super) network_delay: Duration,
    pub(super) register_latency: Duration,
    /// How long a failing attempt takes. A connect without an answer takes 127 s on Linux.
    pub(super) attempt: Duration,
    /// Whether the peers of a crashed node see its connections close.
    pub(super) is_crash_noticed: bool,
    pub(super) past: Vec<Episode>,
    pub(super) calm: Duration,
    /// For an unfit leader: how long the jobs have been failing on all nodes when its health check fails too.
    pub(super) outage: Duration,
    pub(super) max_backoff: Duration,
    /// Whether a proxy cuts idle connections until the probe begins, so that the first attempt after a long pause fails.
    pub(super) cuts_idle_connections: bool,
}

struct Dice(Xoshiro256PlusPlus);

impl Dice {
    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices.choose(&mut self.0).unwrap().clone()
    }

    fn seconds(&mut self, choices: &[u64]) -> Duration {
        Duration::from_secs(self.pick(choices))
    }

    fn millis(&mut self, choices: &[u64]) -> Duration {
        Duration::from_millis(self.pick(choices))
    }

    /// One node, all nodes, or any of them.
    fn nodes(&mut self, count: usize) -> Vec<usize> {
        let one = self.0.random_range(0..count);
        let chance = self.pick(&[0.0, 0.5, 1.0, 1.0]);
        let is_hit = |node: &usize| *node == one || self.0.random_bool(chance);
        (0..count).filter(is_hit).collect()
    }
}

impl Plan {
    /// Consecutive seeds go through all pairs of a layout and a probe.
    pub(super) fn random(seed: u64) -> Self {
        let pairs = Probe::ALL.map(|probe| Layout::ALL.map(|layout| (layout, probe)));
        let pairs = pairs.into_iter().flatten();
        let pairs = Vec::from_iter(pairs.filter(|(layout, probe)| probe.applies_to(*layout)));
        let (layout, probe) = pairs[(seed % pairs.len() as u64) as usize];
        let dice = &mut Dice(Xoshiro256PlusPlus::seed_from_u64(seed));
        let mut plan = Self {
            seed,
            layout,
            probe,
            nodes: match layout {
                Layout::TinyRaft => dice.pick(&[3, 3, 5]),
                Layout::Witness => 2,
                Layout::Register => dice.pick(&[2, 3]),
                _ => 3,
            },
            preferred: None,
            heartbeat_interval: match layout {
                Layout::Register | Layout::Shares => SECOND / 10,
                // From half a lease on, each heartbeat would involve the witness, which then delays a failover.
                Layout::Witness => dice.millis(&[100, 400, 400, 400]),
                _ => dice.millis(&[100, 500, 500, 500]),
            },
            drain_timeout: match layout {
                Layout::Groups => Duration::ZERO,
                _ => dice.seconds(&[0, 20, 20]),
            },
            network_delay: dice.millis(&[0, 1, 5]),
            register_latency: dice.millis(&[1, 5]),
            attempt: dice.seconds(&[0, 0, 0, 10, 60, 127]),
            is_crash_noticed: dice.pick(&[false, true]),
            past: Vec::new(),
            calm: dice.seconds(probe.calm()),
            outage: Duration::ZERO,
            max_backoff: Duration::MAX,
            cuts_idle_connections: false,
        };
        let has_preferred = match (probe, layout) {
            (Probe::PreferredReturns | Probe::PreferredRestarts, _) => true,
            // The probe could not tell a preferred node's return from a move of the job.
            (Probe::FailingJob, Layout::Groups) => false,
            _ => dice.pick(&[false, false, true]),
        };
        plan.preferred = has_preferred.then(|| dice.0.random_range(0..plan.candidates()));
        for _ in 0..dice.pick(&[1, 1, 2, 3, 5]) {
            let episode = plan.random_episode(dice);
            if plan.length() + episode.length + episode.gap <= LONGEST_PAST {
                plan.past.push(episode);
            }
        }
        if probe == Probe::UnfitLeader {
            plan.outage = dice.seconds(&[0, 0, 600]);
        }
        plan.max_backoff = dice.seconds(&[4, 30, 30]);
        // A group's job has no successor that could start afresh, so only short pauses help it.
        let can_reconnect = layout != Layout::Groups || plan.max_backoff < IDLE_TIMEOUT;
        plan.cuts_idle_connections = dice.pick(&[false, true]) && can_reconnect;
        if layout == Layout::Shares && matches!(probe, Probe::FailingJob | Probe::FailingShare) {
            // It is a known limit that slower failures move no share.
            plan.attempt = plan.attempt.min(30 * SECOND);
        }
        plan.add_slow_host(dice);
        plan
    }

    /// In one seed of 13, a host degrades in the past, and in another one as the probe. These are the last choices, so no other depends on them.
    fn add_slow_host(&mut self, dice: &mut Dice) {
        match self.seed % 13 {
            5 => {
                let episode = Episode {
                    troubles: vec![Trouble::SlowHost],
                    length: dice.seconds(&[10, 30, 150]),
                    gap: dice.seconds(&[0, 20]),
                };
                let at = dice.0.random_range(0..=self.past.len());
                self.past.insert(at, episode);
            }
            // Groups and shares stay on such a host.
            10 if !matches!(self.layout, Layout::Groups | Layout::Shares) => {
                self.probe = Probe::SlowHost;
                (self.calm, self.outage) = (dice.seconds(self.probe.calm()), Duration::ZERO);
            }
            _ => return,
        }
        // A lease with custom durations does not grow.
        self.heartbeat_interval = SECOND / 10;
    }

    pub(super) fn had_slow_host(&self) -> bool {
        let mut troubles = self.past.iter().flat_map(|it| &it.troubles);
        troubles.any(|it| matches!(it, Trouble::SlowHost))
    }

    fn random_episode(&self, dice: &mut Dice) -> Episode {
        let nodes = dice.nodes(self.nodes);
        let of_work = [
            Trouble::FailingJobs(nodes.clone()),
            Trouble::FailingJobs(nodes.clone()),
            Trouble::FailingChecks(nodes.clone()),
            Trouble::FailingJobsAndChecks(nodes.clone()),
            Trouble::FlappingChecks(nodes, dice.seconds(&[3, 10, 45])),
            Trouble::HarmlessErrors,
        ];
        let nodes = dice.nodes(self.nodes);
        let crashing = self.preferred.unwrap_or(nodes[0]);
        let mut of_machines = vec![
            Trouble::CrashLoop(crashing, dice.seconds(&[20, 3_600])),
            Trouble::Partition(nodes.clone()),
            Trouble::FailedTransfers,
            Trouble::Restarts(dice.seconds(&[5, 40, 120])),
        ];
        if self.layout.has_register() {
            of_machines.extend([
                Trouble::NetworkOutage(nodes.clone()),
                Trouble::RegisterRefuses(nodes.clone()),
                Trouble::RegisterHangs(nodes),
            ]);
        }
        let both = [dice.pick(&of_work), dice.pick(&of_machines)];
        let length = dice.seconds(&[30, 30, 150, 150, 300, 300, 600, 1_400, 3_600]);
        Episode {
            troubles: both[dice.pick(&[0..1, 0..1, 1..2, 1..2, 0..2])].to_vec(),
            // An episode can end in any phase of a retry or a heartbeat.
            length: length.mul_f64(dice.0.random_range(0.8..1.2)),
            gap: dice.seconds(&[0, 0, 20, 300]) * u32::from(!self.past.is_empty()),
        }
    }

    /// The length of the past.
    pub(super) fn length(&self) -> Duration {
        self.past.iter().map(|it| it.length + it.gap).sum()
    }

    /// A rough measure of the CPU time that this plan needs: its heartbeats, of which those with a register cost more.
    pub(super) fn cost(&self) -> u32 {
        let probe = match self.probe {
            Probe::PreferredRestarts => HOUR,
            _ => 3 * self.attempt,
        };
        let time = self.length() + self.calm + self.outage + probe;
        let weight = match self.layout {
            Layout::Shares => 3,
            Layout::Register => 2,
            _ => 1,
        };
        weight * time.div_duration_f64(self.heartbeat_interval) as u32
    }

    /// How many nodes can lead. They have the lowest numbers.
    pub(super) fn candidates(&self) -> usize {
        self.nodes - usize::from(self.layout.has_tie_breaker())
    }

    pub(super) fn shares(&self) -> usize {
        if self.layout == Layout::Shares { 12 } else { 0 }
    }

    /// How long followers wait for a silent leader.
    pub(super) fn promise(&self) -> Duration {
        SECOND.min(5 * self.heartbeat_interval)
    }
}
