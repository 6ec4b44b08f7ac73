//! Tells the operator who leads, why the voters change, and now and then what a node without a leader waits for.

use std::sync::Arc;
use std::task::Context;
use std::time::{Duration, Instant};

use crate::clock::{Alarm, now};
use crate::id::{Id, NodeId};
use crate::membership::SharedMembership;
use crate::no_leader::NoLeader;
use crate::state::NodeState;

/// An election is over by then, unless something is wrong.
const FIRST: Duration = Duration::from_millis(1_500);

/// The longest pause between two lines.
const MAX_PAUSE: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub(crate) struct StatusLog<I = NodeId> {
    /// How long it may take until somebody leads.
    patience: Duration,
    /// The leader and its term, as said last.
    leader: Option<(I, u64)>,
    /// The membership whose voters were said last.
    membership: Option<SharedMembership<I>>,
    /// Since when the node knows no leader, and when it says so next.
    since: Option<(Instant, Instant)>,
    alarm: Alarm,
}

impl<I: Id> Default for StatusLog<I> {
    fn default() -> Self {
        Self::with_patience(FIRST)
    }
}

impl<I: Id> StatusLog<I> {
    pub(crate) fn with_patience(patience: Duration) -> Self {
        Self {
            patience,
            leader: None,
            membership: None,
            since: None,
            alarm: Alarm::default(),
        }
    }

    /// Wakes the task of `cx` for the next line. `explain` says what the node waits for, if that is known.
    pub(crate) fn poll(
        &mut self,
        state: &NodeState<I>,
        me: &I,
        cx: &mut Context<'_>,
        explain: impl Fn() -> Option<NoLeader>,
    ) {
        self.compare_voters(state.hard_state().membership());
        if let Some(leader) = state.leader() {
            self.since = None;
            self.name(leader, state.term(), me);
            return;
        }
        if self.leader.take_if(|(said, _)| said == me).is_some() {
            tracing::info!("this replica no longer leads");
        }
        loop {
            let now = now();
            let (since, due) = self.since.get_or_insert((now, now + self.patience));
            if *due <= now {
                let time = now - *since;
                let seconds = time.as_secs_f32();
                let reason = explain().unwrap_or(NoLeader::WaitingForOthers);
                tracing::warn!("no leader for {seconds:.0}s: {reason}");
                // The end of the wait is news, even if the same leader is back.
                self.leader = None;
                *due = now + MAX_PAUSE.min(time * 4);
            }
            if self.alarm.poll(*due, cx).is_pending() {
                return;
            }
        }
    }

    /// Says who has got a vote or lost it, and why.
    fn compare_voters(&mut self, membership: &SharedMembership<I>) {
        let said = self.membership.as_ref();
        if said.is_some_and(|said| Arc::ptr_eq(said, membership)) {
            return;
        }
        let before = self.membership.replace(Arc::clone(membership));
        let Some(before) = before.filter(|before| !before.voters.is_empty()) else {
            return;
        };
        for id in before.voters.iter().filter(|id| !membership.is_voter(id)) {
            if membership.target.contains(id) {
                tracing::info!(
                    "{id:?} has no vote until it has caught up: it runs on another disk"
                );
            } else {
                tracing::info!("{id:?} has no vote any more: it was removed from the list");
            }
        }
        for id in membership.voters.iter().filter(|id| !before.is_voter(id)) {
            tracing::info!("{id:?} has a vote now: it is in the list, and has caught up");
        }
    }

    fn name(&mut self, leader: &I, term: u64, me: &I) {
        let is_same = |(said, of): &(I, u64)| said == leader && *of == term;
        if self.leader.as_ref().is_some_and(is_same) {
            return;
        }
        let before = self.leader.replace((leader.clone(), term));
        if leader == me {
            tracing::info!(token = term, "this replica leads");
        } else if before.is_some_and(|(before, _)| before == *me) {
            tracing::info!(token = term, "{leader:?} leads, in place of this replica");
        } else {
            tracing::info!(token = term, "{leader:?} leads");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;
    use crate::membership::Membership;
    use crate::state::HardState;

    #[tokio::test(start_paused = true)]
    async fn the_same_leader_is_named_again_only_after_a_warning() {
        let (mut waiting, mut cx) = (StatusLog::default(), Context::from_waker(Waker::noop()));
        let without = NodeState::new(HardState::new(7, None, Membership::initial([1, 2])));
        waiting.name(&2, 7, &1);
        waiting.poll(&without, &1, &mut cx, || None);
        assert_eq!(waiting.leader, Some((2, 7)));
        tokio::time::advance(FIRST).await;
        waiting.poll(&without, &1, &mut cx, || None);
        assert_eq!(waiting.leader, None);
    }
}
