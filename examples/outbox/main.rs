//! A bare node in production. The leader relays the rows of a Postgres table to its standard output, and deletes them.
//!
//! No row is lost, but rows can arrive twice or out of order, so the receiver should deduplicate by id. If Postgres can fail over to an
//! asynchronous standby, put a UUID into the payload instead, because the sequence then goes back, and new rows reuse published ids.
//!
//! A row that fails three times while other rows get through is set aside: it stays in the table, and is tried again once a minute,
//! with a warning, until you fix or delete it. If no other row gets through, the relay assumes an outage, and the job fails and is retried.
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

use std::{collections::HashMap, env, fs, io, io::Write, time::Duration};

use anyhow::{Context, Result, anyhow, ensure};
use futures::prelude::*;
use streamraft::transport::{Adapter, Mesh};
use streamraft::{Config, NodeId, Replica, Term, TinyRaft, store::FileStore};
use tokio::time::{self, Instant};
use tokio::{runtime::Handle, sync::Mutex, task, task::JoinSet};
use tokio_postgres::{Client, IsolationLevel, NoTls, SimpleQueryMessage, Transaction};
use tokio_postgres::{error::SqlState, types::Type};

/// The name of the cluster, and of its row in the table `fence`.
const JOB: &str = "outbox";
/// The number of rows that are sent at once, each in its own transaction.
const TRANSACTIONS: usize = 8;
/// Limits each login and query. A lost route causes no error, and only errors move the job to another node.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Without a limit of its own, the server would keep waiting for a lock after this program has given up.
const SERVER_TIMEOUT: &str = "set local statement_timeout = '3s'";
/// Limits the delivery of a row. Keep it below the idle timeout of `check_fence`, which is 10 s.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);
/// `claim_fence` itself waits for up to 15 s if it cannot end the former leader's transactions.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(20);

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
    // After SIGTERM or Ctrl-C, the handover waits for the open transactions.
    let node = TinyRaft::new(config.drain_timeout(3 * TIMEOUT))?.durable(store);
    let work = async |term| Ok(relay(&database, term).await.map_err(explain)?);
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
async fn relay(database: &tokio_postgres::Config, term: Term) -> Result<()> {
    let token = i64::try_from(term.token().get())?;
    // Dropping this set closes the connections, so they end with the term even if the database hangs.
    let mut connections = JoinSet::new();
    let mut connect = async || {
        let database = database.clone();
        // For a server that requires TLS, replace `NoTls` with a connector such as `tokio-postgres-rustls`.
        let login = within(TIMEOUT, async move { database.connect(NoTls).await });
        // A login hashes the password, which in a debug build would stall the node in this task until its lease expires.
        let login = term.spawn_blocking(|_| Handle::current().block_on(login));
        let (client, connection) = login.await.context(
            "cannot log in: check DATABASE, and if it requires TLS, replace `NoTls` in the code with a connector",
        )?;
        connections.spawn(connection);
        anyhow::Ok(client)
    };
    let mut clients = vec![connect().await?];

    // This program prepares no named statements, so it also works behind PgBouncer.
    let claim = format!("select claim_fence('{JOB}', {token})");
    let claimed = within(CLAIM_TIMEOUT, clients[0].batch_execute(&claim)).await;
    claimed.context("cannot claim the fence")?;
    tracing::info!("relaying with token {token}");

    let (mut failures, mut newest_first) = (HashMap::new(), false);
    // When a handover begins, the current round commits and no new one starts.
    while !term.is_ending() {
        let ids = within(TIMEOUT, pending_ids(&clients[0], &failures, newest_first)).await;
        let ids = ids.context("cannot read the outbox")?;
        let sends = clients.iter_mut().zip(ids).map(async |(client, id)| {
            // An error of the connection or the fence is not the row's fault, so it ends the job at once.
            let tx = within(TIMEOUT, begin(client, token)).await?;
            anyhow::Ok((id, within(SEND_TIMEOUT, send(tx, token, id)).await))
        });
        let results = future::try_join_all(sends).await;
        let results = results.context("cannot begin a transaction, so rows may be repeated")?;
        let has_delivered = results.iter().any(|(_, result)| result.is_ok());
        // If the oldest rows have all failed, the newest ones show whether the receiver is down.
        newest_first = !has_delivered && !results.is_empty() && !newest_first;
        record(&mut failures, results, has_delivered)?;
        if !has_delivered {
            time::sleep(Duration::from_millis(100)).await;
        } else if clients.len() < TRANSACTIONS {
            // One login per round, so that the first commit after a failover does not wait for all of them.
            clients.push(connect().await?);
        }
    }
    tracing::info!("finished with token {token}");
    Ok(())
}

