//! `new_cluster` skips the first wait of a service with a register, and no later one.

use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use streamraft::register::Versioned;
use streamraft::{Register, Replica, ReplicaConfig};
use support::store::Store;
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const LIFETIME: Duration = Duration::from_secs(30);

fn config(date: &str) -> ReplicaConfig {
    let config = ReplicaConfig::named("orders").address("127.0.0.1");
    config.new_cluster(date)
}

fn replica(store: &Store, date: &str) -> Replica {
    Replica::with_register(&config(date), store.clone()).unwrap()
}

/// Runs a replica until `crash` resolves.
async fn run_until(replica: Replica, crash: impl Future) {
    tokio::select! {
        ended = replica.run(pending::<()>(), pending::<()>()) => panic!("{ended:?}"),
        _ = crash => {}
    }
}

async fn time_to_lead(replica: Replica) -> Duration {
    let (began, leadership) = (Instant::now(), replica.leadership());
    run_until(replica, leadership.elected()).await;
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn only_a_valid_permission_skips_the_wait() {
    let error = Replica::with_register(&config("true"), Store::default());
    let error = error.unwrap_err().to_string();
    let today = error.split('"').nth(3).expect(&error);
    for (date, waits) in [
        (today, false),
        ("always", false),
        ("2020-01-01", true),
        ("", true),
    ] {
        let took = time_to_lead(replica(&Store::default(), date)).await;
        assert!(
            if waits {
                took >= LIFETIME
            } else {
                took < SECOND
            },
            "{date}: {took:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_permission_also_ends_a_wait_that_another_replica_has_begun() {
    let store = Store::default();
    let began = async {
        sleep(5 * SECOND).await;
        assert!(store.record().is_some_and(|it| !it.is_free));
        assert!(time_to_lead(replica(&store, "always")).await < SECOND);
    };
    run_until(replica(&store, ""), began).await;
}

#[tokio::test(start_paused = true)]
async fn the_permission_skips_no_wait_for_a_leader_even_if_its_value_is_deleted() {
    for is_deleted in [false, true] {
        let store = Store::default();
        // A leader that is dropped frees the register, so this one is only paused.
        let first = replica(&store, "always");
        let leadership = first.leadership();
        let mut paused = Box::pin(run_until(first, pending::<()>()));
        tokio::select! {
            () = &mut paused => {}
            _ = leadership.elected() => {}
        }
        let deletion = async {
            sleep(SECOND).await;
            store.with(|it| it.value.take_if(|_| is_deleted));
        };
        let (took, ()) = tokio::join!(time_to_lead(replica(&store, "always")), deletion);
        assert!(took >= LIFETIME, "{took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_never_leads_declares_nothing() {
    let store = Store::default();
    let watcher = Replica::with_register(&config("always").can_lead(false), store.clone());
    run_until(watcher.unwrap(), sleep(5 * SECOND)).await;
    assert!(store.record().is_none_or(|it| !it.is_free));
}

#[tokio::test(start_paused = true)]
async fn the_line_that_announces_the_wait_names_both_remedies() {
    let (log, _listening) = support::traces::listen(tracing::Level::INFO);
    time_to_lead(replica(&Store::default(), "")).await;
    let lines = log.lines();
    let line = lines.iter().find(|it| it.contains("had no value")).unwrap();
    assert!(
        line.contains("set new_cluster = \"2") && line.contains("`streamraft init`"),
        "{line}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_bare_node_skips_the_wait_unless_its_name_is_doubtful() {
    for (name, leads) in [("orders", true), ("orders # production", false)] {
        let config = ReplicaConfig::from_variables("X", |variable| match variable {
            "X_CLUSTER" => Some(name.to_owned()),
            "X_REGISTER" | "X_ADDRESS" => Some("own".to_owned()),
            _ => None,
        });
        let (config, store) = (config.unwrap().new_cluster("always"), Store::default());
        let node = streamraft::RegisterNode::new(&config, store.clone()).unwrap();
        let leadership = node.leadership();
        tokio::select! {
            _ = futures::StreamExt::count(node) => panic!("the node has ended"),
            elected = timeout(5 * SECOND, leadership.elected()) => assert_eq!(elected.is_ok(), leads),
        }
        assert_eq!(store.with(|it| it.value.is_some()), leads);
    }
}

/// A register whose value is deleted just after its first read.
struct DeletedAfterRead(Store, AtomicBool);

impl Register for DeletedAfterRead {
    type Error = <Store as Register>::Error;

    async fn read(&self) -> Result<Option<Versioned>, Self::Error> {
        let found = self.0.read().await;
        if !self.1.swap(true, Relaxed) {
            self.0.with(|it| it.value = None);
        }
        found
    }

    async fn swap(
        &self,
        before: Option<String>,
        value: Vec<u8>,
    ) -> Result<Option<String>, Self::Error> {
        self.0.swap(before, value).await
    }
}

#[tokio::test(start_paused = true)]
async fn a_value_that_disappears_after_the_first_read_counts_as_deleted() {
    let store = Store::default();
    let in_code = ReplicaConfig::named("my shop").address("127.0.0.1");
    time_to_lead(Replica::with_register(&in_code, store.clone()).unwrap()).await;

    // In a variable, this name is doubtful, so the replica may only join a service that exists.
    let config = ReplicaConfig::from_variables("X", |variable| match variable {
        "X_CLUSTER" => Some("my shop".to_owned()),
        "X_REGISTER" => Some("own".to_owned()),
        "X_ADDRESS" => Some("127.0.0.1".to_owned()),
        _ => None,
    });
    let register = DeletedAfterRead(store, AtomicBool::new(false));
    let replica = Replica::with_register(&config.unwrap(), register).unwrap();
    let took = timeout(4 * LIFETIME, time_to_lead(replica)).await;
    assert!(took.expect("the replica leads") >= LIFETIME);
}
