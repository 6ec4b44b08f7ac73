//! Clients that repeat their commands until they get an answer, while nodes crash. Each command runs once. A command
//! that its client gives up runs at most once.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::StreamExt;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use streamraft::raft::{
    Applied, AppliedStream, Client, ClientError, Entry, LeaderFinder, LogLimits, Raft, Session,
    SessionError, SessionLimits, SessionRequest, Sessions,
};
use tokio::task::LocalSet;
use tokio::time::{sleep, timeout};

use crate::ms;
use crate::node::{Group, config};
use support::seeds::{is_repeated, seeds};

/// A state machine that records its commands. The answer to a command is its place.
struct Machine {
    sessions: Sessions,
    ran: Vec<u64>,
    /// Whether the state machine uses sessions. Otherwise it runs every committed command, even repeated ones.
    remembers: bool,
}

impl Machine {
    fn new(remembers: bool) -> Self {
        Self {
            sessions: Sessions::new(SessionLimits::default()),
            ran: Vec::new(),
            remembers,
        }
    }

    fn apply(&mut self, entry: &Entry) {
        let ran = &mut self.ran;
        let mut run = |data: Bytes| {
            ran.push(data.as_ref().try_get_u64().unwrap());
            Bytes::from(ran.len().to_string())
        };
        if self.remembers {
            self.sessions.apply(entry, run).unwrap();
        } else if entry.data.len() > SessionRequest::OVERHEAD {
            run(entry.data.slice(SessionRequest::OVERHEAD..));
        }
    }

    fn snapshot(&self) -> Bytes {
        let sessions = self.sessions.encode();
        let mut to = BytesMut::new();
        to.put_u64(sessions.len() as u64);
        to.put(sessions);
        self.ran.iter().for_each(|number| to.put_u64(*number));
        to.freeze()
    }

    fn restore(&mut self, mut from: Bytes) {
        let len = from.get_u64() as usize;
        let sessions = from.split_to(len);
        self.sessions = Sessions::decode(SessionLimits::default(), &sessions).unwrap();
        self.ran = from.chunks(8).map(|mut number| number.get_u64()).collect();
    }

    fn answer(&self, request: &SessionRequest) -> Result<Bytes, SessionError> {
        match self.remembers {
            true => self.sessions.answer(request),
            false => Ok(Bytes::new()),
        }
    }
}

#[derive(Clone)]
struct Place {
    client: Client<u64>,
    machine: Rc<RefCell<Machine>>,
}

/// The running nodes, as the clients know them.
#[derive(Default)]
struct Places {
    by_id: RefCell<BTreeMap<u64, Place>>,
    /// Decides which answers are lost on their way to the client.
    losses: Option<RefCell<Xoshiro256PlusPlus>>,
}

impl Places {
    fn loses_an_answer(&self) -> bool {
        let losses = self.losses.as_ref();
        losses.is_some_and(|dice| dice.borrow_mut().random_bool(0.1))
    }
}

/// Applies committed entries, and makes snapshots.
async fn tend(mut applied: AppliedStream, place: Place) {
    let mut snapshot = BytesMut::new();
    while let Some(item) = applied.next().await {
        match item {
            Applied::Entry(entry) => {
                place.machine.borrow_mut().apply(&entry);
                if entry.index % 16 == 0 {
                    let bytes = place.machine.borrow().snapshot();
                    let client = place.client.clone();
                    // The delay lets the stream be polled again first, so that this entry counts as applied.
                    tokio::task::spawn_local(async move {
                        sleep(ms(1)).await;
                        let _ = client.compact(entry.index, bytes).await;
                    });
                }
            }
            Applied::Snapshot(part) => {
                if part.offset == 0 {
                    snapshot.clear();
                }
                snapshot.extend_from_slice(&part.data);
                if part.end() == part.snapshot.len {
                    let bytes = snapshot.split().freeze();
                    place.machine.borrow_mut().restore(bytes);
                }
            }
            other => panic!("{other:?}"),
        }
    }
}

