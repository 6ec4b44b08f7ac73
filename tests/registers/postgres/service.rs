//! Whole replicas: how they start, and which of them hold a connection.

use std::fs;

use streamraft::Register;
use streamraft::register::open;
use support::folder::Folder;
use support::postgres::Server;
use support::reserved_port::ReservedPort;
use support::{PATIENCE, until_async};

use super::{address, admin, count, create, listen_on, run};
use crate::leaders::{Running, WORKS, assert_one_leader_at_a_time, settled_leader};
use crate::{names, untidy};

#[tokio::test]
async fn only_the_leader_and_its_standbys_keep_a_connection() {
    let server = Server::require("");
    let (admin, address) = (admin(&server).await, address(&server, "test"));
    let register = open(&format!("{address}?application_name=test"), "orders").unwrap();
    create(&register).await;
    let mut replicas = Vec::from_iter((0..7).map(|_| Running::ticking(&address)));
    let mut ended = Vec::new();
    let sessions = "pg_stat_activity where application_name = 'streamraft'";
    for signal in ["KILL", "TERM"] {
        let leader = settled_leader(&register, &replicas, 3).await;
        for replica in &replicas {
            replica.says("leads").await;
        }
        until_async(PATIENCE, async || count(&admin, sessions).await == 4).await;
        let leader = replicas.remove(leader);
        leader.process.signal(signal);
        ended.push(leader);
    }
    settled_leader(&register, &replicas, 3).await;
    // The followers that have become standbys have connected again.
    until_async(PATIENCE, async || count(&admin, sessions).await == 4).await;
    assert_one_leader_at_a_time(replicas.iter().chain(&ended));
}

#[tokio::test]
async fn a_replica_waits_until_the_name_of_its_register_resolves() {
    let (port, folder) = (ReservedPort::new().unwrap(), Folder::new());
    let server = Server::require(&listen_on(&port));
    let address = format!("postgres://test@db.test:{}/postgres", server.port());
    fs::write(folder.join("hosts"), "").unwrap();
    let start = || names::start(&folder, &address);
    let Some((first, second)) = start().zip(start()) else {
        return;
    };
    let mut stopped = start().unwrap();
    for replica in [&first, &second, &stopped] {
        replica.says("no route to its server yet").await;
    }
    stopped.process.signal("TERM");
    stopped.says("test result: ok").await;
    assert!(stopped.process.wait().success());

    let register = open(&super::address(&server, "test"), "orders").unwrap();
    create(&register).await;
    fs::write(folder.join("hosts"), "127.0.0.1 db.test\n").unwrap();
    // One becomes the standby of the other, so they have published addresses that work.
    settled_leader(&register, &[first, second], 1).await;
}

#[tokio::test]
async fn an_untidy_name_makes_no_second_row() {
    let server = Server::require("");
    let (admin, address) = (admin(&server).await, address(&server, "test"));
    untidy::all_spellings_share_one_leader(&address).await;
    assert_eq!(count(&admin, "streamraft_registers").await, 1);
    run(&admin, "delete from streamraft_registers").await;
    untidy::a_name_that_is_in_use_is_kept(&address).await;
    assert_eq!(
        count(&admin, "streamraft_registers where name = 'orders'").await,
        0
    );
}

#[tokio::test]
async fn a_replica_reads_its_address_from_a_file() {
    let server = Server::require("");
    let file = server.folder.join("address");
    fs::write(&file, address(&server, "nobody")).unwrap();
    let variables = [
        ("ORDERS_REGISTER_FILE", format!("\"{}\"\r", file.display())),
        ("ORDERS_NEW_CLUSTER", "always".to_owned()),
    ];
    let replica = Running::with_variables("", &variables);
    replica.says("\"nobody\" does not exist").await;
    fs::write(&file, address(&server, "test")).unwrap();
    replica.says(WORKS).await;
    let register = open(&address(&server, "test"), "orders").unwrap();
    assert!(!register.read().await.unwrap().unwrap().value.is_empty());
}
