//! The promises about wanted handovers: a leader soon leaves for a better replica, and does not keep restarting its job in the attempt.

use std::time::Duration;

use crate::allowances::{HOLD, Judge, LIFETIME, PROMISE, RETRY};
use crate::executor::Pid;
use crate::ledger::Subject;
use crate::rules::{Quality, Violation};
use crate::timeline::{Outcome, Span, Stored, Timeline, ms};

/// How long a wanted handover may take, beyond its requests and the application's own work. A new leader first waits 2 s for the owners
/// of the shares and 1 s for those that move, and a failed attempt is repeated after 1 s (`replica_details.md`).
const DEPARTURE: Duration = ms(4_000);

/// How long a leader waits until a lengthened lease of its shares has run down (`replica_details.md`).
const LONG_LEASE: Duration = ms(6_000);

/// How long the failure of a job counts against its replica (`jobs.md`).
const FAILURE_MEMORY: Duration = ms(60_000);

/// How often one cause may start the job within a lifetime: after each of two attempts at a handover (`replica_details.md`),
/// and once as the late result of the previous cause.
const MAX_STARTS: usize = 3;

impl Timeline {
    /// The times in which `other` is fit, while `leader` is unfit, keeps failing or has a lower priority.
    pub(crate) fn times_outranked(&self, leader: Pid, other: Pid) -> Vec<Span> {
        let (own, others) = (&self.lives[&leader], &self.lives[&other]);
        // Each new priority is the highest so far.
        let preferred = others.preferred_at.iter().map(|at| {
            let end = own.preferred_at.iter().find(|it| *it >= at);
            Span(*at, end.copied().unwrap_or(Duration::MAX))
        });
        let causes = self.times_unfit(leader).into_iter().chain(preferred);
        let both = own.running().within(others.running()).unwrap_or_default();
        both.without([both.without(causes), self.times_unfit(other)].concat())
    }

    /// A replica is unfit to lead while its health check fails, and after three failures of a job in a row (`jobs.md`).
    pub(crate) fn times_unfit(&self, process: Pid) -> Vec<Span> {
        let mut unfit = self.lives[&process].unfit.clone();
        for failures in self.job_failures(process) {
            let series = failures.chunk_by(|last, next| *next < *last + FAILURE_MEMORY);
            let repeated = series.flat_map(|it| it.iter().skip(2));
            unfit.extend(repeated.map(|at| Span::at(*at).extended(FAILURE_MEMORY)));
        }
        unfit
    }

    /// When the leader's job, and the job that loads the leader's state, have failed in this process.
    fn job_failures(&self, process: Pid) -> [Vec<Duration>; 2] {
        [Subject::Job, Subject::Load].map(|subject| {
            let leases = self.leases_of(None).filter(|(id, _)| id.0 == process);
            let work = leases.flat_map(|(_, it)| it.done(subject));
            let failed = work.filter(|it| it.outcome == Outcome::Failed);
            failed.map(|it| it.span.1).collect()
        })
    }
}

