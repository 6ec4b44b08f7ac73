//! Several replicas and their register, on virtual time. Messages and the register take a millisecond each way.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use streamraft::register_election::{
    Action, Election, Input, Message, Outcome, Output, Record, Settings, VersionedRecord,
};

use crate::cluster::ms;

const WRITE_INTERVAL: Duration = Duration::from_millis(1_100);

pub(crate) enum Event {
    Input(u8, Input<u8>),
    Operation(u8, u64, Action<u8>),
}

/// The shares on which a replica has a lease, with their tokens, and the end of the earliest lease.
type Held = (Vec<(u32, u64)>, Option<Instant>);

fn held(replica: &Election<u8>, now: Instant) -> Held {
    let (mut shares, mut earliest) = (Vec::new(), None);
    for (number, token, end, _) in replica.shares() {
        if now < end {
            shares.push((number, token));
            if earliest.is_none_or(|other| end < other) {
                earliest = Some(end);
            }
        }
    }
    (shares, earliest)
}

pub(crate) struct World {
    pub(crate) start: Instant,
    pub(crate) now: Duration,
    pub(crate) events: BTreeMap<(Duration, u64), Event>,
    pub(crate) replicas: BTreeMap<u8, Election<u8>>,
    pub(crate) started: u8,
    pub(crate) value: Option<Arc<VersionedRecord<u8>>>,
    versions: u64,
    pub(crate) requests: usize,
    pub(crate) reads: usize,
    /// The successful writes, and the replicas that have tried to write.
    pub(crate) writes: usize,
    pub(crate) writers: BTreeSet<u8>,
    lifetime: Duration,
    /// These replicas get no answer from the register.
    pub(crate) cut_off: BTreeSet<u8>,
    /// The first write of a replica that is cut off still takes effect.
    pub(crate) loses_answers: bool,
    pub(crate) is_read_only: bool,
    /// If the register accepts only one write per second: when it accepts the next.
    throttled_until: Option<Duration>,
    /// A throttled write fails instead of waiting, and the replicas do not know of the limit.
    rejects_early_writes: bool,
    /// The time for a request to reach the register.
    pub(crate) register_delay: Duration,
    /// These replicas use a copy of the register. Their leases and shares are not recorded.
    pub(crate) copies: BTreeMap<u8, Option<Arc<VersionedRecord<u8>>>>,
    /// The end of the last lease.
    led_until: Duration,
    pub(crate) longest_without_leader: Duration,
    /// The time for a message between two replicas.
    pub(crate) delay: Duration,
    /// The token of each lease, and when it began.
    pub(crate) leases: BTreeMap<u64, Duration>,
    /// The register does not answer.
    pub(crate) is_away: bool,
    /// The work on a share never ends by itself.
    pub(crate) is_endless: bool,
    /// Neither does the leader's job.
    pub(crate) is_job_endless: bool,
    /// For the replicas that start from now on.
    pub(crate) drain_timeout: Duration,
    /// These replicas are not run until this time, and their inputs wait.
    pub(crate) stalled: BTreeMap<u8, Duration>,
    /// Until this time, these messages are lost.
    pub(crate) lost: (Duration, fn(&Message<u8>) -> bool),
    /// The messages about owners, with their receivers.
    pub(crate) routing: Vec<(u8, Message<u8>)>,
    /// The service address of a replica is this text and its id.
    pub(crate) scheme: String,
    /// Owners are not recorded.
    pub(crate) is_unseen: bool,
    /// The owner of each share, with its token, and since when there is none.
    pub(crate) owners: BTreeMap<u32, (u8, u64)>,
    gaps: BTreeMap<u32, Duration>,
    /// The shares of each replica at the last look, in this call of `run`.
    seen: BTreeMap<u8, Held>,
    /// The replicas on which each share has started, once for each token.
    pub(crate) starts: BTreeMap<u32, Vec<u8>>,
    /// How often a share has got another owner, and the longest time without one.
    pub(crate) moves: usize,
    pub(crate) longest_gap: Duration,
    /// The number of moves and the longest gap, as counted by the leaders.
    pub(crate) counted: (usize, Duration),
    /// The largest number of shares that had no owner at the same time.
    pub(crate) most_free: usize,
}

impl World {
    /// Replicas with this many shares, some time after the start.
    pub(crate) fn new(replicas: u8, shares: u32) -> Self {
        Self::with_lifetime(replicas, shares, Settings::default().lifetime)
    }

