//! [`Acks`]: when a replica owes its leader an ack, and which of its acks the leader has confirmed.

use std::mem;

use super::ShareSet;
use crate::election::timestamp::{MICROSECOND, Nanos};

/// The acks of one replica. Each is identified by its time, in microseconds since the replica has started.
#[derive(Clone, Debug)]
pub(super) struct Acks {
    /// The newest ack.
    last: u64,
    /// The newest ack that the leader has confirmed.
    confirmed: u64,
    /// The first ack that shows all released shares.
    released: u64,
    is_due: bool,
    /// A share was released since the last step, so `released` does not cover it yet.
    has_released: bool,
    was_able: bool,
    /// The shares whose work keeps failing here.
    unfit: ShareSet,
}

impl Acks {
    pub(super) fn new() -> Self {
        Self {
            last: 0,
            confirmed: 0,
            released: 0,
            is_due: false,
            has_released: false,
            was_able: true,
            unfit: ShareSet::default(),
        }
    }

    /// An assignment has arrived, which needs an answer.
    pub(super) fn on_assignment(&mut self) {
        self.is_due = true;
    }

    /// The replica has released a share. The next [`step`](Self::step) makes an ack due.
    pub(super) fn on_release(&mut self) {
        self.has_released = true;
    }

    pub(super) fn set_unfit(&mut self, shares: ShareSet) {
        self.unfit = shares;
        self.is_due = true;
    }

    pub(super) fn unfit(&self) -> &ShareSet {
        &self.unfit
    }

    /// Makes an ack due if the replica has released a share since the last step, or if `is_able` has changed.
    pub(super) fn step(&mut self, is_able: bool) {
        self.is_due |= is_able != mem::replace(&mut self.was_able, is_able);
        if mem::take(&mut self.has_released) {
            (self.released, self.is_due) = (self.last + 1, true);
        }
    }

    /// Returns whether an ack was due. Afterwards, none is.
    pub(super) fn take_due(&mut self) -> bool {
        mem::take(&mut self.is_due)
    }

    /// Returns the time of a new ack. It is later than all earlier ones, even if the clock has not advanced.
    pub(super) fn issue(&mut self, since_start: Nanos) -> u64 {
        self.last = (since_start / MICROSECOND).max(self.last + 1);
        self.last
    }

    /// Whether the replica may have sent an ack with this time.
    pub(super) fn has_issued(&self, at: u64) -> bool {
        at <= self.last
    }

    /// The leader has received the ack with this time.
    pub(super) fn confirm(&mut self, at: u64) {
        self.confirmed = self.confirmed.max(at);
    }

    /// Whether a share was released since the last step.
    pub(super) fn has_new_release(&self) -> bool {
        self.has_released
    }

    /// Whether the leader knows of all shares that were released up to the last step.
    pub(super) fn are_releases_confirmed(&self) -> bool {
        self.confirmed >= self.released
    }
}
