//! A simulated node with the library's log, flow control, translation and agreement. Only its state machine and its relay are toys.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes};
use streamraft::agreement::{
    Agreement, CommandId, Digest, Finding, History, Machine, Release, Standing, Undecodable,
};
use streamraft::raft::{
    Batch, Entry, Forward, Links, LogHeader, LogLimits, MemoryLog, RaftMessage, Write,
};
use streamraft::sim::{Boot, LogInput, LogNode, Output, Protocol, StateMachine};
use streamraft::{Command, Election, HardState, Message};

/// When a write that has not been applied is sent to the leader again.
const RETRY: Duration = Duration::from_secs(2);

/// A release of the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Build {
    /// It speaks protocol 1, and cannot decode new commands.
    Earlier,
    Current,
    /// Another executable that behaves like `Current`.
    Rebuilt,
    /// Its `apply` gives another state.
    Changed,
}

/// The state that survives a node's restart, besides its log.
#[derive(Clone, Debug)]
pub(super) struct Host {
    pub(super) build: Build,
    pub(super) history: History,
}

pub(super) type Hosts = Rc<RefCell<BTreeMap<u64, Host>>>;

#[derive(Clone, Debug)]
pub(super) enum Input {
    Write {
        serial: u64,
        len: usize,
        is_new: bool,
    },
    Command(Command<u64>),
}

fn id_of(mut proposal: &[u8]) -> CommandId {
    let (session, serial) = (0, proposal.get_u64());
    CommandId { session, serial }
}

#[derive(Debug, Default)]
pub(super) struct State {
    is_changed: bool,
    /// The hash after each command, by its index.
    hashes: BTreeMap<u64, u64>,
    pub(super) serials: BTreeSet<u64>,
}

impl State {
    fn hash_at(&self, index: u64) -> u64 {
        self.hashes
            .range(..=index)
            .next_back()
            .map_or(0, |it| *it.1)
    }
}

impl StateMachine for State {
    fn apply(&mut self, entry: &Entry) {
        let serial = id_of(&entry.data).serial;
        let step = serial + u64::from(self.is_changed) * 1_000;
        let hash = self.hash_at(entry.index).wrapping_add(step);
        (self.hashes).insert(entry.index, hash.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        self.serials.insert(serial);
    }

    fn snapshot(&self) -> Bytes {
        unreachable!("these runs take no snapshot")
    }

    fn restore(&mut self, _: &[u8]) {
        unreachable!("these runs take no snapshot")
    }
}

#[derive(Debug)]
pub(super) struct Node {
    id: u64,
    build: Build,
    hosts: Hosts,
    log: LogNode<u64>,
    links: Links<u64>,
    /// The entry whose digest is wanted, and the latest digest.
    wanted: Option<u64>,
    digest: Option<Arc<Digest>>,
    /// The accepted writes that are neither applied nor refused, each with the time of its last sending.
    pub(super) open: BTreeMap<CommandId, (Bytes, Option<Instant>)>,
    pub(super) refused: BTreeSet<u64>,
    forwards: Vec<(u64, RaftMessage<u64>)>,
    pub(super) is_ready: bool,
}

impl Node {
    pub(super) fn new(
        boot: &Boot<'_, Self>,
        hosts: &Hosts,
    ) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        let Host { build, history } = hosts.borrow()[boot.id].clone();
        let state = State {
            is_changed: build == Build::Changed,
            ..State::default()
        };
        let mut log = LogNode::inside(boot, LogLimits::default())?.with_state(state);
        let mut links = Links::new(log.raft_mut(), boot.seed);
        let release = Release {
            executable: build as u64 + 1,
            platform: 1,
            rules: 1,
        };
        let mut agreement = Agreement::typed(boot.now, &log.raft().cluster(), release);
        agreement.history = history;
        agreement.history.replay_unchecked(release.executable);
        links.agreement = Some(Box::new(agreement));
        Ok(Self {
            id: *boot.id,
            build,
            hosts: Rc::clone(hosts),
            log,
            links,
            wanted: None,
            digest: None,
            open: BTreeMap::new(),
            refused: BTreeSet::new(),
            forwards: Vec::new(),
            is_ready: false,
        })
    }

    pub(super) fn state(&self) -> &State {
        self.log.state().unwrap()
    }

    pub(super) fn standing(&self) -> Standing {
        self.links.agreement.as_ref().unwrap().history.standing
    }

    pub(super) fn serves_changed_state(&self) -> bool {
        self.state().is_changed
            && !self.state().serials.is_empty()
            && self.links.agreement.as_ref().unwrap().may_serve()
    }

    /// Removes the announcements that a node of protocol 1 neither makes nor reads.
    fn downgrade(&self, message: &mut RaftMessage<u64>) {
        match message {
            _ if self.build != Build::Earlier => {}
            RaftMessage::Election(message) => message.profile = None,
            RaftMessage::AppendEntries(note) if note.header.term == 0 => {
                if let Some(greeting) = note.entries.take_if(|it| it.term() == 3) {
                    let parts = greeting
                        .entries()
                        .map(|it| it.data.slice(..it.data.len().min(16)));
                    note.entries = Batch::of_proposals(1, 3, parts);
                }
            }
            RaftMessage::Mark(_) | RaftMessage::Note(_) => *message = RaftMessage::Unknown,
            _ => {}
        }
    }

