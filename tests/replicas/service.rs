//! Whole replicas that share a register and a network in memory, on virtual time.

use std::cell::{Cell, RefCell};
use std::future::{poll_fn, ready};
use std::io;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::channel::{mpsc, oneshot};
use futures::future::{FutureExt, LocalBoxFuture};
use futures::{Future, StreamExt};
use streamraft::transport::PeerAddr;
use streamraft::{Replica, ReplicaConfig};
use support::store::{Fault, Store};
use support::traces::{Log, listen};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, duplex, split};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{Instant, sleep_until};
use tracing::Level;

/// The date at the beginning of a test, in seconds since 1970.
pub(crate) const DATE: u64 = 1_800_000_000;

pub(crate) const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn connect(latency: Duration) -> (DuplexStream, DuplexStream) {
    let (client, near) = duplex(1 << 16);
    if latency.is_zero() {
        return (client, near);
    }
    let (far, server) = duplex(1 << 16);
    let (near, far) = (split(near), split(far));
    tokio::spawn(relay(near.0, far.1, latency));
    tokio::spawn(relay(far.0, near.1, latency));
    (client, server)
}

async fn relay(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    latency: Duration,
) {
    let (sender, mut chunks) = mpsc::unbounded();
    let read = async move {
        let mut buffer = [0; 4096];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            let _ = sender.unbounded_send((Instant::now() + latency, buffer[..length].to_vec()));
        }
    };
    let write = async {
        while let Some((at, chunk)) = chunks.next().await {
            sleep_until(at).await;
            let _ = to.write_all(&chunk).await;
        }
        let _ = to.shutdown().await;
    };
    tokio::join!(read, write);
}

struct Process {
    stop: Option<oneshot::Sender<()>>,
    is_frozen: Rc<Cell<bool>>,
}

/// The replica with the number `n` has the id `pN`.
pub(crate) struct Service {
    pub(crate) store: Store,
    /// The warnings of all replicas.
    pub(crate) log: Log,
    pub(crate) config: ReplicaConfig,
    /// The one-way delay on the connections of the replicas that start from here on.
    pub(crate) latency: Duration,
    start: Instant,
    listeners: Arc<Mutex<Vec<mpsc::UnboundedSender<DuplexStream>>>>,
    processes: RefCell<Vec<Process>>,
}

impl Service {
    pub(crate) fn run(test: impl AsyncFnOnce(&mut Self)) {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        let (log, _listening) = listen(Level::WARN);
        // The replicas read the clock when they are dropped, and it must still be the paused one.
        let _entered = runtime.enter();
        let tasks = LocalSet::new();
        tasks.block_on(&runtime, async {
            Replica::begin_simulation(1, UNIX_EPOCH + secs(DATE));
            let mut service = Self {
                store: Store::new(Fault::None),
                log,
                config: ReplicaConfig::named("orders"),
                latency: Duration::ZERO,
                start: Instant::now(),
                listeners: Arc::default(),
                processes: RefCell::default(),
            };
            test(&mut service).await;
        });
    }

    /// Waits until this many milliseconds have passed since the beginning of the test.
    pub(crate) async fn at(&self, millis: u64) {
        sleep_until(self.start + Duration::from_millis(millis)).await;
    }

    pub(crate) fn clock(&self) -> impl Fn() -> SystemTime + use<> {
        let start = self.start;
        move || UNIX_EPOCH + secs(DATE) + start.elapsed()
    }

    pub(crate) fn set_fault(&self, fault: Fault) {
        self.store.with(|it| it.fault = fault);
    }

    /// Starts a replica. `main` gets it together with its stop signal.
    pub(crate) fn start_with<F: Future + 'static>(
        &self,
        main: impl FnOnce(Replica, LocalBoxFuture<'static, ()>) -> F,
    ) {
        let number = self.processes.borrow().len();
        let config = self.config.clone().id(format!("p{number}"));
        let config = config.address(format!("127.0.0.1:{}", 7_000 + number));
        let (listener, incoming) = mpsc::unbounded();
        let incoming = incoming.map(|stream| Ok(ready(Ok(stream))));
        self.listeners.lock().unwrap().push(listener);
        let (listeners, latency) = (Arc::clone(&self.listeners), self.latency);
        let dial = move |to: PeerAddr| {
            let port: usize = to.to_string().rsplit(':').next().unwrap().parse().unwrap();
            let (client, server) = connect(latency);
            let sent = listeners.lock().unwrap()[port - 7_000].unbounded_send(server);
            ready(sent.map(|()| client).map_err(io::Error::other))
        };
        let replica = Replica::simulated(&config, self.store.clone(), secs(0), incoming, dial);
        let ((stop, stopped), is_frozen) = (oneshot::channel(), Rc::new(Cell::new(false)));
        let mut main = Box::pin(main(replica.unwrap(), stopped.map(drop).boxed_local()));
        self.processes.borrow_mut().push(Process {
            stop: Some(stop),
            is_frozen: Rc::clone(&is_frozen),
        });
        spawn_local(poll_fn(move |cx| match is_frozen.get() {
            true => Poll::Pending,
            false => main.as_mut().poll(cx).map(drop),
        }));
    }

    /// Starts a replica without a job.
    pub(crate) fn start(&self) {
        self.start_with(|replica, stop| replica.run(std::future::pending::<()>(), stop));
    }

    pub(crate) fn stop(&self, number: usize) {
        let stop = self.processes.borrow_mut()[number].stop.take();
        stop.unwrap().send(()).unwrap();
    }

    /// The replica's host fails, so that it neither hands over nor closes its connections.
    pub(crate) fn crash(&self, number: usize) {
        self.processes.borrow()[number].is_frozen.set(true);
    }

    /// The number of the replica that the register names as the leader.
    pub(crate) fn leader(&self) -> usize {
        let id = self.store.record().unwrap().leader.unwrap().id;
        id.as_str()[1..].split('.').next().unwrap().parse().unwrap()
    }

    #[track_caller]
    pub(crate) fn assert_logged(&self, text: &str, times: usize) {
        let lines = self.log.lines();
        assert_eq!(self.log.count(text), times, "{text:?} in {lines:#?}");
    }
}
