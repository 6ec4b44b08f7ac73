//! Replicas as real processes behind a load balancer, with clients that send to random replicas. The benchmark `routing` uses them, too.
//!
//! The replicas run the middleware of the example `routing`, in front of a handler that reports when it ran.

#[path = "../../../examples/routing/middleware/mod.rs"]
pub(crate) mod example;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{JoinHandle, sleep, spawn};
use std::time::{Duration, Instant, UNIX_EPOCH};

use axum::http::StatusCode;
use axum::{Extension, middleware, routing::post};
use example_support::{folder::Folder, process::Process};
use streamraft::{Replica, ReplicaConfig, StateGuard};

/// Set in the processes that run as replicas, to their number.
pub(crate) const REPLICA: &str = "STREAMRAFT_TEST_ROUTING_REPLICA";

/// One request in 50 takes this long, so that most handovers have to wait for one.
pub(crate) const SLOW: Duration = Duration::from_millis(200);

const KEYS: u64 = 60;
const CLIENTS: usize = 8;
const PATIENCE: Duration = Duration::from_secs(120);

/// The program of one replica.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn replica() {
    let web = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = web.local_addr().unwrap();
    let config = ReplicaConfig::from_env("ORDERS").unwrap();
    let mut replica = Replica::new(config.service(format!("http://{address}"))).unwrap();
    let shares = replica.shares(20).unwrap();
    let (state, job) = shares.with_cache(async |_, _| Ok(()));
    let state = example::Routing::new(state, "name");
    let handler = post(work).layer(middleware::from_fn_with_state(state, example::to_owner));
    let app = axum::Router::new().route("/customers/{name}", handler);
    let web = axum::serve(web, app).with_graceful_shutdown(replica.handle().ended());
    let run = replica.run(job, Replica::stop_signal());
    println!("\nlistening {address}");
    let (ran, served) = tokio::join!(run, web);
    ran.unwrap();
    served.unwrap();
}

/// Works for as many milliseconds as the body says.
async fn work(
    Extension(guard): Extension<StateGuard<()>>,
    body: String,
) -> Result<String, StatusCode> {
    let time = || UNIX_EPOCH.elapsed().unwrap().as_micros();
    let began = time();
    if body != "0" {
        tokio::time::sleep(Duration::from_millis(body.parse().unwrap())).await;
    }
    let (replica, ended) = (std::env::var(REPLICA).unwrap(), time());
    // The lease held before `began`. If it still holds, it has covered the whole interval.
    match guard.is_lost() {
        false => Ok(format!("{replica} {} {began} {ended}", guard.token())),
        true => Err(StatusCode::CONFLICT),
    }
}

/// An HTTP connection to one replica.
pub(crate) struct Connection(BufReader<TcpStream>);

impl Connection {
    pub(crate) fn open(address: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Returns the status and the body of the response.
    pub(crate) fn post(&mut self, key: u64, work: Duration) -> io::Result<(u16, String)> {
        let body = work.as_millis().to_string();
        let head = format!("POST /customers/{key} HTTP/1.1\r\nhost: orders\r\ncontent-length");
        let request = format!("{head}: {}\r\n\r\n{body}", body.len());
        self.0.get_mut().write_all(request.as_bytes())?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if self.0.read_line(&mut head)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let after = |word| head.split_once(word)?.1.split_whitespace().next();
        let mut body = vec![0; after("content-length:").unwrap().parse().unwrap()];
        self.0.read_exact(&mut body)?;
        let status = after("HTTP/1.1").unwrap().parse().unwrap();
        Ok((status, String::from_utf8(body).unwrap()))
    }
}

/// The report of the replica that has served a request. Times are microseconds of wall-clock time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Served {
    pub(crate) replica: u64,
    token: u64,
    pub(crate) began: u64,
    pub(crate) ended: u64,
}

