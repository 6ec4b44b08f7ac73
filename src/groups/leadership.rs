//! Tells the views of a group's leadership when the group has changed, and which links extend its lease.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Elections;
use super::group::AttachmentState;
use crate::election::LeaseEnd;
use crate::leadership::lease::extension::{AnsweredRound, LeaseExtension};
use crate::types::id::Id;
use crate::types::state::NodeState;

impl<K: Id, I: Id> Elections<K, I> {
    /// From now on, [`take_changed`](Self::take_changed) reports this group. Returns its current state.
    pub(crate) fn watch(&mut self, key: &K) -> Option<NodeState<I>> {
        let index = *self.group_indices.get(key)?;
        self.groups.get_mut(index)?.has_views = true;
        self.state(key)
    }

    /// A group with views that may have changed, or that was removed.
    pub(crate) fn take_changed(&mut self) -> Option<K> {
        let key = self.changed_groups.pop()?;
        let index = self.group_indices.get(&key).copied();
        if let Some(group) = index.and_then(|index| self.groups.get_mut(index)) {
            group.is_changed = false;
        }
        Some(key)
    }

    pub(super) fn mark_changed(&mut self, index: u32) {
        if let Some(group) = self.groups.get_mut(index)
            && group.has_views
            && !std::mem::replace(&mut group.is_changed, true)
        {
            self.changed_groups.push(group.key.clone());
        }
    }

    /// The lease of this group must end, as its views know.
    pub(crate) fn end_lease(&mut self, now: Instant, key: &K, why: LeaseEnd) {
        if let Some(index) = self.group_indices.get(key).copied() {
            self.call(index, now, |election| election.end_lease(now, why));
        }
    }

    /// How long a lease lasts at least, after its heartbeat was sent.
    pub(crate) fn lease_span(&self) -> Duration {
        self.common.lease_span
    }

    /// The links that extend the lease of a group. `None` if they are not a quorum.
    pub(crate) fn lease_extension(&mut self, key: &K) -> Option<LeaseExtension> {
        let group = self.groups.get(*self.group_indices.get(key)?)?;
        let state = group.election.state();
        state.lease()?;
        let membership = state.hard_state().membership();
        let quorum = membership.quorum().saturating_sub(1);
        let mut links = Vec::new();
        for attachment in &group.attachments {
            if let AttachmentState::Leading { from_round } = attachment.state
                && let Some(link) = self.links.get(attachment.link)
                && membership.is_voter(&link.node)
            {
                let speaker = &link.speaker;
                let round = self
                    .answered_rounds
                    .entry(speaker.session)
                    .or_insert_with(|| {
                        Arc::new(AnsweredRound::new(speaker.origin, speaker.answered_round))
                    });
                let span = self.common.lease_span + group.election.extra_span(&link.node);
                links.push((Arc::clone(round), from_round, span));
            }
        }
        let is_quorum = quorum > 0 && links.len() >= quorum;
        is_quorum.then(|| LeaseExtension::new(state.term(), quorum, links.into()))
    }

    /// Shows the newest answers to all views. Call it after the lease extensions of all changed groups were replaced: an answer
    /// must not extend the lease of a group that it reports as detached.
    pub(crate) fn publish_answers(&mut self) {
        while let Some(index) = self.answered_links.pop() {
            if let Some(link) = self.links.get(index)
                && let Some(round) = self.answered_rounds.get(&link.speaker.session)
                && let Some(answered) = link.speaker.answered_round
            {
                round.set(answered);
            }
        }
    }
}
