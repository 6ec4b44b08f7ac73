//! Connects the [shares](super::shares) with the election: whose orders and reports count.

use std::time::{Duration, Instant};

use super::election::Election;
use super::settings::TOKENS;
use super::shares::{Assignment, AssignmentAck, Lead, ShareState};
use crate::election::timestamp::Timestamp;
use crate::id::Id;

impl<I: Id> Election<I> {
    /// The shares of this replica: each with its fencing token, the end of its lease, and whether its work must finish now.
    pub fn shares(&self) -> impl Iterator<Item = (u32, u64, Instant, bool)> {
        let owned = self.part.iter().flat_map(ShareState::owned);
        owned.map(|(number, token, end, is_ending)| {
            (number, token, end.instant(self.origin), is_ending)
        })
    }

    /// Why this replica gets no shares, although there is a leader.
    #[must_use]
    pub fn explain_no_shares(&self) -> Option<String> {
        if self.is_stuck() {
            return Some(
                "this replica gets no shares until the register confirms the leader".into(),
            );
        }
        let (own, theirs) = self.part.as_ref()?.divisions(self.leader()?);
        let theirs = match theirs {
            Some(theirs) if theirs == own => return None,
            Some(theirs) => format!("divides the work into {theirs} shares"),
            None => "does not divide the work".to_owned(),
        };
        Some(format!(
            "the leader {theirs}, and this replica into {own}: it gets none until a replica like it leads"
        ))
    }

    /// For the leader, if the work is divided: how many shares nobody owns, as far as it knows.
    #[must_use]
    pub fn free_shares(&self) -> Option<usize> {
        self.part.as_ref()?.free()
    }

    /// For the leader: the shares that have an owner again since the last call. Each with the time since its last owner was known to own
    /// it, and whether another replica owns it now.
    pub fn take_share_gaps(&mut self) -> Vec<(Duration, bool)> {
        self.part
            .as_mut()
            .map(ShareState::take_gaps)
            .unwrap_or_default()
    }

    /// Divides the work, before this replica has begun.
    #[cfg(all(feature = "tcp", feature = "file"))]
    pub(crate) fn set_shares(&mut self, count: u32) {
        self.settings.shares = count;
        self.part = Some(ShareState::new(
            count,
            Timestamp::new(self.origin, self.origin),
        ));
    }

    pub(super) fn receive_order(&mut self, now: Timestamp, from: &I, order: &Assignment) {
        let follows = self.follows(from);
        let Some(part) = self.part.as_mut().filter(|_| follows) else {
            return;
        };
        let ends_at = self
            .trust
            .claimed_at
            .map(|at| at + self.settings.lifetime());
        if self.trust.claim.is_some() && (part.would_gain(order) || ends_at <= Some(now)) {
            // The leader repeats the order until it has an answer.
            if !std::mem::replace(&mut self.trust.has_offer, true) {
                self.trust.verify_by(now);
            }
            return;
        }
        part.obey(now, &self.settings, from, order);
    }

    pub(super) fn receive_report(&mut self, now: Timestamp, from: &I, report: &AssignmentAck) {
        if let Some(part) = &mut self.part {
            part.receive_report(now, from, report);
        }
    }

    /// Whether this replica cannot take the shares that it was offered, because the register has failed or has lost its value.
    fn is_stuck(&self) -> bool {
        self.trust.has_offer && (self.failed.is_some() || self.trust.verifies_at.is_none())
    }

    /// Gives orders about the shares, or answers them.
    pub(super) fn divide(&mut self, now: Timestamp) {
        let Some(mut part) = self.part.take() else {
            return;
        };
        if self.trust.claim.is_none() {
            part.forget_false_orders(now, &self.settings, self.newest.0..=self.newest.0 + TOKENS);
        }
        let is_able =
            self.is_fit && self.settings.can_lead && self.stop_until.is_none() && !self.is_stuck();
        let lead = self.lease.filter(|end| *end > now).map(|_| Lead {
            token: self.token(),
            followers: self.peers.keys().cloned().collect(),
        });
        for (to, message) in part.step(now, &self.settings, &self.me, is_able, lead) {
            self.send(to, message);
        }
        self.is_sharing = !part.is_done(now);
        self.part = Some(part);
    }

    /// Whether a leader may leave, as far as the shares go.
    pub(super) fn has_settled_shares(&self) -> bool {
        self.part.as_ref().is_none_or(ShareState::is_settled)
    }
}
