//! Records who held which lease, and what disturbed the service. `losses.rs` and `pauses.rs` judge the record.

use std::collections::BTreeMap;
use std::time::Duration;

use streamraft::Token;

use crate::executor::Pid;
use crate::ledger::Subject;
use crate::plan::Event;

/// `None` stands for the leadership.
pub(crate) type Key = Option<u8>;

/// The process, the share and the token of a lease.
pub(crate) type LeaseId = (Pid, Option<u32>, Token);

pub(crate) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Span(pub(crate) Duration, pub(crate) Duration);

impl Span {
    pub(crate) fn at(time: Duration) -> Self {
        Self(time, time)
    }

    pub(crate) fn length(self) -> Duration {
        self.1.saturating_sub(self.0)
    }

    pub(crate) fn meets(self, other: Self) -> bool {
        self.0 <= other.1 && other.0 <= self.1
    }

    pub(crate) fn extended(self, by: Duration) -> Self {
        Self(self.0, self.1 + by)
    }

    /// The part of this span that the other one covers.
    pub(crate) fn within(self, other: Self) -> Option<Self> {
        Some(Self(self.0.max(other.0), self.1.min(other.1))).filter(|it| it.0 <= it.1)
    }

    /// The parts of this span that none of the others covers.
    pub(crate) fn without(self, others: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let mut others: Vec<_> = others.into_iter().filter(|it| it.meets(self)).collect();
        others.sort();
        let (mut parts, mut from) = (Vec::new(), self.0);
        for other in others.into_iter().chain([Self::at(self.1)]) {
            if from < other.0 {
                parts.push(Self(from, other.0));
            }
            from = from.max(other.1);
        }
        parts
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Outcome {
    Succeeded,
    Failed,
    CutOff,
}

/// A unit of work that has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Done {
    pub(crate) subject: Subject,
    pub(crate) span: Span,
    pub(crate) outcome: Outcome,
}

/// The time for which one process held the leadership or a share under one token.
#[derive(Debug, Default)]
pub(crate) struct Lease {
    pub(crate) keys: Vec<Key>,
    /// A frozen process sees the end only when it continues.
    pub(crate) span: Span,
    /// When the work was told to finish.
    pub(crate) drained_at: Option<Duration>,
    pub(crate) work: Vec<Done>,
    /// When its job began.
    pub(crate) starts: Vec<Duration>,
    /// When each change to its state got its guard, and when it was acknowledged.
    pub(crate) writes: Vec<Span>,
    /// When a job got its guard after it had waited for a whole interval of the saves.
    pub(crate) late_accesses: Vec<Duration>,
    /// When the first write through its cache failed or was cancelled.
    pub(crate) stale_at: Option<Duration>,
}

impl Lease {
    pub(crate) fn done(&self, subject: Subject) -> impl DoubleEndedIterator<Item = &Done> {
        self.work.iter().filter(move |it| it.subject == subject)
    }

    pub(crate) fn loaded_at(&self) -> Option<Duration> {
        let load = self.done(Subject::Load).next()?;
        (load.outcome == Outcome::Succeeded).then_some(load.span.1)
    }

    /// The time in which the lease admitted new work.
    pub(crate) fn open(&self) -> Span {
        Span(self.span.0, self.drained_at.unwrap_or(self.span.1))
    }
}

/// The course of one process.
#[derive(Debug, Default)]
pub(crate) struct Life {
    pub(crate) started_at: Duration,
    pub(crate) drain_timeout: Duration,
    pub(crate) asked_to_stop_at: Option<Duration>,
    /// When its node ended, or it was killed.
    pub(crate) ended_at: Option<Duration>,
    pub(crate) is_killed: bool,
    /// `Replica::run` has returned `Ok`.
    pub(crate) has_stopped_cleanly: bool,
    /// When it reported itself unfit.
    pub(crate) unfit: Vec<Span>,
    /// When it got the highest priority so far.
    pub(crate) preferred_at: Vec<Duration>,
}

impl Life {
    /// The time in which the process ran, and was not stopping.
    pub(crate) fn running(&self) -> Span {
        let end = self.asked_to_stop_at.or(self.ended_at);
        Span(self.started_at, end.unwrap_or(Duration::MAX))
    }
}

/// An event of the plan that is no planned handover.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fault {
    pub(crate) event: Event,
    /// `None`: it hits the register, for all replicas.
    pub(crate) victim: Option<Pid>,
    pub(crate) span: Span,
}

