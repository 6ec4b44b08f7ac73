//! [`Progress`]: how far a change of the voters has got.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};

use crate::types::id::Id;
use crate::types::state::NodeState;

/// What a node knows about the voters of the shown state. A `NodeState` does not say whether other nodes have them too.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Stage {
    /// This kind of node does not report on its voters.
    Untracked = 0,
    /// The node has accepted a request, and has not shown a saved state with it.
    Requested = 1,
    /// The voters may be outdated, or may still be lost with one disk.
    Unconfirmed = 2,
    Confirmed = 3,
    Removed = 4,
    /// This stage is final.
    Stopped = 5,
}

/// The request goes to the leader, whose answer shows that this node is up to date.
const FORWARDED: u64 = u64::MAX;

/// A [`Stage`] that the node reads in every heartbeat round, without a lock.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    stage: AtomicU8,
    /// A new stage wakes the views only if one of them waits for it, because `changed` would return the same state again.
    is_watched: AtomicBool,
    /// A view waits for the last stage only.
    is_stop_watched: AtomicBool,
    /// The last heartbeat that the node had received when it accepted its last request, or [`FORWARDED`].
    heartbeat_at_request: AtomicU64,
}

impl Progress {
    #[inline]
    pub(crate) fn get(&self) -> Stage {
        match self.stage.load(SeqCst) {
            0 => Stage::Untracked,
            1 => Stage::Requested,
            2 => Stage::Unconfirmed,
            3 => Stage::Confirmed,
            4 => Stage::Removed,
            _ => Stage::Stopped,
        }
    }

    fn set(&self, stage: Stage) {
        if self.get() != Stage::Stopped {
            self.stage.store(stage as u8, SeqCst);
        }
    }

    /// The node has accepted a request after this heartbeat. `None`: it forwards the request.
    pub(crate) fn on_request(&self, heartbeat: Option<u64>) {
        (self.heartbeat_at_request).store(heartbeat.unwrap_or(FORWARDED), SeqCst);
        self.set(Stage::Requested);
    }

    pub(crate) fn heartbeat_at_request(&self) -> Option<u64> {
        Some(self.heartbeat_at_request.load(SeqCst)).filter(|it| *it != FORWARDED)
    }

    /// Sets the stage, and returns whether a view waits for it.
    pub(crate) fn announce(&self, stage: Stage) -> bool {
        self.set(stage);
        self.is_watched.swap(false, SeqCst)
            || stage == Stage::Stopped && self.is_stop_watched.swap(false, SeqCst)
    }

    /// Returns the stage, and makes the next one wake the views.
    pub(crate) fn watch(&self) -> Stage {
        self.is_watched.store(true, SeqCst);
        self.get()
    }

    /// Returns whether the node has stopped, and makes its stop wake the views.
    pub(crate) fn watch_stop(&self) -> bool {
        self.is_stop_watched.store(true, SeqCst);
        self.get() == Stage::Stopped
    }

    /// Forgets what was known about the last state. A state that was being saved when a request came must not hide that request.
    pub(crate) fn before_show<I: Id>(&self, state: &mut NodeState<I>, present: &NodeState<I>) {
        match self.get() {
            Stage::Untracked => {}
            Stage::Requested if state.target() != present.target() => {
                state.set_target(present.target());
            }
            _ => self.set(Stage::Unconfirmed),
        }
    }
}
