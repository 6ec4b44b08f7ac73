//! Replicas that elect leaders [`anywhere`](crate::anywhere), in the simulator. A node of the simulator is a machine. Each start on
//! it is a new process with an id of its own, and the register that they share is a node, too.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::iter;
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::builder::Builder;
use super::cluster::Cluster;
use super::election::random_command;
use super::faults::Faults;
use super::invariant::{
    Invariant, LeaderRegistered, LeaderSettles, OneOwner, OutputsBounded, SharesSettle,
};
use super::protocol::{Boot, Output, Protocol, first_word};
use super::register::{self, Done, Operation, Outcome};
use super::world::World;
use crate::anywhere::{self, Action, Entry, Input, Record, Settings};
use crate::config::ConfigError;
use crate::election::Election;
use crate::id::Id;
use crate::membership::Membership;
use crate::message::{Command, Message};
use crate::state::{HardState, NodeState, NodeType};

/// A machine, and a number that is new at each start.
type Process<I> = (I, u32);
type Register<I> = register::Register<I, Record<Process<I>>>;
type Stored<I> = register::Stored<Record<Process<I>>>;
type Letter<I> = register::Letter<Mail<I>, Record<Process<I>>>;

/// A message between two processes.
#[derive(Clone, Debug, Hash)]
pub(super) struct Mail<I> {
    from: u32,
    /// `None`: whatever process runs on the machine.
    to: Option<u32>,
    message: anywhere::Message<Process<I>>,
}

#[derive(Debug)]
pub(super) enum Node<I> {
    Replica(Box<Replica<I>>),
    Register(Box<Place<I>>),
}

/// The register, and what its operator may do to it.
#[derive(Debug)]
pub(super) struct Place<I> {
    register: Register<I>,
    /// That of all replicas. With different ones, nobody may edit the register.
    lifetime: Option<Duration>,
    /// All processes of the cluster that run. The cluster and its register have a clone, too.
    running: Rc<()>,
    /// Another machine can lead if one is cut off from the register.
    is_shared: bool,
    /// The dates of the machines differ by more than tokens allow.
    are_dates_wrong: bool,
}

#[derive(Debug)]
pub(super) struct Replica<I> {
    me: Process<I>,
    pub(super) settings: Settings,
    register: I,
    pub(super) election: anywhere::Election<Process<I>>,
    state: NodeState<I>,
    /// The shares whose work must finish, with their tokens, and when it does.
    finishes: BTreeMap<(u32, u64), Instant>,
    is_fit: bool,
    started: Instant,
    /// The process has ended, and another one starts then.
    restarts_at: Option<Instant>,
    /// All processes of the cluster that run.
    running: Rc<()>,
}

impl<I: Id> Node<I> {
    /// Whether this process runs here.
    pub(super) fn is(&self, process: &Process<I>) -> bool {
        matches!(self, Self::Replica(replica) if replica.me == *process)
    }
}

/// The replicas that can take part: not one that is cut off from the register for good, and has not found the leader.
pub(super) fn connected<I: Id>(world: &World<Node<I>>) -> impl Iterator<Item = (&I, &Replica<I>)> {
    let cut_off = world.running().find_map(|(_, node)| match node {
        Node::Register(place) => place.register.cut_off(),
        Node::Replica(_) => None,
    });
    world.running().filter_map(move |(id, node)| match node {
        Node::Replica(it) if cut_off != Some(id) || it.election.leader().is_some() => {
            Some((id, &**it))
        }
        _ => None,
    })
}

impl<I: Id> Replica<I> {
    fn new(me: Process<I>, settings: Settings, register: I, running: Rc<()>, now: Instant) -> Self {
        Self {
            election: anywhere::Election::new(me.clone(), settings, now),
            me,
            settings,
            register,
            state: NodeState::new(HardState::new(0, None, Membership::none())),
            finishes: BTreeMap::new(),
            is_fit: true,
            started: now,
            restarts_at: None,
            running,
        }
    }

    /// Whether this replica wants shares of this division.
    pub(super) fn is_able(&self, shares: u32) -> bool {
        self.is_fit && self.settings.can_lead && self.settings.shares == shares
    }

