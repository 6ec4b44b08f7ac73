//! A heartbeat round of nodes that `over` drives, and of nodes that two `forward`s drive.
//!
//! The transport is either a `Mesh` over pipes in memory, or a bare queue, which leaves the drivers' own cost most visible. Each node
//! has a waker of its own, and is polled only when it was woken, like a task.
//!
//! valgrind runs `drivers driven NAME NODES` for `counts`. This is a program of its own, because more callers of a node's functions
//! change what the compiler inlines, and that would move the other counts.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::fmt::Display;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;
use std::{env, io};

use futures::channel::mpsc;
use futures::future::{self, LocalBoxFuture};
use futures::{FutureExt, Sink, Stream, StreamExt, TryStreamExt};
use streamraft::transport::{Adapter, Mesh, PeerAddr};
use streamraft::{Config, Message, NodeId, TinyRaft};
use tokio::sync::Notify;
use tokio::task::{unconstrained, yield_now};

use peers::callgrind::{TIMES, measured};
use peers::election::core::{BenchId, configs};
use peers::streams::{EVENT_INTERVAL, HEARTBEAT, PATIENCE, SPREAD, pass, runtime};

/// Enough to connect, to elect, and to let all buffers grow.
const ROUNDS_TO_SETTLE: usize = 6;

/// So long that no keep-alive and no timeout falls into the measurement.
const HOUR: Duration = Duration::from_secs(3_600);

type Letter = (NodeId, Message);

#[derive(Default)]
struct Inbox {
    letters: VecDeque<Letter>,
    waker: Option<Waker>,
}

/// The cheapest transport: a queue per node.
struct Queues {
    me: NodeId,
    place: usize,
    inboxes: Rc<[RefCell<Inbox>]>,
}

impl Stream for Queues {
    type Item = Result<Letter, Infallible>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut inbox = self.inboxes[self.place].borrow_mut();
        let Some(letter) = inbox.letters.pop_front() else {
            inbox.waker.get_or_insert_with(|| cx.waker().clone());
            return Poll::Pending;
        };
        Poll::Ready(Some(Ok(letter)))
    }
}

impl Sink<Letter> for Queues {
    type Error = Infallible;