/// Three nodes and their state machines.
struct Cluster {
    group: Group,
    places: Rc<Places>,
    remembers: bool,
}

fn limits() -> LogLimits {
    LogLimits::default().trailing(4).message(64)
}

impl Cluster {
    fn new(remembers: bool, places: Places) -> Self {
        let mut cluster = Self {
            group: Group::new(3, limits()),
            places: Rc::new(places),
            remembers,
        };
        for id in 1..=3 {
            cluster.join(id);
        }
        cluster
    }

    fn join(&mut self, id: u64) {
        let node = self.group.nodes.get_mut(&id).unwrap();
        let place = Place {
            client: node.client(),
            machine: Rc::new(RefCell::new(Machine::new(self.remembers))),
        };
        tokio::task::spawn_local(tend(node.applied(0), place.clone()));
        self.places.by_id.borrow_mut().insert(id, place);
    }

    /// Crashes a node, and restarts it from its log after this time.
    async fn crash(&mut self, id: u64, away: Duration) {
        self.places.by_id.borrow_mut().remove(&id);
        let store = self.group.nodes.remove(&id).unwrap().into_store();
        self.group.run(away).await;
        let node = Raft::new(config(id, 3), limits(), store).unwrap();
        self.group.nodes.insert(id, node);
        self.join(id);
    }

    /// All state machines, after they have caught up.
    async fn machines(&mut self) -> Vec<Rc<RefCell<Machine>>> {
        self.group.deaf = None;
        self.group.run(ms(3_000)).await;
        let nodes = self.group.nodes.values();
        let last: Vec<_> = nodes.map(|node| node.log().commit()).collect();
        assert_eq!(last, [last[0]; 3], "they have caught up");
        let places = self.places.by_id.borrow();
        places
            .values()
            .map(|place| Rc::clone(&place.machine))
            .collect()
    }
}

fn gone<T>() -> Result<T, ClientError<u64>> {
    Err(ClientError::Stopped)
}

/// Asks a node like a remote client, which gets no answer if the node has crashed meanwhile.
async fn at<T>(
    places: &Places,
    id: u64,
    ask: impl AsyncFnOnce(Place) -> Result<T, ClientError<u64>>,
) -> Result<T, ClientError<u64>> {
    let Some(place) = places.by_id.borrow().get(&id).cloned() else {
        return gone();
    };
    let machine = Rc::clone(&place.machine);
    let answer = ask(place).await;
    match places.by_id.borrow().get(&id) {
        Some(still) if Rc::ptr_eq(&still.machine, &machine) => answer,
        _ => gone(),
    }
}

async fn open(places: &Places, leader_finder: &mut LeaderFinder<u64>) -> Session {
    let opened = leader_finder.ask(async |id| {
        at(places, id, async |place: Place| {
            place.client.session().await
        })
        .await
    });
    opened.await.unwrap()
}

/// Proposes a command until a node has the answer.
async fn run(
    places: &Places,
    leader_finder: &mut LeaderFinder<u64>,
    request: &SessionRequest,
) -> Bytes {
    let answered = leader_finder.ask(async |id| {
        let ask = async |place: Place| {
            place.client.propose(request).await?;
            match place.machine.borrow().answer(request) {
                Ok(_) if places.loses_an_answer() => gone(),
                Ok(answer) => Ok(answer),
                Err(SessionError::NotRun) => gone(),
                Err(error) => panic!("{error}"),
            }
        };
        at(places, id, ask).await
    });
    answered.await.unwrap()
}

fn leader_finder() -> LeaderFinder<u64> {
    LeaderFinder::new(1..=3).unwrap()
}

fn command(number: u64) -> [u8; 8] {
    number.to_be_bytes()
}

