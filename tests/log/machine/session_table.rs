//! The sessions of a state machine beside a simple model. Each proposed command runs at most once, even if it is
//! proposed again, late or out of order. All replicas end up equal, also those that were restored from a snapshot.

use std::collections::BTreeSet;

use bytes::Bytes;
use proptest::prelude::*;
use streamraft::raft::{
    Batch, Entry, Session, SessionError, SessionLimits, SessionRequest, Sessions,
};
use support::seeds::for_any;

const SESSIONS: usize = 3;
const ANSWERS: usize = 3;
const ANSWER_BYTES: usize = 4;

fn limits() -> SessionLimits {
    let limits = SessionLimits::default().sessions(SESSIONS as u64);
    limits
        .answers(ANSWERS as u64)
        .answer_bytes(ANSWER_BYTES as u64)
}

/// A replica. Its answer to a command is the number of commands before it, so that a command that runs twice changes
/// all later answers.
#[derive(Clone)]
struct Replica {
    sessions: Sessions,
    ran: Vec<Bytes>,
    applied: usize,
}

impl Replica {
    fn new() -> Self {
        Self {
            sessions: Sessions::new(limits()),
            ran: Vec::new(),
            applied: 0,
        }
    }

    fn apply(&mut self, entry: &Entry) -> Result<Option<Bytes>, SessionError> {
        self.applied += 1;
        let ran = &mut self.ran;
        self.sessions.apply(entry, |data| {
            let answer = ran.len().to_string();
            ran.push(data);
            answer.into()
        })
    }

    /// The replica after a restart from its snapshot.
    fn restored(&self) -> Self {
        let bytes = self.sessions.encode();
        let sessions = Sessions::decode(limits(), &bytes).unwrap();
        assert_eq!(sessions.encode(), bytes);
        Self {
            sessions,
            ..self.clone()
        }
    }
}

/// A proposal, and what it means.
#[derive(Clone)]
enum Proposal {
    Open,
    Close(u64),
    Command {
        id: (u64, u64),
        settled: u64,
        bytes: Bytes,
    },
}

impl Proposal {
    fn of(request: &SessionRequest) -> Self {
        Self::Command {
            id: (request.session(), request.serial()),
            settled: request.settled(),
            bytes: request.proposal().clone(),
        }
    }

    fn bytes(&self) -> Bytes {
        match self {
            Self::Open => Session::open(),
            Self::Close(session) => Session::new(*session).close(),
            Self::Command { bytes, .. } => bytes.clone(),
        }
    }
}

/// The result of a proposal in the model.
#[derive(Debug)]
enum Outcome {
    Opened { evicted: Option<u64> },
    Closed,
    Run(Bytes),
    Repeated(Bytes),
    Expired,
    Settled,
    Full,
}

/// The model: a list of sessions, the least recently used first.
#[derive(Default)]
struct Plain {
    sessions: Vec<PlainSession>,
    ran: usize,
}

struct PlainSession {
    id: u64,
    settled: u64,
    answers: Vec<(u64, Bytes)>,
}

impl Plain {
    fn apply(&mut self, index: u64, proposal: &Proposal) -> Outcome {
        match proposal {
            Proposal::Open => self.open(index),
            Proposal::Close(session) => self.close(*session),
            Proposal::Command { id, settled, .. } => self.command(*id, *settled),
        }
    }

    fn close(&mut self, session: u64) -> Outcome {
        let before = self.sessions.len();
        self.sessions.retain(|kept| kept.id != session);
        if self.sessions.len() < before {
            Outcome::Closed
        } else {
            Outcome::Expired
        }
    }

    fn open(&mut self, id: u64) -> Outcome {
        let is_full = self.sessions.len() == SESSIONS;
        let evicted = is_full.then(|| self.sessions.remove(0).id);
        self.sessions.push(PlainSession {
            id,
            settled: 0,
            answers: Vec::new(),
        });
        Outcome::Opened { evicted }
    }

