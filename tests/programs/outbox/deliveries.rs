//! Large rows, rows that cannot be delivered, slow receivers and outages.

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::process::Stdio;

use support::folder::Folder;
use support::harness::{Child, Harness};
use support::postgres::Server;
use support::reserved_port::ReservedPort;
use support::{PATIENCE, until_async};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};
use tokio_postgres::Client;

use super::{connect, install, node};
use crate::ms;

/// The table as 0.1.13 creates it, and a role with only the privileges that 0.1.13 asks for.
/// A delivery fails at its commit if the table `refused` lists the row's payload.
const SETUP: &str = "
    create table outbox (id bigint generated always as identity primary key, payload text not null);
    create table refused as select 'bad' as payload;
    create role app login;
    grant select, insert, update on fence to app;
    grant select, delete on outbox, refused to app;
    create function refuse() returns trigger language plpgsql as $$ begin
      if old.payload in (table refused) then raise 'the broker refuses it'; end if;
      return null;
    end $$;
    create constraint trigger refuse after delete on outbox initially deferred for each row execute function refuse()";

/// A database and a cluster of one node.
struct Relay {
    harness: Harness,
    database: Client,
    server: Server,
    folder: Folder,
    ports: [ReservedPort; 1],
}

impl Relay {
    async fn new() -> Option<Self> {
        let server = Server::start()?;
        let database = connect(&server).await;
        install(&database, "fence.sql").await;
        database.batch_execute(SETUP).await.unwrap();
        Some(Self {
            harness: Harness::default(),
            database,
            server,
            folder: Folder::new(),
            ports: [ReservedPort::new().unwrap()],
        })
    }

    fn start(&self, output: impl Into<Stdio>) -> Child {
        let host = self.server.folder.display();
        let address = format!("host={host} user=app dbname=postgres");
        let mut command = node(&self.folder, &self.ports, 0, &address);
        let command = command.stdout(output).stderr(Stdio::piped());
        self.harness.start_as_is(command)
    }

    async fn run(&self, sql: &str) {
        self.database.batch_execute(sql).await.unwrap();
    }

    async fn insert(&self, rows: i64, payload: &str) {
        let insert = "insert into outbox (payload) select $1 from generate_series(1, $2::bigint)";
        let inserted = self.database.execute(insert, &[&payload, &rows]).await;
        inserted.unwrap();
    }

    async fn wait_until_left(&self, rows: u64) {
        let left = async || self.database.execute("select from outbox", &[]).await;
        until_async(PATIENCE, async || left().await.unwrap() == rows).await;
    }

    fn wait_for(&mut self, text: &str) {
        let has_text = |line: &str| line.contains(text).then_some(());
        self.harness.find(text, |line| has_text(&line.text));
    }
}

#[tokio::test]
async fn large_rows_stay_intact_although_the_receiver_is_slow_and_stalls() {
    let Some(mut relay) = Relay::new().await else {
        return;
    };
    let (receiver, output) = UnixStream::pair().unwrap();
    let output = output.into_std().unwrap();
    output.set_nonblocking(false).unwrap();
    // Each row exceeds the socket's buffer, so the relay waits for the receiver in the middle of a line.
    let payload = "x".repeat(500_000);
    relay.insert(40, &payload).await;
    let _node = relay.start(OwnedFd::from(output));
    let (mut lines, mut received) = (BufReader::new(receiver).lines(), BTreeSet::new());
    let ending = format!(": {payload:?}");
    for count in 0.. {
        let line = timeout(PATIENCE, lines.next_line()).await;
        let line = line.expect("a row").unwrap().unwrap();
        let start = line.strip_suffix(&ending).expect("an intact payload");
        let words: Vec<_> = start.splitn(6, ' ').collect();
        assert!(words.len() == 5 && words[0] == "row", "a garbled line");
        received.insert(words[1].parse::<i64>().unwrap());
        match count {
            _ if received.len() == 40 => break,
            ..12 => sleep(ms(400)).await,
            30 => relay.wait_for("will be sent again: no answer"),
            _ => {}
        }
    }
    tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
    relay.wait_until_left(0).await;
}

#[tokio::test]
async fn rows_that_cannot_be_delivered_are_set_aside() {
    let Some(mut relay) = Relay::new().await else {
        return;
    };
    // Without another row for comparison, this looks like an outage.
    relay.insert(1, "bad").await;
    let node = relay.start(Stdio::null());
    relay.wait_for("cannot relay any row, such as 1");
    assert!(!node.output().contains("set aside"));
    // On an overloaded host, the term can end before the third attempt, so the rows keep coming.
    let warning = "row 1 is set aside for a minute, so fix or delete it";
    until_async(PATIENCE, async || {
        relay.insert(1, "good").await;
        relay.wait_until_left(1).await;
        node.output().contains(warning)
    })
    .await;
    assert!(node.output().contains("the broker refuses it"));
}

#[tokio::test]
async fn a_long_run_of_bad_rows_does_not_block_the_rows_behind_it() {
    let Some(relay) = Relay::new().await else {
        return;
    };
    relay.insert(2_000, "bad").await;
    relay.insert(20, "good").await;
    let _node = relay.start(Stdio::null());
    relay.wait_until_left(2_000).await;
}

#[tokio::test]
async fn an_outage_sets_no_row_aside() {
    let Some(mut relay) = Relay::new().await else {
        return;
    };
    let node = relay.start(Stdio::null());
    relay.insert(100, "good").await;
    relay.wait_until_left(0).await;

    relay.run("insert into refused values ('good')").await;
    relay.insert(100, "good").await;
    for _ in 0..2 {
        relay.wait_for("cannot relay any row");
    }
    relay.run("delete from refused").await;
    relay.wait_until_left(0).await;

    // The first connection, which polls, survives. The others must not get their rows blamed.
    let end_writers = "select pg_terminate_backend(pid) from pg_stat_activity
        where usename = 'app' order by backend_start offset 1";
    relay.run(end_writers).await;
    relay.insert(100, "good").await;
    relay.wait_until_left(0).await;

    relay.insert(100, "good").await;
    relay.server.crash();
    relay.database = connect(&relay.server).await;
    relay.wait_until_left(0).await;
    assert!(!node.output().contains("set aside"));
}

#[tokio::test]
async fn no_abandoned_query_keeps_waiting_on_the_server() {
    // The first lock blocks the poll, and the second only the delete.
    let locks = [("access exclusive", "select id"), ("share", "delete from")];
    let cases = locks.map(async |(mode, query)| {
        let Some(relay) = Relay::new().await else {
            return;
        };
        relay.insert(1, "good").await;
        let blocker = connect(&relay.server).await;
        let lock = format!("begin; lock outbox in {mode} mode");
        blocker.batch_execute(&lock).await.unwrap();
        let node = relay.start(Stdio::null());
        let waiting =
            "select from pg_stat_activity where wait_event_type = 'Lock' and strpos(query, $1) > 0";
        let waiting = async || relay.database.execute(waiting, &[&query]).await.unwrap();
        until_async(PATIENCE, async || waiting().await > 0).await;
        drop(node);
        until_async(PATIENCE, async || waiting().await == 0).await;
    });
    futures::future::join_all(cases).await;
}
