//! [`Member`]: which digest this node makes for the leader, and what it concludes about its own state.

use std::time::{Duration, Instant};

use super::releases::Releases;
use super::{Cluster, History, Machine, Question, Review, Standing, Subject, Verdict, Wants};
use crate::types::id::Id;

/// How long a node waits before it repeats a digest that has failed.
const RETRY: Duration = Duration::from_secs(5);

/// The findings about this node's state since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// The node has started without a log or a vote, and has not joined a cluster yet.
    New,
    /// Its standing can still be that of another release.
    #[default]
    Unjudged,
    Judged,
    /// The node has stopped cleanly.
    Sealed,
}

#[derive(Debug, Default)]
pub(super) struct Member {
    stage: Stage,
    /// Only the digests of a typed state can be made more thorough.
    is_typed: bool,
    /// No member could confirm the state. The node serves it anyway, because its release may be the fix for a crash of all nodes.
    /// It still outvotes nobody.
    is_presumed: bool,
    /// From the leader's latest question.
    subject: Subject,
    is_unconfirmable: bool,
    /// The latest verdict and its entry. The next comparison can begin before this node has taken it in.
    verdict: (Verdict, u64),
    /// The digest for which the state machine was last asked.
    requested: Subject,
    /// When to repeat that request, whose digest has failed.
    retry_at: Option<Instant>,
}

impl Member {
    pub(super) fn typed<I: Id>(cluster: &Cluster<'_, I>) -> Self {
        let is_new = cluster.last == 0 || !cluster.has_vote();
        Self {
            stage: if is_new { Stage::New } else { Stage::Unjudged },
            is_typed: true,
            ..Self::default()
        }
    }

    pub(super) fn on_question(&mut self, question: &Question) {
        (self.subject, self.is_unconfirmable) = (question.subject, question.is_unconfirmable);
        self.subject.is_thorough &= self.is_typed;
        if question.verdict != Verdict::Pending || self.verdict.0 == Verdict::Never {
            self.verdict = (question.verdict, question.subject.index);
        }
    }

    pub(super) fn seal(&mut self, history: &mut History) {
        if history.standing.is_confirmed() {
            (self.stage, history.executable) = (Stage::Sealed, 0);
        }
    }

    /// The standing that decides whether this node serves and is ready.
    #[inline]
    pub(super) fn standing(&self, history: &History) -> Standing {
        match history.standing {
            it if it.awaits_confirmation() && self.is_presumed => Standing::Doubted,
            it => it,
        }
    }

    #[inline]
    pub(super) fn review<I: Id>(
        &self,
        cluster: &Cluster<'_, I>,
        machine: &Machine<'_>,
        history: &History,
    ) -> Review {
        let is_alone = cluster.state.voters() == std::slice::from_ref(cluster.me);
        Review {
            is_uncompared: is_alone || !machine.compares || self.verdict.0 == Verdict::Never,
            checkpoint: history
                .checkpoint
                .as_ref()
                .map(|it| (it.index, it.complete)),
        }
    }

    /// A node without a cluster has the default standing, but no state that it could vouch for.
    pub(super) fn may_vouch(&self, machine: &Machine<'_>, history: &History) -> bool {
        self.stage != Stage::New && machine.is_checked && history.standing == Standing::Trusted
    }

    /// A node that joins a cluster replays its history through an `apply` that nothing has checked. A founder has no history to change.
    #[inline]
    pub(super) fn note_joining<I: Id>(&mut self, cluster: &Cluster<'_, I>, history: &mut History) {
        if self.stage == Stage::New && cluster.state.hard_state().membership().is_founded() {
            self.stage = Stage::Unjudged;
            if !cluster.has_vote() {
                history.join();
            }
        }
    }

    /// Only a typed state has `releases`.
    pub(super) fn judge<I: Id>(
        &mut self,
        cluster: &Cluster<'_, I>,
        machine: &Machine<'_>,
        releases: Option<&Releases<I>>,
        history: &mut History,
    ) {
        if self.stage == Stage::Sealed {
            return;
        }
        let (verdict, index) = self.verdict;
        if let Some(digest) = machine.digest
            && (digest.index, Some(digest.complete)) == (index, verdict.hash())
        {
            debug_assert!(self.stage != Stage::New, "a leader judges only members");
            (self.stage, self.verdict) = (Stage::Judged, Default::default());
            history.judge(digest, verdict, machine.newest > machine.in_force);
        }
        // No comparison would ever clear a node that is left alone, or that was restarted under a leader that judges nobody.
        let is_stranded = verdict == Verdict::Never && self.stage != Stage::Judged;
        let is_alone = match cluster.state.voters() {
            [voter] => voter == cluster.me || history.standing.is_confirmed(),
            voters => voters.is_empty(),
        };
        let waits_in_vain = match history.standing {
            Standing::Unchecked => self.is_unconfirmable || machine.failed != 0,
            Standing::Unconfirmed => {
                self.is_unconfirmable && releases.is_some_and(|it| it.is_vouched_for)
            }
            _ => false,
        };
        if !machine.compares || is_alone || is_stranded {
            history.trust();
        } else if waits_in_vain && !std::mem::replace(&mut self.is_presumed, true) {
            tracing::warn!(node = ?cluster.me, "no running member can confirm this node's state, so it serves that state unchecked");
        }
        if machine.is_checked && history.standing != Standing::Unchecked {
            history.executable = releases.map_or(0, |it| it.own.executable);
        }
    }

    pub(super) fn request_digest(&mut self, now: Instant, machine: &Machine<'_>) -> Wants {
        let (mut wants, subject) = (Wants::default(), self.subject);
        // An idle cluster compares the same entry again and again, so no new request would come.
        if machine.failed != 0 && *self.retry_at.get_or_insert(now + RETRY) <= now {
            (wants.forgets_failure, self.retry_at) = (true, None);
            if machine.failed == self.requested.index {
                self.requested.index = 0;
            }
        }
        let is_stricter = subject.is_thorough && !self.requested.is_thorough;
        if machine.compares && (is_stricter || subject.index != self.requested.index) {
            self.requested = subject;
            wants.digest = Some(subject).filter(|it| it.index != 0);
        }
        wants
    }
}
