//! Connects the [hints about owners](crate::register_election::shares::owners) with the election.

use std::time::Instant;

use super::Election;
use crate::election::timestamp::Timestamp;
use crate::register_election::OwnersAck;
use crate::types::id::Id;

impl<I: Id> Election<I> {
    /// The service address of a share's owner, as far as this replica knows. It is a hint, and needs
    /// [`Input::WatchOwners`](crate::register_election::Input::WatchOwners).
    ///
    /// `None`: no owner is known, the share is about to move, or the leader has another number of shares.
    /// The address is empty if the owner has none.
    #[must_use]
    pub fn owner_address(&self, share: u32) -> Option<&str> {
        let (hints, _) = self.owners.hints();
        let is_own_division = hints.len() == self.settings.shares as usize;
        hints
            .get(share as usize)
            .filter(|_| is_own_division)?
            .as_deref()
    }

    /// For the leader: the owners whose service address it needs. Supply them with
    /// [`Input::SetServices`](crate::register_election::Input::SetServices).
    pub fn unknown_services(&self) -> impl Iterator<Item = &I> {
        self.owners.unknown_services()
    }

    /// Records that this replica is routing a request. A stopping replica then keeps following the leader until it has had no request
    /// for two promises, but for at most eight promises after its work has finished.
    pub fn on_request(&mut self, now: Instant) {
        self.linger.on_request(Timestamp::new(now, self.origin));
    }

    #[cfg(any(feature = "sim", all(feature = "tcp", feature = "file")))]
    pub(crate) fn owners(&self) -> &crate::register_election::shares::owners::Owners<I> {
        &self.owners
    }

    pub(super) fn on_owners_ack(&mut self, now: Timestamp, from: &I, ack: &OwnersAck) {
        // Only peers may subscribe, so that the leader forgets a subscriber together with the peer.
        if let Some(shares) = self
            .shares
            .as_ref()
            .filter(|_| self.peers.get(from).is_some())
        {
            self.owners.on_ack(now, shares, &self.me, from, ack);
        }
    }

    /// Records and answers an ack without a step, which would look at all followers.
    pub(super) fn absorb_owners_ack(&mut self, now: Timestamp, from: &I, ack: &OwnersAck) {
        self.on_owners_ack(now, from, ack);
        for (to, message) in self.owners.flush(now, &self.settings) {
            self.send(to, message);
        }
    }

    pub(super) fn advance_routing(&mut self, now: Timestamp) {
        if self.shutdown.is_requested() {
            self.linger.advance(now, &self.settings, self.has_work());
        }
        let Some(shares) = self.shares.as_ref().filter(|_| self.owners.is_in_use()) else {
            return;
        };
        let leader = self.leader().cloned();
        let (ids, is_peer) = ((&self.me, leader.as_ref()), |id: &I| {
            self.peers.get(id).is_some()
        });
        for (to, message) in self.owners.step(now, &self.settings, shares, ids, is_peer) {
            self.send(to, message);
        }
    }
}
