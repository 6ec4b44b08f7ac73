//! The link between this node and another one.
//!
//! A link has two independent ends. The *speaker* sends link heartbeats for the groups that this node leads. The *listener*
//! receives them for the groups that this node follows.
//!
//! Each end names its session by a random number. After a restart a node has another number, so messages from before the
//! restart count for nothing.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::time::{Duration, Instant};

use super::attachments::Attachments;
use crate::config::Settings;
use crate::types::message::{Attachment, LinkHeartbeat};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Link<K, I> {
    /// The other node.
    pub(super) node: I,
    /// The key of one group on this link. Every message needs a key, even one for all groups.
    pub(super) key: K,
    pub(super) speaker: Speaker,
    pub(super) listener: Listener,
    /// Whether the link is in the list of those that have a message to send.
    pub(super) is_ready: bool,
}

/// One of the two ends of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum End {
    Speaker,
    Listener,
}

/// Whether the other node answers link heartbeats.
///
/// ```text
///   Off ── a group needs the link ──▶ Trying ── a response ──▶ Live
///                                       │                     │  ▲
///                           Silent ◀────┴──── no response ────┘  │
///                             └───────────── a response ─────────┘
/// ```
///
/// Every state becomes `Off` when there is nothing to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Contact {
    Off,
    Trying,
    Live,
    Silent,
}

/// The end that sends heartbeats, for the groups that this node leads.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Speaker {
    pub(super) session: u64,
    /// The session of the other node's listener, once it has answered.
    listener: Option<u64>,
    /// Rounds are microseconds since this instant.
    pub(super) origin: Instant,
    /// The round of the last heartbeat.
    round: u64,
    /// A heartbeat waits to be sent.
    must_send: bool,
    pub(super) contact: Contact,
    /// The newest round that was answered in this session.
    pub(super) answered_round: Option<u64>,
    /// When that round was sent. Kept in a new session, to detect silence.
    sent_at: Option<Instant>,
    /// When its response came, or when this node began to send. Kept in a new session.
    heard_at: Instant,
    pub(super) attachments: Attachments,
    /// A response extends the lease of every attached group by at least so much more than the settings say.
    pub(super) extra: Duration,
    /// For each attached group, responses count from some round on. This is the latest of these rounds.
    last_from_round: u64,
    /// The number of the last attachment.
    last_number: u64,
    /// Groups that wait for the other node to answer again. They are idle although they are not attached.
    pub(super) waiting_groups: BTreeSet<u32>,
    /// The waiting group that has sent a heartbeat of its own last.
    last_probed: u32,
    /// A group has needed the link since the last heartbeat.
    pub(super) is_needed: bool,
    /// The timer that checks for silence is set.
    pub(super) has_timer: bool,
}

/// The end that receives heartbeats, for the groups that this node follows.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Listener {
    /// The session of the other node's speaker.
    session: Option<u64>,
    /// The session before that one. A late message from it must not start it again.
    previous_session: Option<u64>,
    own_session: u64,
    /// The round of the newest heartbeat of this session. An older one was delivered late or again, and proves nothing.
    heard_round: Option<u64>,
    /// The arrival of the newest heartbeat that counts for the attached groups.
    pub(super) heard_at: Option<Instant>,
    /// The round that waits for a response.
    unanswered_round: Option<u64>,
    pub(super) attachments: Attachments,
    /// The timer that checks for silence is set.
    pub(super) has_timer: bool,
}

/// The sender of a response to a link heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Responder {
    /// The listener that this speaker knows, or the first one.
    Known,
    /// A new listener. The other node has restarted, or it has heard another session meanwhile.
    New,
    /// A node that answers an earlier session.
    Stale,
}

impl<K, I> Link<K, I> {
    pub(super) fn new(node: I, key: K, sessions: [u64; 2], now: Instant) -> Self {
        let [speaker, listener] = sessions;
        Self {
            node,
            key,
            speaker: Speaker::new(speaker, now),
            listener: Listener::new(listener),
            is_ready: false,
        }
    }

    pub(super) fn attachments(&self, end: End) -> &Attachments {
        match end {
            End::Speaker => &self.speaker.attachments,
            End::Listener => &self.listener.attachments,
        }
    }

    pub(super) fn attachments_mut(&mut self, end: End) -> &mut Attachments {
        match end {
            End::Speaker => &mut self.speaker.attachments,
            End::Listener => &mut self.listener.attachments,
        }
    }

    pub(super) fn has_timer_mut(&mut self, end: End) -> &mut bool {
        match end {
            End::Speaker => &mut self.speaker.has_timer,
            End::Listener => &mut self.listener.has_timer,
        }
    }

