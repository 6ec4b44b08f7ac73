//! Work divided into shares, with real processes that are killed, stopped and paused. Each owner writes to a receiver
//! that refuses old tokens.
//!
//! This also measures how long a share has no owner:
//!
//! ```text
//! STREAMRAFT_ROUNDS=20 STREAMRAFT_SHARES=1000 cargo test --release --test programs shares:: -- --nocapture
//! ```

use std::cell::Cell;
use std::collections::BTreeMap;
use std::env;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread::spawn;
use std::time::{Duration, Instant};

use metrics_exporter_prometheus::PrometheusBuilder;
use streamraft::{Replica, ReplicaConfig, Term};
use support::folder::Folder;
use support::harness::{Child, Harness};
use support::program::own_test;
use support::seeds::number;
use support::{PATIENCE, until, until_async};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt};

/// How often each kind of fault happens, and the numbers of replicas and shares.
const ROUNDS: &str = "STREAMRAFT_ROUNDS";
const REPLICAS: &str = "STREAMRAFT_REPLICAS";
const SHARES: &str = "STREAMRAFT_SHARES";

/// Set in the processes that run as replicas: the receiver's address and the replica's name.
const RECEIVER: &str = "STREAMRAFT_TEST_RECEIVER";
const WRITER: &str = "STREAMRAFT_TEST_WRITER";

/// The path prefix of the files with each replica's metrics.
const METRICS: &str = "STREAMRAFT_TEST_METRICS";

fn shares() -> u32 {
    number(SHARES).map_or(20, |shares| shares as u32)
}