impl Judge<'_> {
    /// Once the faults are over and a better replica can write, the record soon names another leader.
    pub(crate) fn find_stuck_handovers(&self) -> Vec<Violation> {
        let pids = || self.timeline.lives.keys().copied();
        let mut found = Vec::new();
        for (leader, other) in pids().flat_map(|leader| pids().map(move |other| (leader, other))) {
            for due in self.times_due(leader, other) {
                let (idle, limit) = (self.idle_time(leader, due), self.departure(due.0));
                if idle > limit {
                    let text =
                        format!("p{leader} led instead of p{other} in {due:?}, beyond {limit:?}");
                    // The handover would have been in time if it had become due this much later.
                    let excess = Span::at(due.0).extended(idle - limit);
                    found.push(Violation::new(Quality::StuckHandover, text).with_excess(excess));
                }
            }
        }
        found
    }

    /// The limit for a handover that becomes due at this time. It has room for two attempts.
    fn departure(&self, at: Duration) -> Duration {
        let has_long_lease = self.plan.features.has_shares() && self.promise(at) > PROMISE;
        DEPARTURE + self.handover() * 2 + LONG_LEASE * u32::from(has_long_lease)
    }

    /// The times in which `leader` holds the record, although `other` is better and nothing keeps it from taking over.
    fn times_due(&self, leader: Pid, other: Pid) -> Vec<Span> {
        let timeline = self.timeline;
        let outranked = timeline.times_outranked(leader, other);
        if outranked.is_empty() {
            return outranked;
        }
        let mut exempt = timeline.service.without(outranked);
        exempt.extend(timeline.service.without(self.available(other)));
        let records = timeline.held_records();
        exempt.extend(records.filter_map(|(held, it)| (it.leader != Some(leader)).then_some(held)));
        exempt.extend(timeline.faults.iter().map(|fault| {
            let effect = self.effect(fault);
            effect.extended(RETRY * u32::from(!self.is_standby(other, effect.1)))
        }));
        exempt.extend(self.backoffs_after_faults());
        timeline.service.without(exempt)
    }

    /// After two failed attempts, the leader waits for a lifetime (`replica_details.md`). Only a fault may make two attempts fail.
    fn backoffs_after_faults(&self) -> Vec<Span> {
        let timeline = self.timeline;
        let is_retaken = |it: &&[Stored]| it[0].leader == it[1].leader && it[0].token < it[1].token;
        let retaken = timeline.records.windows(2).filter(is_retaken);
        let mut failures = Vec::from_iter(retaken.map(|it| it[1].at));
        failures.extend(&timeline.call_offs);
        failures.sort();
        let has_fault = |at: &Duration| {
            let mut faults = timeline.faults.iter();
            faults.any(|it| self.effect(it).extended(HOLD).meets(Span::at(*at)))
        };
        let pairs = failures.windows(2).filter(|it| it.iter().any(has_fault));
        pairs.map(|it| Span::at(it[1]).extended(LIFETIME)).collect()
    }

    /// The part of this span in which the leader waited neither for a scheduled run nor for work that it had told to finish.
    fn idle_time(&self, leader: Pid, span: Span) -> Duration {
        // A run waits for the state that it uses.
        let runs_need_state =
            self.plan.features.schedule.is_some() && self.plan.features.jobs_use_state;
        let leases = self.timeline.leases_of(None);
        let work = leases.filter(|(id, _)| id.0 == leader).flat_map(|(_, it)| {
            let drain = (it.drained_at).map(|at| Span(at, self.in_use(leader, it).1.max(at)));
            let loads = it.done(Subject::Load).filter(|_| runs_need_state);
            let runs = it.done(Subject::Schedule).chain(loads);
            runs.map(|run| run.span).chain(drain)
        });
        span.without(work).into_iter().map(Span::length).sum()
    }

    /// Without a fault, an unfit replica drains its shares after two writes of the leader, which may change meanwhile (`src/replica/shares.md`).
    pub(crate) fn find_kept_share(&self) -> Option<Violation> {
        let timeline = self.timeline;
        let faults = || {
            timeline
                .faults
                .iter()
                .map(|it| self.effect(it).extended(HOLD))
        };
        let mut shares = timeline.leases.iter().filter(|(id, _)| id.1.is_some());
        shares.find_map(|(id, lease)| {
            let unfit = timeline.lives[&id.0].unfit.iter();
            let kept = unfit.filter_map(|it| it.within(lease.open()));
            let kept = kept
                .flat_map(|it| it.without(faults()))
                .find(|it| it.length() > self.handover() * 3)?;
            Some(Violation::new(
                Quality::KeptShare,
                format!("{id:?} was unfit in {kept:?}"),
            ))
        })
    }

    /// Each new lease restarts the job, whether the leader has changed or not.
    pub(crate) fn find_restart_loop(&self) -> Option<Violation> {
        let timeline = self.timeline;
        let mut causes =
            Vec::from_iter(timeline.faults.iter().flat_map(|it| [it.span.0, it.span.1]));
        for (pid, life) in &timeline.lives {
            let spans = timeline
                .times_unfit(*pid)
                .into_iter()
                .chain([life.running()]);
            causes.extend(spans.flat_map(|it| [it.0, it.1]));
            causes.extend(&life.preferred_at);
            causes.extend(timeline.job_failures(*pid).concat());
        }
        causes.extend(timeline.leases_of(None).filter_map(|(_, it)| it.stale_at));
        let mut starts = Vec::from_iter(timeline.leases_of(None).map(|(_, it)| it.span.0));
        starts.sort();
        let starts = starts.windows(MAX_STARTS + 1).find(|it| {
            let span = Span(it[0], it[MAX_STARTS]);
            span.length() < LIFETIME && !causes.iter().any(|at| span.meets(Span::at(*at)))
        })?;
        Some(Violation::new(
            Quality::RestartLoop,
            format!("one cause started the job at {starts:?}"),
        ))
    }
}
