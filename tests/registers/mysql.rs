//! The example `mysql` on a real `MariaDB`.

#[path = "../../examples/mysql/register.rs"]
mod register;

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs};

use mysql_async::Conn;
use mysql_async::prelude::Queryable;
use streamraft::register::check;
use streamraft::{Register, Replica, ReplicaConfig};
use support::PATIENCE;
use support::folder::Folder;
use support::postgres::is_root;
use support::program::own_test;
use support::reserved_port::ReservedPort;
use tokio::net::UnixListener;
use tokio::time::sleep;

use self::register::MySql;
use crate::leaders::{Running, assert_one_leader_at_a_time, settled_leader, tick};
use crate::servers::Guarded;

const SOURCE: &str = include_str!("../../examples/mysql/register.rs");

#[tokio::test]
#[ignore = "the other test starts it as a process"]
async fn replica() {
    if let Ok(url) = env::var("ORDERS_REGISTER") {
        let config = ReplicaConfig::named("orders").listen("127.0.0.1:0");
        let register = MySql::new(&url, "orders").unwrap();
        tick(Replica::with_register(&config, register).unwrap()).await;
    }
}

/// Starts the server, with defaults that a register must not rely on, and waits until it answers.
async fn launch(folder: &Folder, port: &ReservedPort, options: &[String]) -> (Guarded, Conn) {
    let mut command = Command::new("mariadbd");
    command.env("PATH", env::var("PATH").unwrap() + ":/usr/sbin");
    command.args([
        "--no-defaults",
        "--skip-grant-tables",
        "--skip-name-resolve",
    ]);
    command.args(["--autocommit=0", "--transaction-isolation=READ-UNCOMMITTED"]);
    command.args(["--bind-address=127.0.0.1", "--innodb-log-file-size=8M"]);
    command.args(["--socket=socket", "--log-error=log.err"]);
    command.args(options).env("TMPDIR", folder.as_os_str());
    command.arg(format!("--datadir={}", folder.display()));
    command.arg(format!("--port={}", port.address().port()));
    command.args(is_root().then_some("--user=root"));
    let server = Guarded::start(command.stderr(Stdio::null()));
    let (url, began) = (format!("mysql://root@{}", port.address()), Instant::now());
    loop {
        if let Ok(admin) = Conn::from_url(&url).await {
            return (server, admin);
        }
        let log = || fs::read_to_string(folder.join("log.err"));
        assert!(began.elapsed() < PATIENCE, "{:?}", log());
        sleep(Duration::from_millis(100)).await;
    }
}

/// Creates a server with the example's table. Also returns the URL of its database.
async fn install(folder: &Folder, port: &ReservedPort, options: &[String]) -> (Guarded, String) {
    let mut install = Command::new("mariadb-install-db");
    install.args(["--no-defaults", "--innodb-log-file-size=8M"]);
    // A starting server deletes the temporary tables that it finds, also those of another server.
    install.env("TMPDIR", folder.as_os_str());
    let installed = install
        .arg(format!("--datadir={}", folder.display()))
        .output();
    let installed = installed.expect("`apt-get install mariadb-server` installs it");
    assert!(installed.status.success(), "{installed:?}");
    let (server, mut admin) = launch(folder, port, options).await;
    let table = SOURCE.lines().find(|line| line.contains("create table"));
    let table = table.unwrap().trim_start_matches("//!");
    let create = format!("create database shop; use shop; {table}");
    admin.query_drop(create).await.unwrap();
    (server, format!("mysql://root@{}/shop", port.address()))
}

