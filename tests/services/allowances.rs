//! The times in which the manual lets the leadership or a key be without an owner. `pauses.rs` requires work at all other times.
//!
//! Each allowance restates a promise of the page of the guide that it names. If the code needs more, fix the code or the guide.

use std::time::Duration;

use crate::executor::Pid;
use crate::ledger::Subject;
use crate::plan::{Event, Plan};
use crate::register::Outage;
use crate::timeline::{Done, Fault, Key, Lease, Outcome, Span, Timeline, ms};

/// How long the standbys wait for a silent leader (`how_it_works.md`).
pub(crate) const PROMISE: Duration = ms(500);

/// The same, after stalls or late answers (`src/config.md`).
const LONGEST_PROMISE: Duration = ms(8_000);

/// How long a silent owner keeps its shares, and a new leader waits for owners that it does not know (`src/replica/shares.md`).
pub(crate) const HOLD: Duration = ms(2_000);

/// How long the job runs at least in an outage of the register (`deploy.md`).
pub(crate) const OUTAGE_TOLERANCE: Duration = ms(16_900);

/// The longest failover, after the leader and all standbys were lost (`deploy.md`).
pub(crate) const LIFETIME: Duration = ms(30_000);

/// How often a replica that hears no leader reads the register (`replica_details.md`).
pub(crate) const POLL: Duration = ms(5_000);

/// How often a replica that is neither the leader nor a standby retries in an outage, at least (`replica_details.md`).
pub(crate) const RETRY: Duration = ms(10_000);

/// How long a replica waits at most for an answer of the register (`replica_details.md`).
pub(crate) const OPERATION_TIMEOUT: Duration = ms(8_400);

/// How long the service may take to be back at full strength after a disturbance, with standbys and an owner for each share.
pub(crate) const SETTLING: Duration = ms(3_000);

pub(crate) struct Judge<'a> {
    pub(crate) timeline: &'a Timeline,
    pub(crate) plan: &'a Plan,
}