/// Thesis 6.3: "if a leader executes a command and crashes before responding, the client will retry it with a new
/// leader". Returns how often each state machine has run the command.
async fn the_leader_is_lost_before_it_answers(remembers: bool, committed: bool) -> Vec<usize> {
    let mut cluster = Cluster::new(remembers, Places::default());
    cluster.group.run(ms(100)).await;
    assert_eq!(cluster.group.leader(), Some(1));
    let (places, mut leader_finder) = (Rc::clone(&cluster.places), leader_finder());
    let mut session = cluster.group.until(open(&places, &mut leader_finder)).await;
    let request = session.request(command(7));
    let index = session.id() + 1;

    let client = cluster.group.client(1);
    let mut asking = Box::pin(client.propose(&request));
    assert!(futures::poll!(&mut asking).is_pending());
    if !committed {
        cluster.group.deaf = Some(1);
    }
    // The client goes away before it gets the answer.
    cluster.group.run(ms(1)).await;
    let logs: Vec<_> = cluster.group.nodes.values().map(Raft::log).collect();
    assert!(logs.iter().all(|log| log.durable() == index));
    assert_eq!(logs[0].commit() == index, committed);
    cluster.group.deaf = None;
    drop(asking);
    let retried = async {
        let answer = run(&places, &mut leader_finder, &request).await;
        (*leader_finder.target(), answer)
    };
    let places = Rc::clone(&cluster.places);
    places.by_id.borrow_mut().remove(&1);
    let store = cluster.group.nodes.remove(&1).unwrap().into_store();
    let (leader, answer) = cluster.group.until(retried).await;
    assert_ne!(leader, 1);
    assert_eq!(answer, if remembers { "1" } else { "" });

    let node = Raft::new(config(1, 3), limits(), store).unwrap();
    cluster.group.nodes.insert(1, node);
    cluster.join(1);
    let machines = cluster.machines().await;
    let count = |machine: &Rc<RefCell<Machine>>| machine.borrow().ran.len();
    machines.iter().map(count).collect()
}

#[tokio::test(start_paused = true)]
async fn a_command_retried_after_leader_loss_runs_once() {
    for committed in [true, false] {
        let story = async |remembers| {
            let story = the_leader_is_lost_before_it_answers(remembers, committed);
            LocalSet::new().run_until(story).await
        };
        assert_eq!(story(true).await, [1; 3]);
        assert_eq!(story(false).await, [2; 3], "but for its session");
    }
}

/// The outcome of the commands, as their clients know it.
#[derive(Default)]
struct Known {
    /// The answers, by command.
    answered: BTreeMap<u64, Bytes>,
    /// Commands that their client has given up.
    given_up: Vec<u64>,
}

/// Runs one or two commands at a time, and sometimes gives up.
async fn client(places: Rc<Places>, number: u64, seed: u64, known: Rc<RefCell<Known>>) {
    let mut dice = Xoshiro256PlusPlus::seed_from_u64(seed * 100 + number);
    let (mut leader_finder, mut other) = (leader_finder(), leader_finder());
    let mut session = open(&places, &mut leader_finder).await;
    for step in 0..12 {
        sleep(ms(dice.random_range(0..60))).await;
        let numbers = [number * 1_000 + 2 * step, number * 1_000 + 2 * step + 1];
        let [one, two] = numbers.map(|number| session.request(command(number)));
        if dice.random_bool(0.2) {
            drop(two);
            let patience = ms(dice.random_range(1..100));
            let answer = timeout(patience, run(&places, &mut leader_finder, &one)).await;
            let mut known = known.borrow_mut();
            match answer {
                Ok(answer) => drop(known.answered.insert(numbers[0], answer)),
                Err(_) => known.given_up.push(numbers[0]),
            }
            continue;
        }
        let answers = tokio::join!(
            run(&places, &mut leader_finder, &one),
            run(&places, &mut other, &two)
        );
        let mut known = known.borrow_mut();
        known.answered.insert(numbers[0], answers.0);
        known.answered.insert(numbers[1], answers.1);
    }
}

