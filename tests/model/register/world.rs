//! One state of the model: the replicas, the register, and the events that are under way.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::{Duration, Instant};

use streamraft::register_election::{
    Action, Election, Input, Message, Outcome, Output, Record, Settings, VersionedRecord,
};

use super::{Bounds, LONG, MS};
use crate::run::is_large;

const MARK: &str = "hourly";

/// The watermark of the finished run.
const FINISHED: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Fault {
    Lose,
    /// A message or an operation arrives late.
    Delay(u64),
    /// The operation takes effect, and the answer is lost.
    LoseAnswer,
    Pause(u64),
    /// The whole host stalls.
    PauseAll(u64),
    /// The leader takes a new token, as it does for the retry of a job.
    EndLease,
    /// The leader hands over, and then stalls for longer than its successor waits for the owners of shares.
    ResignAndPause,
    /// Nothing that the replica sends arrives any more.
    Cut,
    Crash,
    /// The others learn for certain that the process has ended.
    ProvenCrash,
    /// The process crashes and is replaced. Only its replacement learns for certain that it has exited.
    Restart,
    /// No real fault: the replica is told to stop, so a leader hands over.
    Stop,
    /// Somebody deletes the value.
    Delete,
    /// The same, and the register refuses each create of the leader, even if there is a value again.
    DeleteAndRefuse,
    /// This operation takes effect, but neither its answer nor any later operation of the replica arrives.
    LoseRegister,
    /// The register goes down for everybody. The leader's job fails for that reason, before a renewal has revealed the outage.
    FailInOutage,
    /// The leader's job keeps failing, so the leader hands over.
    FailJob,
    /// The same, while each operation takes longer than a promise.
    DrainSlowly,
    /// The same, and the register refuses all operations once the drain has begun.
    DrainIntoOutage,
    /// The leader's job keeps failing, and the successor's first takeover arrives too late.
    MissHandover,
    /// The leader keeps stalling, and time passes until the stall is about to end after which it hands over.
    KeepStalling,
    /// The replica's health check fails.
    FailHealth,
    /// The same, because the register has just gone down for everybody.
    FailHealthInOutage,
    /// The leader loses the register, a standby is told to stop, and time passes until that standby is about to abstain.
    StopUnremoved,
    /// The leader is told to stop, and its standby so much later that the standby's share drains beyond the leader's drain timeout.
    StopInTurn,
    /// The leader loses the register, its standby crashes, a newcomer starts, and time passes until the leader is about to release.
    Strand,
    /// A standby is told to stop, and the leader loses the register as in `LoseRegister`, at this one of its next writes.
    Replace(u8),
    /// The leader reports a finished run that the register lacks.
    Finish,
    /// Another replica starts, with a copy of the register and the highest priority.
    Copy,
    /// The last replica, which can only read the register, says that it has led and hands over.
    Forge,
}

impl Fault {
    /// These faults follow a script, which assumes a healthy service.
    pub(super) fn must_be_first(self) -> bool {
        matches!(
            self,
            Self::Replace(_)
                | Self::DrainSlowly
                | Self::DrainIntoOutage
                | Self::MissHandover
                | Self::KeepStalling
                | Self::StopInTurn
        )
    }
}

#[derive(Clone, Debug)]
pub(super) enum Event {
    Wake(usize),
    Input(usize, Input<u8>),
    Operation(usize, u64, Action<u8>),
}

