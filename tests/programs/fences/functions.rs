//! The guide's `claim_fence` and `check_fence`.

use std::cell::Cell;
use std::pin::{Pin, pin};

use bytes::Bytes;
use futures::future::join_all;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use support::postgres::Server;
use support::{PATIENCE, until_async};
use tokio::time::{sleep, timeout};
use tokio_postgres::Error;
use tokio_postgres::error::{DbError, SqlState};

use super::database::{Database, POOL_SIZE, Session, in_each_database};
use super::sql;
use crate::ms;

const JOB: &str = "invoices";

/// Asserts that a request is still waiting after several attempts of a claim.
pub(super) async fn assert_waits(request: Pin<&mut impl Future>, database: &Database<'_>) {
    let answer = timeout(ms(500), request).await;
    assert!(answer.is_err(), "{}: it has not waited", database.name);
}

#[track_caller]
pub(super) fn assert_refused(result: Result<(), Error>, text: &str) {
    let error = result.expect_err(text);
    let message = error.as_db_error().map(DbError::message);
    assert!(message.is_some_and(|it| it.contains(text)), "{error:?}");
}

#[tokio::test]
async fn a_claim_ends_the_older_transactions_of_its_job_and_no_others() {
    in_each_database(async |database| {
        let new = database.install().await;
        for job in [JOB, "invoices/1", &"l'été ".repeat(100)] {
            only_the_jobs_transactions_end(database, &new, job).await;
        }
        other_fences_are_left_alone(database, &new).await;
        older_claims_leave_a_newer_leader_alone(database, &new).await;
        a_snapshot_from_before_the_claim_does_not_pass(database, &new).await;
        the_idle_timeout_lasts_for_one_transaction(&new).await;
        if database.is_pooled {
            a_claim_needs_a_free_connection(database, &new).await;
        }
    })
    .await;
}

async fn only_the_jobs_transactions_end(database: &Database<'_>, new: &Session, job: &str) {
    // All jobs of one leader have the same token, and shares can have it too.
    let (sibling, token) = (format!("{job}1"), i64::MAX - 1);
    new.claim(job, token).await.unwrap();
    new.claim(&sibling, token).await.unwrap();
    let finished = database.transaction(job, token).await;
    finished.commit(token).await.unwrap();
    finished.begin_forever(&sibling, token).await;
    let idle = database.transaction(job, token).await;
    let copying = database.transaction(job, token).await;
    let copy = copying.0.copy_in::<_, Bytes>("copy writes from stdin");
    let copy = pin!(copy.await.unwrap());

    new.claim(job, token + 1).await.unwrap();
    assert!(idle.commit(token).await.is_err(), "{}", database.name);
    assert!(copy.finish().await.is_err(), "{}", database.name);
    finished.commit(token).await.expect(&database.name);
    assert_refused(finished.check(job, token).await, "a newer leader");
}

async fn other_fences_are_left_alone(database: &Database<'_>, new: &Session) {
    let (job, tenant) = ("mail", database.session("app").await);
    let enter = "begin; set local search_path = tenant";
    let install = format!(
        "create schema tenant; {enter}; {}",
        sql("function claim_fence")
    );
    tenant.run(&install).await.unwrap();
    tenant.claim(job, 7).await.unwrap();
    tenant.run(&format!("commit; {enter}")).await.unwrap();
    tenant.begin_forever(job, 7).await;
    new.claim(job, 7).await.unwrap();
    let _old = database.transaction(job, 7).await;
    new.claim(job, 8).await.unwrap();
    tenant.commit(7).await.expect(&database.name);
}

async fn older_claims_leave_a_newer_leader_alone(database: &Database<'_>, new: &Session) {
    let (job, old) = ("reports", database.session("app").await);
    assert_refused(new.check(job, 7).await, "claim_fence was not called");
    new.claim(job, 7).await.unwrap();
    let open = database.transaction(job, 7).await;
    assert_refused(old.claim(job, 6).await, "a newer leader");
    assert_refused(new.check(job, 8).await, "claim_fence was not called");
    new.claim(job, 7).await.expect("a repeated claim");
    open.commit(7).await.expect(&database.name);

    // Here the older claim finds the row locked, and cannot see the newer token yet.
    new.run("begin").await.unwrap();
    new.claim(job, 9).await.unwrap();
    new.begin_forever(job, 9).await;
    let mut claim = pin!(old.claim(job, 8));
    assert_waits(claim.as_mut(), database).await;
    new.commit(9).await.expect(&database.name);
    assert!(claim.await.is_err(), "{}", database.name);
}

async fn a_snapshot_from_before_the_claim_does_not_pass(database: &Database<'_>, new: &Session) {
    let (job, old) = ("audit", database.session("app").await);
    new.claim(job, 7).await.unwrap();
    old.run("begin; table fence").await.unwrap();
    new.claim(job, 8).await.unwrap();
    assert!(old.check(job, 7).await.is_err(), "{}", database.name);
    old.run("rollback").await.unwrap();
}

