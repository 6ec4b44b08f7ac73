//! Entries that were stored before a restart are purged like any others.

use std::future::poll_fn;
use std::time::Instant;

use bytes::Bytes;
use streamraft::Config;
use streamraft::raft::{LogLimits, LogStore, MemoryLog, Recovered, Replication, SnapshotPart};
use tokio::runtime::Builder;

use crate::disk::tools::{NodeFolder, Store, me, snapshot};

const ENTRY: usize = 8 << 10;

/// `LogLimits::trailing`, in entries.
const TRAILING: u64 = 32;

/// One run of a sole voter: it appends entries, and may take a snapshot at its end. Returns how many entries its log keeps.
fn run(store: &mut impl LogStore, recovered: Recovered, entries: u64, compacts: bool) -> u64 {
    let config = Config::with_id(me(), [me()]).unwrap().restore(None);
    let limits = LogLimits::default().trailing(TRAILING * ENTRY as u64);
    let mut node = Replication::new(config, limits, recovered, Instant::now()).unwrap();
    let now = node.poll_timeout().unwrap();
    node.handle_timeout(now);
    let runtime = Builder::new_current_thread().enable_time().build().unwrap();
    let mut flush = |node: &mut Replication| {
        node.write_to(store);
        node.begin_flush(now);
        runtime
            .block_on(poll_fn(|cx| store.poll_flush(cx)))
            .unwrap();
        node.flushed();
    };
    flush(&mut node);
    for _ in 0..entries {
        node.propose(&[0; ENTRY]).unwrap();
    }
    flush(&mut node);
    if compacts {
        let snapshot = snapshot(node.last().term, node.commit(), b"state");
        let part = SnapshotPart::new(snapshot, 0, Bytes::from_static(b"state"));
        node.compact(&part).unwrap();
        flush(&mut node);
    }
    node.last().index - node.purged().index
}

/// Lets a log grow far beyond its limit, and then restarts the node after every two entries, with a snapshot in every `period`th run.
/// Returns how many entries the log keeps after each snapshot.
fn kept_entries(period: u64, mut restart: impl FnMut(u64, bool) -> u64) -> Vec<u64> {
    restart(10 * TRAILING, false);
    let runs = (0..=2 * period).map(|at| (at % period == 0, restart(2, at % period == 0)));
    runs.filter(|it| it.0).map(|it| it.1).collect()
}

/// Each run also appends an empty entry.
fn assert_trailing(kept: &[u64]) {
    let expected = TRAILING * 7 / 8..=TRAILING * 7 / 4;
    assert!(kept.iter().all(|it| expected.contains(it)), "{kept:?}");
}

fn run_on_disk(folder: &NodeFolder, entries: u64, compacts: bool) -> u64 {
    let store = &mut Store::open(folder).log;
    let recovered = store.recovered();
    run(store, recovered, entries, compacts)
}

#[test]
fn a_log_on_disk_keeps_its_trailing_entries_across_restarts_and_no_more() {
    let folder = NodeFolder::new();
    let restart = |entries, compacts| run_on_disk(&folder, entries, compacts);
    assert_trailing(&kept_entries(1, restart));
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn the_file_of_a_log_that_has_grown_shrinks_again() {
    let folder = NodeFolder::new();
    let len = || std::fs::metadata(folder.log()).unwrap().len();
    run_on_disk(&folder, 4_000, false);
    let mut lens = vec![len()];
    // No run writes as much as the log may keep.
    for _ in 0..10 {
        run_on_disk(&folder, TRAILING / 2, true);
        lens.push(len());
    }
    assert!(len() < lens[0] / 8, "{lens:?}");
}

#[test]
fn a_log_in_memory_keeps_its_trailing_entries_across_restarts_and_no_more() {
    let mut store = MemoryLog::new();
    assert_trailing(&kept_entries(TRAILING, |entries, compacts| {
        let recovered = store.recovered();
        run(&mut store, recovered, entries, compacts)
    }));
}

#[test]
fn a_custom_store_keeps_at_most_the_entries_since_the_previous_snapshot() {
    let (mut store, period) = (MemoryLog::new(), 8);
    let kept = kept_entries(period, |entries, compacts| {
        // A custom store can set only the public fields.
        let (known, mut recovered) = (store.recovered(), Recovered::default());
        (recovered.hard_state, recovered.snapshot) = (known.hard_state, known.snapshot);
        (recovered.purged, recovered.terms) = (known.purged, known.terms);
        recovered.last = known.last;
        run(&mut store, recovered, entries, compacts)
    });
    let expected = 2 * period..=3 * period;
    assert!(kept[1..].iter().all(|it| expected.contains(it)), "{kept:?}");
}
