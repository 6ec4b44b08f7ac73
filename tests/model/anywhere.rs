//! Model check of elections through a register: two and three replicas that run as usual, with up to two faults at any moment.
//!
//! Messages and the register are quick, and events come in order. A fault loses or delays a message or an operation, or pauses,
//! stops or kills a replica, or deletes the value. Versions are digests, as in S3.
//! A state is identified by the faults that led to it, so different states are never confused.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::{Duration, Instant};

use stateright::{Checker, HasDiscoveries, Model, Property};
use streamraft::anywhere::{
    Action, Election, Entry, Input, Message, Outcome, Output, Record, Settings,
};

use crate::run::{THREADS, is_large, one_at_a_time};

/// Microseconds in a millisecond. All times are in microseconds.
const MS: u64 = 1_000;

/// Long enough for a member to take over.
const LONG: u64 = 600 * MS;

/// The bounds of a run.
struct Bounds {
    name: &'static str,
    replicas: u8,
    faults: u8,
    /// The first fault happens within this time. Until then, everything repeats with each heartbeat and each renewal.
    first: u64,
    /// Each further fault happens at most this long after the last one.
    next: u64,
    /// How long a record is valid, in seconds. It is renewed three times in this time.
    lifetime: u64,
    /// The rates that a clock may have, in percent.
    rates: &'static [u64],
    /// The first fault is a deletion of the value, and each run goes on until its lifetime has ended.
    deletes: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Fault {
    Lose,
    /// A message or an operation arrives late.
    Delay(u64),
    /// The operation takes effect, and the answer is lost.
    LoseAnswer,
    Pause(u64),
    Crash,
    /// The others learn for certain that the process has ended.
    ProvenCrash,
    /// No real fault: the replica is told to stop, so a leader hands over.
    Stop,
    /// Somebody deletes the value.
    Delete,
}

#[derive(Clone, Debug)]
enum Event {
    Wake(usize),
    Input(usize, Input<u8>),
    Operation(usize, u64, Action<u8>),
}

#[derive(Clone, Debug)]
struct World {
    origin: Instant,
    now: u64,
    events: BTreeMap<(u64, u64), Event>,
    count: u64,
    replicas: Vec<Option<Election<u8>>>,
    rates: Vec<u64>,
    paused_until: Vec<u64>,
    value: Option<Arc<Entry<u8>>>,
    faults: u8,
    /// The next fault happens before this time.
    faults_until: u64,
    /// The last lease: its token and its holder.
    leased: (u64, usize),
    broken: Option<String>,
    /// The number of events so far.
    steps: u64,
    /// The faults so far, each with the number of its event.
    history: Vec<(u64, Fault)>,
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
    /// All replicas have run for a while, so one leads and the others are its members.
    fn new(bounds: &Bounds, rates: Vec<u64>) -> Self {
        let (origin, count) = (Instant::now(), usize::from(bounds.replicas));
        let settings = Settings {
            lifetime: Duration::from_secs(bounds.lifetime),
            drain_timeout: Duration::ZERO,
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
            value: Some(Arc::new(Entry { version, record })),
            faults: bounds.faults,
            faults_until: 1_500 * MS + bounds.first,
            leased: (0, 0),
            broken: None,
            steps: 0,
            history: Vec::new(),
        };
        world.run(1_500 * MS);
        let members = world.value.as_ref().map(|it| it.record.members.len());
        assert_eq!(members, Some(count - 1), "{world:?}");
        world
    }

    fn run(&mut self, until: u64) {
        while let Some((at, event)) = self.next().filter(|(at, _)| *at <= until) {
            self.take(at, event);
        }
    }

    fn clock(&self, id: usize, time: u64) -> Instant {
        self.origin + Duration::from_micros(time * self.rates[id] / 100)
    }

    /// The next event, and when it happens.
    fn next(&self) -> Option<(u64, Event)> {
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

    fn take(&mut self, at: u64, event: Event) {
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
                self.value = Some(Arc::new(Entry {
                    version: Some(Arc::clone(&version)),
                    record,
                }));
                Outcome::Swapped(version)
            }
            _ => Outcome::Read(self.value.clone()),
        }
    }

    fn call(&mut self, id: usize, input: Option<Input<u8>>) {
        let (now, clock) = (self.now, self.clock(id, self.now));
        let Some(replica) = &mut self.replicas[id] else {
            return;
        };
        match input {
            Some(input) => replica.handle(clock, input),
            None => replica.handle_timeout(clock),
        }
        let outputs: Vec<_> = std::iter::from_fn(|| replica.poll_output()).collect();
        let from = u8::try_from(id).expect("few replicas");
        for output in outputs {
            match output {
                Output::Send(to, message) => {
                    let input = Input::Message(from, message);
                    self.post(now + MS, Event::Input(to.into(), input));
                }
                Output::Operate(number, action) => {
                    self.post(now + 2 * MS, Event::Operation(id, number, action));
                }
                _ => unreachable!("no other output"),
            }
        }
        self.judge();
    }

