//! A real disk that fills up. It is a small disk in memory, in its own namespace, where the system allows that.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use support::program::name_of_test;
use support::{PATIENCE, until_async};

use futures::StreamExt;
use streamraft::raft::{
    Applied, Client, ClientError, DiskLog, LogLimits, LogStore, LogStoreError, Raft, RaftMessage,
};
use streamraft::{Config, Leadership, MsgRouter};
use tokio::sync::mpsc;

use crate::disk::tools::{CLUSTER, NodeFolder, Store, batch, noise, parts, snapshot, when_free};

pub(super) const DISK: &str = "STREAMRAFT_TEST_DISK";

/// Not a test: the code of the process on the small disk.
#[test]
#[ignore = "run by `a_store_on_a_full_disk_reports_it_and_loses_nothing`"]
fn child_process_fills_its_disk() {
    let Ok(disk) = std::env::var(DISK) else {
        return;
    };
    let disk = Path::new(&disk);
    let folder = disk.join("node");
    fs::create_dir(&folder).unwrap();
    let ballast = disk.join("ballast");
    fs::write(&ballast, vec![1; 10 << 20]).unwrap();
    let mut store = Store::open(&folder);

    let mut last = 0;
    let failure = loop {
        let data: Vec<Vec<u8>> = (last..last + 64)
            .map(|index| noise(index as usize % 2000))
            .collect();
        store.log.append(&batch(last + 1, 1, &data));
        match store.try_flush() {
            Ok(()) => last += 64,
            Err(failure) => break failure,
        }
        assert!(last < 100_000, "the disk is small");
    };
    assert!(matches!(failure, LogStoreError::Full(_)), "{failure}");
    let text = failure.to_string();
    assert!(
        text.contains("No space left") && text.contains("node"),
        "{text}"
    );
    // Another program takes the room of the reserve.
    fs::rename(folder.join("reserve"), disk.join("taken")).unwrap();
    let again = store.try_flush().unwrap_err();
    assert!(matches!(again, LogStoreError::Full(_)), "still");

    // The files that a kill would leave now hold everything that was acknowledged.
    let copy = NodeFolder::new();
    for file in ["log", "flushed", "journal"] {
        fs::copy(folder.join(file), copy.join(file)).unwrap();
    }
    assert_eq!(Store::open(&copy).log.recovered().last, last);

    fs::remove_file(&ballast).unwrap();
    store.flush();
    last += 64;

    // A snapshot does not fit either.
    fs::write(&ballast, vec![1; 4 << 20]).unwrap();
    let data = noise(6 << 20);
    let snapshot = snapshot(1, last, &data);
    for part in parts(snapshot, &data, 1 << 20) {
        store.log.write_snapshot(&part);
    }
    store.log.install_snapshot(&snapshot);
    store.log.purge(snapshot.position);
    assert!(matches!(
        store.try_flush().unwrap_err(),
        LogStoreError::Full(_)
    ));
    fs::remove_file(&ballast).unwrap();
    store.flush();
    assert_eq!(store.try_read_all(snapshot.len, 1 << 20).unwrap(), data);
    drop(store);
    let mut store = Store::open(&folder);
    let recovered = store.log.recovered();
    assert_eq!((recovered.last, recovered.snapshot), (last, Some(snapshot)));
    eprintln!("done");
}

fn on_a_small_disk(test: &str) {
    run_on_a_small_disk(&name_of_test(module_path!(), test));
}

/// Runs a test in a namespace with a disk of 16 MiB. Reports a skip if the system does not allow that.
pub(super) fn run_on_a_small_disk(test: &str) {
    if !support::can_unshare("-rm true") {
        return;
    }
    let disk = NodeFolder::new();
    let inside =
        r#"mount -t tmpfs -o size=16m none "$0" && exec "$1" --exact "$2" --ignored --nocapture"#;
    let output = Command::new("unshare")
        .args(["-rm", "sh", "-c", inside])
        .arg(&*disk)
        .arg(std::env::current_exe().unwrap())
        .arg(test)
        .env(DISK, &*disk)
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && text.contains("done"), "{text}");
}

#[test]
fn a_store_on_a_full_disk_reports_it_and_loses_nothing() {
    on_a_small_disk("child_process_fills_its_disk");
}

/// One of three nodes, which runs in a task.
struct Site {
    client: Client<u64>,
    leadership: Leadership<u64>,
    /// The numbers that its state machine has applied.
    applied: Arc<Mutex<Vec<u64>>>,
    /// The store errors that the node has reported.
    failures: Arc<Mutex<Vec<LogStoreError>>>,
    task: tokio::task::JoinHandle<DiskLog<u64>>,
}