    pub(crate) fn with_lifetime(replicas: u8, shares: u32, lifetime: Duration) -> Self {
        let record = Record {
            number: 0,
            token: 0,
            leader: None,
            is_free: true,
            members: Vec::new(),
            promise: Duration::ZERO,
            lifetime,
            more: BTreeMap::new(),
        };
        let version = Some("0".into());
        let mut world = Self {
            start: Instant::now(),
            now: Duration::ZERO,
            events: BTreeMap::new(),
            replicas: BTreeMap::new(),
            started: 0,
            value: Some(Arc::new(VersionedRecord { version, record })),
            versions: 0,
            requests: 0,
            reads: 0,
            writes: 0,
            writers: BTreeSet::new(),
            lifetime,
            cut_off: BTreeSet::new(),
            loses_answers: false,
            is_read_only: false,
            throttled_until: None,
            rejects_early_writes: false,
            register_delay: ms(1),
            copies: BTreeMap::new(),
            led_until: Duration::ZERO,
            longest_without_leader: Duration::ZERO,
            delay: ms(1),
            leases: BTreeMap::new(),
            is_away: false,
            is_endless: false,
            is_job_endless: false,
            drain_timeout: ms(3_000),
            stalled: BTreeMap::new(),
            starts: BTreeMap::new(),
            lost: (Duration::ZERO, |_| false),
            routing: Vec::new(),
            scheme: "http://".to_owned(),
            is_unseen: shares > 1_000,
            owners: BTreeMap::new(),
            gaps: BTreeMap::new(),
            seen: BTreeMap::new(),
            moves: 0,
            longest_gap: Duration::ZERO,
            counted: (0, Duration::ZERO),
            most_free: 0,
        };
        for _ in 0..replicas {
            world.start(shares);
        }
        world.run(10_000);
        world.forget();
        world
    }

    pub(crate) fn start(&mut self, shares: u32) -> u8 {
        self.started += 1;
        let settings = Settings {
            shares,
            drain_timeout: self.drain_timeout,
            date: self.now.as_secs() * 512,
            ..Settings::default()
        };
        let mut replica = Election::new(self.started, settings, self.start + self.now);
        replica.set_lifetime(self.lifetime);
        if self.throttled_until.is_some() {
            replica.set_write_interval(WRITE_INTERVAL);
        }
        self.replicas.insert(self.started, replica);
        self.started
    }

    /// From now on, the register accepts one write per second. A throttled write is retried every 100 ms.
    pub(crate) fn throttle(&mut self) {
        self.throttled_until = Some(self.now);
        for replica in self.replicas.values_mut() {
            replica.set_write_interval(WRITE_INTERVAL);
        }
    }

    /// From now on, the register rejects a write within a second of the last one.
    pub(crate) fn throttle_unannounced(&mut self) {
        (self.throttled_until, self.rejects_early_writes) = (Some(self.now), true);
    }

    pub(crate) fn leader(&self) -> u8 {
        let mut leaders = self.replicas.iter().filter(|(_, it)| it.lease().is_some());
        *leaders.next().expect("a leader").0
    }

    pub(crate) fn another(&self) -> u8 {
        let leader = self.leader();
        *self.replicas.keys().find(|id| **id != leader).unwrap()
    }

    pub(crate) fn victim(&self, leads: bool) -> u8 {
        if leads { self.leader() } else { self.another() }
    }

    /// The process ends at once.
    pub(crate) fn kill(&mut self, id: u8) {
        self.replicas.remove(&id);
        self.look();
    }

    pub(crate) fn kill_with_proof(&mut self, id: u8) {
        self.kill(id);
        for other in 1..=self.started {
            self.put(
                ms(2),
                Event::Input(other, Input::Message(id, Message::Ended)),
            );
        }
    }

    pub(crate) fn stop(&mut self, id: u8) {
        self.tell(id, Input::Stop);
    }

    pub(crate) fn tell(&mut self, id: u8, input: Input<u8>) {
        self.put(ms(0), Event::Input(id, input));
    }

    fn put(&mut self, after: Duration, event: Event) {
        self.versions += 1;
        self.events.insert((self.now + after, self.versions), event);
    }

