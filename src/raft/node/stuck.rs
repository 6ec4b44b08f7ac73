//! Notices a follower that answers heartbeats, but stores none of the committed entries that it lacks. A path with a wrong MTU causes
//! that: small messages pass, and large ones never do. The cluster then has one copy fewer of every write, although it looks healthy.

use std::time::{Duration, Instant};

use crate::diagnostics::notices::Notices;
use crate::raft::replication::Replication;
use crate::raft::replication::arrears::Arrears;
use crate::types::id::Id;
use crate::types::message::{LogPosition, Message, MessageKind};

/// A follower is stuck after this time without progress.
const PATIENCE: Duration = Duration::from_secs(20);

/// At most this much of one silence counts. A stuck follower keeps reconnecting, so a silence must not reset its time. But a follower
/// that returns from a long restart needs a moment to make progress.
const MAX_SILENCE: Duration = Duration::from_secs(10);

/// How often a lasting problem is passed to the rate limit.
const REPEAT: Duration = Duration::from_secs(10);

const REMEDY: &str = "check the network path for lost large packets, as with a wrong MTU";

/// A leader watches its followers, and a follower watches itself.
#[derive(Debug)]
pub(super) struct StuckWatch<I> {
    /// The term of `lagging`. A new leader starts afresh.
    term: u64,
    lagging: Vec<Lagging<I>>,
    warn_at: Option<Instant>,
    notices: Notices,
}

/// A node that lacked committed entries at the last check.
#[derive(Debug)]
struct Lagging<I> {
    id: I,
    arrears: Arrears,
    /// Whether it has answered a heartbeat since the last check, and the last check at which it had.
    has_answered: bool,
    answered_at: Instant,
    /// The end of its log, according to its last heartbeat response.
    position: Option<LogPosition>,
    /// The time without progress, up to `answered_at`.
    idle: Duration,
}

impl<I: Id> StuckWatch<I> {
    pub(super) fn new(node: &I) -> Self {
        Self {
            term: 0,
            lagging: Vec::new(),
            warn_at: None,
            notices: Notices::of_node(Some(node)),
        }
    }

    #[inline]
    pub(super) fn on_message(&mut self, log: &Replication<I>, from: &I, message: &Message<I>) {
        if self.lagging.is_empty() || message.term != self.term {
            return;
        }
        let (id, position) = match message.kind {
            MessageKind::HeartbeatResponse { position, .. } => (from, Some(position)),
            MessageKind::Heartbeat { .. } => (log.election().node_id(), None),
            _ => return,
        };
        if let Some(node) = self.lagging.iter_mut().find(|it| it.id == *id) {
            (node.has_answered, node.position) = (true, position);
        }
    }

    /// Samples the progress, and warns. `is_writing`: this node is waiting for its own store, which has its own warnings.
    #[cold]
    pub(super) fn check(&mut self, now: Instant, log: &mut Replication<I>, is_writing: bool) {
        if std::mem::replace(&mut self.term, log.state().term()) != self.term {
            self.lagging.clear();
        }
        let mut before = std::mem::take(&mut self.lagging);
        log.for_each_in_arrears(|id, arrears| {
            let known = before.iter().position(|it| it.id == *id);
            let mut node = match known {
                Some(at) => before.swap_remove(at),
                None => Lagging::new(id.clone(), arrears, now),
            };
            node.update(arrears, now);
            self.lagging.push(node);
        });
        if self.warn_at.is_none_or(|at| at <= now) {
            self.warn(now, log.election().node_id(), is_writing);
        }
        if !self.notices.is_empty() {
            self.notices.expire(now);
        }
    }

    /// The stuck followers of the leader `me`.
    pub(super) fn followers(&self, now: Instant, me: &I) -> impl Iterator<Item = &I> {
        let stuck = self.lagging.iter().filter(move |it| it.is_stuck(now));
        stuck.map(|it| &it.id).filter(move |id| *id != me)
    }

    fn warn(&mut self, now: Instant, me: &I, is_writing: bool) {
        let Some(first) = self.lagging.iter().find(|it| it.is_stuck(now)) else {
            return;
        };
        let (topic, detail) = if first.id != *me {
            let ids: Vec<_> = self.followers(now, me).collect();
            let remedy = match first.arrears.waits_for_read {
                true => "this node's store has not finished reading the missing data, so check this node's disk".to_owned(),
                false => format!("read the follower's log, and {REMEDY}"),
            };
            let detail = format!(
                "{ids:?} answers heartbeats, but is behind and has acknowledged nothing for over {PATIENCE:?}: {remedy}"
            );
            ("a follower is stuck", detail)
        } else if is_writing {
            return;
        } else {
            let detail = format!(
                "it hears its leader, but is behind and has received no entries for over {PATIENCE:?}: read the leader's log, and {REMEDY}"
            );
            ("this node is stuck", detail)
        };
        self.notices.warn_of(topic, &detail, now);
        self.warn_at = Some(now + REPEAT);
    }
}

impl<I> Lagging<I> {
    fn new(id: I, arrears: Arrears, now: Instant) -> Self {
        Self {
            id,
            arrears,
            has_answered: false,
            answered_at: now,
            position: None,
            idle: Duration::ZERO,
        }
    }

    fn update(&mut self, arrears: Arrears, now: Instant) {
        let before = std::mem::replace(&mut self.arrears, arrears);
        // A follower acknowledges the last parts of a snapshot only after it has installed them, but its heartbeat responses show
        // the snapshot's position as soon as they have arrived.
        let is_installing = arrears.snapshot.is_some() && arrears.snapshot == self.position;
        // `matched` falls if the follower has a new disk, which is a fresh start too.
        if is_installing || arrears.matched != before.matched || arrears.received > before.received
        {
            (self.idle, self.answered_at) = (Duration::ZERO, now);
        }
        if std::mem::take(&mut self.has_answered) {
            self.idle += (now - self.answered_at).min(MAX_SILENCE);
            self.answered_at = now;
        }
    }

    /// A follower that has long been silent is unreachable instead.
    fn is_stuck(&self, now: Instant) -> bool {
        self.idle >= PATIENCE && now < self.answered_at + PATIENCE
    }
}
