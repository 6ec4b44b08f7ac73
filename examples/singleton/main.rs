//! A job that runs on one member at a time, and a file that refuses writes with an old fencing token.
//!
//! ```text
//! cargo run --features heavy --example singleton
//! ```
//!
//! This starts three members as processes, kills one leader, and pauses another for longer than its lease. Then it checks the
//! file: each token has one writer, and tokens never decrease.
//!
//! With arguments, the program runs one member. Start it once on each machine, with `--file` on a shared disk that supports
//! locks. Or start it three times on this machine, each in its own terminal:
//!
//! ```text
//! mkdir votes
//! cargo run --features heavy --example singleton -- --id a --listen 127.0.0.1:7001 --peer b=127.0.0.1:7002 --peer c=127.0.0.1:7003 --data votes --file entries
//! cargo run --features heavy --example singleton -- --id b --listen 127.0.0.1:7002 --peer a=127.0.0.1:7001 --peer c=127.0.0.1:7003 --data votes --file entries
//! cargo run --features heavy --example singleton -- --id c --listen 127.0.0.1:7003 --peer a=127.0.0.1:7001 --peer b=127.0.0.1:7002 --data votes --file entries
//! cargo run --features heavy --example singleton -- --check entries
//! ```
//!
//! Three parts keep the job on one member. Only the third one is safe in every case:
//!
//! 1. The nodes elect one leader per term. Each node keeps its vote in a file (`member.rs`).
//! 2. The job takes its ticks through `term.gate(..)`, which ends with the lease (`job.rs`).
//! 3. The file refuses an entry if its token is older than the newest one (`ledger.rs`). A check in the process is not enough,
//!    because the process can be paused between the check and the write.
//!
//! A member prints one line per event: the seconds since its start, then `begins`, `leads`, `wrote`, `refused` or `lost`, and
//! details (`report.rs`). It exits with a message and status 1 if it cannot save its vote or write to the file. Let a supervisor
//! restart it.

mod audit;
mod crew;
mod demo;
mod entry;
mod job;
mod ledger;
mod local;
mod member;
mod report;

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::prelude::*;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// One member of a cluster whose leader writes to a file. Without arguments: a demonstration with three members.
#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    member: Option<member::Options>,
    /// Check this file: each token must have one writer, and tokens must never decrease
    #[arg(long, value_name = "PATH", exclusive = true)]
    check: Option<PathBuf>,
}

#[tokio::main(flavor = "current_thread")]
async fn run(member: member::Options) -> Result<(), Failure> {
    member::run(member).await
}

fn main() -> ExitCode {
    let is_demo = std::env::args_os().len() <= 1;
    let arguments = (!is_demo).then(Arguments::parse);
    tracing_subscriber::fmt()
        .with_max_level(LevelFilter::TRACE)
        .with_writer(io::stderr)
        .without_time()
        .with_target(false)
        .finish()
        .with(example_support::log::filter(
            "warn,streamraft::election=info",
        ))
        .init();
    let done = match arguments {
        None => demo::run(),
        Some(Arguments {
            member: Some(member),
            ..
        }) => run(member),
        Some(Arguments { check, .. }) => check.iter().try_for_each(|file| {
            let audit = audit::audit(file, []);
            println!(
                "{}",
                audit.map_err(|error| format!("{}: {error}", file.display()))?
            );
            Ok(())
        }),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("singleton: {error}");
            ExitCode::FAILURE
        }
    }
}