impl Served {
    pub(crate) fn parse(body: &str) -> Self {
        let mut numbers = body.split(' ').map(|it| it.parse().unwrap());
        let [replica, token, began, ended] = std::array::from_fn(|_| numbers.next().unwrap());
        Self {
            replica,
            token,
            began,
            ended,
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Request {
    key: u64,
    /// The replica that the load balancer chose.
    entry: u64,
    pub(crate) sent: Instant,
    pub(crate) answered: Instant,
    /// The error has the status, or 0 if the connection broke.
    pub(crate) result: Result<Served, (u16, String)>,
}

#[derive(Default)]
pub(crate) struct Balancer {
    pub(crate) endpoints: Mutex<Vec<(u64, SocketAddr)>>,
    requests: Mutex<Vec<Request>>,
    is_closed: AtomicBool,
}

impl Balancer {
    fn client(&self) {
        let random = |below: u64| RandomState::new().hash_one(()) % below;
        while !self.is_closed.load(Ordering::Relaxed) {
            sleep(Duration::from_millis(5));
            let endpoints = self.endpoints.lock().unwrap().clone();
            let (entry, address) = endpoints[random(endpoints.len() as u64) as usize];
            let (key, sent) = (random(KEYS), Instant::now());
            // Like any load balancer, this one chooses again if a replica refuses the connection.
            let Ok(mut connection) = Connection::open(address) else {
                continue;
            };
            let result = match connection.post(key, SLOW * u32::from(random(50) == 0)) {
                Ok((200, body)) => Ok(Served::parse(&body)),
                Ok(failure) => Err(failure),
                Err(error) => Err((0, error.to_string())),
            };
            let answered = Instant::now();
            self.requests.lock().unwrap().push(Request {
                key,
                entry,
                sent,
                answered,
                result,
            });
        }
    }
}

pub(crate) struct Service {
    command: fn() -> Command,
    /// By age.
    running: BTreeMap<u64, Process>,
    started: u64,
    pub(crate) balancer: Arc<Balancer>,
    clients: Vec<JoinHandle<()>>,
    /// All requests of the steps that have ended.
    history: Vec<Request>,
    folder: Folder,
}

impl Service {
    /// Starts three replicas. `command` must run [`replica`] if the variable [`REPLICA`] is set.
    pub(crate) fn new(command: fn() -> Command) -> Self {
        let mut service = Self {
            command,
            running: BTreeMap::new(),
            started: 0,
            balancer: Arc::default(),
            clients: Vec::new(),
            history: Vec::new(),
            folder: Folder::new(),
        };
        service.start(3);
        service
    }

    /// Starts replicas together, and adds each to the load balancer once it has answered a probe.
    pub(crate) fn start(&mut self, count: usize) {
        let register = format!("file:{}", self.folder.join("orders").display());
        let mut outputs = Vec::new();
        for _ in 0..count {
            self.started += 1;
            let mut command = (self.command)();
            command.env("ORDERS_REGISTER", &register);
            command.env(REPLICA, self.started.to_string());
            command.env("ORDERS_ID", format!("replica-{}", self.started));
            let mut process = Process::start(command.stdout(Stdio::piped()));
            outputs.push((self.started, process.lines()));
            self.running.insert(self.started, process);
        }
        for (id, lines) in outputs {
            let mut lines = lines.into_iter();
            let address = lines.find_map(|it| it.strip_prefix("listening ")?.parse().ok());
            let address = address.expect("the replica listens");
            let probe = || Connection::open(address)?.post(0, Duration::ZERO);
            wait_for("a new replica", || matches!(probe(), Ok((200, _))));
            self.balancer.endpoints.lock().unwrap().push((id, address));
        }
    }

    /// Sends SIGTERM to the oldest replicas. As in Kubernetes, they still get requests for a moment.
    pub(crate) fn stop(&mut self, count: usize) {
        let stopping: Vec<_> = (0..count)
            .filter_map(|_| self.running.pop_first())
            .collect();
        stopping.iter().for_each(|(_, it)| it.signal("TERM"));
        sleep(Duration::from_millis(300));
        self.remove_endpoints();
        for (_, mut process) in stopping {
            assert!(process.wait().unwrap().success());
        }
    }

    fn remove_endpoints(&self) {
        let mut endpoints = self.balancer.endpoints.lock().unwrap();
        endpoints.retain(|(id, _)| self.running.contains_key(id));
    }

    /// Waits until every key has been served again, and by at least `owners` replicas. Returns the replicas.
    pub(crate) fn await_keys(&self, owners: usize) -> BTreeSet<u64> {
        let (since, mut replicas) = (Instant::now(), BTreeSet::new());
        wait_for("all keys", || {
            let requests = self.balancer.requests.lock().unwrap();
            let recent = requests.iter().rev().take_while(|it| it.answered > since);
            let served = recent.filter_map(|it| Some((it.key, it.result.as_ref().ok()?.replica)));
            let keys: BTreeSet<u64>;
            (keys, replicas) = served.unzip();
            keys.len() == KEYS as usize && replicas.len() >= owners
        });
        replicas
    }

    /// Does something while the clients send, and returns their requests.
    pub(crate) fn under_load(&mut self, step: impl FnOnce(&mut Self)) -> Vec<Request> {
        self.balancer.is_closed.store(false, Ordering::Relaxed);
        for _ in 0..CLIENTS {
            let balancer = Arc::clone(&self.balancer);
            self.clients.push(spawn(move || balancer.client()));
        }
        step(self);
        self.await_keys(1);
        self.balancer.is_closed.store(true, Ordering::Relaxed);
        self.clients.drain(..).for_each(|it| it.join().unwrap());
        let requests = std::mem::take(&mut *self.balancer.requests.lock().unwrap());
        self.history.extend_from_slice(&requests);
        requests
    }

    /// Replaces each replica, and starts the new one first.
    pub(crate) fn roll(&mut self) {
        for _ in 0..self.running.len() {
            self.start(1);
            self.stop(1);
        }
    }

    /// Kills the leader, or a follower that owns shares. Returns all requests, and separately those that failed at the dead replica.
    pub(crate) fn kill(&mut self, leader: bool) -> (Vec<Request>, Vec<Request>) {
        let mut killed = None;
        let requests = self.under_load(|service| {
            let mut owners = service.await_keys(2).into_iter();
            let leads = service.leader();
            let follower = owners.find(|it| *it != leads).unwrap();
            let (victim, from) = (if leader { leads } else { follower }, Instant::now());
            drop(service.running.remove(&victim));
            killed = Some((victim, from, Instant::now()));
            service.remove_endpoints();
        });
        let (victim, from, until) = killed.unwrap();
        requests.into_iter().partition(|it| {
            // The middleware answers 502 only if the owner's connection broke after the request was sent.
            let has_reached = |(status, _): &_| it.entry == victim || *status == 502;
            let was_running = it.sent < until && it.answered > from;
            !(was_running && it.result.as_ref().is_err_and(has_reached))
        })
    }

    /// The running replica that the register names.
    fn leader(&self) -> u64 {
        let mut leader = None;
        wait_for("a leader", || {
            let record = std::fs::read(self.folder.join("orders")).unwrap_or_default();
            let record = String::from_utf8_lossy(&record);
            let name = record.split_once("\"leader\":{\"id\":\"replica-");
            leader = name.and_then(|(_, rest)| rest.split_once('.')?.0.parse().ok());
            leader.is_some_and(|it| self.running.contains_key(&it))
        });
        leader.unwrap()
    }

    /// Asserts that no key was served by two replicas at once, and that its tokens grew. Returns how often a key has moved.
    pub(crate) fn assert_exclusive(&self) -> usize {
        let served = self.history.iter();
        let mut served: Vec<_> = served
            .filter_map(|it| Some((it.key, *it.result.as_ref().ok()?)))
            .collect();
        served.sort_by_key(|(_, it)| it.began);
        // For each key, the request that has ended last.
        let (mut latest, mut moves) = (BTreeMap::new(), 0);
        for (key, next) in served {
            let last: &mut Served = latest.entry(key).or_insert(next);
            let is_same = (last.replica, last.token) == (next.replica, next.token);
            let is_later = last.token < next.token && last.ended <= next.began;
            assert!(is_same || is_later, "key {key}: {next:?} after {last:?}");
            moves += usize::from(last.replica != next.replica);
            if next.ended >= last.ended {
                *last = next;
            }
        }
        moves
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.balancer.is_closed.store(true, Ordering::Relaxed);
    }
}

/// The benchmark shares this file, and does not depend on `tests/support`.
fn wait_for(what: &str, mut is_true: impl FnMut() -> bool) {
    let end = Instant::now() + PATIENCE;
    while !is_true() {
        assert!(Instant::now() < end, "waited in vain for {what}");
        sleep(Duration::from_millis(50));
    }
}
