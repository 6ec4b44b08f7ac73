//! One node with a log: the shipping [`Replication`], its clock, its disk, the writes that wait for the disk, and what happens to
//! the node in one step.

use std::sync::Arc;
use std::time::Instant;

use streamraft::raft::{
    CompactError, RaftMessage, ReadIndex, Replication, SavedCommit, Snapshot, SnapshotPart, Write,
};
use streamraft::{Command, MsgRouter, NodeType};

use crate::log::bounds::Bounds;
use crate::log::disk::{Disk, Found, Log};
use crate::log::judge::{Fault, Sight, see};
use crate::log::letters::Letter;
use crate::log::view::view;
use crate::tables::{self, Core};
use crate::view::{TICK, Value};

/// An input to a node.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Input<'a> {
    Letter(&'static Letter),
    /// The clock ticks. The node does nothing.
    Tick,
    /// The node is polled.
    Fire,
    /// The current flush ends.
    Flushed,
    /// The current flush fails, and another one begins.
    Failed,
    /// The node is killed and starts from its disk, which has kept this many of the unflushed entries and other writes.
    Crash(u8),
    /// The node is killed and starts from its other disk.
    Swap,
    /// An entry with this name is proposed.
    Propose(u8),
    /// A read that must see everything up to this index.
    Read(u8),
    /// The node takes a snapshot of its state machine, which has applied everything that is committed.
    Compact,
    Order(u32, &'a Command<u8>),
}

pub(crate) type Node = tables::Node<Body>;
pub(crate) type Step = tables::Step<Body>;

/// The values that rules read of a node.
pub(crate) struct Facts {
    /// A digest that distinguishes states with the same view.
    pub(crate) exact: u64,
    pub(crate) term: u64,
    pub(crate) leads: bool,
    pub(crate) commit: u64,
    /// The log that the node works with, and the part of it that survives a crash.
    pub(crate) log: Log,
    pub(crate) disk: Log,
    /// The id and the log of the disk that is not mounted, if the node has ever run on that disk.
    unmounted: Option<(u32, Log)>,
    /// The term on the disk. The node never falls behind it.
    pub(crate) saved_term: u64,
    pub(crate) voters: Vec<u8>,
    /// How many unflushed entries and other writes a crash can lose.
    pub(crate) tears: u8,
}

/// The parts of a node.
#[derive(Clone, Debug)]
pub(crate) struct Body {
    pub(crate) raft: Replication<u8>,
    pub(crate) now: Instant,
    /// The flushed data.
    disk: Disk,
    unmounted: Disk,
    /// Writes that were handed over but not flushed, and how many of them the current flush covers.
    pending: Vec<Write<u8>>,
    flushing: Option<usize>,
    /// Waiting reads, each with the index that it must see.
    reads: Vec<(ReadIndex, u64)>,
    starts: u8,
    saved_commit: SavedCommit,
    /// Whether the node may found a cluster. `None`: it needs no permission.
    pub(crate) is_permitted: Option<bool>,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = self.body.raft.state().node_type();
        let all = |log: &Log| -> Vec<_> { log.all().map(|held| held.position.term).collect() };
        write!(
            f,
            "{} {kind:?} term {} log {:?} commit {} disk {:?}",
            self.id,
            self.term,
            all(&self.log),
            self.commit,
            all(&self.disk)
        )
    }
}

impl Node {
    pub(crate) fn is_saved(&self) -> bool {
        self.body.raft.is_saved()
    }

    /// The flushed log on the disk to which `leader` has tied this voter's vote.
    pub(crate) fn voting_disk(&self, leader: &Self) -> &Log {
        let membership = leader.body.raft.state().hard_state().membership();
        let mut votes = membership.voters.iter().zip(&membership.disks);
        match &self.unmounted {
            Some((disk, log)) if votes.any(|vote| vote == (&self.id, disk)) => log,
            _ => &self.disk,
        }
    }

    pub(crate) fn is_flushing(&self) -> bool {
        self.body.flushing.is_some()
    }
}