#[derive(Clone, Debug)]
pub(super) struct World {
    origin: Instant,
    now: u64,
    events: BTreeMap<(u64, u64), Event>,
    count: u64,
    replicas: Vec<Option<Election<u8>>>,
    rates: Vec<u64>,
    paused_until: Vec<u64>,
    cut: Option<usize>,
    without_register: Option<usize>,
    is_register_down: bool,
    /// Operations fail at once, instead of getting no answer.
    is_register_refusing: bool,
    /// The replica whose creates are refused, and whether one was refused since its last read.
    may_not_create: Option<(usize, bool)>,
    /// The time for an operation to reach the register.
    latency: u64,
    /// The replica that has a copy of the register, and that copy. Its writes are lost.
    copy: Option<(usize, Option<Arc<VersionedRecord<u8>>>)>,
    settings: Settings,
    value: Option<Arc<VersionedRecord<u8>>>,
    pub(super) faults: u8,
    /// The next fault happens before this time.
    pub(super) faults_until: u64,
    /// The last lease: its token and its holder.
    leased: (u64, usize),
    /// The same for each share.
    owners: BTreeMap<u32, (u64, usize)>,
    /// The replica that has brought each value of the watermark. `None`: nobody raises a watermark.
    watermarks: Option<BTreeMap<u64, usize>>,
    is_deleted: bool,
    /// No fault so far is a reason for the leader to lose its lease.
    must_keep_lease: bool,
    /// Nor for any share to stop or move.
    must_keep_shares: bool,
    /// When each replica's health check has failed.
    unfit_since: BTreeMap<usize, u64>,
    /// The replicas that have said that they will never take over.
    abstained: Vec<usize>,
    /// The replicas that have heard of a finished run.
    informed: Vec<usize>,
    pub(super) broken: Option<String>,
    /// The number of events so far.
    steps: u64,
    /// The faults so far, each with the number of its event.
    pub(super) history: Vec<(u64, Fault)>,
}

impl Hash for World {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.rates, &self.history, self.steps).hash(state);
    }
}

impl PartialEq for World {
    fn eq(&self, other: &Self) -> bool {
        let key = |world: &Self| (world.rates.clone(), world.history.clone(), world.steps);
        key(self) == key(other)
    }
}

impl World {
    /// All replicas have run for a while, so one leads and the others are its standbys.
    pub(super) fn new(bounds: &Bounds, rates: Vec<u64>) -> Self {
        let (origin, count) = (Instant::now(), usize::from(bounds.replicas));
        let settings = Settings {
            lifetime: Duration::from_secs(bounds.lifetime),
            drain_timeout: Duration::from_millis(bounds.drain_timeout),
            shares: bounds.shares,
            members: bounds.standbys,
            hold: Duration::from_secs(1),
            ..Settings::default()
        };
        let replicas = (0..bounds.replicas).map(|id| Some(Election::new(id, settings, origin)));
        let record = Record {
            number: 0,
            token: 0,
            leader: None,
            is_free: true,
            members: Vec::new(),
            promise: settings.promise,
            lifetime: settings.lifetime,
            more: BTreeMap::new(),
        };
        let version = Some("0".into());
        let mut world = Self {
            origin,
            now: 0,
            events: BTreeMap::new(),
            count: 0,
            replicas: replicas.collect(),
            rates,
            paused_until: vec![0; count],
            cut: None,
            without_register: None,
            is_register_down: false,
            is_register_refusing: false,
            may_not_create: None,
            latency: 2 * MS,
            copy: None,
            settings,
            value: Some(Arc::new(VersionedRecord { version, record })),
            faults: bounds.faults,
            faults_until: 1_500 * MS + bounds.first,
            leased: (0, 0),
            owners: BTreeMap::new(),
            watermarks: bounds.has_watermark.then(BTreeMap::new),
            is_deleted: false,
            must_keep_lease: false,
            must_keep_shares: false,
            unfit_since: BTreeMap::new(),
            abstained: Vec::new(),
            informed: Vec::new(),
            broken: None,
            steps: 0,
            history: Vec::new(),
        };
        for (replica, min) in world.replicas.iter_mut().flatten().zip(bounds.min_promises) {
            replica.set_min_promise(Duration::from_millis(*min));
        }
        for (replica, seconds) in world.replicas.iter_mut().flatten().zip(bounds.lifetimes) {
            replica.set_lifetime(Duration::from_secs(*seconds));
        }
        for replica in world.replicas.iter_mut().flatten() {
            replica.set_write_interval(Duration::from_millis(bounds.write_interval));
        }
        world.run(1_500 * MS);
        let standbys = world.value.as_ref().map(|it| it.record.members.len());
        assert_eq!(standbys, Some(bounds.standbys.min(count - 1)), "{world:?}");
        assert_eq!(world.owners.len(), bounds.shares as usize, "{world:?}");
        world
    }

