//! The messages between two `Groups` about the link that their elections share.

/// A message about a link, as a [`MessageKind::Link`](super::MessageKind::Link). Public only for this crate's tests. It may change in any version.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "groups",
    expect(clippy::exhaustive_enums, reason = "hidden")
)]
pub enum LinkMessage {
    /// Counts as a heartbeat for every attached group. The message has no term and no membership version.
    Heartbeat(Box<LinkHeartbeat>),
    /// The response to a link heartbeat. Counts as a response for every attached group.
    HeartbeatResponse(Box<LinkHeartbeat>),
    /// The leader's node offers to attach a group. The follower has answered a heartbeat of this group in the message's term
    /// and under its membership version.
    Attach(Attachment),
    /// The follower's node has attached the group.
    Attached(Attachment),
}

/// The content of a link heartbeat and of the response to it.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct LinkHeartbeat {
    /// The session of the node that leads. It changes with every restart. The response repeats it.
    pub session: u64,
    /// The session of the node that follows. `None` until it has answered.
    pub listener: Option<u64>,
    /// When the heartbeat was sent, in microseconds since the session started. The response repeats it.
    pub round: u64,
    /// How many attachments the sender has ended in this session.
    pub detached: u64,
    /// The numbers of the ended attachments that the receiver has not confirmed.
    pub news: Vec<u64>,
    /// How many attachments the receiver has ended, as far as the sender has heard.
    pub heard: u64,
}

impl LinkHeartbeat {
    /// A heartbeat without reports.
    #[must_use]
    pub const fn new(session: u64, listener: Option<u64>, round: u64) -> Self {
        Self {
            session,
            listener,
            round,
            detached: 0,
            news: Vec::new(),
            heard: 0,
        }
    }
}

/// The attachment of one group to a link.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Attachment {
    /// The session of the node that leads.
    pub session: u64,
    /// The session of the node that follows.
    pub listener: u64,
    /// The number of the attachment, unique in the session.
    pub number: u64,
    /// How many attachments the sender had ended when it sent this message.
    pub detached: u64,
}

impl Attachment {
    /// Builds an attachment from its parts.
    #[must_use]
    pub const fn new(session: u64, listener: u64, number: u64, detached: u64) -> Self {
        Self {
            session,
            listener,
            number,
            detached,
        }
    }
}