    /// Checks that there is at most one lease at a time, and that each has a greater token than all before.
    fn judge(&mut self) {
        let lease = |id: usize| {
            let (token, end) = self.replicas[id].as_ref()?.lease()?;
            (end > self.clock(id, self.now)).then_some((token, id))
        };
        let leases: Vec<_> = (0..self.replicas.len()).filter_map(lease).collect();
        if leases.len() > 1 {
            self.broken = Some(format!("two leases at {}: {leases:?}", self.now));
        }
        for lease in leases {
            if lease != self.leased && lease.0 <= self.leased.0 {
                self.broken = Some(format!("{lease:?} after {:?}", self.leased));
            }
            self.leased = lease;
        }
    }

    /// The faults that this event can suffer.
    fn faults(event: &Event) -> Vec<Fault> {
        use Fault::{Crash, Delay, Lose, LoseAnswer, Pause, ProvenCrash, Stop};
        let mut faults = match event {
            Event::Wake(_) => vec![Pause(LONG), Crash, ProvenCrash, Stop],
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

    fn fail(&mut self, at: u64, event: Event, fault: Fault) {
        self.steps += 1;
        self.history.push((self.steps, fault));
        self.faults -= 1;
        self.now = at;
        let (Event::Wake(id) | Event::Input(id, _) | Event::Operation(id, ..)) = event;
        match fault {
            Fault::Lose => self.remove(&event),
            Fault::Delay(time) => {
                self.remove(&event);
                self.post(at + time, event);
            }
            Fault::LoseAnswer => {
                self.remove(&event);
                if let Event::Operation(_, _, action) = event {
                    self.operate(action);
                }
            }
            Fault::Pause(time) => self.paused_until[id] = at + time,
            Fault::Delete => self.value = None,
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

impl Model for Bounds {
    type State = World;
    /// `None`: nothing goes wrong with the next event.
    type Action = Option<Fault>;

    fn init_states(&self) -> Vec<World> {
        let mut all: Vec<Vec<u64>> = vec![Vec::new()];
        for _ in 0..self.replicas {
            let pairs = all
                .iter()
                .flat_map(|it| self.rates.iter().map(move |rate| (it, rate)));
            all = pairs
                .map(|(it, rate)| [&it[..], &[*rate]].concat())
                .collect();
        }
        let worlds = all.into_iter().map(|rates| World::new(self, rates));
        worlds.collect()
    }

    fn actions(&self, world: &World, actions: &mut Vec<Option<Fault>>) {
        let is_early = |(at, _): &(u64, Event)| *at <= world.faults_until;
        let next = world.next().filter(|it| is_early(it) && world.faults > 0);
        if let Some((_, event)) = next {
            actions.push(None);
            if self.deletes && matches!(event, Event::Operation(..)) {
                actions.push(Some(Fault::Delete));
            }
            if !self.deletes || !world.history.is_empty() {
                actions.extend(World::faults(&event).into_iter().map(Some));
            }
        }
    }

    fn next_state(&self, world: &World, action: Option<Fault>) -> Option<World> {
        let mut world = world.clone();
        let (at, event) = world.next()?;
        match action {
            None => world.take(at, event),
            Some(fault) => {
                world.fail(at, event, fault);
                world.faults_until = at + self.next;
            }
        }
        if world.faults == 0 {
            // No further fault can happen, so there is only one way to continue.
            let lifetime = u64::from(self.deletes) * self.lifetime * 1_000 * MS;
            world.run(at + 3 * LONG + lifetime);
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always(
            "one lease at a time",
            |_, world: &World| world.broken.is_none(),
        )]
    }
}

fn search(bounds: Bounds) -> impl Checker<Bounds> {
    let _one_at_a_time = one_at_a_time();
    let (name, start) = (bounds.name, Instant::now());
    let checker = bounds.checker().threads(THREADS);
    let checker = checker.finish_when(HasDiscoveries::AnyFailures);
    let checker = checker.spawn_dfs().join();
    println!(
        "evidence | model check of a register | config={name} states={} seconds={:.1}",
        checker.unique_state_count(),
        start.elapsed().as_secs_f64()
    );
    checker
}

fn two() -> Bounds {
    Bounds {
        name: "anywhere-two",
        replicas: 2,
        faults: 2,
        first: if is_large() { 700 * MS } else { 100 * MS },
        next: if is_large() { 4 * LONG } else { LONG },
        lifetime: if is_large() { 2 } else { 30 },
        rates: &[95, 105],
        deletes: false,
    }
}

#[test]
fn leases_of_two_replicas_with_a_register_never_overlap() {
    search(two()).assert_properties();
}

#[test]
fn leases_of_three_replicas_with_a_register_never_overlap() {
    let three = Bounds {
        name: "anywhere-three",
        replicas: 3,
        rates: if is_large() { two().rates } else { &[100] },
        ..two()
    };
    search(three).assert_properties();
}

#[test]
fn leases_do_not_overlap_after_the_value_of_the_register_was_deleted() {
    let deleted = Bounds {
        name: "anywhere-deleted",
        faults: if is_large() { 3 } else { 2 },
        first: 700 * MS,
        lifetime: 2,
        deletes: true,
        ..two()
    };
    search(deleted).assert_properties();
}

#[test]
fn the_model_of_a_register_detects_clocks_beyond_the_drift_limit() {
    let beyond = Bounds {
        rates: &[80, 120],
        ..two()
    };
    assert_eq!(search(beyond).discoveries().len(), 1);
}