    pub(crate) fn run(&mut self, millis: u64) {
        // The test may have changed any replica since the last run.
        self.seen.clear();
        let end = self.now + ms(millis);
        loop {
            let wakes = self.replicas.iter().filter_map(|(id, replica)| {
                let at = replica
                    .poll_timeout()?
                    .saturating_duration_since(self.start);
                Some((at.max(self.runs_at(*id)), *id))
            });
            let wake = wakes.min();
            let event = self.events.keys().next().copied();
            match (event, wake) {
                (Some((at, _)), wake) if wake.is_none_or(|(other, _)| at <= other) && at <= end => {
                    self.now = at.max(self.now);
                    let (_, event) = self.events.pop_first().unwrap();
                    self.handle(event);
                }
                (_, Some((at, id))) if at <= end => {
                    self.now = at;
                    let now = self.start + at;
                    self.replicas.get_mut(&id).unwrap().handle_timeout(now);
                    self.take_outputs(id);
                }
                _ => break,
            }
        }
        self.now = end;
        self.look();
    }

    fn runs_at(&self, id: u8) -> Duration {
        self.stalled
            .get(&id)
            .map_or(self.now, |it| self.now.max(*it))
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Input(id, _) if self.runs_at(id) > self.now => {
                self.put(self.runs_at(id) - self.now, event);
            }
            Event::Input(id, input) => {
                if let Some(replica) = self.replicas.get_mut(&id) {
                    replica.set_next_secret(self.versions.into());
                    replica.handle(self.start + self.now, input);
                    self.take_outputs(id);
                }
            }
            Event::Operation(id, number, Action::Swap(..))
                if self.throttled_until > Some(self.now) =>
            {
                match self.rejects_early_writes {
                    true => self.tell(id, Input::Done(number, Outcome::Unknown)),
                    false => self.put(ms(100), event),
                }
            }
            Event::Operation(id, number, action) => {
                let outcome = self.operate(id, action);
                self.put(ms(1), Event::Input(id, Input::Done(number, outcome)));
            }
        }
    }

    fn originals(&self) -> impl Iterator<Item = (&u8, &Election<u8>)> {
        self.replicas
            .iter()
            .filter(|(id, _)| !self.copies.contains_key(id))
    }

    fn operate(&mut self, id: u8, action: Action<u8>) -> Outcome<u8> {
        self.requests += 1;
        let (is_cut_off, is_original) =
            (self.cut_off.contains(&id), !self.copies.contains_key(&id));
        let value = self.copies.get_mut(&id).unwrap_or(&mut self.value);
        let Action::Swap(before, record) = action else {
            self.reads += 1;
            return if self.is_away || is_cut_off {
                Outcome::Unknown
            } else {
                Outcome::Read(value.clone())
            };
        };
        self.writers.insert(id);
        if self.is_away
            || self.is_read_only
            || is_cut_off && !std::mem::take(&mut self.loses_answers)
        {
            return Outcome::Unknown;
        }
        if value.as_ref().and_then(|it| it.version.clone()) != before {
            return Outcome::Conflict;
        }
        self.versions += 1;
        self.writes += usize::from(is_original);
        self.throttled_until = self.throttled_until.map(|_| self.now + ms(1_000));
        let version: Arc<str> = self.versions.to_string().into();
        *value = Some(Arc::new(VersionedRecord {
            version: Some(Arc::clone(&version)),
            record,
        }));
        if is_cut_off {
            Outcome::Unknown
        } else {
            Outcome::Swapped(version)
        }
    }

    fn can_connect(&self, from: u8, to: u8) -> bool {
        let secrets = |id| self.replicas.get(&id).map_or(&[][..], Election::secrets);
        secrets(from).iter().any(|it| secrets(to).contains(it))
    }

    fn take_outputs(&mut self, id: u8) {
        let now = self.start + self.now;
        loop {
            let replica = self.replicas.get_mut(&id).unwrap();
            if replica.is_draining() && !self.is_job_endless {
                replica.handle(now, Input::WorkDone);
            }
            let shares = replica.shares().filter(|it| it.3 && !self.is_endless);
            let done: Vec<_> = shares.map(|(number, token, ..)| (number, token)).collect();
            if !done.is_empty() {
                replica.handle(now, Input::SharesDone(done));
            }
            let address = |id: &u8| (*id, format!("{}{id}", self.scheme).into());
            let services: Vec<_> = replica.unknown_services().map(address).collect();
            if !services.is_empty() {
                replica.handle(now, Input::SetServices(services));
            }
            match replica.poll_output() {
                Some(Output::Send(_, message))
                    if self.now < self.lost.0 && (self.lost.1)(&message) => {}
                Some(Output::Send(to, _)) if !self.can_connect(id, to) => {}
                Some(Output::Send(to, message)) => {
                    if matches!(message, Message::Owners(_) | Message::OwnersAck(_)) {
                        self.routing.push((to, message.clone()));
                    }
                    self.put(self.delay, Event::Input(to, Input::Message(id, message)));
                }
                Some(Output::Operate(number, action)) => {
                    self.put(self.register_delay, Event::Operation(id, number, action));
                }
                _ => break,
            }
        }
        for (gap, has_moved) in self.replicas.get_mut(&id).unwrap().take_share_gaps() {
            self.counted.0 += usize::from(has_moved);
            self.counted.1 = self.counted.1.max(gap);
        }
        if let Some((token, end)) = self.replicas[&id].lease()
            && !self.copies.contains_key(&id)
        {
            let ends = self.originals().filter_map(|(_, it)| it.lease());
            assert!(
                ends.filter(|(_, end)| now < *end).count() <= 1,
                "two leases"
            );
            self.leases.entry(token).or_insert(self.now);
            let gap = self.now.saturating_sub(self.led_until);
            (self.longest_without_leader, self.led_until) =
                (self.longest_without_leader.max(gap), end - self.start);
        } else if self.originals().all(|(_, it)| it.lease().is_none()) {
            self.led_until = self.led_until.min(self.now);
        }
        let free = self.replicas[&id].free_shares();
        self.most_free = self.most_free.max(free.unwrap_or(0));
        if self.replicas[&id].is_done() {
            self.replicas.remove(&id);
        }
        if self.is_unseen || self.has_same_owners(id) {
            self.measure_gaps();
        } else {
            self.look();
        }
    }

    /// Whether no share has changed or expired since the last look. `id` is the only replica that has run since the last call.
    fn has_same_owners(&mut self, id: u8) -> bool {
        let now = self.start + self.now;
        let (Some(replica), Some(seen)) = (self.replicas.get(&id), self.seen.get_mut(&id)) else {
            return false;
        };
        let before = std::mem::replace(seen, held(replica, now));
        let is_same = before.0 == seen.0;
        is_same
            && self
                .seen
                .values()
                .all(|it| it.1.is_none_or(|end| now < end))
    }

    /// A gap counts even if it has not ended yet.
    fn measure_gaps(&mut self) {
        if let Some(since) = self.gaps.values().min().filter(|_| !self.is_unseen) {
            self.longest_gap = self.longest_gap.max(self.now - *since);
        }
    }

    /// Records the owner of each share, and checks that no share has two.
    fn look(&mut self) {
        if self.is_unseen {
            return;
        }
        let now = self.start + self.now;
        let mut owners = BTreeMap::new();
        let seen = self.originals().map(|(id, it)| (*id, held(it, now)));
        self.seen = seen.collect();
        for (id, (shares, _)) in &self.seen {
            for &(number, token) in shares {
                let before = owners.insert(number, (*id, token));
                assert_eq!(before, None, "the share {number} has two owners");
            }
        }
        let lost: Vec<u32> = self.owners.keys().copied().collect();
        for number in lost.into_iter().filter(|it| !owners.contains_key(it)) {
            self.gaps.entry(number).or_insert(self.now);
        }
        self.measure_gaps();
        for (number, owner) in owners {
            let before = self.owners.insert(number, owner);
            self.gaps.remove(&number);
            if let Some(before) = before.filter(|before| *before != owner) {
                assert!(before.1 < owner.1, "tokens grow");
                self.starts.entry(number).or_default().push(owner.0);
                self.moves += usize::from(before.0 != owner.0);
            }
        }
    }

    pub(crate) fn forget(&mut self) {
        (self.reads, self.moves, self.longest_gap) = (0, 0, Duration::ZERO);
        (self.counted, self.most_free) = ((0, Duration::ZERO), 0);
        (self.writes, self.longest_without_leader) = (0, Duration::ZERO);
        self.requests = 0;
        self.writers.clear();
        self.starts.clear();
    }

    /// How many shares each replica owns.
    pub(crate) fn loads(&self) -> BTreeMap<u8, usize> {
        let loads = self.replicas.iter();
        loads.map(|(id, it)| (*id, it.shares().count())).collect()
    }

    pub(crate) fn is_even(&self, shares: usize) -> bool {
        let loads: BTreeSet<usize> = self.loads().into_values().collect();
        self.loads().values().sum::<usize>() == shares
            && loads.last().unwrap() - loads.first().unwrap() <= 1
    }
}
