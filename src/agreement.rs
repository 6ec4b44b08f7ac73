//! Whether the replicas agree: on their states, their rules and their commands. It has no clock, no I/O and no log.
//!
//! | question | file |
//! |---|---|
//! | What do nodes tell each other? | `note.rs` |
//! | When does the leader ask, and when do new rules become active? | `survey.rs` |
//! | After which entry are the states compared, and how often? | `comparison.rs` |
//! | When are two states equal? | `digest.rs`, `fields.rs` |
//! | Who has the majority's state? | `verdict.rs` |
//! | What follows from a verdict for this node? | `member.rs`, `history.rs` |
//! | Which release does each member run, and may a command enter the log? | `releases.rs`, `vetting.rs` |
//! | May a rollout go on to the next node? | `clearance.rs` |
//!
//! It is public only for this crate's simulator and model check, and may change in any version.
#![expect(
    clippy::exhaustive_enums,
    clippy::exhaustive_structs,
    reason = "hidden"
)]

mod clearance;
mod comparison;
mod digest;
mod fields;
mod history;
mod member;
mod note;
mod releases;
mod survey;
mod verdict;
mod vetting;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::types::id::Id;
use crate::types::state::NodeState;

use clearance::Clearance;
pub use digest::{Checkpoint, Digest, Mismatch};
pub use fields::{Field, Fields};
pub use history::{History, Standing};
use member::Member;
pub(crate) use note::batches;
pub use note::{Answer, CommandId, Finding, Note, Question, Subject, Undecodable};
pub use releases::Release;
use survey::Survey;
pub use verdict::{Tally, Verdict};
pub use vetting::{Decision, Refusal, Vetting};

/// How many notes can wait for a node that is not polled, or cannot save its vote. Their senders repeat them.
const MAX_NOTES: usize = 2_048;

/// The log's view of the cluster.
#[derive(Debug)]
pub struct Cluster<'a, I> {
    pub me: &'a I,
    pub state: &'a NodeState<I>,
    /// On the leader, the first entry of its term.
    pub first: Option<u64>,
    pub last: u64,
    pub leadership_timeout: Duration,
    /// The most bytes in one message.
    pub max_message: usize,
}

impl<'a, I: Id> Cluster<'a, I> {
    fn members(&self) -> BTreeSet<&'a I> {
        self.state.members().collect()
    }

    fn has_vote(&self) -> bool {
        let hard_state = self.state.hard_state();
        hard_state.membership().has_vote(self.me, hard_state.disk())
    }
}

/// The reports of this node's state machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct Machine<'a> {
    pub applied: u64,
    /// Its replay has reached the checkpoint, or has none.
    pub is_checked: bool,
    /// The newest rules that it knows, those that it allows, and the active ones. By mistake, it can allow more than it knows.
    pub newest: u32,
    pub allowed: u32,
    pub in_force: u32,
    pub compares: bool,
    pub digest: Option<&'a Arc<Digest>>,
    /// The entry whose digest has failed, or 0.
    pub failed: u64,
}

impl Machine<'_> {
    fn rules(&self) -> u32 {
        self.allowed.min(self.newest)
    }
}

/// The core's requests to the state machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct Wants {
    pub digest: Option<Subject>,
    /// [`Machine::failed`] must return to 0.
    pub forgets_failure: bool,
    pub review: Review,
}

/// The result of the comparisons for this node's state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Review {
    /// This node is the only voter, or it or its leader has disabled the comparisons.
    pub is_uncompared: bool,
    /// The entry and the complete hash of the [`Checkpoint`].
    pub checkpoint: Option<(u64, u64)>,
}

#[derive(Debug)]
struct Outbox<I>(VecDeque<(I, Note)>);

impl<I: Clone> Outbox<I> {
    fn send(&mut self, to: &I, note: Note) {
        if self.0.len() < MAX_NOTES {
            self.0.push_back((to.clone(), note));
        }
    }
}

