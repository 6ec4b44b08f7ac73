//! Replicas of a service: their job under deployments, and the example `service` as processes.

use std::cell::RefCell;
use std::collections::BTreeMap;
#[cfg(target_os = "linux")]
use std::net::{Ipv4Addr, Ipv6Addr, TcpStream};
use std::time::Duration;

use futures::future::{join_all, pending};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use streamraft::raft::{DiskLog, LogLimits, Raft, RaftMessage};
use streamraft::{Replica, ReplicaConfig, ReplicaHandle, Token};
use tokio::sync::oneshot;
use tokio::task::LocalSet;
use tokio::time::{sleep, timeout};
use tracing::Level;

use support::folder::{Folder, when_free};
use support::reserved_port::ReservedPort;
use support::{PATIENCE, until_async};

const ROUND: Duration = Duration::from_millis(20);

/// The work of all replicas: the replica, its token, and whether a round begins or ends.
type Ledger = RefCell<Vec<(usize, Token, bool)>>;

/// Three replicas that can be restarted any number of times.
struct Replicas {
    folder: Folder,
    ports: [ReservedPort; 3],
    ledger: Ledger,
}

const IDS: [&str; 3] = ["a", "b", "c"];

impl Replicas {
    fn new() -> Self {
        Self {
            folder: Folder::new(),
            ports: [(); 3].map(|()| ReservedPort::new().expect("a free port")),
            ledger: Ledger::default(),
        }
    }

    fn config(&self, index: usize) -> ReplicaConfig {
        let peers = IDS.iter().zip(&self.ports);
        let peers = peers.map(|(id, port)| format!("{id}={}", port.address()));
        let own = IDS[index];
        ReplicaConfig::new("orders", peers, &*self.folder)
            .id(own)
            .listen(self.ports[index].address().to_string())
            .service(format!("http://{own}"))
    }

    /// Runs a replica until it is told to stop, with a job whose rounds take a while.
    async fn run(&self, index: usize, stop: oneshot::Receiver<()>) {
        let member = Replica::new(self.config(index)).expect("good settings");
        let leadership = member.leadership();
        let job = leadership.each(async |mut term| {
            while term.tick(ROUND / 2).await {
                let note = |begins| self.ledger.borrow_mut().push((index, term.token(), begins));
                note(true);
                sleep(ROUND).await;
                note(false);
            }
        });
        let ended = member.run(job, stop).await;
        ended.expect("the folder can be written");
    }

    /// The replica that finished the last completed round.
    fn last_ended(&self) -> Option<usize> {
        let ledger = self.ledger.borrow();
        let last = ledger.iter().rev().find(|(_, _, begins)| !begins);
        last.map(|(index, _, _)| *index)
    }

    async fn rounds_of_another(&self, than: Option<usize>) -> usize {
        let found = async {
            loop {
                let last = self.last_ended();
                if let Some(index) = last.filter(|index| Some(*index) != than) {
                    return index;
                }
                sleep(ROUND / 4).await;
            }
        };
        found.await
    }
}

#[tokio::test]
async fn a_rolling_update_interrupts_and_repeats_no_round() {
    let replicas = Replicas::new();
    let mut running = FuturesUnordered::new();
    let mut stops = BTreeMap::new();
    let start = |index| {
        let (stop, stopped) = oneshot::channel();
        (
            stop,
            replicas
                .run(index, stopped)
                .map(move |()| index)
                .boxed_local(),
        )
    };
    for index in 0..3 {
        let (stop, replica) = start(index);
        stops.insert(index, stop);
        running.push(replica);
    }
    let update = async {
        for _ in 0..2 {
            for index in 0..3 {
                let leader = tokio::select! {
                    leader = replicas.rounds_of_another(None) => leader,
                    ended = running.next() => panic!("{ended:?} has ended"),
                };
                let stop = stops.remove(&index).expect("it runs");
                stop.send(()).expect("it listens");
                assert_eq!(running.next().await, Some(index));
                let (stop, replica) = start(index);
                stops.insert(index, stop);
                running.push(replica);
                if leader == index {
                    tokio::select! {
                        _ = replicas.rounds_of_another(Some(leader)) => {}
                        ended = running.next() => panic!("{ended:?} has ended"),
                    }
                }
            }
        }
    };
    timeout(PATIENCE, update).await.expect("in time");
    drop(running);
    let ledger = replicas.ledger.take();
    for round in ledger.chunks(2) {
        if let [begin, end] = round {
            assert_eq!(
                (begin.0, begin.1, true),
                (end.0, end.1, begin.2 && !end.2),
                "{ledger:?}"
            );
        }
    }
    assert!(
        ledger.is_sorted_by_key(|(_, token, _)| *token),
        "{ledger:?}"
    );
}

