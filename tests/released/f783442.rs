//! A program written against commit f783442: a consumer of a source that can fail, which moves off a broken node.
//!
//! It is never edited. If it no longer compiles, or no longer passes, a later release breaks its users.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::channel::mpsc;
use futures::prelude::*;
use futures::stream::FusedStream;
use streamraft::transport::MemoryNetwork;
use streamraft::{Config, TinyRaft, TryGate};
use tokio::time::timeout;

/// The limit of every wait.
const PATIENCE: Duration = Duration::from_secs(300);

type Failure = Box<dyn std::error::Error + Send + Sync>;

#[tokio::test(start_paused = true)]
async fn a_source_that_fails_on_the_first_leader_is_consumed_by_another() -> Result<(), Failure> {
    let network = MemoryNetwork::new();
    let broken = Arc::new(OnceLock::new());
    let (report, mut shipped) = mpsc::unbounded();
    for id in [1_u64, 2, 3] {
        let node = TinyRaft::new(Config::with_id(id, [1, 2, 3])?)?;
        let (broken, report) = (Arc::clone(&broken), report.clone());
        tokio::spawn(node.leadership().try_each(async move |term| {
            let first = match *broken.get_or_init(|| id) == id {
                true => Err(io::Error::other("connection reset")),
                false => Ok("book"),
            };
            let source = stream::iter([first]).chain(stream::pending());
            let mut orders: TryGate<_, u64> = term.try_gate(source);
            while let Some((term, order)) = orders.try_next().await? {
                report.unbounded_send((id, term.token(), order))?;
            }
            assert!(orders.is_terminated());
            Ok::<_, Failure>(())
        }));
        tokio::spawn(node.over(network.connect(id)).count());
    }
    let (id, _token, order) = timeout(PATIENCE, shipped.next()).await?.ok_or("no order")?;
    assert_eq!(order, "book");
    assert_ne!(broken.get(), Some(&id));
    Ok(())
}
