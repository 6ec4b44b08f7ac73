//! Replicas with a job and shares, as processes, and all the work that they have done.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::fs::{self, File};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, UNIX_EPOCH};

use streamraft::Register;
use streamraft::register::{Opened, open};
use streamraft::register_election::{Record, ReplicaId};
use support::folder::Folder;
use support::process::{Output, Process};
use support::program::name_of_test;
use tokio::time::sleep;

use crate::replicas::PATIENCE;

#[path = "../../../released/mixed/replica.rs"]
mod program;

/// The shares of that program.
const SHARES: usize = 8;

#[test]
#[ignore = "the other tests start it as a process"]
fn replica() {
    if env::var_os("ORDERS_REGISTER").is_some() {
        program::main().unwrap();
    }
}

/// The job or a share, its token, and the process that works on it.
type Term = (String, u64, u32);

pub(super) struct Service {
    running: Vec<Process>,
    /// The dates of the first and the last round of each term.
    terms: Arc<Mutex<BTreeMap<Term, (u128, u128)>>>,
    register: Opened,
    address: String,
    folder: Folder,
}

impl Service {
    /// Starts replicas on a new register with this value.
    pub(super) async fn start(count: usize, value: &str) -> Self {
        let folder = Folder::new();
        let address = format!("file:{}/orders", folder.display());
        let register = open(&address, "orders").unwrap();
        register.swap(None, value.into()).await.unwrap().unwrap();
        let mut service = Self {
            running: Vec::new(),
            terms: Arc::default(),
            register,
            address,
            folder,
        };
        (0..count).for_each(|_| service.add());
        service
    }

    fn add(&mut self) {
        let own = env::current_exe().unwrap().into();
        let (test, log) = (
            name_of_test(module_path!(), "replica"),
            self.folder.join("log"),
        );
        let mut command = Command::new(env::var_os("STREAMRAFT_REPLICA").unwrap_or(own));
        command
            .args(["--exact", &test, "--ignored", "--nocapture"])
            .env("ORDERS_REGISTER", &self.address)
            .stdout(Stdio::piped())
            .stderr(File::options().create(true).append(true).open(log).unwrap());
        let mut child = Process::start(&mut command);
        let (terms, process) = (Arc::clone(&self.terms), child.id());
        child.watch(move |output| {
            if let Output::Out(line) = output
                && let [at, work, token] = line.split(' ').collect::<Vec<_>>()[..]
                && let (Ok(at), Ok(token)) = (at.parse(), token.parse())
            {
                let term = (work.to_owned(), token, process);
                terms.lock().unwrap().entry(term).or_insert((at, at)).1 = at;
            }
        });
        self.running.push(child);
    }

    pub(super) fn log(&self) -> String {
        fs::read_to_string(self.folder.join("log")).unwrap()
    }

    pub(super) async fn record(&self) -> Option<Record<ReplicaId>> {
        Record::decode(&self.register.read().await.ok()??.value)
    }

    /// Waits until all work goes on, evenly divided, and all followers are members. Returns the replicas, and all terms so far.
    pub(super) async fn settle(&self) -> (Vec<ReplicaId>, Vec<Term>) {
        let (began, since) = (Instant::now(), UNIX_EPOCH.elapsed().unwrap().as_nanos());
        loop {
            sleep(Duration::from_millis(50)).await;
            let terms = self.terms.lock().unwrap().clone();
            for (one, next) in terms.iter().zip(terms.iter().skip(1)) {
                let (((work, ..), (_, end)), ((next_work, ..), (begin, _))) = (one, next);
                assert!(
                    work != next_work || end < begin,
                    "two work: {one:?}, {next:?}"
                );
            }
            let fresh = terms.iter().filter(|(_, (_, last))| *last > since);
            let mut owners: BTreeMap<_, _> = fresh.map(|(it, _)| (&*it.0, it.2)).collect();
            let all_work = owners.remove("job").is_some() && owners.len() == SHARES;
            let owned = |child: &Process| owners.values().filter(|it| **it == child.id()).count();
            let owned: BTreeSet<usize> = self.running.iter().map(owned).collect();
            let is_even = owned.last().unwrap() - owned.first().unwrap() <= 1;
            let record = self.record().await.into_iter();
            let seats: Vec<ReplicaId> = record
                .flat_map(|it| it.leader.into_iter().chain(it.members))
                .collect();
            if all_work && is_even && seats.len() == self.running.len() {
                return (seats, terms.into_keys().collect());
            }
            assert!(
                began.elapsed() < PATIENCE,
                "{seats:?} {owners:?}\n{}",
                self.log()
            );
        }
    }
}
