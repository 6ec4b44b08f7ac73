//! Runs any program on exactly one of many machines. Start this in three terminals, and then stop, kill or freeze the one that works:
//!
//! ```text
//! ORDERS_REGISTER=file:/tmp/orders cargo run --example once -- --keep sh -c 'while echo $STREAMRAFT_TOKEN; do sleep 1; done'
//! ```
#![cfg_attr(not(target_os = "linux"), expect(unused, reason = "it needs Linux"))]

use std::error::Error;
use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use clap::builder::NonEmptyStringValueParser;
use streamraft::{Replica, ReplicaConfig, Term};
use tracing_appender::non_blocking::NonBlockingBuilder;
use tracing_subscriber::prelude::*;

type Failure = Box<dyn Error + Send + Sync>;

/// The statuses of `once` itself: after an error, and after a signal that came before the program's end.
const FAILED: u8 = 125;
const INTERRUPTED: u8 = 143;

/// Runs a program on exactly one of many machines. When it has ended, all replicas end with its status.
#[derive(Parser)]
#[command(
    name = "once",
    after_help = "Set ORDERS_REGISTER to the same text on all machines, such as file:/tmp/orders or postgres://user@host/db.\n\
        The program finds its fencing token in STREAMRAFT_TOKEN."
)]
struct Args {
    /// The name of the service. Default: the program's file name, so give `sh` or `python` a name for each job
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    name: Option<String>,
    /// Start the program again when it has ended
    #[arg(long)]
    keep: bool,
    /// The time between SIGTERM and SIGKILL. Keep it below the drain timeout, by default 20s
    #[arg(long, default_value = "10s", value_parser = |it: &str| humantime::parse_duration(it.trim()))]
    grace: Duration,
    /// The program and its arguments
    #[arg(required = true, trailing_var_arg = true)]
    program: Vec<OsString>,
}

impl Args {
    fn settings(&self) -> Result<ReplicaConfig, Failure> {
        let text = |text: &std::ffi::OsStr| text.to_string_lossy().into_owned();
        let file = Path::new(&self.program[0]).file_name().map(text);
        let get = |variable: &str| std::env::var_os(variable).as_deref().map(text);
        Ok(ReplicaConfig::from_variables("ORDERS", |it| match it {
            "ORDERS_CLUSTER" => self.name.clone().or(get(it)).or(file.clone()),
            _ => get(it),
        })?)
    }

    /// Returns the status as a shell shows it. `None`: the program was stopped for a handover.
    #[cfg(target_os = "linux")]
    async fn run(&self, term: &mut Term) -> Result<Option<u8>, Failure> {
        use std::os::unix::process::ExitStatusExt;
        let program = streamraft::Program::new(&self.program[0]).args(&self.program[1..]);
        let status = program.grace(self.grace).run(term).await?;
        let status = status.and_then(|it| it.code().or(it.signal().map(|signal| 128 + signal)));
        Ok(status.map(u8::try_from).transpose()?)
    }
}

#[cfg(target_os = "linux")]
#[tokio::main(flavor = "current_thread")]
async fn serve(args: &Args) -> Result<u8, Failure> {
    let (replica, stop) = (Replica::new(args.settings()?)?, Replica::stop_signal());
    if !args.keep {
        let status = replica.run_once(async |mut term| args.run(&mut term).await, stop);
        return Ok(status.await?.unwrap_or(INTERRUPTED));
    }
    let job = replica.leadership().try_each(async |mut term| {
        while term.tick(Duration::from_secs(1)).await {
            if let Some(status @ 1..) = args.run(&mut term).await? {
                return Err(format!("the program has ended with status {status}").into());
            }
        }
        Ok(())
    });
    replica.run(job, stop).await?;
    Ok(0)
}

#[cfg(not(target_os = "linux"))]
fn serve(_: &Args) -> Result<u8, Failure> {
    Err("guarding a program needs Linux".into())
}

fn main() -> ExitCode {
    #[cfg(target_os = "linux")]
    streamraft::Program::init();
    let args = Args::parse();
    // The program can fill the pipe that it shares with the log. A replica that waited there would lose its lease.
    let lossy = NonBlockingBuilder::default().buffered_lines_limit(1_000);
    let (stderr, _flush) = lossy.finish(io::stderr());
    let log = tracing_subscriber::fmt::layer().with_writer(stderr);
    let log = log.with_filter(example_support::log::filter("info"));
    tracing_subscriber::registry().with(log).init();
    ExitCode::from(serve(&args).unwrap_or_else(|error| {
        eprintln!("once: {error}");
        FAILED
    }))
}
