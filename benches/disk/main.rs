//! Measures how many commands per second become durable in a `DiskLog`, on one node and on three that share a disk.
//!
//! `cargo bench -p streamraft-benches --bench disk -- [--folder DIR]` prints the table of `src/raft/store/disk.md`.

use std::cell::Cell;
use std::fs::{self, File};
use std::future::poll_fn;
use std::io::{Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use clap::Parser;
use futures::StreamExt;
use futures::future::{Either, join_all, select};
use streamraft::raft::{Client, DiskLog, LogLimits, Raft};
use streamraft::{Config, MsgRouter};
use tokio::runtime::Builder;

/// The columns of the table: the number of nodes, and the size of a command in bytes.
const COLUMNS: [(u64, usize); 4] = [(1, 16), (3, 16), (1, 1024), (3, 1024)];
/// The rows of the table: the number of commands in progress.
const ROWS: [usize; 3] = [1, 64, 1024];
const MEASUREMENT: Duration = Duration::from_millis(800);

type Node = Raft<DiskLog<u64>, u64>;
type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

#[derive(Parser)]
struct Options {
    /// A directory on the disk to measure.
    #[arg(long, default_value = env!("CARGO_TARGET_TMPDIR"))]
    folder: PathBuf,
    /// How often to measure each cell.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Passed by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

fn nodes(folder: &Path, count: u64) -> Result<Vec<Node>> {
    let node = |id: u64| -> Result<Node> {
        let folder = folder.join(id.to_string());
        fs::create_dir_all(&folder)?;
        let store = DiskLog::open(&folder, &id, "bench")?;
        // A long election timeout, so that a disk that hangs for a second does not cost the leader its place.
        let config = Config::with_id(id, 1..=count)?.cluster("bench");
        let config = config.election_timeout(Duration::from_secs(10));
        Ok(Raft::new(config, LogLimits::default(), store)?)
    };
    (1..=count).map(node).collect()
}

/// Polls all nodes and delivers their messages, until none are left.
fn poll(nodes: &mut [Node], cx: &mut Context<'_>) -> Poll<String> {
    loop {
        let mut messages = Vec::new();
        for node in &mut *nodes {
            let from = *node.node_id();
            while let Poll::Ready(output) = node.poll_next_unpin(cx) {
                match output {
                    Some(Ok(MsgRouter::ToNode(to, message))) => messages.push((from, to, message)),
                    Some(Err(failure)) => return Poll::Ready(failure.to_string()),
                    Some(_) => {}
                    None => return Poll::Ready(format!("node {from} has ended")),
                }
            }
        }
        if messages.is_empty() {
            return Poll::Pending;
        }
        for (from, to, message) in messages {
            if let Some(node) = nodes.iter_mut().find(|node| *node.node_id() == to) {
                node.on_receive(from, message);
            }
        }
    }
}

/// Keeps `outstanding` commands in progress for this time. Returns how many were committed per second.
async fn propose(client: &Client<u64>, size: usize, outstanding: usize, time: Duration) -> f64 {
    let data = vec![7_u8; size];
    let (start, count) = (Instant::now(), Cell::new(0_u32));
    let caller = || async {
        while start.elapsed() < time {
            if client.propose(data.clone()).await.is_ok() {
                count.set(count.get() + 1);
            }
        }
    };
    join_all((0..outstanding).map(|_| caller())).await;
    f64::from(count.get()) / start.elapsed().as_secs_f64()
}

fn commands_per_second(folder: &Path, count: u64, size: usize, outstanding: usize) -> Result<f64> {
    let runtime = Builder::new_current_thread().enable_time().build()?;
    let mut nodes = nodes(folder, count)?;
    let client = nodes.first().ok_or("no node")?.client();
    let work = pin!(async {
        // Wait until the node leads, and then until the files have grown.
        while client.propose("first").await.is_err() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        propose(&client, size, outstanding, MEASUREMENT / 4).await;
        propose(&client, size, outstanding, MEASUREMENT).await
    });
    match runtime.block_on(select(poll_fn(|cx| poll(&mut nodes, cx)), work)) {
        Either::Left((failure, _)) => Err(failure.into()),
        Either::Right((rate, _)) => Ok(rate),
    }
}

/// Measures the disk itself, with synced writes of 4 KiB that do not enlarge the file.
fn syncs_per_second(folder: &Path) -> Result<f64> {
    const BLOCK: [u8; 4096] = [7; 4096];
    const BLOCKS: u32 = 256;
    let mut file = File::create(folder.join("probe"))?;
    for _ in 0..BLOCKS {
        file.write_all(&BLOCK)?;
    }
    file.sync_all()?;
    let (start, mut count) = (Instant::now(), 0);
    while start.elapsed() < MEASUREMENT / 4 {
        file.seek(SeekFrom::Start(u64::from(count % BLOCKS) * 4096))?;
        file.write_all(&BLOCK)?;
        file.sync_data()?;
        count += 1;
    }
    Ok(f64::from(count) / start.elapsed().as_secs_f64())
}

fn main() -> Result<()> {
    let options = Options::parse();
    let folder = options.folder.join(format!("disk-{}", std::process::id()));
    let rounds = f64::from(options.rounds);
    // Means, because the speed of a shared disk jumps, and a median would only show which speed was more common.
    let mut means = [[0.0; COLUMNS.len()]; ROWS.len()];
    let mut syncs = 0.0;
    // The cells take turns, so that a busy moment of the machine does not affect only one of them.
    for _ in 0..options.rounds {
        for (row, outstanding) in means.iter_mut().zip(ROWS) {
            for (mean, (count, size)) in row.iter_mut().zip(COLUMNS) {
                fs::create_dir_all(&folder)?;
                syncs += syncs_per_second(&folder)? / rounds;
                *mean += commands_per_second(&folder, count, size, outstanding)? / rounds;
                fs::remove_dir_all(&folder)?;
            }
        }
    }
    let titles = COLUMNS.map(|(count, size)| format!("nodes: {count}, bytes: {size}"));
    println!("| commands per second | {} |", titles.join(" | "));
    for (row, outstanding) in means.iter().zip(ROWS) {
        let cells = row.map(|mean| format!("{mean:.0}"));
        println!("| {outstanding} in progress | {} |", cells.join(" | "));
    }
    let syncs = syncs / (ROWS.len() * COLUMNS.len()) as f64;
    println!("The disk managed {syncs:.0} syncs per second.");
    Ok(())
}
