//! A claim stops a former leader whose workers keep starting transactions.

use std::cell::Cell;
use std::pin::pin;

use futures::future::join_all;
use support::{PATIENCE, until_async};
use tokio::time::sleep;
use tokio_postgres::error::SqlState;

use super::database::{Database, in_each_database};
use super::functions::{assert_refused, assert_waits};
use crate::ms;

const WORKERS: u64 = 6;

/// Runs `claims` while the workers of token 1 run overlapping transactions. Like a pool, they replace terminated sessions.
async fn beside_workers(database: &Database<'_>, job: &str, claims: impl Future<Output = ()>) {
    let owner = database.session("app").await;
    owner.claim(job, 1).await.unwrap();
    let (commits, has_claimed) = (Cell::new(0), Cell::new(false));
    let workers = (0..WORKERS).map(async |worker| {
        let mut session = database.session("app").await;
        while !has_claimed.get() {
            let transaction = async {
                session.run("begin").await?;
                session.check(job, 1).await?;
                sleep(ms(40 + 7 * worker)).await;
                session.commit(1).await
            };
            if transaction.await.is_ok() {
                commits.update(|commits| commits + 1);
            } else if session.run("rollback").await.is_ok() {
                break;
            } else {
                session = database.session("app").await;
            }
        }
    });
    tokio::join!(join_all(workers), async {
        until_async(PATIENCE, async || commits.get() > 2 * WORKERS).await;
        claims.await;
        has_claimed.set(true);
    });
    assert_refused(owner.check(job, 1).await, "a newer leader");
}

#[tokio::test]
async fn a_claim_stops_a_busy_former_leader() {
    in_each_database(async |database| {
        let new = database.install().await;
        let claim = async { new.claim("busy", 2).await.expect(&database.name) };
        beside_workers(database, "busy", claim).await;
        beside_workers(database, "rivals", the_higher_of_two_claims_wins(database)).await;
        a_claim_that_cannot_end_sessions_stays_in_the_queue(database).await;
    })
    .await;
}

async fn the_higher_of_two_claims_wins(database: &Database<'_>) {
    let (job, name) = ("rivals", &database.name);
    let (low, high) = (database.session("app").await, database.session("app").await);
    let (_, claimed) = tokio::join!(low.claim(job, 2), high.claim(job, 3));
    if let Err(error) = claimed {
        assert!(!name.ends_with("read_committed"), "{error:?}");
        assert_eq!(error.code(), Some(&SqlState::T_R_SERIALIZATION_FAILURE));
        high.claim(job, 3).await.expect("the retry");
    }
    high.check(job, 3).await.expect(name);
    let late = database.session("app").await;
    assert_refused(late.check(job, 2).await, "a newer leader");
}

/// If the claim left the queue after each 0.1 s, longer transactions could overlap forever.
async fn a_claim_that_cannot_end_sessions_stays_in_the_queue(database: &Database<'_>) {
    let (job, new) = (&database.name, database.session("rival").await);
    new.claim(job, 1).await.unwrap();
    let open = database.transaction(job, 1).await;
    let next = database.session("app").await;
    let mut claim = pin!(new.claim(job, 2));
    assert_waits(claim.as_mut(), database).await;
    let queued = "select from pg_locks join pg_database on oid = database
        where datname = current_database() and mode = 'ExclusiveLock' and not granted";
    until_async(PATIENCE, async || {
        let has_warned = database.server.log().contains(&format!("job {job}: use"));
        has_warned && !next.0.query_typed(queued, &[]).await.unwrap().is_empty()
    })
    .await;
    let mut check = pin!(next.check(job, 1));
    assert_waits(check.as_mut(), database).await;
    open.commit(1).await.expect(job);
    claim.await.expect(job);
    assert!(check.await.is_err(), "{job}");
}
