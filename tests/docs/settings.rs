//! Checks the page of `ReplicaConfig`: its table, its files, and the messages about misspelled names.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::env;
use std::process::Command;
use std::time::Duration;

use streamraft::{Replica, ReplicaConfig};
use support::folder::Folder;
use support::program::name_of_test;

use crate::snippets::snippets;
use crate::{quoted, read};

const PAGE: &str = "src/replica/config.md";

fn column(index: usize) -> BTreeSet<String> {
    let page = read(PAGE);
    let rows = page.lines().filter(|line| line.starts_with("| ["));
    rows.filter_map(|row| Some(quoted(row).nth(index)?.to_owned()))
        .collect()
}

fn parse(text: &str) -> ReplicaConfig {
    toml::from_str(text).expect(text)
}

#[test]
fn the_table_has_every_key_and_every_variable() {
    let error = toml::from_str::<ReplicaConfig>("drain_timout = '5s'").unwrap_err();
    let mut named = quoted(error.message()).map(str::to_owned);
    assert_eq!(named.next().as_deref(), Some("drain_timout"));
    assert_eq!(column(0), named.collect());

    let asked = RefCell::new(BTreeSet::new());
    let config = ReplicaConfig::from_variables("ORDERS", |name| {
        asked.borrow_mut().insert(name.to_owned());
        matches!(name, "ORDERS_PEERS" | "ORDERS_DATA_DIR").then(|| "a:1".to_owned())
    });
    assert!(config.is_ok());
    asked.borrow_mut().retain(|it| it.starts_with("ORDERS_"));
    assert_eq!(column(1), asked.take());
}

#[test]
fn the_toml_files_equal_settings_from_the_builder() {
    let files = snippets(PAGE, "toml");
    let config = ReplicaConfig::with_register("orders", "postgres://orders@db/orders");
    assert_eq!(
        parse(&files[0]),
        config.drain_timeout(Duration::from_secs(10))
    );
    let peers = (0..3).map(|n| format!("orders-{n}.orders:7000"));
    let config = ReplicaConfig::new("orders", peers, "/data");
    assert_eq!(
        parse(&files[1]),
        config.peers_secret_file("/run/secrets/orders")
    );
}

#[test]
fn an_incomplete_file_gets_an_error_that_names_the_missing_keys() {
    let start = |rest: &str| {
        let text = format!("cluster = 'orders'\nid = 'a'\nlisten = '127.0.0.1:0'\n{rest}");
        Replica::new(parse(&text)).map_err(|error| error.to_string())
    };
    let error = start("").unwrap_err();
    assert!(
        error.starts_with("peers:") && error.contains("or set register"),
        "{error}"
    );
    let error = start("peers = ['a=127.0.0.1:0']").unwrap_err();
    assert!(error.starts_with("data_dir: not set"), "{error}");
    if cfg!(unix) {
        let folder = Folder::new();
        drop(start(&format!("register = '{}/foo'", folder.display())).unwrap());
    }
}

/// The warnings of a process that has these variables.
fn warnings<'a>(names: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let test = name_of_test(module_path!(), "only_misspelled_variables_get_a_warning");
    let output = Command::new(env::current_exe().unwrap())
        .args(["--exact", &test, "--nocapture"])
        .env_clear()
        .env("IS_CHILD", "yes")
        .envs(names.into_iter().map(|name| (name, "hunter2")))
        .output()
        .unwrap();
    let log = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && !log.contains("hunter2"), "{log}");
    let lines = log.lines().filter(|line| line.contains("WARN"));
    lines.map(str::to_owned).collect()
}

#[test]
fn only_misspelled_variables_get_a_warning() {
    if env::var_os("IS_CHILD").is_some() {
        tracing_subscriber::fmt().init();
        return drop(ReplicaConfig::from_env("ORDERS"));
    }
    let check = |typed: &str, right: &str| {
        let lines = warnings([typed]);
        let text = format!("variable {typed:?}: did you mean {right}?");
        assert!(
            lines.len() == 1 && lines[0].contains(&text),
            "{typed}: {lines:?}"
        );
    };
    let known = column(1);
    for right in &known {
        check(&right.to_lowercase().replace('_', "-"), right);
    }
    check("ORDERS_DRAIN_TIMOUT", "ORDERS_DRAIN_TIMEOUT");
    check("ORDERS_DRAIN_TIMEOUT_MS", "ORDERS_DRAIN_TIMEOUT");
    check("ORDERS_PEER_SECRET", "ORDERS_PEERS_SECRET");
    check("ORDERS_PROMSIE", "ORDERS_PROMISE");
    check("ORDERS_LISTTEN", "ORDERS_LISTEN");
    check("ORDERS__DATADIR", "ORDERS_DATA_DIR");
    check("ORDERS_DI", "ORDERS_ID");
    check("ORDER_REGISTER", "ORDERS_REGISTER");
    check("\u{feff}ORDERS_PEERS ", "ORDERS_PEERS");

    let others = "ORDERS ORDERS_ ORDERS_DATABASE_URL ORDERS_SERVICE_HOST ORDERS_SERVICE_PORT ORDERS_PORT ORDERS_PORT_80_TCP_ADDR \
        ORDERS_PEERS_PORT ORDERS_PEERS_SERVICE_HOST ORDERS_IP ORDERS_UID ORDERS_DB ORDERS_DB_ADDRESS ORDERS_READ_TIMEOUT ORDERS_LOG_DIR \
        ORDERS_SERVER ORDERS_USERS ORDERS_SECRET ORDERS_CLUSTER_ID ORDERS_GRÖSSE ORDER_ID OFFERS_PEERS \
        ORDERS2_REGISTER ORDERS2_PROMISE ORDERS_B_PEERS ORDERS_B_DATA_DIR";
    let names = others.split(' ').chain(known.iter().map(String::as_str));
    assert_eq!(warnings(names), [""; 0]);
}