/// The part of one node. Heartbeats cause enough calls of [`update`](Self::update), so it needs no timer.
#[derive(Debug)]
pub struct Agreement<I> {
    pub history: History,
    member: Member,
    /// The latest question and its sender, and the digest in this node's answer to it. `None`: it has not answered yet.
    asked: Option<(I, Question)>,
    answered: Option<Option<Arc<Digest>>>,
    /// Only the leader has one.
    survey: Option<Survey<I>>,
    /// Only a typed state has one.
    vetting: Option<Vetting<I>>,
    clearance: Clearance,
    /// The last [`Note::Roster`] of each member, until the node's owner takes it.
    pub(crate) rosters: BTreeMap<I, bytes::Bytes>,
    outbox: Outbox<I>,
}

impl<I> Default for Agreement<I> {
    fn default() -> Self {
        Self {
            history: History::default(),
            member: Member::default(),
            asked: None,
            answered: None,
            survey: None,
            vetting: None,
            clearance: Clearance::default(),
            rosters: BTreeMap::new(),
            outbox: Outbox(VecDeque::new()),
        }
    }
}

impl<I: Id> Agreement<I> {
    /// For a typed state, whose digests know its fields, and whose commands are checked.
    pub fn typed(now: Instant, cluster: &Cluster<'_, I>, release: Release) -> Self {
        Self {
            member: Member::typed(cluster),
            vetting: Some(Vetting::new(now, release)),
            clearance: Clearance::new(cluster),
            ..Self::default()
        }
    }

    /// Takes a note from a node of this cluster. Returns `false` if that node may not send it.
    pub fn receive(
        &mut self,
        now: Instant,
        cluster: &Cluster<'_, I>,
        from: &I,
        note: Note,
    ) -> bool {
        let (state, outbox) = (cluster.state, &mut self.outbox);
        match (note, &mut self.survey, &mut self.vetting) {
            // A leader that has removed itself is no member, but still asks.
            (Note::Question(it), ..) if it.term == state.term() && state.leader() == Some(from) => {
                self.member.on_question(&it);
                (self.asked, self.answered) = (Some((from.clone(), it)), None);
            }
            _ if !state.members().any(|id| id == from) => return false,
            (Note::Answer(it), Some(survey), _) if it.term == state.term() => {
                survey.on_answer(from, it);
            }
            (Note::Roster { data }, ..) => {
                self.rosters
                    .retain(|id, _| state.members().any(|it| it == id));
                self.rosters.insert(from.clone(), data);
            }
            (note, survey, Some(vetting)) => {
                // A member that has just started may need a comparison, and says so only in an answer.
                if let (
                    Note::Greeting {
                        is_trusted: false, ..
                    },
                    Some(survey),
                ) = (&note, survey)
                {
                    survey.comparison.ask_at = Some(now);
                }
                return vetting.receive(now, from, note, outbox);
            }
            _ => return false,
        }
        true
    }

    pub fn on_disconnected(&mut self, now: Instant, id: &I) {
        if let Some(vetting) = &mut self.vetting {
            vetting.releases.on_disconnected(now, id);
        }
    }

    /// Does everything that is due.
    pub fn update(
        &mut self,
        now: Instant,
        cluster: &Cluster<'_, I>,
        machine: &Machine<'_>,
    ) -> Wants {
        self.member.note_joining(cluster, &mut self.history);
        self.asked.take_if(|it| it.1.term != cluster.state.term());
        self.answer(machine);
        let term = cluster.first.map(|_| cluster.state.term());
        self.survey.take_if(|it| Some(it.term) != term);
        if term.is_some() {
            let survey = self.survey.get_or_insert_with(|| Survey::new(now, cluster));
            if let Some(own) = survey.update(
                now,
                cluster,
                (machine, self.history.standing),
                &mut self.outbox,
            ) {
                self.member.on_question(&own);
            }
        }
        let mut releases = self.vetting.as_mut().map(|it| &mut it.releases);
        if let Some(releases) = &mut releases {
            releases.is_trusted = self.member.may_vouch(machine, &self.history);
            releases.poll(now, cluster, &mut self.outbox);
        }
        (self.member).judge(cluster, machine, releases.as_deref(), &mut self.history);
        Wants {
            review: self.member.review(cluster, machine, &self.history),
            ..self.member.request_digest(now, machine)
        }
    }