#[tokio::test]
async fn the_example_uses_tcp_and_tls_and_leaves_a_demoted_primary() {
    let (folder, port) = (Folder::new(), ReservedPort::new().unwrap());
    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    fs::write(folder.join("cert"), identity.cert.pem()).unwrap();
    fs::write(folder.join("key"), identity.signing_key.serialize_pem()).unwrap();
    let options = [
        ("ssl-cert", "cert"),
        ("ssl-key", "key"),
        ("socket", "socket"),
    ];
    let options = options.map(|(name, file)| format!("--{name}={}", folder.join(file).display()));
    let (_server, url) = install(&folder, &port, &options).await;
    let open = |query: &str| MySql::new(&format!("{url}{query}"), "orders").unwrap();
    let mut admin = Conn::from_url(&url).await.unwrap();

    // On another machine, the server's socket path can belong to a different server.
    fs::remove_file(folder.join("socket")).unwrap();
    let other_server = UnixListener::bind(folder.join("socket")).unwrap();
    let register = open("");
    let version = tokio::select! {
        swapped = register.swap(None, Vec::new()) => swapped.unwrap(),
        _ = other_server.accept() => panic!("the client has switched to the local socket"),
    };

    let error = open("?require_ssl=true").read().await.unwrap_err();
    assert!(error.to_string().contains("UnknownIssuer"), "{error}");
    open("?require_ssl=true&verify_ca=false")
        .read()
        .await
        .unwrap();

    let limit = "set global max_connections = 10";
    admin.query_drop(limit).await.unwrap();
    let (mut application, mut version) = (Vec::new(), version);
    for _ in 0..3 {
        while let Ok(connection) = Conn::from_url(format!("{url}?prefer_socket=false")).await {
            application.push(connection);
        }
        let swapped = register.swap(version, Vec::new()).await;
        version = swapped.expect("the writer has kept a connection");
        assert!(version.is_some());
    }
    let limit = "set global max_connections = 100";
    admin.query_drop(limit).await.unwrap();
    drop(application);

    admin.query_drop("set global read_only = 1").await.unwrap();
    let error = register.read().await.unwrap_err();
    assert!(error.to_string().contains("read-only"), "{error}");
    register.swap(version.clone(), vec![1]).await.unwrap_err();
    let began = Instant::now();
    let clients = "select count(*) from information_schema.processlist where db = 'shop'";
    while admin.query_first(clients).await.unwrap() != Some(1) {
        assert!(began.elapsed() < PATIENCE, "a connection stays open");
        sleep(Duration::from_millis(50)).await;
    }

    // Only a full server is a reason to use the spare. Any other refusal may come from a new primary.
    admin.query_drop("set global read_only = 0").await.unwrap();
    assert!(register.swap(version, vec![1]).await.unwrap().is_some());
    // The example never creates its table, so a new replica cannot mistake a dropped one for a new service.
    admin
        .query_drop("drop table streamraft_registers")
        .await
        .unwrap();
    open("").read().await.expect_err("the table is missing");
    admin.query_drop("drop database shop").await.unwrap();
    let error = register.read().await.unwrap_err();
    assert!(error.to_string().contains("Unknown database"), "{error}");
}

#[tokio::test]
async fn on_a_full_server_the_spare_survives_overload_and_frees_its_slot_after_other_errors() {
    let (folder, port) = (Folder::new(), ReservedPort::new().unwrap());
    let (_server, url) = install(&folder, &port, &[]).await;
    let mut admin = Conn::from_url(format!("{url}?prefer_socket=false"))
        .await
        .unwrap();
    let user =
        "flush privileges; create user app with max_user_connections 1; grant all on shop.* to app";
    admin.query_drop(user).await.unwrap();
    let register = MySql::new(&url.replace("root@", "app@"), "orders").unwrap();
    let version = register.swap(None, Vec::new()).await.unwrap();
    let spare = "select id from information_schema.processlist where user = 'app'";
    let spare: u64 = admin.query_first(spare).await.unwrap().unwrap();
    // A lock timeout, a full disk, and a missing privilege. Each error proves that the spare has survived the previous one.
    for code in [1205, 1021, 1142] {
        let trigger = format!(
            "create or replace definer = app trigger fail before update on streamraft_registers for each row
             if connection_id() = {spare} then signal sqlstate '45000' set mysql_errno = {code}, message_text = 'planted'; end if"
        );
        admin.query_drop(trigger).await.unwrap();
        let error = register.swap(version.clone(), vec![1]).await.unwrap_err();
        assert!(error.to_string().contains("planted"), "{error}");
    }
    let began = Instant::now();
    while let Err(error) = register.swap(version.clone(), vec![1]).await {
        let is_spare = error.to_string().contains("planted");
        assert!(!is_spare && began.elapsed() < PATIENCE, "{error}");
        sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn a_row_in_mariadb_is_a_register_and_survives_crashes_of_leader_and_server() {
    let (folder, port) = (Folder::new(), ReservedPort::new().unwrap());
    let (mut server, url) = install(&folder, &port, &[]).await;
    let registers = [(); 3].map(|()| MySql::new(&url, "orders").unwrap());
    let delete = async || {
        let mut admin = Conn::from_url(&url).await.unwrap();
        let sql = "delete from streamraft_registers; commit";
        admin.query_drop(sql).await.unwrap();
    };
    check(&registers, delete).await.unwrap();

    registers[0].swap(None, Vec::new()).await.unwrap().unwrap();
    let start = || Running::program(own_test(module_path!(), "replica"), &url, &[]);
    let (mut replicas, mut killed) = (vec![start(), start(), start()], Vec::new());
    for standbys in [2, 1] {
        let leader = replicas.remove(settled_leader(&registers[0], &replicas, standbys).await);
        if standbys == 1 {
            drop(server);
            leader.process.signal("KILL");
            (server, _) = launch(&folder, &port, &[]).await;
        } else {
            leader.process.signal("KILL");
        }
        killed.push(leader);
    }
    settled_leader(&registers[0], &replicas, 0).await;
    assert_one_leader_at_a_time(replicas.iter().chain(&killed));
}
