//! A program written against commit 93650de: a job with concurrent items, one of which hangs on the first leader.
//!
//! It is never edited. If it no longer compiles, or no longer passes, a later release breaks its users.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::channel::mpsc;
use futures::prelude::*;
use streamraft::transport::MemoryNetwork;
use streamraft::{Config, TinyRaft};
use tokio::time::{sleep, timeout};

/// The limit of every wait.
const PATIENCE: Duration = Duration::from_secs(300);

type Failure = Box<dyn std::error::Error + Send + Sync>;

#[tokio::test(start_paused = true)]
async fn an_item_that_hangs_among_others_moves_the_job() -> Result<(), Failure> {
    let network = MemoryNetwork::new();
    let broken = Arc::new(OnceLock::new());
    let (report, mut finished) = mpsc::unbounded();
    for id in [1_u64, 2, 3] {
        let node = TinyRaft::new(Config::with_id(id, [1, 2, 3])?)?;
        let (broken, report) = (Arc::clone(&broken), report.clone());
        tokio::spawn(node.leadership().try_each(async move |term| {
            let hangs = *broken.get_or_init(|| id) == id;
            let items = term.gate(stream::iter(0_u64..)).map(Ok);
            let process = |(mut term, item): (streamraft::Term<u64>, u64)| {
                let report = report.clone();
                async move {
                    term.set_round_timeout(Duration::from_secs(5));
                    sleep(Duration::from_secs(1)).await;
                    match (item, hangs) {
                        (0, true) => future::pending().await,
                        (0, false) => report.unbounded_send(id)?,
                        _ => {}
                    }
                    Ok::<_, Failure>(())
                }
            };
            items.try_for_each_concurrent(4, process).await
        }));
        tokio::spawn(node.over(network.connect(id)).count());
    }
    let id = timeout(PATIENCE, finished.next()).await?.ok_or("no item")?;
    assert_ne!(broken.get(), Some(&id));
    Ok(())
}