impl Core for Body {
    type Bounds = Bounds;
    type Input<'a> = Input<'a>;
    type Message = RaftMessage<u8>;
    type Fault = Fault;
    type Parsed = u64;
    type Facts = Facts;

    fn id(&self) -> u8 {
        *self.raft.election().node_id()
    }

    fn view(&self, _: &Bounds) -> (String, u64) {
        let rest = (
            &self.disk,
            &self.unmounted,
            &self.pending,
            self.flushing,
            &self.reads,
            self.saved_commit.position,
        );
        view(&self.raft, self.now, &rest)
    }

    fn facts(&self, _: &Bounds, exact: u64) -> Facts {
        let state = self.raft.state();
        let hard_state = self.disk.hard_state.as_ref();
        Facts {
            exact,
            term: state.term(),
            leads: self.is_elected(),
            commit: self.raft.commit(),
            log: self.whole().log(),
            disk: self.disk.log(),
            unmounted: (self.unmounted.hard_state.as_ref())
                .map(|it| (it.disk(), self.unmounted.log())),
            saved_term: hard_state.map_or(0, streamraft::HardState::term),
            voters: state.voters().to_vec(),
            tears: self.tears(),
        }
    }

    fn is_twin(&self, exact: &u64, node: &Node) -> bool {
        *exact != node.exact
    }

    fn code(input: Input<'_>) -> u32 {
        match input {
            Input::Tick => 0,
            Input::Fire => 1,
            Input::Flushed => 2,
            Input::Failed => 3,
            Input::Compact => 4,
            Input::Swap => 6,
            Input::Order(number, _) => 16 + number,
            Input::Crash(kept) => 32 + u32::from(kept),
            Input::Propose(name) => 256 + u32::from(name),
            Input::Read(least) => 512 + u32::from(least),
            Input::Letter(letter) => 1_024 + letter.number,
        }
    }

    /// Takes one step with this input. Writes are handed over at once, a flush begins as soon as it may, and all output is sent.
    fn step(&self, bounds: &Bounds, input: Input<'_>) -> Step {
        let mut body = self.clone();
        let mut step = Step::new(self.clone(), Vec::new(), None);
        match input {
            Input::Letter(letter) => {
                let message = letter.message.clone();
                body.raft.receive(body.now, &letter.from, message);
            }
            Input::Tick => {
                body.now += TICK;
                // The node is not polled.
                return Step { body, ..step };
            }
            Input::Fire => body.raft.handle_timeout(body.now),
            Input::Flushed => body.flush(),
            Input::Failed => {
                body.flushing = None;
                body.raft.flush_failed(body.now);
            }
            Input::Crash(kept) => match body.crash(bounds, kept.into()) {
                Some(started) => {
                    body = started;
                    body.restore_commit(&mut step);
                }
                None => step.fault = Some(Fault::Damaged),
            },
            Input::Swap => body = body.swap(bounds),
            // A refused proposal, read or command changes nothing.
            Input::Propose(name) => {
                let _ = body.raft.propose(&[name]);
            }
            Input::Read(least) => {
                if let Ok(read) = body.raft.read(body.now) {
                    body.reads.push((read, least.into()));
                }
            }
            Input::Compact => body.compact(&mut step),
            Input::Order(_, order) => {
                let _ = body.raft.command(body.now, order.clone());
            }
        }
        body.settle(bounds, &mut step);
        body.answer(&mut step);
        step.fault = step.fault.or_else(|| body.judge(self, input));
        if bounds.tie_breakers.contains(&body.id()) && body.serves() {
            step.fault = step.fault.or(Some(Fault::TieBreakerServes));
        }
        if bounds.truncates_lists {
            let (was, is) = (self.raft.state(), body.raft.state());
            step.sights
                .add_if(Sight::ListIgnored, was.target().len() < is.target().len());
            let is_evicted = is.hard_state().membership().target != bounds.voters;
            step.fault = step.fault.or(is_evicted.then_some(Fault::MajorityEvicted));
        }
        if bounds.waits_for_need(body.id()) && matches!(input, Input::Letter(_)) {
            body.judge_retry(self, &mut step);
        }
        see(
            &mut step.sights,
            self,
            &body,
            matches!(input, Input::Letter(_)),
        );
        step.body = body;
        step
    }
}

