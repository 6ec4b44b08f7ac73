//! Replicas with a job and shares, as processes, and all the work that they have done.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use streamraft::Register;
use streamraft::register::{Opened, open};
use streamraft::register_election::{Record, ReplicaId};
use support::folder::Folder;
use support::harness::{Child, Harness};
use support::program::name_of_test;
use support::{PATIENCE, until_async};
use tokio::time::sleep;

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
type Term = (String, u64, usize);

pub(super) struct Service {
    running: Vec<Child>,
    harness: RefCell<Harness>,
    /// The dates of the first and the last round of each term.
    terms: RefCell<BTreeMap<Term, (u128, u128)>>,
    register: Opened,
    _folder: Folder,
}

impl Service {
    /// Starts replicas on a new register with this value.
    pub(super) async fn start(count: usize, value: &str) -> Self {
        let folder = Folder::new();
        let address = format!("file:{}/orders", folder.display());
        let register = open(&address, "orders").unwrap();
        register.swap(None, value.into()).await.unwrap().unwrap();
        let own = env::current_exe().unwrap().into();
        let mut command = Command::new(env::var_os("STREAMRAFT_REPLICA").unwrap_or(own));
        let test = name_of_test(module_path!(), "replica");
        command.args(["--exact", &test, "--ignored", "--nocapture"]);
        command.env("ORDERS_REGISTER", &address);
        let harness = Harness::default();
        Self {
            running: (0..count).map(|_| harness.start(&mut command)).collect(),
            harness: RefCell::new(harness),
            terms: RefCell::default(),
            register,
            _folder: folder,
        }
    }

    /// All terms so far, with the dates of their first and last round.
    fn terms(&self) -> BTreeMap<Term, (u128, u128)> {
        let mut terms = self.terms.borrow_mut();
        for line in self.harness.borrow_mut().unread() {
            if let [at, work, token] = line.text.split(' ').collect::<Vec<_>>()[..]
                && let (Ok(at), Ok(token)) = (at.parse(), token.parse())
            {
                let term = (work.to_owned(), token, line.by);
                terms.entry(term).or_insert((at, at)).1 = at;
            }
        }
        terms.clone()
    }

    pub(super) fn has_logged(&self, text: &str) -> bool {
        self.running.iter().any(|it| it.output().contains(text))
    }

    pub(super) async fn record(&self) -> Option<Record<ReplicaId>> {
        Record::decode(&self.register.read().await.ok()??.value)
    }

    /// Waits until all work goes on, evenly divided, and all followers are members. Returns the replicas, and all terms so far.
    pub(super) async fn settle(&self) -> (Vec<ReplicaId>, Vec<Term>) {
        let since = UNIX_EPOCH.elapsed().unwrap().as_nanos();
        sleep(Duration::from_millis(50)).await;
        until_async(PATIENCE, async || {
            let terms = self.terms();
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
            let owned = |child: &Child| owners.values().filter(|it| **it == child.number).count();
            let owned: BTreeSet<usize> = self.running.iter().map(owned).collect();
            let is_even = owned.last().unwrap() - owned.first().unwrap() <= 1;
            let record = self.record().await.into_iter();
            let seats: Vec<ReplicaId> = record
                .flat_map(|it| it.leader.into_iter().chain(it.members))
                .collect();
            if all_work && is_even && seats.len() == self.running.len() {
                return Ok((seats, terms.into_keys().collect()));
            }
            Err(format!("{seats:?} {owners:?}"))
        })
        .await
    }
}
