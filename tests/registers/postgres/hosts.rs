//! Which server an address reaches.

use std::time::Duration;

use streamraft::Register;
use streamraft::register::open;
use support::postgres::Server;
use support::reserved_port::ReservedPort;
use support::{PATIENCE, until_async};
use tokio::net::TcpListener;
use tokio::time::timeout;

use super::listen_on;
use crate::{names, refusal};

async fn was_dialled(listener: &TcpListener) -> bool {
    let accepted = timeout(Duration::from_millis(50), listener.accept());
    accepted.await.is_ok()
}

#[tokio::test]
async fn a_silent_host_does_not_block_the_next() {
    let port = ReservedPort::new().unwrap();
    let _server = Server::require(&listen_on(&port));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (silent, primary) = (listener.local_addr().unwrap(), port.address());
    let both = format!("postgres://test@{silent},{primary}/postgres");
    let register = open(&both, "orders").unwrap();
    register.read().await.unwrap();
    // The host that has worked is tried first. If that takes longer than its head start, the other one is still dialled.
    until_async(PATIENCE, async || {
        while was_dialled(&listener).await {}
        register.close_idle_connections();
        register.read().await.is_ok() && !was_dialled(&listener).await
    })
    .await;

    let error = refusal(&format!("{both}x?connect_timeout=3")).await;
    let answered =
        format!("the register in Postgres at {primary}: database \"postgresx\" does not");
    let timed_out = format!("; at {silent}: no answer within 3s");
    assert!(
        error.starts_with(&answered) && error.contains(&timed_out),
        "{error}"
    );

    let address = format!("postgres://test@{primary}/postgres");
    names::a_silent_address_does_not_block_the_next(&address, primary).await;
}

#[test]
fn different_hosts_in_the_url_and_the_options_are_refused() {
    for address in [
        "postgres://test@one/postgres?host=two",
        "postgres://test@one:5433,two/postgres?host=three&port=5434",
        "postgres://test@one/postgres?host=/run/postgresql",
        "postgres://test@localhost/postgres?host=two",
        "postgres://test@localhost/postgres?host=/run/postgresql,two",
        "postgres://test@one:5433/postgres?host=one:5434",
        "postgres://test@one,two/postgres?host=one",
    ] {
        let error = open(address, "orders").unwrap_err().to_string();
        assert!(error.contains("keep only the one"), "{address}: {error}");
    }
    for (rest, server) in [
        ("one/postgres?host=", Some("one:5432")),
        ("one:5433/postgres?host=ONE", Some("one:5433")),
        ("one/postgres?host=one:5432", Some("one:5432")),
        ("localhost/postgres?host=/run/postgresql", None),
    ] {
        let register = open(&format!("postgres://test@{rest}"), "orders").unwrap();
        assert_eq!(register.server(), server, "{rest}");
    }
}

#[tokio::test]
async fn each_form_of_an_address_reaches_the_same_row() {
    let reserved = ReservedPort::new().unwrap();
    let server = Server::require(&listen_on(&reserved));
    let (port, folder) = (server.port(), server.folder.display());
    let plain = format!("postgres://test@127.0.0.1:{port}/postgres");
    let found = open(&plain, "orders").unwrap().read().await.unwrap();
    let of_psql = [
        format!("postgres://test@127.0.0.1/postgres?port={port}"),
        format!("postgres://test@127.0.0.1:1/postgres?port={port}"),
        format!("postgres://test@:{port}/postgres?hostaddr=127.0.0.1"),
        format!("postgres://test@db.invalid:{port}/postgres?hostaddr=127.0.0.1"),
        format!("postgres:///postgres?host=127.0.0.1,127.0.0.1&port={port}&user=test"),
        format!("postgres://test@:{port}/postgres?host={folder}"),
        format!("postgres://test@localhost:{port}/postgres?host={folder}"),
        format!("postgres://test@127.0.0.1:{port}/postgres?host=127.0.0.1"),
        format!("postgres://127.0.0.1:{port}/postgres?application_name=a@b&user=test"),
        format!("host=127.0.0.1 port = {port}  user=test dbname='postgres'"),
        format!(r"hostaddr=127.0.0.1 port={port} password='a \' b' user=test dbname=postgres"),
    ];
    for address in &of_psql {
        let status = server.command("psql").args(["-Xwc", "", address]).status();
        assert!(status.unwrap().success(), "{address}");
    }
    let of_other_tools = [
        format!("jdbc:postgresql://127.0.0.1:{port}/postgres?user=test&password=a@b"),
        format!("postgresql+asyncpg://test@127.0.0.1:{port}/postgres"),
        format!("postgresql+psycopg2://test@/postgres?host=127.0.0.1:{port}"),
        format!("\u{feff}\"POSTGRESQL://test@127.0.0.1:{port}/postgres?connect_timeout=\"\r\n"),
    ];
    for address in of_psql.iter().chain(&of_other_tools) {
        let register = open(address, "orders").expect(address);
        assert_eq!(register.read().await.expect(address), found);
    }
    for address in [
        "Host=db;Username=orders;Database=orders",
        "host=db;port=5432;dbname=orders",
        "pgsql:host=db;dbname=orders",
        "psql -h db orders",
    ] {
        let error = open(address, "orders").unwrap_err().to_string();
        assert!(error.contains("postgres://user@host/database"), "{error}");
    }
}
