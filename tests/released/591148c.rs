//! A program written against commit 591148c, with what that commit has added: replicas, registers, shares and state machines.
//!
//! It is never edited. If it no longer compiles, or no longer ends well, a later release breaks its users.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::{SinkExt, TryStreamExt, future};
use streamraft::anywhere::{
    Action, Election, Entry, Input, Outcome, Output, Record, Seat, Settings, Shares,
};
use streamraft::raft::{DiskLog, LeaderFinder, LogLimits, Raft};
use streamraft::register::{self, Opened, Register, RegisterError, Versioned};
use streamraft::sim::Cluster;
use streamraft::{Command, Error, Member, MemberConfig, Replica, Token};
use tokio::time::{sleep, timeout};

const TICK: Duration = Duration::from_millis(20);

/// The limit of every wait. Nothing takes that long, even on a busy machine.
const PATIENCE: Duration = Duration::from_secs(300);

async fn soon<T>(work: impl Future<Output = T>) -> T {
    timeout(PATIENCE, work).await.expect("an end")
}

async fn until(is_done: impl Fn() -> bool) {
    while !is_done() {
        sleep(TICK).await;
    }
}

/// A folder that is gone with the test.
struct Folder(PathBuf);

impl Folder {
    fn new(name: &str) -> Self {
        let name = format!("streamraft-591148c-{name}-{}", std::process::id());
        let path = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&path).unwrap();
        Self(path)
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// A register in memory: the number of all writes, which survives a deletion, and the value.
#[derive(Clone, Default)]
struct Slot(Arc<Mutex<(u64, Option<Versioned>)>>);

impl Register for Slot {
    type Error = Infallible;

    async fn read(&self) -> Result<Option<Versioned>, Infallible> {
        Ok(self.0.lock().unwrap().1.clone())
    }

    async fn swap(
        &self,
        before: Option<String>,
        value: Vec<u8>,
    ) -> Result<Option<String>, Infallible> {
        let (writes, stored) = &mut *self.0.lock().unwrap();
        if stored.as_ref().map(|stored| &stored.version) != before.as_ref() {
            return Ok(None);
        }
        *writes += 1;
        let version = writes.to_string();
        *stored = Some(Versioned { version, value });
        Ok(Some(writes.to_string()))
    }
}

impl Slot {
    /// A register with an empty value, which says that nobody leads yet.
    async fn prepared() -> Self {
        let slot = Self::default();
        slot.swap(None, Vec::new()).await.unwrap();
        slot
    }

    fn replica(&self, service: &str) -> Replica {
        let config = MemberConfig::new("orders", [""; 0], "");
        let config = config.address("127.0.0.1").service(service);
        Replica::with_register(&config, self.clone()).unwrap()
    }