    pub(super) fn now(&self) -> u64 {
        self.now
    }

    pub(super) fn run(&mut self, until: u64) {
        while let Some((at, event)) = self.next().filter(|(at, _)| *at <= until) {
            self.take(at, event);
        }
    }

    fn clock(&self, id: usize, time: u64) -> Instant {
        self.origin + Duration::from_micros(time * self.rates[id] / 100)
    }

    /// The next event, and when it happens.
    pub(super) fn next(&self) -> Option<(u64, Event)> {
        let wakes = self
            .replicas
            .iter()
            .enumerate()
            .filter_map(|(id, replica)| {
                let due = replica.as_ref()?.poll_timeout()? - self.origin;
                let due = u64::try_from(due.as_nanos().div_ceil(1_000)).expect("soon");
                let at = (due * 100).div_ceil(self.rates[id]);
                Some((at.max(self.paused_until[id]).max(self.now), Event::Wake(id)))
            });
        let posted = self.events.first_key_value();
        let posted = posted.map(|((at, _), event)| (*at, event.clone()));
        posted.into_iter().chain(wakes).min_by_key(|(at, _)| *at)
    }

    fn post(&mut self, at: u64, event: Event) {
        self.count += 1;
        self.events.insert((at, self.count), event);
    }

    /// Removes the next event from the queue, unless it is a timer.
    fn remove(&mut self, event: &Event) {
        if !matches!(event, Event::Wake(_)) {
            self.events.pop_first();
        }
    }

    pub(super) fn take(&mut self, at: u64, event: Event) {
        self.remove(&event);
        self.steps += 1;
        self.now = at;
        match event {
            Event::Operation(id, number, action) => {
                let outcome = self.operate(action);
                self.post(at + 2 * MS, Event::Input(id, Input::Done(number, outcome)));
            }
            Event::Wake(id) => self.call(id, None),
            Event::Input(id, input) if self.paused_until[id] > at => {
                self.post(self.paused_until[id], Event::Input(id, input));
            }
            Event::Input(id, input) => self.call(id, Some(input)),
        }
    }

    fn operate(&mut self, action: Action<u8>) -> Outcome<u8> {
        let current = self.value.as_ref().and_then(|it| it.version.clone());
        match action {
            Action::Swap(before, _) if before != current => Outcome::Conflict,
            Action::Swap(_, record) => {
                let mut digest = DefaultHasher::new();
                record.hash(&mut digest);
                let version: Arc<str> = digest.finish().to_string().into();
                self.value = Some(Arc::new(VersionedRecord {
                    version: Some(Arc::clone(&version)),
                    record,
                }));
                Outcome::Swapped(version)
            }
            _ => Outcome::Read(self.value.clone()),
        }
    }

    /// Returns whether the register refuses this operation, and checks that a read follows each refused create.
    fn refuse(&mut self, id: usize, action: &Action<u8>) -> bool {
        let Some((_, was_refused)) = self.may_not_create.as_mut().filter(|it| it.0 == id) else {
            return self.is_register_refusing;
        };
        let is_create = matches!(action, Action::Swap(None, _));
        if std::mem::replace(was_refused, is_create) && is_create {
            self.broken = Some(format!("{id} repeats a refused create without a read"));
        }
        is_create
    }

    fn has_copy(&self, id: u8) -> bool {
        self.copy.as_ref().is_some_and(|it| it.0 == usize::from(id))
    }