    fn command(&mut self, (session, serial): (u64, u64), settled: u64) -> Outcome {
        let at = self.sessions.iter().position(|kept| kept.id == session);
        let Some(at) = at else {
            return Outcome::Expired;
        };
        let mut kept = self.sessions.remove(at);
        kept.settled = kept.settled.max(settled);
        kept.answers.retain(|(serial, _)| *serial > kept.settled);
        let known = kept.answers.iter().find(|(known, _)| *known == serial);
        let bytes: usize = kept.answers.iter().map(|(_, answer)| answer.len()).sum();
        let outcome = if serial <= kept.settled {
            Outcome::Settled
        } else if let Some((_, answer)) = known {
            Outcome::Repeated(answer.clone())
        } else if kept.answers.len() == ANSWERS || bytes >= ANSWER_BYTES {
            Outcome::Full
        } else {
            let answer = Bytes::from(self.ran.to_string());
            self.ran += 1;
            kept.answers.push((serial, answer.clone()));
            Outcome::Run(answer)
        };
        self.sessions.push(kept);
        outcome
    }
}

/// Clients, the log, and three replicas: one that applies at once, one that lags, and one that is restored from
/// snapshots.
struct World {
    clients: Vec<(Session, Vec<SessionRequest>)>,
    /// All commands, committed or not.
    said: Vec<Proposal>,
    log: Vec<Entry>,
    plain: Plain,
    replicas: [Replica; 3],
    run: BTreeSet<(u64, u64)>,
    outcomes: BTreeSet<&'static str>,
}

impl World {
    fn new() -> Self {
        Self {
            clients: Vec::new(),
            said: Vec::new(),
            log: Vec::new(),
            plain: Plain::default(),
            replicas: [Replica::new(), Replica::new(), Replica::new()],
            run: BTreeSet::new(),
            outcomes: BTreeSet::new(),
        }
    }

    fn commit(&mut self, proposal: &Proposal) {
        let index = self.log.len() as u64 + 1;
        let batch = Batch::of_proposals(index, 1, [proposal.bytes()]).unwrap();
        let entry = batch.entries().next().unwrap();
        let replica = &mut self.replicas[0];
        let before = replica.ran.len();
        let answer = replica.apply(&entry).unwrap();
        let has_run = replica.ran.len() > before;
        let outcome = self.plain.apply(index, proposal);
        match &outcome {
            Outcome::Run(expected) => assert!(has_run && answer.as_ref() == Some(expected)),
            Outcome::Repeated(expected) => {
                assert!(!has_run && answer.as_ref() == Some(expected));
            }
            _ => assert!(!has_run && answer.is_none(), "{outcome:?}"),
        }
        self.check(index, proposal, &outcome);
        self.log.push(entry);
    }

    fn check(&mut self, index: u64, proposal: &Proposal, outcome: &Outcome) {
        let sessions = &self.replicas[0].sessions;
        assert_eq!(sessions.len(), self.plain.sessions.len(), "at {index}");
        let seen = match outcome {
            Outcome::Opened { evicted } => {
                assert!(sessions.contains(index));
                assert!(evicted.is_none_or(|evicted| !sessions.contains(evicted)));
                if evicted.is_some() {
                    "evicted"
                } else {
                    "opened"
                }
            }
            Outcome::Closed => "closed",
            Outcome::Run(_) => "run",
            Outcome::Repeated(_) => "repeated",
            Outcome::Expired => "expired",
            Outcome::Settled => "settled",
            Outcome::Full => "full",
        };
        self.outcomes.insert(seen);
        if let Proposal::Command { id, settled, .. } = proposal {
            let request = SessionRequest::new(id.0, id.1, *settled, "").unwrap();
            let answer = sessions.answer(&request);
            match outcome {
                Outcome::Run(given) => {
                    assert_eq!(answer.as_ref(), Ok(given));
                    assert!(self.run.insert(*id), "{id:?} has run twice");
                }
                Outcome::Repeated(given) => {
                    assert_eq!(answer.as_ref(), Ok(given));
                    assert!(self.run.contains(id));
                }
                Outcome::Full => assert_eq!(answer, Err(SessionError::NotRun)),
                Outcome::Settled => assert_eq!(answer, Err(SessionError::Settled)),
                _ => assert_eq!(answer, Err(SessionError::Expired)),
            }
        }
    }

