//! The cache of `divide_work.md` as real processes, on Postgres with the guide's statements. Its owners are killed and frozen, and its
//! requests are cancelled. The database keeps every acknowledged visit, and no cache lags behind it.
//!
//! `STREAMRAFT_ROUNDS` sets the number of rounds (1 by default), each of five kills and two freezes.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{env, fs};

use streamraft::{Replica, Shares, StateGuard, StateRoute, StatefulShares, Token};
use support::harness::{Child, Harness};
use support::pages::snippets;
use support::postgres::Server;
use support::program::own_test;
use support::seeds::number;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_postgres::types::ToSql;
use tokio_postgres::{Client, NoTls};

use crate::ms;

type Error = Box<dyn std::error::Error + Send + Sync>;
type Visits = Mutex<HashMap<String, i64>>;

/// The variable with the database's address, which makes a process a replica.
const DATABASE: &str = "STREAMRAFT_TEST_VISITS";

const ALL_COUNTS: &str = "select customer, count from visits";

const CUSTOMERS: usize = 12;

#[expect(clippy::needless_pass_by_value, reason = "as in the guide")]
fn cache(shares: Shares, db: Database) -> (StatefulShares<Visits>, impl Future<Output = ()>) {
    shares.with_cache(async move |share, token| Ok(Mutex::new(db.claim(share, token).await?)))
}

#[rustfmt::skip]
async fn visit(visits: &StatefulShares<Visits>, db: &Database, name: &str) -> Result<String, Error> {
    // A name that the database rejects would fail the write, and so cause a reload.
    if name.len() > 200 || name.contains('\0') {
        return Err("invalid name".into());
    }
    let guard = match visits.route(name, Duration::from_secs(5)).await? {
        StateRoute::Here(guard) => guard,
        StateRoute::There(address) => return Ok(format!("forward it to {address}")),
    };
    let share = visits.shares().share_of(name);
    let write = db.add(share, guard.token(), name, crc32fast::hash(name.as_bytes()));
    let count = guard.write_through(write).await?;
    // Concurrent visits can return out of order.
    let mut counts = guard.state().lock().unwrap();
    let cached = counts.entry(name.to_owned()).or_default();
    *cached = count.max(*cached);
    Ok(format!("visit {count}"))
}

/// Needs no database.
fn count(guard: &StateGuard<Visits>, name: &str) -> i64 {
    *guard.state().lock().unwrap().get(name).unwrap_or(&0)
}

#[test]
fn this_is_the_program_of_the_guide() {
    let programs = snippets("src/guide/divide_work.md", "rust,no_run");
    let program = programs.iter().find(|it| it.contains("fn cache")).unwrap();
    let shown = &program[program.find("fn cache").unwrap()..program.find("#[tokio").unwrap()];
    let tested = fs::read_to_string(support::root().join("tests/programs/routing/visits.rs"));
    assert!(
        tested
            .unwrap()
            .replace("#[rustfmt::skip]\n", "")
            .contains(shown)
    );
}

/// The guide's statement that contains this text.
fn statement(text: &str) -> String {
    let script = &snippets("src/guide/divide_work.md", "sql")[0];
    script
        .split(';')
        .find(|it| it.contains(text))
        .unwrap()
        .to_owned()
}