    fn call(&mut self, id: usize, input: Option<Input<u8>>) {
        let (now, clock) = (self.now, self.clock(id, self.now));
        let Some(replica) = &mut self.replicas[id] else {
            return;
        };
        replica.set_next_secret(self.steps.into());
        if let Some(Input::Message(from, Message::Finished(_))) = &input
            && replica.record().is_some_and(|it| it.leader == Some(*from))
            && replica.leader() == Some(from)
        {
            self.informed.push(id);
        }
        match input {
            Some(input) => replica.handle(clock, input),
            None => replica.handle_timeout(clock),
        }
        if self.watermarks.is_some() {
            // A time that all replicas want to claim, as in a schedule.
            replica.handle(clock, Input::RaiseMark(MARK.into(), now / LONG));
        }
        let outputs: Vec<_> = std::iter::from_fn(|| replica.poll_output()).collect();
        let from = u8::try_from(id).expect("few replicas");
        let led = replica.record().filter(|_| replica.leads());
        let standbys = led.map(|it| it.members.clone()).unwrap_or_default();
        for output in outputs {
            match &output {
                Output::Operate(_, Action::Swap(_, record))
                    if standbys.iter().any(|it| !record.members.contains(it))
                        && record.members.iter().any(|it| !standbys.contains(it)) =>
                {
                    self.broken = Some(format!("{id} removes and adds a standby in one write"));
                }
                Output::Send(_, Message::Heartbeat { is_over: true, .. })
                    if self.has_only(&[Fault::DrainIntoOutage]) =>
                {
                    self.broken = Some(format!("{id} releases its lease into an outage"));
                }
                Output::Send(_, Message::Abstain) => self.abstained.push(id),
                Output::Operate(_, Action::Swap(_, record))
                    if self.abstained.contains(&id)
                        && record.leader.is_none_or(|it| it == from) =>
                {
                    self.broken = Some(format!("{id} takes over after it has abstained"));
                }
                _ => {}
            }
            match output {
                _ if self.cut == Some(id) => {}
                Output::Operate(number, action) if self.refuse(id, &action) => {
                    let input = Input::Done(number, Outcome::Unknown);
                    self.post(now + 4 * MS, Event::Input(id, input));
                }
                Output::Send(_, Message::Heir(successor)) if self.has_copy(*successor) => {
                    self.broken = Some("a replica with a copy is the successor".into());
                }
                Output::Operate(..)
                    if self.is_register_down || self.without_register == Some(id) => {}
                Output::Operate(number, action) if self.has_copy(from) => {
                    if let (Action::Read, Some((_, copy))) = (action, self.copy.clone()) {
                        self.post(
                            now + 4 * MS,
                            Event::Input(id, Input::Done(number, Outcome::Read(copy))),
                        );
                    }
                }
                Output::Send(to, message) => {
                    let input = Input::Message(from, message);
                    self.post(now + MS, Event::Input(to.into(), input));
                }
                Output::Operate(number, action) => {
                    self.post(now + self.latency, Event::Operation(id, number, action));
                }
                _ => unreachable!("no other output"),
            }
        }
        // A replica that kept answering after its stop would hide the cost of its exit.
        self.replicas[id].take_if(|it| self.must_keep_lease && it.is_done());
        self.judge();
        self.judge_shares();
        self.judge_watermark(id);
    }

    /// Checks that one replica at most has brought each value, and that a leader knows all of them.
    fn judge_watermark(&mut self, id: usize) {
        let clock = self.clock(id, self.now);
        let (Some(watermarks), Some(replica)) = (&mut self.watermarks, &self.replicas[id]) else {
            return;
        };
        let (value, is_own) = replica.watermark(MARK).unwrap_or_default();
        if self.is_deleted {
            return;
        }
        if is_own && *watermarks.entry(value).or_insert(id) != id {
            self.broken = Some(format!("two replicas have raised the watermark to {value}"));
        }
        let leads = replica.lease().is_some_and(|(_, end)| end > clock);
        if leads && self.informed.contains(&id) && value < FINISHED {
            self.broken = Some(format!("{id} leads without the finished run"));
        }
        if leads && watermarks.keys().any(|raised| *raised > value) {
            self.broken = Some(format!(
                "{id} leads with the watermark {value}, after {watermarks:?}"
            ));
        }
    }

    /// Checks that there is at most one lease at a time, and that each has a greater token than all before.
    fn judge(&mut self) {
        let lease = |id: usize| {
            let (token, end) = self.replicas[id].as_ref()?.lease()?;
            (end > self.clock(id, self.now)).then_some((token, id))
        };
        let leases: Vec<_> = (0..self.replicas.len()).filter_map(lease).collect();
        if self
            .value
            .iter()
            .flat_map(|it| &it.record.members)
            .any(|id| self.has_copy(*id))
        {
            self.broken = Some("a replica with a copy is a standby".into());
        }
        if self.must_keep_lease && leases != [self.leased] {
            self.broken = Some(format!("the lease has ended at {}", self.now));
        }
        if leases.len() > 1 {
            self.broken = Some(format!("two leases at {}: {leases:?}", self.now));
        }
        for lease in leases {
            if lease != self.leased && lease.0 <= self.leased.0 {
                // Two leases at once also look like a falling token, which must not hide the overlap.
                (self.broken).get_or_insert(format!("{lease:?} after {:?}", self.leased));
            }
            self.leased = lease;
        }
    }

