//! A counter that only leaders write, with real processes and a real Postgres. Leaders are killed, paused and stopped.

use std::collections::BTreeMap;
use std::env;
use std::process::Stdio;
use std::time::{Duration, Instant};

use streamraft::{Replica, ReplicaConfig};
use support::PATIENCE;
use support::postgres::Server;
use support::process::Process;
use support::program::own_test;
use support::seeds;
use tokio::time::sleep;
use tokio_postgres::{Client, NoTls};

/// Set in the processes that run as replicas. The value is the folder with the database's socket.
const DATABASE: &str = "STREAMRAFT_TEST_DATABASE";

async fn connect(folder: &str) -> Client {
    let address = format!("host={folder} user=test dbname=postgres");
    let opened = tokio_postgres::connect(&address, NoTls).await;
    let (client, connection) = opened.expect("the server listens");
    tokio::spawn(connection);
    client
}

/// Counts while this replica leads. The database refuses older tokens, as the guide advises.
async fn replica(folder: &str) {
    let database = connect(folder).await;
    let register = format!("postgres://test@/postgres?host={folder}");
    let replica =
        Replica::new(ReplicaConfig::with_register("counter", register).new_cluster("always"));
    let replica = replica.expect("good settings");
    let add = "with fence as (update fence set token = $1 where token <= $1 returning token)
        insert into counts select (select max(number) from counts) + 1, $1, $2 from fence";
    let process = i64::from(std::process::id());
    let job = replica.leadership().each(async |mut term| {
        let token = i64::try_from(term.token().get()).expect("a small number");
        while term.tick(Duration::from_millis(5)).await {
            // An error means a conflict: an older leader writes at the same moment.
            let _ = database.execute(add, &[&token, &process]).await;
        }
    });
    let ended = replica.run(job, Replica::stop_signal()).await;
    ended.expect("there is no store that fails");
}

/// The newest leader after this token that has counted.
async fn newest(database: &Client, after: i64) -> (i64, u32) {
    let query = "select token, process from counts where token > $1 order by number desc limit 1";
    let began = Instant::now();
    loop {
        if let Some(row) = database.query_opt(query, &[&after]).await.expect("a table") {
            let process: i64 = row.get(1);
            return (row.get(0), u32::try_from(process).expect("an id"));
        }
        assert!(began.elapsed() < PATIENCE, "nobody counts after {after}");
        sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn only_one_leader_counts_at_a_time() {
    if let Ok(folder) = env::var(DATABASE) {
        return replica(&folder).await;
    }
    let server = Server::require("");
    let folder = server.folder.to_str().expect("a plain path");
    let database = connect(folder).await;
    let tables = "create table fence (token bigint); insert into fence values (0);
        create table counts (number bigint primary key, token bigint, process bigint); insert into counts values (0, 0, 0)";
    database.batch_execute(tables).await.expect("new tables");
    let start = || {
        let mut command = own_test(module_path!(), "only_one_leader_counts_at_a_time");
        let process = Process::start(command.env(DATABASE, folder).stdout(Stdio::null()));
        (process.id(), process)
    };
    let mut replicas: BTreeMap<u32, Process> = (0..3).map(|_| start()).collect();
    let mut token = 0;
    for round in 0..seeds::number("STREAMRAFT_ROUNDS").unwrap_or(6) {
        let leader;
        (token, leader) = newest(&database, token).await;
        // The others have answered the leader for a second, so they may take over.
        sleep(Duration::from_millis(1_500)).await;
        let process = replicas.remove(&leader).expect("it runs");
        match round % 3 {
            0 => drop(process),
            1 => process.signal("TERM"),
            _ => {
                process.signal("STOP");
                newest(&database, token).await;
                process.signal("CONT");
                // The paused leader finds out that another one leads.
                sleep(Duration::from_millis(200)).await;
            }
        }
        replicas.extend([start()]);
    }
    newest(&database, token).await;
    drop(replicas);

    let query = "select number, token, process from counts order by number";
    let rows = database.query(query, &[]).await.expect("a table");
    let mut leaders = BTreeMap::new();
    let mut last = 0;
    for (expected, row) in (0_i64..).zip(&rows) {
        let (number, token, process): (i64, i64, i64) = (row.get(0), row.get(1), row.get(2));
        assert_eq!(number, expected, "none is lost");
        assert!(token >= last, "{token} came after {last}");
        assert_eq!(
            *leaders.entry(token).or_insert(process),
            process,
            "two leaders"
        );
        last = token;
    }
    println!("{} counts by {} leaders", rows.len(), leaders.len());
}
