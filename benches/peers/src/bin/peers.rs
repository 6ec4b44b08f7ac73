//! Runs streamraft and its peers on the same work, by turns in one program. `benches/peers/run` prints the tables.
//!
//! `peers` measures and prints. `peers --write` also puts the figures into `benches/README.md`. `peers PART..` measures only some
//! parts. `peers WORK NAME NODES` runs a single workload, which valgrind counts.

use std::io;
use std::path::Path;
use std::process::ExitCode;

use peers::report::{self, Report};
use peers::{callgrind, codec, election, groups, leadership, live, log};

type Measure = fn(&mut Report) -> io::Result<()>;

/// The parts, in the order of `benches/README.md`.
const PARTS: [(&str, Measure); 6] = [
    ("election", election::compare),
    ("live", live::compare),
    ("codec", |report| {
        codec::compare(report);
        Ok(())
    }),
    ("log", log::compare),
    ("leadership", |report| {
        leadership::compare(report);
        Ok(())
    }),
    ("groups", |report| {
        groups::compare(report);
        Ok(())
    }),
];

fn main() -> io::Result<ExitCode> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let is_part = |word: &&str| PARTS.iter().any(|(name, _)| name == word);
    match words.as_slice() {
        ["--write"] => {
            let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../README.md");
            measure(&[])?.write(&page, &report::conditions())?;
        }
        parts if parts.iter().all(is_part) => {
            measure(parts)?;
        }
        [work, name, nodes]
            if nodes
                .parse()
                .is_ok_and(|nodes| callgrind::repeat(work, name, nodes)) => {}
        _ => {
            let parts = PARTS.map(|(name, _)| name).join(" | ");
            eprintln!(
                "usage: peers [--write] | peers ({parts}).. | peers (round | cold | in | out | propose) NAME NODES"
            );
            return Ok(ExitCode::FAILURE);
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Measures these parts, or all if the list is empty.
fn measure(parts: &[&str]) -> io::Result<Report> {
    let mut report = Report::default();
    for (name, measure) in PARTS {
        if parts.is_empty() || parts.contains(&name) {
            measure(&mut report)?;
        }
    }
    report.close();
    Ok(report)
}
