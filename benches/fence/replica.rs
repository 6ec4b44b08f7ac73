//! One process of a trial. All kinds do the same work, and differ only in their election and their fence.

use std::env::var;
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::prelude::*;
use streamraft::transport::Mesh;
use streamraft::{Config, NodeId, Replica, Term, TinyRaft, store::FileStore};
use tokio::time::sleep;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

use crate::{Kind, MAX_BACKOFF, sql};

/// The time between a transaction's check and its write.
const WORK: Duration = Duration::from_millis(50);
/// The advisory lock's idle timeout, and its pause before it reconnects. It equals the default lease.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run(kind: Kind) -> Result<()> {
    let calls = sql(match kind {
        Kind::Functions => "select claim_fence",
        Kind::ShortRecipe => "-- Once:",
        Kind::AdvisoryLock => return with_advisory_lock().await,
    });
    let (claim, check) = calls.split_once("\n\n").context("two paragraphs")?;
    with_election(async |term: Term| {
        let token = term.token().get();
        if kind == Kind::Functions {
            let claim = claim.replace("$1", &token.to_string());
            connect().await?.batch_execute(&claim).await?;
        }
        let check = check.replace("$1", &token.to_string());
        work(&check, token, || term.is_ending()).await
    })
    .await
}

async fn with_election(job: impl AsyncFn(Term) -> Result<()>) -> Result<()> {
    let (me, nodes) = (NodeId::new(var("ME")?)?, var("NODES")?);
    let nodes = nodes.split(',').map(NodeId::new);
    let nodes: Vec<_> = nodes.collect::<Result<_, _>>()?;
    let (store, saved) = FileStore::open(format!("{me}.vote"), me.clone(), "bench")?;
    let config = Config::new(&me, &nodes)?.cluster("bench").restore(saved);
    let node = TinyRaft::new(config)?.durable(store);
    let leadership = node.leadership().max_backoff(MAX_BACKOFF);
    let job = leadership.try_each(async |term| {
        let result = job(term).await;
        Ok(result.inspect_err(|error| eprintln!("{error:#}"))?)
    });
    let peers = nodes.iter().map(|id| (id.clone(), id.as_str()));
    let mesh = Mesh::builder("bench", me.clone()).listen(me.as_str());
    let running = node.over(mesh.peers(peers).build()?);
    Ok(tokio::join!(running.run(Replica::stop_signal()), job).0?)
}

/// Competes for the lock until the stop signal. The holder exits to release it.
async fn with_advisory_lock() -> Result<()> {
    let stop = Replica::stop_signal().shared();
    while let Err(error) = hold_lock(|| stop.clone().now_or_never().is_some()).await {
        eprintln!("{error:#}");
        sleep(LOCK_TIMEOUT).await;
    }
    Ok(())
}

/// Waits in `pg_advisory_lock`, and then works. Pings the lock's session five times per timeout, as often as a leader sends heartbeats.
async fn hold_lock(is_ending: impl Fn() -> bool) -> Result<()> {
    let (session, timeout) = (connect().await?, LOCK_TIMEOUT.as_millis());
    let lock = format!("set idle_session_timeout = {timeout}; select pg_advisory_lock(1)");
    session.batch_execute(&lock).await?;
    let mut working = pin!(work("select", 0, is_ending));
    loop {
        tokio::select! {
            result = &mut working => return result,
            () = sleep(LOCK_TIMEOUT / 5) => session.batch_execute("select").await?,
        }
    }
}

/// Runs transactions that begin with `check`, on new connections, until the work should end.
async fn work(check: &str, token: u64, is_ending: impl Fn() -> bool) -> Result<()> {
    let begin = format!("begin; {check}");
    let commit = format!("insert into writes values ({token}); commit");
    let workers = (0..var("CONCURRENCY")?.parse()?).map(async |_: usize| {
        let client = connect().await?;
        while !is_ending() {
            let answers = client.simple_query(&begin).await?;
            let is_current = matches!(answers.last(), Some(SimpleQueryMessage::CommandComplete(1)));
            ensure!(is_current, "token {token} is stale");
            sleep(WORK).await;
            client.batch_execute(&commit).await?;
            println!("committed");
        }
        Ok(())
    });
    future::try_join_all(workers).await.map(drop)
}

async fn connect() -> Result<Client> {
    let (client, connection) = tokio_postgres::connect(&var("DATABASE")?, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}
