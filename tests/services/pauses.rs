//! The promises about time: how long the leadership or a key may have no owner, which work may be cut off, and which requests may fail.
//!
//! Each fault allows a pause of the work that it concerns, for as long as `allowances.rs` says. Everything else must go on.

use std::time::Duration;

use crate::allowances::{HOLD, Judge, OUTAGE_TOLERANCE, POLL, PROMISE, SETTLING};
use crate::executor::Pid;
use crate::ledger::Subject;
use crate::losses::{SAVE_TIME, notice, overdue_times};
use crate::plan::{Event, KEYS, Work};
use crate::register::Outage;
use crate::rules::{Quality, Safety, Violation};
use crate::timeline::{Done, Fault, Key, Lease, LeaseId, Outcome, Span, ms};

/// How long a stopping replica may take beyond the drain: for its handover, to route late requests, and to close its connections.
const EXIT: Duration = ms(7_000);

/// How long before an outage of the register ends the leader's lease its requests are held, and its state is saved.
const OUTAGE_NOTICE: Duration = ms(5_000);

#[derive(Clone, Debug)]
pub(crate) struct FailedRequest {
    /// Its own key, and the one that it looks up as well.
    pub(crate) keys: Vec<Key>,
    pub(crate) span: Span,
    /// The process that accepted it, and the one that refused it, or from which it last awaited an answer.
    pub(crate) processes: Vec<Pid>,
    pub(crate) has_timed_out: bool,
    pub(crate) error: String,
}

