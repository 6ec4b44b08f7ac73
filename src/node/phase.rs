//! [`Phase`]: whether the stream of a node has been polled yet, and whether it has ended.
//!
//! A program may spend any time between creating its node and polling it. The node hears no leader meanwhile, so that time must not
//! count as the silence that allows `force_nodes`. Until the first poll, each method here therefore restarts that silence through
//! `start_listening`.

use std::time::Instant;

use crate::runtime::clock::now;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Unpolled,
    Running,
    /// The stream has returned `None`.
    Ended,
}

impl Phase {
    /// Records a poll, and returns `false` if the stream has ended.
    #[inline]
    pub(crate) fn on_poll(&mut self, start_listening: impl FnOnce(Instant)) -> bool {
        if *self != Self::Running {
            if *self == Self::Ended {
                return false;
            }
            *self = Self::Running;
            start_listening(now());
        }
        true
    }

    /// Call it before a command reaches the election.
    pub(crate) fn before_command(self, start_listening: impl FnOnce(Instant)) {
        if self == Self::Unpolled {
            start_listening(now());
        }
    }
}
