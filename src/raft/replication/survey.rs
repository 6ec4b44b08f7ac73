//! The leader asks all members about their state machines: which rules they allow, and the digests of their states.
//!
//! A round of questions begins every `leadership_timeout`. If all members allow newer rules in one round, the leader appends the entry that
//! puts them in force. Nothing else is stored. A survey stands beside its [`Replication`], so a log without one pays nothing.
//!
//! A question is an [`AppendEntries`] of term 0, which no leader has. A node without a survey discards it as stale, in silence.
//! Such a node never asks, so it never gets an [`answer`].

mod answer;
mod comparison;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Buf;

use super::{LogRole, Replication};
use crate::raft::history::{Digest, Verdict};
use crate::raft::message::{AppendEntries, LogHeader, RaftMessage};
use crate::raft::note::Topic;
use crate::raft::session::rules_proposal;
use crate::types::id::Id;
use crate::types::message::{LogPosition, MsgRouter};

use answer::Answer;
use comparison::Comparison;

/// How often the leader names the members that hold new rules back.
const REMINDER: Duration = Duration::from_secs(60);

/// Every rolling update holds new rules back for a while, so the reminder is a warning only after this time.
const UPDATE_TIME: Duration = Duration::from_secs(600);

/// The state machine of this node, as a survey sees it.
#[derive(Clone, Copy, Debug)]
pub(in crate::raft) struct MachineView<'a> {
    pub(in crate::raft) applied: u64,
    pub(in crate::raft) newest: u32,
    /// Can be above `newest`, by the operator's mistake.
    pub(in crate::raft) allowed: u32,
    pub(in crate::raft) in_force: u32,
    pub(in crate::raft) compares: bool,
    pub(in crate::raft) is_typed: bool,
    /// The node is not ready until a majority has shared its state.
    pub(in crate::raft) is_unconfirmed: bool,
    pub(in crate::raft) digest: Option<&'a Arc<Digest>>,
    /// The entry whose digest has failed, or 0.
    pub(in crate::raft) failed: u64,
}

impl MachineView<'_> {
    fn rules(&self) -> u32 {
        self.allowed.min(self.newest)
    }
}

#[derive(Debug)]
pub(in crate::raft) struct Survey<I> {
    leading: Option<Leading<I>>,
    /// The leader that waits for a report, and the header for it.
    question: Option<(I, LogHeader)>,
    /// The entry after which the states are compared, or 0.
    compared: u64,
    /// The leader's latest verdict on this node in that comparison.
    verdict: Verdict,
    /// The complete hash that this verdict is about, if the leader has named it.
    judged: Option<u64>,
    /// Whether the leader wants a thorough digest. `None`: its state is not typed, so it takes only reports.
    is_thorough: Option<bool>,
    /// At most one message per member.
    outbox: Vec<(I, RaftMessage<I>)>,
    /// The relay's greetings. They leave with the survey's own notes, which are short too, and so bypass the flow control.
    pub(in crate::raft) notes: VecDeque<(I, RaftMessage<I>)>,
}

#[derive(Debug)]
struct Leading<I> {
    term: u64,
    round: u64,
    began: Instant,
    /// The rules that members have allowed in this round. Older reports do not count: the member may have gone back to another release.
    allowed: BTreeMap<I, u32>,
    /// The newest rules that were proposed in this term.
    proposed: u32,
    reminded: Option<Instant>,
    /// The rules that members hold back, and when the first reminder of them was logged.
    held_back: Option<(u32, Instant)>,
    comparison: Comparison<I>,
}

impl<I: Id> Survey<I> {
    pub(in crate::raft) fn new() -> Self {
        Self {
            leading: None,
            question: None,
            compared: 0,
            verdict: Verdict::default(),
            judged: None,
            is_thorough: None,
            outbox: Vec::new(),
            notes: VecDeque::new(),
        }
    }

