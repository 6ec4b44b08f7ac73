//! A service has one row, whatever the roles and the `search_path` of its replicas are.

use streamraft::Register;
use streamraft::register::{Opened, open};
use support::postgres::Server;
use support::{PATIENCE, until_async};
use tokio_postgres::Client;

use super::{address, admin, assert_cure, count, follow, run};

const TABLES: &str = "pg_class where relname = 'streamraft_registers' and relpersistence = 'p'";

/// A server with the roles `a` and `b`. Each has a schema of its name, which the other one may not use.
async fn start() -> (Server, Client) {
    let server = Server::require("-c default_transaction_isolation=serializable");
    let admin = admin(&server).await;
    run(&admin, "create user a; create user b").await;
    reset(&admin).await;
    (server, admin)
}

async fn reset(admin: &Client) {
    let sql = "drop schema if exists a, b cascade; create schema authorization a; create schema authorization b";
    run(admin, sql).await;
}

/// The address for a role that may use all tables.
fn with_path(server: &Server, path: &str) -> String {
    format!("{}?options=-csearch_path%3D{path}", address(server, "test"))
}

/// Creates the table in the role's schema, as a replica of 591148c does.
async fn create_as_released(admin: &Client, role: &str, service: &str) {
    let sql = format!(
        "set local role {role};
        create table streamraft_registers (name text primary key, version text not null, value bytea not null);
        insert into streamraft_registers values ('{service}', 'of {role}', '')"
    );
    run(admin, &sql).await;
}

async fn version(register: &Opened) -> Option<String> {
    register.read().await.unwrap().map(|found| found.version)
}

async fn write(register: &Opened) -> String {
    let swapped = register.swap(version(register).await, vec![1]).await;
    swapped.unwrap().expect("nobody else writes")
}

#[tokio::test]
async fn another_search_path_finds_the_same_row() {
    let (server, admin) = start().await;
    create_as_released(&admin, "a", "orders").await;
    let temporary = "create temp table streamraft_registers as table a.streamraft_registers";
    run(&admin, temporary).await;
    for path in ["b", "public", "absent", "pg_temp", "", "a"] {
        let new = write(&open(&with_path(&server, path), "orders").unwrap()).await;
        let row = format!("a.streamraft_registers where version = '{new}'");
        assert_eq!(count(&admin, &row).await, 1, "{path}");
    }
    let other = open(&with_path(&server, "b"), "other").unwrap();
    assert_eq!(version(&other).await, None);
    let last = write(&other).await;
    assert_eq!(count(&admin, TABLES).await, 1);

    // Neither a move of the table nor a view of it makes a second row.
    let odd = r#""It's ""odd"". %s $$ \ ü""#;
    let sql = format!(
        "alter schema a rename to {odd}; create view b.streamraft_registers as table {odd}.streamraft_registers"
    );
    run(&admin, &sql).await;
    assert_eq!(version(&other).await, Some(last));
    write(&other).await;

    // The first table is never a temporary one, and `schema` chooses its place.
    let clear = format!("drop schema {odd} cascade; create schema \"My shop\"");
    run(&admin, &clear).await;
    let chosen = format!("{}?schema=My%20shop", address(&server, "test"));
    for (address, schema) in [(with_path(&server, "pg_temp,b"), "b"), (chosen, "My shop")] {
        write(&open(&address, "orders").unwrap()).await;
        run(
            &admin,
            &format!("drop table \"{schema}\".streamraft_registers"),
        )
        .await;
    }
}

/// Two replicas try to create the row. `lock` stops them after they have looked for it. Returns how many got an error.
async fn race(admin: &Client, lock: &str, addresses: [String; 2]) -> usize {
    run(admin, &format!("begin; lock {lock} in share mode")).await;
    let swaps = addresses.map(|address| {
        tokio::spawn(async move { open(&address, "orders")?.swap(None, vec![1]).await })
    });
    let both_wait = async || count(admin, "pg_locks where not granted").await >= 2;
    until_async(PATIENCE, both_wait).await;
    run(admin, "commit").await;
    let mut errors = 0;
    for swap in swaps {
        errors += usize::from(swap.await.unwrap().is_err());
    }
    errors
}

