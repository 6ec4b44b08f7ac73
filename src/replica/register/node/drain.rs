//! [`Drain`]: in a planned handover, the scheduled runs finish first, while the leader's other jobs and requests go on.

use std::task::Context;
use std::time::Instant;

use tokio::task::coop::unconstrained;

use super::RegisterNode;
use crate::runtime::clock::now;

/// The progress of the handover under one token.
#[derive(Clone, Copy, Debug)]
pub(super) struct Drain {
    token: u64,
    /// When the other jobs are told to finish, even if a scheduled run is still in progress.
    tell_by: Instant,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    New,
    /// The other jobs wait for a scheduled run. They get their whole drain timeout afterwards.
    Waiting,
    Told,
}

impl RegisterNode {
    /// Blocks new scheduled runs for as long as the election asks for that. The node is woken when the last run has ended.
    pub(super) fn hold_runs(&mut self, cx: &mut Context<'_>) {
        if !self.election.holds_runs() {
            self.run_blocker = None;
            return;
        }
        let blocker = self.run_blocker.get_or_insert_with(|| {
            let leadership = self.leadership.clone();
            Box::pin(unconstrained(async move {
                let _blocked = leadership.scheduled_runs().block().await;
                std::future::pending().await
            }))
        });
        let _ = blocker.as_mut().poll(cx);
    }

    /// Returns whether all jobs and requests should finish now.
    pub(super) fn advance_drain(&mut self) -> bool {
        if !self.election.is_draining() {
            self.drain = None;
            return false;
        }
        let (time, token, limit) = (now(), self.election.token(), self.settings.drain_timeout);
        self.drain.take_if(|it| it.token != token);
        let drain = self.drain.get_or_insert_with(|| {
            // This comes before the check below, so that a run either counts there or sees that it must not begin.
            self.port.end_schedules(token);
            Drain {
                token,
                tell_by: time + limit / 4 * 3,
                phase: Phase::New,
            }
        });
        let has_run = self.leadership.scheduled_runs().oldest().is_some();
        // During an outage of the register, the lease may end before the run does.
        let can_wait = time < drain.tell_by && self.election.outage_deadline().is_none();
        if drain.phase != Phase::Told && has_run && can_wait {
            drain.phase = Phase::Waiting;
            return false;
        }
        if std::mem::replace(&mut drain.phase, Phase::Told) == Phase::Waiting {
            self.election.extend_drain(time + limit);
        }
        true
    }
}