    /// Checks the same for each share.
    fn judge_shares(&mut self) {
        let mut owned = BTreeMap::new();
        for (id, replica) in self.replicas.iter().enumerate() {
            let clock = self.clock(id, self.now);
            let shares = replica.iter().flat_map(Election::shares);
            for (share, token, ..) in shares.filter(|(_, _, end, _)| *end > clock) {
                let owner = (token, id);
                if let Some(other) = owned.insert(share, id) {
                    self.broken = Some(format!("{id} and {other} own the share {share}"));
                }
                let last = self.owners.insert(share, owner);
                if last.is_some_and(|last| last != owner && token <= last.0) {
                    self.broken = Some(format!("share {share}: {owner:?} after {last:?}"));
                }
            }
        }
        if self.must_keep_shares && owned.len() < self.owners.len() {
            self.broken = Some(format!("a share has stopped at {}", self.now));
        }
        let is_overdue = |id| {
            self.unfit_since
                .get(id)
                .is_some_and(|at| at + LONG < self.now)
        };
        if owned.values().any(is_overdue) && self.has_only(&[Fault::FailHealth, Fault::EndLease]) {
            self.broken = Some(format!("an unfit replica owns a share at {}", self.now));
        }
    }

    fn has_only(&self, faults: &[Fault]) -> bool {
        self.history.iter().all(|(_, it)| faults.contains(it))
    }

    fn fail_health(&mut self, id: usize, is_outage: bool) {
        self.is_register_down |= is_outage;
        self.unfit_since.entry(id).or_insert(self.now);
        self.call(id, Some(Input::SetFit(false)));
    }

    fn delete(&mut self) {
        self.value = None;
        // No replica may know the last value of the watermark, so another one may bring it again.
        self.is_deleted = true;
    }

    fn fail_job(&mut self, leader: usize, is_outage: bool) {
        self.is_register_down |= is_outage;
        // No lease outlasts its record (case 5), and only the default lifetime is longer than a run.
        let outlasts_run = self.settings.lifetime >= Settings::default().lifetime;
        // After an earlier fault, the leader's write may already have succeeded.
        self.must_keep_lease = self.is_register_down && self.history.len() == 1 && outlasts_run;
        self.call(leader, Some(Input::SetJobFit(false)));
    }

    fn drain_slowly(&mut self, leader: usize, is_outage: bool) {
        self.latency = LONG;
        self.fail_job(leader, false);
        self.run(self.now + 2 * LONG);
        self.is_register_refusing = is_outage;
    }

    fn keep_stalling(&mut self, leader: usize) {
        // The first stall lengthens the promise in time for the others.
        for time in [LONG / 2, 2 * LONG, 2 * LONG, 2 * LONG] {
            self.run(self.paused_until[leader].max(self.now) + LONG / 2);
            while let Some((at, event)) = self.next() {
                if matches!(event, Event::Wake(id) if id == leader) {
                    self.paused_until[leader] = at + time;
                    break;
                }
                self.take(at, event);
            }
        }
        self.run(self.paused_until[leader] - 1);
        self.now = self.paused_until[leader] - 1;
        let mut undisturbed = self.clone();
        undisturbed.run(self.now + LONG / 2);
        if self.leased.1 != leader || undisturbed.leased.1 == leader {
            (self.broken)
                .get_or_insert("the leader does not hand over after its last stall".into());
        }
    }

