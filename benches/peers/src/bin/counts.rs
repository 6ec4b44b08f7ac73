//! Checks the instruction counts of streamraft against limits. `benches/peers/counts` runs this.
//!
//! `counts LIMITS` fails if a workload exceeds its limit in that file. `counts LIMITS --write` sets the limits a little
//! above the current counts. valgrind runs `counts WORK NAME NODES`.

use std::io::Write;
use std::process::ExitCode;
use std::{fs, io};

use peers::callgrind;

/// The counted workloads, each for 3 and for 5 nodes.
const WORKS: [(&str, &str); 13] = [
    ("round", "streamraft"),
    ("round", "streamraft-nodeid"),
    ("round", "streamraft-streams"),
    ("driven", "over"),
    ("driven", "forward"),
    ("driven", "over-mesh"),
    ("driven", "forward-mesh"),
    ("cold", "streamraft"),
    ("cold", "streamraft-nodeid"),
    ("in", "streamraft-streams"),
    ("out", "streamraft-streams"),
    ("propose", "streamraft"),
    ("propose", "streamraft-streams"),
];

const SIZES: [u64; 2] = [3, 5];

/// The workloads that are counted for one number of nodes.
const ITEMS: [(&str, &str, u64); 5] = [
    ("item", "gate", 1),
    ("write", "one-release", 3),
    ("write", "canary", 3),
    ("stop", "digest", 3),
    ("stop", "snapshot", 1),
];

/// By how many percent a newly written limit exceeds the count.
const SLACK: u64 = 5;

/// By how many percent two `forward`s may exceed `over` with the same transport.
const FORWARD_ALLOWANCE: u64 = 10;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let done = match words.as_slice() {
        [work, name, nodes] => return repeat(work, name, nodes),
        _ if !callgrind::is_installed() => {
            println!("skipped | valgrind | it is not installed, so nothing was counted");
            return ExitCode::from(3);
        }
        [limits] => check(limits),
        [limits, "--write"] => write(limits).map(|()| true),
        _ => Err(io::Error::other("usage: counts LIMITS [--write]")),
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("counts: {error}");
            ExitCode::FAILURE
        }
    }
}

fn repeat(work: &str, name: &str, nodes: &str) -> ExitCode {
    match nodes.parse() {
        Ok(nodes) if callgrind::repeat(work, name, nodes) => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}

fn works() -> Vec<(&'static str, &'static str, u64)> {
    let sized = |nodes| WORKS.map(|(work, name)| (work, name, nodes));
    SIZES.into_iter().flat_map(sized).chain(ITEMS).collect()
}

/// Whether every count is within its limit. Each line of the file is WORK NAME NODES LIMIT.
fn check(path: &str) -> io::Result<bool> {
    let text = fs::read_to_string(path)?;
    let works = works();
    let counts = callgrind::count(&works)?;
    let mut all_within = true;
    let mut previous = 0;
    for ((work, name, nodes), count) in works.iter().zip(counts) {
        let key = format!("{work} {name} {nodes}");
        let limit = text.lines().find_map(|line| {
            let limit = line.strip_prefix(&key)?.trim().parse::<u64>();
            limit.ok()
        });
        let mut limit =
            limit.ok_or_else(|| io::Error::other(format!("{path}: no limit for {key}")))?;
        // Each row of `forward` follows the row of `over` that it is compared with.
        if name.contains("forward") {
            limit = limit.min(previous + previous * FORWARD_ALLOWANCE / 100);
        }
        previous = count;
        let within = count <= limit;
        all_within &= within;
        let verdict = if within { "ok" } else { "TOO MANY" };
        println!("{key:<34} {count:>8} instructions, limit {limit:>8}: {verdict}");
    }
    Ok(all_within)
}

fn write(path: &str) -> io::Result<()> {
    let works = works();
    let counts = callgrind::count(&works)?;
    let old = fs::read_to_string(path).unwrap_or_default();
    let mut file = fs::File::create(path)?;
    for comment in old.lines().filter(|line| line.starts_with('#')) {
        writeln!(file, "{comment}")?;
    }
    for ((work, name, nodes), count) in works.iter().zip(counts) {
        let limit = count + count * SLACK / 100;
        writeln!(file, "{work} {name} {nodes} {limit}")?;
    }
    Ok(())
}