#[tokio::test]
async fn replicas_know_the_leaders_address_and_an_unfit_leader_steps_down() {
    let replicas = Replicas::new();
    let mut members: Vec<_> = (0..3)
        .map(|index| Replica::new(replicas.config(index)).expect("good settings"))
        .collect();
    let handles: Vec<_> = members.iter().map(Replica::handle).collect();
    let agreed = || {
        let addresses: Vec<_> = handles.iter().map(ReplicaHandle::leader_address).collect();
        let leader = handles
            .iter()
            .position(|handle| handle.leadership().is_leader())?;
        let expected = format!("http://{}", IDS[leader]);
        let all = addresses
            .iter()
            .all(|address| address.as_ref() == Some(&expected));
        all.then_some(leader)
    };
    let until = async |than: Option<usize>| {
        loop {
            if let Some(leader) = agreed().filter(|leader| Some(*leader) != than) {
                return leader;
            }
            sleep(ROUND).await;
        }
    };
    let story = async {
        let first = until(None).await;
        handles[first].set_fit(false);
        until(Some(first)).await;
        assert!(handles.iter().all(ReplicaHandle::is_alive));
    };
    let runs = join_all(
        members
            .drain(..)
            .map(|member| member.run(pending::<()>(), pending::<()>())),
    );
    tokio::select! {
        story = timeout(PATIENCE, story) => story.expect("in time"),
        ended = runs => panic!("{ended:?}"),
    }
    assert!(!handles.iter().any(ReplicaHandle::is_alive));
}

#[tokio::test]
async fn a_job_that_never_ends_is_dropped_after_the_drain_timeout() {
    let folder = Folder::new();
    let config = ReplicaConfig::new("orders", ["a=127.0.0.1:7000"], &*folder);
    let config = config.id("a").listen("127.0.0.1:0").drain_timeout(ROUND);
    let member = Replica::new(config).expect("good settings");
    let leadership = member.leadership();
    let (begun, has_begun) = oneshot::channel();
    let mut begun = Some(begun);
    let job = leadership.each(async |_term| {
        begun
            .take()
            .into_iter()
            .for_each(|begun| begun.send(()).expect("it is awaited"));
        pending::<()>().await;
    });
    let (log, _guard) = support::traces::listen(Level::WARN);
    let ended = timeout(PATIENCE, member.run(job, has_begun)).await;
    ended.expect("in time").expect("the folder can be written");
    let count = log.count("not finished within drain_timeout");
    assert_eq!(count, 1, "{:?}", log.lines());
}

/// A thread cannot be stopped. The process waits for it before it ends, but no longer than the drain timeout.
#[test]
fn a_hanging_thread_delays_the_end_only_until_the_drain_timeout() {
    let folder = Folder::new();
    let config = ReplicaConfig::new("orders", ["a=127.0.0.1:7000"], &*folder);
    let config = config.id("a").listen("127.0.0.1:0").drain_timeout(ROUND);
    let (go, gone) = std::sync::mpsc::channel::<()>();
    let (end, ended) = std::sync::mpsc::channel();
    let program = std::thread::spawn(move || {
        let (log, _guard) = support::traces::listen(Level::WARN);
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        runtime.block_on(async {
            let member = Replica::new(config).expect("good settings");
            let (begun, has_begun) = oneshot::channel();
            let mut work = Some((begun, gone));
            let job = member.leadership().each(async |term| {
                let Some((begun, gone)) = work.take() else {
                    return;
                };
                let hangs = term.spawn_blocking(move |_| gone.recv());
                begun.send(()).expect("it is awaited");
                let _ = hangs.await;
            });
            let ended = member.run(job, has_begun).await;
            ended.expect("the folder can be written");
        });
        drop(runtime);
        assert_eq!(log.count("blocking work is still running"), 1);
        end.send(()).expect("it is awaited");
    });
    ended.recv_timeout(PATIENCE).expect("in time");
    go.send(()).expect("the work has not ended");
    program.join().expect("no panic");
}

