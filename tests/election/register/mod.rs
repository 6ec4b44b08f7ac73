//! Elections through a register, on virtual time. The replica under test is number 1. A test plays the register and all other
//! replicas.

mod adaptive_lease;
mod claims;
mod corners;
mod drain_check;
mod failed_handover;
mod foreign_holder;
mod handover;
mod lifetime;
mod losses;
mod newcomers;
mod optional_handover;
mod outages;
mod overload;
mod placement;
mod random;
mod refused_create;
mod routing;
mod rules;
mod shares;
mod slow_register;
mod throttling;
mod unfit_owners;
mod watermarks;
pub(crate) mod world;

use std::sync::Arc;
use std::time::{Duration, Instant};

use streamraft::register_election::{
    Action, Election, Input, Message, Outcome, Output, Record, Settings, Standing, VersionedRecord,
};
use tracing::Level;

/// A standby waits for this long after a heartbeat, in milliseconds. So a lease lasts 450, and heartbeats are 100 apart.
const PROMISE: u64 = 500;
/// A record counts for this long, in milliseconds. So a lease lasts 27,000 after the last write.
const LIFETIME: u64 = 30_000;

struct Replica {
    election: Election<u8>,
    start: Instant,
    now: Instant,
    /// The messages sent since the last check.
    sent: Vec<(u8, Message<u8>)>,
    /// The replica's current operation on the register.
    operation: Option<(u64, Action<u8>)>,
    /// The entry that all further reads find.
    value: Option<Arc<VersionedRecord<u8>>>,
    versions: u64,
    round: u64,
}

fn record(token: u64, leader: impl Into<Option<u8>>, standbys: &[u8]) -> Record<u8> {
    Record {
        number: 1,
        token,
        leader: leader.into(),
        is_free: false,
        members: standbys.to_vec(),
        promise: Duration::from_millis(PROMISE),
        lifetime: Duration::from_millis(LIFETIME),
        more: Default::default(),
    }
}

impl Replica {
    fn new() -> Self {
        Self::with(Settings::default())
    }

    fn with(settings: Settings) -> Self {
        let start = Instant::now();
        let mut replica = Self {
            election: Election::new(1, settings, start),
            start,
            now: start,
            sent: Vec::new(),
            operation: None,
            value: None,
            versions: 0,
            round: 0,
        };
        replica.at(0);
        replica
    }

    /// A replica that has just taken over with these standbys. The register has not answered yet.
    fn taking_over(standbys: &[u8]) -> Self {
        let mut replica = Self::new();
        replica.handle(Input::Message(9, Message::Ended));
        let all: Vec<u8> = [1].iter().chain(standbys).copied().collect();
        replica.finds(&record(1_000, 9, &all));
        replica
    }

    fn leading(standbys: &[u8]) -> Self {
        let mut replica = Self::taking_over(standbys);
        replica.swapped();
        replica
    }

    /// Lets time pass, in milliseconds since the start.
    fn at(&mut self, time: u64) {
        let until = self.start + Duration::from_millis(time);
        while let Some(due) = self.election.poll_timeout().filter(|due| *due <= until) {
            self.now = due;
            self.election.handle_timeout(due);
            self.take_outputs();
        }
        self.now = until;
    }

    fn handle(&mut self, input: Input<u8>) {
        self.election.handle(self.now, input);
        self.take_outputs();
    }

    fn take_outputs(&mut self) {
        while let Some(output) = self.election.poll_output() {
            match output {
                Output::Send(to, message) => self.sent.push((to, message)),
                Output::Operate(number, action) => self.operation = Some((number, action)),
                _ => unreachable!("no other output"),
            }
        }
        if let Some(value) = self.value.clone().filter(|_| self.reads()) {
            self.done(Outcome::Read(Some(value)));
        }
    }

    fn done(&mut self, outcome: Outcome<u8>) {
        let (number, _) = self.operation.take().expect("an operation runs");
        self.handle(Input::Done(number, outcome));
    }

    /// The replica's read finds this record under a new version, and so do all further reads.
    fn finds(&mut self, record: &Record<u8>) {
        assert!(self.reads(), "{:?}", self.operation);
        let entry = self.entry(record);
        self.value = Some(Arc::clone(&entry));
        self.done(Outcome::Read(Some(entry)));
    }

    /// Another replica writes this record to the register.
    fn is_changed_to(&mut self, record: &Record<u8>) {
        self.value = Some(self.entry(record));
    }

    fn entry(&mut self, record: &Record<u8>) -> Arc<VersionedRecord<u8>> {
        self.versions += 1;
        let (version, record) = (Some(self.versions.to_string().into()), record.clone());
        Arc::new(VersionedRecord { version, record })
    }

    /// The replica's write has succeeded.
    fn swapped(&mut self) {
        assert!(self.writes().is_some(), "{:?}", self.operation);
        self.versions += 1;
        self.done(Outcome::Swapped(self.versions.to_string().into()));
    }

    fn reads(&self) -> bool {
        matches!(self.operation, Some((_, Action::Read)))
    }

    /// The record that the replica is writing to the register.
    fn writes(&self) -> Option<&Record<u8>> {
        match &self.operation {
            Some((_, Action::Swap(_, record))) => Some(record),
            _ => None,
        }
    }

    /// A heartbeat of the record's leader arrives. Returns the answer.
    fn hears(&mut self, record: &Record<u8>) -> Option<Standing> {
        self.hears_that(record, false)
    }

    /// `is_over`: the leader has given up its lease.
    fn hears_that(&mut self, record: &Record<u8>, is_over: bool) -> Option<Standing> {
        self.round += 1;
        let (round, entry) = (self.round, self.entry(record));
        let leader = record.leader.expect("it has a leader");
        self.sent.clear();
        self.handle(Input::Message(
            leader,
            Message::Heartbeat {
                round,
                entry,
                is_over,
            },
        ));
        self.sent.iter().find_map(|(to, message)| match message {
            Message::Answer { standing, .. } if *to == leader => Some(*standing),
            _ => None,
        })
    }

    /// This replica answers the last heartbeat.
    fn is_answered_by(&mut self, from: u8) {
        self.is_answered(from, 0, false);
    }

    fn is_answered(&mut self, from: u8, age: u64, is_leaving: bool) {
        let standing = Standing {
            is_leaving,
            is_fit: true,
            priority: 0,
            age,
        };
        if let Some((round, _)) = self.last_heartbeat(from) {
            self.handle(Input::Message(from, Message::Answer { round, standing }));
        }
    }

    /// The round of the last heartbeat to this replica, and whether it says that the lease is over.
    fn last_heartbeat(&self, to: u8) -> Option<(u64, bool)> {
        let sent = self.sent.iter().rev().filter(|(id, _)| *id == to);
        let mut heartbeats = sent.filter_map(|(_, message)| match message {
            Message::Heartbeat { round, is_over, .. } => Some((*round, *is_over)),
            _ => None,
        });
        heartbeats.next()
    }

    /// Lets time pass until `until`, while these replicas answer each heartbeat.
    fn run(&mut self, from: u64, until: u64, answering: &[u8]) {
        for time in (from..=until).step_by(100) {
            self.at(time);
            answering.iter().for_each(|id| self.is_answered_by(*id));
        }
    }

    /// The end of the replica's lease, in milliseconds since the start.
    fn lease(&self) -> Option<u128> {
        let (_, end) = self.election.lease()?;
        Some((end - self.start).as_micros().div_ceil(1_000))
    }
}
