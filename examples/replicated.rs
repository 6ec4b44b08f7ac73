//! A replicated log on disk: three nodes over TCP on this machine, each with its log in its own directory. The leader is killed, and
//! another node takes over. Then the killed node restarts and catches up. `cargo run --example replicated`.

use std::collections::BTreeMap;
use std::error::Error;
use std::net::SocketAddr;
use std::path::Path;

use bytes::Bytes;
use futures::TryStreamExt;
use streamraft::Config;
use streamraft::raft::{Client, ClientError, DiskLog, LeaderFinder, LogLimits, Raft, Session};
use streamraft::transport::Mesh;
use tokio::sync::watch;
use tokio::task::JoinHandle;

type Failure = Box<dyn Error>;

struct Node {
    task: JoinHandle<()>,
    client: Client<u64>,
    /// The content of the state machine: every order that it has applied.
    log: watch::Receiver<Vec<String>>,
    listens: SocketAddr,
}

/// Starts a node from its folder. Each node dials those that were started before it.
async fn start(id: u64, others: &BTreeMap<u64, Node>, folder: &Path) -> Result<Node, Failure> {
    let folder = folder.join(id.to_string());
    std::fs::create_dir_all(&folder)?;
    let store = DiskLog::open(&folder, &id, "orders")?;
    let config = Config::with_id(id, 1..=3)?.cluster("orders");
    let mut raft = Raft::new(config, LogLimits::default(), store)?;
    let client = raft.client();
    let (log, applying) = raft.state_machine(Vec::new(), |log: &mut Vec<String>, order| {
        log.push(String::from_utf8_lossy(order).into_owned());
        Bytes::new() // nobody asks for an answer
    });
    tokio::spawn(applying);

    let mesh = Mesh::builder("orders", id)
        .listen("127.0.0.1:0")
        .peers(others.iter().map(|(id, node)| (*id, node.listens)))
        .accept_strangers(2); // nodes whose addresses it does not know yet
    let mut node = raft.connect(mesh)?;
    let listens = node.transport().local_addr();
    let listens = listens.ok_or("the node does not listen")?;
    let task = tokio::spawn(async move {
        loop {
            match node.try_next().await {
                Ok(Some(state)) => println!("{id}: {} in term {}", state.node_type(), state.term()),
                Ok(None) => return,
                Err(error) => println!("{id}: {error}"),
            }
        }
    });
    Ok(Node {
        task,
        client,
        log,
        listens,
    })
}

/// Proposes an order to the leader. All nodes apply it exactly once.
async fn order(
    nodes: &BTreeMap<u64, Node>,
    leader_finder: &mut LeaderFinder<u64>,
    session: &mut Session,
    number: u64,
) -> Result<(), Failure> {
    let request = session.request(format!("order {number}"));
    let propose = async |id| client(nodes, id)?.propose(&request).await;
    leader_finder.ask(propose).await?;
    Ok(())
}

fn client(nodes: &BTreeMap<u64, Node>, id: u64) -> Result<&Client<u64>, ClientError<u64>> {
    let node = nodes.get(&id).ok_or(ClientError::Stopped)?;
    Ok(&node.client)
}

/// Waits until all nodes have applied this entry, and checks that their logs are equal. Returns the number of entries up to it.
async fn compare(nodes: &mut BTreeMap<u64, Node>, last: &str) -> Result<usize, Failure> {
    let mut logs = Vec::new();
    for node in nodes.values_mut() {
        let has_it = |log: &Vec<String>| log.iter().any(|text| text == last);
        let log = node.log.wait_for(has_it).await?;
        let up_to_it: Vec<_> = log.split_inclusive(|text| text == last).take(1).collect();
        logs.push(up_to_it.concat());
    }
    assert!(logs.windows(2).all(|two| two[0] == two[1]), "{logs:?}");
    Ok(logs[0].len())
}

async fn story(folder: &Path) -> Result<(), Failure> {
    let mut nodes = BTreeMap::new();
    for id in 1..=3 {
        let node = start(id, &nodes, folder).await?;
        nodes.insert(id, node);
    }
    let mut leader_finder = LeaderFinder::new(1..=3).ok_or("there are no nodes")?;
    let open = async |id| client(&nodes, id)?.session().await;
    let mut session = leader_finder.ask(open).await?;
    for number in 1..=100 {
        order(&nodes, &mut leader_finder, &mut session, number).await?;
    }
    let leader = *leader_finder.target();
    let len = compare(&mut nodes, "order 100").await?;
    assert_eq!(len, 100, "each once");
    println!("{len} orders are in all three logs; node {leader} is killed");

    let killed = nodes.remove(&leader).ok_or("the leader does not run")?;
    killed.task.abort();
    let _ = killed.task.await;
    for number in 101..=200 {
        order(&nodes, &mut leader_finder, &mut session, number).await?;
    }
    println!("100 orders later, node {leader} comes back");
    let back = start(leader, &nodes, folder).await?;
    nodes.insert(leader, back);
    let len = compare(&mut nodes, "order 200").await?;
    assert_eq!(len, 200, "each once");
    println!("{len} orders are in all three logs, in the same order");
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let folder = std::env::temp_dir().join(format!("streamraft-replicated-{}", std::process::id()));
    let told = story(&folder).await;
    let _ = std::fs::remove_dir_all(&folder);
    told
}
