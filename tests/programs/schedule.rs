//! The example `schedule` on a real Postgres: each round runs once, even if replicas are killed, restarted or frozen.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};

use support::folder::Folder;
use support::postgres::Server;
use support::process::Process;
use support::program::of_example;
use support::reserved_port::ReservedPort;
use support::{PATIENCE, until_async};
use tokio_postgres::{Client, NoTls};

const IDS: [&str; 3] = ["a", "b", "c"];

/// Waits until another round is done. Returns the hour and the token of each.
async fn one_more(database: &Client, before: usize) -> Vec<(i64, i64)> {
    let query = "select hour, token from invoices order by hour";
    until_async(PATIENCE, async || {
        // The first leader creates the table.
        let rows = database.query(query, &[]).await.unwrap_or_default();
        (rows.len() > before).then(|| rows.iter().map(|row| (row.get(0), row.get(1))).collect())
    })
    .await
}

async fn connect(server: &Server) -> Client {
    let connected = tokio_postgres::connect(&address(server), NoTls).await;
    let (database, connection) = connected.expect("the server listens");
    tokio::spawn(connection);
    database
}

fn address(server: &Server) -> String {
    format!("host={} user=test dbname=postgres", server.folder.display())
}

/// Returns a function that starts one of three replicas. Its sessions have its id as their `application_name`.
fn starter(server: &Server, period: &str) -> impl Fn(&str) -> Process {
    let folder = Folder::new();
    let ports = IDS.map(|id| (id, ReservedPort::new().expect("a free port")));
    let program = of_example("schedule");
    move |id| {
        let peers = ports
            .each_ref()
            .map(|(id, port)| format!("{id}={}", port.address()));
        let address = format!("{} application_name={id}", address(server));
        Process::start(
            Command::new(&program)
                .envs([("ORDERS_ID", id), ("ORDERS_PEERS", &peers.join(","))])
                .env("ORDERS_DATA_DIR", &*folder)
                .envs([("DATABASE", &*address), ("PERIOD", period)])
                .stdout(Stdio::null()),
        )
    }
}

#[tokio::test]
async fn the_successor_of_a_frozen_leader_completes_the_round_in_the_tables_of_an_earlier_release()
{
    let Some(server) = Server::start() else {
        return;
    };
    let (database, blocker) = (connect(&server).await, connect(&server).await);
    // The trigger turns the idle timeout off, so only the claim can end the frozen transaction.
    let tables = "
        create table runs (job text, hour bigint, primary key (job, hour));
        create table invoices (hour bigint, token bigint);
        create function no_timeout() returns trigger language plpgsql as $$
          begin set local idle_in_transaction_session_timeout = 0; perform pg_advisory_xact_lock(1); return new; end $$;
        create trigger no_timeout before insert on invoices for each row execute function no_timeout();
        select pg_advisory_lock(1)";
    blocker.batch_execute(tables).await.unwrap();
    let start = starter(&server, "100000000000");
    let replicas = BTreeMap::from(IDS.map(|id| (id, start(id))));
    let blocked = "select application_name from pg_stat_activity where wait_event = 'advisory'";
    let leader = async || database.query(blocked, &[]).await.unwrap().pop();
    let leader = until_async(PATIENCE, leader).await;
    replicas[leader.get::<_, &str>(0)].signal("STOP");
    drop(blocker);
    assert_eq!(one_more(&database, 0).await.len(), 1);
}

#[tokio::test]
async fn rounds_run_although_another_cluster_has_left_a_higher_token() {
    let Some(server) = Server::start() else {
        return;
    };
    let database = connect(&server).await;
    let (functions, token) = (crate::fences::sql("function claim_fence"), i64::MAX);
    let past = format!("{functions}; select claim_fence('invoices', {token})");
    database.batch_execute(&past).await.unwrap();
    let start = starter(&server, "100000000000");
    let _replicas = IDS.map(&start);
    assert_eq!(one_more(&database, 0).await.len(), 1);
}

#[tokio::test]
async fn each_round_runs_once_though_leaders_are_killed() {
    let Some(server) = Server::start() else {
        return;
    };
    let database = connect(&server).await;
    // The period is long enough for a new leader to take over before the next round is due.
    let start = starter(&server, "2");
    let mut replicas = BTreeMap::from(IDS.map(|id| (id, start(id))));
    let mut done = Vec::new();
    for id in ["a", "b", "c", "a"] {
        done = one_more(&database, done.len()).await;
        // Kills the replica at once, so that the next leader finds the round done.
        replicas.remove(id);
        replicas.insert(id, start(id));
    }
    done = one_more(&database, done.len()).await;
    let is_newer = |pair: &[(i64, i64)]| pair[0].0 < pair[1].0 && pair[0].1 <= pair[1].1;
    assert!(done.windows(2).all(is_newer), "{done:?}");
    assert!(done[0].1 < done[4].1, "another leader: {done:?}");
}