    fn handle(&mut self, now: Instant, input: Input<Process<I>>) {
        if self.restarts_at.is_none() {
            self.election.handle(now, input);
            self.look(now);
        }
    }

    fn handle_timeout(&mut self, now: Instant) {
        if self.restarts_at.is_some_and(|at| at <= now) {
            let (id, start) = self.me.clone();
            let mut settings = self.settings;
            settings.date += date(now.duration_since(self.started));
            let (register, running) = (self.register.clone(), Rc::clone(&self.running));
            *self = Self::new((id, start + 1), settings, register, running, now);
        }
        if self.restarts_at.is_none() {
            let done = self.finishes.iter().filter(|(_, at)| **at <= now);
            let done: Vec<_> = done.map(|(share, _)| *share).collect();
            if !done.is_empty() {
                self.finishes.retain(|_, at| *at > now);
                self.election.handle(now, Input::SharesDone(done));
            }
            self.election.handle_timeout(now);
            self.look(now);
        }
    }

    /// Shows what has changed.
    fn look(&mut self, now: Instant) {
        let (election, state) = (&self.election, &mut self.state);
        state.node_type = if election.leads() {
            NodeType::Leader
        } else {
            NodeType::Follower
        };
        let leader = election.leader().or(election.leads().then_some(&self.me));
        state.leader = leader.map(|(id, _)| id.clone());
        state.lease = election.lease().map(|(_, end)| end);
        state.hard_state.term = election.token();
        for (number, token, _, is_ending) in election.shares() {
            if is_ending {
                // Some work takes longer than it may.
                let time = self.settings.drain_timeout * (token % 7) as u32 / 5;
                self.finishes.entry((number, token)).or_insert(now + time);
            }
        }
        if election.is_done() {
            self.restarts_at = Some(now + self.settings.promise * (self.me.1 % 4));
        }
    }

    fn poll_output(&mut self) -> Option<Output<I, Letter<I>, Stored<I>>> {
        let start = self.me.1;
        Some(match self.election.poll_output()? {
            anywhere::Output::Send((id, to), message) => {
                let (from, to) = (start, Some(to));
                Output::Send(id, Letter::Peer(Mail { from, to, message }))
            }
            anywhere::Output::Operate(number, action) => {
                let (before, write) = match action {
                    Action::Read => (None, None),
                    Action::Swap(before, record) => (before, Some(record)),
                };
                let operation = Operation {
                    number: u64::from(start) << 32 | number,
                    before: before.and_then(|version| version.parse().ok()),
                    write,
                };
                Output::Send(self.register.clone(), Letter::Operation(operation))
            }
        })
    }

    fn finish(&mut self, now: Instant, done: Done<Record<Process<I>>>) {
        let version = done.version.map(|version| version.to_string().into());
        let outcome = match (done.outcome, version) {
            (Outcome::Read(record), version) => {
                anywhere::Outcome::Read(record.map(|record| Entry { version, record }.into()))
            }
            (Outcome::Swapped, Some(version)) => anywhere::Outcome::Swapped(version),
            (Outcome::Conflict, _) => anywhere::Outcome::Conflict,
            _ => anywhere::Outcome::Unknown,
        };
        if done.number >> 32 == u64::from(self.me.1) {
            let number = done.number & u64::from(u32::MAX);
            self.handle(now, Input::Done(number, outcome));
        }
    }
}

impl<I: Id> Place<I> {
    fn ask(&mut self, command: &Command<I>) -> bool {
        match command {
            // Somebody deletes the value.
            Command::SetFit(false) => {
                self.lifetime.is_some() && self.register.edit(None, self.are_dates_wrong)
            }
            // Somebody puts a backup back. A replica that knows nothing newer trusts it. So while replicas run, it may name no leader.
            Command::SetFit(true) if Rc::strong_count(&self.running) == 2 => {
                self.register.restore()
            }
            Command::SetFit(true) => self.lifetime.is_some_and(|lifetime| {
                let first = Record::first(false, lifetime);
                self.register.edit(Some(first), self.are_dates_wrong)
            }),
            Command::SetPriority(count) => {
                self.register.fail(count * 4);
                true
            }
            Command::Resign if self.is_shared => {
                self.register.cut_off_next();
                true
            }
            _ => false,
        }
    }
}