    fn compare(&mut self, now: Instant) {
        let applied = self.log.applied().index;
        if let Some(index) = self.wanted.take_if(|it| *it <= applied) {
            self.digest = Some(Arc::new(Digest::exact(index, self.state().hash_at(index))));
        }
        let machine = Machine {
            applied,
            is_checked: true,
            compares: true,
            digest: self.digest.as_ref(),
            ..Machine::default()
        };
        let (wants, _) = self.links.update(now, self.log.raft_mut(), &machine);
        self.wanted = wants.digest.map(|it| it.index).or(self.wanted);
        let (agreement, raft) = (self.links.agreement.as_mut().unwrap(), self.log.raft());
        self.hosts.borrow_mut().get_mut(&self.id).unwrap().history = agreement.history.clone();
        let has_caught_up = raft.term_at(applied) == Some(raft.state().term()) && applied > 0;
        self.is_ready = has_caught_up && agreement.is_cleared(now, &raft.cluster(), || true);
    }

    fn examine(&mut self) {
        let agreement = self.links.agreement.as_mut().unwrap();
        for (member, proposals) in agreement.vetting().unwrap().take_samples() {
            let finding = |proposal: &Bytes| Finding {
                command: id_of(proposal),
                checksum: crc32fast::hash(proposal),
                error: (self.build == Build::Earlier && proposal[8] == 1).then(|| Undecodable {
                    cause: "unknown variant".to_owned(),
                }),
            };
            let findings = proposals.iter().map(finding).collect();
            agreement.on_examined(&self.log.raft().cluster(), &member, findings);
        }
    }

    fn relay(&mut self, now: Instant) {
        let applied = &self.log.state::<State>().unwrap().serials;
        self.open.retain(|id, _| !applied.contains(&id.serial));
        let raft = self.log.raft_mut();
        let Some(&leader) = raft.state().leader() else {
            return;
        };
        let unsent = self.open.iter().filter(|it| it.1.1.is_none());
        let agreement = self.links.agreement.as_mut().unwrap();
        let decision = agreement.vet(now, &raft.cluster(), unsent.map(|it| (*it.0, &it.1.0)));
        for (id, _) in decision.refused {
            self.open.remove(&id);
            self.refused.insert(id.serial);
        }
        for (id, (proposal, sent_at)) in &mut self.open {
            if decision.waiting.contains(id) || sent_at.is_some_and(|at| now < at + RETRY) {
                continue;
            }
            *sent_at = Some(now);
            if leader == self.id {
                let _ = raft.propose(proposal);
            } else {
                let mut header = LogHeader::new(raft.state().term(), 0);
                header.cluster_id = raft.state().hard_state().membership().cluster_id;
                let forward = Forward::new(header, vec![proposal.clone()], None);
                self.forwards.push((leader, RaftMessage::Forward(forward)));
            }
        }
    }
}

type Log = LogNode<u64>;

impl Protocol for Node {
    type Id = u64;
    type Message = RaftMessage<u64>;
    type Input = Input;
    type Write = Write<u64>;
    type Saved = MemoryLog<u64>;

    fn receive(&mut self, now: Instant, from: &u64, mut message: RaftMessage<u64>) {
        self.downgrade(&mut message);
        if (self.links).receive(now, self.log.raft_mut(), from, &mut message) {
            return;
        }
        match message {
            RaftMessage::Forward(it) => drop(self.log.raft_mut().propose(&it.proposals[0])),
            other => self.log.receive(now, from, other),
        }
    }

    fn ask(&mut self, now: Instant, input: Input) -> bool {
        match input {
            Input::Command(command) => self.log.ask(now, LogInput::Command(command)),
            Input::Write {
                serial,
                len,
                is_new,
            } => {
                let mut proposal = serial.to_be_bytes().to_vec();
                proposal.put_bytes(is_new.into(), len);
                self.open.insert(id_of(&proposal), (proposal.into(), None));
                true
            }
        }
    }

    fn handle_timeout(&mut self, now: Instant) {
        self.log.handle_timeout(now);
    }

    fn poll_timeout(&self) -> Option<Instant> {
        self.log.poll_timeout()
    }

    fn poll_output(&mut self, now: Instant) -> Option<Output<u64, RaftMessage<u64>, Write<u64>>> {
        self.compare(now);
        self.examine();
        self.relay(now);
        let (to, mut message) = loop {
            let forward = || self.forwards.pop().map(|it| Output::Send(it.0, it.1));
            match self.log.poll_output(now).or_else(forward) {
                Some(Output::Send(to, message)) => {
                    if self.links.try_send(|| now, self.log.raft(), &to, &message) {
                        break (to, message);
                    }
                }
                Some(write) => return Some(write),
                None => break self.links.poll_output(now, self.log.raft())?,
            }
        };
        self.downgrade(&mut message);
        assert!(message != RaftMessage::Unknown && message.size() <= 16_064);
        Some(Output::Send(to, message))
    }

    fn appended(&mut self, now: Instant) {
        self.log.appended(now);
    }

    fn waits_for_disk(&self) -> bool {
        self.log.waits_for_disk()
    }

    fn write(saved: &mut MemoryLog<u64>, write: Write<u64>) {
        Log::write(saved, write);
    }

    fn elections(&self) -> impl Iterator<Item = (u64, &Election<u64>)> {
        self.log.elections()
    }

    fn hard_states(saved: &MemoryLog<u64>) -> impl Iterator<Item = (u64, &HardState<u64>)> {
        Log::hard_states(saved)
    }

    fn messages(message: &RaftMessage<u64>) -> impl Iterator<Item = (u64, &Message<u64>)> {
        Log::messages(message)
    }

    fn disconnected() -> Option<RaftMessage<u64>> {
        Log::disconnected()
    }
}