impl Fault {
    /// Whether all replicas keep running, and keep reaching each other.
    pub(crate) fn hits_only_register(&self) -> bool {
        self.victim.is_none() || matches!(self.event, Event::LoseRegister(..))
    }

    /// Whether the replicas take it for a sign of overload, and lengthen their promises.
    pub(crate) fn is_delay(&self) -> bool {
        matches!(self.event, Event::Stall(..) | Event::Partition(..))
    }
}

/// A record, and when the register stored it.
#[derive(Debug)]
pub(crate) struct Stored {
    pub(crate) at: Duration,
    /// `None`: the record is free.
    pub(crate) leader: Option<Pid>,
    pub(crate) token: u64,
    pub(crate) standbys: Vec<Pid>,
    /// Its writer has learned that the write succeeded.
    pub(crate) is_answered: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Timeline {
    pub(crate) records: Vec<Stored>,
    pub(crate) leases: BTreeMap<LeaseId, Lease>,
    pub(crate) lives: BTreeMap<Pid, Life>,
    pub(crate) faults: Vec<Fault>,
    /// When a leader has logged that it has called off a handover.
    pub(crate) call_offs: Vec<Duration>,
    /// When a process has logged that it holds the requests of a share, or of the leader, because the lease is about to end.
    pub(crate) expiries: Vec<(Pid, Option<u32>, Span)>,
    /// From the first success of everything to the shutdown.
    pub(crate) service: Span,
}

impl Timeline {
    pub(crate) fn life(&mut self, process: Pid) -> &mut Life {
        self.lives.entry(process).or_default()
    }

    pub(crate) fn lease(&mut self, id: LeaseId, now: Duration) -> &mut Lease {
        self.leases.entry(id).or_insert_with(|| Lease {
            span: Span::at(now),
            ..Lease::default()
        })
    }

    pub(crate) fn leases_of(&self, key: Key) -> impl Iterator<Item = (&LeaseId, &Lease)> {
        let leases = self.leases.iter();
        leases.filter(move |(_, lease)| lease.keys.contains(&key))
    }

    /// Each record with the time in which the register held it.
    pub(crate) fn held_records(&self) -> impl Iterator<Item = (Span, &Stored)> {
        let ends = self.records.iter().skip(1).map(|it| it.at);
        let ends = ends.chain([self.service.1]);
        (self.records.iter().zip(ends)).map(|(it, end)| (Span(it.at, end.max(it.at)), it))
    }

    /// Each process that was asked to stop during the service, and how long that took.
    pub(crate) fn stops(&self) -> impl Iterator<Item = (Pid, Span)> {
        let stop =
            |(pid, it): (&Pid, &Life)| Some((*pid, Span(it.asked_to_stop_at?, it.ended_at?)));
        let stops = self.lives.iter().filter_map(stop);
        stops.filter(|(_, it)| it.0 < self.service.1)
    }

    pub(crate) fn stalls(&self, process: Pid) -> impl Iterator<Item = Span> {
        let is_own =
            move |it: &&Fault| it.victim == Some(process) && matches!(it.event, Event::Stall(..));
        self.faults.iter().filter(is_own).map(|it| it.span)
    }

    /// How long the process was awake within this span.
    pub(crate) fn awake(&self, process: Pid, span: Span) -> Duration {
        let parts = span.without(self.stalls(process));
        parts.into_iter().map(Span::length).sum()
    }

    pub(crate) fn was_killed_by(&self, process: Pid, time: Duration) -> bool {
        let life = &self.lives[&process];
        life.is_killed && life.ended_at <= Some(time)
    }

    /// Whether the lease has ended because its work took the whole drain timeout.
    pub(crate) fn has_timed_out(&self, process: Pid, lease: &Lease) -> bool {
        let limit = self.lives[&process].drain_timeout;
        lease
            .drained_at
            .is_some_and(|at| lease.span.1 - at >= limit - limit / 20)
    }
}