/// The date so long after the beginning of a run, as a token.
fn date(time: Duration) -> u64 {
    u64::try_from(time.as_millis() * 512 / 1_000).unwrap_or(0)
}

impl<I: Id> Protocol for Node<I> {
    type Id = I;
    type Message = Letter<I>;
    type Input = Command<I>;
    type Write = Stored<I>;
    type Saved = Option<Stored<I>>;

    fn receive(&mut self, now: Instant, from: &I, letter: Letter<I>) {
        match (self, letter) {
            (Self::Register(place), Letter::Operation(operation)) => {
                place.register.operate(from, operation);
            }
            (Self::Replica(replica), Letter::Done(done)) => replica.finish(now, done),
            (Self::Replica(replica), Letter::Peer(mail))
                if mail.to.is_none_or(|to| to == replica.me.1) =>
            {
                let from = (from.clone(), mail.from);
                replica.handle(now, Input::Message(from, mail.message));
            }
            _ => {}
        }
    }

    fn ask(&mut self, now: Instant, command: Command<I>) -> bool {
        match self {
            Self::Replica(replica) => {
                let input = match command {
                    Command::Stop => Input::Stop,
                    Command::Resign => Input::Resign,
                    Command::SetFit(is_fit) => {
                        replica.is_fit = is_fit;
                        Input::SetFit(is_fit)
                    }
                    Command::SetPriority(priority) => Input::SetPriority(priority),
                    _ => return false,
                };
                replica.handle(now, input);
                true
            }
            Self::Register(place) => place.ask(&command),
        }
    }

    fn handle_timeout(&mut self, now: Instant) {
        if let Self::Replica(replica) = self {
            replica.handle_timeout(now);
        }
    }

    fn poll_timeout(&self) -> Option<Instant> {
        match self {
            Self::Replica(it) => it.restarts_at.or_else(|| {
                let finishes = it.finishes.values().min().copied();
                finishes.into_iter().chain(it.election.poll_timeout()).min()
            }),
            Self::Register(_) => None,
        }
    }

    fn poll_output(&mut self, _: Instant) -> Option<Output<I, Letter<I>, Stored<I>>> {
        match self {
            Self::Replica(replica) => replica.poll_output(),
            Self::Register(place) => place.register.poll_output(),
        }
    }

    fn write(saved: &mut Self::Saved, stored: Stored<I>) {
        *saved = Some(stored);
    }

    fn elections(&self) -> impl Iterator<Item = (u64, &Election<I>)> {
        iter::empty()
    }

    fn states(&self) -> impl Iterator<Item = (u64, &NodeState<I>)> {
        let state = match self {
            Self::Replica(replica) => Some(&replica.state),
            Self::Register(_) => None,
        };
        state.into_iter().map(|state| (0, state))
    }

    fn hard_states(_: &Self::Saved) -> impl Iterator<Item = (u64, &HardState<I>)> {
        iter::empty()
    }

    fn messages(_: &Letter<I>) -> impl Iterator<Item = (u64, &Message<I>)> {
        iter::empty()
    }

    fn is_passive(saved: &Self::Saved) -> bool {
        saved.is_some()
    }

    fn has_forgotten(saved: &Self::Saved) -> bool {
        saved.as_ref().is_some_and(|stored| stored.has_forgotten)
    }

    fn exited(&self) -> Option<Letter<I>> {
        let Self::Replica(replica) = self else {
            return None;
        };
        Some(Letter::Peer(Mail {
            from: replica.me.1,
            to: None,
            message: anywhere::Message::Ended,
        }))
    }

    fn label(letter: &Letter<I>) -> String {
        letter.label(|mail| first_word(&mail.message))
    }

    fn invariants() -> Vec<Box<dyn Invariant<Self>>> {
        vec![
            Box::new(LeaderRegistered),
            Box::new(OneOwner::default()),
            // A few for each process that a machine has had lately.
            Box::new(OutputsBounded::per_peer(20)),
        ]
    }
}

