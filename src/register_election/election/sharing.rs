//! Connects the [shares](crate::register_election::shares) with the election: whose assignments count, and who may send them.

use std::time::{Duration, Instant};

use super::Election;
use crate::election::timestamp::Timestamp;
use crate::register_election::handover::Phase;
use crate::register_election::settings::TOKENS_PER_RECORD;
use crate::register_election::shares::{Assignment, Lead, ShareState};
use crate::types::id::Id;

impl<I: Id> Election<I> {
    /// The shares of this replica: each with its fencing token, the end of its lease, and whether its work must finish now.
    pub fn shares(&self) -> impl Iterator<Item = (u32, u64, Instant, bool)> {
        let owned = self.shares.iter().flat_map(ShareState::owned);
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
        let (own, theirs) = self.shares.as_ref()?.divisions(self.leader()?);
        let theirs = match theirs {
            Some(theirs) if theirs == own => return None,
            Some(theirs) => format!("divides the work into {theirs} shares"),
            None => "does not divide the work".to_owned(),
        };
        Some(format!(
            "the leader {theirs}, and this replica into {own}, so this replica gets no shares until a replica with the same number leads"
        ))
    }

    /// For the leader, if the work is divided: how many shares nobody owns, as far as it knows.
    #[must_use]
    pub fn free_shares(&self) -> Option<usize> {
        self.shares.as_ref()?.free()
    }

    /// For the leader: the shares that have regained an owner since the last call. Each item says how long the share had no known owner,
    /// and whether it has moved to another replica.
    pub fn take_share_gaps(&mut self) -> Vec<(Duration, bool)> {
        self.shares
            .as_mut()
            .map(ShareState::take_gaps)
            .unwrap_or_default()
    }

    pub(super) fn set_fit(&mut self, now: Timestamp, is_fit: bool) {
        self.fitness.is_fit = is_fit;
        self.share_fitness
            .report(now, is_fit, self.has_shares_to_settle());
    }

    pub(super) fn on_assignment(&mut self, now: Timestamp, from: &I, assignment: &Assignment) {
        let Some(shares) = &mut self.shares else {
            return;
        };
        // An unconfirmed leader may extend the lease of shares that this replica owns, so that they survive a failover. If it could also
        // add shares, or extend them forever, a forged claim would make two owners (case 11).
        let is_too_old = self.claims.is_older_than(now, self.settings.lifetime());
        if self.claims.claimed().is_none() || !is_too_old && !shares.would_gain(assignment) {
            return shares.apply(now, &self.settings, from, assignment);
        }
        self.claims.defer_assignment(now);
        if !is_too_old {
            shares.renew(now, &self.settings, from, assignment);
        } else if !shares.would_gain(assignment) {
            // The leader may be taking back a share that this replica could not accept. Without an ack, it would wait the whole `hold`.
            shares.apply(now, &self.settings, from, &assignment.without_hold());
        }
    }

    /// Whether this replica cannot take the shares that it was assigned, because the register has failed or has lost its value.
    fn is_stuck(&self) -> bool {
        self.claims.has_deferred_assignment()
            && (self.register.is_failing() || self.claims.read_due_at().is_none())
    }

    /// Whether this replica owns shares, or the leader has yet to learn that it has released them.
    pub(super) fn has_shares_to_settle(&self) -> bool {
        self.shares.as_ref().is_some_and(ShareState::is_needed)
    }

    /// Sends assignments as the leader, or acknowledges them as a follower.
    pub(super) fn advance_shares(&mut self, now: Timestamp) {
        let Some(mut shares) = self.shares.take() else {
            return;
        };
        if self.claims.claimed().is_none() {
            let token = self.register.newest_token();
            shares.forget_false_assignments(now, &self.settings, token..=token + TOKENS_PER_RECORD);
        }
        if !self.leads() && self.follower.is_leader_silent() {
            shares.await_leader();
        }
        let is_able =
            self.share_fitness.may_own_shares() && self.is_available() && !self.is_stuck();
        let is_blocked = self.handover.needs_write_since().is_some() && self.register.is_failing();
        let stays = is_blocked || self.handover.phase() == Phase::Serving;
        // Without a lease, a leader may already have been replaced, so it must not extend the leases of shares (case 17).
        let lead = self
            .leader
            .lease()
            .filter(|end| *end > now)
            .map(|end| Lead {
                token: self.token(),
                record_token: self.register.newest_token(),
                lease_end: stays.then_some(end),
                is_overloaded: self.adaptive_lease.outlasts_shares(),
                followers: self.peers.iter().map(|(id, _)| id.clone()).collect(),
            });
        for (to, message) in shares.step(now, &self.settings, &self.me, is_able, lead) {
            self.send(to, message);
        }
        self.shares = Some(shares);
    }
}
