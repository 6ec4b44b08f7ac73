//! A register that is slow, or whose connection hangs. Time is virtual.

use std::future::{pending, poll_fn};
use std::sync::{Arc, Mutex};
use std::task::Poll;

use futures::{SinkExt, StreamExt};
use streamraft::register::Versioned;
use streamraft::{Inbound, MsgRouter, Register, RegisterNode, ReplicaConfig};
use support::store::{Fault, Store};
use tokio::time::{sleep, timeout};
use tracing::Level;

use crate::cluster::ms;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Connection {
    #[default]
    Open,
    Closed,
    /// Requests on it never get an answer.
    Hanging,
}

/// The path from one replica to the register. Times are in milliseconds.
#[derive(Clone, Copy, Debug, Default)]
struct Path {
    request: u64,
    answer: u64,
    idle: Connection,
    /// The server accepts no new connection.
    is_full: bool,
}

/// Like the clients of Postgres and HTTP, it keeps a connection only if the operation on it completes.
#[derive(Clone)]
struct Slow(Store, Arc<Mutex<Path>>);

impl Slow {
    fn set(&self, path: Path) {
        *self.1.lock().unwrap() = path;
    }

    async fn send<T>(&self, request: impl Future<Output = Result<T, String>>) -> Result<T, String> {
        let path = *self.1.lock().unwrap();
        self.1.lock().unwrap().idle = Connection::Closed;
        match path.idle {
            Connection::Open => {}
            Connection::Closed if path.is_full => return Err("too many connections".to_owned()),
            Connection::Closed => sleep(ms(path.request + path.answer) * 3).await,
            Connection::Hanging => pending().await,
        }
        sleep(ms(path.request)).await;
        let answer = request.await;
        sleep(ms(path.answer)).await;
        self.1.lock().unwrap().idle = Connection::Open;
        answer
    }
}

impl Register for Slow {
    type Error = String;

    async fn read(&self) -> Result<Option<Versioned>, String> {
        self.send(self.0.read()).await
    }

    async fn swap(&self, before: Option<String>, value: Vec<u8>) -> Result<Option<String>, String> {
        self.send(self.0.swap(before, value)).await
    }
}

/// Polls the nodes, and delivers their messages at once.
async fn run(nodes: &mut [RegisterNode], millis: u64) {
    let drive = poll_fn(|cx| {
        while let Some((from, output)) =
            nodes
                .iter_mut()
                .find_map(|it| match it.poll_next_unpin(cx) {
                    Poll::Ready(output) => Some((it.node_id().clone(), output?)),
                    Poll::Pending => None,
                })
        {
            if let MsgRouter::ToNode(to, message) = output
                && let Some(node) = nodes.iter_mut().find(|it| *it.node_id() == to)
            {
                node.start_send_unpin(Inbound::FromNode(from, message))
                    .unwrap();
            }
        }
        Poll::<()>::Pending
    });
    timeout(ms(millis), drive).await.unwrap_err();
}