    /// Handles a question or an answer. Returns `false` for any other message, and for one that the log must discard.
    pub(in crate::raft) fn receive(
        &mut self,
        log: &Replication<I>,
        from: &I,
        message: &RaftMessage<I>,
    ) -> bool {
        if let Some(leading) = &mut self.leading
            && let Some(answer) = Answer::read(message)
        {
            if !log.is_from_member(from, answer.header) {
                return false;
            }
            if (answer.header.term, answer.header.round) == (leading.term, leading.round) {
                leading.allowed.insert(from.clone(), answer.rules);
            }
            leading.comparison.hurry(from, answer.is_unconfirmed);
            leading.comparison.insert(from, answer.digest);
            return true;
        }
        match message {
            RaftMessage::AppendEntries(question) if question.header.term == 0 => {
                let LogPosition { term, index } = question.previous;
                let header = LogHeader {
                    term,
                    ..question.header
                };
                if term == 0 || log.admit(header).is_err() || log.state().leader() != Some(from) {
                    return false;
                }
                self.question = Some((
                    from.clone(),
                    LogHeader {
                        round: header.round,
                        ..log.header()
                    },
                ));
                (self.compared, self.verdict) = (index, Verdict::decode(question.commit));
                let part = Topic::Question
                    .find(message)
                    .and_then(|it| it.1.entries().next());
                let mut part = part.map(|it| it.data).unwrap_or_default();
                self.is_thorough = part.try_get_u8().ok().map(|it| it == 1);
                self.judged = part.try_get_u64_le().ok();
                true
            }
            _ => false,
        }
    }

    /// Does everything that is due. Heartbeats are frequent enough, so a survey needs no timer.
    ///
    /// Returns whether clients must wait. A new cluster gives its members two rounds, so that even its first command gets the new rules.
    pub(in crate::raft) fn update(
        &mut self,
        now: Instant,
        log: &mut Replication<I>,
        machine: &MachineView<'_>,
    ) -> bool {
        if machine.in_force > 0 {
            log.start_from_snapshot();
        }
        if let Some((leader, header)) = self.question.take() {
            let (rules, digest) = (machine.rules(), machine.digest.map(Arc::as_ref));
            let answer = match self.is_thorough {
                Some(_) => answer::note(header, rules, digest, machine.is_unconfirmed),
                None => answer::report(header, rules, digest),
            };
            self.outbox = vec![(leader, answer)];
        }
        let LogRole::Leader(leader) = &log.role else {
            self.leading = None;
            return false;
        };
        let (term, first) = (leader.term, leader.first);
        self.leading.take_if(|leading| leading.term != term);
        let leading = self.leading.get_or_insert_with(|| Leading::new(term, now));
        leading
            .comparison
            .watch(now, log.election.node_id(), machine);
        if leading.round == 0
            || now.saturating_duration_since(leading.began) >= log.leadership_timeout
        {
            // A state machine that still replays the log does not know the rules in force.
            if leading.round > 1 && machine.applied >= first {
                leading.remind(now, log, machine);
            }
            let newest = leading
                .allowed
                .values()
                .copied()
                .fold(machine.newest, u32::max);
            leading.comparison.is_mixed |= newest > machine.in_force;
            self.compared = leading.comparison.end_round(now, log, machine);
            self.is_thorough = machine.is_typed.then_some(leading.comparison.is_thorough);
            self.verdict = leading.comparison.verdict_for(log.election.node_id());
            self.judged = None;
            self.outbox = leading.begin_round(now, log, self.compared, self.is_thorough);
        }
        leading.switch(log, machine);
        first == 1 && leading.round <= 2 && machine.rules() > leading.proposed.max(machine.in_force)
    }

    pub(in crate::raft) fn poll_output(&mut self) -> Option<MsgRouter<I, RaftMessage<I>>> {
        let (to, message) = self.outbox.pop().or_else(|| self.notes.pop_front())?;
        Some(MsgRouter::ToNode(to, message))
    }

    /// The entry after which the leader wants a digest of the state, or 0.
    pub(in crate::raft) fn compared(&self) -> u64 {
        self.compared
    }

    /// Whether that digest must be thorough.
    pub(in crate::raft) fn is_thorough(&self) -> bool {
        self.is_thorough == Some(true)
    }

    /// Whether the verdict is about this digest. After a restart, it can be about that of the previous release, for the same entry.
    pub(in crate::raft) fn has_judged(&self, digest: &Digest) -> bool {
        digest.index == self.compared && self.judged.is_none_or(|it| it == digest.complete)
    }

    pub(in crate::raft) fn verdict(&self) -> Verdict {
        self.verdict
    }

    pub(in crate::raft) fn differing(&self) -> impl Iterator<Item = (&I, u64)> {
        self.leading.iter().flat_map(|it| it.comparison.differing())
    }
}

impl<I: Id> Leading<I> {
    fn new(term: u64, now: Instant) -> Self {
        Self {
            term,
            round: 0,
            began: now,
            allowed: BTreeMap::new(),
            proposed: 0,
            reminded: None,
            held_back: None,
            comparison: Comparison::new(now),
        }
    }

