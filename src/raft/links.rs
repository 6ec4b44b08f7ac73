//! [`Links`]: everything between a [`Replication`] and its transport. It has no clock and no I/O, so the simulator runs it too.
//!
//! ```text
//!   log, relay ─────────────────▶ flow control ──▶ translation ──▶ peer
//!   Agreement ── long notes ────▶      │                ▲
//!             └─ short notes ──────────┼────────────────┘
//! ```

use std::mem;
use std::time::Instant;

use super::flow::Flow;
use super::legacy::Legacy;
use super::message::RaftMessage;
use super::replication::Replication;
use super::session::rules_proposal;
use crate::agreement::{Agreement, Machine, Note, Wants};
use crate::types::id::Id;
use crate::types::message::MessageKind;

/// Public only for this crate's tests. It may change in any version.
#[doc(hidden)]
#[derive(Debug)]
pub struct Links<I> {
    pub(super) flow: Flow<I>,
    pub(super) legacy: Legacy<I>,
    /// Only a state machine with rules has one.
    pub agreement: Option<Box<Agreement<I>>>,
}

impl<I: Id> Links<I> {
    /// `seed` must differ from that of the earlier processes of this node.
    pub fn new(log: &mut Replication<I>, seed: u64) -> Self {
        log.is_bare = false;
        Self {
            flow: Flow::new(seed),
            legacy: Legacy::new(),
            agreement: None,
        }
    }

    /// Returns whether it has consumed the message. Otherwise that is for the log, and may be the whole message of a last part.
    #[inline]
    pub fn receive(
        &mut self,
        now: Instant,
        log: &mut Replication<I>,
        from: &I,
        message: &mut RaftMessage<I>,
    ) -> bool {
        self.legacy.incoming(log, from, message);
        if self.flow.claims(now, log, from, message) {
            let claimed = mem::replace(message, RaftMessage::Unknown);
            let Some(whole) = self.flow.receive(now, log, from, claimed) else {
                return true;
            };
            *message = whole;
            self.legacy.incoming(log, from, message);
        }
        match (&*message, &mut self.agreement) {
            (RaftMessage::Note(it), Some(agreement)) if log.is_of_cluster(it.header) => {
                match Note::decode(&it.data) {
                    Some(note) => return agreement.receive(now, &log.cluster(), from, note),
                    None => *message = RaftMessage::Unknown,
                }
            }
            (RaftMessage::Election(it), Some(agreement))
                if matches!(it.kind, MessageKind::Disconnected { .. }) =>
            {
                agreement.on_disconnected(now, from);
            }
            _ => {}
        }
        false
    }

    /// Lets the [`Agreement`] do what is due. Also returns whether the requests of clients must wait.
    pub fn update(
        &mut self,
        now: Instant,
        log: &mut Replication<I>,
        machine: &Machine<'_>,
    ) -> (Wants, bool) {
        let Some(agreement) = &mut self.agreement else {
            return (Wants::default(), false);
        };
        if machine.in_force > 0 {
            log.start_from_snapshot();
        }
        if let Some(vetting) = agreement.vetting() {
            vetting.moved_at = self.flow.notes_moved_at;
        }
        let wants = agreement.update(now, &log.cluster(), machine);
        let propose = |rules| log.propose(&rules_proposal(rules)).ok();
        (wants, agreement.activate_rules(machine, propose))
    }

    /// Whether a message of the log or the relay may leave at once. Otherwise it has joined the queue for its peer.
    #[inline]
    pub fn try_send(
        &mut self,
        now: impl FnOnce() -> Instant,
        log: &Replication<I>,
        to: &I,
        message: &RaftMessage<I>,
    ) -> bool {
        let passes = self.flow.try_pass(log, to, message);
        if !passes {
            self.flow.push(now(), log, to, message.clone());
        }
        passes
    }

    /// `false` if [`poll_output`](Self::poll_output) certainly has nothing. That is the usual case, and needs no reading of the clock.
    #[inline]
    pub fn may_have_output(&self) -> bool {
        self.flow.may_have_output() || self.agreement.as_ref().is_some_and(|it| it.has_output())
    }

    /// The next note, receipt, mark, part or queued message. None leaves before the vote is saved.
    pub fn poll_output(
        &mut self,
        now: Instant,
        log: &Replication<I>,
    ) -> Option<(I, RaftMessage<I>)> {
        if !log.is_saved() {
            return None;
        }
        let (to, mut message) = loop {
            let Some((to, note)) = self.agreement.as_mut().and_then(|it| it.poll_output()) else {
                break self.flow.poll_output(now, log)?;
            };
            let message = self.legacy.wrap(log, &to, &note);
            if !note.is_bulk() || self.try_send(|| now, log, &to, &message) {
                break (to, message);
            }
        };
        self.legacy.outgoing(log, &to, &mut message);
        Some((to, message))
    }
}
