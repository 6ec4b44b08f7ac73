//! The smallest replicated log: three nodes in one process, with logs in memory and a state machine that adds numbers. Halfway
//! through, the leader is dropped. `cargo run --example log_in_memory`.

use std::collections::BTreeMap;
use std::error::Error;
use std::future::pending;

use bytes::Bytes;
use streamraft::Config;
use streamraft::raft::{Client, ClientError, LeaderFinder, LogLimits, MemoryLog, Raft};
use streamraft::transport::MemoryNetwork;
use tokio::task::LocalSet;

/// The clients of the nodes that run.
type Clients = BTreeMap<u64, Client<u64>>;

fn client(clients: &Clients, id: u64) -> Result<&Client<u64>, ClientError<u64>> {
    clients.get(&id).ok_or(ClientError::Stopped)
}

async fn story() -> Result<Vec<u64>, Box<dyn Error>> {
    let network = MemoryNetwork::new();
    let (mut clients, mut nodes, mut sums) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    for id in 1..=3 {
        let config = Config::with_id(id, 1..=3)?;
        let mut raft = Raft::new(config, LogLimits::default(), MemoryLog::new())?;
        clients.insert(id, raft.client());
        // The state machine: adds up all proposed numbers, each exactly once.
        let (sum, applying) = raft.state_machine(0, |sum, numbers| {
            *sum += numbers.iter().map(|byte| u64::from(*byte)).sum::<u64>();
            Bytes::new() // nobody asks for an answer
        });
        tokio::task::spawn_local(applying);
        sums.insert(id, sum);
        let node = tokio::task::spawn_local(raft.over(network.connect(id)).run(pending::<()>()));
        nodes.insert(id, node);
    }
    let mut leader_finder = LeaderFinder::new(1..=3).ok_or("there are no nodes")?;
    let open = async |id| client(&clients, id)?.session().await;
    let mut session = leader_finder.ask(open).await?;
    for number in 1..=100 {
        let request = session.request([number]);
        let propose = async |id| client(&clients, id)?.propose(&request).await;
        leader_finder.ask(propose).await?;
    }
    let leader = *leader_finder.target();
    println!(
        "node {leader} leads, and its sum is {}",
        *sums[&leader].borrow()
    );
    network.isolate(&leader); // as in a crash, no handover reaches the others
    if let Some(node) = nodes.remove(&leader) {
        node.abort();
    }
    clients.remove(&leader);
    sums.remove(&leader);
    let request = session.request([200]);
    let propose = async |id| client(&clients, id)?.propose(&request).await;
    leader_finder.ask(propose).await?;
    println!("node {} leads now", leader_finder.target());
    // The follower learns from a heartbeat that the entry is committed.
    for sum in sums.values_mut() {
        sum.wait_for(|sum| *sum == 5_250).await?;
    }
    Ok(sums.values().map(|sum| *sum.borrow()).collect())
}

pub(crate) async fn run() -> Result<Vec<u64>, Box<dyn Error>> {
    LocalSet::new().run_until(story()).await
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    println!("the sums on the other two nodes: {:?}", run().await?);
    Ok(())
}
