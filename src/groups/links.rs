//! The links of a node: when they are created, when they send heartbeats, and which groups are attached to them.

use std::collections::{BTreeSet, HashSet};
use std::time::{Duration, Instant};

use super::Elections;
use super::group::GroupAttachment;
use super::link::{Contact, End, Link};
use super::timers::Timer;
use crate::election::LeaseEnd;
use crate::types::id::Id;
use crate::types::membership::MembershipVersion;
use crate::types::message::{LinkMessage, Message, MessageKind};

/// Below this number of links, unused ones are kept.
pub(super) const MIN_LINKS: usize = 64;

impl<K: Id, I: Id> Elections<K, I> {
    /// Creates the missing links to the members of a group.
    pub(super) fn create_links(&mut self, index: u32, now: Instant) {
        let Some(group) = self.groups.get(index) else {
            return;
        };
        let is_new = |id: &&I| !self.link_indices.contains_key(*id);
        let members = group.election.others().map(|member| member.id);
        let new: Vec<I> = members.filter(is_new).cloned().collect();
        let key = group.key.clone();
        for id in new {
            let sessions = [self.next_session(), self.next_session()];
            self.remove_unused_links();
            let link = Link::new(id.clone(), key.clone(), sessions, now);
            self.link_indices.insert(id, self.links.insert(link));
        }
    }

    /// Removes the links to nodes that have left all groups, each time the number of links has doubled.
    fn remove_unused_links(&mut self) {
        if self.links.len() < self.max_links {
            return;
        }
        let groups = self.groups.iter();
        let members: HashSet<&I> = groups
            .flat_map(|(_, group)| group.election.others().map(|member| member.id))
            .collect();
        let links = self.links.iter();
        let unused: Vec<u32> = links
            .filter(|(_, link)| link.is_idle() && !members.contains(&link.node))
            .map(|(index, _)| index)
            .collect();
        for index in unused {
            if let Some(link) = self.links.remove(index) {
                self.link_indices.remove(&link.node);
                self.answered_rounds.remove(&link.speaker.session);
            }
        }
        self.max_links = self.links.len().max(MIN_LINKS / 2) * 2;
    }