impl<I: Id> Cluster<Election<I>> {
    /// Describes replicas that elect leaders [`anywhere`](crate::anywhere): these machines, and the register that they share.
    ///
    /// `settings` tells those of each machine. The simulator adds the date of the run to theirs. Random runs also cut the register off, for one
    /// machine even for good. They slow it down, lose its answers, let it fail before or after it has written, delete its value, and put
    /// a backup back.
    pub fn anywhere(
        machines: impl IntoIterator<Item = I>,
        register: I,
        settings: impl Fn(&I) -> Settings + 'static,
    ) -> Builder<impl Protocol<Id = I, Input = Command<I>>> {
        let machines: Vec<I> = machines.into_iter().collect();
        let all: Vec<Settings> = machines.iter().map(&settings).collect();
        let longest =
            |time: fn(&Settings) -> Duration| all.iter().map(time).max().unwrap_or_default();
        let (promise, lifetime) = (longest(|it| it.promise), longest(|it| it.lifetime));
        // The first leader may have a token that has fallen, and the next one may not be the preferred one.
        let handovers = longest(|it| it.drain_timeout) * 2;
        let settled = promise * 12 + lifetime * 23 / 10 + handovers;
        // After the leader has settled, one that went may still have its shares, and newcomers wait for theirs.
        let moves = longest(|it| it.hold) * 2 + longest(|it| it.drain_timeout) + promise * 2;
        let divided = match all.iter().any(|it| it.shares > 0) {
            true => moves * 2 + longest(|it| it.calm),
            false => Duration::ZERO,
        };
        let is_editable = all.iter().all(|it| it.lifetime == lifetime);
        let drift = all.iter().map(|it| it.clock_drift).min().unwrap_or(0);
        let id = register.clone();
        let (first, is_shared) = (machines.iter().min().cloned(), machines.len() > 1);
        let are_dates_wrong = all
            .windows(2)
            .any(|two| matches!(two, [a, b] if a.date != b.date));
        let running = RefCell::new(Rc::new(()));
        let start = move |boot: &Boot<'_, Node<I>>| {
            if first.as_ref() == Some(boot.id) && boot.time.is_zero() {
                // A run has begun. The one before it may still be there.
                running.replace(Rc::new(()));
            }
            let running = Rc::clone(&running.borrow());
            if *boot.id == id {
                // In half of the runs, somebody who knows that nobody leads has created the value.
                let first = boot
                    .seed
                    .is_multiple_of(2)
                    .then(|| Record::first(true, lifetime));
                return Ok(Node::Register(Box::new(Place {
                    register: Register::new(boot.saved.as_ref(), first),
                    lifetime: is_editable.then_some(lifetime),
                    running,
                    is_shared,
                    are_dates_wrong,
                })));
            }
            let mut settings = settings(boot.id);
            // Clocks show the same date to within a quarter of the lifetime.
            let error = settings.lifetime * u32::from(boot.seed.to_le_bytes()[7]) / 1_024;
            settings.date += date(boot.time + error);
            #[expect(clippy::cast_possible_truncation, reason = "any bits will do")]
            let me = (boot.id.clone(), boot.seed as u32 / 2);
            let replica = Replica::new(me, settings, id.clone(), running, boot.now);
            Ok::<_, ConfigError>(Node::Replica(Box::new(replica)))
        };
        let faults = Faults::none().steps(20, 200).crashes().cuts().pauses();
        Cluster::of(machines, start)
            .joiners([register])
            .config(move |config| {
                let config = config
                    .election_timeout(promise)
                    .heartbeat_interval(promise / 5);
                // A run goes on for twice two campaigns after the last fault, which is long enough for the last two invariants.
                let config = config
                    .random_timeout(promise * 2 + lifetime * 7 / 10 + (handovers + divided) / 3);
                config.max_clock_drift(f64::from(drift) / 100.0)
            })
            .inputs(|rng, ids| {
                Some(match random_command(rng, ids)? {
                    Command::SetNodes(_) => Command::Stop,
                    Command::Transfer(_) => Command::SetFit(rng.chance(700)),
                    command => command,
                })
            })
            .faults(faults.stalls().clocks().conditions().inputs())
            .invariant(move || LeaderSettles::within(settled))
            .invariant(move || SharesSettle::within(settled + divided))
    }
}
