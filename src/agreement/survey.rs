//! The leader asks all members about their state machines: which rules they allow, and the digests of their states.
//!
//! A round of questions begins every `leadership_timeout`. If all members allow newer rules in one round, the leader appends the entry that
//! puts them in force. Nothing else is stored.

use std::collections::BTreeMap;
use std::mem;
use std::time::{Duration, Instant};

use super::comparison::Comparison;
use super::{Answer, Cluster, Machine, Note, Outbox, Question, Standing, Verdict};
use crate::types::id::Id;
use crate::types::membership::MembershipVersion;

/// How often the leader names the members that hold new rules back.
const REMINDER: Duration = Duration::from_secs(60);

/// Every rolling update holds new rules back for a while, so the reminder is a warning only after this time.
const UPDATE_TIME: Duration = Duration::from_secs(600);

#[derive(Debug)]
pub(super) struct Survey<I> {
    me: I,
    pub(super) term: u64,
    /// The cluster has no entries of earlier terms.
    is_first_term: bool,
    /// A new member must not wait for the next round.
    membership: MembershipVersion,
    round: u64,
    began: Instant,
    /// The rules that members have allowed in this round. Older reports do not count: the member may have gone back to another release.
    allowed: BTreeMap<I, u32>,
    /// A confirmed member has answered in this round.
    has_confirmed_member: bool,
    /// The result of the last round.
    is_unconfirmable: bool,
    /// The newest rules that all members allow, and the newest that were proposed in this term.
    agreed: u32,
    proposed: u32,
    reminded: Option<Instant>,
    /// The rules that members hold back, and when the first reminder of them was logged.
    held_back: Option<(u32, Instant)>,
    pub(super) comparison: Comparison<I>,
}

impl<I: Id> Survey<I> {
    pub(super) fn new(now: Instant, cluster: &Cluster<'_, I>) -> Self {
        Self {
            me: cluster.me.clone(),
            term: cluster.state.term(),
            is_first_term: cluster.first == Some(1),
            membership: MembershipVersion::default(),
            round: 0,
            began: now,
            allowed: BTreeMap::new(),
            has_confirmed_member: false,
            is_unconfirmable: false,
            agreed: 0,
            proposed: 0,
            reminded: None,
            held_back: None,
            comparison: Comparison::new(now),
        }
    }

    pub(super) fn on_answer(&mut self, from: &I, answer: Answer) {
        if (answer.term, answer.round) == (self.term, self.round) {
            self.allowed.insert(from.clone(), answer.rules);
        }
        let is_confirmed = !answer.is_unconfirmed && !answer.is_outvoted;
        self.has_confirmed_member |= is_confirmed;
        self.comparison.hurry(from, answer.is_unconfirmed);
        self.comparison.insert(from, answer, is_confirmed);
    }

    /// If it asks the members, it returns the question for this node.
    pub(super) fn update(
        &mut self,
        now: Instant,
        cluster: &Cluster<'_, I>,
        (machine, standing): (&Machine<'_>, Standing),
        outbox: &mut Outbox<I>,
    ) -> Option<Question> {
        self.comparison.watch(now, cluster.me, machine);
        let is_round_due = self.round == 0
            || now.saturating_duration_since(self.began) >= cluster.leadership_timeout;
        if is_round_due {
            self.begin_round(now, cluster, machine, standing);
        }
        let membership = cluster.state.hard_state().membership().version;
        let has_changed = mem::replace(&mut self.membership, membership) != membership;
        let is_due = is_round_due || has_changed || self.comparison.is_due(now, cluster);
        let own = is_due.then(|| self.ask(now, cluster, (machine, standing), outbox));
        self.agreed = 0;
        if machine.rules() > machine.in_force.max(self.proposed) {
            let allowed = (cluster.state.members()).map(|id| self.allowed_by(id, machine));
            self.agreed = allowed.fold(machine.rules(), u32::min);
        }
        own
    }

    #[cold]
    fn begin_round(
        &mut self,
        now: Instant,
        cluster: &Cluster<'_, I>,
        machine: &Machine<'_>,
        standing: Standing,
    ) {
        // A state machine that still replays the log does not know the rules in force.
        if self.round > 1 && Some(machine.applied) >= cluster.first {
            self.remind(now, cluster, machine);
        }
        let mut followers = cluster.state.followers().iter();
        let have_answered = self.round > 0 && followers.all(|id| self.allowed.contains_key(id));
        let has_confirmed = mem::take(&mut self.has_confirmed_member) || standing.is_confirmed();
        self.is_unconfirmable = machine.failed != 0 || have_answered && !has_confirmed;
        (self.comparison).hurry(cluster.me, standing.awaits_confirmation());
        (self.round, self.began) = (self.round + 1, now);
        self.allowed.clear();
    }

    #[cold]
    fn ask(
        &mut self,
        now: Instant,
        cluster: &Cluster<'_, I>,
        (machine, standing): (&Machine<'_>, Standing),
        outbox: &mut Outbox<I>,
    ) -> Question {
        let (subject, verdicts) = self.comparison.judge(now, cluster, machine, standing);
        let question = |id: &I| Question {
            term: self.term,
            round: self.round,
            subject,
            verdict: match machine.compares {
                true => verdicts.get(id).copied().unwrap_or_default(),
                false => Verdict::Never,
            },
            is_unconfirmable: self.is_unconfirmable,
        };
        for id in cluster.members().into_iter().filter(|id| *id != cluster.me) {
            outbox.send(id, Note::Question(question(id)));
        }
        question(cluster.me)
    }

    /// A member that is down allows nothing: it may come back with any release.
    fn allowed_by(&self, id: &I, machine: &Machine<'_>) -> u32 {
        if *id == self.me {
            return machine.rules();
        }
        self.allowed.get(id).copied().unwrap_or_default()
    }

    /// Proposes the newest rules that all members allow. A second entry with the same rules does no harm.
    pub(super) fn activate_rules(
        &mut self,
        machine: &Machine<'_>,
        propose: impl FnOnce(u32) -> Option<u64>,
    ) -> bool {
        let rules = self.agreed;
        if rules > machine.in_force.max(self.proposed)
            && let Some(entry) = propose(rules)
        {
            self.proposed = rules;
            tracing::info!(node = ?self.me, entry, "all members allow rules {rules}: activating them");
        }
        self.is_first_term
            && self.round <= 2
            && machine.rules() > self.proposed.max(machine.in_force)
    }

    fn remind(&mut self, now: Instant, cluster: &Cluster<'_, I>, machine: &Machine<'_>) {
        let rules = self
            .allowed
            .values()
            .copied()
            .fold(machine.allowed, u32::max);
        let is_early = |at| now.saturating_duration_since(at) < REMINDER;
        if rules <= machine.in_force.max(self.proposed) || self.reminded.is_some_and(is_early) {
            return;
        }
        let mut members = cluster.members();
        members.retain(|id| self.allowed_by(id, machine) < rules);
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
            tracing::info!(node = ?cluster.me, "{line}");
        } else {
            tracing::warn!(node = ?cluster.me, "{line}");
        }
    }
}
