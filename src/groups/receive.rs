//! Handles the messages of another node: those for one group, and those for the link between the two nodes.

use std::time::Instant;

use super::Elections;
use super::group::AttachmentState;
use super::link::{Contact, End, Link, Responder};
use crate::diagnostics::drop_log::Dropped;
use crate::types::id::Id;
use crate::types::message::{
    Attachment, Inbound, LinkHeartbeat, LinkMessage, Message, MessageKind,
};

/// Why a message is discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rejection {
    UnknownGroup,
    Stranger,
    ForeignCluster,
    Malformed,
    Stale,
}

impl<K: Id, I: Id> Elections<K, I> {
    pub(super) fn receive(&mut self, now: Instant, key: &K, from: &I, message: Message<I>) {
        self.drops.expire(|| now);
        let is_same_cluster = message.cluster == self.common.cluster;
        if let Err(reason) = self.dispatch(now, key, from, message) {
            tracing::debug!(node = ?self.common.me, ?key, ?from, ?reason, "message discarded");
            let count = match reason {
                Rejection::UnknownGroup => &mut self.stats.unknown_groups,
                Rejection::Stranger => &mut self.stats.strangers,
                Rejection::ForeignCluster => &mut self.stats.foreign_cluster,
                Rejection::Malformed => &mut self.stats.malformed,
                Rejection::Stale => &mut self.stats.stale,
            };
            *count = count.saturating_add(1);
            // The key of a link message means nothing.
            let (reason, group) = match reason {
                _ if !is_same_cluster => (Dropped::OtherClusterName, None),
                Rejection::UnknownGroup => (Dropped::UnknownGroup, Some(key as _)),
                Rejection::Stranger if *from == self.common.me => (Dropped::OwnId, None),
                Rejection::Stranger => (Dropped::UnknownSender, None),
                Rejection::ForeignCluster => (Dropped::OtherCluster, Some(key as _)),
                // Lost messages cause these too, and the link recovers by itself.
                Rejection::Malformed | Rejection::Stale => return,
            };
            self.drops.add(now, reason, from, group);
        }
    }

    fn dispatch(
        &mut self,
        now: Instant,
        key: &K,
        from: &I,
        message: Message<I>,
    ) -> Result<(), Rejection> {
        let link_message = match &message.kind {
            MessageKind::Link(link_message) => link_message,
            MessageKind::Disconnected { .. } => {
                self.on_disconnected(now, from, &message);
                return Ok(());
            }
            _ => return self.on_group_message(now, key, from, message),
        };
        if message.cluster != self.common.cluster {
            return Err(Rejection::ForeignCluster);
        }
        match link_message {
            LinkMessage::Heartbeat(heartbeat) => self.on_heartbeat(now, from, heartbeat),
            LinkMessage::HeartbeatResponse(response) => self.on_response(now, from, response),
            LinkMessage::Attach(offer) => self.on_attach(now, key, from, &message, *offer),
            LinkMessage::Attached(agreement) => self.on_attached(now, key, from, *agreement),
        }
    }

    fn group_index(&self, key: &K) -> Result<u32, Rejection> {
        let index = self.group_indices.get(key).copied();
        index.ok_or(Rejection::UnknownGroup)
    }

    fn link_index(&self, node: &I) -> Result<u32, Rejection> {
        let index = self.link_indices.get(node).copied();
        index.ok_or(Rejection::Stranger)
    }

    fn link_mut(&mut self, index: u32) -> Result<&mut Link<K, I>, Rejection> {
        self.links.get_mut(index).ok_or(Rejection::Stranger)
    }

    /// The connection with a node has ended. Reports it to every group that follows that node, or could hand over to it.
    fn on_disconnected(&mut self, now: Instant, from: &I, report: &Message<I>) {
        let groups = self.groups.iter();
        let affected = groups.filter(|(_, group)| {
            let state = group.election.state();
            state.leader() == Some(from) || state.followers().contains(from)
        });
        let affected: Vec<u32> = affected.map(|(index, _)| index).collect();
        for index in &affected {
            if let Some(group) = self.groups.get_mut(*index) {
                group.catch_up(&self.links);
            }
        }
        // Until the next link heartbeat, each group has its own timer again.
        if let Ok(link) = self.link_index(from).and_then(|index| self.link_mut(index)) {
            link.listener.heard_at = None;
        }
        for index in affected {
            let input = Inbound::FromNode(from.clone(), report.clone());
            self.call(index, now, |election| election.handle(now, input));
        }
    }

