//! One simulated replica: its election, its work, and its restarts.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::schedules::{self, Clock, Schedule};
use super::staging::Staging;
use super::{Letter, Mail, Process, Stored, date};
use crate::register_election::readings::{Reading, TOLERANCE};
use crate::register_election::{self, Action, Input, Record, Settings, VersionedRecord};
use crate::sim::protocol::Output;
use crate::sim::register::{Done, Operation, Outcome};
use crate::types::id::Id;
use crate::types::membership::Membership;
use crate::types::state::{HardState, NodeState, NodeType};

#[derive(Debug)]
pub(in crate::sim) struct Replica<I> {
    pub(super) me: Process<I>,
    pub(in crate::sim) settings: Settings,
    register: I,
    pub(in crate::sim) election: register_election::Election<Process<I>>,
    pub(super) state: NodeState<I>,
    /// The shares whose work must finish, with their tokens, and when it does.
    finishes: BTreeMap<(u32, u64), Instant>,
    pub(super) is_fit: bool,
    /// The shares whose work has failed here lately, and until when they count as unfit.
    unfit: BTreeMap<u32, Instant>,
    pub(in crate::sim) schedules: Vec<Schedule>,
    /// `None`: this process reports no date, and its schedules go by its own.
    pub(in crate::sim) clock: Option<Clock<Process<I>>>,
    /// The dates of the machines differ, so that reports matter.
    are_dates_wrong: bool,
    /// The longest lifetime of all machines, so that their schedules agree.
    period: Duration,
    pub(in crate::sim) staging: Option<Box<Staging<I>>>,
    started: Instant,
    /// The process has ended, and another one starts then.
    restarts_at: Option<Instant>,
    /// All processes of the cluster that run.
    running: Rc<()>,
}

impl<I: Id> Replica<I> {
    pub(super) fn new(
        me: Process<I>,
        settings: Settings,
        period: Duration,
        are_dates_wrong: bool,
        register: I,
        running: Rc<()>,
        now: Instant,
    ) -> Self {
        // Some processes renew and retry twice as often as their lifetime needs, as with a long lifetime in production.
        let is_long = me.1 % 4 == 1 && settings.lifetime >= settings.promise * 6;
        let lifetime = settings.lifetime / if is_long { 2 } else { 1 };
        let mut election = register_election::Election::new(
            me.clone(),
            Settings {
                lifetime,
                ..settings
            },
            now,
        );
        election.set_lifetime(settings.lifetime);
        election.set_machine((me.1 % 3).into());
        // Some processes ask for a longer promise than their setting, as in a rolling update that changes it.
        if me.1.is_multiple_of(3) {
            election.set_min_promise(settings.promise * (2 + me.1 / 3 % 7));
        }
        // Some processes have found that the register limits its writes.
        if me.1 % 8 >= 6 {
            election.set_write_interval(settings.promise.min(lifetime / 5));
        }
        // The other processes stand for a release without schedules.
        let schedules = match me.1 % 5 {
            0 => Vec::new(),
            _ => schedules::all(period),
        };
        for schedule in &schedules {
            election.handle(now, Input::RaiseMark(schedule.name.to_owned(), 0));
        }
        // The other processes stand for a release without reports.
        let reports = are_dates_wrong && !schedules.is_empty() && me.1 % 11 != 1;
        Self {
            clock: reports.then(Clock::new),
            are_dates_wrong,
            election,
            schedules,
            period,
            me,
            settings,
            register,
            state: NodeState::new(HardState::new(0, None, Membership::none())),
            finishes: BTreeMap::new(),
            is_fit: true,
            unfit: BTreeMap::new(),
            staging: None,
            started: now,
            restarts_at: None,
            running,
        }
    }

    /// Whether this replica wants shares of this division.
    pub(in crate::sim) fn is_able(&self, shares: u32) -> bool {
        self.is_fit && self.settings.can_lead && self.settings.shares == shares
    }

    /// Whether the work on every share fails in this process, as with a wrong password.
    pub(in crate::sim) fn is_broken(&self) -> bool {
        // A probe must have the time to fail.
        self.me.1 % 7 == 3 && self.settings.calm >= self.settings.promise * 2
    }

    /// Tells the election that the work on these shares has ended.
    fn finish_shares(&mut self, now: Instant, done: Vec<(u32, u64)>) {
        if self.is_broken() {
            let until = now + self.settings.calm * 3;
            self.unfit.extend(done.iter().map(|it| (it.0, until)));
            self.unfit.retain(|_, until| now < *until);
            let unfit = self.unfit.keys().copied().collect();
            self.election.handle(now, Input::SetUnfitShares(unfit));
        }
        self.election.handle(now, Input::SharesDone(done));
    }

