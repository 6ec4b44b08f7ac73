//! A program written against commit 6d02ae6, with what that commit has added: `read_stale`, `backup_stale` and `RemoteClient::rules`. It
//! also names the auto traits of the new futures.
//!
//! It is never edited. If it no longer compiles, or no longer passes, a later release breaks its users.

use std::time::Duration;
use std::{fs, future};

use serde::{Deserialize, Serialize};
use streamraft::ReplicaConfig;
use streamraft::replicated::{RemoteClient, Replicated, ReplicatedHandle, StateMachine};
use support::folder::Folder;
use tokio::time::timeout;

/// The limit of every wait. Nothing takes that long, even on an overloaded machine.
const PATIENCE: Duration = Duration::from_secs(300);

const SECRET: &str = "0123456789abcdef0123456789abcdef";

type Failure = Box<dyn std::error::Error + Send + Sync>;

#[derive(Default, Serialize, Deserialize)]
struct Counter(u64);

impl StateMachine for Counter {
    type Command = u64;
    type Answer = u64;
    const RULES: u32 = 2;

    fn apply(&mut self, amount: u64, _rules: u32) -> u64 {
        self.0 += amount;
        self.0
    }
}

#[tokio::test]
async fn a_node_serves_a_stale_read_a_stale_backup_and_its_rules() -> Result<(), Failure> {
    let (folder, backups) = (Folder::new(), Folder::new());
    let config = ReplicaConfig::new("counter", [""; 0], &*folder);
    let node = Replicated::<Counter>::new(config)?.allow_rules(1);
    let node = node.serve_clients("127.0.0.1:0", SECRET)?;
    let counter = node.handle().with_timeout(PATIENCE);
    let address = node.client_addr().unwrap().to_string();
    let client = RemoteClient::<Counter>::new([address], SECRET)?.with_timeout(PATIENCE);
    let story = async {
        assert_eq!(counter.write(4).await, Ok(4));
        assert_eq!(counter.read_stale(|counter| counter.0).await, Ok(4));
        assert_eq!(client.rules().await, Ok(1_u32));

        let file = backups.join("counter");
        counter.backup_stale(&file).await.unwrap();
        let backup = fs::read(&file).unwrap();
        assert_eq!(counter.write(3).await, Ok(7));
        assert!(counter.backup_stale(&file).await.is_err());
        assert_eq!(fs::read(&file).unwrap(), backup);
    };
    timeout(PATIENCE, node.run(future::pending::<()>(), story)).await??;
    Ok(())
}

#[test]
fn the_new_futures_keep_their_auto_traits() {
    fn is_send(_: impl Send) {}
    let _ = |counter: &ReplicatedHandle<Counter>, client: &RemoteClient<Counter>| {
        is_send(counter.read_stale(|counter| counter.0));
        is_send(counter.backup_stale("counter.backup"));
        is_send(client.rules());
    };
}
