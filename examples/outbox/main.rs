//! A bare node in production. The leader relays the rows of a Postgres table to its standard output, and deletes them.
//!
//! No row is lost, but rows can arrive twice or out of order, so the receiver should deduplicate by id. If Postgres can fail over to an
//! asynchronous standby, put a UUID into the payload instead, because the sequence then goes back, and new rows reuse published ids.
//!
//! A locked row is skipped, with a warning if it stays locked. A refused row is retried. If three retries are refused although other rows
//! got through before each, the row is set aside: it stays in the table, and is tried once a minute, with a warning, until you fix or
//! delete it. Any other error counts as an outage, so the job fails and is retried.
//!
//! `examples/outbox/run` starts three nodes and a temporary Postgres. For a project of your own, copy this file to `src/main.rs`,
//! and the two SQL files beside `Cargo.toml`. Then run these commands once, with a role that owns the database:
//!
//! ```sh
//! cargo add streamraft --path /path/to/streamraft --features tls
//! cargo add anyhow futures tokio tokio-postgres tracing tracing-subscriber --features tokio/full
//! (umask 077; openssl rand -hex 32 > peers-secret)
//! psql postgres://user:password@localhost/shop -v ON_ERROR_STOP=1 -f fence.sql -f outbox.sql
//! ```
//!
//! Start three nodes, each with a different `ME`, and `insert into outbox (payload) values ('hello')`:
//!
//! ```sh
//! export DATABASE=postgres://user:password@localhost/shop SECRET_FILE=peers-secret
//! ME=localhost:7001 NODES=localhost:7001,localhost:7002,localhost:7003 cargo run --release
//! ```
//!
//! A node listens on `ME` unless you set `LISTEN`, and saves its vote in the working directory, which must be persistent.
//!
//! A failover normally takes less than a second. After a node has stalled, it takes up to 8 s, because the cluster assumes that its
//! hosts are overloaded. If you freeze leaders to try this, wait 15 s after the first freeze, and three minutes after further ones.

use std::{collections::HashMap, env, fs, io, io::Write, mem, time::Duration};

use anyhow::{Context, Result, anyhow, ensure};
use futures::prelude::*;
use streamraft::transport::{Adapter, Mesh};
use streamraft::{Config, NodeId, Replica, Term, TinyRaft, store::FileStore};
use tokio::time::{self, Instant};
use tokio::{runtime::Handle, sync::Mutex, task, task::JoinSet};
use tokio_postgres::{Client, NoTls, SimpleQueryMessage, Transaction};
use tokio_postgres::{error::SqlState, types::Type};

/// The name of the cluster, and of its row in the table `fence`.
const JOB: &str = "outbox";
/// Limits each login and query. A lost route causes no error, and only errors move the job to another node.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Without a limit of its own, the server would keep waiting for a lock after this program has given up.
const SERVER_TIMEOUT: &str = "set local statement_timeout = '3s'";
/// Limits the delivery of a row. Its transaction may be idle for twice as long, whatever the session's own timeout.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);
/// `claim_fence` itself waits for up to 15 s if it cannot end the former leader's transactions.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(20);
/// The number of ids that are read at once.
const PAGE: usize = 1_000;
/// How often the relay looks for a row that stays locked.
const LOCK_CHECK: Duration = Duration::from_secs(10);
/// Limits the memory for refused rows. Further ones are retried in every pass.
const MAX_REFUSALS: usize = 10_000;

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let database = var("DATABASE")?.parse();
    let database = database.context("set DATABASE to postgres://user:password@host/database")?;
    let (me, nodes) = (NodeId::new(var("ME")?).context("ME")?, var("NODES")?);
    let nodes = nodes.split(|c: char| c.is_whitespace() || ",\"'".contains(c));
    let nodes = nodes.filter(|node| !node.is_empty());
    let nodes: Result<Vec<_>, _> = nodes.map(NodeId::new).collect();
    let nodes = nodes.context("NODES")?;
    ensure!(nodes.contains(&me), "set ME to one of {nodes:?}, not {me}");
    let listen = var("LISTEN").unwrap_or(me.to_string());
    let path = var("SECRET_FILE")?;
    let secret = fs::read_to_string(&path).with_context(|| format!("SECRET_FILE={path}"))?;

    let file = format!("{me}.vote").replace([':', '/'], "-");
    let (store, saved) = FileStore::open(file, me.clone(), JOB)?;
    let config = Config::new(&me, &nodes)?.cluster(JOB).restore(saved);
    // After SIGTERM or Ctrl-C, the handover waits for the open transaction.
    let node = TinyRaft::new(config.drain_timeout(3 * TIMEOUT))?.durable(store);
    // The cursor outlives a term, so that a row which fails the job cannot block the rows behind it.
    let mut cursor = i64::MIN;
    let work = async |term| Ok(relay(&database, term, &mut cursor).await.map_err(explain)?);
    // The short backoff lets the relay resume soon after an outage.
    let leadership = node.leadership().max_backoff(Duration::from_secs(4));
    let job = leadership.try_each(work);
    let node = node.stop_on(Replica::stop_signal());

    let peers = nodes.iter().map(|id| (id.clone(), id.as_str())); // each id is also an address
    let mesh = Mesh::builder(JOB, me).listen(listen);
    let mesh = mesh.peers(peers).secret(secret).build()?;
    let (to_peers, from_peers) = Adapter::new(&node, mesh).split();
    let (to_node, from_node) = node.split();
    let (outgoing, incoming) = (from_node.forward(to_peers), from_peers.forward(to_node));
    tokio::try_join!(outgoing, incoming, job.map(Ok))?;
    Ok(())
}

