//! The leader's rules: heartbeats, the lease, the choice of standbys, and the handover.

use std::sync::Arc;
use std::time::Duration;

use super::Election;
use crate::election::timestamp::{Nanos, Timestamp, nanos};
use crate::id::Id;
use crate::register_election::not_before::NotBefore;
use crate::register_election::peers::{self, Peer, RTT_SAMPLES};
use crate::register_election::settings::MAX_MISSED_HEARTBEATS;
use crate::register_election::{Action, Message, Record, VersionedRecord, standbys};

impl<I: Id> Election<I> {
    pub(super) fn lead(&mut self, now: Timestamp) {
        let Some(value) = self.register.known().cloned() else {
            return;
        };
        let record = &value.record;
        let live = self.peers.live(now, &self.settings, self.is_leaving());
        let successor = self.choose_successor(now, record, &live);
        let best = successor.map(|(_, peer)| peer);
        let is_outranked = best.is_some_and(|it| self.should_yield_to(now, it));
        self.leader.set_outranked(now, is_outranked);
        if self.should_hand_over(now, record, best) {
            self.begin_handover(now);
        }
        if self.leader.drain_deadline().is_some_and(|at| at <= now) {
            self.end_lease(now);
        }
        if self.peers.next_heartbeat() <= now {
            self.send_heartbeats(now, &value, successor);
        }
        let standbys = self.choose_standbys(now, record, &live);
        self.extend_lease(now, record, &standbys);
        if !self.drive_pending_operation(now) {
            self.update_record(now, record, standbys, best);
        }
    }

