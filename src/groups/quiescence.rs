//! Calls the elections of groups, and decides when a group needs no call.
//!
//! A group is *quiescent* while its links do everything that it needs. Then it has no timer, and costs only memory.

use std::time::Instant;

use super::Elections;
use super::group::{AttachmentState, GroupAttachment};
use super::link::{Contact, End};
use super::timers::Timer;
use crate::election::Election;
use crate::types::id::Id;

/// The maximum number of timers that one call handles, so that the owner can send messages in between.
const MAX_TIMERS: usize = 256;

/// While this many groups have outputs that wait to leave, no other group campaigns.
///
/// When a machine dies, or all machines start, thousands of campaigns are due at once. On an overloaded host, each
/// would time out before its answers arrive, and all would start again forever.
const MAX_BUSY: usize = 8;

impl<K: Id, I: Id> Elections<K, I> {
    /// Handles deadlines that have passed, up to a fixed number per call. Use [`poll_timeout`](Self::poll_timeout) to
    /// find out whether more are due.
    pub fn handle_timeout(&mut self, now: Instant) {
        for _ in 0..MAX_TIMERS {
            match self.timers.take_due(now) {
                None => return,
                Some(Timer::Heartbeat(link)) => {
                    self.note_pause(link, End::Speaker, now);
                    self.send_heartbeat(link, now);
                }
                Some(Timer::Silence(link, end)) => {
                    if end == End::Listener {
                        self.note_pause(link, end, now);
                    }
                    self.check_silence(link, end, now);
                }
                Some(Timer::Group(index)) => {
                    let is_busy = self.ready.groups.len() + self.ready.turn.len() >= MAX_BUSY;
                    if let Some(group) = self.groups.get_mut(index) {
                        group.deadline = None;
                        // A group without other members has nobody to wait for.
                        let has_others = group.election.others().next().is_some();
                        if is_busy && has_others && group.election.may_campaign() {
                            group.deadline = Some(self.timers.postpone(now, Timer::Group(index)));
                            continue;
                        }
                    }
                    if !self.is_quiescent(index, now) {
                        self.call(index, now, |election| election.handle_timeout(now));
                    } else if self
                        .groups
                        .get(index)
                        .is_some_and(|it| it.election.shortens_at().is_some())
                    {
                        self.settle(index, now);
                    }
                }
            }
        }
    }

    /// Calls the election of a group. `None`: there is no such group.
    pub(super) fn call<T>(
        &mut self,
        index: u32,
        now: Instant,
        act: impl FnOnce(&mut Election<I>) -> T,
    ) -> Option<T> {
        let group = self.groups.get_mut(index)?;
        group.catch_up(&self.links);
        let before = group.election.bond();
        let value = act(&mut group.election);
        for warning in group.election.take_failed_commands().unwrap_or_default() {
            let (node, group) = (&self.common.me, &group.key);
            match self.lines.take(now) {
                Ok(()) => tracing::warn!(?node, ?group, "{warning}"),
                Err(_) => tracing::debug!(?node, ?group, "{warning}"),
            }
        }
        if group.election.bond() != before {
            // Link heartbeats count only in one term, under one leader and one membership.
            self.detach_all(index, now);
            self.create_links(index, now);
            self.share_membership(index);
        }
        self.settle(index, now);
        Some(value)
    }

    /// Call this after a group may have changed. Updates its views, its outputs, its link heartbeats and its timer.
    pub(super) fn settle(&mut self, index: u32, now: Instant) {
        self.mark_changed(index);
        self.follow_pace(index, now);
        let is_quiescent = self.is_quiescent(index, now);
        if !is_quiescent {
            self.request_heartbeats(index, now);
        }
        let Some(group) = self.groups.get_mut(index) else {
            return;
        };
        if !group.is_ready && (group.has_output() || group.election.is_stopped()) {
            group.is_ready = true;
            self.ready.groups.push(index);
        }
        let next = if is_quiescent {
            group.election.shortens_at()
        } else {
            group.election.poll_timeout()
        };
        if let Some(at) = next.filter(|at| group.deadline.is_none_or(|deadline| *at < deadline)) {
            if let Some(deadline) = group.deadline.replace(at) {
                self.timers.cancel(deadline, Timer::Group(index));
            }
            self.timers.set(at, Timer::Group(index));
        }
    }

    /// Whether the links of a group do everything that it needs.
    ///
    /// True for a follower whose leader's node sends link heartbeats. True for a leader if each member is attached to a live
    /// link, or is silent and counts as lost already. The attached voters must be a quorum together with this node.
    fn is_quiescent(&mut self, index: u32, now: Instant) -> bool {
        let Some(group) = self.groups.get_mut(index) else {
            return true;
        };
        group.catch_up(&self.links);
        if !group.election.is_quiescent()
            || group.election.shortens_at().is_some_and(|at| at <= now)
        {
            return false;
        }
        if let Some(attachment) = group.attachments.first()
            && let AttachmentState::Following { .. } = attachment.state
        {
            let link = self.links.get(attachment.link);
            let silent_at = link.and_then(|link| link.silent_at(End::Listener, &self.common));
            return silent_at.is_some_and(|silent_at| now < silent_at);
        }
        let mut silent = Vec::new();
        let mut live_voters = 0;
        for member in group.election.others() {
            let Some(link_index) = self.link_indices.get(member.id).copied() else {
                return false;
            };
            let is_attached = |it: &GroupAttachment| {
                it.link == link_index && matches!(it.state, AttachmentState::Leading { .. })
            };
            match self.links.get(link_index).map(|link| link.speaker.contact) {
                Some(Contact::Live) if group.attachments.iter().any(is_attached) => {
                    live_voters += usize::from(member.is_voter);
                }
                Some(Contact::Silent) if !member.is_live => silent.push(link_index),
                _ => return false,
            }
        }
        // A leader without a quorum must step down when its time has run out, so it needs its timer.
        if !group.election.leads() || !group.election.is_quorum_with(live_voters) {
            return false;
        }
        for link_index in silent {
            if let Some(link) = self.links.get_mut(link_index) {
                link.speaker.waiting_groups.insert(index);
            }
        }
        true
    }

    /// Turns on the link heartbeats to all members of a group that this node leads.
    fn request_heartbeats(&mut self, index: u32, now: Instant) {
        let Some(group) = self.groups.get(index).filter(|it| it.election.leads()) else {
            return;
        };
        let mut turned_on = Vec::new();
        for member in group.election.others() {
            let link_index = self.link_indices.get(member.id).copied();
            let link = link_index.and_then(|index| self.links.get_mut(index));
            if let (Some(link_index), Some(link)) = (link_index, link) {
                link.speaker.is_needed = true;
                if link.speaker.contact == Contact::Off {
                    link.speaker.turn_on(now);
                    turned_on.push(link_index);
                }
            }
        }
        for link_index in turned_on {
            self.send_heartbeat(link_index, now);
            self.watch_link(link_index, End::Speaker);
        }
    }

    /// Lets a group share its membership with the groups that have an equal one.
    pub(super) fn share_membership(&mut self, index: u32) {
        if let Some(group) = self.groups.get_mut(index) {
            let membership = group.election.state().hard_state().membership();
            if let Some(shared) = self.memberships.find(membership) {
                group.election.share_membership(shared);
            }
        }
    }
}
