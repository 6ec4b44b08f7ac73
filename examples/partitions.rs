//! Twenty queues, divided among all replicas. Start it in three terminals:
//! `ORDERS_REGISTER=file:/tmp/orders cargo run --example partitions`. Then kill one replica, with any signal, and the
//! others take over its queues.

use std::time::Duration;

use streamraft::{Replica, ReplicaError};
use tokio::time::sleep;

const QUEUES: u32 = 20;

#[tokio::main]
async fn main() -> Result<(), ReplicaError> {
    tracing_subscriber::fmt().init();
    let mut replica = Replica::from_env("ORDERS")?;
    let queues = replica.shares(QUEUES)?;
    let consume = queues.each(async |_queue, mut term| {
        while term.tick(Duration::from_secs(1)).await {
            // Take messages from the queue here. Send `term.token().to_text()` along with every write.
        }
    });
    let show = async {
        let mut shown = Vec::new();
        loop {
            let own = queues.owned();
            if own != shown {
                println!("{} queues: {own:?}", own.len());
                shown = own;
            }
            sleep(Duration::from_millis(100)).await;
        }
    };
    let job = async { tokio::join!(consume, show) };
    replica.run(job, Replica::stop_signal()).await
}
