//! The features, the work and the faults that a seed chooses.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus as Rng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::consumer::{self, Consumer};
use crate::register::{Access, Outage};
use crate::{cache, clocks, common_causes, lasting_causes, slow_host};

/// The keys of the service. Slow work of the shares affects only the share of key 0.
pub(crate) const KEYS: u8 = 8;

/// The event after a `Stop` follows within this time, so that the two overlap.
const DURING_STOP: Duration = Duration::from_millis(600);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Work {
    Quick,
    /// Takes seconds, but less than the default drain timeout.
    Slow,
    Failing,
    Hanging,
    /// Fails every time until the last fault has ended.
    Broken,
}

/// A feature is `Some` if the application uses it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Features {
    pub(crate) job: Option<Work>,
    /// A job whose closure drops its `Term`.
    pub(crate) careless_job: Option<Work>,
    pub(crate) consumer: Option<Consumer>,
    pub(crate) schedule: Option<Work>,
    pub(crate) share_job: Option<Work>,
    pub(crate) leader_requests: Option<Work>,
    pub(crate) key_requests: Option<Work>,
    /// Requests use a state, whose `load` and `store` do this work.
    pub(crate) state: Option<Work>,
    /// That state is a cache, and not write-behind.
    pub(crate) is_cache: bool,
    /// The work of `store`, or of the writes through a cache, if it differs from that of `load`.
    pub(crate) saves: Option<Work>,
    /// The job, the shares' jobs and the scheduled runs also change that state.
    pub(crate) jobs_use_state: bool,
    /// Some requests take the guards of two keys.
    pub(crate) nests: bool,
    /// Jobs run in tasks of their own.
    pub(crate) spawns: bool,
    /// Two of three processes drive a bare node with `stop_on`. Such a node cannot forward requests.
    pub(crate) uses_stop_on: bool,
    /// The work uses the database that also holds the register.
    pub(crate) shares_database: bool,
    /// A replica reports itself unfit while it cannot reach that database.
    pub(crate) checks_health: bool,
    pub(crate) is_at_most_once: bool,
    pub(crate) runs_each_missed: bool,
    pub(crate) max_attempts: Option<u32>,
    pub(crate) saves_often: bool,
    /// The job returns when an outage is about to end its lease.
    pub(crate) heeds_notice: bool,
    /// A scheduled run gives up, with an error, when an outage is about to end its lease.
    pub(crate) runs_heed_notice: bool,
    /// The allowances assume the default, so only a plan that is not judged may set it.
    pub(crate) promise: Option<Duration>,
}

impl Features {
    pub(crate) fn has_shares(&self) -> bool {
        self.share_job.or(self.key_requests).is_some()
    }

    /// The interval of a write-behind state.
    pub(crate) fn save_interval(&self) -> Duration {
        Duration::from_secs(if self.saves_often { 2 } else { 10 })
    }

    pub(crate) fn has_hanging_requests(&self) -> bool {
        [self.leader_requests, self.key_requests].contains(&Some(Work::Hanging))
    }

    /// A bare node cannot forward requests, so jobs take their place.
    pub(crate) fn use_bare_nodes(&mut self) {
        self.share_job = self.share_job.or(self.key_requests);
        (self.leader_requests, self.key_requests) = (None, None);
        (self.uses_stop_on, self.jobs_use_state) = (true, true);
    }

    fn work(&self) -> impl Iterator<Item = Work> {
        let jobs = [self.job, self.schedule, self.share_job];
        let requests = [
            self.leader_requests,
            self.key_requests,
            self.state,
            self.saves,
        ];
        jobs.into_iter().chain(requests).flatten()
    }
}

