//! Collects the traces of a test's thread.

use std::io::{self, Write};
use std::sync::{Arc, LazyLock, Mutex};

use tokio::sync::Notify;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::{DefaultGuard, set_default, set_global_default};
use tracing::{Dispatch, Level, Subscriber};
use tracing_subscriber::fmt::MakeWriter;

/// A second subscriber, which wants nothing. With a single subscriber, `tracing` asks only the first thread that reaches an
/// event whether anybody wants it. If that thread runs another test, the listener never gets this event.
static SECOND: LazyLock<Dispatch> = LazyLock::new(|| {
    let nothing = tracing_subscriber::fmt().with_max_level(LevelFilter::OFF);
    Dispatch::new(nothing.finish())
});

/// The traces of this thread.
#[derive(Clone, Default)]
pub struct Log(Arc<Mutex<Vec<u8>>>, Arc<Notify>);

impl Log {
    /// Waits until a line has been logged after the previous call. Only one task may wait.
    pub async fn written(&self) {
        self.1.notified().await;
    }

    pub fn lines(&self) -> Vec<String> {
        let bytes = self.0.lock().unwrap().clone();
        let text = String::from_utf8(bytes).unwrap();
        text.lines().map(str::to_owned).collect()
    }

    /// Removes the lines that have been collected, and returns them.
    pub fn take(&self) -> Vec<String> {
        let lines = self.lines();
        self.0.lock().unwrap().clear();
        lines
    }

    pub fn count(&self, text: &str) -> usize {
        let lines = self.lines();
        lines.iter().filter(|line| line.contains(text)).count()
    }
}

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.1.notify_one();
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl MakeWriter<'_> for Log {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        self.clone()
    }
}

/// Collects the traces of this thread at this level or above, until the guard is dropped.
pub fn listen(level: Level) -> (Log, DefaultGuard) {
    LazyLock::force(&SECOND);
    let log = Log::default();
    let guard = set_default(subscriber(level, &log));
    (log, guard)
}

/// Collects the traces of all threads. Only for a test that has [its own process](crate::program::in_own_process).
pub fn listen_everywhere(level: Level) -> Log {
    let log = Log::default();
    set_global_default(subscriber(level, &log)).expect("the test has its own process");
    log
}

fn subscriber(level: Level, log: &Log) -> impl Subscriber + Send + Sync + use<> {
    tracing_subscriber::fmt()
        .with_max_level(level)
        .with_ansi(false)
        .with_writer(log.clone())
        .finish()
}
