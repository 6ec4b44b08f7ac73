//! A replica on virtual time, with a register of the program's own that is slow, hangs, fails or breaks its rules.

mod schedules;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::future::pending;
use std::time::Duration;

use futures::TryStreamExt;
use streamraft::register_election::ReplicaId;
use streamraft::{Replica, ReplicaConfig};
use support::PATIENCE;
use support::folder::Folder;
use support::store::{Fault, Store};
use support::traces::listen;
use tokio::time::{Instant, sleep, timeout};
use tracing::Level;

fn config() -> ReplicaConfig {
    ReplicaConfig::new::<&str>("orders", [], "")
}

/// Polls the replica until it has a lease or none, as `leads` says. Returns how long that took, if it was less than these seconds.
async fn until(replica: &mut Replica, leads: bool, seconds: u64) -> Option<Duration> {
    let began = Instant::now();
    let changed = async {
        while replica.state().lease().is_some() != leads {
            replica.try_next().await.unwrap();
        }
        began.elapsed()
    };
    timeout(Duration::from_secs(seconds), changed).await.ok()
}

#[tokio::test(start_paused = true)]
async fn a_register_that_ignores_a_condition_is_named_and_gives_no_lease() {
    for (fault, rule) in [
        (Fault::CreatesAgain, "If-None-Match"),
        (Fault::IgnoresVersions, "If-Match"),
    ] {
        for is_empty in [false, true] {
            let (log, _listening) = listen(Level::ERROR);
            let store = Store::new(fault);
            store.with(|it| it.value.take_if(|_| is_empty));
            // So the write that takes over ends before the probe does.
            store.with(|it| it.latency = Duration::from_millis(10));
            let mut replica = store.replica();
            assert_eq!(until(&mut replica, true, 40).await, None, "{rule}");
            let value = store.with(|it| it.value.clone());
            assert_eq!(until(&mut replica, true, 100).await, None, "{rule}");
            assert_eq!(
                store.with(|it| it.value.clone()),
                value,
                "it writes no more"
            );
            assert_eq!(log.count(rule), 1, "{:#?}", log.lines());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_good_register_proves_itself_with_two_requests() {
    let store = Store::new(Fault::None);
    let mut replica = store.replica();
    until(&mut replica, true, 1).await.unwrap();
    assert_eq!(store.with(|it| (it.requests, it.refusals)), (4, 2));
    assert_eq!(until(&mut replica, false, 65).await, None);
    assert_eq!(store.with(|it| (it.requests, it.refusals)), (10, 2));
}

#[tokio::test(start_paused = true)]
async fn a_deletion_a_lost_request_or_a_missing_right_during_the_probe_is_no_broken_rule() {
    for (fault, seconds) in [
        (Fault::LosesValue, 32),
        (Fault::LosesProbe, 4),
        (Fault::ForbidsCreating, 1),
    ] {
        let mut replica = Store::new(fault).replica();
        until(&mut replica, true, seconds).await.unwrap();
        assert_eq!(until(&mut replica, false, 60).await, None);
    }
}

/// Otherwise a takeover would take one more request.
#[tokio::test]
async fn a_follower_has_its_proof_before_it_is_needed() {
    let store = Store::new(Fault::None);
    let mut leader = store.replica();
    until(&mut leader, true, PATIENCE.as_secs()).await.unwrap();
    store.with(|it| it.refusals = 0);
    let both = futures::stream::select(leader, store.replica());
    let proven = async {
        while store.with(|it| it.refusals < 2) {
            sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        _ = both.try_for_each(async |_| Ok(())) => unreachable!("nobody stops them"),
        proven = timeout(PATIENCE, proven) => proven.unwrap(),
    }
    assert!(store.record().unwrap().leader.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_register_that_takes_eight_seconds_keeps_a_leader_without_more_requests() {
    let store = Store::new(Fault::None);
    store.with(|it| it.latency = Duration::from_secs(8));
    let mut replica = store.replica();
    until(&mut replica, true, 120).await.unwrap();
    store.with(|it| it.requests = 0);
    assert_eq!(until(&mut replica, false, 200).await, None);
    assert!(store.with(|it| it.requests) <= 21);
}

#[tokio::test(start_paused = true)]
async fn a_slow_register_may_need_two_requests_for_a_write() {
    let store = Store::new(Fault::ReadsFirst);
    store.with(|it| it.latency = Duration::from_secs(5));
    until(&mut store.replica(), true, 120).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_outage_is_named_in_few_lines_and_the_job_resumes_within_a_second() {
    for (fault, reason) in [
        (Fault::Hangs, "s: the register: the server does not answer"),
        (Fault::Fails, "s: the register: request "),
    ] {
        for seconds in [60, 62, 64, 66] {
            let (log, _listening) = listen(Level::WARN);
            let store = Store::new(Fault::None);
            let mut replica = store.replica();
            until(&mut replica, true, 1).await.unwrap();
            store.with(|it| it.fault = fault);
            until(&mut replica, false, 30).await.unwrap();
            assert_eq!(until(&mut replica, true, seconds).await, None);
            store.with(|it| it.fault = Fault::None);
            let took = until(&mut replica, true, 30).await.unwrap();
            assert!(took < Duration::from_millis(1_100), "{took:?}");
            let lines = log.lines();
            assert!(log.count(reason) > 0 && lines.len() < 15, "{lines:#?}");
            assert_eq!(log.count("is not responding"), 0, "{lines:#?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_register_that_calls_every_write_a_conflict_is_named_and_not_flooded() {
    let (log, _listening) = listen(Level::WARN);
    let store = Store::new(Fault::RefusesWrites);
    store.with(|it| it.latency = Duration::from_millis(10));
    let mut replica = store.replica();
    assert_eq!(until(&mut replica, true, 20).await, None);
    assert!(store.with(|it| it.requests) < 30);
    assert!(log.count("look for a lock") > 0, "{:#?}", log.lines());
    store.with(|it| it.fault = Fault::None);
    until(&mut replica, true, 6).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_replica_publishes_an_address_that_other_machines_reach() {
    let published = async |config: ReplicaConfig| {
        let store = Store::new(Fault::None);
        let mut replica = Replica::with_register(&config, store.clone()).unwrap();
        until(&mut replica, true, 1).await.unwrap();
        let leader = store.record().unwrap().leader.unwrap();
        leader.address.parse::<std::net::SocketAddr>().unwrap().ip()
    };
    assert!(
        published(config().listen("127.0.0.1:0"))
            .await
            .is_loopback()
    );
    // The first line names the columns.
    let routes = fs::read_to_string("/proc/net/route").unwrap_or_default();
    let has_network = routes.lines().skip(1).any(|it| !it.starts_with("lo"));
    assert!(!has_network || !published(config()).await.is_loopback());
}