    /// When the other node counts as silent. `None` if nothing is expected from it.
    pub(super) fn silent_at(&self, end: End, settings: &Settings<I>) -> Option<Instant> {
        match (end, self.speaker.contact) {
            (End::Listener, _) => {
                let heard_at = self.listener.heard_at?;
                Some(heard_at + settings.lease_duration)
            }
            (End::Speaker, Contact::Off | Contact::Silent) => None,
            (End::Speaker, Contact::Trying | Contact::Live) => {
                let heard_at = self.speaker.heard_at;
                // Before the first response, the start of sending stands in for a heartbeat that was answered.
                let sent_at = self.speaker.sent_at.unwrap_or(heard_at);
                // The earlier of two times: the follower no longer counts as live, or the leader must check its quorum.
                Some(
                    (heard_at + settings.election_timeout)
                        .min(sent_at + settings.leadership_timeout + self.speaker.extra),
                )
            }
        }
    }

    /// Whether the link has nothing to send and nothing to wait for.
    pub(super) fn is_idle(&self) -> bool {
        let (speaker, listener) = (&self.speaker, &self.listener);
        speaker.contact == Contact::Off
            && speaker.attachments.is_idle()
            && speaker.waiting_groups.is_empty()
            && listener.attachments.is_idle()
            && !(speaker.has_timer || listener.has_timer || self.is_ready)
    }
}

impl Speaker {
    fn new(session: u64, now: Instant) -> Self {
        Self {
            session,
            listener: None,
            origin: now,
            round: 0,
            must_send: false,
            contact: Contact::Off,
            answered_round: None,
            sent_at: None,
            heard_at: now,
            attachments: Attachments::default(),
            extra: Duration::ZERO,
            last_from_round: 0,
            last_number: 0,
            waiting_groups: BTreeSet::new(),
            last_probed: 0,
            is_needed: false,
            has_timer: false,
        }
    }

    /// Starts a new session without attached groups.
    pub(super) fn restart(&mut self, session: u64, now: Instant) {
        *self = Self {
            must_send: true,
            contact: self.contact,
            sent_at: self.sent_at,
            heard_at: self.heard_at,
            waiting_groups: std::mem::take(&mut self.waiting_groups),
            is_needed: self.is_needed,
            has_timer: self.has_timer,
            ..Self::new(session, now)
        };
    }

    /// This node leads a group on the link again, and starts to send heartbeats.
    pub(super) fn turn_on(&mut self, now: Instant) {
        self.contact = Contact::Trying;
        self.heard_at = now;
        self.sent_at = None;
    }

    /// The next of the waiting groups, in turn.
    pub(super) fn next_probe(&mut self) -> Option<u32> {
        let groups = &self.waiting_groups;
        let after = (Bound::Excluded(self.last_probed), Bound::Unbounded);
        let next = groups.range(after).next().or(groups.first()).copied()?;
        self.last_probed = next;
        Some(next)
    }

    /// The next heartbeat waits to be sent. It counts as sent now.
    pub(super) fn start_round(&mut self, now: Instant) {
        let micros = now.saturating_duration_since(self.origin).as_micros();
        self.round = self.round.max(u64::try_from(micros).unwrap_or(u64::MAX));
        self.must_send = true;
    }

    /// When the last heartbeat was sent.
    pub(super) fn last_sent(&self) -> Instant {
        self.origin + Duration::from_micros(self.round)
    }

    /// Attaches a group, and returns the number of the attachment.
    pub(super) fn attach(&mut self, group: u32) -> u64 {
        self.last_number += 1;
        self.attachments.attach(self.last_number, group);
        self.last_number
    }

    /// The round from which on responses count for a group that is attached now.
    pub(super) fn next_round(&mut self) -> u64 {
        self.last_from_round = self.round + 1;
        self.last_from_round
    }

    /// When the newest answered heartbeat was sent and when its response came, if its round is `first` or a later one.
    pub(super) fn answer_since(&self, first: u64) -> Option<(Instant, Instant)> {
        self.answered_round.filter(|round| *round >= first)?;
        self.sent_at.map(|sent_at| (sent_at, self.heard_at))
    }

    /// Whether the lease of an attached group can have run out, and a response would extend it: the last response came too long
    /// ago, or does not count for every group.
    pub(super) fn can_revive_lease(&self, lease_span: Duration, now: Instant) -> bool {
        let has_lapsed = |sent_at| sent_at + lease_span + self.extra <= now;
        self.answered_round < Some(self.last_from_round) || self.sent_at.is_none_or(has_lapsed)
    }

