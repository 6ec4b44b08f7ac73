//! One Markdown table per question, for the terminal and for `benches/README.md`.

use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;
use std::{fs, io};

/// The median: the least misleading single figure for noisy times.
pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

/// Which of two figures in a column is better.
#[derive(Clone, Copy)]
pub enum Better {
    Less,
    More,
    /// These figures are not compared, because each alone says too little.
    Neither,
}

impl Better {
    fn score(self, figure: f64) -> f64 {
        match self {
            Self::Less => -figure,
            Self::More => figure,
            Self::Neither => 0.0,
        }
    }
}

/// All results.
#[derive(Default)]
pub struct Report {
    text: String,
    /// The questions for which peers have a better figure than streamraft, with these peers.
    ahead: Vec<Vec<String>>,
}

impl Report {
    /// Adds a question, with its answer as a table. The first cell of each row is a name, for which `columns` has no
    /// entry.
    ///
    /// Each row of a peer is compared with the streamraft rows directly above it.
    pub fn table(
        &mut self,
        question: &str,
        about: &str,
        columns: &[(&str, Better)],
        mut rows: Vec<Vec<String>>,
    ) {
        let peers = mark(columns, &mut rows);
        if !peers.is_empty() {
            self.ahead.push(vec![question.to_owned(), peers.join(", ")]);
        }
        let names: Vec<&str> = [""]
            .into_iter()
            .chain(columns.iter().map(|(name, _)| *name))
            .collect();
        let text = format!("\n## {question}\n\n{about}\n\n{}", markdown(&names, &rows));
        print!("{text}");
        self.text += &text;
    }

    /// Adds the section that lists the tables in which a peer is ahead.
    pub fn close(&mut self) {
        let list = if self.ahead.is_empty() {
            "In none of these tables.\n".to_owned()
        } else {
            markdown(&["question", "ahead of streamraft"], &self.ahead)
        };
        let section = format!("\n## Where is another library ahead?\n\n{list}");
        print!("{section}");
        self.text.insert_str(0, &section);
    }

    /// Replaces the older figures in a page with these, and states the conditions.
    ///
    /// # Errors
    /// If the page cannot be read or written, or lacks the marks.
    pub fn write(&self, page: &Path, conditions: &str) -> io::Result<()> {
        const OPEN: &str = "<!-- measured -->\n";
        const CLOSE: &str = "<!-- end of measured -->\n";
        let text = fs::read_to_string(page)?;
        let parts = text.split_once(OPEN).and_then(|(before, rest)| {
            let (_, after) = rest.split_once(CLOSE)?;
            Some((before, after))
        });
        let (before, after) = parts.ok_or_else(|| io::Error::other("the page lacks the marks"))?;
        let measured = &self.text;
        fs::write(
            page,
            format!("{before}{OPEN}\n{conditions}\n{measured}\n{CLOSE}{after}"),
        )
    }
}

/// Sets a peer's figures in bold if they are better than streamraft's. Returns the peers with such figures.
fn mark(columns: &[(&str, Better)], rows: &mut [Vec<String>]) -> Vec<String> {
    let mut peers = Vec::new();
    let mut own_scores = vec![f64::NAN; columns.len()];
    let mut was_own = false;
    for row in rows {
        let Some((name, cells)) = row.split_first_mut() else {
            continue;
        };
        let is_own = name.starts_with("streamraft");
        if is_own && !was_own {
            own_scores.fill(f64::NAN);
        }
        was_own = is_own;
        for ((cell, (_, better)), own) in cells.iter_mut().zip(columns).zip(&mut own_scores) {
            let Ok(figure) = cell.parse() else { continue };
            let score = better.score(figure);
            if is_own {
                *own = own.max(score);
            } else if score > *own {
                *cell = format!("**{cell}**");
                let peer = name.split(',').next().unwrap_or_default();
                if !peers.iter().any(|known| known == peer) {
                    peers.push(peer.to_owned());
                }
            }
        }
    }
    peers
}

/// Formats a figure, with decimals only where they matter.
pub fn figure(value: f64) -> String {
    match value {
        value if value.fract() == 0.0 || value >= 100.0 => format!("{value:.0}"),
        value if value >= 10.0 => format!("{value:.1}"),
        value => format!("{value:.2}"),
    }
}

fn markdown(columns: &[&str], rows: &[Vec<String>]) -> String {
    let width = |at: usize| {
        let cells = rows.iter().filter_map(|row| row.get(at));
        let widest = cells.map(|cell| cell.chars().count()).max().unwrap_or(0);
        widest.max(columns[at].chars().count())
    };
    let widths: Vec<usize> = (0..columns.len()).map(width).collect();
    let mut text = String::new();
    let mut line = |cells: &mut dyn Iterator<Item = &str>| {
        for (cell, width) in cells.zip(&widths) {
            let _ = write!(text, "| {cell:width$} ");
        }
        text += "|\n";
    };
    line(&mut columns.iter().copied());
    line(&mut columns.iter().map(|_| "---"));
    for row in rows {
        line(&mut row.iter().map(String::as_str));
    }
    text
}

/// The machine and the versions of the measurement.
pub fn conditions() -> String {
    let rustc = Command::new("rustc").arg("--version").output();
    let rustc = rustc.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
    let rustc = rustc.unwrap_or_else(|_| "unknown".to_owned());
    let cpus = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let cpu = cpus
        .lines()
        .find_map(|line| line.strip_prefix("model name"));
    let cpu = cpu.map_or("unknown", |line| line.trim_start_matches(['\t', ' ', ':']));
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let lock = include_str!("../Cargo.lock");
    let [own, others @ ..] = [
        "streamraft",
        "tokio",
        "raft-io",
        "raft",
        "omnipaxos",
        "tokioraft",
        "little_raft",
        "async-raft",
        "openraft",
    ]
    .map(|name| {
        let entry = lock.split_once(&format!("name = \"{name}\"\nversion = \""));
        let version = entry.and_then(|(_, rest)| rest.split_once('"'));
        format!(
            "`{name}` {}",
            version.map_or("unknown", |(version, _)| version)
        )
    });
    format!(
        "These tables measure {own} on {cores} cores of {cpu}, {rustc}, release with thin LTO, {}.",
        others.join(", "),
    )
}
