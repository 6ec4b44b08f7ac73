//! [`Prober`]: runs the [`Probe`] beside the election's operations, and holds a takeover back until the register has passed it.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use super::failures::{Failures, describe};
use super::{Done, GetWriteLimit};
use crate::register::probe::Probe;
use crate::register_election::record::Rank;
use crate::register_election::{ReplicaId, VersionedRecord};
use crate::runtime::clock::{Alarm, now};

/// How soon a failed write of the probe is repeated while a takeover waits for it.
const RETRY: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct Prober {
    /// `None` if this replica never leads. Its credentials may then be read-only.
    probe: Option<Probe>,
    /// The last record that the probe was told of.
    seen: Option<(Rank, Arc<str>)>,
    /// An outcome that makes this replica the leader. The election gets it only after the register has passed the probe.
    held: Option<Done>,
    /// `held` is the outcome of a write, and can answer one retry of it. A second retry leads to a read, which restarts a probe that hangs.
    may_answer_retry: bool,
    failures: Failures,
    retry_at: Option<Instant>,
}

impl Prober {
    pub(super) fn new(probe: Option<Probe>) -> Self {
        Self {
            probe,
            ..Self::default()
        }
    }

    pub(super) fn broken_rule(&self) -> Option<&'static str> {
        self.probe.as_ref()?.broken_rule()
    }

    /// Why the writes of the probe fail.
    pub(super) fn failure(&self) -> Option<&str> {
        self.failures.reason()
    }

    pub(super) fn is_running(&self) -> bool {
        self.probe.as_ref().is_some_and(Probe::is_running)
    }

    /// A heartbeat has brought a newer record. The probe needs an outdated version, so this lets a follower finish the probe long before
    /// it takes over.
    pub(super) fn on_heartbeat(&mut self, entry: &VersionedRecord<ReplicaId>) {
        let rank = entry.record.rank();
        let is_news = self.seen.as_ref().is_some_and(|(seen, _)| *seen < rank);
        if let Some(version) = entry.version.as_ref().filter(|_| is_news) {
            self.on_value(rank, version);
        }
    }

    pub(super) fn on_value(&mut self, rank: Rank, version: &Arc<str>) {
        let before = self.seen.replace((rank, Arc::clone(version)));
        if let Some(probe) = &mut self.probe {
            let old = before.as_ref().filter(|(seen, _)| *seen < rank);
            probe.on_value(old.map(|(_, version)| &**version));
        }
    }

    pub(super) fn hold(&mut self, done: Done, is_write: bool) {
        (self.held, self.may_answer_retry) = (Some(done), is_write);
    }

    /// The election begins another operation. Returns whether the held outcome will answer it, and otherwise drops that outcome.
    pub(super) fn try_answer(&mut self, number: u64, is_retry: bool) -> bool {
        // On a slow register, a write and the probe take longer than the election waits. The write has succeeded, so sending
        // it again would only cause a conflict.
        let is_answered = std::mem::take(&mut self.may_answer_retry) && is_retry;
        let held = self.held.take().filter(|_| is_answered);
        self.held = held.map(|(_, outcome)| (number, outcome));
        self.held.is_some()
    }

    /// Drives the writes of the probe.
    pub(super) fn poll(&mut self, write_limit: &GetWriteLimit, cx: &mut Context<'_>) {
        let Some(probe) = &mut self.probe else {
            return;
        };
        if !probe.has_passed()
            && let Some(limit) = write_limit()
        {
            probe.assume_outdated(limit.outdated_version);
        }
        match (probe.poll(cx), probe.broken_rule()) {
            (Poll::Ready(_), Some(rule)) => tracing::error!("the register: {rule}"),
            (Poll::Ready(error), None) => {
                self.failures.add(now(), &describe(&error));
                self.retry_at = Some(now() + RETRY);
            }
            (Poll::Pending, _) if probe.has_passed() => {
                self.failures.end();
            }
            (Poll::Pending, _) => {}
        }
    }

    /// Ready: the held outcome, once the register has passed the probe.
    pub(super) fn poll_held(
        &mut self,
        write_limit: &GetWriteLimit,
        alarm: &mut Alarm,
        cx: &mut Context<'_>,
    ) -> Poll<Done> {
        // The record already names this replica, so nobody leads until the probe has passed, and no new value will repeat its write.
        while let Some(at) = self.retry_at.filter(|_| self.held.is_some())
            && alarm.poll(at, cx).is_ready()
        {
            self.retry_at = None;
            self.probe.iter_mut().for_each(|it| it.on_value(None));
            self.poll(write_limit, cx);
        }
        let has_passed = self.probe.as_ref().is_some_and(Probe::has_passed);
        let done = self.held.take_if(|_| has_passed);
        done.map_or(Poll::Pending, Poll::Ready)
    }
}
