//! Passwords and users that change while a register is open.

use std::fs;
use std::sync::{Arc, Mutex};

use streamraft::Register;
use streamraft::register::{Opened, open};
use support::postgres::Server;
use support::{PATIENCE, until_async};
use tokio_postgres::{Client, NoTls};

use super::{address, admin, count, create, follow, run};

/// A server at which the users `a` and `b` need their passwords. Each has a schema of its own.
async fn start() -> (Server, Client) {
    // Unlike SCRAM, md5 takes no time in a debug build.
    let server = Server::require("-c password_encryption=md5");
    let admin = admin(&server).await;
    let rules = "local all test trust\nlocal all all md5";
    fs::write(server.folder.join("data/pg_hba.conf"), rules).unwrap();
    let sql = "create user a password 'first'; create user b password 'other';
        create schema authorization a; create schema authorization b; select pg_reload_conf()";
    run(&admin, sql).await;
    let without = address(&server, "a");
    let is_asked = async || tokio_postgres::connect(&without, NoTls).await.is_err();
    until_async(PATIENCE, is_asked).await;
    (server, admin)
}

/// Reads on a new connection, and returns the version or the error.
async fn reconnect(register: &Opened) -> Result<String, String> {
    register.close_idle_connections();
    let found = register.read().await.map_err(|error| error.to_string())?;
    Ok(found.expect("a row").version)
}

#[tokio::test]
async fn only_the_credentials_in_a_file_may_change() {
    let (server, admin) = start().await;
    let file = server.folder.join("address");
    let write = |address: &str| fs::write(&file, format!("\u{feff}{address}\r\n")).unwrap();
    write(&address(&server, "a:first"));
    let register = Opened::from_file(&file, "orders").unwrap();
    let version = create(&register).await;

    run(&admin, "alter user a password 'second'").await;
    let error = reconnect(&register).await.unwrap_err();
    assert!(error.contains("password"), "{error}");
    let second = address(&server, "a:second");
    write(&second);
    assert_eq!(reconnect(&register).await.unwrap(), version);
    fs::remove_file(&file).unwrap();
    assert_eq!(reconnect(&register).await.unwrap(), version);

    for moved in [
        second.replace("/postgres", "/template1"),
        second.replace(":5432", ":5433"),
        format!("{second}?schema=b"),
        format!("{second}?channel_binding=disable"),
        format!("{second}?options=-csearch_path%3Db"),
    ] {
        write(&moved);
        let error = reconnect(&register).await.unwrap_err();
        assert!(error.contains("other than the credentials"), "{error}");
    }
    write(&address(&server, "a:x@hunter2/hunter2"));
    let error = reconnect(&register).await.unwrap_err();
    assert!(!error.contains("hunter2"), "{error}");
}

#[tokio::test]
async fn a_new_user_must_find_the_same_row() {
    let (server, admin) = start().await;
    let file = server.folder.join("address");
    fs::write(&file, address(&server, "a:first")).unwrap();
    let register = Opened::from_file(&file, "orders").unwrap();
    let version = create(&register).await;

    // Nothing tells the new user about the row, and it has a table of its own.
    let hide = "comment on column a.streamraft_registers.name is 'streamraft services: []';
        set local role b; create table b.streamraft_registers (name text primary key, version text not null, value bytea not null)";
    run(&admin, hide).await;
    fs::write(&file, address(&server, "b:other")).unwrap();
    let error = reconnect(&register).await.unwrap_err();
    register.swap(None, vec![1]).await.unwrap_err();
    assert_eq!(count(&admin, "b.streamraft_registers").await, 0);
    follow(&admin, &error).await;
    assert_eq!(reconnect(&register).await.unwrap(), version);
    let swapped = register.swap(Some(version), vec![1]).await.unwrap();
    swapped.expect("nobody else writes");

    run(&admin, "delete from a.streamraft_registers").await;
    let error = register.swap(None, vec![2]).await.unwrap_err().to_string();
    assert!(error.contains("restart the replicas"), "{error}");

    // Without any table, each new connection repeats the error.
    run(&admin, "drop schema a, b cascade").await;
    for _ in 0..3 {
        let error = register.read().await.unwrap_err().to_string();
        assert!(error.contains("restart the replicas"), "{error}");
    }
}

#[tokio::test]
async fn a_callback_supplies_the_password_of_each_connection() {
    let (server, admin) = start().await;
    let token = Arc::new(Mutex::new(Ok("first")));
    let shared = Arc::clone(&token);
    let callback = move || std::future::ready(shared.lock().unwrap().map(str::to_owned));
    let register = open(&address(&server, "a:unused"), "orders").unwrap();
    let register = register.with_password(callback).unwrap();
    let version = create(&register).await;

    run(&admin, "alter user a password 'second'").await;
    *token.lock().unwrap() = Err("the token service is down");
    register.read().await.expect("the connection is still open");
    let error = reconnect(&register).await.unwrap_err();
    assert!(error.contains("the token service is down"), "{error}");
    *token.lock().unwrap() = Ok("second");
    assert_eq!(reconnect(&register).await.unwrap(), version);
}