type Letter = (u64, RaftMessage<u64>);

/// Runs a node until it ends, and passes its messages to the other nodes.
async fn drive(
    mut raft: Raft<DiskLog<u64>, u64>,
    mut inbox: mpsc::UnboundedReceiver<Letter>,
    others: BTreeMap<u64, mpsc::UnboundedSender<Letter>>,
    failures: Arc<Mutex<Vec<LogStoreError>>>,
) -> DiskLog<u64> {
    let me = *raft.node_id();
    loop {
        tokio::select! {
            output = raft.next() => match output {
                Some(Ok(MsgRouter::ToNode(to, message))) => drop(others[&to].send((me, message))),
                Some(Err(failure)) => {
                    failures.lock().unwrap().push(failure);
                }
                Some(_) => {}
                None => return raft.into_store(),
            },
            Some((from, message)) = inbox.recv() => raft.on_receive(from, message),
        }
    }
}

fn number(data: &[u8]) -> u64 {
    u64::from_le_bytes(*data.first_chunk().unwrap())
}

fn start(folders: [&Path; 3]) -> BTreeMap<u64, Site> {
    let (mut senders, mut inboxes) = (BTreeMap::new(), Vec::new());
    for id in 1..=3 {
        let (sender, inbox) = mpsc::unbounded_channel();
        senders.insert(id, sender);
        inboxes.push(inbox);
    }
    let mut sites = BTreeMap::new();
    for ((id, folder), inbox) in (1..).zip(folders).zip(inboxes) {
        let store = when_free(|| DiskLog::open(folder, &id, CLUSTER)).unwrap();
        let config = Config::with_id(id, 1..=3).unwrap().cluster(CLUSTER);
        let config = config
            .election_timeout(Duration::from_millis(300))
            .heartbeat_interval(Duration::from_millis(30))
            // The node with the small disk is the preferred leader.
            .leader_priority(u64::from(id == 1));
        let mut raft = Raft::new(config, LogLimits::default(), store).unwrap();
        let (applied, failures) = (Arc::<Mutex<Vec<u64>>>::default(), Arc::default());
        let (mut stream, seen) = (raft.applied(0), Arc::clone(&applied));
        tokio::spawn(async move {
            while let Some(item) = stream.next().await {
                match item {
                    Applied::Entry(entry) => seen.lock().unwrap().push(number(&entry.data)),
                    other => panic!("{other:?}"),
                }
            }
        });
        let site = Site {
            client: raft.client(),
            leadership: raft.leadership(),
            applied,
            failures: Arc::clone(&failures),
            task: tokio::spawn(drive(raft, inbox, senders.clone(), failures)),
        };
        sites.insert(id, site);
    }
    sites
}