async fn the_idle_timeout_lasts_for_one_transaction(session: &Session) {
    let setting = "show idle_in_transaction_session_timeout";
    // Some client libraries wrap the claim in a transaction.
    session.run("begin").await.unwrap();
    session.claim("settings", 7).await.unwrap();
    assert_eq!(session.value(setting).await, "10s");
    assert_eq!(session.value("show lock_timeout").await, "0");
    session.run("commit").await.unwrap();
    assert_eq!(session.value(setting).await, "0");

    let own = "begin; set local idle_in_transaction_session_timeout = '1h'";
    session.run(own).await.unwrap();
    session.check("settings", 7).await.unwrap();
    assert_eq!(session.value(setting).await, "1h");
    session.run("commit").await.unwrap();
}

async fn a_claim_needs_a_free_connection(database: &Database<'_>, new: &Session) {
    new.claim("busy", 7).await.unwrap();
    let old = join_all((0..POOL_SIZE).map(|_| database.transaction("busy", 7))).await;
    let mut claim = pin!(new.claim("busy", 8));
    assert_waits(claim.as_mut(), database).await;
    old[0].commit(7).await.unwrap();
    claim.await.unwrap();
}

#[tokio::test]
async fn the_claims_of_different_shares_do_not_conflict() {
    in_each_database(async |database| {
        let owner = database.install().await;
        let jobs = [0, 1, 2, 3].map(|share| format!("{JOB}/{share}"));
        for job in &jobs {
            owner.claim(job, 1).await.unwrap();
        }
        // Once the planner knows how small the table is, it prefers to scan all of it.
        owner.run("analyze fence").await.unwrap();
        for token in 1..5 {
            // The open transactions make the claims wait, so that they overlap.
            let _old = join_all(jobs.iter().map(|job| database.transaction(job, token))).await;
            let claims = jobs.iter().map(async |job| {
                let new = database.session("app").await;
                new.claim(job, token + 1).await.expect(&database.name);
            });
            join_all(claims).await;
        }
    })
    .await;
}

#[tokio::test]
async fn the_script_replaces_the_functions_of_0_1_13_while_they_are_in_use() {
    in_each_database(async |database| {
        let new = database.session("app").await;
        new.run(include_str!("fence_0_1_13.sql")).await.unwrap();
        new.claim(JOB, 7).await.unwrap();
        let working = database.transaction(JOB, 7).await;
        let frozen = database.transaction(JOB, 7).await;
        database.install().await;
        database.install().await;
        working.commit(7).await.expect(&database.name);
        working.check(JOB, 7).await.expect(&database.name);
        new.claim(JOB, 8).await.expect(&database.name);
        assert!(frozen.commit(7).await.is_err(), "{}", database.name);
        assert_refused(working.check(JOB, 7).await, "a newer leader");
    })
    .await;
}

/// A copy of a database has the same table id.
#[tokio::test]
async fn a_claim_leaves_a_copy_of_its_database_alone() {
    let Some(server) = Server::start() else {
        return;
    };
    let host = server.folder.display();
    let open = async |name| Session::open(&format!("host={host} user=test dbname={name}")).await;
    let original = open("postgres").await;
    original.run(&sql("function claim_fence")).await.unwrap();
    original.claim(JOB, 7).await.unwrap();
    let copy = "create database staging template postgres";
    original.run(copy).await.unwrap();
    let (old, staging) = (open("postgres").await, open("staging").await);
    old.begin_forever(JOB, 7).await;
    staging.begin_forever(JOB, 7).await;
    original.claim(JOB, 8).await.unwrap();
    staging.run("commit").await.unwrap();
}

#[tokio::test]
async fn a_claim_waits_for_the_transactions_that_it_cannot_end() {
    in_each_database(async |database| {
        let table = sql("-- Once:");
        let (table, _) = table.split_once("\n\n").unwrap();
        database.session("app").await.run(table).await.unwrap();
        let owner = database.install().await;
        // A job's first claim inserts its row. Under `serializable`, such claims can fail if they overlap, because they share an index page.
        for (job, token) in [(database.name.as_str(), 5), ("stuck", 7), ("twice", 7)] {
            owner.claim(job, token).await.unwrap();
        }
        // These cases run concurrently, because each of them waits for a timeout.
        tokio::join!(
            a_rolling_update_from_the_short_recipe_and_back(database),
            a_role_without_the_privilege_waits(database),
            a_claim_gives_up(database),
            the_waits_of_a_claim_share_one_deadline(database),
        );
    })
    .await;
}

