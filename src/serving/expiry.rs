//! [`Expiry`]: tells the job of a state when its lease is about to run out, and when it has been renewed after all.
//!
//! Absent here: any effect on the lease. It ends when it would have ended without a state.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use crate::leadership::reports::{Cause, Shared};
use crate::leadership::{Leadership, Token};
use crate::runtime::clock::now;

/// How long before the end of a leader's lease its state is saved.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExpiryNotice {
    /// If the standbys do not answer.
    pub(crate) silence: Duration,
    /// If the register is down.
    pub(crate) outage: Duration,
}

/// How long before the end of a lease a state is saved if no renewal arrives, in milliseconds.
///
/// It follows the time that each renewal leaves. On a very slow network, each renewal would otherwise arrive within the notice, and no
/// request would ever be served.
#[derive(Debug, Default)]
struct SilenceNotice(AtomicU64);

impl SilenceNotice {
    /// One late renewal says little about the next, so it shortens the notice only by this much.
    const MAX_DECREASE: u64 = 10;

    /// `room` is the longest notice that the last renewal allows.
    fn approach(&self, longest: Duration, room: Duration) {
        let millis = |it: Duration| u64::try_from(it.as_millis()).unwrap_or(u64::MAX);
        // The first lease can be short, because a slow takeover has used up most of it. That must not set the notice either.
        let before = match self.0.load(Ordering::Relaxed) {
            0 => millis(longest),
            before => before,
        };
        let floor = before.saturating_sub(Self::MAX_DECREASE).max(1);
        (self.0).store(millis(longest.min(room)).max(floor), Ordering::Relaxed);
    }

    fn get(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::Relaxed))
    }
}

/// The notices of one replica.
#[derive(Debug, Default)]
pub(crate) struct Notices {
    /// Only a node with a register sets it.
    pub(crate) longest: OnceLock<ExpiryNotice>,
    leader: SilenceNotice,
    share: SilenceNotice,
}

impl Notices {
    /// The lease of the shares was renewed, and has this much time left.
    pub(crate) fn on_share_renewal(&self, left: Duration) {
        // This is about 1 s after the last renewal, which leaves a new leader the time to renew the lease after a failover.
        const LONGEST: Duration = Duration::from_millis(800);
        self.share.approach(LONGEST, left / 2);
    }

    /// The lease of a leader with a register was renewed, and has this much time left.
    pub(crate) fn on_leader_renewal(&self, left: Duration) {
        // The next renewal is due within a heartbeat interval, which is at most two thirds of this.
        const MARGIN: Duration = Duration::from_millis(150);
        if let Some(longest) = self.longest.get().map(|it| it.silence) {
            let room = left.saturating_sub(MARGIN).max(left / 2);
            self.leader.approach(longest, room);
        }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Expiry<'a> {
    shared: &'a Shared,
    token: Token,
    is_for_jobs: bool,
}

impl<'a> Expiry<'a> {
    pub(super) fn new(view: &'a Leadership, token: Token) -> Self {
        Self {
            shared: &view.shared,
            token,
            is_for_jobs: false,
        }
    }

    /// Jobs are held later than requests, so that one that heeds [`Term::expiring`](crate::Term::expiring) can finish its round.
    pub(super) const fn for_jobs(mut self) -> Self {
        self.is_for_jobs = true;
        self
    }

    fn notice(&self) -> ExpiryNotice {
        let notices = &self.shared.owner().jobs.serving().notices;
        let (silence, outage) = match (self.shared.kind.share(), notices.longest.get()) {
            (Some(_), _) => (notices.share.get(), Duration::ZERO),
            (None, Some(it)) if self.is_for_jobs => (notices.leader.get(), it.outage / 4),
            (None, Some(it)) => (notices.leader.get(), it.outage),
            // With the longest heartbeat interval that a `Config` allows, a third of the lease is left at each renewal.
            (None, None) => (self.shared.lease.span() / 4, Duration::ZERO),
        };
        ExpiryNotice { silence, outage }
    }

    /// The time until the lease ends, if it is about to.
    pub(super) fn time_left(&self) -> Option<Duration> {
        self.forecast().ok()
    }

    /// Returns the time that is left if the lease is about to end, and otherwise the time until that can be the case.
    fn forecast(&self) -> Result<Duration, Duration> {
        let time = now();
        let Some((_, end)) = self.shared.held_at(time).filter(|it| it.0 == self.token) else {
            return Ok(Duration::ZERO);
        };
        let notice = self.notice();
        let outage = *self.shared.owner().jobs.outage_deadline.borrow();
        // A share's lease also ends with its drain timeout, for which the handover has its own early save.
        let silence = Some(end).filter(|end| {
            !matches!(
                self.shared.drain.cause(self.token, *end),
                Cause::DrainTimeout(_)
            )
        });
        let outage = outage.filter(|_| !notice.outage.is_zero());
        // A leader's own shares fall back to an ordinary lease if its leadership ends early, so a distant end is no reason to wait long.
        let mut wait = match self.shared.kind.share() {
            Some(_) => self.shared.lease.span() / 2,
            None => Duration::MAX,
        };
        for (end, notice) in [(silence, notice.silence), (outage, notice.outage)] {
            let left = end.map_or(Duration::MAX, |it: Instant| {
                it.saturating_duration_since(time)
            });
            if left <= notice {
                return Ok(left);
            }
            wait = wait.min(left - notice);
        }
        Err(wait)
    }

    /// Waits until the lease is about to end, and returns the time that is left.
    pub(super) async fn near(&self) -> Duration {
        let mut outages = self.shared.owner().jobs.outage_deadline.subscribe();
        loop {
            match self.forecast() {
                Ok(left) => return left,
                Err(wait) => {
                    let _ = timeout(wait, outages.changed()).await;
                }
            }
        }
    }

    /// Waits until the lease is not about to end. The caller must stop waiting when the lease is over.
    pub(super) async fn averted(&self) {
        // A renewal wakes nobody, because it happens with every heartbeat.
        while self.time_left().is_some() {
            sleep(self.step()).await;
        }
    }

    /// Waits until a save must not be put off any longer, because a third of the time before the end of the lease has passed.
    pub(super) async fn urgent(&self) {
        loop {
            let left = self.near().await;
            sleep(self.step().max(left / 3)).await;
            if self.time_left().is_some() {
                return;
            }
        }
    }

    /// The interval between two checks while the lease is about to end.
    pub(super) fn step(&self) -> Duration {
        (self.notice().silence / 8).clamp(Duration::from_millis(1), Duration::from_millis(100))
    }
}
