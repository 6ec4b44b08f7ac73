//! The example `schedule` on a real Postgres: each round runs once, even if replicas are killed and restarted.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};

use support::folder::Folder;
use support::postgres::Server;
use support::process::Process;
use support::program::of_example;
use support::reserved_port::ReservedPort;
use support::{PATIENCE, until_async};
use tokio_postgres::{Client, NoTls};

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

#[tokio::test]
async fn each_round_runs_once_though_leaders_are_killed() {
    let Some(server) = Server::start() else {
        return;
    };
    let address = format!("host={} user=test dbname=postgres", server.folder.display());
    let (database, connection) = tokio_postgres::connect(&address, NoTls)
        .await
        .expect("the server listens");
    tokio::spawn(connection);
    let folder = Folder::new();
    let ports = ["a", "b", "c"].map(|id| (id, ReservedPort::new().expect("a free port")));
    let peers = ports
        .each_ref()
        .map(|(id, port)| format!("{id}={}", port.address()));
    let program = of_example("schedule");
    let start = |id: &str| {
        Process::start(
            Command::new(&program)
                .envs([("ORDERS_ID", id), ("ORDERS_PEERS", &peers.join(","))])
                .env("ORDERS_DATA_DIR", &*folder)
                // Long enough for a new leader to take over before the next round is due.
                .envs([("DATABASE", &*address), ("PERIOD", "2")])
                .stdout(Stdio::null()),
        )
    };
    let mut replicas: BTreeMap<_, _> = ports.iter().map(|(id, _)| (*id, start(id))).collect();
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