/// Reads a variable, without the spaces and quotes that an environment file may leave around it.
fn var(name: &str) -> Result<String> {
    let value = env::var(name).unwrap_or_default();
    let unquote = |quote| value.trim().strip_prefix(quote)?.strip_suffix(quote);
    let value = unquote('"').or(unquote('\'')).unwrap_or(&value).trim();
    ensure!(!value.is_empty(), "set {name}");
    Ok(value.to_owned())
}

/// Relays rows for one term. After an error, `try_each` calls this function again, with a new token.
async fn relay(database: &tokio_postgres::Config, term: Term, cursor: &mut i64) -> Result<()> {
    let (database, token) = (database.clone(), i64::try_from(term.token().get())?);
    // For a server that requires TLS, replace `NoTls` with a connector such as `tokio-postgres-rustls`.
    let login = within(TIMEOUT, async move { database.connect(NoTls).await });
    // A login hashes the password, which in a debug build would stall the node in this task until its lease expires.
    let login = term.spawn_blocking(|_| Handle::current().block_on(login));
    let (mut client, connection) = login.await.context(
        "cannot log in: check DATABASE, and if it requires TLS, replace `NoTls` in the code with a connector",
    )?;
    // Dropping this set closes the connection, so it ends with the term even if the database hangs.
    let mut tasks = JoinSet::new();
    tasks.spawn(connection);

    // This program prepares no named statements, so it also works behind PgBouncer.
    let claim = format!("select claim_fence('{JOB}', {token})");
    let claimed = within(CLAIM_TIMEOUT, client.batch_execute(&claim)).await;
    claimed.context("cannot claim the fence")?;
    tracing::info!("relaying with token {token}");

    // The refusals of this pass over the table, and of the previous one. A row that has vanished is not carried over.
    let (mut refusals, mut previous) = (HashMap::new(), HashMap::<i64, Refusal>::new());
    let mut delivered = 0;
    let (mut checked_at, mut oldest) = (Instant::now(), None);
    // When a handover begins, the current row commits and no new one starts.
    while !term.is_ending() {
        let ids = within(TIMEOUT, ids_after(&client, *cursor)).await;
        let ids = ids.context("cannot read the outbox")?;
        for &id in ids.iter().take_while(|_| !term.is_ending()) {
            *cursor = id;
            let refusal = match previous.remove(&id) {
                Some(refusal) if refusal.retry_at > Instant::now() => refusal,
                earlier => {
                    let tx = within(TIMEOUT, begin(&mut client, token)).await;
                    match send(tx.context("cannot begin a transaction")?, token, id).await {
                        Ok(rows) => {
                            delivered += rows;
                            continue;
                        }
                        Err(error) if is_refusal(&error) || is_lock(&error) => {
                            postpone(id, earlier, delivered, &error)
                        }
                        Err(error) => return Err(error.context(format!("cannot relay row {id}"))),
                    }
                }
            };
            if refusals.len() < MAX_REFUSALS {
                refusals.insert(id, refusal);
            }
        }
        if ids.len() < PAGE {
            // The next pass finds the refused rows, and those that have committed out of order.
            (*cursor, previous) = (i64::MIN, mem::take(&mut refusals));
            if checked_at.elapsed() >= LOCK_CHECK {
                let found = within(TIMEOUT, oldest_except(&client, &previous)).await;
                let found = found.context("cannot read the outbox")?;
                if let Some(id) = found.filter(|_| found == oldest) {
                    tracing::warn!("row {id} is skipped while another transaction locks it");
                }
                (checked_at, oldest) = (Instant::now(), found);
            }
            time::sleep(Duration::from_millis(100)).await;
        }
    }
    tracing::info!("finished with token {token}");
    Ok(())
}

struct Refusal {
    attempts: u32,
    /// The attempts that count against the row.
    strikes: u32,
    /// How many rows had got through at the last attempt.
    delivered: usize,
    retry_at: Instant,
}

/// Postpones a refused row for 1, 2 and then 4 s, or for a minute once it has three strikes.
fn postpone(id: i64, earlier: Option<Refusal>, delivered: usize, error: &anyhow::Error) -> Refusal {
    let (attempts, strikes) = earlier.map_or((1, 0), |it| {
        // A receiver that refuses everything, as when its quota is used up, says nothing about this row.
        let is_strike = it.delivered < delivered && !is_lock(error);
        (it.attempts + 1, it.strikes + u32::from(is_strike))
    });
    let seconds = if strikes < 3 {
        if attempts < 4 || attempts % 15 == 0 {
            tracing::warn!("row {id} will be sent again: {error:#}");
        }
        1 << (attempts - 1).min(2)
    } else {
        tracing::warn!("row {id} is set aside for a minute, so fix or delete it: {error:#}");
        60
    };
    let retry_at = Instant::now() + Duration::from_secs(seconds);
    Refusal {
        attempts,
        strikes,
        delivered,
        retry_at,
    }
}

