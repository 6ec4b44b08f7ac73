//! A `Replica` and a `Replicated` node are removed over real sockets, while another thread waits for that.

use std::fmt::Debug;

use futures::prelude::*;
use serde::{Deserialize, Serialize};
use streamraft::replicated::{Replicated, StateMachine};
use streamraft::{Command, Error, Leadership, NodeId, Replica, ReplicaConfig};
use support::PATIENCE;
use support::folder::Folder;
use support::program::in_own_process;
use support::reserved_port::ReservedPort;
use support::traces::listen_everywhere;
use tokio::time::{sleep, timeout};
use tracing::Level;

use super::status_log::assert_count;
use super::world::ms;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Counter(u64);

impl StateMachine for Counter {
    type Command = u64;
    type Answer = ();

    fn apply(&mut self, amount: u64, _rules: u32) {
        self.0 += amount;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_is_removed() {
    remove_one(|it| Replica::new(it).unwrap(), Replica::leadership).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replicated_node_is_removed() {
    remove_one(
        |it| Replicated::<Counter>::new(it).unwrap(),
        Replicated::leadership,
    )
    .await;
}

async fn remove_one<N>(open: fn(ReplicaConfig) -> N, view: fn(&N) -> Leadership)
where
    N: Stream<Item: Send> + Sink<Command, Error: Debug> + Send + Unpin + 'static,
{
    if !in_own_process(256) {
        return;
    }
    let (log, folder) = (listen_everywhere(Level::INFO), Folder::new());
    let ports = ["a", "b", "c"].map(|id| (id, ReservedPort::new().unwrap()));
    let peers = ports
        .iter()
        .map(|(id, it)| format!("{id}={}", it.address()));
    let config = ReplicaConfig::new("orders", peers, &*folder).new_cluster("always");
    let [mut a, b, c] = ["a", "b", "c"].map(|id| {
        let node = open(config.clone().id(id));
        let (view, (commands, states)) = (view(&node), node.split());
        tokio::spawn(states.count());
        (view, commands)
    });
    let all = ["a", "b", "c"].map(|id| NodeId::new(id).unwrap());
    let list = all[..2].to_vec();
    let story = async {
        a.0.wait_for_voters(all.clone()).await.unwrap();
        b.0.wait_for_voters(all.clone()).await.unwrap();
        c.0.wait_for_voters(all).await.unwrap();
        loop {
            a.1.send(Command::SetNodes(list.clone())).await.unwrap();
            match a.0.wait_for_voters(list.clone()).await {
                // On an overloaded host, a leader can fail with the request.
                Err(Error::Superseded { .. }) => {}
                result => break result.unwrap(),
            }
        }
        assert_eq!(a.0.state().voters(), list);
        while log.count("this node is not a member") == 0 || log.count("c is no longer a voter") < 3
        {
            sleep(ms(20)).await;
        }
        assert_eq!(c.0.wait_for_voters(list).await, Err(Error::Removed));
    };
    let result = timeout(PATIENCE, story).await;
    assert!(result.is_ok(), "{:#?}", log.lines());
    assert_count(&log, "c is no longer a voter", 3);
    assert_count(&log, " leads node=", 0);
    assert!(log.count("this replica leads token=") > 0);
}
