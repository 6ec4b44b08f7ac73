//! A program written against commit 0c803b8, with what that commit has added: `access`, `outcome`, `close_transport`, the tools for tests
//! of replicated state, `cheap_copy`, `is_ready`, `recover_from`, `RemoteClient::close` and new errors. It also names the auto traits of
//! the new futures.
//!
//! It is never edited. If it no longer compiles, or no longer ends well, a later release breaks its users.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::prelude::*;
use serde::{Deserialize, Serialize};
use streamraft::raft::{DiskLog, DiskLogError};
use streamraft::replicated::{
    RemoteClient, Replicated, ReplicatedHandle, RequestError, StateMachine,
};
use streamraft::store::{FileStore, FileStoreError};
use streamraft::transport::{Adapter, Both, MeshBuildError};
use streamraft::{
    Config, Error, ManualLeadership, Message, Over, ReplicaConfig, Stateful, StatefulShares, Term,
    TinyRaft, Token,
};
use support::folder::Folder;
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

/// The limit of every wait. Nothing takes that long, even on an overloaded machine.
const PATIENCE: Duration = Duration::from_secs(300);

const SECRET: &str = "0123456789abcdef0123456789abcdef";

type Failure = Box<dyn std::error::Error + Send + Sync>;

async fn soon<T>(work: impl Future<Output = T>) -> T {
    timeout(PATIENCE, work).await.expect("an end")
}

#[tokio::test(start_paused = true)]
async fn a_handover_saves_the_last_change_of_the_leaders_job() {
    let (manual, database) = (ManualLeadership::new(), Arc::new(AtomicU32::new(0)));
    let (leadership, writer) = (manual.leadership(), Arc::clone(&database));
    let (visits, keeping) = leadership.with_state(
        async |_: Token| Ok(AtomicU32::new(41)),
        async move |_: Token, visits: &AtomicU32| {
            writer.store(visits.load(Ordering::SeqCst), Ordering::SeqCst);
            Ok(())
        },
    );
    tokio::spawn(keeping);
    let job = leadership.each(async |mut term| {
        term.ending().await;
        let guard = visits.access(&term).await.unwrap();
        guard.state().fetch_add(1, Ordering::SeqCst);
    });
    let story = async {
        manual.grant();
        sleep(SECOND).await;
        manual.hand_over(20 * SECOND).await
    };
    tokio::select! {
        () = job => panic!("the job has ended"),
        has_drained = soon(story) => assert!(has_drained),
    }
    assert_eq!(database.load(Ordering::SeqCst), 42);
}

#[tokio::test(start_paused = true)]
async fn the_job_of_a_share_gets_only_the_state_of_that_share() {
    let (shares, manual) = ManualLeadership::shares(2);
    let (numbers, keeping) = shares.with_state(
        async |share: u32, _: Token| Ok(share + 10),
        async |_: u32, _: Token, _: &u32| Ok(()),
    );
    tokio::spawn(keeping);
    let mut seen = None;
    let job = manual[1].leadership().each(async |mut term| {
        let is_refused = numbers.get(0).unwrap().access(&term).await.is_err();
        seen = Some((*numbers.access(&term).await.unwrap().state(), is_refused));
        term.ending().await;
    });
    manual[1].grant();
    let _ = timeout(SECOND, job).await;
    assert_eq!(seen, Some((11, true)));
}

type Channel =
    Both<stream::Empty<io::Result<(u64, Message<u64>)>>, sink::Drain<(u64, Message<u64>)>>;

