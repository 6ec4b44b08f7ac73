//! Counts each customer's visits, and caches the count on the replica that owns that customer. Any replica accepts a request.
//! Start it in three terminals: `ORDERS_REGISTER=file:/tmp/orders cargo run --example routing`.
//!
//! A `POST` stores its visit before it answers, so not even a crash loses one. A `GET` reads the count from memory.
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
use axum::http::StatusCode;
use axum::middleware::from_fn_with_state;
use axum::routing::get;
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
    let (visits, job) = cache_visits(&replica.shares(100)?, storage.clone());

    let layer = from_fn_with_state(Routing::new(visits, "name"), to_owner);
    let customer = get(count).post(visit).route_layer(layer);
    let app = (axum::Router::new().route("/customers/{name}", customer)).layer(Extension(storage));
    let web = axum::serve(web, app).with_graceful_shutdown(replica.handle().ended());
    let web = tokio::spawn(web.into_future());
    replica.run(job, Replica::stop_signal()).await?;
    Ok(timeout(SHUTDOWN_TIMEOUT, web).await???)
}

/// Like all handlers behind the middleware, this runs only on the customer's owner, which has loaded the counts.
async fn count(
    Path(customer): Path<String>,
    Extension(guard): Extension<StateGuard<Visits>>,
) -> String {
    let counts = guard.state().lock().expect("no holder panics");
    format!("{}\n", counts.get(&customer).unwrap_or(&0))
}

async fn visit(
    Path(customer): Path<String>,
    Extension(guard): Extension<StateGuard<Visits>>,
    Extension(storage): Extension<Storage>,
) -> Result<String, (StatusCode, String)> {
    // If this write fails or the client disconnects, the visit may still be stored, so the counts are loaded again.
    let write = async { Ok(storage.add(customer.clone(), guard.token()).await?) };
    let count = guard.write_through(write).await;
    let count = count.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")))?;
    // Concurrent visits can return out of order.
    let mut counts = guard.state().lock().expect("no holder panics");
    let cached = counts.entry(customer).or_default();
    *cached = count.max(*cached);
    Ok(format!("visit {count} with token {}\n", guard.token()))
}

/// Returns the counts, and the job that loads them when a share arrives.
fn cache_visits(
    shares: &Shares,
    storage: Storage,
) -> (StatefulShares<Visits>, impl Future<Output = ()> + use<>) {
    let keys = shares.clone();
    shares.with_cache(async move |share, token| {
        let keys = keys.clone();
        let is_in_share = move |customer: &str| keys.share_of(customer) == share;
        Ok(Mutex::new(storage.load(is_in_share, token).await?))
    })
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
