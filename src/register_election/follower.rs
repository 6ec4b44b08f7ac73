//! [`Follower`]: what this replica has heard from leaders, and what it has promised them.
//!
//! This state outlives a role: a replica that takes over and loses the race is still bound by its promises.

use super::not_before::NotBefore;
use super::record::Record;
use super::settings::{MAX_MISSED_HEARTBEATS, Settings, heartbeat};
use crate::election::timestamp::{Nanos, Timestamp};
use crate::types::id::Id;

/// How many exited processes a replica remembers. Forgetting one only delays a takeover.
const MAX_EXITED: usize = 32;

/// The last heartbeat that this replica accepted.
#[derive(Clone, Debug)]
pub(super) struct LastHeartbeat<I> {
    pub(super) from: I,
    pub(super) at: Timestamp,
    pub(super) promise: Nanos,
}

#[derive(Clone, Debug)]
pub(super) struct Follower<I> {
    /// The end of the promise to the leader. A standby does not take over before (case 1).
    promise: NotBefore,
    /// The end of all promises to senders that the register had not confirmed. They bind once it confirms one (case 11).
    unconfirmed_promise: NotBefore,
    /// The token and round of the newest heartbeat.
    newest_round: (u64, u64),
    last_heartbeat: Option<LastHeartbeat<I>>,
    /// The token of the last heartbeat that got no answer, because this replica knows a greater token.
    refused_token: Option<u64>,
    /// When the leader will count as silent. `None`: it is silent.
    silent_at: Option<Timestamp>,
    next_hello: NotBefore,
    /// This leader has released its lease under this token, and last said so at this time.
    released: Option<(u64, I, Timestamp)>,
    /// Processes that have certainly exited, the latest first.
    exited: Vec<I>,
}

impl<I: Id> Follower<I> {
    pub(super) const fn new() -> Self {
        Self {
            promise: NotBefore::ANY_TIME,
            unconfirmed_promise: NotBefore::ANY_TIME,
            newest_round: (0, 0),
            last_heartbeat: None,
            refused_token: None,
            silent_at: None,
            next_hello: NotBefore::ANY_TIME,
            released: None,
            exited: Vec::new(),
        }
    }

    /// Accepts a heartbeat, unless it was delayed or duplicated: an old heartbeat does not show that its sender still runs.
    pub(super) fn accept(&mut self, token: u64, round: u64, heartbeat: LastHeartbeat<I>) -> bool {
        let is_new = (token, round) > self.newest_round;
        if is_new {
            (self.newest_round, self.last_heartbeat) = ((token, round), Some(heartbeat));
        }
        is_new
    }

    /// The leader is alive, and has asked for `promise`. It counts as silent shortly before that promise ends.
    pub(super) fn expect_leader(&mut self, now: Timestamp, settings: &Settings, promise: Nanos) {
        // During a rolling update, the leader's heartbeat interval may differ from this replica's.
        let interval = settings.heartbeat();
        let silent_at = now + (promise - heartbeat(promise).min(interval) * 2);
        self.silent_at = Some(silent_at);
        // After a handover or a proven exit, the next leader does not wait for a long promise. It knows only its standbys, so the other
        // replicas must greet it early. So must a standby that the leader has removed and forgotten while it was stalled.
        self.next_hello = NotBefore::at(silent_at.min(now + interval * MAX_MISSED_HEARTBEATS));
    }

    pub(super) fn on_leader_silent(&mut self) {
        self.silent_at = None;
    }

    /// The leader has exited or was replaced, so the search for the next one begins at once.
    pub(super) fn on_leader_gone(&mut self) {
        (self.silent_at, self.next_hello) = (None, NotBefore::ANY_TIME);
    }

    /// The register has refuted the claim that this replica followed. That claim's token must not block the real leader's heartbeats.
    pub(super) fn on_claim_refuted(&mut self) {
        (self.newest_round, self.silent_at) = ((0, 0), None);
    }

