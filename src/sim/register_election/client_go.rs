//! A program that elects by the rules of client-go. It runs on the register's node, so it takes the Lease as early as those rules allow.

use std::time::{Duration, Instant};

use super::{Process, Register};
use crate::register_election::Record;
use crate::types::id::Id;

#[derive(Debug)]
pub(super) struct ClientGo<I> {
    /// Its `LeaseDuration`.
    duration: Duration,
    began: Instant,
    pub(super) acts_at: Instant,
    /// The last content that it has seen or written, and since when.
    seen: Option<(Record<Process<I>>, Instant)>,
    /// It holds the Lease, whose annotation still has this record.
    pub(super) taken: Option<Record<Process<I>>>,
}

impl<I: Id> ClientGo<I> {
    /// A program that ends after two lifetimes.
    pub(super) fn new(now: Instant, lifetime: Duration) -> Self {
        Self {
            duration: (lifetime / 2).max(Duration::from_millis(1)),
            began: now,
            acts_at: now,
            seen: None,
            taken: None,
        }
    }

    /// Whether it works, although the Lease no longer names it.
    pub(super) fn is_displaced(&self, now: Instant, register: &Register<I>) -> bool {
        let mut written = self.seen.iter().filter(|_| self.taken.is_some());
        written
            .any(|(own, at)| now < *at + self.duration * 4 / 5 && register.content() != Some(own))
    }

    /// Takes, renews or releases the Lease. `None`: the program has ended.
    pub(super) fn act(mut self, now: Instant, register: &mut Register<I>) -> Option<Self> {
        self.acts_at = now + self.duration / 15;
        let content = register.content()?.clone();
        if self.seen.take_if(|(seen, _)| *seen != content).is_some() {
            self.taken = None;
        }
        let (_, since) = self.seen.get_or_insert((content.clone(), now));
        if content.is_free || *since + content.lifetime <= now {
            self.taken.get_or_insert(content);
        }
        let age = now - self.began;
        let ends = age >= self.duration * 4;
        // Every second one crashes instead of releasing the Lease.
        let writes = |it: &Record<_>| !ends || it.number.is_multiple_of(2);
        if let Some(mut record) = self.taken.clone().filter(writes) {
            // Each write to a Lease has a new version, and versions are digests here.
            let version = format!("{:?}", register.version());
            record.more.insert("salt".to_owned(), version);
            record = record.shared();
            if !ends {
                record = record.held("client-go".to_owned(), self.duration);
            }
            self.seen = Some((record.clone(), now));
            register.replace(record);
        }
        (!ends).then_some(self)
    }
}
