//! Three nodes over TCP share one queue, which only their leader consumes. Run it with `cargo run --example consumer`.
//!
//! The leader pipes the queue through a gate into a ledger that checks fencing tokens. When it stops gracefully, it finishes its order
//! first, so no order is handled twice. When it loses its route to the queue, its job fails, and moves to a healthy node. When it
//! crashes, the queue delivers its order again, so none is lost.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures::prelude::*;
use streamraft::store::MemoryStore;
use streamraft::transport::{Adapter, Mesh};
use streamraft::{Config, Term, TinyRaft, Token};
use tokio::net::TcpSocket;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

type Failure = Box<dyn std::error::Error + Send + Sync>;
type Result<T> = std::result::Result<T, Failure>;

const ORDERS: usize = 80;

/// Runs one node and its consumer until `stop` resolves. Each node is one task here, and would be one process in a service.
async fn run(me: usize, world: Arc<World>, stop: oneshot::Receiver<()>) -> Result<()> {
    let disk = world.disks[me].clone();
    let config = Config::with_id(me, 0..3)?.restore(disk.saved());
    let node = TinyRaft::new(config)?.durable(disk);

    let shared = Arc::clone(&world);
    // `try_each` subscribes again after an error, and hands over after the third one.
    let job = node.leadership().try_each(async move |term| {
        println!("node {me} consumes, with token {}", term.token());
        let consumed = consume(me, term, &shared).await;
        consumed.inspect_err(|error| println!("node {me} fails: {error}"))
    });

    let node = node.stop_on(stop);
    let mesh = Mesh::builder("orders", me).listen(world.addresses[me]);
    let mesh = mesh.peers(world.addresses.iter().copied().enumerate());
    let (to_peers, from_peers) = Adapter::new(&node, mesh.build()?).split();
    let (to_node, from_node) = node.split();
    let (sending, receiving) = (from_node.forward(to_peers), from_peers.forward(to_node));
    tokio::try_join!(sending, receiving, job.map(Ok))?;
    Ok(())
}

/// Consumes orders for one term.
async fn consume(me: usize, term: Term<usize>, world: &World) -> Result<()> {
    let orders = term.try_gate(world.queue.subscribe(&world.routes[me]));
    orders.forward(world.ledger.sink(me)).await?;
    // A gate also ends with its input, and `Ok` would then leave this node leading without work.
    if !term.is_ending() {
        return Err("the subscription has ended".into());
    }
    Ok(())
}

/// One node's route to the queue.
#[derive(Clone, Default)]
struct Route(Arc<AtomicBool>);

impl Route {
    fn cut(&self) {
        self.0.store(true, Relaxed);
    }

    fn is_cut(&self) -> bool {
        self.0.load(Relaxed)
    }
}

/// A message broker in miniature. It delivers an order again unless its consumer acknowledges it.
#[derive(Clone)]
struct Queue(watch::Sender<VecDeque<usize>>);

struct Delivery {
    order: usize,
    /// `None` once the order is acknowledged.
    queue: Option<Queue>,
}

impl Queue {
    /// Without a route, an open subscription ends, and a new one fails.
    fn subscribe(&self, route: &Route) -> impl Stream<Item = Result<Delivery>> + use<> {
        let error = route.is_cut().then(|| Err("no route to the queue".into()));
        let route = route.clone();
        let deliveries = self
            .deliveries()
            .take_while(move |_| future::ready(!route.is_cut()));
        stream::iter(error).chain(deliveries.map(Ok))
    }

    fn deliveries(&self) -> impl Stream<Item = Delivery> + use<> {
        stream::unfold(self.clone(), async |queue| {
            loop {
                let mut order = None;
                queue.0.send_modify(|orders| order = orders.pop_front());
                if let Some(order) = order {
                    let back = Some(queue.clone());
                    return Some((Delivery { order, queue: back }, queue));
                }
                let mut changes = queue.0.subscribe();
                changes.wait_for(|orders| !orders.is_empty()).await.ok()?;
            }
        })
    }
}

impl Delivery {
    fn acknowledge(mut self) {
        self.queue = None;
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        if let Some(queue) = &self.queue {
            queue.0.send_modify(|orders| orders.push_front(self.order));
        }
    }
}

/// A database that rejects the writes of a leader that has been replaced.
#[derive(Clone, Default)]
struct Ledger(watch::Sender<Vec<Entry>>);

