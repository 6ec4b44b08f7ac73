//! The rows of the benchmark.

use std::future::pending;
use std::hint::black_box;
use std::process::Command;
use std::time::{Duration, Instant};

use example_support::folder::Folder;
use streamraft::{Replica, ReplicaConfig, Route};

use crate::service::{Connection, Request, SLOW, Served, Service};

const CALLS: u32 = 1_000;

pub(crate) fn all() {
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    println!("load average: {}", load.trim());
    println!(
        "`route` with the answer \"here\", and dropping the guard: {:?}",
        here()
    );
    let mut service = Service::new(|| Command::new(std::env::current_exe().unwrap()));
    hop(&service);
    println!(
        "\nThe delay is the response time without the request's own work. Running requests take up to {SLOW:?}.\n"
    );
    println!(
        "| step | requests | failed at the dead replica | other failures | median delay | longest delay |"
    );
    println!("|---|---|---|---|---|---|");
    let at_rest = |service: &mut Service| drop(service.await_keys(3));
    row("at rest", &service.under_load(at_rest), 0);
    row("rolling update", &service.under_load(Service::roll), 0);
    let scale_up = |service: &mut Service| {
        service.start(2);
        service.await_keys(5);
    };
    row("from 3 to 5", &service.under_load(scale_up), 0);
    row("from 5 to 3", &service.under_load(|it| it.stop(2)), 0);
    for (name, leader) in [("a follower", false), ("the leader", true)] {
        let (requests, lost) = service.kill(leader);
        row(&format!("`kill -9` of {name}"), &requests, lost.len());
    }
    let moves = service.assert_exclusive();
    println!("\nKeys moved {moves} times, and none was served by two replicas at once.");
}

fn row(step: &str, requests: &[Request], lost: usize) {
    let failed = requests.iter().filter(|it| it.result.is_err());
    let failed = failed.inspect(|it| eprintln!("{it:?}")).count();
    let [median, longest] = quantiles(requests.iter().map(delay).collect(), [50, 100]);
    let count = requests.len() + lost;
    println!("| {step} | {count} | {lost} | {failed} | {median:.1?} | {longest:.1?} |");
}

/// The response time without the request's own work. Zero if it has failed.
fn delay(request: &Request) -> Duration {
    let work = request.result.as_ref().map(|it| it.ended - it.began);
    let work = work.map_or(Duration::MAX, Duration::from_micros);
    (request.answered - request.sent).saturating_sub(work)
}

fn quantiles<const N: usize>(mut times: Vec<Duration>, percents: [usize; N]) -> [Duration; N] {
    times.sort_unstable();
    percents.map(|percent| times[(times.len() - 1) * percent / 100])
}

/// The median of short batches, so that other load on the host hardly counts.
#[tokio::main(flavor = "current_thread")]
async fn here() -> Duration {
    let folder = Folder::new();
    let register = format!("file:{}", folder.join("orders").display());
    let mut replica = Replica::new(ReplicaConfig::with_register("orders", register)).unwrap();
    let shares = replica.shares(1_000).unwrap();
    tokio::spawn(replica.run(pending::<()>(), pending::<()>()));
    let keys: Vec<String> = (0..CALLS).map(|it| format!("customer-{it}")).collect();
    let mut batches = Vec::new();
    for _ in 0..500 {
        let began = Instant::now();
        for key in &keys {
            let route = shares.route(black_box(key), Duration::from_secs(60)).await;
            assert!(matches!(black_box(route), Ok(Route::Here(_))));
        }
        batches.push(began.elapsed() / CALLS);
        tokio::task::yield_now().await;
    }
    quantiles(batches, [50])[0]
}

/// Sends the same request to each replica in turn, over open connections.
fn hop(service: &Service) {
    let endpoints = service.balancer.endpoints.lock().unwrap().clone();
    let mut connections: Vec<_> = endpoints
        .into_iter()
        .map(|(id, address)| (id, Connection::open(address).unwrap()))
        .collect();
    let (mut direct, mut proxied) = (Vec::new(), Vec::new());
    for _ in 0..CALLS {
        for (id, connection) in &mut connections {
            let began = Instant::now();
            let (_, body) = connection.post(0, Duration::ZERO).unwrap();
            let time = began.elapsed();
            match Served::parse(&body).replica == *id {
                true => direct.push(time),
                false => proxied.push(time),
            }
        }
    }
    for (name, times) in [
        ("to the owner", direct),
        ("through another replica", proxied),
    ] {
        let [median, slow] = quantiles(times, [50, 99]);
        println!("a request {name}: {median:.0?} (median), {slow:.0?} (99th percentile)");
    }
}
