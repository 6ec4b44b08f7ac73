//! Credentials in files that are replaced while the process runs: tokens, passwords, certificates and CAs.
//!
//! Such a file can be missing or incomplete during a rotation, and a process without free file descriptors cannot open it at all.
//! Neither makes the previous credentials invalid.
#![expect(clippy::disallowed_types, reason = "connections share credentials")]

use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::diagnostics::rate_limit::FaultLog;
use crate::runtime::clock::now;

/// The last value that could be loaded.
pub(crate) struct LastGood<T> {
    /// The beginning of the warning, which says what stays in use.
    warning: &'static str,
    state: Mutex<State<T>>,
}

struct State<T> {
    value: T,
    failures: FaultLog,
}

impl<T: Clone> LastGood<T> {
    pub(crate) fn new(value: T, warning: &'static str) -> Self {
        let state = Mutex::new(State {
            value,
            failures: FaultLog::default(),
        });
        Self { warning, state }
    }

    pub(crate) fn get(&self) -> T {
        self.state().value.clone()
    }

    /// Loads the value again, and returns the newest good one. `load` gets the previous value, so that it can reuse it if the files
    /// are unchanged. Errors are logged, with a rate limit.
    pub(crate) fn reload(&self, load: impl FnOnce(T) -> Result<T, String>) -> T {
        let loaded = load(self.get());
        let mut state = self.state();
        match loaded {
            Ok(value) => {
                state.value = value;
                state.failures.end();
            }
            Err(error) if state.failures.caused_by(&error).record(now()) => {
                tracing::warn!("{}: {error}", self.warning);
            }
            Err(_) => {}
        }
        state.value.clone()
    }

    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads a file that must not be blank. The error names the file and the system's reason.
#[cfg_attr(
    not(any(feature = "tls", feature = "kubernetes", feature = "object-store")),
    expect(dead_code)
)]
#[expect(clippy::disallowed_methods, reason = "a small credentials file")]
pub(crate) fn read(path: &Path) -> Result<Vec<u8>, String> {
    match std::fs::read(path) {
        Ok(bytes) if bytes.trim_ascii().is_empty() => Err(format!("{} is empty", path.display())),
        read => read.map_err(|error| format!("cannot read {}: {error}", path.display())),
    }
}