    /// Promises the confirmed leader not to take over before `until`. This replaces the last such promise (case 10).
    pub(super) fn promise_leader(&mut self, until: Timestamp) {
        self.promise = self.unconfirmed_promise.max(NotBefore::at(until));
    }

    pub(super) fn promise_unconfirmed(&mut self, until: Timestamp) {
        self.unconfirmed_promise = self.unconfirmed_promise.max(NotBefore::at(until));
    }

    pub(super) fn on_released(&mut self, now: Timestamp, token: u64, leader: I) {
        self.released = Some((token, leader, now));
    }

    pub(super) fn on_refused(&mut self, token: u64) {
        self.refused_token = Some(token);
    }

    pub(super) fn on_exited(&mut self, process: I) {
        self.exited.retain(|id| *id != process);
        self.exited.insert(0, process);
        self.exited.truncate(MAX_EXITED);
    }

    /// Notes any heartbeat from the last leader. Returns the silence before it, if that was longer than the promise.
    pub(super) fn end_silence(&mut self, now: Timestamp, from: &I) -> Option<Nanos> {
        let last = self.last_heartbeat.as_mut().filter(|it| it.from == *from)?;
        let silence = now.since(std::mem::replace(&mut last.at, now));
        (silence > last.promise).then_some(silence)
    }

    /// Notices a silent leader. Returns whether to send hellos now.
    pub(super) fn poll_hello(&mut self, now: Timestamp, settings: &Settings) -> bool {
        self.silent_at.take_if(|at| *at <= now);
        let is_due = self.next_hello.has_passed(now);
        if is_due {
            self.next_hello = NotBefore::at(now + settings.heartbeat());
        }
        is_due
    }

    pub(super) fn deadlines(&self) -> [Option<Timestamp>; 2] {
        [self.silent_at, self.next_hello.0]
    }

    pub(super) fn promise(&self) -> NotBefore {
        self.promise
    }

    pub(super) fn last_heartbeat(&self) -> Option<&LastHeartbeat<I>> {
        self.last_heartbeat.as_ref()
    }

    pub(super) fn newest_round(&self) -> (u64, u64) {
        self.newest_round
    }

    #[cfg(all(feature = "tcp", feature = "file"))]
    pub(super) fn has_heard(&self, token: u64) -> bool {
        self.newest_round.0 == token
    }

    pub(super) fn has_refused(&self, token: u64) -> bool {
        self.refused_token == Some(token)
    }

    pub(super) fn is_leader_silent(&self) -> bool {
        self.silent_at.is_none()
    }

    /// Whether the leader is silent or has missed three heartbeats, which can be long before a lengthened promise ends.
    pub(super) fn is_leader_overdue(&self, now: Timestamp, settings: &Settings) -> bool {
        let heard = self.last_heartbeat.as_ref().zip(self.silent_at);
        heard.is_none_or(|(last, silent_at)| {
            silent_at.min(last.at + settings.heartbeat() * MAX_MISSED_HEARTBEATS) <= now
        })
    }

    /// Whether the leader of this record has released its lease. The token alone is not enough: after the value was deleted, another
    /// leader can have the same token (case 6).
    pub(super) fn is_released(&self, record: &Record<I>) -> bool {
        self.released.as_ref().is_some_and(|(token, leader, _)| {
            *token == record.token && record.leader.as_ref() == Some(leader)
        })
    }

    /// Whether the leader has tried to hand over so recently that its next attempt may get no quick retry. If the register closed this
    /// replica's idle connection meanwhile, a slow login would make that attempt fail, and all later ones, too.
    pub(super) fn expects_handover(&self, now: Timestamp, settings: &Settings, leader: &I) -> bool {
        (self.released.iter())
            .any(|(_, id, at)| id == leader && now < *at + settings.lifetime() * 2)
    }

    pub(super) fn has_exited(&self, process: &I) -> bool {
        self.exited.contains(process)
    }
}