async fn a_rolling_update_from_the_short_recipe_and_back(database: &Database<'_>) {
    let recipe = sql("-- Once:");
    let (_, recipe) = recipe.split_once("\n\n").unwrap();
    let (limit, update) = recipe.rsplit_once('\n').unwrap();
    let short = async |session: &Session, token: i64| {
        session.run(&format!("begin; {limit}")).await.unwrap();
        let update = update.replace("$1", &token.to_string());
        session.0.execute(&update, &[]).await.unwrap() == 1
    };
    let (old, new) = (database.session("app").await, database.session("app").await);
    assert!(short(&old, 5).await);
    new.claim(JOB, 6).await.expect("after the idle timeout");
    assert!(old.commit(5).await.is_err(), "{}", database.name);
    let old = database.session("app").await;
    assert!(!short(&old, 5).await, "{}", database.name);
    old.run("rollback").await.unwrap();

    new.begin_forever(JOB, 6).await;
    let mut rolled_back = pin!(short(&old, 7));
    assert_waits(rolled_back.as_mut(), database).await;
    new.commit(6).await.unwrap();
    assert!(rolled_back.await, "{}", database.name);

    let mut claim = pin!(new.claim(JOB, 8));
    assert_waits(claim.as_mut(), database).await;
    old.commit(7).await.unwrap();
    if let Err(error) = claim.await {
        assert!(!database.name.ends_with("read_committed"), "{error:?}");
        assert_eq!(error.code(), Some(&SqlState::T_R_SERIALIZATION_FAILURE));
        assert_refused(new.check(JOB, 6).await, "a newer leader");
        new.claim(JOB, 9).await.expect("the retry");
    }
}

async fn a_role_without_the_privilege_waits(database: &Database<'_>) {
    let (job, new) = (&database.name, database.session("rival").await);
    let old = database.transaction(job, 5).await;
    let mut claim = pin!(new.claim(job, 6));
    assert_waits(claim.as_mut(), database).await;
    let warning = format!("job {job}: use one role on all nodes, or grant pg_signal_backend");
    let has_warned = async || database.server.log().contains(&warning);
    until_async(PATIENCE, has_warned).await;
    old.commit(5).await.expect(job);
    claim.await.expect(job);

    old.run("begin").await.unwrap();
    old.check(job, 6).await.unwrap();
    new.claim(job, 7).await.expect("after the idle timeout");
    assert!(old.commit(6).await.is_err(), "{job}");

    let old = database.transaction(job, 7).await;
    let new = database.session("signaller").await;
    new.claim(job, 8).await.expect(job);
    assert!(old.commit(7).await.is_err(), "{job}");
}

async fn a_claim_gives_up(database: &Database<'_>) {
    let new = database.session("rival").await;
    let old = database.transaction("stuck", 7).await;
    let places = "pg_stat_activity or pg_prepared_xacts";
    assert_refused(new.claim("stuck", 8).await, places);
    old.commit(7).await.expect(&database.name);
}

/// The claim waits 13 s for the advisory lock, and then for the row. Another 15 s for the row would exceed the statement's timeout.
async fn the_waits_of_a_claim_share_one_deadline(database: &Database<'_>) {
    let new = database.session("rival").await;
    let reader = database.session("app").await;
    let lock = "begin; select from fence where job = 'twice' for share";
    reader.run(lock).await.unwrap();
    let old = database.transaction("twice", 7).await;
    let limit = "set local idle_in_transaction_session_timeout = '13s'";
    old.run(limit).await.unwrap();
    let claim = "set local statement_timeout = '25s'; select claim_fence('twice', 8)";
    assert_refused(new.run(claim).await, "still locked after 15 s");
}

/// Leaders overlap, stall at random and keep trying after they were replaced. Their roles differ, so only some claims can end sessions.
#[tokio::test]
async fn no_write_follows_one_with_a_higher_token() {
    in_each_database(async |database| {
        let observer = database.install().await;
        let (tokens, terms_with_writes) = (Cell::new(0), Cell::new(0));
        let leaders = (0..).zip(["app", "app", "rival", "signaller"]);
        let leaders = leaders.map(async |(seed, role)| {
            let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
            while terms_with_writes.get() < 6 {
                tokens.set(tokens.get() + 1);
                let token = tokens.get();
                sleep(ms(rng.random_range(0..300))).await;
                // A claim that comes too late fails, and its leader writes regardless.
                let _ = database.session(role).await.claim(JOB, token).await;
                let stalls = [(); 2].map(|()| [(); 4].map(|()| rng.random_range(0..6)));
                let writers = stalls.map(|stalls| write(database, role, token, stalls));
                if join_all(writers).await.contains(&true) {
                    terms_with_writes.update(|terms| terms + 1);
                }
            }
        });
        join_all(leaders).await;
        let query = "select token from writes order by id";
        let rows = observer.0.query_typed(query, &[]).await.unwrap();
        let written: Vec<i64> = rows.iter().map(|row| row.get(0)).collect();
        let is_ordered = written.is_sorted() && written.first() < written.last();
        assert!(is_ordered, "{}: {written:?}", database.name);
    })
    .await;
}

/// Runs one transaction for each stall. The longest stall outlasts a claim's first attempt. Returns whether any has committed.
async fn write(database: &Database<'_>, role: &str, token: i64, stalls: [u64; 4]) -> bool {
    let (session, mut has_committed) = (database.session(role).await, false);
    for stall in stalls {
        let transaction = async {
            session.run("begin").await?;
            session.check(JOB, token).await?;
            sleep(ms(stall.pow(3) * 2)).await;
            session.commit(token).await
        };
        if transaction.await.is_ok() {
            has_committed = true;
        } else if session.run("rollback").await.is_err() {
            break;
        }
    }
    has_committed
}
