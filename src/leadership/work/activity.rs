//! [`Activity`]: whether a run has made progress, as far as the use of its `Term`s shows.

use std::sync::atomic::{AtomicU8, Ordering};

/// A call that work makes once per step, so that its second occurrence proves a finished step.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    IsEnding = 1,
    SetRoundTimeout = 2,
}

const PROGRESS: u8 = 4;

/// The [`Step`]s that were seen, and [`PROGRESS`].
#[derive(Debug, Default)]
pub(super) struct Activity(AtomicU8);

impl Activity {
    pub(super) fn has_progress(&self) -> bool {
        self.0.load(Ordering::Relaxed) & PROGRESS != 0
    }

    pub(super) fn on_progress(&self) {
        if !self.has_progress() {
            self.0.fetch_or(PROGRESS, Ordering::Relaxed);
        }
    }

    pub(super) fn on_step(&self, step: Step) {
        let bit = step as u8;
        if !self.has_progress() && self.0.fetch_or(bit, Ordering::Relaxed) & bit != 0 {
            self.on_progress();
        }
    }
}
