//! A program written against commit d15a140: a network in memory, the stream of leaders, and the wait for a change of the voters.
//!
//! It is never edited. If it no longer compiles, or no longer passes, a later release breaks its users.

use std::time::Duration;

use futures::prelude::*;
use streamraft::transport::{Adapter, MemoryNetwork, MemoryTransport, Mesh};
use streamraft::{Command, Config, Error, Leaders, NodeId, TinyRaft, Token};
use tokio::time::timeout;

/// The limit of every wait, in virtual time.
const PATIENCE: Duration = Duration::from_secs(300);

type Failure = Box<dyn std::error::Error + Send + Sync>;

async fn leader_other_than(old: u64, leaders: Leaders<u64>) -> Result<(u64, Token), Failure> {
    let mut others = leaders.filter_map(|it| future::ready(it.filter(|(id, _)| *id != old)));
    let leader = timeout(PATIENCE, others.next()).await?;
    Ok(leader.ok_or("the node has stopped")?)
}

#[tokio::test(start_paused = true)]
async fn an_isolated_leader_is_replaced_and_then_removed() -> Result<(), Failure> {
    let network = MemoryNetwork::new();
    network.set_delay(Duration::from_millis(5));
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let transport: MemoryTransport<u64> = network.connect(id);
        let node = TinyRaft::new(Config::with_id(id, 1..=3)?)?;
        let view = node.leadership();
        let node = node.stop_on(future::pending::<()>());
        nodes.push((id, view, node.handle()));
        let (to_peers, from_peers) = Adapter::new(&node, transport).split();
        let (to_node, from_node) = node.split();
        tokio::spawn(from_node.forward(to_peers));
        tokio::spawn(from_peers.forward(to_node));
    }
    let (first, old_token) = leader_other_than(0, nodes[0].1.leaders()).await?;
    network.isolate(&first);
    nodes.retain(|(id, ..)| *id != first);
    let (_, view, handle) = &nodes[0];
    let (_, new_token) = leader_other_than(first, view.leaders()).await?;
    assert!(new_token > old_token);

    let rest: Vec<u64> = nodes.iter().map(|(id, ..)| *id).collect();
    network.heal();
    network.partition(&rest);
    handle.send(Command::SetNodes(rest.clone())).await?;
    timeout(PATIENCE, view.wait_for_voters(rest)).await??;
    let outdated = view.wait_for_voters(1..=3).await;
    assert!(matches!(outdated, Err(Error::Superseded { .. })));
    assert_eq!(network.overflowed(), 0);
    Ok(())
}

#[tokio::test]
async fn a_mesh_counts_overflows() -> Result<(), Failure> {
    let builder = Mesh::builder("orders", NodeId::new("a")?);
    let mesh: Mesh = builder.listen("127.0.0.1:0").build()?;
    assert_eq!(mesh.stats().overflowed, 0);
    Ok(())
}
