//! Replicas as processes refuse clients that have not read their register. On a clock without stalls, `tests/replicas/strangers.rs` also
//! shows that such a client interrupts no work.
//!
//! `STREAMRAFT_REPLICA` names another build of the replicas' program. `tests/released/mixed/run` sets it to one without rustls.

#[path = "../../replicas/strangers/client.rs"]
mod client;
mod service;

use support::{PATIENCE, until_async};
use tokio::time::timeout;

use client::{REFUSAL, foreign_record, is_refused_by_all};
use service::Service;

#[tokio::test]
async fn a_client_without_the_secret_gets_nothing_and_takes_no_work() {
    let service = Service::start(3, "").await;
    let (mut replicas, _) = service.settle().await;
    let refusals = timeout(PATIENCE, is_refused_by_all(&replicas));
    refusals.await.expect("each connection is closed");

    // Far above any token that the replicas reach by themselves during the test.
    let token = service.record().await.expect("a record").token + 1_000_000;
    until_async(PATIENCE, async || {
        let stranger = Service::start(1, &foreign_record(token, &replicas)).await;
        stranger.settle().await;
        service.has_logged(REFUSAL)
    })
    .await;

    // This also checks that no work has overlapped.
    let (mut after, terms) = service.settle().await;
    replicas.sort();
    after.sort();
    assert_eq!(after, replicas);
    let mut jobs = terms.iter().filter(|(work, ..)| work == "job");
    assert!(jobs.all(|term| term.1 < token), "{terms:?}");
}