#[derive(Clone, Copy)]
struct Entry {
    order: usize,
    node: usize,
    token: Token,
}

impl Ledger {
    fn write(&self, entry: Entry) -> Result<()> {
        let is_accepted = self.0.send_if_modified(|entries| {
            let is_current = entries.last().is_none_or(|last| last.token <= entry.token);
            entries.extend(is_current.then_some(entry));
            is_current
        });
        Ok(is_accepted.then_some(()).ok_or("the token is outdated")?)
    }

    /// Writes each order, and acknowledges it a moment later. A crash in between makes the next leader repeat that order.
    fn sink(&self, node: usize) -> impl Sink<(Term<usize>, Delivery), Error = Failure> + use<> {
        let handle = move |ledger: Self, (term, delivery): (Term<usize>, Delivery)| async move {
            let (order, token) = (delivery.order, term.token());
            ledger.write(Entry { order, node, token })?;
            sleep(Duration::from_millis(20)).await;
            delivery.acknowledge();
            Ok(ledger)
        };
        sink::unfold(self.clone(), handle)
    }

    /// Waits until an order with at least this number is written.
    async fn reach(&self, order: usize) -> Result<Progress> {
        let mut changes = self.0.subscribe();
        let reached = changes.wait_for(|it| it.last().is_some_and(|last| last.order >= order));
        let entries = timeout(Duration::from_secs(120), reached).await??;
        let orders = BTreeSet::from_iter(entries.iter().map(|entry| entry.order));
        Ok(Progress {
            leader: entries.last().ok_or("the ledger is empty")?.node,
            lost: (0..order).filter(|it| !orders.contains(it)).count(),
            repeated: entries.len() - orders.len(),
        })
    }
}

pub(crate) struct Progress {
    pub(crate) leader: usize,
    pub(crate) lost: usize,
    pub(crate) repeated: usize,
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} lost, {} handled twice", self.lost, self.repeated)
    }
}

/// Everything that outlives a node. In a service, the disks are `FileStore`s.
struct World {
    queue: Queue,
    routes: [Route; 3],
    ledger: Ledger,
    disks: [MemoryStore<usize>; 3],
    addresses: Vec<SocketAddr>,
}

fn start(me: usize, world: &Arc<World>) -> (JoinHandle<Result<()>>, oneshot::Sender<()>) {
    let (stop, signal) = oneshot::channel();
    (tokio::spawn(run(me, Arc::clone(world), signal)), stop)
}

/// Returns the progress after the graceful stop, the loss of the route, and the crash.
pub(crate) async fn play() -> Result<[Progress; 3]> {
    let (mut ports, mut addresses) = (Vec::new(), Vec::new());
    for _ in 0..3 {
        // A socket that is bound and never listens keeps the port free for its node.
        let port = TcpSocket::new_v4()?;
        port.set_reuseaddr(true)?;
        port.bind((Ipv4Addr::UNSPECIFIED, 0).into())?;
        addresses.push((Ipv4Addr::LOCALHOST, port.local_addr()?.port()).into());
        ports.push(port);
    }
    let world = Arc::new(World {
        queue: Queue(watch::Sender::new((0..ORDERS).collect())),
        routes: Default::default(),
        ledger: Ledger::default(),
        disks: [(); 3].map(|()| MemoryStore::new()),
        addresses,
    });
    let mut nodes = BTreeMap::from_iter((0..3).map(|me| (me, start(me, &world))));

    let leader = world.ledger.reach(ORDERS / 4).await?.leader;
    println!("node {leader} stops gracefully in the middle of an order, and restarts");
    let (task, stop) = nodes.remove(&leader).ok_or("the leader is not running")?;
    drop(stop);
    task.await??;
    nodes.insert(leader, start(leader, &world));
    let after_stop = world.ledger.reach(ORDERS / 2).await?;
    println!("after the stop: {after_stop}");

    println!("node {} loses its route to the queue", after_stop.leader);
    world.routes[after_stop.leader].cut();
    let after_move = world.ledger.reach(ORDERS * 3 / 4).await?;
    println!("after the move to node {}: {after_move}", after_move.leader);

    let leader = after_move.leader;
    println!("node {leader} crashes in the middle of an order");
    nodes[&leader].0.abort();
    let after_crash = world.ledger.reach(ORDERS - 1).await?;
    println!("after the crash: {after_crash}");
    Ok([after_stop, after_move, after_crash])
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    play().await?;
    Ok(())
}
