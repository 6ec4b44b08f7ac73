//! Detects stalls of this node. A quiescent group has no timer that could fire late, so the links detect stalls on
//! behalf of all groups.

use std::time::{Duration, Instant};

use super::Elections;
use super::link::End;
use crate::diagnostics::rate_limit::CALM_PERIOD;
use crate::election::CALM_LEASES;
use crate::types::id::Id;

impl<K: Id, I: Id> Elections<K, I> {
    /// A timer of a link is due. If it is very late, all groups want a longer lease.
    pub(super) fn note_pause(&mut self, link: u32, end: End, now: Instant) {
        let (Some(link), common) = (self.links.get(link), &self.common) else {
            return;
        };
        let last = match (end, link.listener.heard_at) {
            (End::Speaker, _) => link.speaker.last_sent(),
            // This timer is due one lease after the last heartbeat. If it fires on time, the other node is unresponsive
            // and this node has not stalled.
            (End::Listener, Some(at)) if now > at + common.lease_duration * 5 / 4 => at,
            (End::Listener, _) => return,
        };
        let pause = now.saturating_duration_since(last + common.heartbeat_interval);
        let is_fixed = common.max_lease_duration == common.lease_duration;
        if is_fixed || pause < common.lease_span / 2 || pause > common.max_lease_duration {
            return;
        }
        // Notifying many groups takes time, which must not be mistaken for another stall over and over.
        let is_known = |(at, told): (Instant, Duration)| {
            pause < told * 2 && now < at + common.lease_duration * (CALM_LEASES / 4)
        };
        if self.last_pause.is_some_and(is_known) {
            return;
        }
        self.last_pause = Some((now, pause));
        let groups: Vec<u32> = self.groups.iter().map(|(index, _)| index).collect();
        for index in groups {
            self.call(index, now, |election| election.mark_pause(now, pause));
        }
    }

    /// A group may have changed its lease. Its links must notice when that runs out, and the log names each cause once per
    /// [`CALM_PERIOD`].
    pub(super) fn follow_pace(&mut self, index: u32, now: Instant) {
        let Some(group) = self.groups.get_mut(index) else {
            return;
        };
        for attachment in group.attachments.iter().filter(|_| group.election.leads()) {
            if let Some(link) = self.links.get_mut(attachment.link)
                && !link.speaker.extra.is_zero()
            {
                let extra = group.election.extra_span(&link.node);
                link.speaker.extra = link.speaker.extra.min(extra);
            }
        }
        if let Some(cause) = group.election.take_cause()
            && (self.cause).is_none_or(|(named, at)| cause > named || now >= at + CALM_PERIOD)
        {
            self.cause = Some((cause, now));
            cause.trace(&self.common.me);
        }
    }
}
