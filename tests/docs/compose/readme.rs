use futures::prelude::*;
use std::{error::Error, time::Duration};
use streamraft::{Config, TinyRaft, transport::Adapter, transport::MemoryNetwork};
use tokio::time::sleep;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let network = MemoryNetwork::new(); // takes the place of TCP
    let mut leaders = stream::FuturesUnordered::new();
    for id in [1, 2, 3] {
        let node = TinyRaft::new(Config::with_id(id, [1, 2, 3])?)?;
        let leadership = node.leadership();
        // A term is one period as the leader. Its gate passes orders until the term ends.
        let job = leadership.each(async move |term| {
            let mut orders = term.gate(stream::repeat("an order"));
            while let Some((term, order)) = orders.next().await {
                println!("node {id} ships {order} with token {}", term.token());
                sleep(Duration::from_millis(400)).await;
            }
        });
        // The adapter makes the network a sink and a stream too, so each can feed the other.
        let (to_peers, from_peers) = Adapter::new(&node, network.connect(id)).split();
        let (to_node, from_node) = node.split();
        let sending = from_node.map(Ok).forward(to_peers); // `forward` needs `Result`s
        let task = tokio::spawn(future::join3(sending, from_peers.forward(to_node), job));
        leaders.push(async move { (id, task, leadership.elected().await) });
    }
    // Crash the first two leaders, each a second after its election.
    for _ in 0..2 {
        let (id, task, _token) = leaders.next().await.ok_or("no leader")?;
        sleep(Duration::from_secs(1)).await;
        println!("node {id} crashes");
        task.abort();
    }
    Ok(())
}
// end of the snippet

#[test]
fn the_job_moves_to_another_node_with_a_higher_token() {
    use std::time::Instant;
    use support::{PATIENCE, harness::Harness, program::own_test};

    if std::env::var("STREAMRAFT_TEST_NODE").is_ok() {
        return main().expect("the nodes run");
    }
    let deadline = Instant::now() + PATIENCE;
    loop {
        let test = "the_job_moves_to_another_node_with_a_higher_token";
        let mut command = own_test(module_path!(), test);
        let harness = Harness::default();
        let mut process = harness.start(command.env("STREAMRAFT_TEST_NODE", "yes"));
        let (status, output) = process.finish();
        assert!(status.success(), "{output}");
        let (before, after) = output.split_once(" crashes").expect("a crash");
        let crashed = before.rsplit(' ').next();
        // On an overloaded host, a leader can lose its lease before it has worked. Then try again.
        if let (Some(old), Some(new)) = (last_order(before), last_order(after))
            && Some(old.0) == crashed
            && new.0 != old.0
        {
            return assert!(new.1 > old.1, "{output}");
        }
        assert!(Instant::now() < deadline, "{output}");
    }
}

/// The node that has shipped the last order in this output, and its token.
fn last_order(output: &str) -> Option<(&str, u64)> {
    let (before, after) = output.rsplit_once(" ships an order with token ")?;
    let token = after.split_whitespace().next()?.parse().expect("a token");
    Some((before.rsplit(' ').next()?, token))
}