    fn act(&mut self, (kind, a, b): (u8, u8, u16)) {
        let (count, b) = (self.clients.len(), usize::from(b));
        match kind % 16 {
            0 => {
                self.commit(&Proposal::Open);
                let session = Session::new(self.log.len() as u64);
                self.clients.push((session, Vec::new()));
            }
            1..=6 if count > 0 => {
                // A recent session, so that some are used and others are evicted.
                let at = count - 1 - usize::from(a) % count.min(SESSIONS + 1);
                let (session, held) = &mut self.clients[at];
                let request = session.request(self.said.len().to_string());
                let proposal = Proposal::of(&request);
                self.said.push(proposal.clone());
                if b % 3 > 0 {
                    held.push(request.clone());
                }
                // Otherwise it is committed late or never.
                if b % 4 > 0 {
                    self.commit(&proposal);
                }
            }
            7..=10 if !self.said.is_empty() => {
                let latest = self
                    .said
                    .len()
                    .min(if a % 4 == 0 { usize::MAX } else { 12 });
                let proposal = self.said[self.said.len() - 1 - b % latest].clone();
                self.commit(&proposal);
            }
            11 if count > 0 && a % 4 == 0 => {
                let lately = b % count.min(SESSIONS);
                let session = self.clients[count - 1 - lately].0.id();
                self.commit(&Proposal::Close(session));
            }
            11 | 12 if count > 0 => {
                let held = &mut self.clients[usize::from(a) % count].1;
                if !held.is_empty() {
                    drop(held.remove(b % held.len()));
                }
            }
            13 => self.catch_up(1, b % 8),
            14 => self.replicas[1] = self.replicas[1].restored(),
            // A snapshot of another replica, and the entries after it.
            15 => {
                self.replicas[2] = self.replicas[usize::from(a) % 2].restored();
                self.catch_up(2, b % 4);
            }
            _ => {}
        }
    }

    fn catch_up(&mut self, replica: usize, most: usize) {
        let replica = &mut self.replicas[replica];
        for entry in self.log.iter().skip(replica.applied).take(most) {
            replica.apply(entry).unwrap();
        }
    }

    fn end(mut self) -> BTreeSet<&'static str> {
        for replica in 1..3 {
            self.catch_up(replica, usize::MAX);
        }
        let [first, others @ ..] = &self.replicas;
        for other in others {
            assert_eq!(other.sessions, first.sessions);
            assert_eq!(other.sessions.encode(), first.sessions.encode());
            assert_eq!(other.ran, first.ran);
        }
        assert_eq!(first.ran.len(), self.run.len());
        self.outcomes
    }
}

fn run(acts: Vec<(u8, u8, u16)>) -> BTreeSet<&'static str> {
    let mut world = World::new();
    for act in acts {
        world.act(act);
    }
    world.end()
}

#[test]
fn each_command_runs_at_most_once_and_replicas_stay_equal() {
    let acts = proptest::collection::vec(any::<(u8, u8, u16)>(), 0..400);
    for_any(256, acts, |acts| {
        run(acts);
    });
}

#[test]
fn any_bytes_decode_to_sessions_or_an_error() {
    let bytes = proptest::collection::vec(any::<u8>(), 0..200);
    for_any(256, bytes, |bytes| {
        if let Ok(sessions) = Sessions::decode(SessionLimits::default(), &bytes) {
            assert_eq!(sessions.encode(), bytes.clone());
        }
        // The same bytes as a proposal.
        if let Some(batch) = Batch::of_proposals(1, 1, [&bytes]) {
            let mut replica = Replica::new();
            for entry in batch.entries() {
                let _ = replica.apply(&entry);
            }
            assert!(replica.ran.is_empty(), "it has no session");
        }
    });
}

#[test]
fn the_random_runs_reach_every_outcome() {
    use proptest::strategy::{Strategy, ValueTree};
    use proptest::test_runner::TestRunner;

    let mut runner = TestRunner::deterministic();
    let acts = proptest::collection::vec(any::<(u8, u8, u16)>(), 400);
    let mut seen = BTreeSet::new();
    for _ in 0..4 {
        seen.extend(run(acts.new_tree(&mut runner).unwrap().current()));
    }
    let all = [
        "closed", "evicted", "expired", "full", "opened", "repeated", "run", "settled",
    ];
    assert_eq!(seen.into_iter().collect::<Vec<_>>(), all);
}
