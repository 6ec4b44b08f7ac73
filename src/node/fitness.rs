//! [`Fitness`]: a Raft node is fit to lead only if both its owner and its own checks say so.

use std::mem;

use crate::types::message::Command;

/// The election has a single flag for fitness. If both sides wrote to it, a job that recovers would
/// undo a failed health check, and a passing health check would bring back a failing job.
#[derive(Debug)]
pub(crate) struct Fitness {
    /// The owner's last [`Command::SetFit`].
    is_owner_fit: bool,
    /// Whether the node's jobs, and its state machine if it has one, can do their work.
    can_work: bool,
}

impl Default for Fitness {
    fn default() -> Self {
        Self {
            is_owner_fit: true,
            can_work: true,
        }
    }
}

impl Fitness {
    /// Returns the command that the election gets for this command of the owner.
    pub(crate) fn filter<I>(&mut self, command: Command<I>) -> Command<I> {
        let Command::SetFit(is_fit) = command else {
            return command;
        };
        self.is_owner_fit = is_fit;
        self.command()
    }

    /// Records the node's own checks. Returns a command for the election if their result is new.
    #[inline]
    pub(crate) fn update<I>(&mut self, can_work: bool) -> Option<Command<I>> {
        (mem::replace(&mut self.can_work, can_work) != can_work).then(|| self.command())
    }

    fn command<I>(&self) -> Command<I> {
        Command::SetFit(self.is_owner_fit && self.can_work)
    }
}