/// Proposes this number to the leader. Returns false if the leader stepped down and the outcome is unknown.
async fn propose(sites: &BTreeMap<u64, Site>, number: u64) -> bool {
    let mut data = noise(60_000);
    data[..8].copy_from_slice(&number.to_le_bytes());
    for _ in 0..30_000 {
        for site in sites.values() {
            match site.client.propose(data.clone()).await {
                Ok(_) => return true,
                Err(ClientError::Unknown { .. }) => return false,
                Err(_) => {}
            }
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    panic!("nobody leads");
}

/// Not a test: the code of the process on the small disk.
#[test]
#[ignore = "run by `a_leader_steps_down_while_its_disk_is_full`"]
fn child_process_leads_on_a_disk_that_fills_up() {
    let Ok(disk) = std::env::var(DISK) else {
        return;
    };
    let disk = Path::new(&disk);
    let small = disk.join("node");
    fs::create_dir(&small).unwrap();
    let ballast = disk.join("ballast");
    fs::write(&ballast, vec![1; 10 << 20]).unwrap();
    let roomy = [NodeFolder::new(), NodeFolder::new()];
    let runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = { runtime }.enable_all().build().unwrap();
    let acknowledged = runtime.block_on(async {
        let sites = start([&small, &roomy[0], &roomy[1]]);
        let is_full = || !sites[&1].failures.lock().unwrap().is_empty();
        until_async(PATIENCE, async || sites[&1].leadership.is_leader()).await;
        let (mut taken, mut next) = (Vec::new(), 0);
        while !is_full() {
            next += 1;
            if propose(&sites, next).await {
                taken.push(next);
            }
            assert!(next < 1_000, "the disk is small");
        }
        // The error names the folder, and node 1 steps down. Another node leads, and takes more data than the full disk has room for.
        let text = sites[&1].failures.lock().unwrap()[0].to_string();
        let folder = fs::canonicalize(&small).unwrap();
        assert!(text.contains(&*folder.to_string_lossy()), "{text}");
        assert!(text.contains("No space left"), "{text}");
        assert!(
            text.contains("free up disk space, and the node will resume"),
            "{text}"
        );
        until_async(PATIENCE, async || {
            sites[&2].leadership.is_leader() || sites[&3].leadership.is_leader()
        })
        .await;
        assert!(!sites[&1].leadership.is_leader());
        for _ in 0..20 {
            next += 1;
            if propose(&sites, next).await {
                taken.push(next);
            }
        }
        assert!(!sites[&1].leadership.is_leader(), "it is not up to date");
        assert!(!sites[&1].task.is_finished(), "and waits for room");

        fs::remove_file(&ballast).unwrap();
        until_async(PATIENCE, async || sites[&1].leadership.is_leader()).await;
        for _ in 0..5 {
            next += 1;
            if propose(&sites, next).await {
                taken.push(next);
            }
        }
        let has_all = |id: u64| {
            let applied = sites[&id].applied.lock().unwrap();
            taken.iter().all(|number| applied.contains(number))
        };
        until_async(PATIENCE, async || (1..=3).all(has_all)).await;
        let logs: Vec<_> = (1..=3)
            .map(|id| sites[&id].applied.lock().unwrap().clone())
            .collect();
        let shortest = logs.iter().map(Vec::len).min().unwrap();
        assert!(
            logs.iter()
                .all(|log| log[..shortest] == logs[0][..shortest]),
            "one order"
        );
        let failures = sites[&1].failures.lock().unwrap();
        let is_full = |failure: &LogStoreError| matches!(failure, LogStoreError::Full(_));
        assert!(failures.iter().all(is_full), "{failures:?}");
        for (_, site) in sites.iter().filter(|(id, _)| **id > 1) {
            assert!(site.failures.lock().unwrap().is_empty());
        }
        for site in sites.values() {
            site.task.abort();
        }
        taken.len() as u64
    });
    drop(runtime);
    // The log on the small disk is intact.
    let mut log = when_free(|| DiskLog::open(&small, &1_u64, CLUSTER)).unwrap();
    assert!(log.recovered().last > acknowledged);
    eprintln!("done");
}

#[test]
fn a_leader_steps_down_while_its_disk_is_full() {
    on_a_small_disk("child_process_leads_on_a_disk_that_fills_up");
}

/// Not a test: the code of the process on the small disk.
#[test]
#[ignore = "run by `a_log_on_a_full_disk_opens_or_reports_the_full_disk`"]
fn child_process_opens_a_log_on_a_full_disk() {
    let Ok(disk) = std::env::var(DISK) else {
        return;
    };
    let disk = Path::new(&disk);
    let full = |ballast: &Path| {
        // Writes until the disk is full.
        let mut file = fs::File::create(ballast).unwrap();
        while std::io::Write::write(&mut file, &[1; 4096]).is_ok_and(|written| written > 0) {}
    };
    let folder = disk.join("node");
    fs::create_dir(&folder).unwrap();
    let ballast = disk.join("ballast");
    full(&ballast);
    let refused = Store::open_when_free(&folder).unwrap_err();
    let text = refused.to_string();
    assert!(text.contains("free up disk space, then restart"), "{text}");
    assert!(refused.path().starts_with(&folder), "{text}");
    fs::remove_file(&ballast).unwrap();
    let mut store = Store::open(&folder);
    store
        .log
        .append(&batch(1, 1, &vec![b"entry".to_vec(); 100]));
    store.flush();
    // A copy as a kill would leave it. This log needs a repair while the disk is full.
    let killed = disk.join("killed");
    fs::create_dir(&killed).unwrap();
    for file in ["log", "flushed", "journal"] {
        fs::copy(folder.join(file), killed.join(file)).unwrap();
    }
    drop(store);
    full(&ballast);
    for folder in [&folder, &killed] {
        match Store::open_when_free(folder) {
            Ok(mut store) => assert_eq!(store.log.recovered().last, 100),
            Err(refused) => {
                let text = refused.to_string();
                assert!(text.contains("free up disk space, then restart"), "{text}");
            }
        }
    }
    fs::remove_file(&ballast).unwrap();
    for folder in [&folder, &killed] {
        assert_eq!(Store::open(folder).log.recovered().last, 100);
    }
    eprintln!("done");
}

#[test]
fn a_log_on_a_full_disk_opens_or_reports_the_full_disk() {
    on_a_small_disk("child_process_opens_a_log_on_a_full_disk");
}