    fn on_group_message(
        &mut self,
        now: Instant,
        key: &K,
        from: &I,
        message: Message<I>,
    ) -> Result<(), Rejection> {
        let is_response = matches!(message.kind, MessageKind::HeartbeatResponse { .. });
        let group = self.group_index(key)?;
        let input = Inbound::FromNode(from.clone(), message);
        let dropped = self.call(group, now, |election| {
            // Only a stopped election refuses a message, and it needs none.
            let _ = election.handle(now, input);
            election.take_dropped()
        });
        if let Some(reason) = dropped.flatten() {
            self.drops.add(now, reason, from, Some(key));
        }
        if is_response {
            self.offer_attachment(group, now, from);
        }
        Ok(())
    }

    /// A follower has answered a heartbeat of its own group. Its node gets an offer to attach the group, or another one if the
    /// first was lost.
    fn offer_attachment(&mut self, index: u32, now: Instant, to: &I) {
        let Ok(link_index) = self.link_index(to) else {
            return;
        };
        let (Some(group), Some(link)) =
            (self.groups.get_mut(index), self.links.get_mut(link_index))
        else {
            return;
        };
        if !group.election.is_answered_by(to) || !link.speaker.knows_listener() {
            return;
        }
        let acked = group.election.acked_by(to);
        let offered = AttachmentState::Offered { must_send: true };
        match group.attachment_to(link_index) {
            Some(attachment) => match attachment.state {
                AttachmentState::Offered { .. } => attachment.state = offered,
                AttachmentState::Agreed { at } if acked > Some(at) => {
                    let from_round = link.speaker.next_round();
                    attachment.state = AttachmentState::Leading { from_round };
                }
                _ => return,
            },
            None => group.attach(link_index, link.speaker.attach(index), offered),
        }
        self.settle(index, now);
    }

    /// Counts a link heartbeat for every attached group, except those that it reports as detached.
    fn on_heartbeat(
        &mut self,
        now: Instant,
        from: &I,
        heartbeat: &LinkHeartbeat,
    ) -> Result<(), Rejection> {
        let index = self.link_index(from)?;
        let listener = &self.link_mut(index)?.listener;
        if listener.is_previous(heartbeat.session) {
            return Err(Rejection::Stale);
        }
        if !listener.hears(heartbeat.session) {
            self.restart(index, End::Listener, now);
            let listener = &mut self.link_mut(index)?.listener;
            listener.listen_to(heartbeat.session);
        }
        let listener = &mut self.link_mut(index)?.listener;
        if listener.is_receiver(heartbeat) {
            if !listener.attachments.is_possible(heartbeat) {
                return Err(Rejection::Malformed);
            }
            if !listener.attachments.hear(heartbeat) {
                // A report is missing, and nobody will repeat it. In a new session no group is attached.
                self.restart(index, End::Listener, now);
                self.answer(index, heartbeat.round);
                return Err(Rejection::Malformed);
            }
            self.detach_reported(index, End::Listener, heartbeat, now);
            let listener = &mut self.link_mut(index)?.listener;
            listener.on_heartbeat(heartbeat, now);
        }
        // A heartbeat for an earlier session of this node gets a response too. It tells the sender about the current session.
        self.answer(index, heartbeat.round);
        // After an old heartbeat, the timer would be due long ago, and look like a pause of this node.
        if self.link_mut(index)?.listener.heard_at >= Some(now) {
            self.watch_link(index, End::Listener);
        }
        Ok(())
    }

    fn answer(&mut self, index: u32, round: u64) {
        if let Some(link) = self.links.get_mut(index) {
            link.listener.answer(round);
            self.mark_ready(index);
        }
    }

    /// Counts a response for every group that was attached before its heartbeat was sent, except those that it reports as
    /// detached.
    fn on_response(
        &mut self,
        now: Instant,
        from: &I,
        response: &LinkHeartbeat,
    ) -> Result<(), Rejection> {
        let index = self.link_index(from)?;
        let speaker = &mut self.link_mut(index)?.speaker;
        match speaker.identify(response) {
            Responder::Known => {}
            Responder::Stale => return Err(Rejection::Stale),
            Responder::New => {
                self.restart(index, End::Speaker, now);
                return Ok(());
            }
        }
        if !speaker.is_possible(response) {
            return Err(Rejection::Malformed);
        }
        if !speaker.attachments.hear(response) {
            // A report is missing, and nobody will repeat it. In a new session no group is attached.
            self.restart(index, End::Speaker, now);
            return Err(Rejection::Malformed);
        }
        self.detach_reported(index, End::Speaker, response, now);
        let lease_span = self.common.lease_span;
        if self
            .link_mut(index)?
            .speaker
            .can_revive_lease(lease_span, now)
        {
            self.end_lapsed_leases(index, response.round, now);
        }
        let speaker = &mut self.link_mut(index)?.speaker;
        if speaker.session != response.session {
            // Many groups were detached, so a new session has started. This response belongs to the old one.
            return Ok(());
        }
        speaker.on_response(response, now);
        let contact = speaker.contact;
        if !self.answered_links.contains(&index) {
            self.answered_links.push(index);
        }
        // If the link is off, no group needs it.
        if contact != Contact::Off && contact != Contact::Live {
            self.link_mut(index)?.speaker.contact = Contact::Live;
            self.watch_link(index, End::Speaker);
            self.settle_groups(index, End::Speaker, now);
        }
        Ok(())
    }

