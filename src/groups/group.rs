//! One group on this node: its election, and its attachments to links.

use std::mem::take;
use std::time::Instant;

use super::link::{End, Link};
use super::slots::Slots;
use crate::election::Election;
use crate::types::id::Id;
use crate::types::message::{LinkMessage, Message, MessageKind, MsgRouter};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Group<K, I> {
    pub(super) key: K,
    pub(super) election: Election<I>,
    /// A leader has one per follower. A follower has one to its leader.
    pub(super) attachments: Vec<GroupAttachment>,
    /// The group's timer. The election may have nothing to do by then.
    pub(super) deadline: Option<Instant>,
    /// Whether the group is in the list of those that have an output.
    pub(super) is_ready: bool,
    /// Whether there are views of the group's leadership.
    pub(super) has_views: bool,
    /// Whether the group is in the list of those whose views must be updated.
    pub(super) is_changed: bool,
}

/// The attachment of a group to one link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct GroupAttachment {
    pub(super) link: u32,
    pub(super) number: u64,
    pub(super) state: AttachmentState,
}

/// ```text
///   leader:    Offered ── the follower's node agrees ──▶ Leading
///   follower:  Following
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum AttachmentState {
    /// The follower's node may have attached the group already. If `must_send` is set, the offer is to be sent now.
    Offered { must_send: bool },
    /// The follower's node has agreed, while the lease is longer than usual. It may have restarted, and know only an old heartbeat
    /// that asked for less. So it must first answer a later heartbeat of the group.
    Agreed { at: Instant },
    /// Responses to link heartbeats count for this group from this round on.
    Leading { from_round: u64 },
    /// Link heartbeats count as heartbeats of the group's leader. If `must_send` is set, the agreement is to be sent now.
    Following { must_send: bool },
}

impl GroupAttachment {
    /// The end of the link that the group is attached to.
    pub(super) fn end(&self) -> End {
        match self.state {
            AttachmentState::Offered { .. }
            | AttachmentState::Agreed { .. }
            | AttachmentState::Leading { .. } => End::Speaker,
            AttachmentState::Following { .. } => End::Listener,
        }
    }
}

impl<K: Id, I: Id> Group<K, I> {
    pub(super) fn new(key: K, election: Election<I>) -> Self {
        Self {
            key,
            election,
            attachments: Vec::new(),
            deadline: None,
            is_ready: false,
            has_views: false,
            is_changed: false,
        }
    }

    /// Tells the election what its links have heard for it. Afterwards, the election is as if every link heartbeat had been its
    /// own.
    pub(super) fn catch_up(&mut self, links: &Slots<Link<K, I>>) {
        catch_up(&mut self.election, &self.attachments, links);
    }

    pub(super) fn attach(&mut self, link: u32, number: u64, state: AttachmentState) {
        // Most groups have one or two attachments forever, so no capacity is reserved for more.
        self.attachments.reserve_exact(1);
        self.attachments.push(GroupAttachment {
            link,
            number,
            state,
        });
    }

    /// The attachment to this link.
    pub(super) fn attachment_to(&mut self, link: u32) -> Option<&mut GroupAttachment> {
        self.attachments.iter_mut().find(|it| it.link == link)
    }

    /// Whether [`poll_output`](Self::poll_output) has something to return.
    pub(super) fn has_output(&self) -> bool {
        let must_send = |it: &GroupAttachment| match it.state {
            AttachmentState::Offered { must_send } | AttachmentState::Following { must_send } => {
                must_send
            }
            AttachmentState::Agreed { .. } | AttachmentState::Leading { .. } => false,
        };
        self.election.has_output() || self.attachments.iter().any(must_send)
    }

    /// The next output. The state comes first, because messages depend on it. Attachments come before the election's
    /// messages. On an overloaded host, a leader's next heartbeats are due before the last ones were sent, so an
    /// attachment would wait forever.
    pub(super) fn poll_output(&mut self, links: &Slots<Link<K, I>>) -> Option<MsgRouter<I>> {
        if self.election.has_news() {
            return self.election.poll_output();
        }
        let hard_state = self.election.state().hard_state();
        let (term, membership_version) = (hard_state.term(), hard_state.membership().version);
        let (cluster_id, disk) = (hard_state.membership().cluster_id, hard_state.disk());
        for attachment in &mut self.attachments {
            let Some(link) = links.get(attachment.link) else {
                continue;
            };
            let number = attachment.number;
            let message = match &mut attachment.state {
                AttachmentState::Offered { must_send } => {
                    let offer = take(must_send).then(|| link.speaker.attachment(number));
                    offer.flatten().map(LinkMessage::Attach)
                }
                AttachmentState::Following { must_send } => {
                    let agreement = take(must_send).then(|| link.listener.attachment(number));
                    agreement.flatten().map(LinkMessage::Attached)
                }
                AttachmentState::Agreed { .. } | AttachmentState::Leading { .. } => None,
            };
            if let Some(message) = message {
                let message = Message::new(term, membership_version, MessageKind::Link(message))
                    .with_cluster(self.election.cluster())
                    .with_origin(cluster_id, disk);
                return Some(MsgRouter::ToNode(link.node.clone(), message));
            }
        }
        self.election.poll_output()
    }
}

/// Tells an election what the links to which it is attached have heard for it.
pub(super) fn catch_up<K, I: Id>(
    election: &mut Election<I>,
    attachments: &[GroupAttachment],
    links: &Slots<Link<K, I>>,
) {
    for attachment in attachments {
        let Some(link) = links.get(attachment.link) else {
            continue;
        };
        match attachment.state {
            AttachmentState::Leading { from_round } => {
                if let Some((sent_at, heard_at)) = link.speaker.answer_since(from_round) {
                    election.mark_answered(&link.node, sent_at, heard_at);
                }
            }
            AttachmentState::Following { .. } => {
                if let Some(heard_at) = link.listener.heard_at {
                    election.mark_alive(heard_at);
                }
            }
            AttachmentState::Offered { .. } | AttachmentState::Agreed { .. } => {}
        }
    }
}