    pub(super) fn take_heartbeat(&mut self) -> Option<LinkHeartbeat> {
        std::mem::take(&mut self.must_send).then(|| {
            self.attachments
                .heartbeat(self.session, self.listener, self.round)
        })
    }

    /// The offer of an attachment. `None` until the other node has answered.
    pub(super) fn attachment(&self, number: u64) -> Option<Attachment> {
        let (session, listener) = (self.session, self.listener?);
        Some(self.attachments.describe(session, listener, number))
    }

    pub(super) fn knows_listener(&self) -> bool {
        self.listener.is_some()
    }

    /// Whether these are the current sessions of the two ends.
    pub(super) fn is_current(&self, session: u64, listener: u64) -> bool {
        self.session == session && self.listener == Some(listener)
    }

    /// Finds out who sent a response.
    pub(super) fn identify(&mut self, response: &LinkHeartbeat) -> Responder {
        if response.session != self.session || response.listener.is_none() {
            return Responder::Stale;
        }
        if self.listener.is_none() {
            self.listener = response.listener;
        }
        if self.listener == response.listener {
            Responder::Known
        } else {
            Responder::New
        }
    }

    /// Whether a correct node can have sent this response.
    pub(super) fn is_possible(&self, response: &LinkHeartbeat) -> bool {
        response.round <= self.round && self.attachments.is_possible(response)
    }

    /// Counts a response for all attached groups.
    pub(super) fn on_response(&mut self, response: &LinkHeartbeat, now: Instant) {
        self.attachments.confirm(response.heard);
        self.heard_at = now;
        if self
            .answered_round
            .is_none_or(|round| round < response.round)
        {
            self.answered_round = Some(response.round);
            self.sent_at = Some(self.origin + Duration::from_micros(response.round));
        }
    }
}

impl Listener {
    fn new(own_session: u64) -> Self {
        Self {
            session: None,
            previous_session: None,
            own_session,
            heard_round: None,
            heard_at: None,
            unanswered_round: None,
            attachments: Attachments::default(),
            has_timer: false,
        }
    }

    /// Starts a new session without attached groups.
    pub(super) fn restart(&mut self, own_session: u64) {
        *self = Self {
            session: self.session,
            previous_session: self.previous_session,
            heard_round: self.heard_round,
            heard_at: self.heard_at,
            has_timer: self.has_timer,
            ..Self::new(own_session)
        };
    }

    /// Whether this is the current session of the other node's speaker.
    pub(super) fn hears(&self, session: u64) -> bool {
        self.session == Some(session)
    }

    /// Listens to a new session of the other node's speaker.
    pub(super) fn listen_to(&mut self, session: u64) {
        self.previous_session = self.session.replace(session);
        self.heard_round = None;
    }

    pub(super) fn is_previous(&self, session: u64) -> bool {
        self.previous_session == Some(session)
    }

    /// Whether these are the current sessions of the two ends.
    pub(super) fn is_current(&self, session: u64, own_session: u64) -> bool {
        self.hears(session) && self.own_session == own_session
    }

    /// Whether a heartbeat is for this listener. The first heartbeats of a speaker name none.
    pub(super) fn is_receiver(&self, heartbeat: &LinkHeartbeat) -> bool {
        let own_session = heartbeat.listener.unwrap_or(self.own_session);
        self.is_current(heartbeat.session, own_session)
    }

    /// Counts a heartbeat for all attached groups.
    pub(super) fn on_heartbeat(&mut self, heartbeat: &LinkHeartbeat, now: Instant) {
        self.attachments.confirm(heartbeat.heard);
        if self.heard_round < Some(heartbeat.round) {
            (self.heard_round, self.heard_at) =
                (Some(heartbeat.round), self.heard_at.max(Some(now)));
        }
    }

    /// A response to this round waits to be sent.
    pub(super) fn answer(&mut self, round: u64) {
        self.unanswered_round = self.unanswered_round.max(Some(round));
    }

    pub(super) fn take_response(&mut self) -> Option<LinkHeartbeat> {
        let round = self.unanswered_round.take()?;
        let response = |session| {
            self.attachments
                .heartbeat(session, Some(self.own_session), round)
        };
        self.session.map(response)
    }

    /// The agreement to an attachment.
    pub(super) fn attachment(&self, number: u64) -> Option<Attachment> {
        let (session, listener) = (self.session?, self.own_session);
        Some(self.attachments.describe(session, listener, number))
    }
}