    fn poll_ready(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn start_send(self: Pin<&mut Self>, (to, message): Letter) -> Result<(), Infallible> {
        let mut inbox = self.inboxes[to.place()].borrow_mut();
        inbox.letters.push_back((self.me.clone(), message));
        inbox.waker.iter().for_each(Waker::wake_by_ref);
        Ok(())
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }
}

fn queues(ids: &[NodeId]) -> Vec<Queues> {
    let inboxes: Rc<[_]> = ids.iter().map(|_| RefCell::default()).collect();
    let queues = |me: &NodeId| Queues {
        me: me.clone(),
        place: me.place(),
        inboxes: Rc::clone(&inboxes),
    };
    ids.iter().map(queues).collect()
}

/// The address of a node is its place, as a port. No socket is opened.
fn meshes(ids: &[NodeId]) -> Vec<Mesh> {
    let (doors, listeners): (Vec<_>, Vec<_>) = ids.iter().map(|_| mpsc::unbounded()).unzip();
    let mesh = |(me, listener): (&NodeId, mpsc::UnboundedReceiver<_>)| {
        let doors = doors.clone();
        let dial = move |address: PeerAddr| {
            let place = address.as_socket_addr().expect("a port").port() - 1;
            let (here, there) = tokio::io::duplex(4_096);
            let knocked = doors[usize::from(place)].unbounded_send(Ok(future::ok(there)));
            future::ready(knocked.map(|()| here).map_err(|_| io::Error::other("gone")))
        };
        let peers = ids.iter().filter(|id| id.place() > me.place());
        let peers = peers.map(|id| (id.clone(), format!("127.0.0.1:{}", id.place() + 1)));
        let mesh = Mesh::builder("", me.clone()).peers(peers);
        let mesh = mesh.idle_timeout(HOUR).handshake_timeout(HOUR);
        mesh.build_over(listener, dial).expect("good settings")
    };
    ids.iter().zip(listeners).map(mesh).collect()
}

#[derive(Default)]
struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

struct Task {
    future: LocalBoxFuture<'static, ()>,
    is_woken: Arc<Flag>,
    waker: Waker,
}

struct Cluster {
    tasks: Vec<Task>,
    /// How many messages all nodes have received.
    received: Rc<Cell<u64>>,
}

impl Cluster {
    fn new<T, R>(is_forward: bool, nodes: u64, transports: fn(&[NodeId]) -> Vec<T>) -> Self
    where
        T: Stream<Item = Result<Letter, R>> + Sink<Letter, Error: Display> + Unpin + 'static,
        R: Display + 'static,
    {
        let ids: Vec<_> = (1..=nodes).map(NodeId::number).collect();
        let received = Rc::new(Cell::new(0));
        let task = |(config, transport): (Config, T)| {
            let config = config.heartbeat_interval(HEARTBEAT);
            let config = config.election_timeout(PATIENCE).random_timeout(SPREAD);
            let node = TinyRaft::new(config).expect("good settings");
            let received = Rc::clone(&received);
            let transport = transport.inspect_ok(move |_| received.set(received.get() + 1));
            let future = if is_forward {
                // Like a signal of the operating system, a `Notify` takes a lock whenever it is polled.
                let node = node.stop_on(async { Notify::new().notified().await });
                let (to_peers, from_peers) = Adapter::new(&node, transport).split();
                let (to_node, from_node) = node.split();
                let both =
                    future::try_join(from_node.forward(to_peers), from_peers.forward(to_node));
                both.map(drop).boxed_local()
            } else {
                node.over(transport).count().map(drop).boxed_local()
            };
            let is_woken = Arc::new(Flag(AtomicBool::new(true)));
            let waker = Waker::from(Arc::clone(&is_woken));
            Task {
                future,
                is_woken,
                waker,
            }
        };
        let tasks = configs(nodes)
            .into_iter()
            .zip(transports(&ids))
            .map(task)
            .collect();
        Self { tasks, received }
    }

    /// Polls the nodes until none is woken. Returns how many messages that has moved.
    fn pump(&mut self) -> u64 {
        let mut has_polled = true;
        while std::mem::take(&mut has_polled) {
            for task in &mut self.tasks {
                if task.is_woken.0.swap(false, Ordering::Relaxed) {
                    let polled = task
                        .future
                        .poll_unpin(&mut Context::from_waker(&task.waker));
                    assert!(polled.is_pending(), "nobody stops a node");
                    has_polled = true;
                }
            }
        }
        self.received.take()
    }
}

/// Runs one round in each of many clusters, inside [`measured`].
fn main() {
    let arguments: Vec<String> = env::args().skip(2).collect();
    let [name, nodes] = arguments.as_slice() else {
        panic!("usage: drivers driven NAME NODES");
    };
    let nodes: u64 = nodes.parse().expect("a number of nodes");
    let cluster = || match name.as_str() {
        "over" => Cluster::new(false, nodes, queues),
        "forward" => Cluster::new(true, nodes, queues),
        "over-mesh" => Cluster::new(false, nodes, meshes),
        "forward-mesh" => Cluster::new(true, nodes, meshes),
        _ => panic!("{name}: no such driver"),
    };
    let runtime = runtime(EVENT_INTERVAL);
    let _guard = runtime.enter();
    let mut clusters: Vec<_> = (0..TIMES).map(|_| cluster()).collect();
    let mut round = || {
        let mut messages = 0;
        let all = poll_fn(|_| {
            messages = clusters.iter_mut().map(Cluster::pump).sum();
            Poll::Ready(())
        });
        // The runtime fires the due timers first. This task polls more than tokio's budget allows at once.
        runtime.block_on(unconstrained(yield_now().then(|()| all)));
        messages
    };
    for _ in 0..ROUNDS_TO_SETTLE {
        round();
        pass(&runtime, 2 * HEARTBEAT);
    }
    let mut messages = 0;
    measured(&mut || messages = round());
    assert_eq!(messages, 2 * (nodes - 1) * TIMES as u64);
}
