//! Clients that have not read the register interrupt no work. The sockets are real, because simulated replicas admit every peer.

mod client;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::pending;
use std::time::Duration;

use futures::future::{join, join_all};
use streamraft::register_election::ReplicaId;
use streamraft::{Replica, ReplicaConfig, Term, Token};
use support::row::Row;
use support::store::{Fault, Store};
use support::traces::listen;
use support::{PATIENCE, until_async};
use tokio::time::{sleep, timeout};
use tracing::Level;

use client::{REFUSAL, foreign_record, is_refused_by_all};

const SHARES: u32 = 3;

/// A lease that a client has disturbed is over after this time.
const LEASE: Duration = Duration::from_millis(600);

/// The replica and the token of each running piece of work. The key is the number of a share, or `None` for the leader's job.
type Running = RefCell<BTreeMap<Option<u32>, (usize, Token)>>;

async fn serve(store: &Store, me: usize, running: &Running) {
    let work = async |key, mut term: Term| {
        running.borrow_mut().insert(key, (me, term.token()));
        term.ending().await;
        running.borrow_mut().remove(&key);
    };
    let mut replica = store.replica();
    let (leadership, shares) = (replica.leadership(), replica.shares(SHARES).unwrap());
    let jobs = join(
        leadership.each(async |term| work(None, term).await),
        shares.each(async |number, term| work(Some(number), term).await),
    );
    replica.run(jobs, pending::<()>()).await.unwrap();
}

#[tokio::test]
async fn a_client_without_the_secret_gets_nothing_and_disturbs_nothing() {
    support::clock::ignore_stalls();
    let (log, _listening) = listen(Level::INFO);
    let (store, running) = (Store::new(Fault::None), Running::default());
    let replicas = || -> Vec<ReplicaId> {
        let record = store.record().into_iter();
        let seats = record.flat_map(|it| it.leader.into_iter().chain(it.members));
        seats.collect()
    };
    let story = async {
        until_async(PATIENCE, async || {
            let running = running.borrow();
            let owns = |me| running.range(Some(0)..).any(|(_, it)| it.0 == me);
            running.contains_key(&None) && (0..3).all(owns) && replicas().len() == 3
        })
        .await;
        let before = (replicas(), running.borrow().clone());

        is_refused_by_all(&before.0).await;
        let token = store.record().unwrap().token + 1_000_000;
        let register = Row::new(foreign_record(token, &before.0).into());
        let config = ReplicaConfig::named("orders").address("127.0.0.1");
        let stranger = Replica::with_register(&config, register).unwrap();
        let leadership = stranger.leadership();
        let has_tried = async || leadership.is_leader() && log.count(REFUSAL) > 0;
        let stop = until_async(PATIENCE, has_tried);
        stranger.run(pending::<()>(), stop).await.unwrap();

        sleep(LEASE).await;
        let after = (replicas(), running.borrow().clone());
        assert_eq!(after, before, "{:#?}", log.lines());
    };
    tokio::select! {
        _ = join_all((0..3).map(|me| serve(&store, me, &running))) => panic!("nobody stops them"),
        told = timeout(PATIENCE, story) => told.expect("each connection is closed"),
    }
}
