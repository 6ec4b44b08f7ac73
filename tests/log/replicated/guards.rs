//! Which writes of a request are bound to the term of its guard.

use std::sync::Arc;

use futures::future::{BoxFuture, join3};
use futures::prelude::*;
use streamraft::raft::{LogLimits, MemoryLog, Raft};
use streamraft::replicated::{ReplicatedHandle, RequestError};
use streamraft::transport::MemoryNetwork;
use streamraft::{Config, NodeId, StateGuard, StateRoute};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{Bank, deposit};
use crate::ms;

type Written = Result<u64, Box<dyn std::error::Error + Send + Sync>>;
type Way = for<'a> fn(&'a ReplicatedHandle<Bank>, &'a StateGuard<()>) -> BoxFuture<'a, Written>;

/// Writes under a guard of a leader that has been replaced. Returns whether the write was refused.
async fn fences(way: Way) -> bool {
    let (network, mut tasks) = (MemoryNetwork::new(), JoinSet::new());
    let ids = ["a", "b", "c"].map(|it| NodeId::new(it).unwrap());
    let nodes = ids.clone().map(|id| {
        let config = Config::with_id(id.clone(), ids.clone()).unwrap();
        let mut node = Raft::new(config, LogLimits::default(), MemoryLog::new()).unwrap();
        let (bank, applying) = node.replicate::<Bank>();
        let (cache, loader) = node.leadership().with_cache(async |_| Ok(()));
        let running = node.over(network.connect(id.clone())).count();
        tasks.spawn(join3(applying, loader, running));
        (id, bank, cache)
    });
    sleep(ms(6_000)).await;
    let leader = nodes.iter().find(|it| it.2.leadership().is_leader());
    let (id, bank, cache) = leader.unwrap();
    let Ok(StateRoute::Here(guard)) = cache.route(ms(10)).await else {
        panic!("the leader has no cache");
    };
    assert_eq!(way(bank, &guard).await.unwrap(), 1);
    network.isolate(id);
    sleep(ms(3_000)).await;
    network.heal();
    let result = way(bank, &guard)
        .await
        .map_err(|it| it.downcast::<RequestError>().unwrap());
    match (result, bank.read(Bank::total).await.unwrap()) {
        (Err(error), 1) if *error == RequestError::TermEnded => true,
        (Ok(2), 2) => false,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn write_through_and_during_bind_a_write_to_the_term_of_a_guard() {
    let ways: [(&str, bool, Way); 7] = [
        ("inside the future", true, |bank, guard| {
            let write = async { Ok(bank.write(deposit(1)).await?) };
            guard.write_through(write).boxed()
        }),
        ("as the future", true, |bank, guard| {
            let write = bank.write(deposit(1)).err_into();
            guard.write_through(write).boxed()
        }),
        ("in a spawned task", true, |bank, guard| {
            let write = async {
                let bank = bank.clone();
                Ok(tokio::spawn(async move { bank.write(deposit(1)).await }).await??)
            };
            guard.write_through(write).boxed()
        }),
        ("during", true, |bank, guard| {
            let bank = bank.during(guard);
            async move { Ok(bank.write(deposit(1)).await?) }.boxed()
        }),
        ("during, with a pointer", true, |bank, guard| {
            let bank = bank.during(&Arc::new((**guard).clone()));
            async move { Ok(bank.write(deposit(1)).await?) }.boxed()
        }),
        ("unfenced", false, |bank, guard| {
            let write = async { Ok(bank.unfenced().write(deposit(1)).await?) };
            guard.write_through(write).boxed()
        }),
        ("beside the guard", false, |bank, _| {
            bank.write(deposit(1)).err_into().boxed()
        }),
    ];
    for (name, is_bound, way) in ways {
        assert_eq!(fences(way).await, is_bound, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_guard_of_a_later_term_does_not_free_the_clone_of_an_earlier_one() {
    let id = NodeId::new("a").unwrap();
    let config = Config::with_id(id.clone(), [id]).unwrap();
    let mut node = Raft::new(config, LogLimits::default(), MemoryLog::new()).unwrap();
    let (bank, applying) = node.replicate::<Bank>();
    let (cache, loader) = node.leadership().with_cache(async |_| Ok(()));
    tokio::spawn(join3(applying, loader, node.count()));
    let guard = async || match cache.route(ms(10_000)).await {
        Ok(StateRoute::Here(guard)) => guard,
        other => panic!("{other:?}"),
    };
    let first = guard().await;
    let clone = first
        .write_through(async { Ok(bank.clone()) })
        .await
        .unwrap();
    first.reload();
    drop(first);
    let write = async { Ok(clone.write(deposit(1)).await) };
    let written = guard().await.write_through(write).await.unwrap();
    assert_eq!(written, Err(RequestError::TermEnded));
}
