//! Writes the invoices for every full hour exactly once, across handovers, deployments and crashes. A table in Postgres
//! records the completed hours. An hour's row and its invoices are written in one transaction, so the database has both
//! or neither.
//!
//! Start it in three terminals. `PERIOD=10` shortens an hour to ten seconds:
//!
//! ```text
//! export ORDERS_REGISTER=file:/tmp/orders DATABASE="host=localhost user=postgres password=secret" PERIOD=10
//! cargo run --features heavy --example schedule
//! ```

use std::env;
use std::num::NonZeroU64;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use streamraft::{Replica, Term, Token};
use tokio_postgres::NoTls;

const TABLES: &str = "
    create table if not exists runs (job text, hour bigint, primary key (job, hour));
    create table if not exists invoices (hour bigint, token bigint);
";

/// The functions from "Fence writes in Postgres" in the guide.
const FENCE: &str = include_str!("../outbox/fence.sql");

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Calls `process` at once, and then whenever `now` shows another hour. A test passes a clock of its own.
async fn every_hour<F: Future<Output = Result<(), Failure>>>(
    mut term: Term,
    period: NonZeroU64,
    now: impl Fn() -> SystemTime,
    process: impl Fn(i64) -> F,
) -> Result<(), Failure> {
    let mut last = None;
    while term.tick(Duration::from_secs(1)).await {
        let hour = now().duration_since(UNIX_EPOCH)?.as_secs() / period;
        if last.replace(hour) != Some(hour) {
            process(hour.try_into()?).await?;
        }
    }
    Ok(())
}

async fn process_hour(address: &str, hour: i64, token: Token) -> Result<(), Failure> {
    let (mut database, connection) = tokio_postgres::connect(address, NoTls).await?;
    tokio::spawn(connection);
    database.batch_execute(TABLES).await?;
    // Replace a `claim_fence` without this call, because it can wait forever for a busy former leader.
    let current = "select from pg_proc where oid = to_regproc('claim_fence') and strpos(prosrc, 'pg_advisory_xact_lock(') > 0";
    if database.execute(current, &[]).await? == 0
        && let Err(error) = database.batch_execute(FENCE).await
    {
        // Only their owner may replace the functions, and the old ones are still safe.
        eprintln!(
            "cannot install the fence's functions, so run fence.sql as their owner: {error:?}"
        );
    }
    let (text, token) = (token.to_text(), i64::try_from(token.get())?); // a `bigint` does not round it

    // If a former leader has frozen while it worked on this hour, the claim ends its transaction, for which the insert would wait.
    // The primary key makes the work safe, so a token that is too low for the fence only loses that shortcut.
    let higher = "select from fence where job = 'invoices' and token > $1";
    let can_claim = database.execute(higher, &[&token]).await? == 0;
    if can_claim {
        let claim = "select claim_fence('invoices', $1)";
        database.execute(claim, &[&token]).await?;
    }
    let tx = database.transaction().await?;
    let limit = "select set_config('idle_in_transaction_session_timeout', '10s', true)
                 where current_setting('idle_in_transaction_session_timeout') = '0'";
    tx.batch_execute(limit).await?;
    if can_claim {
        let check = "select check_fence('invoices', $1)";
        tx.execute(check, &[&token]).await?;
    }
    let insert = "insert into runs values ('invoices', $1) on conflict do nothing";
    if tx.execute(insert, &[&hour]).await? == 1 {
        // Do your work here. All writes must go through `tx`.
        let insert = "insert into invoices values ($1, $2)";
        tx.execute(insert, &[&hour, &token]).await?;
        tx.commit().await?;
        println!("hour {hour} is done, with token {text}");
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    tracing_subscriber::fmt().init();
    let address = env::var("DATABASE").map_err(|_| "set DATABASE to the address of a database")?;
    let period = env::var("PERIOD").unwrap_or_else(|_| "3600".to_owned());
    let period: NonZeroU64 = period
        .parse()
        .map_err(|_| "set PERIOD to 1 or more seconds")?;
    let replica = Replica::from_env("ORDERS")?;
    let job = replica.leadership().try_each(async |term| {
        let token = term.token();
        let process = |hour| process_hour(&address, hour, token);
        every_hour(term, period, SystemTime::now, process).await
    });
    Ok(replica.run(job, Replica::stop_signal()).await?)
}