#[tokio::test(start_paused = true)]
async fn the_outcome_tells_that_the_transport_has_ended() {
    let node = || TinyRaft::new(Config::with_id(1, [1, 2]).unwrap()).unwrap();
    let ended = || -> Channel { Both::new(stream::empty(), sink::drain()) };

    let mut over = node().over(ended());
    let outcome = over.outcome();
    soon(over.by_ref().count()).await;
    soon(over.close_transport()).await.unwrap();
    assert_eq!(soon(outcome).await, Err(Error::TransportEnded));

    let node = node().stop_on(future::pending::<()>());
    let peers = Adapter::new(&node, ended());
    let outcome = peers.outcome();
    let ((to_peers, from_peers), (to_node, from_node)) = (peers.split(), node.split());
    let forwards = future::try_join(from_node.forward(to_peers), from_peers.forward(to_node));
    soon(forwards).await.unwrap();
    assert_eq!(soon(outcome).await, Err(Error::TransportEnded));
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Counter(u64);

impl StateMachine for Counter {
    type Command = u64;
    type Answer = u64;
    const RULES: u32 = 2;

    fn apply(&mut self, amount: u64, rules: u32) -> u64 {
        self.0 += amount * u64::from(rules);
        self.0
    }

    fn cheap_copy(&self) -> Option<Self> {
        Some(self.clone())
    }
}

#[tokio::test(start_paused = true)]
async fn a_state_machine_is_tested_without_a_cluster() -> Result<(), Failure> {
    assert_eq!(Replicated::<Counter>::check([4, 3])?, [8, 14]);
    assert_eq!(Replicated::<Counter>::check_with_rules(1, [4, 3])?, [4, 7]);
    assert!(Replicated::<Counter>::check_with_rules(3, [4]).is_err());

    let counter = soon(ReplicatedHandle::<Counter>::in_memory()).await?;
    assert_eq!(counter.write(4).await?, 8);
    assert!(counter.is_ready());
    Ok(())
}

#[tokio::test]
async fn a_closed_client_can_be_used_again_and_a_stopped_node_is_not_ready() -> Result<(), Failure>
{
    let folder = Folder::new();
    let config = ReplicaConfig::new("counter", [""; 0], &*folder);
    let _: ReplicaConfig = config.clone().recover_from("a=920123456789.17-3fa2c1d0");
    let node = Replicated::<Counter>::new(config)?.allow_rules(1);
    let node = node.serve_clients("127.0.0.1:0", SECRET)?;
    let (counter, address) = (node.handle(), node.client_addr().unwrap().to_string());
    let client = RemoteClient::<Counter>::new([address], SECRET)?.with_timeout(PATIENCE);
    let story = async {
        for total in [4, 8] {
            assert_eq!(client.write(4).await, Ok(total));
            assert_eq!(client.close().await, Ok(()));
        }
    };
    soon(node.run(future::pending::<()>(), story)).await?;
    assert!(!counter.is_ready());
    Ok(())
}

/// Postcard cannot read an untagged enum.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Number(u64),
}

#[test]
fn the_new_errors_can_be_matched() {
    let (folder, id) = (Folder::new(), Untagged::Number(1));
    let votes = FileStore::open(folder.join("vote"), id.clone(), "orders");
    assert!(matches!(votes, Err(FileStoreError::UnusableId { .. })));
    let log = DiskLog::open(folder.join("log"), &id, "orders");
    assert!(matches!(log, Err(DiskLogError::UnusableId { .. })));
    let _ = |error: MeshBuildError| matches!(error, MeshBuildError::UnusableId { .. });
    assert!(RequestError::UnreadableAnswer(String::new()).may_have_been_applied());
}

#[test]
fn the_new_futures_keep_their_auto_traits() {
    fn is_send(_: impl Send) {}
    fn is_shared(_: impl Send + Sync) {}
    fn is_spawnable(_: impl Send + 'static) {}
    let _ = |state: &Stateful<u8>, states: &StatefulShares<u8>, term: &Term| {
        is_shared(state.access(term));
        is_shared(states.access(term));
    };
    let _ = |over: &mut Over<TinyRaft<u64>, Channel>, peers: &Adapter<TinyRaft<u64>, Channel>| {
        is_spawnable(over.outcome());
        is_spawnable(peers.outcome());
        is_send(over.close_transport());
    };
    let _ = |client: &RemoteClient<Counter>| is_send(client.close());
    is_spawnable(ReplicatedHandle::<Counter>::in_memory());
}
