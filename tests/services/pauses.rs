//! The promises about time: how long the leadership or a key may have no owner, which work may be cut off, and which requests may fail.
//!
//! Each fault allows a pause of the work that it concerns, for as long as the manual says. Everything else must go on.

use std::time::Duration;

use crate::executor::Pid;
use crate::ledger::Subject;
use crate::losses::notice;
use crate::plan::{Event, KEYS, Plan, Work};
use crate::register::Outage;
use crate::timeline::{
    Done, Fault, Key, Lease, LeaseId, Life, Outcome, Span, Timeline, Violation, ms,
};

/// How long the standbys wait for a silent leader.
const PROMISE: Duration = ms(500);

/// How long a silent owner keeps its shares, and a new leader waits for owners that it does not know.
const HOLD: Duration = ms(2_000);

/// How long the job runs at least in an outage of the register.
const OUTAGE_TOLERANCE: Duration = ms(16_900);

/// The longest failover, after the leader and all standbys were lost.
const LIFETIME: Duration = ms(30_000);

/// How long the service may take to be back at full strength after a disturbance, with standbys and an owner for each share.
const SETTLING: Duration = ms(3_000);

/// How long a stopping replica may take beyond the drain: for its handover, to route late requests, and to close its connections.
const EXIT: Duration = ms(7_000);

#[derive(Clone, Debug)]
pub(crate) struct FailedRequest {
    /// Its own key, and the one that it looks up as well.
    pub(crate) keys: Vec<Key>,
    pub(crate) span: Span,
    /// The process that accepted it, and the one from which it last awaited an answer.
    pub(crate) processes: Vec<Pid>,
    pub(crate) has_timed_out: bool,
    pub(crate) error: String,
}

pub(crate) struct Judge<'a> {
    pub(crate) timeline: &'a Timeline,
    pub(crate) plan: &'a Plan,
}

