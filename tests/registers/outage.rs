//! A long outage of a real API server, for replicas with a long lifetime and for client-go.

use std::fs;
use std::time::{Duration, Instant, SystemTime};

use support::program::own_test;
use support::{PATIENCE, until_async};
use tokio::time::sleep;

use crate::leaders::{Running, WORKS, assert_one_leader_at_a_time, prepare};
use crate::servers::{Kind, Server};

#[tokio::test]
#[ignore = "takes four minutes; tests/evidence runs it"]
async fn the_job_outlasts_three_minutes_without_the_api_server() {
    let mut server = Server::start(Kind::Kubernetes);
    let (address, go_log) = (server.address("orders"), server.folder.join("client-go"));
    let go_says = |text| fs::read_to_string(&go_log).unwrap().contains(text);
    let _go = server.client_go("other", &go_log);
    prepare(&address).await;
    let lifetime = [("ORDERS_LIFETIME", "5m".to_owned())];
    let start = || {
        Running::program(
            own_test("registers::leaders", "ticking_replica"),
            &address,
            &lifetime,
        )
    };
    let leader = start();
    leader.says(WORKS).await;
    let standbys = [start(), start()];
    until_async(PATIENCE, async || go_says("uccessfully acquired lease")).await;
    sleep(Duration::from_secs(5)).await;

    let (began, since) = (Instant::now(), SystemTime::now());
    server.crash();
    until_async(PATIENCE, async || go_says("leaderelection lost")).await;
    let go_lasted = began.elapsed();
    sleep(Duration::from_secs(180).saturating_sub(go_lasted)).await;
    server.restart();
    sleep(Duration::from_secs(5)).await;
    let mut ticks = leader.ticks();
    ticks.retain(|(at, _)| *at >= since);
    let gaps = ticks
        .windows(2)
        .map(|two| two[1].0.duration_since(two[0].0).unwrap_or_default());
    let (pause, outage) = (gaps.max().unwrap(), began.elapsed());
    assert!(
        ticks.last().unwrap().0 > since + Duration::from_secs(180),
        "{}",
        leader.log()
    );
    standbys.iter().for_each(Running::has_not_worked);

    // Frozen, because the kernel's proof of exit would shorten the failover on one machine.
    let frozen_at = SystemTime::now();
    leader.process.signal("STOP");
    let first_tick = || {
        standbys
            .iter()
            .filter_map(|it| Some(it.ticks().first()?.0))
            .min()
    };
    until_async(PATIENCE, async || first_tick().is_some()).await;
    let failover = first_tick().unwrap().duration_since(frozen_at).unwrap();
    assert_one_leader_at_a_time(standbys.iter().chain([&leader]));
    println!(
        "evidence | outage of the API server | longest pause of the job in {outage:.0?}: {pause:.2?}; a frozen leader was then replaced in {failover:.2?}; client-go stopped after {go_lasted:.1?}"
    );
}