    /// Returns the questions.
    fn begin_round(
        &mut self,
        now: Instant,
        log: &Replication<I>,
        compared: u64,
        is_thorough: Option<bool>,
    ) -> Vec<(I, RaftMessage<I>)> {
        (self.round, self.began) = (self.round + 1, now);
        self.allowed.clear();
        let header = LogHeader {
            term: 0,
            round: self.round,
            ..log.header()
        };
        let previous = LogPosition::new(self.term, compared);
        let others: BTreeSet<_> = log
            .members()
            .filter(|id| *id != log.election.node_id())
            .collect();
        let ask = |id: &I| {
            let verdict = self.comparison.verdict_for(id).encode();
            let judged = self
                .comparison
                .hash_of(id)
                .into_iter()
                .flat_map(u64::to_le_bytes);
            let part =
                is_thorough.map(|it| Vec::from_iter([u8::from(it)].into_iter().chain(judged)));
            let question =
                AppendEntries::new(header, previous, verdict, Topic::Question.entries(part));
            (id.clone(), RaftMessage::AppendEntries(question))
        };
        others.into_iter().map(ask).collect()
    }

    /// A member that is down allows nothing: it may come back with any release.
    fn allowed_by(&self, id: &I, log: &Replication<I>, machine: &MachineView<'_>) -> u32 {
        if id == log.election.node_id() {
            return machine.rules();
        }
        self.allowed.get(id).copied().unwrap_or_default()
    }

    /// Proposes the newest rules that all members allow. A second entry with the same rules does no harm.
    fn switch(&mut self, log: &mut Replication<I>, machine: &MachineView<'_>) {
        let present = machine.in_force.max(self.proposed);
        if machine.rules() <= present {
            return;
        }
        let allowed = log.members().map(|id| self.allowed_by(id, log, machine));
        let rules = allowed.fold(machine.rules(), u32::min);
        if rules > present
            && let Ok(entry) = log.propose(&rules_proposal(rules))
        {
            self.proposed = rules;
            tracing::info!(node = ?log.election.node_id(), entry, "all members allow rules {rules}: activating them");
        }
    }

    fn remind(&mut self, now: Instant, log: &Replication<I>, machine: &MachineView<'_>) {
        let rules = self
            .allowed
            .values()
            .copied()
            .fold(machine.allowed, u32::max);
        let is_early = |at| now.saturating_duration_since(at) < REMINDER;
        if rules <= machine.in_force.max(self.proposed) || self.reminded.is_some_and(is_early) {
            return;
        }
        let blocks = |id: &&I| self.allowed_by(id, log, machine) < rules;
        let members: BTreeSet<_> = log.members().filter(blocks).collect();
        if members.is_empty() {
            return;
        }
        self.reminded = Some(now);
        self.held_back.take_if(|(held, _)| *held != rules);
        let (_, since) = *self.held_back.get_or_insert((rules, now));
        let line = format!(
            "rules {rules} are waiting for the members {members:?}: upgrade those members to a release that supports and allows \
             these rules, or remove them from the cluster"
        );
        if now.saturating_duration_since(since) < UPDATE_TIME {
            tracing::info!(node = ?log.election.node_id(), "{line}");
        } else {
            tracing::warn!(node = ?log.election.node_id(), "{line}");
        }
    }
}

impl<I: Id> Replication<I> {
    /// Voters, learners and nodes that are about to join, some of them twice.
    pub(in crate::raft) fn members(&self) -> impl Iterator<Item = &I> {
        let state = self.state();
        state
            .voters()
            .iter()
            .chain(state.learners())
            .chain(state.target())
    }

    /// Whether a message comes from a member of this cluster, in this term.
    pub(in crate::raft) fn is_from_member(&self, from: &I, header: LogHeader) -> bool {
        self.admit(header).is_ok() && self.members().any(|id| id == from)
    }

    /// Purges the first entry, so that a restart and a new member start from the snapshot. A replay of the whole log would let a release
    /// with another `Default` or `apply` change the state that the snapshot protects.
    fn start_from_snapshot(&mut self) {
        if self.terms.purged().index == 0 && self.snapshot.is_some() && self.store.written() > 0 {
            self.terms.purge(1);
            self.sizes.purge(1);
            self.store.purge(self.terms.purged());
        }
    }
}
