//! The example `outbox` on a real Postgres: its leaders fail inside their transactions, and no row is lost.

mod deliveries;
mod routes;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use support::folder::Folder;
use support::harness::{Child, Harness};
use support::postgres::{Server, has_pgbouncer, has_postgres, pgbouncer};
use support::program::of_example_with;
use support::reserved_port::ReservedPort;
use support::{PATIENCE, until_async};
use tokio_postgres::{Client, NoTls};

use routes::Routes;

/// The number of rows before the first fault, and for each fault.
const ROWS: i64 = 400;

/// Records the token under which each row was deleted. Without the idle timeout, only a claim can end a silent transaction.
const AUDIT: &str = "
    create table deleted (id bigint primary key, token bigint, position bigserial);
    create function audit() returns trigger language plpgsql as $$ begin
      set local idle_in_transaction_session_timeout = 0;
      insert into deleted select gone.id, token from gone, fence;
      return null;
    end $$;
    create trigger audit after delete on outbox referencing old table as gone execute function audit()";

fn program() -> PathBuf {
    of_example_with("outbox", "outbox")
}

fn source(file: &str) -> PathBuf {
    support::root().join("examples/outbox").join(file)
}

async fn connect(server: &Server) -> Client {
    let (host, port) = (server.folder.display(), server.port());
    let address = format!("host={host} port={port} user=test dbname=postgres");
    let (client, connection) = tokio_postgres::connect(&address, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

async fn install(database: &Client, file: &str) {
    let sql = fs::read_to_string(source(file)).unwrap();
    database.batch_execute(&sql).await.unwrap();
}

fn node(folder: &Folder, ports: &[ReservedPort], index: usize, database: &str) -> Command {
    fs::write(
        folder.join(format!("secret-{index}")),
        "0123456789abcdef".repeat(2),
    )
    .unwrap();
    let nodes: Vec<_> = ports.iter().map(|it| it.address().to_string()).collect();
    let mut command = Command::new(program());
    command
        .current_dir(&**folder)
        .envs([("ME", &nodes[index]), ("NODES", &nodes.join(","))])
        .env("SECRET_FILE", format!("secret-{index}"))
        .env("DATABASE", database)
        .env_remove("LISTEN");
    command
}

#[tokio::test]
async fn no_row_is_lost_and_only_cut_off_transactions_repeat_rows() {
    if !has_postgres() {
        return;
    }
    let port = ReservedPort::new().unwrap();
    let listen = format!("-c listen_addresses=127.0.0.1 -p {}", port.address().port());
    relay_through_faults(&Server::require(&listen), port.address()).await;
}

#[tokio::test]
async fn no_row_is_lost_behind_pgbouncer() {
    let Some(server) = Server::start().filter(|_| has_pgbouncer()) else {
        return;
    };
    let port = ReservedPort::new().unwrap();
    let _pooler = pgbouncer(&server, &port, "pool_mode = transaction").await;
    relay_through_faults(&server, port.address()).await;
}

async fn relay_through_faults(server: &Server, address: SocketAddr) {
    let database = connect(server).await;
    install(&database, "fence.sql").await;
    install(&database, "outbox.sql").await;
    database.batch_execute(AUDIT).await.unwrap();
    let (folder, routes, harness) = (Folder::new(), Routes::new(), Harness::default());
    let ports = [(); 3].map(|()| ReservedPort::new().unwrap());
    let mut commands = Vec::new();
    for index in 0..3 {
        let route = routes.add(index, address).await;
        let url = format!("postgres://test:secret@{route}/postgres");
        commands.push(node(&folder, &ports, index, &url));
    }
    let mut nodes: Vec<Child> = commands.iter_mut().map(|it| harness.start(it)).collect();
    let mut outputs = Vec::new();
    let insert =
        "insert into outbox (payload) select E'two\\nlines' from generate_series(1, $1::bigint)";
    let insert = async || database.execute(insert, &[&ROWS]).await.unwrap();
    let is_empty = async || {
        let rows = database.query("select from outbox limit 1", &[]).await;
        rows.unwrap().is_empty()
    };
    let relayed = async || until_async(PATIENCE, is_empty).await;
    insert().await;
    relayed().await;

    // On an overloaded host, the lease or a timeout can end the term before the stop does.
    for attempt in 1.. {
        let leader = routes.cut_at_commit(insert()).await;
        let finished = |node: &Child| node.output().matches("finished with token").count();
        let before = finished(&nodes[leader]);
        nodes[leader].signal("TERM");
        routes.heal();
        until_async(PATIENCE, async || nodes[leader].is_closed()).await;
        let (status, output) = nodes[leader].finish();
        assert!(status.success(), "{status}");
        let has_drained = finished(&nodes[leader]) > before;
        outputs.push(output);
        nodes[leader] = harness.start(&mut commands[leader]);
        relayed().await;
        if has_drained {
            break;
        }
        assert!(attempt < 10, "no stop has let the job finish");
    }

    let leader = routes.cut_at_commit(insert()).await;
    nodes[leader].signal("KILL");
    outputs.push(nodes[leader].finish().1);
    routes.heal();
    nodes[leader] = harness.start(&mut commands[leader]);
    relayed().await;

    let leader = routes.cut_at_commit(insert()).await;
    nodes[leader].signal("STOP");
    relayed().await;
    nodes[leader].signal("CONT");
    routes.heal();

    // This leader keeps its lease, so only its timeouts can move the job.
    routes.cut_at_commit(insert()).await;
    relayed().await;
    routes.heal();

    for node in &mut nodes {
        node.signal("KILL");
        outputs.push(node.finish().1);
    }
    audit(&database, &outputs.concat()).await;
}

async fn audit(database: &Client, output: &str) {
    let rows = database.query("select id, token from deleted order by position", &[]);
    let rows = rows.await.unwrap();
    let committed: Vec<(i64, i64)> = rows.iter().map(|it| (it.get(0), it.get(1))).collect();
    assert!(committed.is_sorted_by_key(|(_, token)| *token));
    let committed = BTreeMap::from_iter(committed);
    let inserted = database.query_one("select last_value from outbox_id_seq", &[]);
    let inserted: i64 = inserted.await.unwrap().get(0);
    assert!(inserted >= 5 * ROWS && committed.keys().copied().eq(1..=inserted));

    let mut printed: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
    for (id, token) in output.lines().filter_map(row) {
        printed.entry(token).or_default().push(id);
    }
    let (mut delivered, mut repeated) = (0, 0);
    for (token, ids) in printed {
        assert_eq!(BTreeSet::from_iter(&ids).len(), ids.len(), "token {token}");
        // Only the last row of a term can be cut off, and only if that term has not finished.
        let has_finished = output.contains(&format!("finished with token {token}\n"));
        for (position, id) in ids.iter().enumerate() {
            if committed[id] == token {
                delivered += 1;
            } else {
                let was_cut_off =
                    !has_finished && position + 1 == ids.len() && committed[id] > token;
                assert!(was_cut_off, "row {id} with token {token}");
                repeated += 1;
            }
        }
    }
    assert_eq!(delivered, committed.len(), "each deleted row was printed");
    assert!(repeated > 0, "the faults have cut off transactions");
}

/// The id and the token in a line of the output.
fn row(line: &str) -> Option<(i64, i64)> {
    let row = line
        .strip_prefix("row ")?
        .strip_suffix(r#": "two\nlines""#)?;
    let (id, token) = row.split_once(" with token ")?;
    Some((id.parse().ok()?, token.parse().ok()?))
}

#[tokio::test]
async fn transactions_do_not_conflict_in_a_serializable_database() {
    if !has_postgres() {
        return;
    }
    let server = Server::require("-c default_transaction_isolation=serializable");
    let (database, harness) = (connect(&server).await, Harness::default());
    install(&database, "fence.sql").await;
    install(&database, "outbox.sql").await;
    let insert = "insert into outbox (payload) select 'hello' from generate_series(1, 400)";
    database.batch_execute(insert).await.unwrap();
    let (folder, ports) = (Folder::new(), [ReservedPort::new().unwrap()]);
    let address = format!("host={} user=test dbname=postgres", server.folder.display());
    let _node = harness.start(&mut node(&folder, &ports, 0, &address));
    let has_conflict = || server.log().contains("could not serialize");
    until_async(PATIENCE, async || {
        let rows = database.query("select from outbox limit 1", &[]).await;
        has_conflict() || rows.unwrap().is_empty()
    })
    .await;
    assert!(!has_conflict(), "{}", server.log());
}

#[tokio::test]
async fn the_errors_of_the_database_name_their_fix() {
    let Some(server) = Server::start() else {
        return;
    };
    let (database, mut harness) = (connect(&server).await, Harness::default());
    let mut prints = |role: &str, texts: [&str; 2]| {
        let (folder, ports) = (Folder::new(), [ReservedPort::new().unwrap()]);
        let host = server.folder.display();
        let address = format!("host={host} user={role} dbname=postgres");
        let node = harness.start(&mut node(&folder, &ports, 0, &address));
        harness.find(texts[0], |line| {
            let is_complete = texts.iter().all(|text| line.text.contains(text));
            (line.by == node.number && is_complete).then_some(())
        });
    };
    let schema = "run fence.sql and outbox.sql";
    prints("app", ["DATABASE", "role \"app\" does not exist"]);
    prints("test sslmode=require", ["replace `NoTls`", "TLS handshake"]);
    prints("test", [schema, "function claim_fence"]);
    install(&database, "fence.sql").await;
    prints("test", [schema, "relation \"outbox\""]);
    install(&database, "outbox.sql").await;
    let role = "create role app login";
    database.batch_execute(role).await.unwrap();
    prints("app", ["grant select", "permission denied"]);

    // The privileges that the error names are enough.
    let grant =
        "grant select, insert, update on fence to app; grant select, update, delete on outbox to app;
                 insert into outbox (payload) values ('hello')";
    database.batch_execute(grant).await.unwrap();
    prints("app", ["row 1 with token", "\"hello\""]);
}

#[tokio::test]
async fn settings_may_have_spaces_and_quotes() {
    let Some(server) = Server::start() else {
        return;
    };
    let (database, mut harness) = (connect(&server).await, Harness::default());
    install(&database, "fence.sql").await;
    install(&database, "outbox.sql").await;
    let (folder, ports) = (Folder::new(), [ReservedPort::new().unwrap()]);
    let (host, me) = (server.folder.display(), ports[0].address());
    let address = format!(" \"host={host} user=test dbname='postgres'\"\r");
    let nodes = format!("\t'{me}' ,\r\n, ");
    let mut command = node(&folder, &ports, 0, &address);
    command
        .envs([("ME", format!("'{me}'")), ("NODES", nodes)])
        .envs([("SECRET_FILE", "secret-0 "), ("LISTEN", "")]);
    let mut node = harness.start(&mut command);
    harness.find("the job", |line| {
        line.text.contains("relaying with token").then_some(())
    });
    node.signal("TERM");
    assert!(node.finish().0.success());
}

#[test]
fn the_errors_of_settings_name_their_variable() {
    let (folder, ports) = (Folder::new(), [ReservedPort::new().unwrap()]);
    for (name, value, error) in [
        ("DATABASE", " ", "set DATABASE"),
        ("ME", "", "set ME"),
        ("ME", "localhost:7001", "set ME to one of"),
        ("NODES", "\"\"", "set NODES"),
        ("NODES", &"a".repeat(64), "NODES"),
    ] {
        let mut command = node(&folder, &ports, 0, "host=/none");
        let mut node = Harness::default().start(command.env(name, value));
        let (status, output) = node.finish();
        assert!(!status.success() && output.contains(error), "{output}");
    }
}

#[test]
fn the_script_runs_three_nodes_and_cleans_up() {
    if !has_postgres() {
        return;
    }
    let mut harness = Harness::default();
    let mut script = harness.start(Command::new(source("run")).env("OUTBOX_EXAMPLE", program()));
    let directory = harness.find("the database", |line| {
        let (_, rest) = line.text.split_once("host=")?;
        Some(rest.split_once(' ')?.0.to_owned())
    });
    let mut relaying = |except: u32| {
        harness.find("a row", |line| {
            let (process, _) = line.text.strip_prefix('[')?.split_once("] row ")?;
            process.parse().ok().filter(|it| *it != except)
        })
    };
    let leader = relaying(0);
    support::process::signal(leader, "STOP").unwrap();
    relaying(leader);
    script.signal("TERM");
    // The output closes only when all nodes have exited.
    assert!(script.finish().0.success());
    assert!(!Path::new(&directory).exists());
}

#[test]
fn the_pause_between_retries_stops_growing_at_4_s() {
    let (folder, ports) = (Folder::new(), [ReservedPort::new().unwrap()]);
    let mut harness = Harness::default();
    let _node = harness.start(&mut node(&folder, &ports, 0, "host=/none"));
    let mut next_pause = || {
        harness.find("a retry", |line| {
            let (_, rest) = line.text.split_once("retrying in ")?;
            Some(rest.split_once(' ')?.0.to_owned())
        })
    };
    while next_pause() != "4s" {}
    assert_eq!(next_pause(), "4s");
}