    fn stop_in_turn(&mut self, leader: usize, standby: usize) {
        let drain = u64::try_from(self.settings.drain_timeout.as_micros()).expect("short");
        self.call(leader, Some(Input::Stop));
        self.run(self.now + drain - LONG / 2);
        self.call(standby, Some(Input::Stop));
        let mut undisturbed = self.clone();
        undisturbed.run(self.now + drain - MS);
        let end = self.clock(standby, self.now + drain - MS);
        let replica = undisturbed.replicas[standby].iter();
        if !(replica.flat_map(Election::shares)).any(|(_, _, lease, _)| lease > end) {
            (self.broken).get_or_insert("the standby's share ends before its drain timeout".into());
        }
        undisturbed.run(self.now + drain + 2 * LONG);
        if !undisturbed.replicas.iter().flatten().all(Election::is_done) {
            (self.broken).get_or_insert("a replica stays after the last drain".into());
        }
    }

    fn miss_handover(&mut self, leader: usize, standby: usize) {
        self.fail_job(leader, false);
        let until = self.now + 2 * LONG;
        while let Some((at, event)) = self.next().filter(|(at, _)| *at <= until) {
            if matches!(event, Event::Operation(id, _, Action::Swap(..)) if id == standby) {
                self.remove(&event);
                return self.post(at + LONG, event);
            }
            self.take(at, event);
        }
        (self.broken).get_or_insert("the standby has not tried to take over".into());
    }

    /// The faults that this event can suffer.
    pub(super) fn faults(event: &Event) -> Vec<Fault> {
        use Fault::{Crash, Cut, Delay, Lose, LoseAnswer, Pause, ProvenCrash, Stop};
        let mut faults = match event {
            Event::Wake(_) => vec![Pause(LONG), Cut, Crash, ProvenCrash, Stop],
            Event::Input(_, Input::Message(..)) => vec![Lose, Delay(LONG), Pause(LONG)],
            Event::Input(..) => vec![Lose, Pause(LONG)],
            Event::Operation(..) => vec![Lose, Delay(LONG), LoseAnswer],
        };
        if is_large() {
            let more = match event {
                Event::Wake(_) => Pause(LONG / 2),
                _ => Delay(LONG / 2),
            };
            faults.push(more);
        }
        faults
    }

    fn forge(&mut self, to: usize) {
        let Some(mut entry) = self.value.clone() else {
            return;
        };
        let from = u8::try_from(self.replicas.len() - 1).expect("few replicas");
        let record = &mut Arc::make_mut(&mut entry).record;
        if record.leader.replace(from) == Some(from) {
            // A leader can write the register, so it has no need to lie.
            return;
        }
        (record.token, record.is_free) = (record.token + 1_000, true);
        record.members.retain(|id| *id != from);
        let (round, is_over) = (1, true);
        for message in [
            Message::Heir(from.into()),
            Message::Heartbeat {
                round,
                entry,
                is_over,
            },
            Message::Hello,
        ] {
            self.post(self.now, Event::Input(to, Input::Message(from, message)));
        }
    }

    /// Adds a replica, and returns its index.
    fn start(&mut self) -> usize {
        let id = self.replicas.len();
        self.rates.push(100);
        self.paused_until.push(0);
        let name = u8::try_from(id).expect("few replicas");
        let replica = Election::new(name, self.settings, self.clock(id, self.now));
        self.replicas.push(Some(replica));
        id
    }

    /// Runs until the leader's write with this number has taken effect, and lets the leader lose the register before the answer.
    fn lose_register_at_write(&mut self, leader: usize, mut number: u8) {
        let until = self.now + LONG;
        while let Some((at, event)) = self.next().filter(|(at, _)| *at <= until) {
            if let Event::Operation(id, _, action @ Action::Swap(..)) = &event
                && *id == leader
            {
                number -= 1;
                if number == 0 {
                    self.remove(&event);
                    (self.now, self.without_register) = (at, Some(leader));
                    self.operate(action.clone());
                    return;
                }
            }
            self.take(at, event);
        }
        (self.broken).get_or_insert("the standby was not replaced in two writes".into());
    }

