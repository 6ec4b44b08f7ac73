//! The proposals of [`Client::bulk`](super::Client::bulk) that wait outside the log.
//!
//! Nothing overtakes an entry in the log. With 30 MB there and disks of 10 MB/s, every small command would take three seconds. So bulk
//! proposals enter only as fast as the cluster commits them.

use std::collections::VecDeque;
use std::time::Instant;

use super::client::Admitted;
use super::pace::Pace;
use super::replication::Replication;
use crate::types::id::Id;

/// The backlog should take this share of the `leadership_timeout`. That is about two flushes, so no disk is idle.
const SHARE: u32 = 5;

#[derive(Debug)]
pub(super) struct BulkQueue<I> {
    /// With the times of their arrival. The permits of the clients bound them.
    waiting: VecDeque<(Instant, Admitted<I>)>,
    pace: Option<Pace>,
    sample: Option<Sample>,
    /// Until then, the newest proposal goes first.
    overloaded_until: Option<Instant>,
}

/// A backlog whose time is being measured.
#[derive(Clone, Copy, Debug)]
struct Sample {
    began: Instant,
    last: u64,
    bytes: u64,
}

impl<I: Id> BulkQueue<I> {
    pub(super) fn new() -> Self {
        Self {
            waiting: VecDeque::new(),
            pace: None,
            sample: None,
            overloaded_until: None,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.sample.is_none()
    }

    pub(super) fn push(&mut self, now: Instant, request: Admitted<I>) {
        self.waiting.push_back((now, request));
    }

    /// Handles a caller that has stopped waiting. If the queue is longer than the callers' timeout, each proposal would
    /// be written just too late and then be retried, so the disks would be saturated and nobody would get a response.
    /// The queue therefore serves the newest proposals first for a while.
    pub(super) fn on_abandoned(&mut self, now: Instant) {
        if self.overloaded_until.is_none()
            && let Some((oldest, _)) = self.waiting.front()
        {
            self.overloaded_until = now.checked_add(now.saturating_duration_since(*oldest));
        }
    }

    /// The next proposal that may enter the log, or be refused. Call it until it returns `None`.
    pub(super) fn pop(&mut self, core: &Replication<I>, now: Instant) -> Option<Admitted<I>> {
        self.overloaded_until.take_if(|until| *until <= now);
        while self
            .waiting
            .front()
            .is_some_and(|(_, (it, _))| it.is_abandoned())
        {
            self.on_abandoned(now);
            self.waiting.pop_front();
        }
        if !self.has_room(core, now) {
            return None;
        }
        let next = match self.overloaded_until {
            Some(_) => self.waiting.pop_back(),
            None => self.waiting.pop_front(),
        };
        next.map(|(_, request)| request)
    }

    fn has_room(&mut self, core: &Replication<I>, now: Instant) -> bool {
        let Some((done, bytes)) = core.backlog() else {
            self.sample = None;
            return true;
        };
        let first = || Pace::new(core.leadership_timeout() / SHARE, core.first_flush());
        let pace = self.pace.get_or_insert_with(first);
        if let Some(sample) = self.sample.take_if(|sample| sample.last <= done) {
            pace.learn(sample.bytes, now.saturating_duration_since(sample.began));
            // One proposal per round, even if other clients keep the backlog long.
            return true;
        }
        if bytes < pace.bytes() {
            return true;
        }
        if !self.waiting.is_empty() {
            let (began, last) = (now, core.last().index);
            self.sample.get_or_insert(Sample { began, last, bytes });
        }
        false
    }
}
