//! A replica of another deployment, whose register is a copy of the real one. It knows the leader's address and secrets.

use std::sync::Arc;
use std::time::Instant;

use super::Process;
use crate::register_election::{
    Action, Election, Input, Message, Outcome, Output, Settings, VersionedRecord,
};
use crate::types::id::Id;

/// The numbers of these processes begin here. Those of the real replicas are lower.
pub(in crate::sim) const FIRST_NUMBER: u32 = 3 << 30;

#[derive(Debug)]
pub(in crate::sim) struct Staging<I> {
    pub(super) number: u32,
    pub(in crate::sim) election: Election<Process<I>>,
    copy: Arc<VersionedRecord<Process<I>>>,
    /// It has written its own register, so it has left the real replicas alone for good.
    pub(super) has_left: bool,
}

impl<I: Id> Staging<I> {
    /// Starts it on the machine of `host`.
    pub(super) fn new(
        host: &Process<I>,
        settings: Settings,
        copy: Arc<VersionedRecord<Process<I>>>,
        now: Instant,
    ) -> Self {
        let number = FIRST_NUMBER | host.1;
        let mut election = Election::new((host.0.clone(), number), settings, now);
        // The real leader would prefer it to all others.
        election.handle(now, Input::SetPriority(u64::MAX));
        Self {
            number,
            election,
            copy,
            has_left: false,
        }
    }

    /// The next message. Its register answers at once.
    pub(super) fn poll_message(
        &mut self,
        now: Instant,
    ) -> Option<(Process<I>, Message<Process<I>>)> {
        while !self.has_left {
            match self.election.poll_output()? {
                Output::Send(to, message) => return Some((to, message)),
                Output::Operate(number, Action::Read) => {
                    let found = Outcome::Read(Some(Arc::clone(&self.copy)));
                    self.election.handle(now, Input::Done(number, found));
                }
                Output::Operate(_, Action::Swap(..)) => self.has_left = true,
            }
        }
        None
    }
}