    fn choose_successor<'a>(
        &self,
        now: Timestamp,
        record: &Record<I>,
        live: &'a [(I, Peer)],
    ) -> Option<&'a (I, Peer)> {
        // While the register fails, only standbys are asked whether they reach it, so any other successor would be a guess.
        let is_failing = self.register.is_failing();
        let preference = |id: &I, peer: &Peer| {
            (
                self.can_write_instead(now, peer),
                is_failing && record.members.contains(id),
            )
        };
        peers::successor(live, preference)
    }

    /// The replica that would take over if this leader released its lease now.
    pub(super) fn successor(&self, now: Timestamp) -> Option<I> {
        let live = self.peers.live(now, &self.settings, self.is_leaving());
        let (id, _) = self.choose_successor(now, self.record()?, &live)?;
        Some(id.clone())
    }

    /// Extends the lease as far as no other replica can take over.
    fn extend_lease(&mut self, now: Timestamp, record: &Record<I>, chosen: &[I]) {
        // A successor may take over at once from a leader that has released its lease, so that lease must never resume (case 6).
        let may_lead = self.leader.released_at().is_none() && self.leader.has_tokens_left();
        let Some(by_register) = self.record_deadline().filter(|_| may_lead) else {
            return;
        };
        // Any standby could replace this leader, so the lease ends before the earliest of their promises expires (case 1). While a write
        // is pending, the register may hold the old list of standbys or the new one, so both lists count (case 3). The replicas chosen
        // for the next write count already, because a lease cannot be taken back.
        let pending = self
            .register
            .pending_write()
            .into_iter()
            .flat_map(|it| &it.members);
        let standbys = record.members.iter().chain(pending).chain(chosen);
        let Some(by_standbys) = self.peers.safe_until(&self.settings, standbys) else {
            return;
        };
        // One stall is usually followed by another. So a new lease waits for answers to the lengthened promise, or it would expire, too.
        if !self.leader.has_lease()
            && by_standbys <= now + self.adaptive_lease.extra(&self.settings) / 3
        {
            return;
        }
        // Any other replica takes over when the record has not changed for its lifetime (case 5).
        let end = by_standbys.min(by_register);
        if end > now {
            self.leader.extend_lease(end);
        }
    }

    /// Ends the lease, and with it its token. The next heartbeat is sent at once, because a successor may be waiting for it.
    pub(super) fn end_lease(&mut self, now: Timestamp) {
        if self.leader.end_lease(now) {
            self.peers.heartbeat_now(now);
        }
    }

    fn send_heartbeats(
        &mut self,
        now: Timestamp,
        value: &VersionedRecord<I>,
        successor: Option<&(I, Peer)>,
    ) {
        let promise = self.adaptive_lease.next_promise(now, &self.settings);
        let pending = self.register.pending_write();
        let may_be_standby = |id: &I| {
            value.record.members.contains(id) || pending.is_some_and(|it| it.members.contains(id))
        };
        let round = self
            .peers
            .begin_round(now, &self.settings, promise, may_be_standby);
        let entry = Arc::new(VersionedRecord {
            version: value.version.clone(),
            record: Record {
                promise: Duration::from_nanos(promise),
                ..value.record.clone().without_secrets()
            },
        });
        let released_at = self.release_announced_at().filter(|at| *at <= now);
        // New replicas are no successors before this leader has written. If it cannot write, they must still be able to take over.
        let is_last =
            successor.is_none() && (self.shutdown.is_requested() || self.register.is_failing());
        // Without secrets, the transport may admit replicas of 0.1.1, which do not know this message.
        let named = successor.filter(|_| self.is_leaving() && !self.secrets().is_empty());
        let checks_standbys = self.should_check_standbys(now);
        let results = self.watermarks.unsaved_results();
        let rtts: Vec<_> = self
            .peers
            .iter()
            .map(|(id, it)| (id.clone(), it.rtt()))
            .collect();
        for (id, rtt) in rtts {
            let is_successor = successor.is_some_and(|(successor, _)| *successor == id);
            // The successor is told early, in case it must read the register first.
            if let Some((successor, _)) = named.filter(|_| is_successor || released_at.is_some()) {
                self.send(id.clone(), Message::Heir(successor.clone().into()));
            }
            // At first only the successor learns that the lease is over, so that nobody races it. It may have died, so later all do.
            let head_start = self.settings.promise() + successor.map_or(rtt, |(_, it)| it.rtt());
            // A register that may be failing for everybody must not get a write from every follower.
            let is_standby = value.record.members.contains(&id);
            let may_race = is_standby || !self.register.is_failing();
            let is_over = released_at
                .is_some_and(|at| is_successor || is_last || may_race && at + head_start <= now);
            // Send unrecorded results to every possible next leader, so that it does not repeat those runs (case 25).
            if let Some(results) = &results
                && (is_standby || is_successor || is_over)
            {
                self.send(id.clone(), Message::Finished(Arc::clone(results)));
            }
            if is_over && is_successor {
                self.claims.add_successor(id.clone());
            }
            // No read will tell this replica who has taken over, so it asks for the next leader's heartbeats (case 20).
            let may_lead = is_standby || is_over || self.claims.successors().contains(&id);
            if may_lead && self.register.is_failing() && !self.leader.has_lease() {
                self.send(id.clone(), Message::Hello);
            }
            if checks_standbys && is_standby {
                self.send(id.clone(), Message::CheckRegister);
            }
            let entry = Arc::clone(&entry);
            self.send(
                id,
                Message::Heartbeat {
                    round,
                    entry,
                    is_over,
                },
            );
        }
    }

    /// The standbys that still answer, and steady peers for the free places: on other machines first, then the nearest, then the youngest.
    fn choose_standbys(
        &mut self,
        now: Timestamp,
        record: &Record<I>,
        live: &[(I, Peer)],
    ) -> Vec<I> {
        let (settings, lease) = (&self.settings, &mut self.adaptive_lease);
        let position = |id: &I| record.members.iter().position(|it| it == id);
        let candidates = live
            .iter()
            .filter(|(id, it)| position(id).is_some() || it.is_steady(now, settings));
        let (mut chosen, too_far): (Vec<_>, Vec<_>) = candidates
            .partition(|(_, it)| it.is_in_reach(settings, lease.promise_for(settings, it.rtt())));
        if let Some((_, peer)) = too_far.first()
            && chosen.is_empty()
            && peer.answers() > RTT_SAMPLES
        {
            lease.warn_of_distance(peer.rtt(), record.lifetime);
        }
        chosen.sort_by_key(|(id, it)| {
            (
                position(id).unwrap_or(usize::MAX),
                it.rtt(),
                it.standing().age,
            )
        });
        let machines: Vec<_> = chosen.iter().map(|(_, it)| it.machine()).collect();
        let spread = standbys::spread(self.machine, &machines, settings.members);
        let mut chosen: Vec<_> = spread.into_iter().filter_map(|at| chosen.get(at)).collect();
        let measured = chosen
            .iter()
            .filter(|(_, it)| it.answers() > MAX_MISSED_HEARTBEATS);
        lease.set_max_rtt(
            settings,
            measured.map(|(_, it)| it.rtt()).max().unwrap_or(0),
        );
        // A distant newcomer would make the lease expire, unless it has already answered a heartbeat with a longer promise.
        chosen.retain(|(id, it)| {
            position(id).is_some() || it.is_in_reach(settings, it.answered().promise)
        });
        chosen.into_iter().map(|(id, _)| id.clone()).collect()
    }

    /// Writes the record if it must change or be renewed. After a handover, reads until the successor's record appears.
    fn update_record(
        &mut self,
        now: Timestamp,
        record: &Record<I>,
        mut standbys: Vec<I>,
        successor: Option<&Peer>,
    ) {
        // A standby can leave at any moment of an outage, and the write that removes it then stays pending. If that write also named a
        // replacement, the lease would depend on one more replica until the register is back. So the removal is stored first (case 3).
        if record.members.iter().any(|id| !standbys.contains(id)) {
            standbys.retain(|id| record.members.contains(id));
        }
        // A new standby may take over when its promise ends, so that promise must cover the lease that already runs (case 3).
        standbys.retain(|id| {
            let covers = |end| {
                self.peers
                    .get(id)
                    .is_some_and(|it| it.answered().safe_until(&self.settings) >= end)
            };
            record.members.contains(id) || self.leader.lease().is_none_or(covers)
        });
        let is_stopping = self.shutdown.is_requested();
        let has_released = self.leader.released_at().is_some();
        let has_successor = successor.is_some();
        let needs_token = match self.handover_fails_at() {
            Some(at) => !has_successor || at <= now,
            None => !self.leader.has_tokens_left(),
        };
        // A successor that has lost the register says that it is unfit, and never takes over. It counts as absent once it has had its chance.
        let is_stranded = needs_token && successor.is_some_and(|it| !it.standing().is_fit);
        // The last replica leaves a free record, so that the next start need not wait for the lifetime.
        let is_alone = !has_successor && standbys.is_empty();
        let is_last = is_stopping && has_released && (is_alone || is_stranded);
        let has_news = standbys != record.members || self.next_renewal().has_passed(now);
        // If the register limits its writes, one more by this leader would make the successor wait for another interval.
        let is_ready =
            (self.leader.ready_at()).is_some_and(|at| now <= at + self.settings.heartbeat() * 2);
        let is_successors_turn = (has_released || is_ready) && self.register.write_interval() > 0;
        if !self.register.next_write().has_passed(now) {
            return;
        }
        if needs_token && !is_stopping {
            let backoff = has_successor.then(|| now + self.settings.lifetime());
            self.leader.delay_next_handover(NotBefore(backoff));
            let token = self.next_token(now, record.token);
            self.write(now, token, Some(self.me.clone()), standbys);
        } else if is_last || has_news && !is_successors_turn {
            let leader = (!is_last).then(|| self.me.clone());
            standbys.retain(|_| !is_last);
            self.write(now, record.token, leader, standbys);
        } else if has_released && self.register.next_poll().has_passed(now) {
            self.register
                .delay_poll(NotBefore::at(now + self.settings.heartbeat()));
            self.begin_operation(now, Action::Read);
        }
    }

    /// When the record must be written again: three times per lifetime, however long the record counts, and sooner for a
    /// watermark, a failed run or a new replica.
    pub(super) fn next_renewal(&self) -> NotBefore {
        let Some((renewed_at, record)) = self.leader.renewed_at().zip(self.record()) else {
            return NotBefore::ANY_TIME;
        };
        let mut interval = self.renewal_period(record) / 3;
        if self.leader.is_write_requested()
            || self.leader.has_lease()
                && (self.watermarks.has_urgent() || self.job_fields.is_urgent())
        {
            // They share one write per heartbeat, so neither a schedule that catches up nor a wave of starts can flood the register.
            interval = interval.min(self.settings.heartbeat());
        }
        NotBefore::at(renewed_at + interval)
    }

    /// The lifetime of this record, as far as it paces the leader.
    pub(super) fn renewal_period(&self, record: &Record<I>) -> Nanos {
        nanos(record.lifetime).min(self.settings.lifetime())
    }

    fn should_hand_over(
        &self,
        now: Timestamp,
        record: &Record<I>,
        successor: Option<&Peer>,
    ) -> bool {
        // Scaling down stops several replicas within moments. If the leader left at once, its successor could be the next to stop.
        // The job also keeps running while the leader waits for its shares to move.
        let is_stopping = self.shutdown.handover_at().is_some_and(|at| {
            let is_due = match successor {
                None => !(self.leader.has_lease() && self.awaits_followers(now, at)),
                Some(_) => at <= now && !self.waits_for_shares(now, at),
            };
            is_due && !self.owes_throttled_write(now, at)
        });
        // The value was deleted, and another replica knows a greater token from before (case 12).
        let has_stale_token = record.used() > record.token;
        // If the work drained first, jobs and requests would pause while the leader waits for its shares (case 24). An unfit replica
        // must stop its work at once.
        let is_outranked = (self.leader.handover_wanted_at())
            .is_some_and(|at| !self.fitness.is_fit || !self.waits_for_shares(now, at));
        let has_lost_register = successor.is_some_and(|it| self.can_write_instead(now, it))
            || self.blocks_others(now, record);
        is_stopping || has_lost_register || has_stale_token || is_outranked
    }

    /// Whether this leader is so new that the replicas which are no standbys may not have found it yet. If it freed the record now, they
    /// would notice only at their next read, seconds later.
    fn awaits_followers(&self, now: Timestamp, due_at: Timestamp) -> bool {
        let (last_leader, promise) = (self.follower.last_heartbeat(), self.settings.promise());
        // A replaced leader that has lost the register keeps sending heartbeats, so their end alone would not limit the wait.
        last_leader.is_some_and(|it| now < it.at + promise * 3 / 2) && now < due_at + promise
    }

    /// Whether this successor is fitter than this leader or has a higher priority, and no handover has failed recently.
    fn should_yield_to(&self, now: Timestamp, successor: &Peer) -> bool {
        successor.standing().merit() > self.standing(now).merit()
            && successor.is_steady(now, &self.settings)
            && self.leader.handover_backoff().has_passed(now)
    }

    /// Whether a new replica still waits for the write that admits it (case 21), because the register limits its writes. In a rolling
    /// update, that replica is the best successor, so a handover that is due at `due_at` waits for up to one interval.
    fn owes_throttled_write(&self, now: Timestamp, due_at: Timestamp) -> bool {
        let interval = self.register.write_interval();
        interval > 0 && self.leader.is_write_requested() && now < due_at + interval
    }

    /// Lets the work drain, if there is any, and then releases the lease.
    pub(super) fn begin_handover(&mut self, now: Timestamp) {
        if self.leads()
            && self
                .leader
                .begin_handover(now, nanos(self.settings.drain_timeout))
        {
            self.peers.heartbeat_now(now);
        }
    }

    /// The work has drained. The leader stays as long as a handover would harm the shares.
    pub(super) fn on_work_done(&mut self, now: Timestamp) {
        if !self.is_draining() || !self.shares_allow_handover(now) {
            return;
        }
        // Only a leader with a lease renews the shares. If it released that lease before the register accepts the successor's write,
        // the shares of a follower that must first find the successor could expire.
        let is_early = self.shares.is_some() && !self.register.next_write().has_passed(now);
        match is_early && self.successor(now).is_some() {
            true => self.leader.on_ready(now),
            false => self.end_lease(now),
        }
    }

    /// When the successor learns that the lease was released: as soon as the register accepts its write. A successor answers no heartbeat
    /// while its write is pending. If the register throttled that write, this leader would give up on the successor, and name another one.
    fn release_announced_at(&self) -> Option<Timestamp> {
        let released_at = self.leader.released_at()?;
        self.register.next_write().0.max(Some(released_at))
    }

    /// When a leader that has released its lease takes a new token, because nobody has taken over.
    pub(super) fn handover_fails_at(&self) -> Option<Timestamp> {
        Some(self.release_announced_at()? + self.settings.promise() * 4)
    }

    /// Whether this replica is stopping or handing over.
    pub(super) fn is_leaving(&self) -> bool {
        self.shutdown.is_requested() || self.leader.drain_deadline().is_some()
    }
}
