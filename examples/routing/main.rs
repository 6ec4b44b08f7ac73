//! Counts each customer's visits in the memory of the replica that owns that customer. Any replica accepts a request.
//! Start it in three terminals: `ORDERS_REGISTER=file:/tmp/orders cargo run --example routing`.
//!
//! The counts are saved every 10 s and at handovers. They survive Ctrl-C and rolling updates, but a crash loses the visits since the last save.
//!
//! | environment variable | meaning | default |
//! |---|---|---|
//! | `HTTP` | The address to listen on. | `127.0.0.1:0` |
//! | `ORDERS_SERVICE` | The URL at which the other replicas reach this one. | `http://` and that address |
//! | `VISITS_DIR` | The directory for the counts, which all replicas must share. | the register's path and `.visits` |
//!
//! To use this in your service, copy `middleware/` as it is, and replace `storage.rs` with your database.

mod middleware;
mod storage;

use std::collections::HashMap;
use std::env;
use std::error::Error;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use axum::extract::{Extension, Path};
use axum::middleware::from_fn_with_state;
use axum::routing::post;
use streamraft::{Replica, ReplicaConfig, Shares, StateGuard, StatefulShares};
use tokio::net::TcpListener;
use tokio::time::timeout;

use middleware::{Routing, to_owner};
use storage::Storage;

/// The number of visits of each customer in one share.
type Visits = Mutex<HashMap<String, u64>>;

/// How long a stalled client can delay the exit, after the shares have moved.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().init();
    let web = TcpListener::bind(env::var("HTTP").unwrap_or("127.0.0.1:0".into())).await?;
    let url = env::var("ORDERS_SERVICE").unwrap_or(format!("http://{}", web.local_addr()?));
    println!("try: curl -X POST {url}/customers/alice");

    let mut replica = Replica::new(ReplicaConfig::from_env("ORDERS")?.service(url))?;
    let storage = Storage::open(visits_directory())
        .await
        .map_err(|error| format!("{error}: set VISITS_DIR to a writable directory"))?;
    let (visits, job) = keep_visits(&replica.shares(100)?, storage);

    let layer = from_fn_with_state(Routing::new(visits, "name"), to_owner);
    let app = axum::Router::new().route("/customers/{name}", post(visit).route_layer(layer));
    let web = axum::serve(web, app).with_graceful_shutdown(replica.handle().ended());
    let web = tokio::spawn(web.into_future());
    replica.run(job, Replica::stop_signal()).await?;
    Ok(timeout(SHUTDOWN_TIMEOUT, web).await???)
}

/// Runs only on the customer's owner, which has loaded the counts.
async fn visit(
    Path(customer): Path<String>,
    Extension(guard): Extension<StateGuard<Visits>>,
) -> String {
    let mut counts = guard.state().lock().expect("no holder panics");
    let count = counts.entry(customer).or_default();
    *count += 1;
    format!("visit {count} with token {}\n", guard.token())
}

/// Returns the counts, and the job that loads them when a share arrives and saves them periodically and before it moves.
fn keep_visits(
    shares: &Shares,
    storage: Storage,
) -> (StatefulShares<Visits>, impl Future<Output = ()> + use<>) {
    let (keys, reader, writer) = (shares.clone(), storage.clone(), storage);
    shares.with_state(
        async move |share, token| {
            let keys = keys.clone();
            let is_in_share = move |customer: &str| keys.share_of(customer) == share;
            Ok(Mutex::new(reader.load(is_in_share, token).await?))
        },
        async move |_share, token, visits: &Visits| {
            let counts = visits.lock().expect("no holder panics").clone();
            Ok(writer.save(counts, token).await?)
        },
    )
}

/// The default is next to a `file:` register, because all replicas of this cluster can reach that place, and no other cluster uses it.
fn visits_directory() -> PathBuf {
    if let Some(directory) = env::var_os("VISITS_DIR").filter(|it| !it.is_empty()) {
        return directory.into();
    }
    let register = env::var("ORDERS_REGISTER").unwrap_or_default();
    if let Some(path) = register.trim().strip_prefix("file:") {
        return format!("{path}.visits").into();
    }
    let directory = env::temp_dir().join("orders.visits");
    tracing::warn!(
        "saving the counts in {directory:?}, which other hosts cannot read: set VISITS_DIR to a directory that all replicas share"
    );
    directory
}