    pub(super) fn fail(&mut self, at: u64, event: Event, fault: Fault) {
        self.steps += 1;
        self.history.push((self.steps, fault));
        self.faults -= 1;
        self.now = at;
        let (Event::Wake(id) | Event::Input(id, _) | Event::Operation(id, ..)) = event;
        let leader = self.leased.1;
        let standby = usize::from(leader == 0);
        // Until a write adds it, a replica that is no standby may even crash.
        let is_spare = self
            .history
            .first()
            .is_some_and(|it| it.1 == Fault::Replace(1))
            && self.replicas[leader]
                .as_ref()
                .and_then(Election::record)
                .is_some_and(|it| it.members.iter().all(|it| usize::from(*it) != id));
        self.must_keep_lease &=
            id != leader && (fault == Fault::Stop || fault == Fault::Crash && is_spare);
        self.must_keep_shares = self.history[0].1 == Fault::FailHealthInOutage
            && self.has_only(&[Fault::FailHealthInOutage, Fault::FailHealth, Fault::Lose]);
        match fault {
            Fault::FailHealth => self.fail_health(id, false),
            Fault::FailHealthInOutage => self.fail_health(id, true),
            Fault::Lose => self.remove(&event),
            Fault::Delay(time) => {
                self.remove(&event);
                self.post(at + time, event);
            }
            Fault::LoseAnswer | Fault::LoseRegister => {
                if fault == Fault::LoseRegister {
                    self.without_register = Some(id);
                }
                self.remove(&event);
                if let Event::Operation(_, _, action) = event {
                    self.operate(action);
                }
            }
            Fault::Pause(time) => self.paused_until[id] = at + time,
            Fault::PauseAll(time) => self.paused_until.fill(at + time),
            Fault::EndLease => self.call(id, Some(Input::LeaseSeenToEnd)),
            Fault::ResignAndPause => {
                self.call(id, Some(Input::Resign));
                self.paused_until[id] = at + 3 * LONG;
            }
            Fault::Cut => self.cut = Some(id),
            Fault::Delete => self.delete(),
            Fault::DeleteAndRefuse => {
                self.may_not_create = Some((leader, false));
                self.delete();
            }
            Fault::Copy => {
                let id = self.start();
                self.copy = Some((id, self.value.clone()));
                self.call(id, Some(Input::SetPriority(u64::MAX)));
            }
            Fault::FailJob => self.fail_job(leader, false),
            Fault::FailInOutage => self.fail_job(leader, true),
            Fault::DrainSlowly => self.drain_slowly(leader, false),
            Fault::DrainIntoOutage => self.drain_slowly(leader, true),
            Fault::MissHandover => self.miss_handover(leader, standby),
            Fault::KeepStalling => self.keep_stalling(leader),
            Fault::StopInTurn => self.stop_in_turn(leader, standby),
            Fault::StopUnremoved => {
                self.without_register = Some(leader);
                self.call(standby, Some(Input::Stop));
                self.run(at + 2_700 * MS);
            }
            Fault::Strand => {
                (self.without_register, self.replicas[standby]) = (Some(leader), None);
                self.start();
                self.run(at + 6_200 * MS);
            }
            Fault::Replace(write) => {
                let record = &self.value.as_ref().expect("it has a leader").record;
                let standby = record.members[0].into();
                self.must_keep_lease = true;
                self.call(standby, Some(Input::Stop));
                self.lose_register_at_write(leader, write);
            }
            Fault::Finish => {
                let message = Message::Finished(format!("{MARK}={FINISHED}:,").into());
                let input = Input::Message(u8::try_from(leader).expect("few replicas"), message);
                self.post(at + MS, Event::Input(standby, input));
            }
            Fault::Restart => {
                self.replicas[id] = None;
                let (from, new) = (u8::try_from(id).expect("few replicas"), self.start());
                self.call(new, Some(Input::Message(from, Message::Ended)));
            }
            Fault::Forge => self.forge(id),
            Fault::Crash => self.replicas[id] = None,
            Fault::Stop => self.call(id, Some(Input::Stop)),
            Fault::ProvenCrash => {
                self.replicas[id] = None;
                let from = u8::try_from(id).expect("few replicas");
                for other in (0..self.replicas.len()).filter(|other| *other != id) {
                    let input = Input::Message(from, Message::Ended);
                    self.post(at + MS, Event::Input(other, input));
                }
            }
        }
    }
}
