//! Measures the time from a fault of the leader, or an outage of Postgres, until the next commit. It needs Unix and Postgres.
//!
//! ```text
//! cargo run --package fence-bench -- --trials 20
//! ```

mod replica;

use std::env;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::{Parser, ValueEnum};
use support::folder::Folder;
use support::harness::{Child, Harness};
use support::pages::fencing_snippets;
use support::postgres::Server;
use support::reserved_port::ReservedPort;

/// The time from a fault of the leader until the next commit in Postgres.
#[derive(Parser)]
struct Args {
    /// Trials for each fault. The outage gets half as many.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    trials: u32,
    /// Concurrent transactions of the short recipe in the trials. After a freeze, each of them costs 10 s.
    #[arg(long, default_value_t = 1)]
    short_concurrency: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Kind {
    Functions,
    ShortRecipe,
    AdvisoryLock,
}

const KINDS: [Kind; 3] = [Kind::Functions, Kind::ShortRecipe, Kind::AdvisoryLock];
const CONCURRENCY: usize = 8;
/// The longest pause between a job's retries, as in the example `outbox`.
const MAX_BACKOFF: Duration = Duration::from_secs(4);

/// The guide's block of SQL that contains this text.
fn sql(text: &str) -> String {
    let mut blocks = fencing_snippets("sql").into_iter();
    blocks.find(|block| block.contains(text)).expect(text)
}

fn main() -> Result<()> {
    if let Ok(kind) = env::var("FENCE_BENCH_KIND") {
        return replica::run(Kind::from_str(&kind, false).map_err(anyhow::Error::msg)?);
    }
    let (args, server) = (Args::parse(), Server::require(""));
    let (tables, functions) = (sql("-- Once:"), sql("function claim_fence"));
    let tables = tables.split("\n\n").next().unwrap_or_default();
    let writes = "create table writes (token bigint)";
    let mut psql = server.command("psql");
    psql.args(["-X", "-d", &address(&server), "-c"]);
    let status = psql
        .arg(format!("{tables} {functions} {writes}"))
        .status()?;
    ensure!(status.success(), "psql: {status}");

    println!("median (minimum to maximum), for {KINDS:?}");
    row("transactions per second", 3, 0, |kind, _| {
        Cluster::start(&server, kind, CONCURRENCY)?.rate()
    })?;
    let concurrency = |kind| match kind {
        Kind::ShortRecipe => args.short_concurrency,
        _ => CONCURRENCY,
    };
    for signal in ["KILL", "TERM", "STOP"] {
        let name = format!("seconds after SIG{signal}");
        row(&name, args.trials, 2, |kind, trial| {
            let mut cluster = Cluster::start(&server, kind, concurrency(kind))?;
            // Spreads the faults over a second, and thereby over the periods of heartbeats and transactions.
            sleep(Duration::from_millis(
                1_000 + u64::from(trial) * 617 % 1_000,
            ));
            Ok(cluster.failover(signal))
        })?;
    }
    let trials = args.trials.div_ceil(2);
    row("seconds after an outage", trials, 2, |kind, trial| {
        let mut cluster = Cluster::start(&server, kind, concurrency(kind))?;
        // Spreads the ends of the outages over the longest pause between retries.
        let length = Duration::from_secs(8) + MAX_BACKOFF * trial / trials;
        Ok(cluster.outage(&server, length))
    })
}

/// Prints a row of the table. The kinds take turns, so that a change in the machine's load affects them all.
fn row(
    name: &str,
    trials: u32,
    digits: usize,
    measure: impl Fn(Kind, u32) -> Result<f64>,
) -> Result<()> {
    let mut columns = KINDS.map(|kind| (kind, Vec::new()));
    for trial in 0..trials {
        for (kind, values) in &mut columns {
            values.push(measure(*kind, trial)?);
        }
    }
    let cells = columns.map(|(_, mut values)| {
        values.sort_by(f64::total_cmp);
        let last = values.len() - 1;
        let median = values[last / 2].midpoint(values[last.div_ceil(2)]);
        let (least, most) = (values[0], values[last]);
        format!("{median:.digits$} ({least:.digits$} to {most:.digits$})")
    });
    println!("| {name} | {} |", cells.join(" | "));
    Ok(())
}

fn address(server: &Server) -> String {
    format!("host={} user=test dbname=postgres", server.folder.display())
}

/// Three new processes, each of which prints a line after each commit.
struct Cluster {
    replicas: Vec<Child>,
    harness: Harness,
    leader: usize,
    _ports: [ReservedPort; 3],
    _votes: Folder,
}

impl Cluster {
    /// Returns after the first commit.
    fn start(server: &Server, kind: Kind, concurrency: usize) -> Result<Self> {
        let (mut harness, votes) = (Harness::default(), Folder::new());
        let ports = [(); 3].map(|()| ReservedPort::new().expect("a free port"));
        let nodes = ports.each_ref().map(|port| port.address().to_string());
        let kind = kind.to_possible_value().expect("no kind is skipped");
        let mut command = Command::new(env::current_exe()?);
        command
            .current_dir(&*votes)
            .env("FENCE_BENCH_KIND", kind.get_name())
            .env("CONCURRENCY", concurrency.to_string())
            .envs([("DATABASE", address(server)), ("NODES", nodes.join(","))]);
        let replicas = nodes.iter().map(|me| harness.start(command.env("ME", me)));
        Ok(Self {
            replicas: replicas.collect(),
            leader: harness.find("a commit", |line| (!line.is_stderr).then_some(line.by)),
            harness,
            _ports: ports,
            _votes: votes,
        })
    }

    fn rate(&mut self) -> Result<f64> {
        let period = Duration::from_secs(5);
        self.harness.unread();
        sleep(period);
        let lines = self.harness.unread();
        ensure!(lines.iter().all(|it| !it.is_stderr), "{lines:?}");
        Ok(lines.len() as f64 / period.as_secs_f64())
    }

    /// Sends a signal to the leader. Returns the seconds until another process has committed.
    fn failover(&mut self, signal: &str) -> f64 {
        let lines = self.harness.unread();
        let last = lines.iter().rfind(|line| !line.is_stderr);
        let (leader, began) = (last.map_or(self.leader, |line| line.by), Instant::now());
        self.replicas[leader].signal(signal);
        let committed = self.harness.find("the successor's commit", |line| {
            (line.by != leader && !line.is_stderr).then_some(line.at)
        });
        committed.saturating_duration_since(began).as_secs_f64()
    }

    /// Kills the database for `length`. Returns the seconds from its restart until any process has committed.
    fn outage(&mut self, server: &Server, length: Duration) -> f64 {
        server.crash_while(|| {
            sleep(length);
            self.harness.unread();
        });
        let restarted = Instant::now();
        let committed = self.harness.find("a commit after the outage", |line| {
            (!line.is_stderr).then_some(line.at)
        });
        committed.saturating_duration_since(restarted).as_secs_f64()
    }
}
