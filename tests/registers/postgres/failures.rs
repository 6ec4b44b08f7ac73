//! After a failed statement, a connection keeps its advisory locks until it is replaced or blocks its replacement.

use streamraft::Register;
use streamraft::register::{Opened, open};
use support::postgres::{Server, pgbouncer};
use support::reserved_port::ReservedPort;
use support::{PATIENCE, until_async};
use tokio_postgres::Client;

use super::{address, admin, count, run};

const SESSIONS: &str = "pg_stat_activity where application_name = 'streamraft'";
pub(super) const COLUMNS: &str =
    "(name text primary key, version text not null, value bytea not null)";

/// Waits until the server has noticed the closed connections, and asserts that one is left.
async fn assert_one_connection(admin: &Client) {
    until_async(PATIENCE, async || count(admin, SESSIONS).await <= 1).await;
    assert_eq!(count(admin, SESSIONS).await, 1);
}

async fn assert_fails(register: &Opened, part: &str) {
    let error = register.read().await.unwrap_err().to_string();
    assert!(error.contains(part), "{error}");
}

/// A running replica whose statement has failed, because a migration has dropped the table along with its schema.
async fn during_migration(server: &Server, admin: &Client) -> Opened {
    run(
        admin,
        "create user app; create schema authorization app; drop schema public",
    )
    .await;
    let register = open(&address(server, "app"), "orders").unwrap();
    register.read().await.unwrap();
    run(admin, "drop schema app cascade").await;
    assert_fails(&register, "search_path").await;
    register
}

async fn assert_new_replica_waits(server: &Server, admin: &Client) {
    assert_one_connection(admin).await;
    run(admin, "create schema authorization app").await;
    let new = open(&address(server, "app"), "orders").unwrap();
    assert_eq!(new.read().await.unwrap(), None, "a leader may still run");
}

#[tokio::test]
async fn a_connection_stays_while_its_statements_and_new_logins_fail() {
    let server = Server::require("");
    let admin = admin(&server).await;
    let register = during_migration(&server, &admin).await;
    assert_fails(&register, "search_path").await;
    run(&admin, "alter user app nologin").await;
    assert_fails(&register, "not permitted to log in").await;
    run(&admin, "alter user app login").await;
    assert_new_replica_waits(&server, &admin).await;
}

#[tokio::test]
async fn a_connection_stays_after_its_table_was_revoked_and_then_dropped() {
    let server = Server::require("");
    let admin = admin(&server).await;
    let setup = format!(
        "create user app; create table streamraft_registers {COLUMNS}; grant all on streamraft_registers to app"
    );
    run(&admin, &setup).await;
    let register = open(&address(&server, "app"), "orders").unwrap();
    register.read().await.unwrap();
    run(&admin, "revoke all on streamraft_registers from app").await;
    for _ in 0..3 {
        assert_fails(&register, "permission denied").await;
    }
    run(&admin, "drop table streamraft_registers").await;
    assert_new_replica_waits(&server, &admin).await;
}

#[tokio::test]
async fn a_connection_that_has_only_met_a_lock_timeout_replaces_no_other() {
    let server = Server::require("");
    let admin = admin(&server).await;
    let register = during_migration(&server, &admin).await;
    // Only a new connection finds a schema, and then waits for the lock when it creates the table.
    let moved = "create schema next authorization app; alter user app set search_path = next";
    run(&admin, moved).await;
    run(&admin, "begin; lock pg_depend in share mode").await;
    assert_fails(&register, "lock timeout").await;
    run(&admin, "commit").await;
    assert_new_replica_waits(&server, &admin).await;
}

/// Two replicas of the role `a`, which has lost the right to use its table, and may not read that of the role `b`.
async fn with_revoked_schema(server: &Server, admin: &Client) -> [Opened; 2] {
    for role in ["a", "b"] {
        let table = format!("{role}.streamraft_registers");
        let sql = format!(
            "create user {role}; create schema {role}; create table {table} {COLUMNS};
             grant usage on schema {role} to {role}; grant all on {table} to {role}"
        );
        run(admin, &sql).await;
    }
    let registers = [(); 2].map(|()| open(&address(server, "a"), "orders").unwrap());
    for register in &registers {
        register.read().await.unwrap();
    }
    run(admin, "revoke usage on schema a from a").await;
    registers
}

#[tokio::test]
async fn a_failed_statement_does_not_let_another_role_use_a_second_table() {
    let server = Server::require("");
    let admin = admin(&server).await;
    let [register, _] = with_revoked_schema(&server, &admin).await;
    for _ in 0..2 {
        assert_fails(&register, "this user cannot use").await;
    }
    assert_one_connection(&admin).await;
    let other = open(&address(&server, "b"), "orders").unwrap();
    let error = other.swap(None, vec![1]).await.unwrap_err().to_string();
    assert!(error.contains("may have a row in a."), "{error}");
}

#[tokio::test]
async fn old_connections_do_not_block_a_move_to_another_schema() {
    let server = Server::require("");
    let admin = admin(&server).await;
    let [first, second] = with_revoked_schema(&server, &admin).await;
    run(&admin, "grant b to a; alter user a set search_path = b").await;
    until_async(PATIENCE, async || {
        matches!((first.read().await, second.read().await), (Ok(_), Ok(_)))
    })
    .await;
}

#[tokio::test]
async fn a_connection_that_keeps_failing_frees_its_slot_in_pgbouncer() {
    // The first limit refuses a new client, and the second one makes it wait.
    for limit in ["max_client_conn = 1", "default_pool_size = 1"] {
        let (server, port) = (Server::require(""), ReservedPort::new().unwrap());
        let admin = admin(&server).await;
        let settings = format!("pool_mode = session\nserver_lifetime = 0\n{limit}");
        let _pgbouncer = pgbouncer(&server, &port, &settings).await;
        let pooled = format!("postgres://test:secret@{}/postgres", port.address());
        let register = open(&pooled, "orders").unwrap();
        until_async(PATIENCE, async || register.read().await.is_ok()).await;
        let moved = "drop schema public cascade; create schema next; alter user test set search_path = next";
        run(&admin, moved).await;
        assert_fails(&register, "search_path").await;
        until_async(PATIENCE, async || register.read().await.is_ok()).await;
    }
}