    /// Answers a new question, and the same one again if the digest has changed since.
    #[inline]
    fn answer(&mut self, machine: &Machine<'_>) {
        let is_known =
            |it: &Option<Arc<_>>| it.as_ref().map(Arc::as_ptr) == machine.digest.map(Arc::as_ptr);
        if let Some((leader, question)) = &self.asked
            && !self.answered.as_ref().is_some_and(is_known)
        {
            let answer = Answer {
                term: question.term,
                round: question.round,
                rules: machine.rules(),
                is_unconfirmed: self.history.standing.awaits_confirmation(),
                is_outvoted: self.history.standing == Standing::Outvoted,
                digest: machine.digest.map(|it| Digest::clone(it)),
            };
            self.outbox.send(leader, Note::Answer(answer));
            self.answered = Some(machine.digest.cloned());
        }
    }

    /// The standing that decides whether this node serves and is ready.
    #[inline]
    pub fn standing(&self) -> Standing {
        self.member.standing(&self.history)
    }

    /// Whether this node may answer requests and run jobs.
    #[inline]
    pub fn may_serve(&self) -> bool {
        let is_vouched_for = || self.vetting.iter().any(|it| it.releases.is_vouched_for);
        self.standing().is_confirmed() || self.standing().awaits_confirmation() && is_vouched_for()
    }

    /// The node has stopped cleanly, with a checkpoint or a snapshot for all of its commands unless its state is doubted.
    pub fn seal(&mut self) {
        self.member.seal(&mut self.history);
    }

    /// Calls `propose` if all members allow newer rules. It returns the entry that activates them.
    ///
    /// Returns whether clients must wait. A new cluster gives its members two rounds, so that even its first command gets the new rules.
    pub fn activate_rules(
        &mut self,
        machine: &Machine<'_>,
        propose: impl FnOnce(u32) -> Option<u64>,
    ) -> bool {
        (self.survey.as_mut()).is_some_and(|it| it.activate_rules(machine, propose))
    }

    #[inline]
    pub fn has_output(&self) -> bool {
        !self.outbox.0.is_empty()
    }

    pub fn send(&mut self, to: &I, note: Note) {
        self.outbox.send(to, note);
    }

    pub fn poll_output(&mut self) -> Option<(I, Note)> {
        self.outbox.0.pop_front()
    }

    /// On the leader, the replicas that differ, each with the entry at which that was noticed.
    pub fn differing(&self) -> impl Iterator<Item = (&I, u64)> {
        self.survey.iter().flat_map(|it| it.comparison.differing())
    }

    pub fn vetting(&mut self) -> Option<&mut Vetting<I>> {
        self.vetting.as_mut()
    }

    /// Takes all proposals that were never sent to a leader, and sends the new ones to the other releases.
    pub fn vet<'a>(
        &mut self,
        now: Instant,
        cluster: &Cluster<'_, I>,
        proposals: impl Iterator<Item = (CommandId, &'a bytes::Bytes)>,
    ) -> Decision<I> {
        let decide = |it: &mut Vetting<I>| it.decide(now, cluster, proposals, &mut self.outbox);
        self.vetting.as_mut().map_or_else(Decision::new, decide)
    }

    /// Answers the [samples](Vetting::take_samples) of a member.
    pub fn on_examined(&mut self, cluster: &Cluster<'_, I>, member: &I, findings: Vec<Finding>) {
        for findings in batches(findings, cluster.max_message, Finding::size) {
            self.outbox.send(member, Note::Findings { findings });
        }
    }

    /// Tells the members with other releases to stop waiting for this node.
    pub fn close(&mut self) {
        if let Some(vetting) = &mut self.vetting {
            vetting.releases.close(&mut self.outbox);
        }
    }

    /// Returns whether a rollout may go on to the next node. Call it only once this node has caught up, and so knows the voters.
    #[inline]
    pub fn is_cleared(
        &mut self,
        now: Instant,
        cluster: &Cluster<'_, I>,
        is_membership_safe: impl FnOnce() -> bool,
    ) -> bool {
        let standing = self.standing();
        let is_running = |id: &I| self.vetting.iter().any(|it| it.releases.is_running(id));
        (self.clearance).update(now, cluster, standing, (is_running, is_membership_safe))
    }
}
