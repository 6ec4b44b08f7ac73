//! A web service with a job that runs on one replica at a time. Copy it, and put your job into `work`.
//!
//! Start it in three terminals:
//!
//! ```text
//! ORDERS_REGISTER=file:/tmp/orders HTTP=127.0.0.1:0 cargo run --example service
//! ```
//!
//! Press Ctrl-C in the leader's terminal. The leader finishes its round, and another replica takes over immediately.
//!
//! For a package of your own, run `cargo new orders`, replace `src/main.rs` with this file, and add these lines at the end of `Cargo.toml`:
//!
//! ```toml
//! axum = { version = "0.8", default-features = false, features = ["http1", "tokio"] }
//! metrics-exporter-prometheus = { version = "0.19", default-features = false }
//! streamraft = { version = "0.4", features = ["kubernetes", "metrics"] }
//! tokio = { version = "1.54", features = ["macros", "net", "rt-multi-thread", "time"] }
//! tracing-subscriber = "0.3"
//! ```
//!
//! Next to this file are a `deployment.yaml` for Kubernetes and a `Containerfile`. For a static peer list instead of a
//! register, use `statefulset.yaml` or `orders.service`. `alerts.yml` has alerting rules for Prometheus.

use std::env;
use std::error::Error;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, put};
use metrics_exporter_prometheus::PrometheusBuilder;
use streamraft::{Replica, ReplicaConfig, ReplicaHandle, Token};
use tokio::net::TcpListener;
use tokio::time::sleep;

/// The upper bounds of the buckets of all histograms, in seconds.
const BUCKETS: [f64; 9] = [0.001, 0.005, 0.02, 0.1, 0.5, 2.0, 5.0, 20.0, 60.0];

/// One round of the job. Send the token along with every write, and let the receiver refuse older tokens.
async fn work(token: Token, round: u64) {
    let token = token.to_text();
    println!("token {token} round {round} begins");
    sleep(Duration::from_secs(2)).await;
    println!("token {token} round {round} ends");
}

/// For a liveness probe.
async fn healthz(State(replica): State<ReplicaHandle>) -> StatusCode {
    if replica.is_alive() {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    }
}

/// Sends clients to the replica that does the job.
async fn leader(State(replica): State<ReplicaHandle>) -> Response {
    if replica.leadership().is_leader() {
        return "this replica does the job\n".into_response();
    }
    match replica.leader_address() {
        Some(address) => Redirect::temporary(&format!("{address}/leader")).into_response(),
        None => (StatusCode::SERVICE_UNAVAILABLE, "nobody does the job\n").into_response(),
    }
}

/// Takes `true` or `false`: whether this replica can do the job. Call `set_fit` from a health check of your own in the same way.
/// Check only what can fail on one replica alone, and not a database that all replicas use.
async fn fit(State(replica): State<ReplicaHandle>, is_fit: String) -> StatusCode {
    let Ok(is_fit) = is_fit.trim().parse() else {
        return StatusCode::BAD_REQUEST;
    };
    replica.set_fit(is_fit);
    StatusCode::OK
}

/// Opens the port of the web server. Also returns the URL at which clients reach this replica.
async fn listen() -> std::io::Result<(TcpListener, String)> {
    let ipv6 = env::var("POD_IP").ok().filter(|ip| ip.contains(':'));
    let any = if ipv6.is_some() { "[::]" } else { "0.0.0.0" };
    let web = TcpListener::bind(env::var("HTTP").unwrap_or(format!("{any}:8080"))).await?;
    let mut url = env::var("ORDERS_SERVICE").unwrap_or(format!("http://{}", web.local_addr()?));
    // Kubernetes puts an IPv6 address into `http://$(POD_IP):8080` without the brackets that a URL needs.
    if let Some(ip) = ipv6 {
        url = url.replace(&format!("//{ip}:"), &format!("//[{ip}]:"));
    }
    Ok((web, url))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .init();
    let (web, address) = listen().await?;
    let replica = Replica::new(ReplicaConfig::from_env("ORDERS")?.service(address))?;

    // Without buckets, the exporter makes summaries of the histograms.
    let metrics = PrometheusBuilder::new().set_buckets(&BUCKETS)?;
    let metrics = metrics.install_recorder()?;
    let upkeep = metrics.clone();
    tokio::spawn(async move {
        loop {
            sleep(Duration::from_secs(5)).await;
            upkeep.run_upkeep(); // otherwise the values need ever more memory until somebody asks for them
        }
    });
    let routes = Router::new()
        .route("/healthz", get(healthz))
        .route("/readyz", get(|| async { "ready\n" })) // never depends on who leads, or a rollout waits forever
        .route("/leader", get(leader))
        .route("/fit", put(fit))
        .route("/metrics", get(move || async move { metrics.render() }))
        .with_state(replica.handle());
    let web = axum::serve(web, routes).with_graceful_shutdown(replica.handle().ended());

    let job = replica.leadership().each(async |mut term| {
        term.set_round_timeout(Duration::from_secs(60));
        let mut round = 0;
        while term.tick(Duration::from_secs(1)).await {
            round += 1;
            work(term.token(), round).await;
        }
    });
    // After SIGTERM, the job finishes its round, another replica takes over, and then the web server answers its last requests.
    let (ran, served) = tokio::join!(replica.run(job, Replica::stop_signal()), web);
    ran?;
    Ok(served?)
}