#[tokio::main]
async fn replica() {
    let metrics = PrometheusBuilder::new().install_recorder();
    let metrics = metrics.expect("the first recorder");
    let [file, writer] = [METRICS, WRITER].map(|it| env::var(it).expect("a name"));
    tokio::spawn(async move {
        loop {
            // The rename prevents a reader from seeing half a file.
            let (new, whole) = (format!("{file}.{writer}"), format!("{file}{writer}"));
            std::fs::write(&new, metrics.render()).expect("a folder");
            std::fs::rename(new, whole).expect("a folder");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
    let mut replica = Replica::from_env("ORDERS").expect("good settings");
    let shares = replica.shares(shares()).expect("a good number");
    let job = shares.each(async |number, mut term| {
        // The receiver closes the connection when it refuses a token, and at the end of the test.
        let _ = write(number, &mut term).await;
    });
    let ended = replica.run(job, Replica::stop_signal()).await;
    ended.expect("there is no vote to save");
}

async fn write(number: u32, term: &mut Term) -> std::io::Result<()> {
    let receiver = env::var(RECEIVER).expect("an address");
    let stream = tokio::net::TcpStream::connect(receiver).await?;
    let (answers, mut requests) = stream.into_split();
    let mut answers = tokio::io::BufReader::new(answers).lines();
    let writer = env::var(WRITER).expect("a name");
    while term.tick(Duration::from_millis(10)).await {
        let request = format!("{writer} {number} {}\n", term.token());
        requests.write_all(request.as_bytes()).await?;
        answers
            .next_line()
            .await?
            .ok_or(std::io::ErrorKind::UnexpectedEof)?;
    }
    Ok(())
}

/// The last write for a share.
#[derive(Clone, Copy)]
struct Last {
    writer: usize,
    token: u64,
    at: Instant,
}

#[derive(Default)]
struct Ledger {
    shares: BTreeMap<u32, Last>,
    /// How long shares had no owner before another replica wrote.
    gaps: Vec<Duration>,
    refused: u64,
    writes: u64,
    /// Set if two replicas wrote with the same token.
    violation: Option<String>,
}

impl Ledger {
    fn write(&mut self, writer: usize, share: u32, token: u64) -> bool {
        let at = Instant::now();
        let last = Last { writer, token, at };
        let before = *self.shares.entry(share).or_insert(last);
        if token < before.token {
            self.refused += 1;
            return false;
        }
        if writer != before.writer {
            if token == before.token {
                let text = format!(
                    "{writer} and {} write to {share} with {token}",
                    before.writer
                );
                self.violation = Some(text);
            }
            self.gaps.push(at - before.at);
        }
        self.writes += 1;
        self.shares.insert(share, last);
        true
    }
}

fn receive(stream: TcpStream, ledger: &Mutex<Ledger>) -> std::io::Result<()> {
    let mut answers = stream.try_clone()?;
    for line in BufReader::new(stream).lines() {
        let line = line?;
        let mut words = line
            .split(' ')
            .map(|word| word.parse::<u64>().expect("a number"));
        let mut next = || words.next().expect("three numbers");
        let (writer, share, token) = (next() as usize, next() as u32, next());
        if !ledger.lock().expect("no panic").write(writer, share, token) {
            return Ok(());
        }
        answers.write_all(b"ok\n")?;
    }
    Ok(())
}

struct Service {
    receiver: String,
    ledger: Arc<Mutex<Ledger>>,
    running: BTreeMap<usize, Child>,
    harness: Harness,
    folder: Folder,
    started: usize,
}

impl Service {
    fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let receiver = listener.local_addr().expect("an address").to_string();
        let ledger = Arc::new(Mutex::new(Ledger::default()));
        let shared = Arc::clone(&ledger);
        spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let ledger = Arc::clone(&shared);
                spawn(move || receive(stream, &ledger));
            }
        });
        Self {
            folder: Folder::new(),
            receiver,
            ledger,
            running: BTreeMap::new(),
            harness: Harness::default(),
            started: 0,
        }
    }

    fn start(&mut self) {
        self.started += 1;
        let mut command = own_test(module_path!(), "each_share_has_one_writer_whatever_happens");
        command
            .env(
                "ORDERS_REGISTER",
                format!("file:{}", self.folder.join("orders").display()),
            )
            .env(METRICS, self.folder.join("metrics"))
            .env(RECEIVER, &self.receiver)
            .env(WRITER, self.started.to_string());
        let process = self.harness.start(&mut command);
        self.running.insert(self.started, process);
    }

    /// Waits until these replicas write for all shares, counting writes since `from`. With `is_even`, each must have
    /// about the same number.
    fn settle(&self, from: Instant, replicas: &[usize], is_even: bool) {
        let all = shares() as usize;
        until(|| {
            let mut loads: BTreeMap<usize, usize> = replicas.iter().map(|id| (*id, 0)).collect();
            let ledger = self.ledger.lock().expect("no panic");
            for last in ledger.shares.values().filter(|last| last.at > from) {
                *loads.entry(last.writer).or_default() += 1;
            }
            drop(ledger);
            let (least, most) = (loads.values().min(), loads.values().max());
            let is_right = !is_even || most.unwrap_or(&0) - least.unwrap_or(&0) <= 1;
            if is_right && loads.values().sum::<usize>() == all && loads.len() == replicas.len() {
                return Ok(());
            }
            Err(format!("{loads:?} of {all}"))
        });
    }

    /// The sum of a metric over all replicas that have ever run.
    fn metric(&self, name: &str) -> f64 {
        let files = (1..=self.started).map(|id| self.folder.join(format!("metrics{id}")));
        let texts = files.filter_map(|file| std::fs::read_to_string(file).ok());
        let values = texts.flat_map(|text| {
            let lines = text.lines().filter_map(|line| line.strip_prefix(name));
            let values = lines.filter_map(|value| value.split_once(' ')?.1.parse().ok());
            values.collect::<Vec<f64>>()
        });
        values.sum()
    }

    fn all(&self) -> Vec<usize> {
        self.running.keys().copied().collect()
    }
}