    async fn record(&self) -> Record<Seat> {
        Record::decode(&self.read().await.unwrap().unwrap().value).unwrap()
    }
}

/// Runs a replica until its job has done one round on a thread. Returns the token of that round.
async fn one_round(replica: Replica) -> Token {
    let (tell, mut told) = tokio::sync::watch::channel(None);
    let job = tokio::spawn(replica.leadership().each(async move |mut term| {
        let round = term.spawn_blocking(|term| (!term.is_ending()).then(|| term.token()));
        if let Some(token) = round.await {
            tell.send_replace(Some(token));
        }
        term.ending().await;
    }));
    let stop = async { told.wait_for(Option::is_some).await.is_ok() };
    soon(replica.run(job, stop)).await.unwrap();
    told.borrow().unwrap()
}

#[tokio::test]
async fn a_register_of_its_own_and_a_file_pass_the_check() {
    let slots = vec![Slot::default(); 3];
    let delete = async || slots[0].0.lock().unwrap().1 = None;
    register::check(&slots, delete).await.unwrap();

    let folder = Folder::new("check");
    let address = format!("file:{}", folder.0.display());
    let file: Opened = register::open(&address, "orders").unwrap();
    assert!(file.is_trial() && file.server().is_none());
    let delete = async || std::fs::remove_file(folder.0.join("orders")).unwrap();
    register::check(&[file], delete).await.unwrap();
    let _: RegisterError = register::open("file:", "orders").unwrap_err();
}

#[tokio::test]
async fn the_same_job_runs_with_a_file_and_with_a_list() {
    let folder = Folder::new("job");
    let address = format!("file:{}/orders", folder.0.display());
    let variables = |name: &str| (name == "ORDERS_REGISTER").then(|| address.clone());
    let config = MemberConfig::from_variables("ORDERS", variables).unwrap();
    let first = one_round(Replica::new(config).unwrap()).await;
    let config = MemberConfig::with_register("orders", address);
    assert!(one_round(Replica::new(config).unwrap()).await > first);

    let config = MemberConfig::new("orders", ["a=127.0.0.1:0"], &folder.0).id("a");
    let mut listed = Replica::from(Member::new(config).unwrap());
    assert!(listed.shares(4).is_err());
    one_round(listed).await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_is_a_stream_and_a_sink_and_a_tool_reads_its_record() {
    let slot = Slot::prepared().await;
    let mut replica = slot.replica("http://a");
    while replica.state().lease().is_none() {
        soon(replica.try_next()).await.unwrap().unwrap();
    }
    let Seat { id, address } = slot.record().await.leader.unwrap();
    assert_eq!(replica.state().leader(), Some(&id));
    assert!(address.starts_with("127.0.0.1:"));
    let refused = replica.send(Command::SetNodes(vec![id])).await;
    assert!(matches!(refused, Err(Error::NoList)));
    replica.close().await.unwrap();
    while soon(replica.try_next()).await.unwrap().is_some() {}
    assert!(slot.record().await.is_free);
}

#[tokio::test(start_paused = true)]
async fn failed_work_is_tried_again_with_a_greater_token() {
    let mut replica = Slot::default().replica("http://a");
    let tries = [RefCell::new(Vec::new()), RefCell::new(Vec::new())];
    let job = replica.leadership().try_each(async |term| {
        tries[0].borrow_mut().push(term.token());
        Err("no connection".into())
    });
    let share = replica.shares(1).unwrap().try_each(async |_, term| {
        tries[1].borrow_mut().push(term.token());
        Err("no connection".into())
    });
    let stop = until(|| tries.iter().all(|tokens| tokens.borrow().len() > 1));
    let jobs = future::join(job, share);
    soon(replica.run(jobs, stop)).await.unwrap();
    for tokens in tries {
        assert!(tokens.borrow().is_sorted_by(|a, b| a < b), "{tokens:?}");
    }
}

#[tokio::test]
async fn two_replicas_divide_the_shares_and_one_takes_over_everything() {
    let slot = Slot::prepared().await;
    let [mut a, mut b] = ["http://a", "http://b"].map(|service| slot.replica(service));
    let (of_a, of_b) = (a.shares(4).unwrap(), b.shares(4).unwrap());
    assert!(of_a.get(3).is_some() && of_a.get(4).is_none());
    let newest = RefCell::new(BTreeMap::new());
    let work = |shares: &Shares| {
        shares.each(async |share, mut term| {
            let before = newest.borrow_mut().insert(share, term.token());
            assert!(before < Some(term.token()));
            while term.tick(TICK).await {
                let owns = |it: &Shares| it.get(share).unwrap().is_leader();
                assert!(!(owns(&of_a) && owns(&of_b)));
            }
        })
    };
    let handle = b.handle();
    let divided = until(|| {
        (of_a.owned().len(), of_b.owned().len()) == (2, 2) && handle.leader_address().is_some()
    });
    let story = async {
        a.run(work(&of_a), divided).await.unwrap();
        until(|| of_b.owned() == [0, 1, 2, 3] && handle.leadership().is_leader()).await;
    };
    soon(b.run(work(&of_b), story)).await.unwrap();
}

/// Drives elections and their register by hand, until one has a lease. Returns its id and its token.
fn elect(
    replicas: &mut BTreeMap<u8, Election<u8>>,
    written: &mut Vec<Arc<Entry<u8>>>,
    now: &mut Instant,
) -> (u8, u64) {
    for _ in 0..100_000 {
        let mut all = replicas.iter_mut();
        let (to, input) = match all.find_map(|(id, it)| Some((*id, it.poll_output()?))) {
            Some((from, Output::Send(to, message))) => (to, Input::Message(from, message)),
            Some((id, Output::Operate(number, action))) => {
                (id, Input::Done(number, operate(written, action)))
            }
            Some(_) => continue,
            None => {
                let mut all = replicas.iter();
                if let Some(leader) = all.find_map(|(id, it)| Some((*id, it.lease()?.0))) {
                    return leader;
                }
                let next = replicas.values().filter_map(Election::poll_timeout).min();
                *now = next.map_or(*now, |next| next.max(*now));
                replicas.values_mut().for_each(|it| it.handle_timeout(*now));
                continue;
            }
        };
        if let Some(replica) = replicas.get_mut(&to) {
            replica.handle(*now, input);
        }
    }
    panic!("nobody leads");
}

fn operate(written: &mut Vec<Arc<Entry<u8>>>, action: Action<u8>) -> Outcome<u8> {
    let newest = written.last().and_then(|entry| entry.version.clone());
    match action {
        Action::Read => Outcome::Read(written.last().cloned()),
        Action::Swap(before, record) if before == newest => {
            let new: Arc<str> = written.len().to_string().into();
            let version = Some(new.clone());
            written.push(Arc::new(Entry { version, record }));
            Outcome::Swapped(new)
        }
        Action::Swap(..) => Outcome::Conflict,
        _ => Outcome::Unknown,
    }
}

const SETTINGS: Settings = Settings {
    promise: Duration::from_millis(500),
    lifetime: Duration::from_secs(5),
    drain_timeout: Duration::from_secs(1),
    shares: 0,
    hold: Duration::from_secs(2),
    calm: Duration::from_secs(20),
    clock_drift: 10,
    members: 3,
    date: 1_000,
    can_lead: true,
};

#[test]
fn elections_by_hand_replace_a_leader() {
    let (mut written, mut now) = (Vec::new(), Instant::now());
    let mut replicas = BTreeMap::from([1, 2, 3].map(|id| (id, Election::new(id, SETTINGS, now))));
    let (first, token) = elect(&mut replicas, &mut written, &mut now);
    assert!(replicas.remove(&first).unwrap().leads());
    let (second, newer) = elect(&mut replicas, &mut written, &mut now);
    assert!(newer > token);
    assert_eq!(replicas[&second].leader(), Some(&second));
    assert_eq!(written.last().unwrap().record.leader, Some(second));
}

#[test]
fn simulated_replicas_replace_a_leader() {
    let mut cluster = Cluster::anywhere([1_u64, 2, 3], 0, |_| SETTINGS)
        .build(7)
        .unwrap();
    let first = cluster.settle(PATIENCE).unwrap();
    cluster.lose_power(&first).unwrap();
    assert_ne!(cluster.settle(PATIENCE).unwrap(), first);
}

#[tokio::test]
async fn a_state_machine_answers_a_remote_client() {
    let folder = Folder::new("log");
    let config = MemberConfig::new("orders", ["a=127.0.0.1:0"], &folder.0).id("a");
    let mut leader = LeaderFinder::new(config.peers().unwrap().into_keys()).unwrap();
    let (election, mesh, data) = config.parts().unwrap();
    let log = DiskLog::open(data, election.node_id(), "orders").unwrap();
    let mut raft = Raft::new(election, LogLimits::default(), log).unwrap();
    let (sum, applying) = raft.state_machine(0, |sum: &mut usize, command| {
        *sum += command.len();
        sum.to_string()
    });
    tokio::spawn(applying);
    let client = raft.client();
    let exchange = async |_, request: Bytes| {
        io::Result::Ok(client.serve(request, |_| sum.borrow().to_string()).await)
    };
    let story = async {
        let mut session = leader.session(exchange).await.unwrap();
        let request = session.request("four");
        assert_eq!(leader.run(&request, exchange).await.unwrap(), "4");
        assert_eq!(client.run(&session.request("two")).await.unwrap(), "7");
        assert_eq!(leader.read("", exchange).await.unwrap(), "7");
    };
    soon(raft.connect(mesh).unwrap().run(story)).await.unwrap();
    assert_eq!(*sum.borrow(), 7);
}
