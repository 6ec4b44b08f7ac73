//! Large rows, rows that cannot be delivered, slow receivers and outages.

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::process::Stdio;

use support::folder::Folder;
use support::harness::{Child, Harness};
use support::postgres::Server;
use support::reserved_port::ReservedPort;
use support::{PATIENCE, until_async};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};
use tokio_postgres::Client;

use super::{connect, install, node};
use crate::ms;

/// The table as 0.1.13 creates it, and a role with only the privileges that the example asks for.
/// A delivery fails at its commit if the table `refused` lists the row's payload.
const SETUP: &str = "
    create table outbox (id bigint generated always as identity primary key, payload text not null);
    create table refused as select 'bad' as payload;
    create role app login;
    grant select, insert, update on fence to app;
    grant select, update, delete on outbox, refused to app;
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

    /// Starts the node, and returns the receiving end of its output.
    fn start_with_receiver(&self) -> (Child, Lines<BufReader<UnixStream>>) {
        let (receiver, output) = UnixStream::pair().unwrap();
        let output = output.into_std().unwrap();
        output.set_nonblocking(false).unwrap();
        (
            self.start(OwnedFd::from(output)),
            BufReader::new(receiver).lines(),
        )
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

#[track_caller]
fn assert_no_row_is_blamed(node: &Child) {
    let output = node.output();
    let is_blamed = output.contains("will be sent again") || output.contains("set aside");
    assert!(!is_blamed, "{output}");
}

#[tokio::test]
async fn large_rows_stay_intact_although_the_receiver_is_slow_and_stalls() {
    let Some(mut relay) = Relay::new().await else {
        return;
    };
    // Each row exceeds the socket's buffer, so the relay waits for the receiver in the middle of a line.
    let payload = "x".repeat(500_000);
    relay.insert(40, &payload).await;
    let (node, mut lines) = relay.start_with_receiver();
    let mut received = BTreeSet::new();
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
            ..4 => sleep(ms(400)).await,
            20..24 => sleep(ms(2_000)).await,
            30 => {
                assert_no_row_is_blamed(&node);
                relay.wait_for("no answer within 5s");
            }
            _ => {}
        }
    }
    tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
    relay.wait_until_left(0).await;
    assert_no_row_is_blamed(&node);
}

#[tokio::test]
async fn rows_are_set_aside_only_while_other_rows_get_through() {
    let Some(mut relay) = Relay::new().await else {
        return;
    };
    relay.insert(1, "bad").await;
    let node = relay.start(Stdio::null());
    let refusals = || {
        relay
            .server
            .log()
            .matches("ERROR:  the broker refuses it")
            .count()
    };
    until_async(PATIENCE, async || refusals() >= 4).await;
    relay.run("delete from refused").await;
    relay.wait_until_left(0).await;
    assert!(!node.output().contains("set aside"), "{}", node.output());

    relay.run("insert into refused values ('bad')").await;
    relay.insert(1, "bad").await;
    until_async(PATIENCE, async || {
        relay.insert(1, "good").await;
        relay.wait_until_left(1).await;
        node.output().contains("set aside")
    })
    .await;
    relay.wait_for("row 2 is set aside for a minute, so fix or delete it");
    assert!(node.output().contains("the broker refuses it"));
}

#[tokio::test]
async fn locked_rows_are_skipped_and_no_lock_counts_against_a_row() {
    let Some(mut relay) = Relay::new().await else {
        return;
    };
    relay.insert(100, "locked").await;
    let child = "insert into outbox (payload) values ('parent');
        create table child (id bigint references outbox on delete cascade); insert into child values (101)";
    relay.run(child).await;
    let blocker = connect(&relay.server).await;
    let lock = "begin; select from outbox where payload = 'locked' for update; select from child for update";
    blocker.batch_execute(lock).await.unwrap();
    let node = relay.start(Stdio::null());
    until_async(PATIENCE, async || {
        relay.insert(1, "good").await;
        relay.wait_until_left(101).await;
        relay.server.log().matches("due to lock timeout").count() >= 4
    })
    .await;
    relay.wait_for("row 1 is skipped while another transaction locks it");
    drop(blocker);
    relay.wait_until_left(0).await;
    let output = node.output();
    assert!(output.contains("row 101 will be sent again"), "{output}");
    let is_blamed = output.contains("row 1 will") || output.contains("set aside");
    assert!(!is_blamed, "{output}");
}

