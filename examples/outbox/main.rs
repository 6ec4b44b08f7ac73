//! A bare node in production. The leader relays the rows of a Postgres table to its standard output, and deletes them.
//!
//! No row is lost. A row is repeated only if its transaction was cut off, so the receiver should deduplicate by id. Rows can arrive
//! out of order, because several transactions run at once, and a leader that resumes after a freeze may still print its last ones.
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

use std::{env, fs, io, pin::pin, time::Duration};

use anyhow::{Context, Result, anyhow, ensure};
use futures::prelude::*;
use streamraft::transport::{Adapter, Mesh};
use streamraft::{Config, NodeId, Replica, Term, TinyRaft, store::FileStore};
use tokio::{io::AsyncWriteExt, runtime::Handle, task::JoinSet, time};
use tokio_postgres::{Client, IsolationLevel, NoTls, error::SqlState, types::Type};

/// The name of the cluster, and of its row in the table `fence`.
const JOB: &str = "outbox";
const TRANSACTIONS: usize = 8;
const ROWS_PER_TRANSACTION: usize = 10;
/// Limits each login, query and transaction. A lost route causes no error, and only errors move the job to another node.
const TIMEOUT: Duration = Duration::from_secs(3);
/// `claim_fence` itself waits for up to 15 s if it cannot end the former leader's transactions.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let database = var("DATABASE")?.parse();
    let database = database.context("set DATABASE to postgres://user:password@host/database")?;
    let (me, nodes) = (NodeId::new(var("ME")?).context("ME")?, var("NODES")?);
    let nodes = nodes.split([',', ' ']).filter(|node| !node.is_empty());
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
    let job = node.leadership().try_each(work);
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
        let (client, connection) = login.await.context("cannot log in: check DATABASE")?;
        connections.spawn(connection);
        anyhow::Ok(client)
    };
    let (reader, mut writers) = (connect().await?, Vec::new());

    // `query_typed` prepares no named statement, so it also works behind PgBouncer.
    let fence = [(&JOB as _, Type::TEXT), (&token as _, Type::INT8)];
    let claim = reader.query_typed("select claim_fence($1, $2)", &fence);
    let claimed = within(CLAIM_TIMEOUT, claim).await;
    claimed.context("cannot claim the fence")?;
    tracing::info!("relaying with token {token}");

    // The gate ends when a handover begins, so the current round commits and no new one starts.
    let polls = stream::repeat(()).then(|()| pending_ids(&reader));
    let mut rounds = pin!(term.try_gate(polls));
    while let Some((_term, ids)) = rounds.try_next().await? {
        // One login per round, so that the first commit after a failover does not wait for all of them.
        if writers.len() < TRANSACTIONS {
            writers.push(connect().await?);
        }
        let batches = writers.iter_mut().zip(ids.chunks(ROWS_PER_TRANSACTION));
        let sends = batches.map(|(client, ids)| within(TIMEOUT, send(client, token, ids)));
        let sent = future::try_join_all(sends).await;
        sent.context("cannot relay a batch, so its rows may be repeated")?;
    }
    tracing::info!("finished with token {token}");
    Ok(())
}

/// Waits until the table has rows, and returns the oldest ids. A cursor would miss rows that commit out of order.
async fn pending_ids(reader: &Client) -> Result<Vec<i64>> {
    let limit = TRANSACTIONS * ROWS_PER_TRANSACTION;
    let query = format!("select id from outbox order by id limit {limit}");
    loop {
        let rows = within(TIMEOUT, reader.query_typed(&query, &[])).await;
        let rows = rows.context("cannot read the outbox")?;
        if !rows.is_empty() {
            return rows.iter().map(|row| Ok(row.try_get(0)?)).collect();
        }
        time::sleep(Duration::from_millis(100)).await;
    }
}

/// Sends and deletes rows in one fenced transaction. It commits last, so a failure leaves the rows in the table.
async fn send(client: &mut Client, token: i64, ids: &[i64]) -> Result<()> {
    // If the database defaulted to `serializable`, the concurrent deletes would abort each other.
    let level = IsolationLevel::ReadCommitted;
    let tx = client.build_transaction().isolation_level(level);
    let tx = tx.start().await?;
    let fence = [(&JOB as _, Type::TEXT), (&token as _, Type::INT8)];
    tx.query_typed("select check_fence($1, $2)", &fence).await?;
    let delete = "delete from outbox where id = any($1) returning id, payload";
    let mut lines = String::new();
    for row in tx.query_typed(delete, &[(&ids, Type::INT8_ARRAY)]).await? {
        let (id, payload): (i64, &str) = (row.try_get(0)?, row.try_get(1)?);
        lines += &format!("row {id} with token {token}: {payload:?}\n");
    }
    // Publish to your broker here, and await its acknowledgement. `println!` could block the task that polls the node.
    let mut output = tokio::io::stdout();
    output.write_all(lines.as_bytes()).await?;
    output.flush().await?;
    Ok(tx.commit().await?)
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