#[tokio::test]
async fn replicas_that_start_at_once_create_one_row() {
    let (server, admin) = start().await;
    let paths = ["a", "b"].map(|path| with_path(&server, path));
    let roles = ["a", "b"].map(|role| address(&server, role));
    for (addresses, errors) in [(paths.clone(), 0), (roles, 1)] {
        assert_eq!(race(&admin, "pg_depend", addresses).await, errors);
        assert_eq!(count(&admin, TABLES).await, 1);
        reset(&admin).await;
    }
    create_as_released(&admin, "a", "one").await;
    create_as_released(&admin, "b", "another").await;
    let both = "a.streamraft_registers, b.streamraft_registers";
    assert_eq!(race(&admin, both, paths).await, 0);
    let rows = "(table a.streamraft_registers union all table b.streamraft_registers) r where name = 'orders'";
    assert_eq!(count(&admin, rows).await, 1);
}

#[tokio::test]
async fn a_second_row_stops_every_operation_until_the_cure() {
    let (server, admin) = start().await;
    let register = open(&with_path(&server, "a"), "orders").unwrap();
    write(&register).await;
    create_as_released(&admin, "b", "other").await;
    let last = write(&register).await;
    run(&admin, "update b.streamraft_registers set name = 'orders'").await;
    let error = register.read().await.unwrap_err().to_string();
    for before in [None, Some(last), Some("of b".to_owned())] {
        let refused = register.swap(before, vec![2]).await.unwrap_err();
        assert_eq!(refused.to_string(), error);
    }
    let both = "b.streamraft_registers, a.streamraft_registers";
    assert_cure(&with_path(&server, "b"), both).await;
    follow(&admin, &error).await;
    assert_eq!(version(&register).await, None, "a leader may still run");
    write(&register).await;
}

/// The error for the first write of the service "orders".
async fn refused_row(address: &str) -> String {
    let register = open(address, "orders").unwrap();
    let created = register.swap(None, vec![1]).await;
    created.expect_err(address).to_string()
}

#[tokio::test]
async fn a_role_creates_no_table_beside_one_that_it_may_not_read() {
    let (server, admin) = start().await;
    let [a, b] = ["a", "b"].map(|role| address(&server, role));
    let last = write(&open(&a, "orders").unwrap()).await;
    assert_cure(&b, "add ?schema=b to the address").await;
    assert_eq!(count(&admin, TABLES).await, 1);
    write(&open(&format!("{b}?schema=b"), "other").unwrap()).await;

    // A replica of the first service gets the other role.
    follow(&admin, &refused_row(&b).await).await;
    let moved = open(&b, "orders").unwrap();
    assert_eq!(version(&moved).await, Some(last));
    run(&admin, "revoke update on a.streamraft_registers from b").await;
    let refused = moved.swap(version(&moved).await, vec![2]).await;
    follow(&admin, &refused.unwrap_err().to_string()).await;
    write(&moved).await;
    // A policy may hide the row.
    let policy = "alter table a.streamraft_registers enable row level security";
    run(&admin, policy).await;
    assert!(refused_row(&b).await.contains("add a to the search_path"));
}

