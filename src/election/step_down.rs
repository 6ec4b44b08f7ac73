//! Tells the operator why a leader has stepped down.

use std::fmt;
use std::time::Duration;

use super::Election;
use super::timestamp::Timestamp;
use crate::diagnostics::no_leader::NoLeader;
use crate::types::id::Id;

/// The leadership that a node had before it took a message.
pub(super) struct Led<I> {
    term: u64,
    transferring_to: Option<I>,
    pause: Option<Duration>,
}

impl<I: Id> Election<I> {
    /// `None`: this node does not lead.
    pub(super) fn led(&self) -> Option<Led<I>> {
        self.leads().then(|| Led {
            term: self.term(),
            transferring_to: self.state.transferring_to().cloned(),
            pause: self.pause(),
        })
    }

    /// A message from this node may have ended the leadership.
    pub(super) fn trace_deposed(&mut self, now: Timestamp, led: Led<I>, from: &I) {
        if self.leads() {
            return;
        }
        let term = led.term;
        if let Some(to) = led.transferring_to {
            self.trace_step_down(now, term, true, format_args!("handed over to {to:?}"));
        } else if self.settings.can_stand_in {
            self.trace_step_down(now, term, true, format_args!("{from:?} has a newer term"));
        } else if !self.membership().contains(&self.settings.me) {
            self.trace_step_down(now, term, false, format_args!("removed from the cluster"));
        } else {
            self.trace_loss(
                now,
                term,
                led.pause,
                format_args!("{from:?} has a newer term"),
            );
        }
    }

    /// Logs an involuntary loss of leadership. If the owner has waited for its store or was stalled, the line says so, because
    /// neither the other nodes nor the network are at fault.
    pub(super) fn trace_loss(
        &mut self,
        now: Timestamp,
        term: u64,
        pause: Option<Duration>,
        reason: fmt::Arguments<'_>,
    ) {
        if let Some(waited) = self.store_wait(Some(now))
            && waited >= self.lease_span().max(pause.unwrap_or_default()) / 2
        {
            let reason = NoLeader::StoreIsSlow(waited);
            return self.trace_step_down(now, term, false, format_args!("{reason}"));
        }
        match pause {
            Some(pause) => {
                let reason = format_args!("this node stalled for {pause:?}");
                self.trace_step_down(now, term, false, reason);
            }
            None => self.trace_step_down(now, term, false, reason),
        }
    }

    /// Traces one line per leadership. With many groups, thousands can end at once, so each has only a `DEBUG` line. So
    /// does a leadership that ends too soon after many others.
    pub(super) fn trace_step_down(
        &mut self,
        now: Timestamp,
        term: u64,
        is_planned: bool,
        reason: fmt::Arguments<'_>,
    ) {
        let has_groups = self.settings.has_groups;
        if is_planned && !has_groups {
            tracing::info!(node = ?self.settings.me, term, "stepped down: {reason}");
        } else if !has_groups && let Some(omitted) = self.allow_warning(now) {
            let omitted = (omitted > 0).then_some(omitted);
            tracing::warn!(node = ?self.settings.me, term, omitted, "stepped down: {reason}");
        } else {
            tracing::debug!(node = ?self.settings.me, term, "stepped down: {reason}");
        }
    }
}
