//! [`Restarts`]: reports a `--keep` program that does no work, although it never fails.

use std::time::Duration;

use crate::diagnostics::notices::Notices;
use crate::runtime::clock::now;

/// A program that exits within this time has exited at once.
const BRIEF: Duration = Duration::from_secs(1);

/// After this many such exits in a row, a warning is due.
const MAX_BRIEF_RUNS: u32 = 3;

/// Watches the runs of a program that is restarted whenever it exits.
#[derive(Debug, Default)]
pub struct Restarts {
    brief_runs: u32,
    notices: Notices,
}

impl Restarts {
    /// The program has exited with this code after this time.
    pub fn on_exit(&mut self, code: u8, duration: Duration) {
        // Any other code is logged as a failure of the job.
        self.brief_runs = match code == 0 && duration < BRIEF {
            true => self.brief_runs.saturating_add(1),
            false => 0,
        };
        if self.brief_runs >= MAX_BRIEF_RUNS {
            let topic = "the program keeps exiting with 0 right after its start";
            let remedy = "--keep restarts it every second, so make it stay in the foreground, or use --cron for periodic work";
            self.notices.warn_of(topic, &remedy, now());
        }
    }
}