impl Body {
    /// Starts a node that has never run.
    pub(crate) fn new(bounds: &Bounds, id: u8, now: Instant) -> Self {
        let started = Self::start(bounds, id, Disk::default(), now, 0);
        started.expect("good settings")
    }

    fn start(bounds: &Bounds, id: u8, disk: Disk, now: Instant, starts: u8) -> Option<Self> {
        let config = bounds.config(id, starts);
        let mut raft = Replication::new(config, bounds.limits(), disk.recovered(), now).ok()?;
        let is_permitted = bounds.permitted.as_ref().map(|it| it.contains(&id));
        is_permitted.inspect(|it| raft.permit_founding(*it));
        if bounds.narrow {
            // The first measured flush sets the limit to the size of a message. No later one is measured.
            raft.begin_flush(now);
            raft.flushed_at(now);
        }
        Some(Self {
            raft,
            now,
            disk,
            unmounted: Disk::default(),
            pending: Vec::new(),
            flushing: None,
            reads: Vec::new(),
            starts,
            saved_commit: SavedCommit::default(),
            is_permitted,
        })
    }

    /// The content of the disk once all pending writes are on it, and the entries that wait for a later flush.
    fn whole(&self) -> Disk {
        let mut disk = self.disk.clone();
        self.pending.iter().for_each(|write| disk.apply(write));
        let mut raft = self.raft.clone();
        raft.begin_flush(self.now);
        while let Some(write) = raft.poll_write() {
            disk.apply(&write);
            raft.begin_flush(self.now);
        }
        disk
    }

    /// How many entries and other writes wait for the disk.
    fn tears(&self) -> u8 {
        let units = self.pending.iter().map(units).sum::<usize>();
        u8::try_from(units).expect("few")
    }

    fn hand_over(&mut self) -> bool {
        let before = self.pending.len();
        while let Some(write) = self.raft.poll_write() {
            self.pending.push(write);
        }
        self.pending.len() > before
    }

    fn settle(&mut self, bounds: &Bounds, step: &mut Step) {
        let is_slow = bounds.slow.contains(&self.id());
        loop {
            let mut is_idle = !self.hand_over();
            if self.raft.wants_flush() {
                self.raft.begin_flush(self.now);
                self.flushing = Some(self.pending.len());
                is_idle = false;
            }
            while let Some(output) = self.raft.poll_output() {
                is_idle = false;
                self.come_out(output, step);
            }
            // Nothing can be read while it is being written.
            while self.pending.is_empty()
                && let Some(read) = self.raft.poll_read()
            {
                is_idle = false;
                match self.disk.read(read) {
                    Found::Entries(batch) => self.raft.entries_read(batch),
                    Found::Part(offset, data) => self.raft.snapshot_read(offset, data),
                }
            }
            if self.flushing.is_some() && !is_slow {
                is_idle = false;
                self.flush();
            }
            if is_idle {
                return;
            }
        }
    }

    fn come_out(&mut self, output: MsgRouter<u8, RaftMessage<u8>>, step: &mut Step) {
        if self.disk.hard_state.as_ref() != Some(self.raft.state().hard_state()) {
            step.fault = step.fault.or(Some(Fault::SaidUnsaved));
        }
        let MsgRouter::ToNode(to, mut message) = output else {
            return;
        };
        if let RaftMessage::Election(said) = &mut message
            && said.membership.is_none()
        {
            // The sender leaves out the membership if the receiver holds it (`../letters.rs`).
            let membership = self.raft.state().hard_state().membership();
            said.membership = Some(Arc::clone(membership));
        }
        if let RaftMessage::AppendEntriesResponse(ack) = &message {
            let is_there = self.disk.log().last().position.index >= ack.matched;
            let fault = (!is_there).then_some(Fault::AckedUnsaved);
            step.fault = step.fault.or(fault);
            step.sights.add_if(Sight::Refusal, ack.conflict.is_some());
        }
        step.sights.add_if(
            Sight::Part,
            matches!(message, RaftMessage::InstallSnapshot(_)),
        );
        step.sent.push((0, to, message));
    }