#[test]
fn each_share_has_one_writer_whatever_happens() {
    if env::var_os(WRITER).is_some() {
        return replica();
    }
    let mut service = Service::new();
    for _ in 0..number(REPLICAS).unwrap_or(3) {
        service.start();
    }
    service.settle(Instant::now(), &service.all(), true);
    let rounds = number(ROUNDS);
    for round in 0..rounds.unwrap_or(1) as usize {
        for (step, signal) in ["TERM", "STOP", "KILL"].into_iter().enumerate() {
            let all = service.all();
            let victim = all[(round + step) % all.len()];
            service.ledger.lock().expect("no panic").gaps.clear();
            let from = Instant::now();
            service.running[&victim].signal(signal);
            let others: Vec<usize> = all.into_iter().filter(|id| *id != victim).collect();
            // The last writes of the victim may still arrive.
            service.settle(from + Duration::from_millis(100), &others, false);
            let mut gaps = std::mem::take(&mut service.ledger.lock().expect("no panic").gaps);
            gaps.sort_unstable();
            println!(
                "{signal}: {} shares moved, without an owner for {:?} (median) and {:?} (most)",
                gaps.len(),
                gaps.get(gaps.len() / 2).unwrap_or(&Duration::ZERO),
                gaps.last().unwrap_or(&Duration::ZERO),
            );
            if signal == "STOP" {
                service.running[&victim].signal("CONT");
            } else {
                let status = service.running.remove(&victim).expect("it ran").wait();
                assert_eq!(status.success(), signal == "TERM");
                service.start();
            }
            // After a replica is lost, new replicas wait for 20 s.
            let is_even = rounds.is_some() || signal == "TERM";
            service.settle(Instant::now(), &service.all(), is_even);
        }
    }
    let ledger = service.ledger.lock().expect("no panic");
    assert_eq!(ledger.violation, None);
    println!(
        "{} writes, {} of them refused",
        ledger.writes, ledger.refused
    );
}

#[test]
fn metrics_show_that_shares_have_moved_and_how_long_they_had_no_owner() {
    let mut service = Service::new();
    service.start();
    service.start();
    service.settle(Instant::now(), &service.all(), true);
    let moves = || service.metric("streamraft_share_moves_total");
    let gaps = || service.metric("streamraft_share_free_seconds_count");
    let before = (moves(), gaps());
    service.running[&2].signal("KILL");
    let moved = f64::from(shares() / 2);
    until(|| match (moves(), gaps()) {
        now if now.0 >= before.0 + moved && now.1 >= before.1 + moved => Ok(()),
        now => Err(format!("{now:?} after {before:?}")),
    });
}

/// The replica should no longer lead, but can do all other work.
#[tokio::test]
async fn a_single_job_that_fails_costs_no_shares() {
    let folder = Folder::new();
    let register = format!("file:{}", folder.join("orders").display());
    let config = ReplicaConfig::with_register("orders", register);
    let mut replica = Replica::new(config).unwrap();
    let shares = replica.shares(20).unwrap();
    let failures = Cell::new(0);
    let single = replica.leadership().try_each(async |_| {
        failures.set(failures.get() + 1);
        Err("no connection".into())
    });
    let each =
        shares.each(async |_, mut term| while term.tick(Duration::from_millis(100)).await {});
    // After the third failure, the replica counts as unfit to lead.
    let end = until_async(PATIENCE, async || {
        failures.get() >= 4 && shares.owned().len() >= 20
    });
    let job = async { tokio::join!(single, each) };
    replica.run(job, end).await.unwrap();
}

#[test]
fn a_number_of_shares_that_cannot_be_is_refused_with_the_cure() {
    let folder = Folder::new();
    let register = format!("file:{}", folder.join("orders").display());
    let config = ReplicaConfig::with_register("orders", register);
    let refusal = |replica: &mut Replica, shares| {
        let refused = replica.shares(shares);
        refused.map(drop).map_err(|error| error.to_string())
    };
    let mut replica = Replica::new(config.clone()).unwrap();
    for wrong in [0, 10_001, 100_000] {
        let refused = refusal(&mut replica, wrong).unwrap_err();
        assert!(refused.contains("1 to 10000"), "{refused}");
    }
    assert_eq!(refusal(&mut replica, 20), Ok(()));
    assert_eq!(refusal(&mut replica, 20), Ok(()));
    let refused = refusal(&mut replica, 30).unwrap_err();
    assert!(refused.contains("once"), "{refused}");

    let config = ReplicaConfig::new("orders", ["a=127.0.0.1:0"], &*folder).id("a");
    let mut replica = Replica::new(config).unwrap();
    let refused = refusal(&mut replica, 20).unwrap_err();
    assert!(refused.contains("register"), "{refused}");
}
