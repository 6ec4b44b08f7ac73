//! Replicas that share a register: their settings, and the example `job` as processes that are killed and stopped.

mod mistakes;
mod outages;
mod stores;
mod strangers;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs;
use std::future::pending;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::thread;
use std::time::Duration;

use futures::TryStreamExt;
use serde_json::Value;
use streamraft::register_election::{Record, ReplicaId};
use streamraft::{Replica, ReplicaConfig, ReplicaError};
use support::folder::Folder;
use support::harness::{Child, Harness, Printed};
use support::program::of_example;
use support::row::Row;
use support::sample::sample;
use support::{PATIENCE, until_async};
use tokio::time::{Instant, sleep, timeout};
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

/// Replaces three replicas as a Deployment does: a new one starts, then the oldest one stops. Returns all leaders in
/// order.
fn rolling_update() -> Vec<usize> {
    let folder = Folder::new();
    let mut replicas = Replicas::new(&folder);
    let old: Vec<usize> = (0..3).map(|_| replicas.start()).collect();
    let mut leader = replicas.next((0, 0));
    let mut leaders = vec![leader.0];
    for number in old {
        replicas.start();
        // The time of `minReadySeconds`, and a bit more.
        thread::sleep(Duration::from_secs(3));
        assert!(replicas.end(number, "TERM").success());
        if number == leader.0 {
            leader = replicas.next(leader);
            leaders.push(leader.0);
        }
    }
    thread::sleep(Duration::from_secs(2));
    let rest = replicas.harness.unread();
    leaders.extend(rest.iter().filter_map(round).map(|(number, _)| number));
    leaders.dedup();
    leaders
}

/// The leader hands over to the youngest replica, which stays. On a busy machine, a leader can also lose leadership by
/// a delay, so this has three tries.
#[test]
fn a_rolling_update_changes_the_leader_once() {
    let mut tries = (0..3).map(|_| rolling_update());
    assert!(tries.any(|leaders| leaders.len() == 2));
}

/// Starts a replica with this value in the register. Returns what it writes within a minute, after which time, and its
/// warnings.
async fn lead_after(value: &[u8]) -> (Option<Vec<u8>>, Duration, Vec<String>) {
    let since = Instant::now();
    let (log, _listening) = support::traces::listen(Level::WARN);
    let row = Row::new(value.to_vec());
    let none: [&str; 0] = [];
    let settings = ReplicaConfig::new("orders", none, "").address("127.0.0.1");
    let mut replica = Replica::with_register(&settings, row.clone()).expect("good settings");
    let leads = async {
        while let Some(state) = replica.try_next().await.expect("no store that fails") {
            if state.lease().is_some() {
                break;
            }
        }
    };
    let _ = timeout(Duration::from_secs(60), leads).await;
    let written = row.0.lock().unwrap()[1..].last().cloned();
    (written, since.elapsed(), log.lines())
}

async fn written_after(value: &[u8]) -> (Option<Value>, Vec<String>) {
    let (written, _, log) = lead_after(value).await;
    let written = written.map(|value| serde_json::from_slice(&value).expect("JSON"));
    (written, log)
}

#[tokio::test(start_paused = true)]
async fn a_record_keeps_its_form_and_what_a_newer_release_has_added() {
    let sample = sample("store/record.json");
    let before: Value = serde_json::from_slice(&sample).unwrap();
    let (after, _) = written_after(&sample).await;
    let after = after.expect("the leader in the sample is gone");
    let names = |record: &Value| {
        record
            .as_object()
            .unwrap()
            .keys()
            .cloned()
            .collect::<Vec<_>>()
    };
    // The first releases wrote no checksum, no salt, no words and no place.
    let mut expected = names(&before);
    expected.extend(["admits", "check", "salt", "words"].map(String::from));
    expected.extend(cfg!(target_os = "linux").then(|| "place".to_owned()));
    expected.sort();
    assert_eq!(names(&after), expected);
    assert_eq!(after["added_later"], before["added_later"]);
    assert!(after["token"].as_u64() > before["token"].as_u64());
    assert_ne!(after["leader"]["id"], before["leader"]["id"]);

    // An operator who knows that there is no leader writes an empty value.
    let (after, _) = written_after(b"").await;
    expected.retain(|name| name != "added_later");
    assert_eq!(names(&after.unwrap()), expected);
}

