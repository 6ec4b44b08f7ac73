//! The pauses that the manual allows when a fault meets another one, or a handover. `allowances.rs` has those of a fault that comes alone.

use std::time::Duration;

use crate::allowances::{HOLD, Judge, OPERATION_TIMEOUT, OUTAGE_TOLERANCE, SETTLING};
use crate::executor::Pid;
use crate::plan::Event;
use crate::register::Outage;
use crate::timeline::{Fault, Key, Lease, Span, Stored, ms};

/// How long after its first failed write a leader hands over to a standby that can write, including the timeout of that write (`replica_details.md`).
const YIELD: Duration = ms(8_000);

/// How often the leader writes its record during a handover that it could call off (`replica_details.md`).
const RENEWAL: Duration = ms(2_000);

/// How long a write must have been failing before the leader calls its handover off (`register_election.md`).
const CALL_OFF: Duration = ms(2_000);

/// How long after a change of the leader each replica has read the register (`replica_details.md`).
const FIRST_READ: Duration = ms(17_000);

/// How long a replica waits for that read if it has been assigned a share, unless a stall has lengthened the promise (`register_election.md`).
const READ_TIMEOUT: Duration = ms(1_000);

/// The slowest takeover that the leases of the shares outlast (`replica_details.md`).
const SHARES_OUTLAST: Duration = ms(1_500);

/// How long a handover pauses the job if the register limits its writes without saying so (`src/register.md`).
const THROTTLED_HANDOVER: Duration = ms(3_000);

