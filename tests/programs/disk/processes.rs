//! Real processes. Some are killed at random points, and two open the same folder.

use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use support::process::Process;
use support::program::own_test;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use streamraft::LogPosition;
use streamraft::raft::{Batch, LogStore, MemoryLog, Write};

use crate::disk::tools::{NodeFolder, Store, batch, hard_state, parts, snapshot};

const FOLDER: &str = "STREAMRAFT_TEST_FOLDER";
const SEED: &str = "STREAMRAFT_TEST_SEED";

/// Random writes like those of a node, from flush to flush.
struct Script {
    dice: SmallRng,
    term: u64,
    model: MemoryLog,
}

impl Script {
    fn new(seed: u64) -> Self {
        Self {
            dice: SmallRng::seed_from_u64(seed),
            term: 1,
            model: MemoryLog::new(),
        }
    }

    fn next(&mut self) -> Vec<Write> {
        let mut writes = Vec::new();
        for _ in 0..self.dice.random_range(1..5) {
            self.draw(&mut writes);
        }
        writes
    }

    fn hand_over(&mut self, write: Write, writes: &mut Vec<Write>) {
        write.apply_to(&mut self.model);
        writes.push(write);
    }

    /// Writes all parts of a snapshot, and installs it.
    fn snapshot(&mut self, index: u64, writes: &mut Vec<Write>) {
        let data = vec![self.dice.random(); self.dice.random_range(0..200_000)];
        let snapshot = snapshot(self.term, index, &data);
        for part in parts(snapshot, &data, 50_000) {
            self.hand_over(Write::WriteSnapshot(part), writes);
        }
        self.hand_over(Write::InstallSnapshot(snapshot), writes);
        if index > self.model.last() {
            self.hand_over(Write::Reset(snapshot.position), writes);
        }
    }

    fn draw(&mut self, writes: &mut Vec<Write>) {
        let (purged, last) = (self.model.purged().index, self.model.last());
        let write = match self.dice.random_range(0..8_u8) {
            0 => {
                self.term += 1;
                Write::Save(hard_state(self.term))
            }
            1 if last > purged + 5 => Write::Truncate(last - self.dice.random_range(1..5)),
            2 if self.dice.random_ratio(1, 2) => {
                let index = last + self.dice.random_range(0..3);
                self.snapshot(index, writes);
                return;
            }
            3 if last > purged + 60 => {
                let index = self.dice.random_range(purged + 1..=last);
                let mut batches = self.model.batches().into_iter();
                let holds = batches.find(|batch| batch.last() >= index);
                Write::Purge(LogPosition::new(
                    holds.map_or(0, |batch| batch.term()),
                    index,
                ))
            }
            _ => {
                let count = self.dice.random_range(1..20);
                let data: Vec<Vec<u8>> = (0..count)
                    .map(|_| vec![self.dice.random(); self.dice.random_range(0..300)])
                    .collect();
                Write::Append(batch(last + 1, self.term, &data))
            }
        };
        self.hand_over(write, writes);
    }
}

/// Not a test: the code of the other process.
#[test]
#[ignore = "run by `flushed_data_survives_a_kill_at_any_point`"]
fn child_process_writes_until_it_is_killed() {
    let Ok(folder) = std::env::var(FOLDER) else {
        return;
    };
    let mut store = Store::open(Path::new(&folder));
    let mut script = Script::new(std::env::var(SEED).unwrap().parse().unwrap());
    for count in 1..10_000 {
        for write in script.next() {
            write.apply_to(&mut store.log);
        }
        store.flush();
        let mut out = std::io::stderr();
        writeln!(out, "flushed {count}").unwrap();
    }
}

/// Not a test: the code of the other process.
#[test]
#[ignore = "run by `another_process_finds_the_folder_locked`"]
fn child_process_reports_whether_the_folder_opens() {
    let Ok(folder) = std::env::var(FOLDER) else {
        return;
    };
    let said = match Store::try_open(Path::new(&folder)) {
        Ok(_) => "opened".to_owned(),
        Err(error) => error.to_string(),
    };
    writeln!(std::io::stderr(), "{said}").unwrap();
}

fn start(what: &str, folder: &Path, seed: u64) -> Process {
    let mut command = own_test(module_path!(), what);
    command.env(FOLDER, folder).env(SEED, seed.to_string());
    Process::start(command.stdout(Stdio::null()).stderr(Stdio::piped()))
}

#[test]
fn flushed_data_survives_a_kill_at_any_point() {
    for seed in support::seeds::seeds(8) {
        let folder = NodeFolder::new();
        let mut child = start("child_process_writes_until_it_is_killed", &folder, seed);
        let lines = child.lines().into_iter();
        let mut counts = lines.filter_map(|line| line.strip_prefix("flushed ")?.parse().ok());
        let mut dice = SmallRng::seed_from_u64(seed);
        let flushes = dice.random_range(1..60_usize);
        let mut flushed: usize = counts.by_ref().take(flushes).last().unwrap();
        assert_eq!(flushed, flushes);
        std::thread::sleep(Duration::from_micros(dice.random_range(0..3000)));
        drop(child);
        // Adds the flushes that the process reported before it died.
        flushed = counts.last().unwrap_or(flushed);

        let mut script = Script::new(seed);
        (0..flushed).for_each(|_| drop(script.next()));
        let mut acknowledged = script.model.clone();
        script.next();
        let mut store = Store::open(&folder);
        let recovered = store.log.recovered();
        let model = if recovered == acknowledged.recovered() {
            acknowledged
        } else {
            script.model
        };
        assert_eq!(recovered, model.clone().recovered(), "seed {seed}");
        let mut wanted: Vec<_> = model.batches().iter().flat_map(Batch::entries).collect();
        wanted.retain(|entry| entry.index > recovered.purged.index);
        assert_eq!(store.try_entries(&recovered).unwrap(), wanted);
        if let Some((snapshot, data)) = model.snapshot() {
            let found = store.try_read_all(snapshot.len, 1 << 20).unwrap();
            assert!(found == data.to_vec(), "seed {seed}");
        }
    }
}

#[test]
fn another_process_finds_the_folder_locked() {
    let folder = NodeFolder::new();
    let said = || {
        let mut child = start("child_process_reports_whether_the_folder_opens", &folder, 0);
        String::from_iter(child.lines())
    };
    let store = Store::open(&folder);
    let text = said();
    assert!(
        text.contains("another process or another DiskLog"),
        "{text}"
    );
    drop(store);
    assert!(said().contains("opened"));
}
