//! Clients and operators in other processes get nothing from a node whose state nobody has confirmed.

use std::future::pending;

use serde::{Deserialize, Serialize};
use streamraft::ReplicaConfig;
use streamraft::replicated::{Queryable, RemoteClient, Replicated, ReplicatedHandle, StateMachine};
use support::{PATIENCE, until_async};

use super::{SECRET, Site};

#[derive(Default, Serialize, Deserialize)]
struct Sum<const FACTOR: u64>(u64);

impl<const FACTOR: u64> StateMachine for Sum<FACTOR> {
    type Command = u64;
    type Answer = ();

    fn apply(&mut self, amount: u64, _: u32) {
        self.0 += amount * FACTOR;
    }
}

impl<const FACTOR: u64> Queryable for Sum<FACTOR> {
    type Query = ();
    type Reply = u64;

    fn query(&self, (): ()) -> u64 {
        self.0
    }
}

fn serve<const FACTOR: u64>(config: ReplicaConfig) -> (ReplicatedHandle<Sum<FACTOR>>, String) {
    let node = Replicated::new(config.peers_secret(SECRET.to_uppercase())).unwrap();
    let node = node
        .serve_queries()
        .serve_clients("127.0.0.1:0", SECRET)
        .unwrap();
    let parts = (
        node.handle().with_timeout(PATIENCE),
        node.client_addr().unwrap().to_string(),
    );
    tokio::spawn(node.run(pending::<()>(), pending::<()>()));
    parts
}

#[tokio::test]
async fn a_client_moves_on_from_a_new_node_with_a_changed_apply() {
    let site = Site::new(&["a", "b"]);
    let only_a = [format!("a={}", site.ports[0].1.address())];
    let alone = ReplicaConfig::new("bank", only_a, &*site.folder).id("a");
    let first = Replicated::<Sum<1>>::new(alone.new_cluster("always")).unwrap();
    let handle = first.handle().with_timeout(PATIENCE);
    first.run(pending::<()>(), handle.write(1)).await.unwrap();
    let (old, old_address) = serve::<1>(site.config("a"));
    // No snapshot has this command.
    old.write(1).await.unwrap();
    let (new, new_address) = serve::<2>(site.config("b"));
    until_async(PATIENCE, async || new.is_caught_up()).await;
    let client = RemoteClient::<Sum<1>>::new("bank", [new_address, old_address], SECRET).unwrap();
    assert_eq!(client.with_timeout(PATIENCE).read(()).await, Ok(2));
    assert!(!new.is_ready());
}