impl Judge<'_> {
    pub(crate) fn pauses_after_coincidence(&self, fault: &Fault, key: Key) -> Vec<Span> {
        if !fault.hits_only_register() {
            return self.repeated_failovers(fault, key);
        }
        let mut allowed = self.waits_for_write(fault, key);
        allowed.extend(self.slow_handovers(fault, key));
        allowed.extend(self.longer_outages(fault, key));
        allowed.extend(self.waits_for_read(fault, key));
        allowed.extend(self.waits_before_call_off(fault).filter(|_| key.is_none()));
        allowed
    }

    fn failover(&self, at: Duration, key: Key) -> Span {
        Span::at(at).extended(self.promise(at) + SETTLING + HOLD * u32::from(key.is_some()))
    }

    /// If the fault of a replica meets another one or a handover, each step of either can hit the next leader or owner, and so costs a
    /// failover of its own (`how_it_works.md`, `src/replica/shares.md`).
    fn repeated_failovers(&self, fault: &Fault, key: Key) -> Vec<Span> {
        let own = self.effect(fault);
        let faults = self.other_faults(fault);
        let faults = faults.filter(|it| !it.hits_only_register());
        let others = (faults.map(|it| self.effect(it)))
            .chain(self.timeline.stops().map(|(_, it)| it))
            .chain(self.drains().map(|(_, it)| Span(it.open().1, it.span.1)));
        let mut allowed = Vec::new();
        for other in others {
            let Some(both) = own.extended(SETTLING).within(other.extended(SETTLING)) else {
                continue;
            };
            let steps = [own.0, fault.span.1, other.0, other.1].into_iter();
            let steps = steps.filter(|at| both.meets(Span::at(*at)));
            allowed.extend(steps.map(|at| self.failover(at, key)));
        }
        allowed
    }

    /// "When the register is down" in `deploy.md` lists the events after which the work needs a write to go on. Nothing else may pause it.
    /// The write succeeds when the fault ends or, if only one replica has lost the register, when another one has taken its place.
    fn waits_for_write(&self, fault: &Fault, key: Key) -> Vec<Span> {
        let own = self.effect(fault);
        let events = (self.failures_of_named_replicas().into_iter())
            .chain(self.stops_of_leaders())
            .chain(self.handovers_into(fault));
        let pause = |event: Span| {
            let both = own
                .extended(SETTLING)
                .within(event.extended(self.handover()))?;
            let end = match fault.victim {
                None => self.end_of_outages(own.1),
                Some(_) => own.1.min(event.1.max(own.0) + YIELD),
            };
            Some(Span(both.0, self.failover(end.max(both.0), key).1))
        };
        events.filter_map(pause).collect()
    }

    /// A leader whose job has drained calls its handover off once its write keeps failing. One that hangs fails only at its
    /// timeout (`register_election.md`).
    fn waits_before_call_off(&self, fault: &Fault) -> impl Iterator<Item = Span> {
        let own = self.effect(fault);
        let hangs = own != fault.span || matches!(fault.event, Event::SlowRegister(..));
        let wait = if hangs { OPERATION_TIMEOUT } else { CALL_OFF };
        let call_offs = self.timeline.call_offs.iter();
        call_offs.filter_map(move |at| Span(at.saturating_sub(wait), *at).within(own))
    }

    /// After a change of the leader, a share that moves waits until its new owner has read the register, or has given up (`register_election.md`).
    fn waits_for_read(&self, fault: &Fault, key: Key) -> Vec<Span> {
        let records = &self.timeline.records;
        let changes = records.iter().zip(records.iter().skip(1));
        let changes = changes.filter(|(old, new)| key.is_some() && old.leader != new.leader);
        let unread = changes.filter_map(|(_, new)| {
            Span::at(new.at)
                .extended(FIRST_READ)
                .within(self.effect(fault))
        });
        let moves = |unread: Span| {
            // A share that has expired before the change is assigned after the new leader's wait for unknown owners.
            let ends = self.timeline.leases_of(key).map(move |(_, it)| {
                let has_expired =
                    (it.span.1..it.span.1 + HOLD).contains(&unread.0) && it.drained_at.is_none();
                if has_expired {
                    unread.0 + HOLD
                } else {
                    it.span.1
                }
            });
            ends.filter_map(move |at| Span::at(at).within(unread))
        };
        let waits = unread.flat_map(moves);
        waits
            .map(|it| it.extended(READ_TIMEOUT.max(self.promise(it.0)) + self.handover()))
            .collect()
    }

    /// When the register works again for everybody, if an outage ends at this time and others may overlap with it.
    fn end_of_outages(&self, at: Duration) -> Duration {
        let outages = self.timeline.faults.iter().filter(|it| it.victim.is_none());
        outages.map(|it| self.effect(it)).fold(at, |end, outage| {
            match outage.0 <= end + self.handover() {
                true => end.max(outage.1),
                false => end,
            }
        })
    }

    /// A takeover needs a write, and so does the removal of a standby. For its peers, a stalled or unreachable replica has crashed.
    fn failures_of_named_replicas(&self) -> Vec<Span> {
        let faults = self.timeline.faults.iter();
        let faults = faults.filter(|it| !it.hits_only_register());
        let failures = faults.filter_map(|fault| {
            let victim = fault.victim?;
            let is_named = |it: &Stored| it.leader == Some(victim) || it.standbys.contains(&victim);
            let unnoticed = SETTLING.max(self.promise(fault.span.0));
            self.until_replaced(self.effect(fault).extended(unnoticed), is_named)
        });
        failures.collect()
    }

    /// A leader that is asked to stop hands over even if nobody can write. A follower that stops cleanly pauses nothing.
    fn stops_of_leaders(&self) -> impl Iterator<Item = Span> {
        let stops = self.timeline.stops();
        stops.filter_map(|(pid, stop)| self.until_replaced(stop, |it| it.leader == Some(pid)))
    }

    /// The part of this span up to the write that removes a replica from the record. `None`: no record of that time names the replica.
    fn until_replaced(&self, span: Span, is_named: impl Fn(&Stored) -> bool) -> Option<Span> {
        // A leader that has got no answer to its write must assume that the record is unchanged.
        let mut was_named = false;
        let records = self.timeline.held_records().filter(|(_, it)| {
            was_named = is_named(it) || was_named && !it.is_answered;
            was_named
        });
        let named = records.filter_map(|(held, _)| held.within(span));
        Some(Span(span.0, named.last()?.1))
    }

    /// A leader that could stay drains only after a write has succeeded, and stays if it learns of an outage before the drain ends. These
    /// are the releases that came too soon for that (`register_election.md`).
    fn handovers_into(&self, fault: &Fault) -> Vec<Span> {
        let releases = self
            .releases()
            .filter(|_| fault.event.outage_length().is_some());
        let cleared = releases.filter(|(leader, it)| self.was_cleared(*leader, it, fault));
        cleared.map(|(_, it)| Span::at(it.span.1)).collect()
    }

    /// A slow or throttled register lengthens a handover by its requests, however long that fault lasts (`replica_details.md`).
    fn slow_handovers(&self, fault: &Fault, key: Key) -> Vec<Span> {
        // The successor's request includes its login, because its connection has been idle.
        let access = self.plan.access.login + self.plan.access.max_distance();
        let pause = |(leader, lease): (Pid, &Lease)| {
            let (finished, released) = (
                Span::at(self.in_use(leader, lease).1),
                Span::at(lease.span.1),
            );
            match (fault.event, key) {
                // A write in flight, the result of the last run, and the takeover.
                (Event::SlowRegister(latency, _), None) => Some(finished.extended(latency * 3)),
                (Event::SlowRegister(latency, _), Some(_)) if latency + access > SHARES_OUTLAST => {
                    Some(released.extended(latency + HOLD))
                }
                (Event::Outage(Outage::Throttles, _), None) => {
                    Some(finished.extended(THROTTLED_HANDOVER))
                }
                (Event::SlowRegister(..) | Event::Outage(Outage::Throttles, _), Some(_)) => {
                    self.wait_for_successor(released, key)
                }
                _ => None,
            }
        };
        let pauses = self.drains().chain(self.releases()).filter_map(pause);
        pauses.filter(|it| it.meets(fault.span)).collect()
    }

    /// A share that moves while the leader changes waits for the next leader (`register_election.md`). So soon after the release, it has not expired.
    fn wait_for_successor(&self, released: Span, key: Key) -> Option<Span> {
        let mut ends = self.timeline.leases_of(key).map(|(_, it)| it.span.1);
        let end = ends.find(|at| released.extended(SHARES_OUTLAST).meets(Span::at(*at)))?;
        let starts = self.timeline.leases_of(None).map(|(_, it)| it.span.0);
        let next = starts.filter(|at| *at >= released.0).min()?;
        (end < next).then_some(Span(end, next))
    }

    /// The leases that may have ended in a handover for failing work, health or priority.
    fn releases(&self) -> impl Iterator<Item = (Pid, &Lease)> {
        // If the successor could not write, the same leader may be the next one. Without running work, nothing else shows that handover.
        let leases = self.timeline.leases_of(None).map(|(id, it)| (id.0, it));
        let unseen = leases.filter(|(_, it)| it.drained_at.is_none());
        self.drains().chain(unseen).filter(|(leader, drained)| {
            // The retry of a job drains, too, but its leader continues at once under the next token.
            let mut leases = self.timeline.leases_of(None);
            !leases.any(|(id, it)| {
                id.0 == *leader && (drained.span.1..drained.span.1 + ms(50)).contains(&it.span.0)
            })
        })
    }

    /// Whether the last write that the leader knew of gave it reason to expect that its successor could write.
    fn was_cleared(&self, leader: Pid, lease: &Lease, fault: &Fault) -> bool {
        let released_at = lease.span.1;
        let mut records = self.timeline.records.iter();
        // The replicas reconnect one by one after an outage. The first of them can then read that its unanswered write has succeeded.
        let can_read =
            (fault.event.outage_length()).is_some_and(|it| fault.span.0 + it <= released_at);
        let write = records.rfind(|it| (it.is_answered || can_read) && it.at <= released_at);
        let Some(write) = write.filter(|it| it.leader == Some(leader)) else {
            return false;
        };
        // The write is then a standby's, and the leader's own failures say nothing about the others.
        let relies_on_standby = self.timeline.faults.iter().any(|it| {
            it.victim == Some(leader)
                && it.hits_only_register()
                && it.span.meets(Span::at(write.at))
        });
        released_at <= write.at + RENEWAL + self.handover() || relies_on_standby
    }

    /// The leases of the leadership that were drained although their replica was not stopping. Without running work, a drain is too short
    /// to be seen, and shows only in that a replica without a fault of its own is followed by another leader.
    pub(crate) fn drains(&self) -> impl Iterator<Item = (Pid, &Lease)> {
        let leases = || self.timeline.leases_of(None).map(|(id, it)| (id.0, it));
        leases().filter(move |(process, lease)| {
            let (running, end) = (self.timeline.lives[process].running(), lease.span.1);
            let next = leases().find(|(_, it)| it.span.0 >= end && it.span.0 > lease.span.0);
            let has_yielded = next.is_some_and(|(next, _)| next != *process)
                && !self.is_victim(*process, Span::at(end));
            lease.open().1 < running.1 && (lease.drained_at.is_some() || has_yielded)
        })
    }

    /// Faults of the register that overlap, or follow each other closely, are one outage, which the job survives for 17 s (`deploy.md`).
    fn longer_outages(&self, fault: &Fault, key: Key) -> Vec<Span> {
        let (own, hold) = (self.effect(fault), HOLD * u32::from(key.is_some()));
        let others = self
            .other_faults(fault)
            .filter(|it| it.hits_only_register());
        let others = others.map(|it| self.effect(it));
        let later = others.filter(|it| own.0 <= it.0 && it.0 <= own.1 + SETTLING);
        let pauses = later.map(|it| Span(own.0 + OUTAGE_TOLERANCE, own.1.max(it.1) + SETTLING));
        let pauses = pauses.filter(|it| it.0 < it.1);
        pauses.map(|it| it.extended(hold)).collect()
    }

    fn other_faults(&self, fault: &Fault) -> impl Iterator<Item = &Fault> {
        let faults = self.timeline.faults.iter();
        faults.filter(move |it| !std::ptr::eq(*it, fault))
    }
}