#[tokio::test]
async fn a_row_that_is_deleted_by_hand_is_forgotten() {
    let Some(mut relay) = Relay::new().await else {
        return;
    };
    relay.insert(1, "bad").await;
    let node = relay.start(Stdio::null());
    until_async(PATIENCE, async || {
        relay.insert(1, "good").await;
        relay.wait_until_left(1).await;
        node.output().contains("row 1 is set aside")
    })
    .await;
    relay.wait_for("row 1 is set aside");
    let without_triggers = "set local session_replication_role = replica; delete from outbox";
    relay.run(without_triggers).await;
    // Each of these rows takes a new pass over the table.
    for _ in 0..2 {
        relay.insert(1, "good").await;
        relay.wait_until_left(0).await;
    }
    relay
        .run("insert into outbox overriding system value values (1, 'bad')")
        .await;
    let warning = relay.harness.find("a warning", |line| {
        line.text.contains("row 1 ").then(|| line.text.clone())
    });
    assert!(warning.contains("will be sent again"), "{warning}");
}

#[tokio::test]
async fn good_rows_get_through_between_bad_ones() {
    let hang = "create function hang() returns trigger language plpgsql as $$ begin perform pg_sleep(3600); end $$;
        create trigger hang before delete on outbox for each row when (old.payload = 'hangs') execute function hang()";
    let cases = [(8, "bad"), (1, "locked"), (1, "hangs")].map(async |(rows, payload)| {
        let Some(relay) = Relay::new().await else {
            return;
        };
        relay.run(hang).await;
        relay.insert(rows, payload).await;
        relay.insert(20, "good").await;
        relay.insert(rows, payload).await;
        let blocker = connect(&relay.server).await;
        let lock = "begin; select from outbox where payload = 'locked' for update";
        blocker.batch_execute(lock).await.unwrap();
        let _node = relay.start(Stdio::null());
        relay.wait_until_left(2 * rows.unsigned_abs()).await;
        relay.run("delete from refused").await;
        blocker
            .batch_execute("rollback; drop trigger hang on outbox")
            .await
            .unwrap();
        relay.wait_until_left(0).await;
    });
    futures::future::join_all(cases).await;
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
async fn an_outage_of_the_receiver_does_not_count_against_a_row_that_has_failed_before() {
    let Some(mut relay) = Relay::new().await else {
        return;
    };
    relay.insert(1, "bad").await;
    relay.insert(1, "good").await;
    let (node, receiver) = relay.start_with_receiver();
    relay.wait_until_left(1).await;
    drop(receiver);
    for _ in 0..4 {
        relay.wait_for("Broken pipe");
        assert!(!node.output().contains("set aside"), "{}", node.output());
    }
}

#[tokio::test]
async fn a_transaction_may_wait_for_the_receiver_despite_a_short_idle_timeout() {
    let Some(relay) = Relay::new().await else {
        return;
    };
    let setup = "alter role app set idle_in_transaction_session_timeout = '4s';
        create function report() returns trigger language plpgsql as $$ begin
          raise warning 'may idle for %', current_setting('idle_in_transaction_session_timeout');
          return null;
        end $$;
        create trigger report after delete on outbox execute function report()";
    relay.run(setup).await;
    relay.insert(1, "good").await;
    let _node = relay.start(Stdio::null());
    relay.wait_until_left(0).await;
    let log = relay.server.log();
    assert!(log.contains("may idle for 10s"), "{log}");
}

#[tokio::test]
async fn an_outage_of_the_database_sets_no_row_aside() {
    let Some(mut relay) = Relay::new().await else {
        return;
    };
    let node = relay.start(Stdio::null());
    relay.insert(100, "good").await;
    relay.wait_until_left(0).await;

    // A lock on the whole table is not the fault of any row.
    let blocker = connect(&relay.server).await;
    let lock = "begin; insert into outbox (payload) select 'good' from generate_series(1, 100); commit; begin; lock outbox in share mode";
    blocker.batch_execute(lock).await.unwrap();
    relay.wait_for("cannot begin a transaction");
    drop(blocker);
    relay.wait_until_left(0).await;

    let end = "select pg_terminate_backend(pid) from pg_stat_activity where usename = 'app'";
    relay.insert(100, "good").await;
    relay.run(end).await;
    relay.wait_until_left(0).await;

    relay.insert(100, "good").await;
    relay.server.crash();
    relay.database = connect(&relay.server).await;
    relay.wait_until_left(0).await;
    assert_no_row_is_blamed(&node);
}

#[tokio::test]
async fn no_abandoned_query_keeps_waiting_on_the_server() {
    // The first lock blocks the poll, and the second only the delete.
    let locks = [("access exclusive", "select id"), ("share", "lock outbox")];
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
