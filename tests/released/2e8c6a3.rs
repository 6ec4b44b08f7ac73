//! A program written against commit 2e8c6a3: a gated job, the terms as a stream, and an input that ends with its node.
//!
//! It is never edited. If it no longer compiles, or no longer passes, a later release breaks its users.

use std::time::Duration;

use futures::channel::mpsc;
use futures::prelude::*;
use futures::stream::FusedStream;
use streamraft::transport::MemoryNetwork;
use streamraft::{Config, Gate, Inbound, Term, Terms, TinyRaft};
use tokio::time::{sleep, timeout};

/// The limit of every wait.
const PATIENCE: Duration = Duration::from_secs(300);

type Failure = Box<dyn std::error::Error + Send + Sync>;

#[tokio::test(start_paused = true)]
async fn a_gated_job_finishes_its_items_before_the_node_stops() -> Result<(), Failure> {
    let config = Config::with_id(1_u64, [1])?.drain_timeout(Duration::from_secs(20));
    let node = TinyRaft::new(config)?;
    let (queue, mut orders) = mpsc::unbounded();
    queue.unbounded_send("book")?;
    let mut shipped = Vec::new();
    let job = node.leadership().each(async |term| {
        let mut gate: Gate<_, u64> = term.gate(&mut orders);
        while let Some((term, order)) = gate.next().await {
            sleep(Duration::from_secs(5)).await;
            shipped.push((order, term.is_ending()));
        }
        assert!(gate.is_terminated());
    });

    let node = node.stop_on(sleep(Duration::from_secs(1)));
    let from_peers = stream::pending::<Inbound<u64>>().take_until(node.stopped());
    let (to_node, from_node) = node.split();
    let sending = from_node.try_for_each(|_| future::ok(()));
    let running = future::try_join(sending, from_peers.map(Ok).forward(to_node));
    timeout(PATIENCE, future::join(running, job)).await?.0?;
    assert_eq!(shipped, [("book", true)]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_node_keeps_leading_after_its_stream_of_terms_is_dropped() -> Result<(), Failure> {
    let network = MemoryNetwork::new();
    let mut elections = stream::FuturesUnordered::new();
    for id in [1_u64, 2, 3] {
        let node = TinyRaft::new(Config::with_id(id, [1, 2, 3])?)?;
        let leadership = node.leadership();
        tokio::spawn(node.over(network.connect(id)).count());
        let mut terms: Terms<u64> = leadership.terms();
        elections.push(async move { (terms.next().await, leadership) });
    }
    let (term, leadership) = timeout(PATIENCE, elections.next())
        .await?
        .ok_or("no node")?;
    let term: Term<u64> = term.ok_or("no term")?;
    let token = term.token();
    drop(term);
    sleep(PATIENCE).await;
    assert_eq!(leadership.token(), Some(token));
    Ok(())
}