    fn flush(&mut self) {
        if let Some(count) = self.flushing.take() {
            for write in self.pending.drain(..count) {
                self.disk.apply(&write);
            }
            self.raft.flushed();
        }
    }

    /// Restarts the node with a prefix of the unflushed writes. The prefix may end within a batch.
    fn crash(&self, bounds: &Bounds, mut kept: usize) -> Option<Self> {
        let mut disk = self.disk.clone();
        for write in &self.pending {
            match write {
                Write::Append(batch) => disk.append(batch, kept),
                _ if kept > 0 => disk.apply(write),
                _ => {}
            }
            kept = kept.saturating_sub(units(write));
            if kept == 0 {
                break;
            }
        }
        if bounds.forgetful {
            disk.forget();
        }
        let newer = self
            .raft
            .commit_to_save(&self.saved_commit)
            .filter(|_| bounds.replays);
        Some(Self {
            unmounted: self.unmounted.clone(),
            saved_commit: newer.unwrap_or_else(|| self.saved_commit.clone()),
            ..Self::start(bounds, self.id(), disk, self.now, self.starts + 1)?
        })
    }

    /// Takes over the stored commit index, whose entries are then judged as committed.
    fn restore_commit(&mut self, step: &mut Step) {
        let before = self.raft.commit();
        self.raft.restore_commit(&self.saved_commit);
        step.sights
            .add_if(Sight::Replayed, self.raft.commit() > before);
        if self.raft.commit() < self.saved_commit.position.index {
            step.fault = Some(Fault::CommitFell);
        }
    }

    fn swap(self, bounds: &Bounds) -> Self {
        let started = Self::start(bounds, self.id(), self.unmounted, self.now, self.starts + 1);
        Self {
            unmounted: self.disk,
            ..started.expect("a flushed disk")
        }
    }

    fn compact(&mut self, step: &mut Step) {
        let commit = self.raft.commit();
        let Some(held) = self.whole().log().at(commit) else {
            return;
        };
        let state = held.state();
        let (len, checksum) = (state.len() as u64, crc32(&state));
        let snapshot = Snapshot::new(held.position, len, checksum);
        // The snapshot has one part, because the log takes the next part only after a flush.
        match self.raft.compact(&SnapshotPart::new(snapshot, 0, state)) {
            Ok(()) => {}
            Err(CompactError::Position { .. } | CompactError::Busy) => return,
            Err(_) => step.fault = Some(Fault::Damaged),
        }
        self.hand_over();
        step.sights.add(Sight::Compacted);
    }

    /// Answers the reads that are ready.
    fn answer(&mut self, step: &mut Step) {
        let mut reads = std::mem::take(&mut self.reads);
        reads.retain(|(read, least)| match self.raft.confirm_read(read) {
            Ok(false) => true,
            Ok(true) if read.index > self.raft.commit() => true,
            Ok(true) => {
                step.sights.add(Sight::Answered);
                if read.index < *least {
                    step.fault = step.fault.or(Some(Fault::StaleRead));
                }
                false
            }
            Err(_) => false,
        });
        self.reads = reads;
    }

    /// Whether the node leads or stands in. A stand-in shows itself as a candidate, but must keep all rules of a leader.
    fn is_elected(&self) -> bool {
        self.raft.state().node_type() == NodeType::Leader || self.stands_in()
    }

    pub(crate) fn stands_in(&self) -> bool {
        self.raft.state().node_type() == NodeType::Candidate
            && Value::of(&format!("{:?}", self.raft.election()))
                .field("role")
                .name()
                == "Leader"
    }