impl Judge<'_> {
    pub(crate) fn check(&self, requests: &[&FailedRequest]) -> Vec<Violation> {
        let keys = (0..KEYS).filter(|_| self.plan.features.has_shares());
        let mut found = Vec::new();
        for key in keys.map(Some).chain([None]) {
            let allowed = self.allowed_pauses(key);
            found.extend(self.find_pause(key, &allowed));
            for (id, lease) in self.timeline.leases_of(key) {
                found.extend(self.find_early_cut(id, lease, &allowed));
                found.extend(self.find_needless_save(id, lease, &allowed));
                found.extend(self.find_idle_job(id, lease));
            }
        }
        let failed = requests.iter().find(|it| !self.may_fail(it));
        found.extend(failed.map(|it| ("failed request", format!("{it:?}"))));
        found.extend(self.find_slow_exit());
        found
    }

    /// A planned handover takes a few round trips, and a write to the register.
    fn handover(&self) -> Duration {
        ms(250) + self.plan.latency * 20 + self.plan.register_latency * 6 + self.write_interval()
    }

    fn write_interval(&self) -> Duration {
        ms(1_200) * u32::from(self.plan.has_write_limit)
    }

    fn find_pause(&self, key: Key, allowed: &[Span]) -> Option<Violation> {
        let leases = self.timeline.leases_of(key);
        let used = leases.map(|(id, lease)| self.in_use(id.0, lease));
        let pauses = (self.timeline.service).without(used.chain(allowed.iter().copied()));
        let pause = pauses.iter().find(|it| it.length() > self.handover())?;
        let text = format!("{key:?} had no owner in {pause:?}, beyond {allowed:?}");
        Some((
            if key.is_some() {
                "paused share"
            } else {
                "paused leader"
            },
            text,
        ))
    }

    /// The part of a lease in which its work could run. A handover has no reason to wait once the work has finished.
    fn in_use(&self, process: Pid, lease: &Lease) -> Span {
        let Span(began, ended) = lease.span;
        let mut stalls = self.timeline.stalls(process);
        let stalled_at = stalls.find(|it| it.meets(Span::at(ended))).map(|it| it.0);
        let is_retrying = |it: &&Done| it.outcome == Outcome::Failed;
        let failed_save = lease.done(Subject::State).next_back().filter(is_retrying);
        let finished_at = lease.drained_at.filter(|_| failed_save.is_none());
        let ends = lease.work.iter().map(|it| it.span.1);
        let finished_at = finished_at.map(|at| ends.fold(at, Duration::max));
        // The leader first stores the result of its last scheduled run, and that write may have to wait for the limit.
        let has_run = lease.done(Subject::Schedule).next().is_some();
        let finished_at = finished_at.map(|at| at + self.write_interval() * u32::from(has_run));
        let ends = [stalled_at, finished_at].into_iter().flatten();
        Span(began, ends.fold(ended, Duration::min))
    }

    /// The times in which the manual lets this key be without an owner.
    fn allowed_pauses(&self, key: Key) -> Vec<Span> {
        let timeline = self.timeline;
        let mut allowed = Vec::new();
        for fault in &timeline.faults {
            allowed.extend(self.pause_after(fault, key));
            allowed.extend(self.pause_after_coincidence(fault, key));
        }
        // A replica can take over once it has joined. If it finds no leader, its shares wait for unknown owners.
        let running = timeline.lives.values().map(Life::running);
        let joined = running.map(|it| Span(it.0 + PROMISE + self.handover(), it.1));
        for nobody in timeline.service.without(joined.filter(|it| it.0 < it.1)) {
            // The replicas that are still stopping keep the lease until their work has finished.
            let stops = self.stops().filter(|(_, it)| it.meets(nobody));
            let end = stops.map(|(_, it)| it.1).fold(nobody.1, Duration::max);
            allowed.push(Span(nobody.0, end + SETTLING));
        }
        if key.is_some() {
            allowed.extend(self.pauses_between_leaders(key));
        }
        if key.is_some() && self.plan.changes_share_count() {
            allowed.extend(self.pauses_for_another_count());
        }
        allowed
    }

    /// If a follower releases a share while the leader changes, the new leader learns of no owner, and waits for an unknown one.
    fn pauses_between_leaders(&self, key: Key) -> Vec<Span> {
        let leaders = self.timeline.leases_of(None);
        let leaders: Vec<_> = leaders
            .map(|(id, it)| (id.0, self.in_use(id.0, it)))
            .collect();
        let (trips, mut allowed) = (self.plan.latency * 4, Vec::new());
        for gap in self.timeline.service.without(leaders.iter().map(|it| it.1)) {
            let last = leaders.iter().find(|it| it.1.1 == gap.0).map(|it| it.0);
            let next = leaders.iter().find(|it| it.1.0 == gap.1).map(|it| it.0);
            for (id, lease) in self.timeline.leases_of(key) {
                // For a follower that is no standby, the change lasts until it has found the new leader.
                let search = PROMISE * u32::from(next != Some(id.0));
                let change = Span(gap.0.saturating_sub(trips), gap.1 + trips + search);
                let has_failed = lease.work.iter().any(|it| it.outcome == Outcome::Failed);
                let is_released = (lease.drained_at.is_some() || has_failed)
                    && change.meets(Span::at(lease.span.1));
                if is_released && last != next && last != Some(id.0) {
                    allowed.push(Span(lease.span.1, gap.1 + HOLD));
                }
            }
        }
        allowed
    }

    /// The pause that a fault causes by itself.
    fn pause_after(&self, fault: &Fault, key: Key) -> Option<Span> {
        let Span(began, ended) = fault.span;
        let owns = |key| {
            let mut leases = self.timeline.leases_of(key);
            leases.any(|(id, it)| Some(id.0) == fault.victim && it.span.meets(Span::at(began)))
        };
        let shares = HOLD * u32::from(key.is_some());
        let failover = Span::at(began).extended(PROMISE * u32::from(owns(None)) + shares);
        let failover = failover.extended(self.handover());
        let has_standby = self.plan.replicas > 1;
        match fault.event {
            Event::Outage(Outage::Throttles, _) | Event::SlowRegister(..) => None,
            Event::Outage(..) => Some(Span(began + OUTAGE_TOLERANCE, ended + SETTLING + shares))
                .filter(|_| fault.span.length() + SETTLING > OUTAGE_TOLERANCE),
            Event::Kill(..) if !has_standby => Some(fault.span.extended(LIFETIME + SETTLING)),
            _ if !has_standby => Some(fault.span.extended(SETTLING + shares)),
            // A leader that is cut off may keep the record, and all other replicas then lose their shares.
            Event::Partition(..) if owns(None) => Some(failover),
            // The lease can expire before the register accepts the write that removes a standby.
            _ if self.plan.has_write_limit => Some(failover.extended(PROMISE)),
            _ => owns(key).then_some(failover),
        }
    }

    /// A fault that meets another one, or a handover, can cost the leader and all its standbys.
    fn pause_after_coincidence(&self, fault: &Fault, key: Key) -> Vec<Span> {
        let timeline = self.timeline;
        let others = timeline
            .faults
            .iter()
            .filter(|it| !std::ptr::eq(*it, fault));
        let mut others: Vec<_> = others.map(|it| self.aftermath(it)).collect();
        let is_outage = matches!(fault.event, Event::Outage(..));
        for (process, stop) in self.stops() {
            let mut leases = timeline.leases_of(None);
            let leads = leases.any(|(id, it)| id.0 == process && it.span.meets(stop));
            // A standby that shuts down cleanly during an outage does not stop the job.
            if leads || !is_outage || key.is_some() {
                others.push(stop.extended(SETTLING));
            }
        }
        // Work that fails makes its leader hand over, or use up the tokens of its record.
        let mut has_failed = Vec::new();
        for (id, lease) in timeline.leases_of(None) {
            let mut failed = lease.work.iter().filter(|it| it.outcome == Outcome::Failed);
            if failed.any(|it| !matches!(it.subject, Subject::Request | Subject::State)) {
                has_failed.push(id.0);
            }
            if has_failed.contains(&id.0) {
                others.push(Span(lease.open().1, lease.span.1 + SETTLING));
            }
        }
        let own = self.aftermath(fault);
        let both = |it: Span| Span(own.0.max(it.0), own.1.max(it.1) + LIFETIME + HOLD);
        others.retain(|it| it.meets(own));
        others.into_iter().map(both).collect()
    }

    /// The fault, and the time after it in which the next one has a slower failover.
    fn aftermath(&self, fault: &Fault) -> Span {
        let is_delay = |it: &&Fault| matches!(it.event, Event::Stall(..) | Event::Partition(..));
        let delays = self.timeline.faults.iter().filter(is_delay).count();
        fault.span.extended(match delays {
            1 if is_delay(&fault) => ms(15_000),
            _ if is_delay(&fault) => ms(180_000),
            _ if self.plan.replicas == 1 => LIFETIME + SETTLING,
            _ => SETTLING,
        })
    }

    fn stops(&self) -> impl Iterator<Item = (Pid, Span)> {
        let lives = self.timeline.lives.iter();
        let stops =
            lives.filter_map(|(pid, it)| Some((*pid, Span(it.asked_to_stop_at?, it.ended_at?))));
        stops.filter(|(_, it)| it.0 < self.timeline.service.1)
    }

    /// While replicas differ in their number of shares, each stop can pause all shares until the slowest work has finished.
    fn pauses_for_another_count(&self) -> Vec<Span> {
        let leaders = self.timeline.leases_of(None).map(|(_, it)| it.span.0);
        let longest = self.plan.longest_drain_timeout();
        let slowest = |at| {
            let leases = self.timeline.leases.values();
            let draining =
                leases.filter(|it| it.drained_at.is_some() && it.span.1 <= at + longest + HOLD);
            let draining = draining.filter(|it| it.span.meets(Span::at(at)));
            draining.map(|it| it.span.1).fold(at, Duration::max)
        };
        let changes = leaders.map(|at| Span(at, slowest(at) + HOLD));
        changes.chain(self.stops().map(|(_, it)| it)).collect()
    }

    /// Work gets the whole drain timeout, unless a fault ends its lease.
    fn find_early_cut(&self, id: &LeaseId, lease: &Lease, allowed: &[Span]) -> Option<Violation> {
        let mut cut = lease.work.iter().filter(|it| it.outcome == Outcome::CutOff);
        let limit = self.timeline.lives[&id.0].drain_timeout;
        let is_early = |it: &&Done| {
            let at = Span::at(it.span.1);
            let has_had_time = match it.subject {
                Subject::CarelessJob | Subject::Load => true,
                // A run is told to finish up to three quarters of the drain timeout before the other work.
                Subject::Schedule => lease.drained_at.is_some_and(|it| at.0 >= it + limit / 5),
                _ => self.timeline.has_timed_out(id.0, lease),
            };
            !has_had_time && !self.is_victim(id.0, at) && !self.is_disturbed(at, allowed)
        };
        let cut = cut.find(is_early)?;
        Some(("early cut", format!("{id:?} cut off {cut:?}")))
    }

    /// A save outside a handover shows that requests were held. The failover of another replica must not cause that for a share.
    fn find_needless_save(
        &self,
        id: &LeaseId,
        lease: &Lease,
        allowed: &[Span],
    ) -> Option<Violation> {
        let mut saves = lease.done(Subject::State).map(|it| it.span.0);
        let is_needless = |at: &Duration| {
            // A leader sees its lease run out until it has removed a silent standby.
            let is_near = Span(*at, *at + ms(5_000) + notice(id.1));
            let mut faults = self.timeline.faults.iter();
            let lacks_standby = faults.any(|it| {
                // A killed standby stays silent, however soon its replacement starts.
                let is_dead = matches!(it.event, Event::Kill(..)) && *at <= it.span.0 + PROMISE;
                it.victim.is_some() && it.span.0 <= *at && (*at <= it.span.1 || is_dead)
            });
            let has_reason = id.1.is_none() && lacks_standby
                || id.1.is_some() && self.has_waited_for_write_limit(*at)
                || self.is_victim(id.0, Span::at(*at))
                || self.is_disturbed(is_near, allowed);
            *at < lease.open().1 && !has_reason
        };
        let at = saves.find(is_needless)?;
        let is_expected = self.plan.features.saves_periodically;
        (!is_expected).then(|| ("needless save", format!("{id:?} saved at {at:?}")))
    }

    /// Whether a write limit has left the service without a leader for longer than an ordinary failover, in the second before this time.
    /// Nobody renews the shares meanwhile. [`Self::find_pause`] limits the length of that pause.
    fn has_waited_for_write_limit(&self, at: Duration) -> bool {
        let leaders = self.timeline.leases_of(None).map(|(_, it)| it.span);
        let pauses = Span(at.saturating_sub(ms(1_000)), at).without(leaders);
        self.plan.has_write_limit && pauses.iter().any(|it| it.length() > PROMISE)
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
            ("job start", text)
        })
    }

    fn is_disturbed(&self, span: Span, allowed: &[Span]) -> bool {
        allowed.iter().any(|it| it.meets(span))
    }

    /// Whether the process was itself killed, stalled or cut off in this time, or is still recovering from that.
    fn is_victim(&self, process: Pid, span: Span) -> bool {
        let mut faults = self.timeline.faults.iter();
        faults.any(|it| it.victim == Some(process) && it.span.extended(HOLD).meets(span))
    }

    fn may_fail(&self, request: &FailedRequest) -> bool {
        let span = request.span;
        if request.processes.iter().any(|it| self.is_victim(*it, span)) {
            return true;
        }
        // A leader that is cut off and keeps the record serves only the requests that it accepts itself.
        let partitions = self.timeline.faults.iter();
        let mut partitions = partitions.filter(|it| matches!(it.event, Event::Partition(..)));
        if partitions.any(|fault| {
            let mut leaders = self.timeline.leases_of(None);
            fault.span.extended(HOLD).meets(span)
                && leaders
                    .any(|(id, it)| Some(id.0) == fault.victim && it.span.meets(Span::at(span.1)))
        }) {
            return true;
        }
        let mut closed = Vec::new();
        for key in &request.keys {
            // Requests for state are held for up to 5 s before a lease ends.
            let notice = self
                .plan
                .features
                .state
                .map_or(Duration::ZERO, |_| ms(5_000));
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
            }
        }
        if !request.has_timed_out {
            return self.is_disturbed(span, &closed) && !self.plan.is_gentle();
        }
        // The request must not have missed an owner that was ready for longer than a handover takes.
        closed.extend(
            request
                .processes
                .first()
                .and_then(|it| self.slow_start(*it)),
        );
        let open = span.without(closed);
        open.iter().all(|it| it.length() <= 2 * self.handover())
    }

    /// A new replica knows no owner before it has found the leader in the register. It gives up on its first read after a second.
    fn slow_start(&self, process: Pid) -> Option<Span> {
        let start = Span::at(self.timeline.lives[&process].started_at);
        self.timeline.faults.iter().find_map(|it| match it.event {
            Event::SlowRegister(latency, _) if it.span.meets(start) => {
                Some(start.extended(ms(1_000) + latency))
            }
            _ => None,
        })
    }

    /// Requests wait for the load, and for the work that a handover drains.
    fn closed_by_own_work(&self, lease: &Lease) -> Vec<Span> {
        let has_load = lease.done(Subject::Load).next().is_some();
        let loaded_at = lease.loaded_at().unwrap_or(lease.span.1);
        let loading = has_load.then_some(Span(lease.span.0, loaded_at));
        let draining = lease.drained_at.map(|at| Span(at, lease.span.1));
        loading.into_iter().chain(draining).collect()
    }

    /// A slow scheduled run and slow jobs take up to 1.75 times the drain timeout.
    fn find_slow_exit(&self) -> Option<Violation> {
        self.timeline.lives.iter().find_map(|(pid, life)| {
            let stop = Span(life.asked_to_stop_at?, life.ended_at?);
            let has_slow_runs = self
                .plan
                .features
                .schedule
                .is_some_and(|it| it != Work::Quick);
            let drain = life.drain_timeout * if has_slow_runs { 7 } else { 4 } / 4;
            let is_slow = self.timeline.awake(*pid, stop) > drain + EXIT;
            is_slow.then(|| ("exit", format!("p{pid} stopped in {stop:?}")))
        })
    }
}