#[tokio::test(start_paused = true)]
async fn an_id_keeps_the_name_of_a_pod_or_its_end() {
    let pod = "orders-7c9f8d6b54-x2x9z";
    let longest = format!("{pod:a>63}");
    for (name, kept) in [(pod, pod), (&longest, &longest[17..])] {
        let settings = ReplicaConfig::named("orders").address("127.0.0.1");
        let row = Row::new(Vec::new());
        let mut replica = Replica::with_register(&settings.id(name), row.clone()).unwrap();
        while replica.try_next().await.unwrap().unwrap().lease().is_none() {}
        let record = Record::<ReplicaId>::decode(row.0.lock().unwrap().last().unwrap());
        let id = record.unwrap().leader.unwrap().id;
        let (found, fingerprint) = id.as_str().split_once('.').unwrap();
        assert_eq!((found, fingerprint.len()), (kept, 16));
    }
}

/// A leader may be running while the value is edited. So the next leader waits as if the value was missing, and derives
/// its token from the date.
#[tokio::test(start_paused = true)]
async fn no_edit_by_hand_makes_a_second_leader() {
    let (record, took, _) = lead_after(b"").await;
    assert!(took < Duration::from_secs(1), "{took:?}");
    let record = String::from_utf8(record.unwrap()).unwrap();
    let token = |record: &str| {
        let record: Value = serde_json::from_str(record).unwrap();
        record["token"].as_u64().unwrap()
    };
    let (_, _, log) = lead_after(format!("{record}\n").as_bytes()).await;
    assert!(!log.iter().any(|it| it.contains("by hand")), "{log:?}");
    for (part, other) in [
        ("\"free\":false", "\"free\":true"),
        ("\"token\":", "\"token\":99"),
        ("\"lifetime\":30000", "\"lifetime\":1"),
        ("\"lifetime\":30000", "\"lifetime\":\"30s\""),
        (",\"members\"", ", \"members\""),
        ("\"check\":", "\"check\":1"),
    ] {
        let edited = record.replace(part, other);
        assert_ne!(edited, record);
        let (after, took, log) = lead_after(edited.as_bytes()).await;
        assert!(log.iter().any(|it| it.contains("by hand")), "{log:?}");
        assert!(took >= Duration::from_secs(30), "{other}: {took:?}");
        let after = token(std::str::from_utf8(&after.unwrap()).unwrap());
        assert!(
            after > token(&record) && after < 2 * token(&record),
            "{other}: {after}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_value_that_no_replica_has_written_is_left_alone_and_the_log_says_what_to_do() {
    let record = String::from_utf8(sample("store/record.json")).unwrap();
    for (value, part) in [
        ("hello".to_owned(), "which no replica has written"),
        (
            record.replace("\"form\":1", "\"form\":2"),
            "update this replica",
        ),
        (
            record.replace("\"orders\"", "\"bills\""),
            "give each service its own place",
        ),
    ] {
        let (written, log) = written_after(value.as_bytes()).await;
        assert_eq!(written, None, "{value}");
        assert!(
            log.iter().any(|line| line.contains(part)),
            "{part}: {log:?}"
        );
    }
}

/// All jobs of a replica share its token, so failed work waits for the others before its next try.
#[tokio::test(start_paused = true)]
async fn other_jobs_finish_before_failed_work_is_tried_again() {
    let none: [&str; 0] = [];
    let settings = ReplicaConfig::new("orders", none, "").address("127.0.0.1");
    let nobody_leads = Row::new(Vec::new());
    let replica = Replica::with_register(&settings, nobody_leads).expect("good settings");
    let (failed, finished) = (RefCell::new(Vec::new()), RefCell::new(Vec::new()));
    let leadership = replica.leadership();
    let fails = leadership.try_each(async |term| {
        failed.borrow_mut().push(term.token());
        Err("no connection".into())
    });
    let works = leadership.each(async |mut term| {
        term.ending().await;
        sleep(Duration::from_millis(100)).await; // the last round
        finished.borrow_mut().push(term.token());
    });
    let jobs = futures::future::join(fails, works);
    let ended = timeout(Duration::from_secs(6), replica.run(jobs, pending::<()>())).await;
    assert!(ended.is_err(), "{ended:?}");
    let (failed, finished) = (failed.borrow(), finished.borrow());
    assert!(failed.is_sorted_by(|a, b| a < b), "{failed:?}");
    // The tries come at once, after 1 s and after 3 s.
    assert_eq!((failed.len(), &failed[..2]), (3, &finished[..]));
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
async fn without_a_register_every_replica_says_that_nobody_leads() {
    let (log, _listening) = support::traces::listen(Level::INFO);
    let (folder, place, config) = removable_register();
    let until = async |text: &str, count| {
        while log.count(text) < count {
            sleep(Duration::from_millis(20)).await;
        }
    };
    let run = || {
        let replica = Replica::new(config.clone()).expect("good settings");
        replica.run(pending::<()>(), until("s: the register: ", 3))
    };
    let lose = async {
        until(" leads token", 3).await;
        fs::rename(&place, folder.join("away")).unwrap();
    };
    let all = async { tokio::join!(run(), run(), run(), lose) };
    let ended = timeout(PATIENCE, all).await;
    let lines = log.lines();
    assert!(ended.is_ok(), "{lines:#?}");
    assert_eq!(log.count("no leader for"), 3, "{lines:#?}");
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

fn settings(variables: &[(&str, &str)]) -> Result<ReplicaConfig, ReplicaError> {
    ReplicaConfig::from_variables("ORDERS", |name| {
        let found = variables.iter().find(|(variable, _)| *variable == name);
        found.map(|(_, value)| (*value).to_owned())
    })
}

#[test]
fn settings_with_a_register_are_taken_as_typed_or_refused_with_the_cure() {
    let folder = Folder::new();
    let register = format!("file:{}/orders", folder.display());
    let register = ("ORDERS_REGISTER", &*register);
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let taken = taken.local_addr().expect("an address").to_string();
    for (variables, parts) in [
        (
            &[register, ("ORDERS_PEERS", "a=127.0.0.1:7001")][..],
            &["ORDERS_PEERS", "ORDERS_REGISTER", "cannot be combined"][..],
        ),
        (
            &[("ORDERS_REGISTER", "postgress://db/orders")],
            &["ORDERS_REGISTER", "file:/tmp/orders"],
        ),
        (
            &[register, ("ORDERS_LISTEN", &taken)],
            &["ORDERS_LISTEN", &taken, "in use"],
        ),
        (
            &[register, ("ORDERS_TLS_DIR", "/nowhere")],
            &[
                "ORDERS_TLS_DIR",
                "/nowhere",
                "the directory must contain ca.crt",
            ],
        ),
    ] {
        let error = settings(variables).and_then(Replica::new).unwrap_err();
        for part in parts {
            assert!(error.to_string().contains(part), "{error} lacks {part:?}");
        }
    }
    let error = Replica::tuned(settings(&[register]).unwrap(), |it| it).unwrap_err();
    assert!(error.to_string().contains("`Replica::new`"), "{error}");

    let typed = format!(" \"{}\" ", register.1);
    let typed = settings(&[("ORDERS_REGISTER", &typed), ("ORDERS_PEERS", " ")]).unwrap();
    drop(Replica::new(typed).expect("the same register"));
}