    /// Ends the attachments that the other end of a link has reported as ended.
    fn detach_reported(&mut self, index: u32, end: End, message: &LinkHeartbeat, now: Instant) {
        for number in &message.news {
            let link = self.links.get(index);
            if let Some(group) = link.and_then(|link| link.attachments(end).group(*number)) {
                self.detach(group, *number, index, now);
            }
        }
    }

    /// The leader's node offers to attach a group: its link heartbeats are to count as the group's heartbeats.
    fn on_attach(
        &mut self,
        now: Instant,
        key: &K,
        from: &I,
        message: &Message<I>,
        offer: Attachment,
    ) -> Result<(), Rejection> {
        let (index, link_index) = (self.group_index(key)?, self.link_index(from)?);
        let group = self.groups.get_mut(index).ok_or(Rejection::UnknownGroup)?;
        group.catch_up(&self.links);
        let membership = group.election.state().hard_state().membership();
        if message.cluster_id != membership.cluster_id {
            return Err(Rejection::ForeignCluster);
        }
        let follows_sender = group.election.bond().is_some_and(|bond| {
            bond.leader.as_ref() == Some(from)
                && bond.term == message.term
                && bond.membership_version == message.membership_version
        });
        let listener = &self
            .links
            .get(link_index)
            .ok_or(Rejection::Stranger)?
            .listener;
        if !listener.is_current(offer.session, offer.listener)
            || listener.attachments.is_outdated(offer.detached)
            || !follows_sender
            || !group.election.is_quiescent()
        {
            return Err(Rejection::Stale);
        }
        let following = AttachmentState::Following { must_send: true };
        match group.attachment_to(link_index) {
            Some(attachment) if attachment.number == offer.number => attachment.state = following,
            _ => {
                self.detach_all(index, now);
                let listener = &mut self.link_mut(link_index)?.listener;
                // Detaching may have started a new session.
                if !listener.is_current(offer.session, offer.listener) {
                    return Err(Rejection::Stale);
                }
                listener.attachments.attach(offer.number, index);
                let group = self.groups.get_mut(index).ok_or(Rejection::UnknownGroup)?;
                group.attach(link_index, offer.number, following);
            }
        }
        self.settle(index, now);
        Ok(())
    }

    /// The follower's node has attached a group.
    fn on_attached(
        &mut self,
        now: Instant,
        key: &K,
        from: &I,
        agreement: Attachment,
    ) -> Result<(), Rejection> {
        let (index, link_index) = (self.group_index(key), self.link_index(from)?);
        let speaker = &mut self.link_mut(link_index)?.speaker;
        if !speaker.is_current(agreement.session, agreement.listener)
            || speaker.attachments.is_outdated(agreement.detached)
        {
            return Err(index.err().unwrap_or(Rejection::Stale));
        }
        if speaker.attachments.group(agreement.number).is_none() {
            // This end has ended the attachment, or never began it. The follower would wait for a leader that is gone, so it
            // must hear that the attachment is over.
            speaker.attachments.reject(agreement.number);
            if speaker.attachments.has_too_much_news() {
                self.restart(link_index, End::Speaker, now);
            }
            return Err(index.err().unwrap_or(Rejection::Stale));
        }
        // Only a heartbeat that is sent after the agreement counts for the group.
        let from_round = speaker.next_round();
        let index = index?;
        let group = self.groups.get_mut(index).ok_or(Rejection::UnknownGroup)?;
        let agreed = if group.election.asks_for_more() {
            AttachmentState::Agreed { at: now }
        } else {
            AttachmentState::Leading { from_round }
        };
        match group.attachment_to(link_index) {
            Some(attachment) if attachment.number == agreement.number => {
                if let AttachmentState::Offered { .. } = attachment.state {
                    attachment.state = agreed;
                    self.settle(index, now);
                }
                Ok(())
            }
            _ => Err(Rejection::Stale),
        }
    }
}