    /// A random number that no other session of this node has.
    fn next_session(&mut self) -> u64 {
        self.sessions += 1;
        // Multiplication by an odd number maps different counts to different sessions.
        self.incarnation
            .wrapping_add(self.sessions.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    /// The next message of a link, with the key that it carries.
    pub(super) fn poll_link(&mut self, index: u32) -> Option<(I, (K, Message<I>))> {
        let link = self.links.get_mut(index)?;
        let message = if let Some(heartbeat) = link.speaker.take_heartbeat() {
            LinkMessage::Heartbeat(Box::new(heartbeat))
        } else if let Some(response) = link.listener.take_response() {
            LinkMessage::HeartbeatResponse(Box::new(response))
        } else {
            link.is_ready = false;
            return None;
        };
        let message = Message::new(0, MembershipVersion::default(), MessageKind::Link(message))
            .with_cluster(self.common.cluster);
        Some((link.node.clone(), (link.key.clone(), message)))
    }

    /// The link has a message to send.
    pub(super) fn mark_ready(&mut self, index: u32) {
        if let Some(link) = self.links.get_mut(index)
            && !std::mem::replace(&mut link.is_ready, true)
        {
            self.ready.links.push(index);
        }
    }

    /// Sends the next heartbeat of a link, or turns the link off if nothing needs it.
    pub(super) fn send_heartbeat(&mut self, index: u32, now: Instant) {
        let Some(link) = self.links.get_mut(index) else {
            return;
        };
        let speaker = &mut link.speaker;
        let is_needed = std::mem::take(&mut speaker.is_needed)
            || !speaker.attachments.is_idle()
            || !speaker.waiting_groups.is_empty();
        if !is_needed {
            speaker.contact = Contact::Off;
            return;
        }
        speaker.start_round(now);
        let next = now + self.common.heartbeat_interval;
        self.timers.set(next, Timer::Heartbeat(index));
        self.mark_ready(index);
        self.probe_silent_node(index, now);
    }

    /// Sends a heartbeat of one group to a silent node. The node may have lost the memberships of its groups. Then it takes link
    /// heartbeats for those of a non-member, and answers only a group's heartbeat, which contains the membership.
    fn probe_silent_node(&mut self, index: u32, now: Instant) {
        let Some(link) = self.links.get_mut(index) else {
            return;
        };
        if link.speaker.contact == Contact::Silent
            && let Some(group) = link.speaker.next_probe()
        {
            let node = link.node.clone();
            self.call(group, now, |election| election.probe(&node));
        }
    }

    /// Sets the timer that checks whether the other node has fallen silent.
    pub(super) fn watch_link(&mut self, index: u32, end: End) {
        if let Some(link) = self.links.get_mut(index)
            && let Some(silent_at) = link.silent_at(end, &self.common)
            && !std::mem::replace(link.has_timer_mut(end), true)
        {
            self.timers.set(silent_at, Timer::Silence(index, end));
        }
    }

    pub(super) fn check_silence(&mut self, index: u32, end: End, now: Instant) {
        let Some(link) = self.links.get_mut(index) else {
            return;
        };
        *link.has_timer_mut(end) = false;
        match link.silent_at(end, &self.common) {
            None => {}
            Some(silent_at) if now < silent_at => self.watch_link(index, end),
            Some(_) => {
                if end == End::Speaker {
                    link.speaker.contact = Contact::Silent;
                }
                self.settle_groups(index, end, now);
            }
        }
    }

    /// Ends the leases that have run out, before the response to this round counts for the attached groups.
    pub(super) fn end_lapsed_leases(&mut self, index: u32, round: u64, now: Instant) {
        let Some(link) = self.links.get(index) else {
            return;
        };
        let groups: Vec<u32> = link.speaker.attachments.groups().collect();
        let sent = link.speaker.origin + Duration::from_micros(round);
        let attached = groups.iter().filter_map(|group| self.groups.get(*group));
        let extra = attached
            .map(|group| group.election.extra_span(&link.node))
            .min();
        if let Some(link) = self.links.get_mut(index) {
            link.speaker.extra = extra.unwrap_or_default();
        }
        for index in groups {
            if let Some(group) = self.groups.get_mut(index) {
                group.catch_up(&self.links);
                if group.election.has_lapsed(now) {
                    self.call(index, now, |election| {
                        election.mark_late(now, sent);
                        election.end_lease(now, LeaseEnd::Expired);
                    });
                }
            }
        }
    }

    /// Updates every group that depends on one end of a link.
    pub(super) fn settle_groups(&mut self, index: u32, end: End, now: Instant) {
        let Some(link) = self.links.get_mut(index) else {
            return;
        };
        let waiting = match end {
            End::Speaker => std::mem::take(&mut link.speaker.waiting_groups),
            End::Listener => BTreeSet::new(),
        };
        let groups: Vec<u32> = link.attachments(end).groups().chain(waiting).collect();
        for group in groups {
            self.settle(group, now);
        }
    }

    /// Starts a new session at one end of a link. No group is attached in it yet.
    pub(super) fn restart(&mut self, index: u32, end: End, now: Instant) {
        let session = self.next_session();
        let Some(link) = self.links.get(index) else {
            return;
        };
        let groups: Vec<u32> = link.attachments(end).groups().collect();
        for group in &groups {
            if let Some(group) = self.groups.get_mut(*group) {
                group.catch_up(&self.links);
                let is_here = |it: &GroupAttachment| it.link == index && it.end() == end;
                group.attachments.retain(|it| !is_here(it));
            }
        }
        match (end, self.links.get_mut(index)) {
            (End::Speaker, Some(link)) => {
                self.answered_rounds.remove(&link.speaker.session);
                link.speaker.restart(session, now);
                self.mark_ready(index);
            }
            (End::Listener, Some(link)) => link.listener.restart(session),
            (_, None) => {}
        }
        for group in groups {
            self.settle(group, now);
        }
    }

    /// Ends all attachments of a group and reports them to the other nodes.
    pub(super) fn detach_all(&mut self, index: u32, now: Instant) {
        if let Some(group) = self.groups.get_mut(index) {
            for attachment in std::mem::take(&mut group.attachments) {
                self.report_detached(attachment, now);
            }
        }
    }

    fn report_detached(&mut self, attachment: GroupAttachment, now: Instant) {
        let end = attachment.end();
        let Some(link) = self.links.get_mut(attachment.link) else {
            return;
        };
        let attachments = link.attachments_mut(end);
        attachments.detach(attachment.number);
        if attachments.has_too_much_news() {
            self.restart(attachment.link, end, now);
        }
    }

    /// Ends an attachment that the other end has reported as ended.
    pub(super) fn detach(&mut self, index: u32, number: u64, link_index: u32, now: Instant) {
        let Some(group) = self.groups.get_mut(index) else {
            return;
        };
        group.catch_up(&self.links);
        let mut attachments = group.attachments.iter();
        let position = attachments.position(|it| it.link == link_index && it.number == number);
        if let Some(position) = position {
            let attachment = group.attachments.swap_remove(position);
            match attachment.end() {
                End::Listener => {
                    if let Some(link) = self.links.get_mut(link_index) {
                        link.listener.attachments.remove(number);
                    }
                }
                // An offer of this attachment can still be on its way. Without a report from this end, the follower would
                // accept that offer and wait for a leader that sends nothing for the group.
                End::Speaker => self.report_detached(attachment, now),
            }
        }
        self.settle(index, now);
    }

    /// Link messages that carry the key of this group get the key of another group on their link, if there is one.
    pub(super) fn replace_key(&mut self, index: u32) {
        let Some(removed) = self.groups.get(index) else {
            return;
        };
        for link in self.links.values_mut() {
            if link.key != removed.key {
                continue;
            }
            let led = link.speaker.attachments.groups();
            let attached = led.chain(link.listener.attachments.groups());
            let mut keys = attached.filter_map(|group| Some(&self.groups.get(group)?.key));
            if let Some(key) = keys.find(|key| **key != removed.key) {
                link.key = key.clone();
            }
        }
    }
}