/// Whether an error is the fault of one row. Add your broker's errors of that kind, such as "message too large".
fn is_refusal(error: &anyhow::Error) -> bool {
    // In Postgres, these are invalid data, a constraint and a trigger's exception.
    let prefixes = ["22", "23", "P0"];
    let code = error.downcast_ref().and_then(tokio_postgres::Error::code);
    code.is_some_and(|code| prefixes.iter().any(|it| code.code().starts_with(it)))
}

/// Whether the row was locked after its id was read, or its deletion needs another locked row.
fn is_lock(error: &anyhow::Error) -> bool {
    let code = error.downcast_ref().and_then(tokio_postgres::Error::code);
    code == Some(&SqlState::LOCK_NOT_AVAILABLE)
}

/// Skips the locked rows, because each attempt at one would delay the rows behind it.
async fn ids_after(client: &Client, cursor: i64) -> Result<Vec<i64>> {
    let query = format!(
        "set transaction isolation level read committed; {SERVER_TIMEOUT};
         select id from outbox where id > {cursor} order by id limit {PAGE} for update skip locked"
    );
    query_ids(client, &query).await
}

async fn query_ids(client: &Client, query: &str) -> Result<Vec<i64>> {
    let mut ids = Vec::new();
    for message in client.simple_query(query).await? {
        if let SimpleQueryMessage::Row(row) = message {
            ids.push(row.try_get(0)?.context("an id is null")?.parse()?);
        }
    }
    Ok(ids)
}

/// The first row that was not refused. If it outlasts a pass, it is locked.
async fn oldest_except(client: &Client, refused: &HashMap<i64, Refusal>) -> Result<Option<i64>> {
    let refused = Vec::from_iter(refused.keys());
    let query = format!(
        "{SERVER_TIMEOUT}; select id from outbox where id <> all(array{refused:?}::bigint[]) order by id limit 1"
    );
    Ok(query_ids(client, &query).await?.pop())
}

/// Begins a fenced transaction. It takes the table's lock first, so that `lock_timeout` cannot blame a row for a migration.
async fn begin(client: &mut Client, token: i64) -> Result<Transaction<'_>> {
    let (tx, idle) = (client.transaction().await?, 2 * SEND_TIMEOUT.as_millis());
    let check = format!(
        "set transaction isolation level read committed; set local idle_in_transaction_session_timeout = {idle}; {SERVER_TIMEOUT};
         select check_fence('{JOB}', {token}); lock outbox in row exclusive mode; set local lock_timeout = '10ms'"
    );
    tx.batch_execute(&check).await?;
    Ok(tx)
}

/// Deletes and publishes a row, and returns 0 if it has vanished. The commit comes last, so a failure leaves the row in the table.
async fn send(tx: Transaction<'_>, token: i64, id: i64) -> Result<usize> {
    let delete = "delete from outbox where id = $1 returning payload";
    let rows = within(TIMEOUT, tx.query_typed(delete, &[(&id, Type::INT8)])).await?;
    for row in &rows {
        let payload: &str = row.try_get(0)?;
        let line = format!("row {id} with token {token}: {payload:?}\n");
        within(SEND_TIMEOUT, publish(line)).await?;
    }
    within(TIMEOUT, tx.commit()).await?;
    Ok(rows.len())
}

/// Replace this function: publish to your broker, and await its acknowledgement.
async fn publish(line: String) -> Result<()> {
    // A write continues on its thread after a timeout. Without this lock, each retry during an outage would block another thread.
    static WRITING: Mutex<()> = Mutex::const_new(());
    let guard = WRITING.lock().await;
    let write = move || {
        let _guard = guard;
        io::stdout().write_all(line.as_bytes())
    };
    Ok(task::spawn_blocking(write).await??)
}

async fn within<T, E>(limit: Duration, work: impl Future<Output = Result<T, E>>) -> Result<T>
where
    anyhow::Error: From<E>,
{
    let result = time::timeout(limit, work).await;
    Ok(result.map_err(|_| anyhow!("no answer within {limit:?}"))??)
}

/// Adds the fix to an error that the database's schema has caused.
fn explain(error: anyhow::Error) -> anyhow::Error {
    match error.downcast_ref().and_then(tokio_postgres::Error::code) {
        Some(&SqlState::UNDEFINED_TABLE | &SqlState::UNDEFINED_FUNCTION) => {
            error.context("run fence.sql and outbox.sql in the database")
        }
        Some(&SqlState::INSUFFICIENT_PRIVILEGE) => error.context(
            "grant select, insert and update on fence, and select, update and delete on outbox",
        ),
        _ => error,
    }
}
