//! A program written against commit d1a7f9e. That commit has added no name, but it documents that a query may spawn a task.
//!
//! It is never edited. If it no longer compiles, or no longer passes, a later release breaks its users.

use std::future;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use streamraft::ReplicaConfig;
use streamraft::replicated::{Queryable, RemoteClient, Replicated, StateMachine};
use support::folder::Folder;
use tokio::sync::Notify;
use tokio::time::timeout;

/// The limit of every wait. Nothing takes that long, even on an overloaded machine.
const PATIENCE: Duration = Duration::from_secs(300);

const SECRET: &str = "0123456789abcdef0123456789abcdef";

static AUDITED: Notify = Notify::const_new();

type Failure = Box<dyn std::error::Error + Send + Sync>;

#[derive(Default, Serialize, Deserialize)]
struct Counter(u64);

impl StateMachine for Counter {
    type Command = u64;
    type Answer = u64;

    fn apply(&mut self, amount: u64, _rules: u32) -> u64 {
        self.0 += amount;
        self.0
    }
}

impl Queryable for Counter {
    type Query = ();
    type Reply = u64;

    fn query(&self, (): ()) -> u64 {
        tokio::spawn(async { AUDITED.notify_one() });
        self.0
    }
}

#[tokio::test]
async fn a_query_spawns_a_task() -> Result<(), Failure> {
    let folder = Folder::new();
    let node = Replicated::<Counter>::new(ReplicaConfig::new("counter", [""; 0], &*folder))?;
    let node = node.serve_clients("127.0.0.1:0", SECRET)?.serve_queries();
    let address = node.client_addr().unwrap().to_string();
    let client = RemoteClient::<Counter>::new([address], SECRET)?.with_timeout(PATIENCE);
    let story = async {
        assert_eq!(client.write(4).await, Ok(4));
        assert_eq!(client.read(()).await, Ok(4));
        AUDITED.notified().await;
    };
    timeout(PATIENCE, node.run(future::pending::<()>(), story)).await??;
    Ok(())
}
