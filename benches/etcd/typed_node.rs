//! One node of a replicated map of user records, for `typed.py`. The `NODE_*` variables configure it.
//!
//! `typed_node plain PORT` keeps the records in a `HashMap`. `typed_node copy PORT` keeps them in an `imbl::HashMap`, and implements
//! `StateMachine::cheap_copy`. `typed_node nested PORT` turns them into a state of another shape. The feature `jemalloc` replaces the system's allocator.
//!
//! For `operate.py`, `typed_node watch ADDRESSES COUNT` and `typed_node backup FILE` are clients of such nodes.
//!
//! | request | effect |
//! |---|---|
//! | `PUT /kv/KEY`, `GET /kv/KEY` | Writes or reads one record, as JSON. |
//! | `POST /import/USERS/COUNT` | Writes `COUNT` records in batches, with ids that wrap around at `USERS`. |
//! | `POST /burst/USERS/CALLERS/MILLIS` | Lets callers in this process write single records for that long, and returns their figures. |
//! | `POST /probe` | Starts one caller that writes every 10 ms. |
//! | `GET /stats` | Returns the number of snapshots and comparisons, and the probe's longest write since the last such request. |

mod nested;
#[path = "../../examples/kv/bench/load/user.rs"]
mod user;
mod watch;

use std::borrow::Cow;
use std::collections::HashMap;
use std::error::Error;
use std::future::pending;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use bytes::Bytes;
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use streamraft::Leadership;
use streamraft::replicated::{
    Admin, Queryable, RemoteClient, Replicated, ReplicatedHandle, StateMachine,
};
use tokio::net::TcpListener;

#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

type Failure = Box<dyn Error + Send + Sync>;
type Response = Result<String, (StatusCode, String)>;

/// The records in one command of an import. They take about 100 kB.
const BATCH: u64 = 450;

/// The library asks for a copy once per snapshot or comparison, even if it gets none.
static CAPTURES: AtomicU64 = AtomicU64::new(0);

/// In microseconds.
static LONGEST_PROBE: AtomicU64 = AtomicU64::new(0);

#[derive(Clone, Serialize, Deserialize)]
struct User {
    id: u64,
    name: String,
    email: String,
    created_at: u64,
    logins: u64,
    is_active: bool,
    roles: Vec<String>,
    address: Address,
    phone: Option<String>,
    deleted_at: Option<u64>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Address {
    street: String,
    city: String,
    zip: u32,
}

trait Map: Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static {
    const IS_CHEAP_TO_COPY: bool;

    fn put(&mut self, key: String, user: User);
    fn find(&self, key: &str) -> Option<Cow<'_, User>>;
}

impl Map for HashMap<String, User> {
    const IS_CHEAP_TO_COPY: bool = false;

    fn put(&mut self, key: String, user: User) {
        self.insert(key, user);
    }

    fn find(&self, key: &str) -> Option<Cow<'_, User>> {
        self.get(key).map(Cow::Borrowed)
    }
}

impl Map for imbl::HashMap<String, User> {
    const IS_CHEAP_TO_COPY: bool = true;

    fn put(&mut self, key: String, user: User) {
        self.insert(key, user);
    }

    fn find(&self, key: &str) -> Option<Cow<'_, User>> {
        self.get(key).map(Cow::Borrowed)
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Users<M>(M);

#[derive(Serialize, Deserialize)]
enum Command {
    Put(String, Box<User>),
    Import(Vec<(String, User)>),
}

impl<M: Map> StateMachine for Users<M> {
    type Command = Command;
    type Answer = ();
    const NO_SIDE_EFFECTS: bool = true;

    fn apply(&mut self, command: Command, _: u32) {
        match command {
            Command::Put(key, user) => self.0.put(key, *user),
            Command::Import(users) => users.into_iter().for_each(|it| self.0.put(it.0, it.1)),
        }
    }

    fn cheap_copy(&self) -> Option<Self> {
        CAPTURES.fetch_add(1, Relaxed);
        M::IS_CHEAP_TO_COPY.then(|| self.clone())
    }
}

impl<M: Map> Queryable for Users<M> {
    type Query = String;
    /// The user's logins.
    type Reply = u64;