impl Judge<'_> {
    /// A planned handover takes a few round trips, and a write to the register (`how_it_works.md`, `deploy.md`).
    pub(crate) fn handover(&self) -> Duration {
        let access = self.plan.access;
        let requests = access.login + (self.plan.register_latency + access.max_distance()) * 6;
        ms(250) + self.plan.latency * 20 + requests + self.write_interval()
    }

    pub(crate) fn write_interval(&self) -> Duration {
        ms(1_200) * u32::from(self.plan.has_write_limit)
    }

    /// The part of a lease in which its work could run. A handover has no reason to wait once the work has finished.
    pub(crate) fn in_use(&self, process: Pid, lease: &Lease) -> Span {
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
    pub(crate) fn allowed_pauses(&self, key: Key) -> Vec<Span> {
        let (timeline, hold) = (self.timeline, HOLD * u32::from(key.is_some()));
        let mut allowed = Vec::new();
        for fault in &timeline.faults {
            allowed.extend(self.pause_after(fault, key));
            allowed.extend(self.pauses_after_coincidence(fault, key));
            allowed.extend(self.drains_without_register(fault, key));
        }
        let stranded = self.pauses_without_standby().into_iter();
        allowed.extend(stranded.map(|it| {
            self.with_retries(it)
                .extended(self.promise(it.0) + self.handover() + hold)
        }));
        // A replica can take over once it has joined. If it finds no leader, its shares wait for unknown owners.
        let available = timeline.lives.keys().flat_map(|it| self.available(*it));
        for nobody in timeline.service.without(available) {
            // The replicas that are still stopping keep the lease until their work has finished.
            let stops = timeline.stops().filter(|(_, it)| it.meets(nobody));
            let end = stops.map(|(_, it)| it.1).fold(nobody.1, Duration::max);
            allowed.push(self.until_writable(Span(nobody.0, end + SETTLING), key));
        }
        if key.is_some() {
            allowed.extend(self.pauses_between_leaders(key));
            allowed.extend(self.pauses_without_fit_replica(key));
        }
        if key.is_some() && self.plan.changes_share_count() {
            allowed.extend(self.pauses_for_another_count());
        }
        allowed
    }

    /// Work on all shares stops if every replica that the leader can reach reports itself unfit (`src/replica/shares.md`).
    fn pauses_without_fit_replica(&self, key: Key) -> Vec<Span> {
        let lives = &self.timeline.lives;
        let fit = lives.iter().flat_map(|(pid, life)| {
            let unadmitted = self.waits_for_admission(*pid);
            let away = self.separations(*pid, |(_, lease)| Some(lease.span.0));
            // Checks that fail at overlapping times are one report to the replica, which needs only one write.
            let always = Span(Duration::ZERO, Duration::MAX);
            let unfit = always.without(always.without(life.unfit.iter().copied()));
            let unfit = unfit
                .into_iter()
                .filter_map(|it| self.time_without_share(*pid, key, it));
            let unable = [unfit.collect(), away, unadmitted].concat();
            let available = self.available(*pid).into_iter();
            available.flat_map(move |it| it.without(unable.iter().copied()))
        });
        let pauses = self.timeline.service.without(fit).into_iter();
        pauses.map(|it| it.extended(SETTLING)).collect()
    }

    /// An unfit replica gets no share. But it keeps one whose work succeeds until a write shows that the register is up (`src/replica/shares.md`).
    fn time_without_share(&self, process: Pid, key: Key, unfit: Span) -> Option<Span> {
        let has_failed = |it: &Done| {
            it.outcome == Outcome::Failed && matches!(it.subject, Subject::ShareJob | Subject::Load)
        };
        let keeps_share = self.timeline.leases_of(key).any(|(id, it)| {
            id.0 == process && it.open().meets(Span::at(unfit.0)) && !it.work.iter().any(has_failed)
        });
        if !keeps_share {
            return Some(unfit);
        }
        let write = self.timeline.records.iter().find(|it| it.at >= unfit.0)?;
        Span(write.at, Duration::MAX).within(unfit)
    }

    /// A new replica can work only after a write of the leader, so it waits while that leader has lost the register (`replica_details.md`).
    fn waits_for_admission(&self, process: Pid) -> Vec<Span> {
        let joining = self.joining(process).extended(self.handover());
        let mut waits = Vec::new();
        for (id, lease) in self.timeline.leases_of(None) {
            let faults = self.timeline.faults.iter();
            let losses = faults.filter(|it| it.hits_only_register() && it.victim == Some(id.0));
            let losses = losses
                .map(|it| self.effect(it))
                .filter(|it| it.meets(joining));
            waits.extend(losses.filter_map(|it| it.within(lease.span)));
        }
        waits
    }

    /// If a follower releases a share before it has heard that the leader is gone, the next leader waits for an unknown owner (`src/replica/shares.md`).
    fn pauses_between_leaders(&self, key: Key) -> Vec<Span> {
        let leaders = self.timeline.leases_of(None);
        let leaders: Vec<_> = leaders.map(|(id, it)| (id.0, it.span)).collect();
        let (trips, mut allowed) = (self.plan.latency * 4, Vec::new());
        for gap in self.timeline.service.without(leaders.iter().map(|it| it.1)) {
            let last = leaders.iter().find(|it| it.1.1 == gap.0).map(|it| it.0);
            let next = leaders.iter().find(|it| it.1.0 == gap.1).map(|it| it.0);
            // A leader announces its release once the register accepts the next write.
            let announced_at = gap.0 + self.write_interval();
            let unaware = Span(gap.0.saturating_sub(trips), announced_at + trips);
            for (id, lease) in self.timeline.leases_of(key).filter(|_| last != next) {
                let end = lease.span.1;
                if unaware.meets(Span::at(end)) && last != Some(id.0) {
                    allowed.push(Span(end, gap.1 + HOLD));
                } else if (gap.0..gap.1 + PROMISE).contains(&end)
                    && next != Some(id.0)
                    && !self.is_standby(id.0, gap.1)
                {
                    // The new leader knows only its standbys, and the other replicas must find it.
                    allowed.push(Span(end, gap.1 + PROMISE));
                }
            }
        }
        allowed
    }

    pub(crate) fn is_standby(&self, process: Pid, at: Duration) -> bool {
        let record = self.timeline.records.iter().rfind(|it| it.at <= at);
        record.is_some_and(|it| it.standbys.contains(&process))
    }

    /// The longest promise at this time. It grows after a delay, for 15 s after a single one, and for three minutes after several (`src/config.md`).
    pub(crate) fn promise(&self, at: Duration) -> Duration {
        let delays = self.timeline.faults.iter().filter(|it| it.is_delay());
        let ends: Vec<_> = (delays.filter(|it| it.span.0 < at))
            .map(|it| it.span.1)
            .collect();
        let memory = ms(if ends.len() > 1 { 180_000 } else { 15_000 });
        match ends.iter().any(|end| at <= *end + memory) {
            true => LONGEST_PROMISE,
            false => PROMISE,
        }
    }

    /// The fault, and the time after it in which a request to the register can still hang. The timeout doubles with each failure.
    pub(crate) fn effect(&self, fault: &Fault) -> Span {
        let (Event::Outage(Outage::Hangs, time)
        | Event::LoseRegister(_, Outage::Hangs, time)
        | Event::Partition(_, time, true)) = fault.event
        else {
            return fault.span;
        };
        let mut others = self.timeline.faults.iter();
        let is_alone = others.all(|it| std::ptr::eq(it, fault) || it.span.0 > fault.span.1);
        let timeout = if is_alone {
            time + 2 * PROMISE
        } else {
            Duration::MAX
        };
        fault.span.extended(timeout.min(OPERATION_TIMEOUT))
    }

    /// The pause that a fault causes by itself (`how_it_works.md`, `deploy.md`, `src/replica/shares.md`).
    fn pause_after(&self, fault: &Fault, key: Key) -> Option<Span> {
        let Span(began, ended) = self.effect(fault);
        let owns = |key, span| {
            let mut leases = self.timeline.leases_of(key);
            leases.any(|(id, it)| Some(id.0) == fault.victim && it.span.meets(span))
        };
        let (leads, promise) = (owns(None, Span::at(began)), self.promise(began));
        let hold = HOLD * u32::from(key.is_some());
        let failover =
            Span::at(began).extended(promise * u32::from(leads) + hold + self.handover());
        // Until the victim has been silent for a promise, a share that moves can be assigned to it (`src/replica/shares.md`). A share that was
        // released just before the fault is still on its way, to the leader and from there to its next owner.
        let latency = self.plan.latency;
        let unnoticed = Span(began.saturating_sub(latency * 2), began + PROMISE + latency);
        let moves = || {
            let mut leases = self.timeline.leases_of(key);
            key.is_some() && leases.any(|(_, it)| unnoticed.meets(Span::at(it.span.1)))
        };
        match fault.event {
            Event::Outage(Outage::Throttles, _)
            | Event::SlowRegister(..)
            | Event::LoseRegister(..) => None,
            Event::Outage(..) => (ended + SETTLING > began + OUTAGE_TOLERANCE)
                .then_some(Span(began + OUTAGE_TOLERANCE, ended + SETTLING + hold)),
            // A leader that is cut off may keep the record, and all other replicas then lose their shares.
            Event::Partition(..) if leads => Some(failover),
            // A slow failover outlasts the lease of all shares.
            _ if leads && promise > PROMISE => Some(failover),
            // The lease can expire before the register accepts the write that removes a standby.
            _ if self.plan.has_write_limit => Some(failover.extended(PROMISE)),
            _ => (owns(key, Span::at(began)) || moves()).then_some(failover),
        }
    }

    /// A replica that has lost the register hands over as planned, but its lease can end before the drain timeout. For the leadership,
    /// that happens as in an outage. Shares are renewed only for a while by a new leader that the replica cannot confirm (`deploy.md`).
    fn drains_without_register(&self, fault: &Fault, key: Key) -> Vec<Span> {
        let Span(began, ended) = self.effect(fault);
        let leaders = self.timeline.leases_of(None).map(|(_, it)| it.span.0);
        let since = match key {
            None => Some(began + OUTAGE_TOLERANCE),
            Some(_) => leaders.filter(|at| began <= *at).min(),
        };
        let (Some(since), Event::LoseRegister(..)) = (since, fault.event) else {
            return Vec::new();
        };
        let leases = self.timeline.leases_of(key);
        let drained =
            leases.filter(|(id, it)| Some(id.0) == fault.victim && it.drained_at.is_some());
        let ends = drained.map(|(_, it)| Span::at(it.span.1));
        ends.filter_map(|it| it.within(Span(since, ended + RETRY)))
            .collect()
    }

    /// While the record names no replica that can act, the others wait for its lifetime. If it is free, they need only read it (`deploy.md`).
    pub(crate) fn pauses_without_standby(&self) -> Vec<Span> {
        let timeline = self.timeline;
        let outages = timeline.faults.iter().filter(|it| it.victim.is_none());
        let outages: Vec<_> = outages.map(|it| self.effect(it)).collect();
        let (mut allowed, mut last) = (Vec::new(), None);
        for (held, record) in timeline.held_records() {
            let last = last.replace(record);
            let last_leader = last.and_then(|it| it.leader);
            if record.leader.is_none() {
                // A leader frees the record only if it reaches nobody. Otherwise its stopping successor has done that.
                let leader_left_at =
                    last_leader.and_then(|it| timeline.lives[&it].asked_to_stop_at);
                let mut stops = timeline.stops().filter(|it| Some(it.0) != last_leader);
                let mut faults = timeline.faults.iter();
                let is_unannounced = leader_left_at.is_none()
                    || stops.any(|it| it.1.meets(Span::at(held.0)))
                    || faults.any(|it| it.span.extended(POLL).meets(Span::at(held.0)));
                allowed.extend(is_unannounced.then(|| Span(held.0, held.1.min(held.0 + POLL))));
                continue;
            }
            // If the leader got no answer to this write, it could not tell a new standby.
            let is_told = |standby: &&Pid| {
                record.is_answered || last.is_some_and(|it| it.standbys.contains(standby))
            };
            let named = record
                .leader
                .iter()
                .chain(record.standbys.iter().filter(is_told));
            // Nor could it tell the others, which therefore see this write only when they read, after the leader has fallen silent.
            let leases = timeline.leases_of(None);
            let unseen =
                leases.filter(|(id, _)| !record.is_answered && record.leader == Some(id.0));
            let unseen = unseen.map(|(_, it)| it.span.extended(POLL));
            let unread = Vec::from_iter(unseen.chain(outages.iter().map(|it| it.extended(RETRY))));
            for stranded in held.without(named.flat_map(|it| self.able(*it))) {
                // A replica counts the lifetime from its first read.
                let available = timeline.lives.keys().flat_map(|it| self.available(*it));
                let waits = available.filter_map(|it| it.within(stranded));
                let waits = waits.flat_map(|it| it.without(unread.iter().copied()));
                let waits = waits.filter(|it| it.length() > LIFETIME);
                let end = waits.map(|it| it.0 + LIFETIME).min();
                allowed.push(Span(stranded.0, end.unwrap_or(stranded.1 + SETTLING)));
            }
        }
        allowed
    }

    /// A pause of the leadership ends with a write. If an outage begins before that, the pause continues (`deploy.md`).
    fn until_writable(&self, pause: Span, key: Key) -> Span {
        let leaders = self.timeline.leases_of(None).map(|(_, it)| it.span);
        let gaps = self.timeline.service.without(leaders);
        let gap = gaps.into_iter().find(|it| it.meets(Span::at(pause.1)));
        let resumed_at =
            gap.map(|it| it.1.min(self.with_retries(pause).1) + HOLD * u32::from(key.is_some()));
        Span(pause.0, resumed_at.map_or(pause.1, |at| at.max(pause.1)))
    }

    /// A replica that is no standby retries slowly, so a fault of the register lengthens each wait for its read (`replica_details.md`).
    pub(crate) fn with_retries(&self, wait: Span) -> Span {
        let faults = (self.timeline.faults.iter()).filter(|it| it.hits_only_register());
        let retries = faults.map(|it| self.effect(it).extended(RETRY));
        let ends = retries.filter(|it| it.meets(wait)).map(|it| it.1);
        Span(wait.0, ends.fold(wait.1, Duration::max))
    }

    /// The times in which this process could take work: it has joined, is not stopping, and no partition separates it from a stopping leader.
    pub(crate) fn available(&self, process: Pid) -> Vec<Span> {
        let timeline = self.timeline;
        let running = timeline.lives[&process].running();
        let joined = Span(
            self.joining(process).1 + PROMISE + self.handover(),
            running.1,
        );
        let separated = self.separations(process, |(leader, _)| {
            timeline.lives[&leader].asked_to_stop_at
        });
        let able = self
            .able(process)
            .into_iter()
            .filter_map(|it| it.within(joined));
        able.flat_map(|it| it.without(separated.iter().copied()))
            .collect()
    }

    /// The time in which the register keeps a new replica from joining (`replica_details.md`). It gives up on its first read after a second.
    pub(crate) fn joining(&self, process: Pid) -> Span {
        let mut joining = Span::at(self.timeline.lives[&process].started_at);
        let faults = (self.timeline.faults.iter()).filter(|it| it.hits_only_register());
        for fault in faults.filter(|it| it.victim.is_none_or(|it| it == process)) {
            let outage = self.effect(fault);
            let end = match fault.event {
                _ if !outage.meets(joining.extended(self.handover())) => continue,
                Event::SlowRegister(latency, _) => joining.1 + ms(1_000) + latency,
                _ => outage.1 + outage.length().min(RETRY),
            };
            joining.1 = joining.1.max(end);
        }
        joining
    }

    /// The times in which a partition separates this process from the leader. `since` says from when on a leader and its lease count.
    fn separations(
        &self,
        process: Pid,
        since: impl Fn((Pid, &Lease)) -> Option<Duration>,
    ) -> Vec<Span> {
        let mut separated = Vec::new();
        for (id, lease) in self.timeline.leases_of(None) {
            let Some(since) = since((id.0, lease)).filter(|_| id.0 != process) else {
                continue;
            };
            let separates = |it: &&Fault| {
                matches!(it.event, Event::Partition(..))
                    && [Some(process), Some(id.0)].contains(&it.victim)
            };
            let faults = self.timeline.faults.iter().filter(separates);
            separated.extend(faults.filter_map(|it| it.span.within(Span(since, lease.span.1))));
        }
        separated
    }

    /// The times in which this process is alive and awake, and no partition cuts it off from the register.
    fn able(&self, process: Pid) -> Vec<Span> {
        let life = &self.timeline.lives[&process];
        let disables = |it: &&Fault| {
            it.victim == Some(process) && !matches!(it.event, Event::Partition(_, _, false))
        };
        let faults = self.timeline.faults.iter().filter(disables);
        let life = Span(life.started_at, life.ended_at.unwrap_or(Duration::MAX));
        life.without(faults.map(|it| self.effect(it)))
    }

    /// While replicas differ in their number of shares, each stop can pause all shares until the slowest work has finished (`src/replica/shares.md`).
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
        changes
            .chain(self.timeline.stops().map(|(_, it)| it))
            .collect()
    }
}
