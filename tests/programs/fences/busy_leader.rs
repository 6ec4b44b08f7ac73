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

/// Runs `claims` while the workers of `token` run overlapping transactions. Like a pool, they replace terminated sessions.
async fn beside_workers(
    database: &Database<'_>,
    job: &str,
    token: i64,
    claims: impl Future<Output = ()>,
) {
    let owner = database.session("app").await;
    owner.claim(job, token).await.unwrap();
    let (commits, has_claimed) = (Cell::new(0), Cell::new(false));
    let workers = (0..WORKERS).map(async |worker| {
        let mut session = database.session("app").await;
        while !has_claimed.get() {
            let transaction = async {
                session.run("begin").await?;
                session.check(job, token).await?;
                sleep(ms(40 + 7 * worker)).await;
                session.commit(token).await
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
    assert_refused(owner.check(job, token).await, "a newer leader");
}

#[tokio::test]
async fn a_claim_stops_a_busy_former_leader() {
    in_each_database(async |database| {
        let new = database.install().await;
        let claim = async { new.claim("busy", 2).await.expect(&database.name) };
        beside_workers(database, "busy", 1, claim).await;
        beside_workers(
            database,
            "rivals",
            1,
            the_higher_of_two_claims_wins(database),
        )
        .await;
        a_claim_that_cannot_end_sessions_stays_in_the_queue(database).await;
        a_claim_stops_the_workers_of_a_rival_that_came_first(database).await;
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

/// Waits until `length` sessions queue for an exclusive lock, of which `claims` have warned that they will stay in the queue.
async fn wait_for_queue(database: &Database<'_>, job: &str, length: usize, claims: usize) {
    let (observer, warning) = (database.session("app").await, format!("job {job}: use"));
    let queued = "select from pg_locks join pg_database on oid = database
        where datname = current_database() and mode = 'ExclusiveLock' and not granted";
    until_async(PATIENCE, async || {
        database.server.log().matches(&warning).count() >= claims
            && observer.0.query_typed(queued, &[]).await.unwrap().len() == length
    })
    .await;
}

/// Claims 2 and 3 queue for the lock of token 1. A session between them delays claim 3 until the workers of token 2 are busy.
async fn a_claim_stops_the_workers_of_a_rival_that_came_first(database: &Database<'_>) {
    let job = &format!("{}/rivals", database.name);
    let (low, high) = (
        database.session("rival").await,
        database.session("rival").await,
    );
    low.claim(job, 1).await.unwrap();
    let (open, delay) = (
        database.transaction(job, 1).await,
        database.session("app").await,
    );
    let first = async { low.claim(job, 2).await.expect(job) };
    let between = async {
        wait_for_queue(database, job, 1, 1).await;
        let lock = format!("begin; select pg_advisory_xact_lock(fence_label('{job}', 1))");
        delay.run(&lock).await.unwrap();
    };
    let release = async {
        wait_for_queue(database, job, 3, 2).await;
        open.commit(1).await.expect(job);
    };
    let mut second = pin!(async {
        wait_for_queue(database, job, 2, 1).await;
        let claim = format!("set local statement_timeout = '20s'; select claim_fence('{job}', 3)");
        high.run(&claim).await
    });
    tokio::select! {
        _ = async { tokio::join!(first, between, release) } => {}
        claimed = &mut second => panic!("{job}: claim 3 has left the queue: {claimed:?}"),
    }
    beside_workers(database, job, 2, async {
        // This transaction leaves no gap between the workers, through which the claim could slip by chance.
        let open = database.transaction(job, 2).await;
        delay.run("commit").await.unwrap();
        if database.name.ends_with("read_committed") {
            tokio::select! {
                () = wait_for_queue(database, job, 1, 2) => {}
                claimed = &mut second => panic!("{job}: the workers have overtaken claim 3: {claimed:?}"),
            }
            open.commit(2).await.expect(job);
            second.await.expect(job);
        } else {
            let error = second.await.expect_err(job);
            assert_eq!(error.code(), Some(&SqlState::T_R_SERIALIZATION_FAILURE));
            open.commit(2).await.expect(job);
            high.claim(job, 3).await.expect("the retry");
        }
    })
    .await;
}

/// If the claim left the queue after each 0.1 s, longer transactions could overlap forever.
async fn a_claim_that_cannot_end_sessions_stays_in_the_queue(database: &Database<'_>) {
    let (job, new) = (&database.name, database.session("rival").await);
    new.claim(job, 1).await.unwrap();
    let open = database.transaction(job, 1).await;
    let next = database.session("app").await;
    let mut claim = pin!(new.claim(job, 2));
    assert_waits(claim.as_mut(), database).await;
    wait_for_queue(database, job, 1, 1).await;
    let mut check = pin!(next.check(job, 1));
    assert_waits(check.as_mut(), database).await;
    open.commit(1).await.expect(job);
    claim.await.expect(job);
    assert!(check.await.is_err(), "{job}");
}
