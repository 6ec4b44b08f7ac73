//! Logs who leads, who votes, and why there is no leader.

use std::time::Instant;

use super::TinyRaft;
use crate::diagnostics::no_leader::NoLeader;
use crate::types::id::Id;

impl<I: Id> TinyRaft<I> {
    /// Logs the state, which the owner has saved by now. Returns when the next line is due.
    #[cold]
    pub(super) fn log_status(&mut self) -> Option<Instant> {
        self.is_log_due = false;
        (self.election).warn_of_dropout(self.promise_setting.as_deref());
        let (log, election) = (self.status_log.as_mut()?, &self.election);
        let (state, me) = (election.state(), election.node_id());
        log.update_voters(state, me, election.is_membership_shared());
        let joining = || state.voters().is_empty().then_some(NoLeader::NotAMember);
        let next_line = log.update(state, me, || election.explain_failure().or_else(joining));
        self.is_log_due = !log.is_done(state);
        next_line
    }
}

#[cfg(all(feature = "tcp", feature = "file", feature = "register-election"))]
impl<I: Id> TinyRaft<I> {
    /// For an owner that reports on this node in its log and its metrics.
    pub(crate) fn election(&self) -> &crate::election::Election<I> {
        &self.election
    }

    /// For an owner that knows more about why there is no leader, and keeps the status log itself.
    pub(crate) fn leave_status_to_owner(&mut self) {
        self.status_log = None;
    }

    /// Makes the log advise this setting of a replica instead of those of a [`Config`](crate::Config).
    pub(crate) fn name_promise_setting(&mut self, name: String) {
        self.promise_setting = Some(name.into());
    }
}
