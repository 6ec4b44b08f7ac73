//! A primary with a synchronous standby.

use std::time::{Duration, SystemTime};

use streamraft::Register;
use streamraft::register::open;
use support::postgres::Server;
use support::reserved_port::ReservedPort;
use support::seeds;
use support::{PATIENCE, until_async};
use tokio::net::TcpListener;
use tokio::time::sleep;
use tokio_postgres::Client;

use super::{address, admin, count, create, listen_on, run};
use crate::leaders::{Running, assert_one_leader_at_a_time, settled_leader};

async fn set_standby_names(admin: &Client, names: &str) {
    let set = format!("alter system set synchronous_standby_names = '{names}'");
    run(admin, &set).await;
    run(admin, "select pg_reload_conf()").await;
}

/// A standby that every commit waits for. It does not inherit that setting, so it accepts writes once it is promoted.
async fn synchronous_standby(primary: &Server, options: &str) -> Server {
    let (standby, admin) = (primary.standby(options), admin(primary).await);
    set_standby_names(&admin, "*").await;
    let row = "pg_stat_replication where sync_state = 'sync' and state = 'streaming'";
    until_async(PATIENCE, async || count(&admin, row).await == 1).await;
    standby
}

#[tokio::test]
async fn a_write_that_the_standby_lacks_is_neither_confirmed_nor_read_back() {
    let primary = Server::require("-c client_min_messages=error");
    let register = open(&address(&primary, "test"), "orders").unwrap();
    let admin = admin(&primary).await;
    let version = create(&register).await;
    drop(synchronous_standby(&primary, "").await);
    register.read().await.expect("a confirmed write");

    let interrupt = async |function: &str| {
        let rows = format!(
            "(select {function}(pid) from pg_stat_activity where wait_event = 'SyncRep' offset 0) it where it.{function}"
        );
        until_async(PATIENCE, async || count(&admin, &rows).await > 0).await;
    };
    let swap = register.swap(Some(version), vec![1]);
    let (swapped, ()) = tokio::join!(swap, interrupt("pg_cancel_backend"));
    let error = swapped.unwrap_err().to_string();
    assert!(error.contains("synchronous standby"), "{error}");

    // The write is visible on the primary. A replica that read its own record would take that as the confirmation.
    let visible = "streamraft_registers where value = '\\x01'";
    assert_eq!(count(&admin, visible).await, 1);
    for function in ["pg_cancel_backend", "pg_terminate_backend"] {
        tokio::select! {
            (read, ()) = async { tokio::join!(register.read(), interrupt(function)) } => drop(read.unwrap_err()),
            () = sleep(PATIENCE) => panic!("the read does not wait for the standby"),
        }
    }
    let _standby = synchronous_standby(&primary, "").await;
    assert_eq!(register.read().await.unwrap().unwrap().value, [1]);
}

#[tokio::test]
async fn a_missing_standby_is_not_reported_as_a_lock() {
    let primary = Server::require("");
    let admin = admin(&primary).await;
    let first = open(&address(&primary, "test"), "orders").unwrap();
    let version = Some(create(&first).await);
    let role =
        "create role other login; grant select, insert, update on streamraft_registers to other";
    run(&admin, role).await;
    drop(synchronous_standby(&primary, "").await);

    let waits = async || count(&admin, "pg_stat_activity where wait_event = 'SyncRep'").await > 0;
    tokio::select! {
        swapped = first.swap(version.clone(), vec![1]) => drop(swapped.unwrap_err()),
        () = until_async(PATIENCE, waits) => {}
    }
    // The second role cannot see what the commit waits for.
    for user in ["test", "other"] {
        let register = open(&address(&primary, user), "orders").unwrap();
        let error = register.swap(version.clone(), vec![2]).await.unwrap_err();
        let error = error.to_string();
        assert!(error.contains("bring the standby back"), "{error}");
        assert!(!error.contains("lock"), "{error}");
    }
}

/// Prints how long the job takes to come back. `STREAMRAFT_ROUNDS` sets the number of failovers, and `STREAMRAFT_OUTAGE` the seconds
/// before each promotion.
#[tokio::test]
async fn the_job_survives_failovers_of_the_database() {
    let mut ports = [(); 2].map(|()| ReservedPort::new().unwrap());
    let hosts = format!("{},{}", ports[0].address(), ports[1].address());
    let address = format!("postgres://test@{hosts}/postgres");
    let register = open(&address, "orders").unwrap();
    let mut primary = Server::require(&listen_on(&ports[0]));
    create(&register).await;
    let (mut replicas, mut killed) = (Vec::new(), Vec::new());
    let outage = Duration::from_secs(seeds::number("STREAMRAFT_OUTAGE").unwrap_or(1));
    for round in 0..seeds::number("STREAMRAFT_ROUNDS").unwrap_or(2) {
        let standby = synchronous_standby(&primary, &listen_on(&ports[1])).await;
        replicas.resize_with(3, || Running::ticking(&address));
        until_async(PATIENCE, async || {
            replicas.iter().all(|it| it.log().contains("leads"))
        })
        .await;
        // A standby joins a second after it has found the leader. Until then, the record may still list a killed one.
        sleep(Duration::from_secs(2)).await;
        let leader = settled_leader(&register, &replicas, 2).await;

        drop(primary);
        // A leader that lives would work on through a short outage. So it dies, too, and the job needs the new primary.
        let leader = replicas.remove(leader);
        leader.process.signal("KILL");
        killed.push(leader);
        // A machine that has lost power does not refuse connections.
        let is_silent = round % 2 == 0;
        let silent = TcpListener::bind(ports[0].address()).await.unwrap();
        let _silent = is_silent.then_some(silent);
        sleep(outage).await;

        let promoted_at = SystemTime::now();
        standby.promote();
        let back_at = || {
            let ticks = replicas.iter().flat_map(Running::ticks);
            ticks.map(|(at, _)| at).filter(|at| *at > promoted_at).min()
        };
        until_async(PATIENCE, async || back_at().is_some()).await;
        let took = back_at().unwrap().duration_since(promoted_at).unwrap();
        println!(
            "the job is back {took:.2?} after the promotion (silent old primary: {is_silent})"
        );
        primary = standby;
        ports.swap(0, 1);
    }
    assert_one_leader_at_a_time(replicas.iter().chain(&killed));
}