    fn query(&self, key: String) -> u64 {
        self.0.find(&key).map_or(0, |user| user.logins)
    }
}

type Handle<M> = ReplicatedHandle<Users<M>>;

/// The key and the record that the load generator would send.
fn record(id: u64, logins: u64) -> Result<(String, User), Failure> {
    let user = serde_json::from_str(&user::json(id, logins % 1_000))?;
    Ok((format!("bench-{id}"), user))
}

/// Writes one record, and returns how long that took.
async fn put<M: Map>(users: &Handle<M>, id: u64, logins: u64) -> Result<Duration, Failure> {
    let ((key, user), began) = (record(id, logins)?, Instant::now());
    users.write(Command::Put(key, user.into())).await?;
    Ok(began.elapsed())
}

async fn import<M: Map>(users: Handle<M>, (ids, count): (u64, u64)) -> Result<String, Failure> {
    for first in (0..count).step_by(BATCH as usize) {
        let batch = (first..count.min(first + BATCH)).map(|number| record(number % ids, count));
        let batch = Command::Import(batch.collect::<Result<_, _>>()?);
        users.write(batch).await?;
    }
    Ok(String::new())
}

async fn burst<M: Map>(
    users: Handle<M>,
    (ids, callers, millis): (u64, u64, u64),
) -> Result<String, Failure> {
    let began = Instant::now();
    let caller = |mut number: u64| {
        let users = users.clone();
        tokio::spawn(async move {
            let mut times = Vec::new();
            while began.elapsed() < Duration::from_millis(millis) {
                times.push(put(&users, number * 7_919 % ids, number).await?);
                number += callers;
            }
            Ok::<_, Failure>(times)
        })
    };
    let times = try_join_all((0..callers).map(caller)).await?;
    let seconds = began.elapsed().as_secs_f64();
    let mut times = times.into_iter().collect::<Result<Vec<_>, _>>()?.concat();
    times.sort_unstable();
    let ms = |time: Option<&Duration>| time.map(|it| it.as_secs_f64() * 1e3);
    let figures = json!({
        "per_second": times.len() as f64 / seconds,
        "p99_ms": ms(times.get(times.len() * 99 / 100)),
        "max_ms": ms(times.last()),
    });
    Ok(figures.to_string())
}

async fn probe<M: Map>(users: Handle<M>) {
    loop {
        let began = Instant::now();
        if let Err(error) = put(&users, 0, 0).await {
            eprintln!("the probe has failed: {error}");
        }
        LONGEST_PROBE.fetch_max(began.elapsed().as_micros() as u64, Relaxed);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn failed(error: impl Into<Failure>) -> (StatusCode, String) {
    (StatusCode::GATEWAY_TIMEOUT, error.into().to_string())
}

async fn read<M: Map>(State(users): State<Handle<M>>, Path(key): Path<String>) -> Response {
    let json = users.read(|users| users.0.find(&key).as_ref().map(serde_json::to_string));
    let json = json.await.map_err(failed)?;
    json.ok_or((StatusCode::NOT_FOUND, key))?.map_err(failed)
}

async fn write<M: Map>(
    State(users): State<Handle<M>>,
    Path(key): Path<String>,
    json: Bytes,
) -> Response {
    let user = serde_json::from_slice(&json);
    let user = user.map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?;
    users.write(Command::Put(key, user)).await.map_err(failed)?;
    Ok(String::new())
}

async fn stats() -> String {
    let longest_ms = LONGEST_PROBE.swap(0, Relaxed) as f64 / 1e3;
    json!({ "captures": CAPTURES.load(Relaxed), "longest_ms": longest_ms }).to_string()
}

async fn serve<M: Map>(listener: TcpListener) -> Result<(), Failure> {
    let node = Replicated::<Users<M>>::from_env("NODE")?.serve_queries();
    let import = async |State(users), Path(size)| import::<M>(users, size).await.map_err(failed);
    let burst = async |State(users), Path(size)| burst::<M>(users, size).await.map_err(failed);
    let probe = async |State(users)| drop(tokio::spawn(probe::<M>(users)));
    let routes = Router::new()
        .route("/kv/{key}", get(read::<M>).put(write::<M>))
        .route("/import/{users}/{count}", post(import))
        .route("/burst/{users}/{callers}/{millis}", post(burst))
        .route("/probe", post(probe))
        .route("/stats", get(stats))
        // A pause must show in the figures instead of ending the run.
        .with_state(node.handle().with_timeout(Duration::from_secs(120)));
    tokio::spawn(axum::serve(listener, routes).into_future());
    tokio::spawn(print_states(node.leadership()));
    Ok(tokio::spawn(node.run(pending::<()>(), streamraft::Replica::stop_signal())).await??)
}

/// The writer uses the first address, and the watchers take turns among all.
async fn watch(addresses: &str, count: usize) -> Result<String, Failure> {
    let secret = std::env::var("NODE_CLIENT_SECRET")?;
    let client = |at| RemoteClient::<Users<HashMap<_, _>>>::new("node", [at], &secret);
    let clients = addresses.split(',').map(client);
    let clients = clients.collect::<Result<Vec<_>, _>>()?;
    let ((key, user), mut watchers) = (record(0, 0)?, Vec::new());
    for client in clients.iter().cycle().take(count) {
        let mut watcher = client.changes(key.clone()).err_into::<Failure>();
        watcher.next().await.transpose()?;
        watchers.push(watcher);
    }
    let write = async |logins| {
        let user = User {
            logins,
            ..user.clone()
        };
        Ok(clients[0]
            .write(Command::Put(key.clone(), user.into()))
            .await?)
    };
    watch::measure(watchers, write).await
}

/// Prints each state in the form of the `kv` example.
async fn print_states(mut leadership: Leadership) {
    while let Some(state) = leadership.changed().await {
        let leader = state.leader().map_or("-", |leader| leader.as_str());
        println!(
            "node {} term={} leader={leader}",
            state.node_type(),
            state.term()
        );
    }
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    const USAGE: &str = "usage: typed_node plain PORT | copy PORT | nested PORT | watch ADDRESSES COUNT | backup FILE";
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let listen = |port| TcpListener::bind(format!("127.0.0.1:{port}"));
    match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["plain", port] => serve::<HashMap<String, User>>(listen(port).await?).await?,
        ["copy", port] => serve::<imbl::HashMap<String, User>>(listen(port).await?).await?,
        ["nested", port] => serve::<nested::Nested>(listen(port).await?).await?,
        ["watch", addresses, count] => println!("{}", watch(addresses, count.parse()?).await?),
        ["backup", file] => println!("{:?}", Admin::from_env("NODE")?.backup(file).await?),
        _ => return Err(USAGE.into()),
    }
    Ok(())
}