#[tokio::test]
async fn a_role_creates_no_row_beside_a_table_that_it_may_not_read() {
    let (server, admin) = start().await;
    let b = address(&server, "b");
    create_as_released(&admin, "a", "orders").await;
    create_as_released(&admin, "b", "other").await;
    // The list of services is outdated, and no replica holds a lock.
    let list = "comment on column a.streamraft_registers.name is 'streamraft services: []'";
    run(&admin, list).await;
    // Each role would take these paths to mean a schema of its own.
    for options in ["", "?search_path=a,b", "?currentSchema=%22$user%22"] {
        let error = refused_row(&format!("{b}{options}")).await;
        assert!(error.contains("may have a row in a."), "{error}");
    }
    // A starting replica reads both spellings of a name that has quotes.
    assert_eq!(version(&open(&b, "'other'").unwrap()).await, None);

    // The row goes into the schema that the address names, although the role could use another table.
    run(&admin, r#"create schema "c,d" authorization b"#).await;
    write(&open(&format!("{b}?schema=c,d"), "mail").unwrap()).await;
    assert_eq!(count(&admin, r#""c,d".streamraft_registers"#).await, 1);
    assert_eq!(count(&admin, "b.streamraft_registers").await, 1);
}

#[tokio::test]
async fn roles_that_name_one_schema_share_its_row_although_one_has_another_table() {
    let (server, admin) = start().await;
    create_as_released(&admin, "a", "other").await;
    let schema = "create schema shared; grant all on schema shared to a, b;
        alter default privileges for role a in schema shared grant all on tables to b";
    run(&admin, schema).await;
    let [a, b] = ["a", "b"].map(|role| format!("{}?schema=shared", address(&server, role)));
    let last = write(&open(&a, "orders").unwrap()).await;
    assert_eq!(version(&open(&b, "orders").unwrap()).await, Some(last));
    assert_eq!(count(&admin, "a.streamraft_registers").await, 1);
}

#[tokio::test]
async fn a_schema_in_the_address_does_not_overrule_the_signs_of_an_existing_row() {
    let (server, admin) = start().await;
    write(&open(&address(&server, "a"), "orders").unwrap()).await;
    let error = refused_row(&format!("{}?schema=b", address(&server, "b"))).await;
    assert!(error.contains("has a row in a."), "{error}");
    assert_eq!(count(&admin, TABLES).await, 1);
}

#[tokio::test]
async fn a_replica_does_not_start_on_a_second_row_while_the_first_is_in_use() {
    let (server, admin) = start().await;
    create_as_released(&admin, "a", "orders").await;
    create_as_released(&admin, "b", "orders").await;
    let first = open(&address(&server, "a"), "orders").unwrap();
    write(&first).await;
    let second = open(&address(&server, "b"), "orders").unwrap();
    let error = second.read().await.unwrap_err().to_string();
    assert!(error.contains("apparently a second one in a."), "{error}");
    write(&first).await;
}

#[tokio::test]
async fn a_running_replica_restores_its_row_only_where_it_was() {
    let (server, admin) = start().await;
    create_as_released(&admin, "a", "other").await;
    create_as_released(&admin, "b", "orders").await;
    let register = open(&address(&server, "b"), "orders").unwrap();
    write(&register).await;
    for loss in ["delete from", "drop table"] {
        run(&admin, &format!("{loss} b.streamraft_registers")).await;
        write(&register).await;
        assert_eq!(count(&admin, "b.streamraft_registers").await, 1);
    }

    // The row is now hidden, and the role may write to the other table.
    let swap_rights = "alter schema b owner to test; grant a to b";
    run(&admin, swap_rights).await;
    let error = register.swap(None, vec![1]).await.unwrap_err().to_string();
    assert!(error.contains("permission denied"), "{error}");
    assert_eq!(count(&admin, "a.streamraft_registers").await, 1);
}

#[tokio::test]
async fn a_replica_leaves_the_signs_that_keep_a_replica_of_0_2_from_creating_a_second_row() {
    let (server, admin) = start().await;
    create_as_released(&admin, "a", "billing").await;
    create_as_released(&admin, "b", "other").await;
    let register = open(&format!("{}?schema=a", address(&server, "a")), "orders").unwrap();
    write(&register).await;
    let list = r#"col_description('a.streamraft_registers'::regclass, 1) it where it = 'streamraft services: ["billing", "orders"]'"#;
    assert_eq!(count(&admin, list).await, 1);
    let lock = "pg_locks where classid = hashtext('streamraft services: orders')::oid and objid = 'a'::regnamespace";
    assert_eq!(count(&admin, lock).await, 1);
}
