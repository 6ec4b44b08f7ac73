//! The log, on standard error.

use std::io::{self, Write};

use tracing_appender::non_blocking::{NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;

/// Logs the events that `RUST_LOG` selects, or else those of this level. Dropping the result flushes the log.
pub(crate) fn init(default_level: &str) -> WorkerGuard {
    let wanted = std::env::var("RUST_LOG").ok();
    let filter = wanted.filter(|it| !it.trim().is_empty()).and_then(|it| {
        let warn = |error: &_| drop(writeln!(io::stderr(), "ignoring RUST_LOG={it:?}: {error}"));
        it.parse::<Targets>().inspect_err(warn).ok()
    });
    let filter = filter.unwrap_or_else(|| default_level.parse().unwrap_or_default());
    // `RUST_LOG=myapp=debug` is meant for the program, and must not hide that the program fails.
    let level = filter.default_level().unwrap_or(LevelFilter::WARN);
    let filter = filter.with_default(level);
    // The program can fill the pipe that it shares with the log. A replica that waited there would lose its lease.
    let lossy = NonBlockingBuilder::default().buffered_lines_limit(1_000);
    let (stderr, flush) = lossy.finish(io::stderr());
    let log = tracing_subscriber::fmt::layer().with_writer(stderr);
    let log = log.with_filter(filter);
    tracing_subscriber::registry().with(log).init();
    flush
}
