//! The example `routing` as real processes: no acknowledged visit is lost.
//!
//! `STREAMRAFT_ROUNDS` sets the number of rolling updates (2 by default).

use std::collections::{BTreeSet, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::thread::{sleep, spawn};
use std::time::Duration;

use support::folder::Folder;
use support::harness::{Child, Harness};
use support::program::of_example;
use support::seeds::number;
use support::until;

use super::service::Connection;

const CUSTOMERS: u64 = 20;
const CLIENTS: usize = 6;

/// The customer whose visits serve as readiness probes.
const PROBE: u64 = CUSTOMERS;

struct Example {
    process: Child,
    address: SocketAddr,
    _harness: Harness,
}

impl Example {
    /// Starts the example with the command from its documentation, and waits until it has served a request.
    fn start(folder: &Folder, variables: &[(&str, &str)]) -> Self {
        let mut command = Command::new(of_example("routing"));
        let register = format!("file:{}", folder.join("orders").display());
        command.env("ORDERS_REGISTER", register);
        command.envs(variables.iter().copied());
        let mut harness = Harness::default();
        let process = harness.start(&mut command);
        let first = harness.find("the address", |line| (!line.is_stderr).then_some(line.text));
        let url = first.strip_prefix("try: curl -X POST http://").unwrap();
        let address = url.strip_suffix("/customers/alice").unwrap();
        let address = address.parse().unwrap();
        until(|| Connection::open(address).is_ok_and(|it| visit(it, PROBE).is_ok()));
        Self {
            process,
            address,
            _harness: harness,
        }
    }

    /// Repeats a request until it is served, and returns the number of that visit.
    fn next_count(&self, customer: u64) -> u64 {
        until(|| visit(Connection::open(self.address).unwrap(), customer).ok())
    }

    /// Waits for the exit after SIGTERM, and returns the warnings in the log.
    fn exit(mut self) -> Vec<String> {
        let (status, log) = self.process.finish();
        assert!(status.success());
        let warnings = log.lines().filter(|it| it.contains("WARN"));
        warnings.map(str::to_owned).collect()
    }
}

/// Returns the number of this visit.
fn visit(mut connection: Connection, customer: u64) -> io::Result<u64> {
    let (status, body) = connection.post(customer, Duration::ZERO)?;
    if status != 200 {
        return Err(io::Error::other(format!("{status}: {body}")));
    }
    let text = body.strip_prefix("visit ").unwrap();
    let (count, token) = text.split_once(" with token ").unwrap();
    token.parse::<streamraft::Token>().unwrap();
    Ok(count.parse().unwrap())
}

/// A load balancer, and the results of its requests by customer.
#[derive(Default)]
struct Load {
    endpoints: Mutex<Vec<SocketAddr>>,
    results: Mutex<Vec<(u64, io::Result<u64>)>>,
    is_over: AtomicBool,
}

impl Load {
    /// The reference is weak, so that a failed test ends its clients.
    fn client(load: &Weak<Self>) {
        let random = |below: u64| RandomState::new().hash_one(()) % below;
        let is_running = |load: &Arc<Self>| !load.is_over.load(Ordering::Relaxed);
        while let Some(load) = load.upgrade().filter(is_running) {
            let endpoints = load.endpoints.lock().unwrap().clone();
            let address = endpoints[random(endpoints.len() as u64) as usize];
            if let Ok(connection) = Connection::open(address) {
                let customer = random(CUSTOMERS);
                let result = visit(connection, customer);
                load.results.lock().unwrap().push((customer, result));
            }
            drop(load);
            sleep(Duration::from_millis(5));
        }
    }

    fn send_to(&self, replicas: &VecDeque<Example>) {
        *self.endpoints.lock().unwrap() = replicas.iter().map(|it| it.address).collect();
    }

    /// Waits until each customer has been served again, so that each handover follows a change.
    fn await_all_customers(&self) {
        let seen = self.results.lock().unwrap().len();
        until(|| {
            let results = self.results.lock().unwrap();
            let served = results[seen..].iter().filter(|(_, it)| it.is_ok());
            let served: BTreeSet<u64> = served.map(|(customer, _)| *customer).collect();
            served.len() == CUSTOMERS as usize
        });
    }
}

#[derive(Debug, Default)]
struct Report {
    requests: usize,
    failures: Vec<String>,
    /// Acknowledged visits that a later count does not include.
    lost: usize,
    warnings: Vec<String>,
}

/// Replaces each of three replicas repeatedly under load. Then stops them all, and asks a new replica for the counts.
fn rolling_updates() -> Report {
    let (folder, load, mut report) = (Folder::new(), Arc::<Load>::default(), Report::default());
    // The longest promise that shares allow.
    let start = || Example::start(&folder, &[("ORDERS_PROMISE", "1s")]);
    let mut replicas: VecDeque<Example> = (0..3).map(|_| start()).collect();
    load.send_to(&replicas);
    let clients = [(); CLIENTS].map(|()| {
        let load = Arc::downgrade(&load);
        spawn(move || Load::client(&load))
    });
    for _ in 0..number("STREAMRAFT_ROUNDS").unwrap_or(2) {
        // As in Kubernetes, the update continues while the previous replica is still terminating.
        let terminating = [(); 3].map(|()| {
            replicas.push_back(start());
            let old = replicas.pop_front().unwrap();
            old.process.signal("TERM");
            load.send_to(&replicas);
            load.await_all_customers();
            old
        });
        let warnings = terminating.into_iter().flat_map(Example::exit);
        report.warnings.extend(warnings);
    }
    load.is_over.store(true, Ordering::Relaxed);
    clients.into_iter().for_each(|it| it.join().unwrap());
    replicas.iter().for_each(|it| it.process.signal("TERM"));
    let warnings = replicas.into_iter().flat_map(Example::exit);
    report.warnings.extend(warnings);

    let (last, results) = (start(), load.results.lock().unwrap());
    for customer in 0..CUSTOMERS {
        let own = || results.iter().filter(|it| it.0 == customer).map(|it| &it.1);
        let (requests, saved) = (own().count(), last.next_count(customer) - 1);
        assert!(saved <= requests as u64, "a visit was counted twice");
        // After a loss, the next owner hands out the same numbers again, or the saved count stays below them.
        let kept: BTreeSet<u64> = own().flatten().copied().filter(|it| *it <= saved).collect();
        report.lost += own().flatten().count() - kept.len();
        report.requests += requests;
        let failures = own().filter_map(|it| Some(it.as_ref().err()?.to_string()));
        report.failures.extend(failures);
    }
    report
}

#[test]
fn rolling_updates_under_load_lose_no_visit() {
    let report = rolling_updates();
    println!("{report:#?}");
    assert_eq!(report.lost, 0);
}

#[test]
fn the_example_counts_visits_in_one_place_whichever_replica_is_asked() {
    let folder = Folder::new();
    let directory = folder.join("counts");
    let variables = [("VISITS_DIR", directory.to_str().unwrap())];
    let replicas = [(); 2].map(|()| Example::start(&folder, &variables));
    // A visit that an overloaded host has failed may still count.
    assert!((0..20).any(|_| replicas[0].next_count(7) + 1 == replicas[1].next_count(7)));
    assert!(directory.is_dir() && !folder.join("orders.visits").exists());
}