    pub(super) fn handle(&mut self, now: Instant, input: Input<Process<I>>) {
        if self.restarts_at.is_none() {
            self.election.handle(now, input);
            self.look(now);
        }
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) {
        if let Some(staging) = &mut self.staging {
            staging.election.handle_timeout(now);
        }
        if self.restarts_at.is_some_and(|at| at <= now) {
            let (id, start) = self.me.clone();
            let mut settings = self.settings;
            settings.date += date(now.duration_since(self.started));
            let (register, running) = (self.register.clone(), Rc::clone(&self.running));
            *self = Self::new(
                (id, start + 1),
                settings,
                self.period,
                self.are_dates_wrong,
                register,
                running,
                now,
            );
        }
        if self.restarts_at.is_none() {
            let done = self.finishes.iter().filter(|(_, at)| **at <= now);
            let done: Vec<_> = done.map(|(share, _)| *share).collect();
            if !done.is_empty() {
                self.finishes.retain(|_, at| *at > now);
                self.finish_shares(now, done);
            }
            self.election.handle_timeout(now);
            self.look(now);
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let schedules = self.schedules.iter().filter_map(|it| it.wakes_at);
        let finishes = self.finishes.values().copied().chain(schedules);
        let own = self
            .restarts_at
            .or_else(|| finishes.chain(self.election.poll_timeout()).min());
        let staging = self
            .staging
            .as_ref()
            .and_then(|it| it.election.poll_timeout());
        own.into_iter().chain(staging).min()
    }

    pub(super) fn receive(&mut self, now: Instant, from: &I, mail: Mail<I>) {
        if let Some(staging) = self
            .staging
            .as_mut()
            .filter(|it| mail.to == Some(it.number))
        {
            let input = Input::Message((from.clone(), mail.from), mail.message);
            return staging.election.handle(now, input);
        }
        let secrets = self.election.secrets();
        let is_admitted = mail.secrets.iter().any(|secret| secrets.contains(secret));
        if mail.to.is_none_or(|to| to == self.me.1 && is_admitted) {
            if let (Some(clock), &register_election::Message::Date(date)) =
                (&mut self.clock, &mail.message)
            {
                let (sender, report) = ((from.clone(), mail.from), Reading { date, at: now });
                clock.on_delivery(sender, report, &self.election);
            }
            self.handle(now, Input::Message((from.clone(), mail.from), mail.message));
        }
    }

    /// Lets the schedules act, and shows what has changed.
    fn look(&mut self, now: Instant) {
        let age = u64::try_from(now.duration_since(self.started).as_millis());
        let mut own = schedules::millis(self.settings.date) + age.unwrap_or(0);
        if self.clock.is_some() && self.me.1 % 3 == 1 {
            // This clock keeps jumping ahead.
            own += age.unwrap_or(0) / 3_000 * (TOLERANCE + 500);
        }
        let date =
            (self.clock.as_mut()).map_or(Some(own), |it| it.date(now, own, &mut self.election));
        for schedule in &mut self.schedules {
            match date {
                Some(date) => schedule.act(now, date, &mut self.election),
                None => (schedule.running, schedule.wakes_at) = (None, None),
            }
        }
        super::routing::drive(now, &self.me, &mut self.election);
        let (election, state) = (&self.election, &mut self.state);
        state.node_type = if election.leads() {
            NodeType::Leader
        } else {
            NodeType::Follower
        };
        let leader = election.leader().or(election.leads().then_some(&self.me));
        state.leader = leader.map(|(id, _)| id.clone());
        state.lease = election.lease().map(|(_, end)| end);
        state.lease_ms = u32::try_from(election.promise().as_millis()).unwrap_or(u32::MAX);
        state.hard_state.term = election.token();
        for (number, token, _, is_ending) in election.shares() {
            if self.is_broken() {
                let fails_at = now + self.settings.promise / 2;
                self.finishes.entry((number, token)).or_insert(fails_at);
            } else if is_ending {
                // Some work takes longer than it may.
                let time = self.settings.drain_timeout * (token % 7) as u32 / 5;
                self.finishes.entry((number, token)).or_insert(now + time);
            }
        }
        if election.is_done() {
            self.restarts_at = Some(now + self.settings.promise * (self.me.1 % 4));
        }
    }

    pub(super) fn poll_output(&mut self, now: Instant) -> Option<Output<I, Letter<I>, Stored<I>>> {
        if let Some(staging) = &mut self.staging
            && let Some((to, message)) = staging.poll_message(now)
        {
            return Some(mail(staging.number, &staging.election, to, message));
        }
        self.staging.take_if(|it| it.has_left);
        let start = self.me.1;
        Some(match self.election.poll_output()? {
            register_election::Output::Send(to, message) => {
                mail(start, &self.election, to, message)
            }
            register_election::Output::Operate(number, action) => {
                let (before, write) = match action {
                    Action::Read => (None, None),
                    Action::Swap(before, record) => (before, Some(record)),
                };
                let operation = Operation {
                    number: u64::from(start) << 32 | number,
                    before: before.and_then(|version| version.parse().ok()),
                    write,
                };
                Output::Send(self.register.clone(), Letter::Operation(operation))
            }
        })
    }

    pub(super) fn finish(&mut self, now: Instant, done: Done<Record<Process<I>>>) {
        let version = done.version.map(|version| version.to_string().into());
        let outcome = match (done.outcome, version) {
            (Outcome::Read(record), version) => register_election::Outcome::Read(
                record.map(|record| VersionedRecord { version, record }.into()),
            ),
            (Outcome::Swapped, Some(version)) => register_election::Outcome::Swapped(version),
            (Outcome::Conflict, _) => register_election::Outcome::Conflict,
            _ => register_election::Outcome::Unknown,
        };
        if done.number >> 32 == u64::from(self.me.1) {
            if let register_election::Outcome::Read(Some(value)) = &outcome
                && self.me.1 % 4 == 2
                && self.election.record().is_none()
                && self.staging.is_none()
            {
                self.staging = Some(Box::new(Staging::new(
                    &self.me,
                    self.settings,
                    value.clone(),
                    now,
                )));
            }
            let number = done.number & u64::from(u32::MAX);
            self.election.set_next_secret(done.number.into());
            self.handle(now, Input::Done(number, outcome));
        }
    }
}

/// Addresses a message of the process `from`, which runs this election.
fn mail<I: Id>(
    from: u32,
    election: &register_election::Election<Process<I>>,
    (id, to): Process<I>,
    message: register_election::Message<Process<I>>,
) -> Output<I, Letter<I>, Stored<I>> {
    let mail = Mail {
        from,
        to: Some(to),
        secrets: election.secrets().to_vec(),
        message,
    };
    Output::Send(id, Letter::Peer(mail))
}
