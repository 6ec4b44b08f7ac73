//! Each kind of node on a `MemoryNetwork`, under each driver.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::pin::pin;
use std::time::Duration;

use futures::{future::pending, prelude::*};
use streamraft::codec::Wire;
use streamraft::groups::Groups;
use streamraft::raft::{LogLimits, MemoryLog, Raft};
use streamraft::transport::{Adapter, MemoryNetwork, MemoryTransport};
use streamraft::{Config, Inbound, Leadership, MsgRouter, Node, Over, StopOn, TinyRaft};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::sleep;

#[derive(Clone, Copy, Debug)]
enum Driver {
    Over,
    Forward,
    Select,
}

async fn drive<N>(driver: Driver, node: N, mut transport: MemoryTransport<u64, N::Message>)
where
    N: Node<Id = u64, Message: Wire, Failure: Debug + Display>,
{
    let stop = pending::<()>();
    match driver {
        Driver::Over => Over::new(node, transport).run(stop).await.unwrap(),
        Driver::Forward => {
            let node = StopOn::new(node, stop);
            let (to_peers, from_peers) = Adapter::new(&node, transport).split();
            let (to_node, from_node) = node.split();
            tokio::try_join!(from_node.forward(to_peers), from_peers.forward(to_node)).unwrap();
        }
        Driver::Select => {
            let mut node = pin!(StopOn::new(node, stop));
            loop {
                tokio::select! {
                    Some(item) = node.next() => if let MsgRouter::ToNode(to, message) = item.unwrap() {
                        transport.send((to, message)).await.unwrap();
                    },
                    Some(Ok((from, message))) = transport.next() => node.send(Inbound::FromNode(from, message)).await.unwrap(),
                }
            }
        }
    }
}

async fn fail_over<N>(create: impl Fn(Config<u64>) -> (Leadership<u64>, N))
where
    N: Node<Id = u64, Message: Wire, Failure: Debug + Display> + 'static,
{
    let story = async |driver| {
        let network = MemoryNetwork::new();
        network.set_delay(Duration::from_millis(5));
        let nodes = BTreeMap::from([1, 2, 3].map(|id| {
            let (view, node) = create(Config::with_id(id, 1..=3).unwrap().bootstrap().seed(id));
            let task = spawn_local(drive(driver, node, network.connect(id)));
            (id, (view, task))
        }));
        let only_leader = async || {
            sleep(Duration::from_secs(10)).await;
            let leaders = nodes
                .iter()
                .filter_map(|(id, (view, _))| Some((*id, view.token()?)));
            let leaders = Vec::from_iter(leaders);
            assert_eq!(leaders.len(), 1, "{driver:?}");
            leaders[0]
        };
        let (first, old_token) = only_leader().await;
        network.isolate(&first);
        let (second, token) = only_leader().await;
        assert!(second != first && token > old_token, "{driver:?}");
        network.heal();
        assert_eq!(only_leader().await, (second, token));
        nodes[&second].1.abort();
        assert!(only_leader().await.1 > token, "{driver:?}");
    };
    for driver in [Driver::Over, Driver::Forward, Driver::Select] {
        LocalSet::new().run_until(story(driver)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_election_fails_over() {
    let create = |config| {
        let node = TinyRaft::new(config).unwrap();
        (node.leadership(), node)
    };
    fail_over(create).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_log_fails_over() {
    let create = |config| {
        let node = Raft::new(config, LogLimits::default(), MemoryLog::new()).unwrap();
        (node.leadership(), node)
    };
    fail_over(create).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn groups_fail_over() {
    let create = |config: Config<u64>| {
        let mut node = Groups::new(&config).unwrap();
        (0..50_u32).for_each(|key| node.insert(key, config.clone()).unwrap());
        (node.leadership(&49).unwrap(), node)
    };
    fail_over(create).await;
}
