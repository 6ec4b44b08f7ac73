//! A cluster on loopback TCP in one program and one task: `cargo run --example cluster`.
//!
//! The nodes elect a leader and lose it in four ways: a redeployment, a panic, a killed process, and a silent failure.
//! Then the cluster adds a node, removes one, and transfers leadership. The program prints one row per event, with its
//! duration. `--verbose` also prints every change of a node's state. The main task polls all nodes, and no other task
//! is spawned.
//!
//! `cluster.rs` has the code that a program needs around its nodes. `story.rs` has the events of this demonstration.

mod args;
mod cluster;
mod story;

use std::process::ExitCode;

use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;

use args::Args;
use cluster::End;
use story::Story;

type Failure = Box<dyn std::error::Error>;

async fn run(args: &Args) -> Result<(), Failure> {
    let mut story = Story::new(args)?;
    story.elect().await?;
    for end in [End::Redeployed, End::Panicked, End::Killed, End::Silent] {
        let lost = story.lose(end).await?;
        story.bring_back(&lost).await?;
    }
    let new = story.take_in().await?;
    story.let_go().await?;
    story.transfer(&new).await?;
    story.resign().await?;
    story.watch(args.watch).await?;
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let args = match Args::parse() {
        Ok(Some(args)) => args,
        Ok(None) => {
            print!("{}", args::HELP);
            return ExitCode::SUCCESS;
        }
        Err(error) => {
            eprintln!("cluster: {error}\n\nFor more information, try '--help'.");
            return ExitCode::from(2);
        }
    };
    // Log errors only, because the example prints its events itself. `RUST_LOG=debug` shows which messages the nodes drop, and
    // why.
    let filter = std::env::var("RUST_LOG").ok();
    let filter: Option<Targets> = filter.and_then(|filter| filter.parse().ok());
    tracing_subscriber::fmt()
        .with_max_level(LevelFilter::TRACE)
        .with_writer(std::io::stderr)
        .finish()
        .with(filter.unwrap_or_else(|| Targets::new().with_default(LevelFilter::ERROR)))
        .init();
    match run(&args).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("cluster: {error}");
            ExitCode::FAILURE
        }
    }
}