/// If a job blocks its own replica, the warning must name the job, not the network.
#[tokio::test]
async fn a_job_that_blocks_its_thread_is_named() {
    let folder = Folder::new();
    let config = ReplicaConfig::new("orders", ["a=127.0.0.1:7000"], &*folder);
    let member = Replica::new(config.id("a").listen("127.0.0.1:0")).expect("good settings");
    let (log, _guard) = support::traces::listen(Level::WARN);
    let (done, is_done) = oneshot::channel();
    let mut done = Some(done);
    let job = member.leadership().each(async |_term| {
        std::thread::sleep(Duration::from_secs(1));
        if let Some(done) = done.take() {
            done.send(()).expect("it is awaited");
        }
    });
    let ended = timeout(PATIENCE, member.run(job, is_done)).await;
    ended.expect("in time").expect("the folder can be written");
    let count = log.count("the job has blocked its thread for 1");
    assert_eq!(count, 1, "{:?}", log.lines());
}

#[tokio::test]
async fn a_replica_whose_job_keeps_failing_hands_over() {
    let replicas = Replicas::new();
    let works_at = RefCell::new(None);
    let fails_at = RefCell::new(None);
    let runs = (0..3).map(async |index| {
        let member = Replica::new(replicas.config(index)).expect("good settings");
        let leadership = member.leadership();
        let job = leadership.try_each(async |mut term| {
            // The first leader cannot reach the database.
            if *fails_at.borrow_mut().get_or_insert(index) == index {
                return Err("no connection".into());
            }
            works_at.replace(Some(index));
            term.ending().await;
            Ok(())
        });
        member.run(job, pending::<()>()).await
    });
    let works = async {
        while works_at.borrow().is_none() {
            sleep(ROUND).await;
        }
    };
    tokio::select! {
        works = timeout(PATIENCE, works) => works.expect("in time"),
        ended = join_all(runs) => panic!("{ended:?}"),
    }
}

/// Polls these replicas until the other future is done.
async fn drive<T>(members: &mut [Replica], other: impl Future<Output = T>) -> T {
    let all = join_all(
        members
            .iter_mut()
            .map(|member| member.for_each(async |_| {})),
    );
    tokio::select! {
        _ = all => panic!("a replica has ended"),
        done = timeout(PATIENCE, other) => done.expect("in time"),
    }
}

#[tokio::test]
async fn a_replica_without_a_leader_says_what_it_waits_for() {
    let (log, _guard) = support::traces::listen(Level::INFO);
    let replicas = Replicas::new();
    let member = |index| Replica::new(replicas.config(index)).expect("good settings");
    let mut members = vec![member(0)];
    let says = |text: &str| log.count(text) > 0;
    let founds = "no leader: no answer from b, c; a new cluster needs all of its nodes";
    drive(&mut members, until_async(PATIENCE, async || says(founds))).await;
    members.extend([member(1), member(2)]);
    let handle = members[0].handle();
    let leader = || handle.leadership().state().leader().cloned();
    drive(
        &mut members,
        until_async(PATIENCE, async || leader().is_some()),
    )
    .await;
    sleep(ROUND).await;
    assert!(!says("no leader for"), "{:?}", log.lines());
    members.truncate(1);
    let lost = "s: no answer from b, c; 2 of 3 voters must answer";
    drive(&mut members, until_async(PATIENCE, async || says(lost))).await;
}

