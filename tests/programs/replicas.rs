//! Replicas that share a register in a file, mostly as processes of the example `job` that are killed and stopped.
//! `outages` and `stores` run whole replicas for minutes or hours of virtual time.

mod outages;
mod stores;
mod strangers;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use futures::TryStreamExt;
use streamraft::{Replica, ReplicaConfig};
use support::folder::Folder;
use support::harness::{Child, Harness, Printed};
use support::program::of_example;
use support::{PATIENCE, until_async};
use tokio::time::timeout;
use tracing::Level;

/// A round of the job: the number of the process, and its token.
type Round = (usize, u64);

fn round(line: &Printed) -> Option<Round> {
    let (_, token) = line.text.split_once("your job, with fencing token ")?;
    Some((line.by, token.parse().expect("a number")))
}

struct Replicas {
    register: String,
    running: BTreeMap<usize, Child>,
    harness: Harness,
}

impl Replicas {
    fn new(folder: &Path) -> Self {
        Self {
            register: format!("file:{}", folder.join("orders").display()),
            running: BTreeMap::new(),
            harness: Harness::default(),
        }
    }

    fn start(&mut self) -> usize {
        let mut command = Command::new(of_example("job"));
        let child = self
            .harness
            .start(command.env("ORDERS_REGISTER", &self.register));
        let number = child.number;
        self.running.insert(number, child);
        number
    }

    /// The next round with a newer token.
    fn next(&mut self, (_, token): Round) -> Round {
        let newer = |line| round(&line).filter(|round| round.1 > token);
        self.harness.find("a newer token", newer)
    }

    fn end(&mut self, number: usize, signal: &str) -> ExitStatus {
        self.running[&number].signal(signal);
        self.running.remove(&number).expect("a process").wait()
    }
}

#[test]
fn replicas_with_a_register_replace_a_leader_that_is_killed_paused_or_stopped() {
    let folder = Folder::new();
    let mut replicas = Replicas::new(&folder);
    for _ in 0..3 {
        replicas.start();
    }
    let mut leader = replicas.next((0, 0));

    replicas.end(leader.0, "KILL");
    replicas.start();
    leader = replicas.next(leader);

    assert!(replicas.end(leader.0, "TERM").success());
    replicas.start();
    leader = replicas.next(leader);

    replicas.running[&leader.0].signal("STOP");
    let paused = leader.0;
    leader = replicas.next(leader);
    replicas.running[&paused].signal("CONT");

    // All replicas are told to stop, in any order, and each must end.
    replicas.running.values().for_each(|it| it.signal("TERM"));
    for child in replicas.running.values_mut() {
        assert!(child.wait().success());
    }
    replicas.start();
    replicas.next(leader);
}

/// A register in its own folder. Removing that folder simulates a server that is down.
fn removable_register() -> (Folder, PathBuf, ReplicaConfig) {
    let folder = Folder::new();
    let place = folder.join("register");
    fs::create_dir(&place).unwrap();
    let register = format!("file:{}", place.join("orders").display());
    let config = ReplicaConfig::with_register("orders", register);
    (folder, place, config)
}

#[tokio::test]
async fn a_replica_that_stops_without_a_register_says_what_it_waits_for() {
    let (log, _listening) = support::traces::listen(Level::INFO);
    let (folder, place, config) = removable_register();
    let replica = Replica::new(config).unwrap();
    let works = Cell::new(false);
    let job = replica.leadership().each(async |mut term| {
        works.set(true);
        term.ending().await;
    });
    let stop = async {
        until_async(PATIENCE, async || works.get()).await;
        fs::rename(&place, folder.join("away")).unwrap();
    };
    replica.run(job, stop).await.unwrap();
    let lines = log.lines();
    let stops: Vec<&String> = lines
        .iter()
        .filter(|it| it.contains("stopping: "))
        .collect();
    assert_eq!(stops.len(), 2, "{lines:#?}");
    assert!(stops[0].contains("the job to finish"), "{lines:#?}");
    assert!(stops[1].contains("the register to record"), "{lines:#?}");
}

/// Replicas get a new id at every start, so no certificate can contain it.
#[tokio::test]
async fn all_replicas_share_the_certificate_of_their_service() {
    let folder = Folder::new();
    let made = crate::certs::certs(&folder.join("tls"), &["orders"]);
    assert!(made.status.success(), "{made:?}");
    let register = format!("file:{}", folder.join("orders").display());
    let replica = || {
        let config = ReplicaConfig::with_register("orders", &register);
        Replica::new(config.tls_dir(folder.join("tls"))).expect("good settings")
    };
    let mut replicas = futures::stream::select(replica(), replica());
    let connected = async {
        while let Some(state) = replicas.try_next().await.expect("no store that fails") {
            if !state.followers().is_empty() {
                return;
            }
        }
    };
    timeout(PATIENCE, connected).await.expect("they connect");
}
