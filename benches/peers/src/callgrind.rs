//! Counts instructions with valgrind, which runs this program again and counts only what happens inside [`measured`].

use std::env;
use std::hint::black_box;
use std::io::{self, ErrorKind};
use std::process::{Command, Output};
use std::thread;

use crate::{election, items, log, streams};

/// How often each workload runs under valgrind. These figures do not vary.
pub const TIMES: usize = 200;

/// valgrind finds this function by its name, so it must not be inlined.
#[inline(never)]
pub fn measured(work: &mut dyn FnMut()) {
    black_box(work)();
}

/// Runs a workload this many times, with the counted part inside [`measured`]. Returns `false` if the workload is
/// unknown.
pub fn repeat(work: &str, name: &str, nodes: u64) -> bool {
    if work == "propose" {
        return log::repeat(name, nodes, TIMES);
    }
    if work == "item" {
        return items::repeat(name, TIMES);
    }
    if name == "streamraft-streams" {
        return streams::repeat(work, nodes, TIMES);
    }
    let make = || election::make(name, nodes);
    if make().is_none() {
        return false;
    }
    match work {
        "round" => {
            let mut cluster = election::at_work(name, nodes).expect("it was made before");
            measured(&mut || (0..TIMES).for_each(|_| cluster.round()));
        }
        "cold" => {
            let mut clusters: Vec<_> = (0..TIMES).filter_map(|_| make()).collect();
            measured(&mut || clusters.iter_mut().for_each(|cluster| cluster.elect()));
        }
        _ => return false,
    }
    true
}

/// Whether valgrind is installed.
pub fn is_installed() -> bool {
    let asked = Command::new("valgrind").arg("--version").output();
    !asked.is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

/// The instruction counts of these workloads as table cells. The cells are empty without valgrind.
///
/// # Errors
/// If valgrind is installed, but fails.
pub fn cells(works: &[(&str, &str, u64)]) -> io::Result<Vec<String>> {
    if !is_installed() {
        return Ok(vec![String::new(); works.len()]);
    }
    Ok(count(works)?.iter().map(u64::to_string).collect())
}

/// Counts the instructions of these workloads, one workload per core at a time.
///
/// # Errors
/// If valgrind fails, or prints no count.
pub fn count(works: &[(&str, &str, u64)]) -> io::Result<Vec<u64>> {
    let at_a_time = thread::available_parallelism().map_or(1, usize::from);
    let mut counts = Vec::new();
    for some in works.chunks(at_a_time) {
        let counted = thread::scope(|scope| {
            let running: Vec<_> = some
                .iter()
                .map(|work| scope.spawn(|| count_one(work)))
                .collect();
            let ended = running.into_iter().map(|one| one.join());
            ended.collect::<Result<Vec<_>, _>>()
        });
        for count in counted.map_err(|_| io::Error::other("a thread panicked"))? {
            counts.push(count?);
        }
    }
    Ok(counts)
}

fn count_one((work, name, nodes): &(&str, &str, u64)) -> io::Result<u64> {
    let mut program = env::current_exe()?;
    match *work {
        "driven" => program.set_file_name("drivers"),
        "write" | "stop" => program.set_file_name("typed"),
        _ => {}
    }
    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--callgrind-out-file=/dev/null"])
        .arg("--toggle-collect=*measured*")
        .arg(program)
        .args([*work, *name, &nodes.to_string()])
        .output()?;
    let collected = collected(&output).filter(|count| *count > 0 && output.status.success());
    let collected = collected.ok_or_else(|| {
        let said = String::from_utf8_lossy(&output.stderr);
        io::Error::other(format!(
            "{work} {name} {nodes}: it failed, or valgrind counted nothing: {said}"
        ))
    })?;
    Ok(collected / TIMES as u64)
}

/// Reads the count from the line `Collected : 123`.
fn collected(output: &Output) -> Option<u64> {
    let said = String::from_utf8_lossy(&output.stderr);
    let (_, rest) = said.split_once("Collected :")?;
    rest.split_whitespace().next()?.parse().ok()
}