#[tokio::test]
async fn a_leader_without_a_lease_does_not_send_clients_to_itself() {
    let replicas = Replicas::new();
    let member = |index| Replica::new(replicas.config(index)).expect("good settings");
    let mut members: Vec<_> = (0..3).map(member).collect();
    let handles: Vec<_> = members.iter().map(Replica::handle).collect();
    let leads = |handle: &ReplicaHandle| handle.leadership().is_leader();
    drive(
        &mut members,
        until_async(PATIENCE, async || handles.iter().any(leads)),
    )
    .await;
    let leader = handles.iter().position(leads).expect("it leads");
    let own = format!("http://{}", IDS[leader]);
    let handle = &handles[leader];
    // The other replicas are not polled. So the leader loses its lease, and then its leadership.
    let steps_down = until_async(PATIENCE, async || {
        assert!(leads(handle) || handle.leader_address().as_ref() != Some(&own));
        handle.leadership().state().leader().is_none()
    });
    drive(&mut members[leader..=leader], steps_down).await;
}

/// A replica as a process, and its reaction to signals.
#[cfg(unix)]
mod signals;

/// The example `service` as a single process.
#[cfg(unix)]
mod service;

/// The quick start on one machine must not be reachable from its network.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_replica_with_a_loopback_address_listens_only_there() {
    // While this port is taken on one address, nothing else can listen on all addresses.
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = taken.local_addr().expect("an address").port();
    let folder = Folder::new();
    let config = |own: &str| {
        let peers = [format!("a={own}:{port}"), "b=127.0.0.1:1".to_owned()];
        ReplicaConfig::new("orders", peers, &*folder).id("a")
    };
    let everywhere = Replica::new(config("10.0.0.1")).expect_err("the port is taken");
    assert!(everywhere.to_string().contains("in use"), "{everywhere}");
    drop(Replica::new(config("127.0.0.2")).expect("another address"));
}

#[tokio::test]
async fn a_job_that_is_always_busy_does_not_starve_the_replica() {
    let replicas = Replicas::new();
    let tasks = LocalSet::new();
    let mut handles = Vec::new();
    for index in 0..3 {
        let member = Replica::new(replicas.config(index)).expect("good settings");
        handles.push(member.handle());
        let job = async {
            loop {
                tokio::task::coop::consume_budget().await;
            }
        };
        tasks.spawn_local(member.run(job, pending::<()>()));
    }
    let leads = |handle: &ReplicaHandle| handle.leadership().is_leader();
    let elected = tasks.run_until(async {
        while !handles.iter().any(leads) {
            sleep(ROUND).await;
        }
    });
    timeout(PATIENCE, elected).await.expect("a leader");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_replica_listens_on_ipv6_and_ipv4() {
    let port = ReservedPort::new().expect("a free port");
    let port = port.address().port();
    let folder = Folder::new();
    let peers = [format!("a=10.0.0.1:{port}"), "b=127.0.0.1:1".to_owned()];
    let config = ReplicaConfig::new("orders", peers, &*folder).id("a");
    let _member = Replica::new(config.peers_secret("none")).expect("good settings");
    TcpStream::connect((Ipv4Addr::LOCALHOST, port)).expect("over IPv4");
    if std::net::TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() {
        TcpStream::connect((Ipv6Addr::LOCALHOST, port)).expect("over IPv6");
    } else {
        support::skip("ipv6", "the loopback interface needs the address ::1");
    }
}

/// Starts a log from a member's settings and proposes an entry. Returns the entry's index.
async fn propose(config: ReplicaConfig) -> u64 {
    let (election, mesh, folder) = config.new_cluster("always").parts().expect("good settings");
    let log = when_free(|| DiskLog::open(&folder, election.node_id(), "orders"));
    let mesh = mesh.carrying::<RaftMessage>().build().expect("a port");
    let log = log.expect("a folder");
    let raft = Raft::new(election, LogLimits::default(), log).expect("good settings");
    let client = raft.client();
    let node = raft.over(mesh).for_each(|_| async {});
    let propose = async {
        loop {
            match client.propose("an order").await {
                Ok(index) => return index,
                // The node does not lead yet.
                Err(_) => sleep(Duration::from_millis(10)).await,
            }
        }
    };
    tokio::select! { index = propose => index, () = node => panic!("it runs") }
}

#[tokio::test]
async fn the_settings_of_a_member_start_a_log_that_survives_restarts() {
    let folder = Folder::new();
    let config = ReplicaConfig::new("orders", ["a=127.0.0.1:0"], &*folder).id("A");
    let first = propose(config.clone()).await;
    assert!(
        propose(config).await > first + 1,
        "after the entry of a new leader"
    );
}