/// The settings that a rolling update may change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) shares: u32,
    pub(crate) drain_timeout: Duration,
    /// Shifts the times of the schedule, in seconds.
    pub(crate) calendar_offset: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Target {
    Leader,
    /// A process that is stopping, or else the leader.
    Stopping,
    /// The leader at the first fault, and the same process from then on.
    SlowHost,
    /// An index into the running processes, modulo their number.
    Any(usize),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Event {
    /// Stops a replica, and starts another one.
    Restart(Target),
    /// Like `Restart`, but the next event does not wait for the exit.
    Stop(Target),
    /// Replaces each replica. `true`: each new one starts before an old one stops.
    Update(Settings, bool),
    Kill(Target, Duration),
    Stall(Target, Duration),
    /// Cuts a replica off from the others. `true`: also from the register.
    Partition(Target, Duration, bool),
    /// The register fails for all replicas, which recover one by one.
    Outage(Outage, Duration),
    /// The register fails for one replica, which still reaches the others.
    LoseRegister(Target, Outage, Duration),
    SlowRegister(Duration, Duration),
    /// A replica reports itself unfit.
    Unfit(Target, Duration),
    /// The leader's job fails on this replica, and on no other.
    BreakJob(Target, Duration),
    /// A follower gets the highest priority. The number is an index, as in [`Target::Any`].
    Prefer(usize),
    /// The wall clock of one replica is wrong by this many seconds.
    WrongClock(Target, i64, Duration),
    /// All hosts are suspended for this many seconds.
    Suspend(i64),
}

impl Event {
    fn is_fault(&self) -> bool {
        !matches!(
            self,
            Self::Restart(_)
                | Self::Stop(_)
                | Self::Update(..)
                | Self::Unfit(..)
                | Self::BreakJob(..)
                | Self::Prefer(_)
        )
    }

    /// For how long the event takes the register away, from one replica or from all.
    pub(crate) fn outage_length(&self) -> Option<Duration> {
        match *self {
            Self::Outage(Outage::Throttles, _) => None,
            Self::Outage(_, time) | Self::LoseRegister(_, _, time) => Some(time),
            _ => None,
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) replicas: usize,
    /// Of the network, one way.
    pub(crate) latency: Duration,
    pub(crate) register_latency: Duration,
    /// The register always accepts only one write per second, and the replicas know that, as with an object store.
    pub(crate) has_write_limit: bool,
    pub(crate) access: Access,
    /// Of the schedule, in seconds.
    pub(crate) period: u64,
    pub(crate) settings: Settings,
    pub(crate) features: Features,
    /// Each event with the pause before it. Faults overlap with the events after them.
    pub(crate) events: Vec<(Duration, Event)>,
}

impl Plan {
    pub(crate) fn random(seed: u64) -> Self {
        let plan = consumer::add(Self::with_lasting_causes(seed));
        cache::add(clocks::add(slow_host::add(plan)))
    }

    pub(crate) fn with_lasting_causes(seed: u64) -> Self {
        lasting_causes::add(Self::with_common_causes(seed))
    }

    pub(crate) fn with_common_causes(seed: u64) -> Self {
        common_causes::add(Self::with_independent_faults(seed))
    }

    pub(crate) fn with_independent_faults(seed: u64) -> Self {
        let rng = &mut Rng::seed_from_u64(seed);
        let is_gentle = rng.random_bool(0.25);
        let features = features(rng, is_gentle);
        let is_slow = features.schedule == Some(Work::Slow);
        let settings = settings(rng, is_gentle);
        Self {
            events: events(rng, is_gentle, settings),
            seed,
            replicas: *[2, 2, 3, 3, 3, 4, 5, 1].choose(rng).unwrap(),
            latency: millis(rng, 1, 5),
            register_latency: millis(rng, 1, 30),
            has_write_limit: rng.random_bool(0.15),
            access: Access::default(),
            period: if is_slow { 20 } else { rng.random_range(2..=5) },
            settings,
            features,
        }
    }

    /// Whether the plan has only planned handovers, and work that succeeds in time.
    pub(crate) fn is_gentle(&self) -> bool {
        let has_time = |it: &Settings| it.drain_timeout >= Duration::from_secs(20);
        let is_planned = |(_, event): &(_, Event)| match event {
            Event::Restart(_) => true,
            Event::Update(settings, _) => has_time(settings),
            _ => false,
        };
        let mut work = self.features.work();
        work.all(|it| matches!(it, Work::Quick | Work::Slow))
            && self.features.careless_job.is_none()
            && self.replicas > 1
            && has_time(&self.settings)
            && self.events.iter().all(is_planned)
    }

    /// Whether a run may begin again after it has succeeded, because its leader can be gone before anyone else has heard of that.
    pub(crate) fn may_repeat_success(&self) -> bool {
        let keeps_replicas = |(_, event): &(_, Event)| {
            matches!(
                event,
                Event::Outage(..)
                    | Event::LoseRegister(..)
                    | Event::SlowRegister(..)
                    | Event::Unfit(..)
                    | Event::BreakJob(..)
                    | Event::Prefer(_)
                    | Event::WrongClock(..)
                    | Event::Suspend(_)
            )
        };
        !(self.is_gentle() || self.events.iter().all(keeps_replicas))
    }

    /// The kinds of faults and work that the plan contains.
    pub(crate) fn kinds(&self) -> BTreeSet<String> {
        let (features, events) = (&self.features, &self.events);
        let has_state = features.state.is_some();
        let after_stop = |is_wanted: fn(&Event) -> bool| {
            let mut pairs = events.iter().zip(events.iter().skip(1));
            pairs.any(|(first, (pause, next))| {
                matches!(first.1, Event::Stop(_)) && *pause <= DURING_STOP && is_wanted(next)
            })
        };
        let has_outage = events.iter().any(|it| it.1.outage_length().is_some());
        let flags = [
            ("planned handovers only", self.is_gentle()),
            ("one replica", self.replicas == 1),
            ("five replicas", self.replicas == 5),
            ("write limit", self.has_write_limit),
            ("login", !self.access.login.is_zero()),
            ("latency per replica", !self.access.max_distance().is_zero()),
            ("one lock", self.access.has_one_lock),
            (
                "another number of shares",
                features.has_shares() && self.changes_share_count(),
            ),
            (
                "overlapping stops",
                after_stop(|it| matches!(it, Event::Stop(_))),
            ),
            ("fault during a stop", after_stop(Event::is_fault)),
            ("stop_on", features.uses_stop_on),
            ("job", features.job.is_some()),
            ("careless job", features.careless_job.is_some()),
            (
                "at least once",
                features.schedule.is_some() && !features.is_at_most_once,
            ),
            (
                "at most once",
                features.schedule.is_some() && features.is_at_most_once,
            ),
            ("share job", features.share_job.is_some()),
            (
                "leader state",
                has_state && features.leader_requests.is_some(),
            ),
            ("share state", has_state && features.key_requests.is_some()),
            (
                "state in jobs",
                has_state && features.jobs_use_state && features.job.is_some(),
            ),
            ("cache", features.is_cache),
            (
                "frequent saves",
                has_state && !features.is_cache && features.saves_often,
            ),
            (
                "failing saves",
                matches!(features.saves, Some(Work::Failing | Work::Broken)),
            ),
            ("hanging saves", features.saves == Some(Work::Hanging)),
            ("slow saves", features.saves == Some(Work::Slow)),
            (
                "job that fails in an outage",
                has_outage && features.shares_database && features.job.is_some(),
            ),
            ("health checks", features.checks_health),
            (
                "runs that heed the notice",
                features.runs_heed_notice && features.schedule.is_some(),
            ),
        ];
        let flags = flags
            .into_iter()
            .filter(|it| it.1)
            .map(|it| it.0.to_owned());
        let events = events.iter().map(|(_, event)| match event {
            Event::Outage(outage, _) => format!("{outage:?}"),
            _ => format!("{event:?}").split('(').next().unwrap().to_owned(),
        });
        let work = features.work().filter(|it| *it != Work::Broken);
        flags
            .chain(features.consumer.map(|it| format!("consumer in {it:?}")))
            .chain(events)
            .chain(work.map(|it| format!("{it:?}")))
            .collect()
    }

    /// Whether the plan takes little virtual time, and so little time to simulate.
    pub(crate) fn is_short(&self) -> bool {
        let length = |(pause, event): &(Duration, Event)| match *event {
            Event::Kill(_, time)
            | Event::Stall(_, time)
            | Event::Unfit(_, time)
            | Event::BreakJob(_, time)
            | Event::WrongClock(_, _, time)
            | Event::Partition(_, time, _)
            | Event::Outage(_, time)
            | Event::LoseRegister(_, _, time)
            | Event::SlowRegister(_, time) => *pause + time,
            _ => *pause,
        };
        let total: Duration = self.events.iter().map(length).sum();
        total < Duration::from_secs(20) && self.period < 20
    }

    pub(crate) fn longest_drain_timeout(&self) -> Duration {
        let updates = self.events.iter().filter_map(|(_, event)| match event {
            Event::Update(settings, _) => Some(settings.drain_timeout),
            _ => None,
        });
        updates.fold(self.settings.drain_timeout, Duration::max)
    }

    pub(crate) fn edits_calendar(&self) -> bool {
        let differs = |it: &Settings| it.calendar_offset != self.settings.calendar_offset;
        let mut events = self.events.iter();
        events.any(|(_, event)| matches!(event, Event::Update(it, _) if differs(it)))
    }

    pub(crate) fn changes_share_count(&self) -> bool {
        let differs = |it: &Settings| it.shares != self.settings.shares;
        let mut events = self.events.iter();
        events.any(|(_, event)| matches!(event, Event::Update(it, _) if differs(it)))
    }
}

pub(crate) fn millis(rng: &mut Rng, least: u64, most: u64) -> Duration {
    Duration::from_millis(rng.random_range(least..=most))
}

fn features(rng: &mut Rng, is_gentle: bool) -> Features {
    use Work::{Failing, Hanging, Quick, Slow};
    let kinds = [Quick, Quick, Quick, Slow, Quick, Quick, Failing, Hanging];
    let kinds = &kinds[..if is_gentle { 4 } else { 8 }];
    let mut feature = |chance| rng.random_bool(chance).then(|| *kinds.choose(rng).unwrap());
    let mut features = Features {
        job: feature(0.7),
        careless_job: feature(if is_gentle { 0.0 } else { 0.1 }).map(|_| Slow),
        schedule: feature(0.6),
        share_job: feature(0.4),
        leader_requests: feature(0.5),
        key_requests: feature(0.5),
        state: feature(0.7),
        uses_stop_on: rng.random_bool(0.15),
        nests: rng.random(),
        spawns: rng.random(),
        shares_database: rng.random_bool(0.3),
        is_at_most_once: rng.random_bool(0.2),
        heeds_notice: rng.random(),
        saves_often: rng.random(),
        jobs_use_state: rng.random(),
        ..Features::default()
    };
    if features.state.is_some() && !is_gentle && rng.random_bool(0.3) {
        features.saves = [Failing, Hanging, Work::Broken].choose(rng).copied();
    }
    if features.uses_stop_on {
        features.use_bare_nodes();
    }
    features
}

fn settings(rng: &mut Rng, is_gentle: bool) -> Settings {
    let seconds = &[20, 25, 5, 2][..if is_gentle { 2 } else { 4 }];
    Settings {
        shares: rng.random_range(1..=6),
        drain_timeout: Duration::from_secs(*seconds.choose(rng).unwrap()),
        calendar_offset: 0,
    }
}

/// Many plans have only one event, because the manual promises most for a fault that comes alone.
fn events(rng: &mut Rng, is_gentle: bool, first: Settings) -> Vec<(Duration, Event)> {
    let mut events = Vec::new();
    for _ in 0..*[1, 1, 2, 2, 3, 4].choose(rng).unwrap() {
        let pause = millis(rng, 0, 8_000);
        let next = event(rng, is_gentle, first);
        events.push((pause, next));
        if let Event::Stop(_) = next {
            let during = match event(rng, is_gentle, first) {
                Event::Kill(_, time) if rng.random() => Event::Kill(Target::Stopping, time),
                Event::Stall(_, time) if rng.random() => Event::Stall(Target::Stopping, time),
                fault if fault.is_fault() && rng.random_bool(0.7) => fault,
                _ => Event::Stop(Target::Any(rng.random_range(0..4))),
            };
            events.push((millis(rng, 0, DURING_STOP.as_millis() as u64), during));
        }
    }
    events
}

fn event(rng: &mut Rng, is_gentle: bool, first: Settings) -> Event {
    let target = match rng.random_range(0..8) {
        index @ 0..4 => Target::Any(index),
        _ => Target::Leader,
    };
    let longest = *[1_000, 8_000, 8_000, 45_000].choose(rng).unwrap();
    let time = millis(rng, 100, longest);
    // A leader hands over about 7 s after its first failed write, so the outage of one replica must last longer than that.
    let outage = |outage| match time.as_millis() % 3 {
        0 => Event::LoseRegister(target, outage, time + Duration::from_secs(8)),
        _ => Event::Outage(outage, time),
    };
    match rng.random_range(0..if is_gentle { 4 } else { 18 }) {
        0 | 1 => Event::Restart(target),
        2 => Event::Update(first, rng.random()),
        3 => Event::Update(settings(rng, is_gentle), rng.random()),
        12..=14 => Event::Stop(target),
        4 | 15 => Event::Kill(target, time),
        5 | 16 => Event::Stall(target, time),
        6 | 17 => Event::Partition(target, time, rng.random()),
        7 => Event::SlowRegister(millis(rng, 100, 2_000), time),
        8 => outage(Outage::Refuses),
        9 => outage(Outage::Hangs),
        10 => Event::Outage(Outage::Throttles, time),
        _ => outage(Outage::LosesAnswer),
    }
}