/// Starts a leader and its standby, and returns them with their registers. The leader renews its record within the next 10 s.
async fn start(latency: u64, promise: &str) -> (Vec<RegisterNode>, [Slow; 2]) {
    let store = Store::new(Fault::None);
    let registers = [(); 2].map(|()| Slow(store.clone(), Arc::default()));
    let config = ReplicaConfig::from_variables("ORDERS", |name| match name {
        "ORDERS_REGISTER" | "ORDERS_ADDRESS" | "ORDERS_ID" => Some("unused".to_owned()),
        "ORDERS_PROMISE" => Some(promise.to_owned()),
        _ => None,
    });
    let config = config.unwrap();
    let mut nodes = Vec::new();
    for register in &registers {
        register.1.lock().unwrap().request = latency;
        nodes.push(RegisterNode::new(&config, register.clone()).unwrap());
        run(&mut nodes, 7_000).await;
    }
    (nodes, registers)
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_register_that_suddenly_becomes_slow_costs_no_lease() {
    use Connection::{Closed, Hanging, Open};
    for (idle, is_full, request, answer) in [
        (Open, false, 2_200, 0),
        (Open, false, 0, 8_000),
        (Open, true, 8_000, 0),
        (Closed, false, 3_500, 0),
        (Hanging, false, 0, 3_500),
    ] {
        let path = Path {
            request,
            answer,
            idle,
            is_full,
        };
        let (mut nodes, registers) = start(0, "500ms").await;
        let token = nodes[0].leadership().token().unwrap();
        registers.iter().for_each(|it| it.set(path));
        run(&mut nodes, 40_000).await;
        assert_eq!(nodes[0].leadership().token(), Some(token), "{path:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_first_slow_renewal_is_retried() {
    let (mut nodes, [register, _]) = start(0, "500ms").await;
    register.1.lock().unwrap().answer = 2_200;
    run(&mut nodes, 13_000).await;
    let (log, _guard) = support::traces::listen(Level::WARN);
    let before = register.0.with(|it| it.requests);
    run(&mut nodes, 20_000).await;
    assert_eq!(register.0.with(|it| it.requests) - before, 2);
    assert_eq!(log.lines(), [""; 0]);
}

/// The leader must read after a conflict. The answer to a read that has timed out is too old to use, but its connection is not.
#[tokio::test(start_paused = true)]
async fn a_register_that_becomes_slow_just_before_a_read_costs_no_lease() {
    let (mut nodes, [register, standby]) = start(0, "500ms").await;
    let (token, store) = (nodes[0].leadership().token().unwrap(), &register.0);
    store.with(|it| (it.refusals, it.fault) = (0, Fault::RefusesWrites));
    register.set(Path {
        answer: 100,
        ..Path::default()
    });
    while store.with(|it| it.refusals) == 0 {
        run(&mut nodes, 50).await;
    }
    store.with(|it| it.fault = Fault::None);
    register.1.lock().unwrap().answer = 2_200;
    standby.1.lock().unwrap().request = 2_200;
    run(&mut nodes, 30_000).await;
    assert_eq!(nodes[0].leadership().token(), Some(token));
}

#[tokio::test(start_paused = true)]
async fn a_connection_that_hangs_is_replaced_after_a_second() {
    let (mut nodes, [register, _]) = start(0, "500ms").await;
    let before = register.0.record();
    register.1.lock().unwrap().idle = Connection::Hanging;
    while register.1.lock().unwrap().idle == Connection::Hanging {
        run(&mut nodes, 50).await;
    }
    run(&mut nodes, 1_050).await;
    assert_ne!(register.0.record(), before);
}

/// Returns whether the leader's job survives the crash of its standby, and the warnings.
async fn crash_standby(latency: u64, promise: &str) -> (bool, Vec<String>) {
    let (mut nodes, _) = start(latency, promise).await;
    let token = nodes[0].leadership().token().unwrap();
    let (log, _guard) = support::traces::listen(Level::WARN);
    nodes.pop();
    run(&mut nodes, 10_000).await;
    (nodes[0].leadership().token().unwrap() == token, log.lines())
}

/// If a slow register makes the crash of a standby restart the job, the log names a promise that prevents it.
#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn the_log_names_the_cause_and_a_promise_that_is_long_enough() {
    for (latency, promise, remedy) in [
        (100, "500ms", None),
        (130, "500ms", Some("1s")),
        (200, "500ms", Some("1s")),
        (300, "1s", None),
        (400, "1s", Some("2s")),
        (700, "500ms", Some("3s")),
    ] {
        let (survives, lines) = crash_standby(latency, promise).await;
        assert_eq!(survives, remedy.is_none(), "{latency} ms: {lines:?}");
        let Some(remedy) = remedy else {
            assert_eq!(lines, [""; 0]);
            continue;
        };
        let cause = format!("the register took {latency}ms to remove it");
        let setting = format!("set ORDERS_PROMISE={remedy}");
        let explains = |line: &&String| line.contains(&cause) && line.contains(&setting);
        assert_eq!(lines.iter().filter(explains).count(), 1, "{lines:?}");
        assert_eq!(crash_standby(latency, remedy).await, (true, Vec::new()));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_register_that_keeps_failing_and_recovering_does_not_flood_the_log() {
    let store = Store::new(Fault::None);
    let config = ReplicaConfig::named("orders").address("127.0.0.1:7000");
    let mut nodes = [RegisterNode::new(&config, store.clone()).unwrap()];
    run(&mut nodes, 1_000).await;
    let (log, _guard) = support::traces::listen(Level::INFO);
    let mut fail_and_recover = async |calm| {
        store.with(|it| it.fault = Fault::Fails);
        run(&mut nodes, 11_000).await;
        store.with(|it| it.fault = Fault::None);
        run(&mut nodes, calm).await;
    };
    for _ in 0..45 {
        fail_and_recover(2_000).await;
    }
    let lines = ["times=", "is unavailable", "available again"];
    let counts = lines.map(|it| log.count(it));
    assert!(counts.iter().all(|it| (1..40).contains(it)), "{counts:?}");
    fail_and_recover(300_000).await;
    log.take();
    fail_and_recover(2_000).await;
    assert!(
        lines.iter().all(|it| log.count(it) > 0),
        "{:?}",
        log.lines()
    );
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_new_cause_and_its_recovery_are_logged_after_many_short_outages() {
    let store = Store::new(Fault::None);
    let config = ReplicaConfig::named("orders").address("127.0.0.1:7000");
    let mut nodes = [RegisterNode::new(&config, store.clone()).unwrap()];
    run(&mut nodes, 1_000).await;
    let (log, _guard) = support::traces::listen(Level::INFO);
    for fault in [[Fault::Fails; 14].as_slice(), &[Fault::Hangs]].concat() {
        log.take();
        store.with(|it| it.fault = fault);
        run(&mut nodes, 15_000).await;
        store.with(|it| it.fault = Fault::None);
        run(&mut nodes, 10_000).await;
    }
    let counts = ["does not answer", "available again"].map(|it| log.count(it).min(1));
    assert_eq!(counts, [1, 1], "{:?}", log.lines());
}

/// The reads between the refused creates succeed, but the register has not recovered.
#[tokio::test(start_paused = true)]
async fn refused_creates_are_logged_as_one_outage_that_ends_when_the_value_exists() {
    let store = Store::new(Fault::ForbidsCreating);
    let empty = store.with(|it| it.value.take());
    let config = ReplicaConfig::named("orders").address("127.0.0.1:7000");
    let mut nodes = [RegisterNode::new(&config, store.clone()).unwrap()];
    let (log, _guard) = support::traces::listen(Level::INFO);
    run(&mut nodes, 60_000).await;
    // The first, second, fourth, eighth and sixteenth failure are logged.
    let counts = ["times=", "available again"].map(|it| log.count(it));
    assert_eq!(counts, [5, 0], "{:?}", log.lines());
    store.with(|it| it.value = empty);
    run(&mut nodes, 36_000).await;
    assert!(nodes[0].leadership().is_leader(), "{:?}", log.lines());
    assert_eq!(log.count("available again"), 1);
}