impl Judge<'_> {
    pub(crate) fn check(&self, requests: &[&FailedRequest]) -> Vec<Violation> {
        let keys = (0..KEYS).filter(|_| self.plan.features.has_shares());
        let mut found = Vec::new();
        for key in keys.map(Some).chain([None]) {
            let allowed = self.allowed_pauses(key);
            found.extend(self.find_pauses(key, &allowed));
            for (id, lease) in self.timeline.leases_of(key) {
                found.extend(self.find_early_cuts(id, lease, &allowed));
                found.extend(self.find_needless_save(id, lease, &allowed));
                found.extend(self.find_idle_job(id, lease));
            }
        }
        let failed = requests.iter().find(|it| !self.may_fail(it));
        found.extend(failed.map(|it| Violation::new(Quality::FailedRequest, format!("{it:?}"))));
        found.extend(self.find_slow_exit());
        found.extend(self.find_missing_standby());
        found.extend(self.find_stuck_handovers());
        found.extend(self.find_kept_share());
        found.extend(self.find_kept_slow_host());
        found.extend(self.find_restart_loop());
        found
    }

    fn find_pauses(&self, key: Key, allowed: &[Span]) -> Vec<Violation> {
        let leases = self.timeline.leases_of(key);
        let used = leases.map(|(id, lease)| self.in_use(id.0, lease));
        let pauses = (self.timeline.service).without(used.chain(allowed.iter().copied()));
        let rule = key.map_or(Quality::PausedLeader, |_| Quality::PausedShare);
        let violation = |pause: &Span| {
            let text = format!("{key:?} had no owner in {pause:?}, beyond {allowed:?}");
            Violation::new(rule, text).with_excess(Span(pause.0, pause.1 - self.handover()))
        };
        let long = pauses.iter().filter(|it| it.length() > self.handover());
        long.map(violation).collect()
    }

    /// Without a standby, a failover takes a whole lifetime. So an undisturbed leader soon stores one, if another replica runs.
    fn find_missing_standby(&self) -> Option<Violation> {
        let timeline = self.timeline;
        let mut exempt = self.allowed_pauses(None);
        // A replica that has just started retries a failing register only as often as it would read it.
        let retry = |it: &Fault| POLL * u32::from(it.hits_only_register());
        exempt.extend((timeline.faults.iter()).map(|it| self.effect(it).extended(retry(it))));
        exempt.extend(self.times_with_unknown_leader());
        exempt.extend(timeline.stops().map(|(_, it)| it));
        for (held, record) in timeline.held_records() {
            let running = (record.standbys.iter()).map(|it| timeline.lives[it].running());
            exempt.extend(running.filter_map(|it| it.within(held)));
        }
        timeline.lives.iter().find_map(|(pid, life)| {
            let leads = (timeline.held_records()).filter(|(_, it)| it.leader == Some(*pid));
            let exempt = exempt.iter().copied().chain(leads.map(|(held, _)| held));
            let idle = life.running().within(timeline.service)?.without(exempt);
            let limit = SETTLING + self.write_interval() * 2;
            let idle = idle.into_iter().find(|it| it.length() > limit)?;
            Some(Violation::new(
                Quality::NoStandby,
                format!("p{pid} was no standby in {idle:?}"),
            ))
        })
    }

    /// Work gets the whole drain timeout, unless a fault ends its lease.
    fn find_early_cuts(&self, id: &LeaseId, lease: &Lease, allowed: &[Span]) -> Vec<Violation> {
        let cut = lease.work.iter().filter(|it| it.outcome == Outcome::CutOff);
        let limit = self.timeline.lives[&id.0].drain_timeout;
        let is_early = |it: &&Done| {
            let at = Span::at(it.span.1);
            let has_had_time = match it.subject {
                Subject::CarelessJob | Subject::Load => true,
                // A run is told to finish up to three quarters of the drain timeout before the other work.
                Subject::Schedule => lease.drained_at.is_some_and(|it| at.0 >= it + limit / 5),
                // A periodic save is cancelled if it hangs, and yields to a handover or to a lease that runs low (`src/serving/stateful.md`).
                Subject::State if at.0 < lease.span.1 => {
                    let mut expiries = self.timeline.expiries.iter();
                    it.span.length() >= SAVE_TIME
                        || lease
                            .drained_at
                            .is_some_and(|drain| it.span.meets(Span::at(drain)))
                        || expiries.any(|it| (it.0, it.1) == (id.0, id.1) && it.2.meets(at))
                }
                _ => self.timeline.has_timed_out(id.0, lease),
            };
            !has_had_time && !self.is_victim(id.0, at) && !self.is_disturbed(at, allowed)
        };
        let report = |cut: &Done| {
            Violation::new(Quality::EarlyCut, format!("{id:?} cut off {cut:?}"))
                .with_excess(Span::at(cut.span.1))
        };
        cut.filter(is_early).map(report).collect()
    }

    /// The lease of a state runs so low that it is saved only after a fault. The failover of another replica must not cause that for a share.
    fn find_needless_save(
        &self,
        id: &LeaseId,
        lease: &Lease,
        allowed: &[Span],
    ) -> Option<Violation> {
        let expiries = (self.timeline.expiries.iter())
            .filter(|it| (it.0, it.1) == (id.0, id.1) && lease.span.0 <= it.2.0);
        let saves = lease.done(Subject::State).map(|it| it.span.0);
        let mut saves = saves.filter(|at| expiries.clone().any(|it| it.2.meets(Span::at(*at))));
        let is_needless = |at: &Duration| {
            let is_near = Span(*at, *at + OUTAGE_NOTICE + notice(id.1));
            let has_reason = id.1.is_none() && self.has_silent_standby(*at)
                || id.1.is_none()
                    && self.is_disturbed(Span::at(*at), &self.times_without_register())
                || id.1.is_some() && self.has_waited_for_slow_takeover(*at)
                || id.1.is_some() && self.has_followed_replaced_leader(id.0, *at)
                || self.is_victim(id.0, Span::at(*at))
                || self.is_disturbed(is_near, allowed);
            *at < lease.open().1 && !has_reason
        };
        let at = saves.find(is_needless)?;
        let is_expected = self.plan.features.saves_often;
        (!is_expected)
            .then(|| Violation::new(Quality::NeedlessSave, format!("{id:?} saved at {at:?}")))
    }

    /// A leader sees its lease run out until it has removed a silent standby. The write that adds one counts before it is stored.
    fn has_silent_standby(&self, at: Duration) -> bool {
        let around = Span(at.saturating_sub(PROMISE), at + self.handover());
        let records = (self.timeline.held_records()).filter(|(held, _)| held.meets(around));
        records.flat_map(|(_, it)| &it.standbys).any(|standby| {
            self.timeline.lives[standby].ended_at <= Some(at)
                || self.is_victim(*standby, Span::at(at))
        })
    }

    /// A follower that is no standby stops looking for a new leader when the old one returns from a stall, until that one has stepped down.
    fn has_followed_replaced_leader(&self, process: Pid, at: Duration) -> bool {
        let records = &self.timeline.records;
        records
            .iter()
            .zip(records.iter().skip(1))
            .any(|(old, new)| {
                let mut stalls = old.leader.iter().flat_map(|it| self.timeline.stalls(*it));
                let has_misled = |stall: Span| {
                    stall.extended(PROMISE).meets(Span::at(new.at))
                        && Span::at(stall.1).extended(PROMISE).meets(Span::at(at))
                };
                old.leader != new.leader
                    && !old.standbys.contains(&process)
                    && stalls.any(has_misled)
            })
    }

    /// Whether a slow write has left the service without a leader for longer than an ordinary failover, in the second before this time.
    /// Nobody renews the shares meanwhile (`replica_details.md`). [`Self::find_pauses`] limits the length of that pause.
    fn has_waited_for_slow_takeover(&self, at: Duration) -> bool {
        let leaders = self.timeline.leases_of(None).map(|(_, it)| it.span);
        let last_second = Span(at.saturating_sub(ms(1_000)), at);
        let pauses = last_second.without(leaders);
        let mut faults = (self.timeline.faults.iter()).filter(|it| it.span.meets(last_second));
        let is_slow = self.plan.has_write_limit
            || self.plan.access.login > PROMISE
            || faults.any(|it| match it.event {
                Event::SlowRegister(latency, _) => latency + self.plan.access.login > PROMISE,
                event => matches!(event, Event::Outage(Outage::Throttles, _)),
            });
        is_slow && pauses.iter().any(|it| it.length() > PROMISE)
    }

    /// Each job starts with the lease, and only once under its token.
    fn find_idle_job(&self, id: &LeaseId, lease: &Lease) -> Option<Violation> {
        let features = &self.plan.features;
        let job = id.1.map_or(features.job, |_| features.share_job);
        let starts = &lease.starts;
        let delay = Span(
            lease.span.0,
            starts.first().copied().unwrap_or(lease.open().1),
        );
        let is_late = self.timeline.awake(id.0, delay) > ms(10);
        (job.is_some() && (is_late || starts.len() > 1)).then(|| {
            let text = format!("{id:?} of {:?} started its job at {starts:?}", lease.span);
            match starts.len() {
                0 | 1 => Violation::new(Quality::LateJob, text),
                _ => Violation::new(Safety::RepeatedJob, text),
            }
        })
    }

    fn is_disturbed(&self, span: Span, allowed: &[Span]) -> bool {
        allowed.iter().any(|it| it.meets(span))
    }

    /// Whether the process was itself killed, stalled or cut off in this time, or is still recovering from that.
    pub(crate) fn is_victim(&self, process: Pid, span: Span) -> bool {
        let mut faults = (self.timeline.faults.iter()).filter(|it| !it.hits_only_register());
        faults.any(|it| it.victim == Some(process) && self.effect(it).extended(HOLD).meets(span))
    }

    fn may_fail(&self, request: &FailedRequest) -> bool {
        let span = request.span;
        if request.processes.iter().any(|it| self.is_victim(*it, span)) {
            return true;
        }
        let mut closed = self.times_with_unreachable_leader();
        closed.extend(self.times_with_unknown_leader());
        // A stopping replica keeps routing only for a limited time.
        let ended_at = self.timeline.lives[&request.processes[0]].ended_at;
        closed.extend(ended_at.map(|at| Span(at, Duration::MAX)));
        for key in &request.keys {
            // Requests for state are held for up to 5 s before a lease ends.
            let notice = self
                .plan
                .features
                .state
                .filter(|_| !self.plan.features.is_cache)
                .map_or(Duration::ZERO, |_| OUTAGE_NOTICE);
            if key.is_none() && !notice.is_zero() {
                closed.extend(self.times_without_register());
            }
            for pause in self.allowed_pauses(*key) {
                let is_outage = |it: &Fault| it.span.0 + OUTAGE_TOLERANCE == pause.0;
                let is_foreseen = self.timeline.faults.iter().any(is_outage);
                closed.push(Span(pause.0 - notice * u32::from(is_foreseen), pause.1));
            }
            for (id, lease) in self.timeline.leases_of(*key) {
                if !request.has_timed_out
                    && self.timeline.has_timed_out(id.0, lease)
                    && span.meets(Span::at(lease.span.1))
                {
                    return true;
                }
                closed.extend(self.closed_by_own_work(lease));
                closed.extend(overdue_times(self.timeline, id, lease));
            }
        }
        if !request.has_timed_out {
            return self.is_disturbed(span, &closed) && !self.plan.is_gentle();
        }
        // The request must not have missed an owner that was ready for longer than a handover takes.
        // A new replica knows no owner before it has found the leader in the register.
        closed.extend(request.processes.first().map(|it| self.joining(*it)));
        let open = span.without(closed);
        open.iter().all(|it| it.length() <= 2 * self.handover())
    }

    /// A leader that is cut off and keeps the record serves only the requests that it accepts itself.
    fn times_with_unreachable_leader(&self) -> Vec<Span> {
        let mut times = Vec::new();
        for fault in &self.timeline.faults {
            let leases = self.timeline.leases_of(None);
            let led = leases.filter(|(id, _)| Some(id.0) == fault.victim);
            let led = led.filter(|_| matches!(fault.event, Event::Partition(..)));
            let cut_off = led.filter_map(|(_, it)| it.span.within(fault.span));
            times.extend(cut_off.map(|it| it.extended(HOLD)));
        }
        times
    }

    /// A leader that alone has lost the register, and has not handed over yet, can see its lease run out as in an outage.
    fn times_without_register(&self) -> Vec<Span> {
        let mut times = Vec::new();
        let faults = self.timeline.faults.iter();
        for fault in faults.filter(|it| matches!(it.event, Event::LoseRegister(..))) {
            let Span(began, ended) = self.effect(fault);
            let late = Span(began + OUTAGE_TOLERANCE - OUTAGE_NOTICE, ended + SETTLING);
            let leases = self.timeline.leases_of(None);
            let own = leases.filter(|(id, _)| Some(id.0) == fault.victim);
            times.extend(own.filter_map(|(_, it)| it.span.within(late)));
        }
        times
    }

    /// A leader that was no standby is known only to the replicas that have read the register since.
    fn times_with_unknown_leader(&self) -> impl Iterator<Item = Span> {
        let records = &self.timeline.records;
        let changes = records.iter().zip(records.iter().skip(1));
        // Outside an outage, such a leader is a successor that the last leader has announced.
        let in_outages = changes.filter_map(|(old, new)| {
            let is_named = old.leader == new.leader || old.standbys.contains(&new.leader?);
            let mut outages = self.timeline.faults.iter().filter(|it| it.victim.is_none());
            let at = Span::at(new.at);
            (!is_named && outages.any(|it| self.effect(it).meets(at))).then_some(at)
        });
        let waits = self.pauses_without_standby().into_iter().chain(in_outages);
        waits.map(|it| self.with_retries(it.extended(POLL + PROMISE)))
    }

    /// Requests wait for the load, for the work that a handover drains, and for the token under which a cache is loaded again.
    fn closed_by_own_work(&self, lease: &Lease) -> Vec<Span> {
        let has_load = lease.done(Subject::Load).next().is_some();
        let loaded_at = lease.loaded_at().unwrap_or(lease.span.1);
        let loading = has_load.then_some(Span(lease.span.0, loaded_at));
        let draining = lease.drained_at.map(|at| Span(at, lease.span.1));
        let stale = lease.stale_at.map(|at| Span(at, lease.span.1));
        loading.into_iter().chain(draining).chain(stale).collect()
    }

    /// A slow scheduled run and slow jobs take up to 1.75 times the drain timeout.
    fn find_slow_exit(&self) -> Option<Violation> {
        self.timeline.lives.iter().find_map(|(pid, life)| {
            let stop = Span(life.asked_to_stop_at?, life.ended_at?);
            let features = &self.plan.features;
            // A run waits for the load of the state that it uses, and for an overdue save.
            let overdue = (features.saves).filter(|it| matches!(it, Work::Broken | Work::Hanging));
            let state = features.state.filter(|_| features.jobs_use_state);
            let state = state.into_iter().flat_map(|load| [Some(load), overdue]);
            let mut work = features.schedule.into_iter().chain(state.flatten());
            let has_slow_runs = features.schedule.is_some() && work.any(|it| it != Work::Quick);
            let drain = life.drain_timeout * if has_slow_runs { 7 } else { 4 } / 4;
            let is_slow = self.timeline.awake(*pid, stop) > drain + EXIT;
            is_slow
                .then(|| Violation::new(Quality::SlowExit, format!("p{pid} stopped in {stop:?}")))
        })
    }
}
