//! Operations on the register: one at a time, and a write of unknown outcome is repeated until the outcome is known.

use std::sync::Arc;
use std::time::Duration;

use super::election::Election;
use super::foreign_holder::HOLDER;
use super::record::{PLACE, Rank, Record, USED, VersionedRecord};
use super::settings::TOKENS;
use super::{Action, Outcome};
use crate::election::timestamp::Timestamp;
use crate::id::Id;

#[derive(Clone, Debug)]
pub(super) struct Swap<I> {
    before: Option<Arc<str>>,
    pub(super) record: Record<I>,
    /// When it was sent first. A later try may be told "swapped" for this one.
    pub(super) began: Timestamp,
}

impl<I: Id> Election<I> {
    /// Whether an operation on the register runs, or must come before any other.
    pub(super) fn is_busy(&mut self, now: Timestamp) -> bool {
        if self.busy_until > Some(now) {
            return true;
        }
        // No answer has come in time.
        self.finish(now, Outcome::Unknown);
        if self.retries_at() > Some(now) {
            return true;
        }
        match &self.swap {
            _ if self.is_outdated || self.known.is_none() => self.operate(now, Action::Read),
            Some(swap) => {
                let action = Action::Swap(swap.before.clone(), swap.record.clone());
                self.operate(now, action);
            }
            None => return false,
        }
        true
    }

    /// When the next operation may begin after a failed one.
    pub(super) fn retries_at(&self) -> Option<Timestamp> {
        let (first, last) = self.failed?;
        let most = match self.record() {
            _ if self.is_leader_or_standby() => self.patience / 10,
            // There can be a thousand other replicas. They must not overrun a register that is in trouble.
            Some(record) if record.leader.is_some() => self.settings.lifetime() / 3,
            _ => self.settings.lifetime() / 6,
        };
        let pause = last.since(first).min(most);
        Some(last + pause.max(self.settings.heartbeat()))
    }

    pub(super) fn operate(&mut self, now: Timestamp, action: Action<I>) {
        self.operations += 1;
        self.running = Some((now, self.newest));
        // A replica that stands still needs longer for each operation, and a new connection would cost even more.
        let extra = self.wanted_promise() - self.least_promise();
        self.busy_until = Some(now + self.patience.max(extra));
        self.operation = Some((self.operations, action));
    }

    /// The running operation has ended.
    pub(super) fn finish(&mut self, now: Timestamp, outcome: Outcome<I>) {
        let Some((began, newest)) = self.running.take() else {
            return;
        };
        let least = self.settings.promise() * 2;
        self.busy_until = None;
        let first = self.failed.take().map_or(began, |(first, _)| first);
        if matches!(outcome, Outcome::Unknown) {
            self.failed = Some((first, began));
            // A little more than the 8 s that a register may take by default.
            let most = self.settings.lifetime() / 25 * 7;
            self.patience = (self.patience * 2).min(most).max(least);
        } else if now.since(began) <= self.patience / 4 {
            // Else this patience was needed, and is kept.
            self.patience = least;
        }
        match (outcome, &self.swap) {
            (Outcome::Unknown, _) => {}
            (Outcome::Read(found), _) => {
                let token = found.as_ref().map_or(0, |it| it.record.token);
                self.read(now, newest, found);
                self.end_claim(token);
            }
            (Outcome::Swapped(version), Some(swap)) => {
                let (version, record) = (Some(version), swap.record.clone());
                self.learn(now, Arc::new(VersionedRecord { version, record }));
            }
            (Outcome::Swapped(_) | Outcome::Conflict, _) => self.is_outdated = true,
        }
    }

    /// `newest`: the greatest rank that was known when the read began.
    fn read(&mut self, now: Timestamp, newest: Rank, found: Option<Arc<VersionedRecord<I>>>) {
        let found = found.filter(|it| it.record.is_possible());
        let entry = found.unwrap_or_else(|| {
            let record = Record::first(false, self.settings.lifetime);
            let version = None;
            Arc::new(VersionedRecord { version, record })
        });
        self.is_outdated = false;
        self.read_at = Some(now);
        if entry.record.holder().is_some() {
            // Another program leads. If this leader put its record back, that program would work on until its renewals time out.
            self.end_lease(now);
        }
        let rank = entry.record.rank();
        let known = self.known.as_ref().map(|(known, _)| known);
        let is_other =
            known.is_some_and(|it| it.record.rank() == rank && it.version != entry.version);
        if rank >= newest && !is_other {
            self.words.adopt(&entry.record);
            return self.learn(now, entry);
        }
        // The value was deleted, or restored from an old copy, or another program has written the Lease.
        self.swap.take_if(|swap| swap.before != entry.version);
        let has_lease = self.lease.is_some();
        if !has_lease {
            self.words.add(&entry.record);
        }
        match &mut self.known {
            // Nobody else can have led since, so the next write repairs the register.
            Some((known, _)) if has_lease => {
                Arc::make_mut(known).version.clone_from(&entry.version);
            }
            Some((known, _)) if known.version == entry.version => {}
            known => {
                // A leader that does not know it yet still sends the record that the register has lost. That is no news.
                let lost = known.replace((Arc::clone(&entry), now));
                let lost = lost.filter(|(lost, _)| !lost.record.passes_to(&entry.record));
                let was_newest = lost.is_some_and(|(lost, _)| lost.record.rank() == self.newest);
                self.newest.1 += u64::from(was_newest);
            }
        }
    }

    /// Writes a record with an unknown leader. So everybody waits on a version that never comes again, unlike "no value".
    pub(super) fn create(&mut self, now: Timestamp, before: Option<Arc<str>>) {
        let record = self.salted(Record::first(false, self.settings.lifetime));
        self.operate(now, Action::Swap(before, record));
    }

    /// Makes the record of the next operation unique.
    pub(super) fn salted(&self, record: Record<I>) -> Record<I> {
        record.salted((&self.me, self.operations))
    }

    /// The token of the next leader. It is greater than all that this leader can use, and grows even if the register forgets.
    pub(super) fn next_token(&self, now: Timestamp, last: u64) -> u64 {
        let date = self.settings.date_token(self.age(now));
        let used = self.record().map_or(0, Record::used);
        (self.newest.0.max(last).max(used) + TOKENS + 1).max(date)
    }

    /// `leader`: `None` says that nobody has a lease.
    pub(super) fn write(&mut self, now: Timestamp, token: u64, leader: Option<I>, members: Vec<I>) {
        let promise = Duration::from_nanos(self.ask(now));
        let Some((known, _)) = self.known.as_ref().filter(|(it, _)| it.version.is_some()) else {
            return self.create(now, None);
        };
        let lifetime = match self.leads() {
            // A running lease could outlast a shorter lifetime.
            true => known.record.lifetime,
            false => known.record.next_lifetime(self.settings.lifetime),
        };
        let mut more = known.record.more.clone();
        more.remove(HOLDER);
        match self.place.clone().filter(|_| leader.is_some()) {
            Some(place) => more.insert(PLACE.to_owned(), place),
            None => more.remove(PLACE),
        };
        if token > known.record.used() {
            more.remove(USED);
        }
        let record = self.salted(Record {
            number: self.newest.1 + 1,
            token,
            is_free: leader.is_none(),
            leader,
            members,
            promise,
            lifetime,
            more,
        });
        let record = self.words.write(record, !self.leads());
        let record = self.marks.write(record);
        let before = known.version.clone();
        self.operate(now, Action::Swap(before.clone(), record.clone()));
        self.swap = Some(Swap {
            before,
            record,
            began: now,
        });
    }
}