    /// Checks that a voter whose log is needed still knows that one tick after a lost ballot.
    fn judge_retry(&self, before: &Self, step: &mut Step) {
        let campaigns = |it: &Self| it.raft.state().node_type() == NodeType::Candidate;
        let (state, id) = (self.raft.state(), self.id());
        let is_overtaken = state.term() > before.raft.state().term()
            && state.hard_state().voted_for() != Some(&id);
        let has_lost = campaigns(before) && (!campaigns(self) || is_overtaken);
        if !has_lost || before.stands_in() || before.is_log_needed() != Some(true) {
            return;
        }
        let mut later = self.clone();
        later.raft.handle_timeout(self.now + TICK);
        let fault = (later.is_log_needed() == Some(false)).then_some(Fault::NeedForgotten);
        step.fault = step.fault.or(fault);
        step.sights.add_if(Sight::StandInRetries, campaigns(&later));
    }

    /// Whether a refusal has begun this tie-breaker's turn. Returns `None` if its wait has
    /// restarted, because it has heard a leader or cast a vote.
    fn is_log_needed(&self) -> Option<bool> {
        let text = format!("{:?}", self.raft.election());
        let election = Value::of(&text);
        let stand_in = election.field("stand_in");
        let mut need = stand_in.field("need").items().iter();
        (stand_in.field("skipped_turns").number() > 0).then(|| need.any(|it| it.name() == "Log"))
    }

    /// Whether the node shows itself as a leader, or would accept a request.
    fn serves(&self) -> bool {
        let (state, mut raft) = (self.raft.state(), self.raft.clone());
        state.node_type() == NodeType::Leader
            || state.lease().is_some()
            || raft.propose(b"x").is_ok()
            || raft.read(self.now).is_ok()
    }

    /// Checks the rules that concern a single node.
    fn judge(&self, before: &Self, input: Input<'_>) -> Option<Fault> {
        let (log, old) = (self.whole().log(), before.whole().log());
        let term = |index| self.raft.term_at(index);
        let differs = log
            .all()
            .any(|held| term(held.position.index) != Some(held.position.term));
        if differs || self.raft.last() != log.last().position {
            return Some(Fault::StoreApart);
        }
        if matches!(input, Input::Crash(_) | Input::Swap) {
            return None;
        }
        let leads = |body: &Self| body.is_elected().then(|| body.raft.state().term());
        let kept = |held: crate::log::disk::Held| log.covers(held);
        if leads(self).is_some() && leads(self) == leads(before) && !old.all().all(kept) {
            return Some(Fault::Rewritten);
        }
        (self.raft.commit() < before.raft.commit()).then_some(Fault::CommitFell)
    }

    /// Whether an entry was replaced by another since `before`.
    pub(crate) fn has_truncated(&self, before: &Self) -> bool {
        let (log, old) = (self.whole().log(), before.whole().log());
        old.all().any(|held| !log.covers(held))
    }

    /// The last index that the snapshot covers.
    pub(crate) fn snapshot(&self) -> u64 {
        let snapshot = self.raft.snapshot();
        snapshot.map_or(0, |snapshot| snapshot.position.index)
    }

    /// Whether the node has not restarted since `before`.
    pub(crate) fn has_run_since(&self, before: &Self) -> bool {
        self.starts == before.starts
    }

    pub(crate) fn has_crashed(&self) -> bool {
        self.starts > 0
    }

    pub(crate) fn waiting_reads(&self) -> usize {
        self.reads.len()
    }
}

/// How many parts of a write can reach the disk without the rest.
fn units(write: &Write<u8>) -> usize {
    match write {
        Write::Append(batch) => batch.len(),
        _ => 1,
    }
}

/// CRC-32 (IEEE), bit by bit.
fn crc32(bytes: &[u8]) -> u32 {
    let bit = |sum: u32, _| (sum >> 1) ^ (0xedb8_8320 & (sum & 1).wrapping_neg());
    let byte = |sum: u32, byte: &u8| (0..8).fold(sum ^ u32::from(*byte), bit);
    !bytes.iter().fold(!0, byte)
}