async fn connect(address: &str) -> Result<Client, Error> {
    let (client, connection) = tokio_postgres::connect(address, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

/// A pool. The connection of a call that fails or is cancelled is not used again, and its statement runs on.
#[derive(Clone)]
struct Database(Arc<(Semaphore, Mutex<Vec<Client>>)>);

impl Database {
    async fn call<T>(
        &self,
        call: impl AsyncFnOnce(&Client) -> Result<T, tokio_postgres::Error>,
    ) -> Result<T, Error> {
        let (_permit, idle) = (self.0.0.acquire().await?, self.0.1.lock().unwrap().pop());
        let client = match idle {
            Some(client) => client,
            None => connect(&env::var(DATABASE)?).await?,
        };
        let result = call(&client).await?;
        self.0.1.lock().unwrap().push(client);
        Ok(result)
    }

    async fn claim(&self, share: u32, token: Token) -> Result<HashMap<String, i64>, Error> {
        let (fence, token) = (format!("visits/{share}"), i64::try_from(token.get())?);
        self.call(async |client| {
            client
                .execute(&statement("claim_fence"), &[&fence, &token])
                .await?;
            let share = i64::from(share);
            counts(client, &statement("select customer"), &[&share]).await
        })
        .await
    }

    async fn add(&self, share: u32, token: Token, customer: &str, hash: u32) -> Result<i64, Error> {
        let (fence, token) = (format!("visits/{share}"), i64::try_from(token.get())?);
        self.call(async |client| {
            let row = client
                .query_one(
                    &statement("check_fence"),
                    &[&fence, &token, &customer, &i64::from(hash)],
                )
                .await?;
            Ok(row.get(0))
        })
        .await
    }
}

async fn counts(
    client: &Client,
    query: &str,
    values: &[&(dyn ToSql + Sync)],
) -> Result<HashMap<String, i64>, tokio_postgres::Error> {
    let rows = client.query(query, values).await?;
    Ok(rows.iter().map(|it| (it.get(0), it.get(1))).collect())
}

/// Visits this customer whenever this replica owns it, and compares the cache with the database in between.
async fn client(visits: &StatefulShares<Visits>, db: &Database, name: String) {
    for round in 1..=u64::MAX {
        sleep(ms(30)).await;
        if !matches!(
            visits.route(&name, Duration::ZERO).await,
            Ok(StateRoute::Here(_))
        ) {
            continue;
        }
        let patience = if round % 4 == 0 { round / 4 % 5 } else { 5_000 };
        match timeout(ms(patience), visit(visits, db, &name)).await {
            Ok(Ok(answer)) => println!("\n{answer} of {name}"),
            Ok(Err(_)) | Err(_) => println!("\nunknown"),
        }
        let stored = db
            .call(async |it| counts(it, ALL_COUNTS, &[]).await)
            .await
            .unwrap_or_default();
        if let Ok(StateRoute::Here(guard)) = visits.route(&name, ms(100)).await {
            let (stored, cached) = (*stored.get(&name).unwrap_or(&0), count(&guard, &name));
            if cached < stored && !guard.is_lost() {
                println!("\nstale: {cached} instead of {stored} for {name}");
            }
        }
    }
}

async fn replica() {
    let mut replica = Replica::from_env("ORDERS").unwrap();
    let db = Database(Arc::new((Semaphore::new(4), Mutex::default())));
    let (visits, job) = cache(replica.shares(100).unwrap(), db.clone());
    let clients = (0..CUSTOMERS).map(|it| client(&visits, &db, format!("customer-{it}")));
    let work = async { tokio::join!(job, futures::future::join_all(clients)) };
    replica.run(work, Replica::stop_signal()).await.unwrap();
}

/// The customer and the count of an acknowledged visit.
fn acknowledged(line: &str) -> Option<(String, i64)> {
    let (count, customer) = line.strip_prefix("visit ")?.split_once(" of ")?;
    Some((customer.to_owned(), count.parse().unwrap()))
}

/// Waits until each customer has a new visit, and returns the process that has served the last one.
fn await_all_customers(harness: &mut Harness) -> usize {
    let mut served = BTreeSet::new();
    harness.unread();
    harness.find("a visit of each customer", |line| {
        served.insert(acknowledged(&line.text)?.0);
        (served.len() == CUSTOMERS).then_some(line.by)
    })
}

#[tokio::test]
async fn every_acknowledged_visit_survives_kills_and_freezes() {
    if env::var_os(DATABASE).is_some() {
        return replica().await;
    }
    let Some(server) = Server::start() else {
        return;
    };
    let address = format!("host={} user=test dbname=postgres", server.folder.display());
    let admin = connect(&address).await.unwrap();
    let script = crate::fences::sql("create or replace") + &statement("create table");
    let script = script + ";" + &statement("create index");
    admin.batch_execute(&script).await.unwrap();

    let mut command = own_test(
        module_path!(),
        "every_acknowledged_visit_survives_kills_and_freezes",
    );
    let register = format!("file:{}", server.folder.join("orders").display());
    command.envs([
        (DATABASE, &*address),
        ("ORDERS_REGISTER", &register),
        ("ORDERS_SERVICE", "none"),
    ]);
    // A process that freezes before it has a standby is replaced only after a lifetime.
    command.env("ORDERS_LIFETIME", "5s");
    let mut harness = Harness::default();
    let mut replicas: Vec<Child> = (0..3).map(|_| harness.start(&mut command)).collect();
    let rounds = number("STREAMRAFT_ROUNDS").unwrap_or(1);
    for fault in 0..7 * rounds {
        let owner = await_all_customers(&mut harness);
        let owner = replicas.iter_mut().find(|it| it.number == owner).unwrap();
        if matches!(fault % 7, 2 | 5) {
            owner.signal("STOP");
            // Others take its customers meanwhile, so its open writes are late.
            std::thread::sleep(ms(3_000));
            owner.signal("CONT");
        } else {
            owner.kill().unwrap();
            owner.finish();
            replicas.push(harness.start(&mut command));
        }
    }
    await_all_customers(&mut harness);

    let mut output = String::new();
    for replica in &mut replicas {
        let _ = replica.kill();
        output += &replica.finish().1;
    }
    let stored = counts(&admin, ALL_COUNTS, &[]).await.unwrap();
    let mut visits = BTreeMap::<_, BTreeSet<_>>::new();
    for (customer, count) in output.lines().filter_map(acknowledged) {
        assert!(
            count <= stored[&customer],
            "visit {count} of {customer} is lost"
        );
        assert!(
            visits.entry(customer).or_default().insert(count),
            "visit {count} was acknowledged twice"
        );
    }
    assert_eq!(output.lines().find(|it| it.starts_with("stale")), None);
    let (sum, unknown) = (
        visits.values().map(BTreeSet::len).sum::<usize>(),
        output.matches("unknown").count(),
    );
    println!(
        "kills={} freezes={} acknowledged={sum} unknown={unknown} stored={}",
        5 * rounds,
        2 * rounds,
        stored.values().sum::<i64>()
    );
}