/// A row that has failed in this term.
struct Failure {
    attempts: u32,
    retry_at: Instant,
    /// Whether a later round has delivered another row, which rules out an outage.
    was_overtaken: bool,
}

/// Postpones the rows that have failed in a round. Returns an error if the cause may be an outage.
fn record(
    failures: &mut HashMap<i64, Failure>,
    results: Vec<(i64, Result<()>)>,
    has_delivered: bool,
) -> Result<()> {
    for failure in failures.values_mut() {
        failure.was_overtaken |= has_delivered;
    }
    for (id, result) in results {
        let previous = failures.remove(&id);
        let Err(error) = result else { continue };
        let attempts = match previous {
            None => 1,
            Some(failure) if failure.was_overtaken => failure.attempts + 1,
            Some(_) => return Err(error.context(format!("cannot relay any row, such as {id}"))),
        };
        let pause = if attempts < 3 {
            tracing::warn!("row {id} will be sent again: {error:#}");
            Duration::from_secs(1)
        } else {
            tracing::warn!("row {id} is set aside for a minute, so fix or delete it: {error:#}");
            Duration::from_secs(60)
        };
        let failure = Failure {
            attempts,
            retry_at: Instant::now() + pause,
            was_overtaken: attempts > 1,
        };
        failures.insert(id, failure);
    }
    Ok(())
}

/// Returns the next rows that are not postponed. A cursor would miss rows that commit out of order.
async fn pending_ids(
    client: &Client,
    failures: &HashMap<i64, Failure>,
    newest_first: bool,
) -> Result<Vec<i64>> {
    let now = Instant::now();
    let postponed = failures.iter().filter(|(_, it)| it.retry_at > now);
    let postponed: Vec<_> = postponed.map(|(id, _)| id).collect();
    let order = if newest_first { "desc" } else { "asc" };
    let query = format!(
        "{SERVER_TIMEOUT}; select id from outbox where id <> all(array{postponed:?}::bigint[])
         order by id {order} limit {TRANSACTIONS}"
    );
    let mut ids = Vec::new();
    for message in client.simple_query(&query).await? {
        if let SimpleQueryMessage::Row(row) = message {
            ids.push(row.try_get(0)?.context("an id is null")?.parse()?);
        }
    }
    Ok(ids)
}

/// Begins a fenced transaction.
async fn begin(client: &mut Client, token: i64) -> Result<Transaction<'_>> {
    // If the database defaulted to `serializable`, the concurrent deletes would abort each other.
    let level = IsolationLevel::ReadCommitted;
    let tx = client.build_transaction().isolation_level(level);
    let tx = tx.start().await?;
    let check = format!("{SERVER_TIMEOUT}; select check_fence('{JOB}', {token})");
    tx.batch_execute(&check).await?;
    Ok(tx)
}

/// Deletes and publishes a row. The commit comes last, so a failure leaves the row in the table.
async fn send(tx: Transaction<'_>, token: i64, id: i64) -> Result<()> {
    let delete = "delete from outbox where id = $1 returning payload";
    for row in tx.query_typed(delete, &[(&id, Type::INT8)]).await? {
        let payload: &str = row.try_get(0)?;
        publish(format!("row {id} with token {token}: {payload:?}\n")).await?;
    }
    Ok(tx.commit().await?)
}

/// Replace this function: publish to your broker, and await its acknowledgement.
async fn publish(line: String) -> Result<()> {
    // Lines take turns. Each is written on a thread, so that it neither blocks the node nor is cut short by a timeout.
    static TURN: Mutex<()> = Mutex::const_new(());
    let turn = TURN.lock().await;
    let write = move || {
        let _turn = turn;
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
        Some(&SqlState::INSUFFICIENT_PRIVILEGE) => error
            .context("grant select, insert and update on fence, and select and delete on outbox"),
        _ => error,
    }
}
