//! A row in a real Postgres.

mod certificates;
mod connections;
mod credentials;
mod failover;
mod failures;
mod hosts;
mod replacement;
mod service;
mod tables;
mod traffic;

use std::time::Duration;

use streamraft::Register;
use streamraft::register::{Opened, check, open};
use support::postgres::Server;
use support::reserved_port::ReservedPort;
use tokio_postgres::{Client, NoTls};

use crate::{connect, leaders, refusal, schedules};

fn address(server: &Server, user: &str) -> String {
    // A folder as the host means a Unix socket.
    let folder = server.folder.display().to_string().replace('/', "%2F");
    format!("postgres://{user}@{folder}:{}/postgres", server.port())
}

/// The options of a server that also listens on this port.
fn listen_on(port: &ReservedPort) -> String {
    format!("-h 127.0.0.1 -p {}", port.address().port())
}

async fn admin(server: &Server) -> Client {
    session(&address(server, "test")).await
}

async fn session(address: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(address, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

/// Creates the table and an empty value. Returns its version.
async fn create(register: &Opened) -> String {
    let created = register.swap(None, Vec::new()).await.unwrap();
    created.expect("no value")
}

async fn run(session: &Client, sql: &str) {
    session.batch_execute(sql).await.expect(sql);
}

async fn count(session: &Client, rows: &str) -> i64 {
    let sql = format!("select count(*) from {rows}");
    session.query_one(&sql, &[]).await.expect(rows).get(0)
}

/// Asserts that the error is one line with this cure and no password, and that it repeats.
async fn assert_cure(address: &str, cure: &str) {
    let error = refusal(address).await;
    assert!(error.contains(cure), "{address}: {error}");
    assert!(
        !error.contains('\n') && !error.contains("secret"),
        "{error}"
    );
    assert_eq!(refusal(address).await, error);
}

/// Runs the statements that an error suggests.
async fn follow(admin: &Client, error: &str) {
    let (_, cure) = error.split_once("administrator to run: ").expect(error);
    run(admin, cure.split(". ").next().unwrap()).await;
}

#[tokio::test]
async fn a_row_is_a_register() {
    let server = Server::require("");
    let registers = connect(&address(&server, "test"));
    // All of them create the table at once. It has no row, because a dropped table looks the same.
    let reads = registers
        .into_iter()
        .map(|register| tokio::spawn(async move { (register.read().await.unwrap(), register) }));
    let mut registers = Vec::new();
    for read in Vec::from_iter(reads) {
        let (value, register) = read.await.unwrap();
        assert_eq!(value, None);
        registers.push(register);
    }
    let other = open(&address(&server, "test"), "it's \\ another").unwrap();
    assert_eq!(other.read().await.unwrap(), None);
    other.swap(None, vec![7]).await.unwrap().unwrap();

    let admin = admin(&server).await;
    let delete = async || {
        let delete = "delete from streamraft_registers where name = 'orders'";
        admin.batch_execute(delete).await.unwrap();
    };
    delete().await;
    check(&registers, delete).await.unwrap();
    assert_eq!(other.read().await.unwrap().unwrap().value, [7]);

    let others = "select pg_terminate_backend(pid) from pg_stat_activity where pid <> pg_backend_pid() and backend_type = 'client backend'";
    admin.batch_execute(others).await.unwrap();
    other.read().await.expect("it connects again");

    let address = address(&server, "test");
    leaders::only_the_end_of_its_process_frees_the_place_of_a_leader(&address).await;
    schedules::a_crash_skips_no_time_and_repeats_at_most_the_last(&address).await;
}

#[tokio::test]
async fn a_mistake_gets_one_line_with_the_cure() {
    let server = Server::require("");
    let admin = admin(&server).await;
    let roles = "create user poor; revoke create on schema public from public;
        create user limited connection limit 0; create role band;
        create user reader; alter user reader set default_transaction_read_only = on";
    run(&admin, roles).await;
    let (poor, test) = (address(&server, "poor"), address(&server, "test"));
    for (address, cure) in [
        (address(&server, "nobody"), "check the user"),
        (format!("{test}x"), "create the database"),
        (poor.clone(), "ask an administrator to run: create table"),
        (address(&server, "reader"), "default_transaction_read_only"),
        (
            address(&server, "limited"),
            "alter role \"limited\" connection limit",
        ),
        (address(&server, "band"), "alter role \"band\" login"),
        (format!("{test}?schema=absent"), "create the schema"),
    ] {
        assert_cure(&address, cure).await;
    }
    // The suggested statements work as written. After them, the row is missing, so nothing states that there is no
    // leader.
    let obstacles = "revoke connect on database postgres from public; alter database postgres connection limit 0;
        revoke usage on language plpgsql from public";
    run(&admin, obstacles).await;
    for cure in [
        "grant connect",
        "alter database",
        "on language",
        "create table",
    ] {
        assert_cure(&poor, cure).await;
        follow(&admin, &refusal(&poor).await).await;
    }
    let register = open(&poor, "orders").unwrap();
    assert_eq!(register.read().await.unwrap(), None);
    register
        .swap(None, vec![1])
        .await
        .unwrap()
        .expect("no value");

    let standby = server.standby("");
    let second = address(&standby, "test");
    assert_cure(&second, "address of the primary").await;
    let [standby_host, primary_host] =
        [&standby, &server].map(|it| format!("host={}&port={}", it.folder.display(), it.port()));
    let both = format!("postgres://test@/postgres?{standby_host}&{primary_host}");
    for options in [
        "target_session_attrs=primary",
        "schema=public&pgbouncer=true&connection_limit=1&pool_timeout=0",
        "currentSchema=shop,public&ApplicationName=orders&prepareThreshold=0&ssl=false",
        "gssencmode=disable&client_encoding=utf8&pool_max_conns=4&sslmode=Disable&",
    ] {
        let register = open(&format!("{both}&{options}"), "orders").unwrap();
        assert_eq!(register.read().await.unwrap().unwrap().value, [1]);
    }
}

#[test]
fn an_option_that_cannot_work_is_refused_with_the_cure() {
    for (options, cure) in [
        ("target_session_attrs=standby", "set it to primary"),
        ("sslmode=verify", "verify-full"),
        ("sslmode", "NAME=VALUE"),
        ("sslkey=/key", "sslcert="),
        ("sslcert=/no&sslkey=/key", "sslcert=/no"),
        ("sslpassword=secret", "openssl pkey"),
        ("sslcrl=/list", "revocation"),
        ("gssencmode=require", "sslmode=verify-full"),
        ("passfile=/file", "PGPASSWORD"),
        ("pasword=secret", "remove it"),
        ("password=a&secret=b", "%26"),
    ] {
        let address = format!("postgres://user:a?secret@localhost/orders?{options}");
        let error = open(&address, "orders").expect_err(options).to_string();
        assert!(error.contains(cure) && !error.contains("secret"), "{error}");
    }
}

#[tokio::test]
async fn a_confirmed_write_survives_a_crash_of_a_server_that_may_lose_some() {
    let may_lose = "-c synchronous_commit=off -c wal_writer_delay=10s";
    let server = Server::require(may_lose);
    let register = open(&address(&server, "test"), "orders").unwrap();
    let mut version = create(&register).await;
    for value in 0..10 {
        let swapped = register.swap(Some(version), vec![value]).await.unwrap();
        version = swapped.expect("nobody else writes");
    }
    server.crash();
    let found = register.read().await.unwrap().unwrap();
    assert_eq!((found.version, found.value), (version, vec![9]));
}

#[tokio::test]
async fn a_dropped_table_says_nothing_about_the_leader() {
    let server = Server::require("");
    let register = open(&address(&server, "test"), "orders").unwrap();
    create(&register).await;
    let admin = admin(&server).await;
    let drop = "drop table streamraft_registers";
    admin.batch_execute(drop).await.unwrap();
    assert_eq!(register.read().await.unwrap(), None);

    // A replica that starts after the drop has never seen the table, and the leader may have no connection.
    register.close_idle_connections();
    run(&admin, drop).await;
    let new = open(&address(&server, "test"), "orders").unwrap();
    assert_eq!(new.read().await.unwrap(), None);
}

#[tokio::test]
async fn a_failed_write_leaves_its_value_out_of_the_log_of_the_server() {
    let server = Server::require("");
    let register = open(&address(&server, "test"), "orders").unwrap();
    let version = create(&register).await;
    let refuse = "create function refuse() returns trigger language plpgsql as $$ begin raise 'frozen'; end $$;
        create trigger refuse before update on streamraft_registers execute function refuse()";
    run(&admin(&server).await, refuse).await;
    let swapped = register.swap(Some(version), b"hunter2".into()).await;
    swapped.expect_err("the trigger refuses");
    let log = server.log();
    assert!(log.contains("frozen") && log.contains("STATEMENT"), "{log}");
    // As text, in hexadecimal digits, and those digits in hexadecimal digits.
    for form in ["hunter2", "68756e74657232", "3638373536653734363537323332"] {
        assert!(!log.contains(form), "{form}");
    }
}

#[tokio::test]
async fn a_dropped_operation_ends_on_the_server_too() {
    let server = Server::require("");
    let register = open(&address(&server, "test"), "orders").unwrap();
    register.read().await.unwrap();
    let admin = admin(&server).await;
    admin
        .batch_execute("begin; lock table streamraft_registers")
        .await
        .unwrap();
    let read = tokio::time::timeout(Duration::from_millis(500), register.read());
    read.await.expect_err("the table is locked");
    let error = register.swap(None, vec![1]).await.unwrap_err().to_string();
    assert!(error.contains("a lock on public.streamraft_"), "{error}");
    let waiting = "select 1 from pg_locks where not granted";
    while !admin.query(waiting, &[]).await.unwrap().is_empty() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    admin.batch_execute("rollback").await.unwrap();
    register.read().await.expect("it connects again");
}