/// Returns how many commands ran more than once, and how many were answered.
async fn story(seed: u64, remembers: bool) -> (usize, usize) {
    let mut dice = Xoshiro256PlusPlus::seed_from_u64(seed);
    let losses = RefCell::new(Xoshiro256PlusPlus::seed_from_u64(seed));
    let places = Places {
        losses: Some(losses),
        ..Places::default()
    };
    let mut cluster = Cluster::new(remembers, places);
    let (known, busy) = (Rc::<RefCell<Known>>::default(), Rc::new(Cell::new(3)));
    for number in 1..=3 {
        let client = client(Rc::clone(&cluster.places), number, seed, Rc::clone(&known));
        let busy = Rc::clone(&busy);
        tokio::task::spawn_local(async move {
            client.await;
            busy.set(busy.get() - 1);
        });
    }
    let mut rounds = 0;
    while busy.get() > 0 {
        rounds += 1;
        assert!(rounds < 2_000, "nobody is answered any more");
        cluster.group.run(ms(dice.random_range(1..80))).await;
        let leader = cluster.group.leader().unwrap_or(1);
        match dice.random_range(0..6) {
            0 => cluster.crash(leader, ms(dice.random_range(0..400))).await,
            1 => {
                let anybody = dice.random_range(1..=3);
                cluster.crash(anybody, ms(dice.random_range(0..400))).await;
            }
            2 => cluster.group.deaf = Some(leader),
            _ => cluster.group.deaf = None,
        }
    }
    let machines = cluster.machines().await;
    let first = machines[0].borrow();
    for other in &machines[1..] {
        assert_eq!(other.borrow().ran, first.ran, "seed {seed}");
        assert!(other.borrow().sessions == first.sessions, "seed {seed}");
    }
    let mut counts = BTreeMap::<u64, usize>::new();
    for number in &first.ran {
        *counts.entry(*number).or_default() += 1;
    }
    let known = known.borrow();
    for (number, answer) in &known.answered {
        assert!(
            counts.contains_key(number),
            "seed {seed}: {number} was not run"
        );
        let place = first.ran.iter().position(|ran| ran == number).unwrap() + 1;
        assert!(
            !remembers || *answer == place.to_string(),
            "seed {seed}: {number}"
        );
    }
    let all: BTreeSet<_> = known.answered.keys().chain(&known.given_up).collect();
    assert!(
        counts.keys().all(|number| all.contains(number)),
        "seed {seed}"
    );
    let twice = counts.values().filter(|count| **count > 1).count();
    (twice, known.answered.len())
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn every_answered_command_runs_exactly_once_despite_crashes() {
    let (mut answered, mut without) = (0, 0);
    for seed in seeds(8) {
        let (twice, answers) = LocalSet::new().run_until(story(seed, true)).await;
        assert_eq!(twice, 0, "seed {seed}");
        answered += answers;
    }
    for seed in seeds(2) {
        without += LocalSet::new().run_until(story(seed, false)).await.0;
    }
    println!("{answered} answered; without sessions {without} would be run twice");
    if !is_repeated() {
        assert!(answered > 300);
        assert!(without > 5, "the faults are such that it matters");
    }
}

#[test]
fn a_session_client_can_run_in_a_spawned_task() {
    fn is_send<T: Send>(_: T) {}
    fn is_plain<T: Send + Sync + Unpin + 'static>() {}
    let clients = BTreeMap::<u64, Client<u64>>::new();
    is_send(async move {
        let mut leader_finder = leader_finder();
        let client = |id| clients.get(&id).ok_or(ClientError::Stopped);
        let opened = leader_finder.ask(async |id| client(id)?.session().await);
        let mut session = opened.await.unwrap();
        let request = session.request("x");
        leader_finder
            .ask(async |id| client(id)?.propose(&request).await)
            .await
    });
    is_plain::<LeaderFinder>();
    is_plain::<Session>();
    is_plain::<SessionRequest>();
    is_plain::<Sessions>();
}
