//! Measures how long there is no leader, and the load on the register. See `run`.

mod lease;
mod measure;

use std::time::{Duration, UNIX_EPOCH};
use std::{env, io, thread};

use metrics_exporter_prometheus::PrometheusBuilder;
use streamraft::{Replica, ReplicaConfig};

/// Runs one replica. Prints `leads` when its job begins, and `ends` when the job must finish because another replica
/// takes over. Answers each line of input with `calm`, as soon as the next leader would wait for only half a second.
async fn replica(service: &str, address: &str) {
    let metrics = PrometheusBuilder::new()
        .install_recorder()
        .expect("the first recorder");
    thread::spawn(move || {
        for _ in io::stdin().lines() {
            let is_calm = |line: &str| {
                line.starts_with("streamraft_promise_seconds") && line.ends_with(" 0.5")
            };
            while !metrics.render().lines().any(is_calm) {
                thread::sleep(Duration::from_millis(200));
            }
            println!("calm");
        }
    });
    let config = ReplicaConfig::with_register(service, address);
    let replica = Replica::new(config).expect("a replica");
    let job = replica.leadership().each(async |mut term| {
        println!("leads");
        term.ending().await;
        println!("ends");
    });
    let ended = replica.run(job, Replica::stop_signal()).await;
    ended.expect("a clean end");
}

/// The README's program for `calm.py`. Prints the time and the token of each round.
async fn job() {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let replica = Replica::from_env("ORDERS").expect("a replica");
    let job = replica.leadership().each(async |mut term| {
        while term.tick(Duration::from_millis(20)).await {
            println!(
                "round {} {}",
                UNIX_EPOCH.elapsed().expect("a date").as_millis(),
                term.token()
            );
        }
    });
    replica
        .run(job, Replica::stop_signal())
        .await
        .expect("a clean end");
}

/// Runs the job on six shares. Each printed line also names its share.
async fn shares() {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let mut replica = Replica::from_env("ORDERS").expect("a replica");
    let job = replica
        .shares(6)
        .expect("a register")
        .each(async |share, mut term| {
            while term.tick(Duration::from_millis(100)).await {
                println!(
                    "share{share} {} {}",
                    UNIX_EPOCH.elapsed().expect("a date").as_millis(),
                    term.token()
                );
            }
        });
    replica
        .run(job, Replica::stop_signal())
        .await
        .expect("a clean end");
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let arguments: Vec<String> = env::args().skip(1).collect();
    match arguments.as_slice() {
        [kind] if kind == "job" => job().await,
        [kind] if kind == "shares" => shares().await,
        [kind, service, address] if kind == "replica" => replica(service, address).await,
        [kind, service, address] if kind == "lease" => lease::run(service, address).await,
        [address, count @ ..] if !count.is_empty() => measure::all(address, count),
        _ => eprintln!("run benches/register/run"),
    }
}
