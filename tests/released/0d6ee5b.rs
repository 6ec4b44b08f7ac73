//! A program written against commit 0d6ee5b, with what that commit has added: `Adapter`, `Router::from_connections`, `RegisterNode`,
//! routing, the options of schedules and programs, and the new names for replicas and their protocol.
//!
//! It is never edited. If it no longer compiles, or no longer ends well, a later release breaks its users.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::error::Error;
use std::fmt::Display;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::channel::{mpsc, oneshot};
use futures::future::ready;
use futures::prelude::*;
use futures::stream::{FusedStream, SplitSink, SplitStream};
use streamraft::codec::{CodecError, Frame, FrameCodec, Hello, MessageCodec};
use streamraft::groups::Groups;
use streamraft::raft::{DiskLog, LogLimits, Raft};
use streamraft::register::Opened;
use streamraft::register_election::{
    Assignment, AssignmentAck, Election, Record, ReplicaId, VersionedRecord,
};
use streamraft::store::FileStore;
use streamraft::transport::{Adapter, Both, ConnectionError, Connections, Contacts, Mesh, Router};
use streamraft::{
    Command, Config, Inbound, Leadership, ManualLeadership, Message, MsgRouter, Node, NodeState,
    Register, RegisterMessage, RegisterNode, Replica, ReplicaConfig, ReplicaError, ReplicaHandle,
    Route, RouteError, RouteGuard, Schedule, Shares, TinyRaft, Versioned, register,
};
use tokio::io::DuplexStream;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, interval, sleep, timeout};
use tokio_util::codec::Framed;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// The limit of every wait. Nothing takes that long, even on an overloaded machine.
const PATIENCE: Duration = Duration::from_secs(300);

async fn soon<T>(work: impl Future<Output = T>) -> T {
    timeout(PATIENCE, work).await.expect("an end")
}

async fn until(holds: impl Fn() -> bool) {
    while !holds() {
        sleep(Duration::from_millis(10)).await;
    }
}

/// Polls nodes that must keep running until the story has ended.
async fn during<T>(
    nodes: impl Future<Output: std::fmt::Debug>,
    story: impl Future<Output = T>,
) -> T {
    tokio::select! {
        ended = nodes => panic!("a node has ended: {ended:?}"),
        result = soon(story) => result,
    }
}

/// A directory that is removed with the test.
struct Folder(PathBuf);

impl Folder {
    fn new(name: &str) -> Self {
        let name = format!("streamraft-0d6ee5b-{name}-{}", std::process::id());
        let path = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&path).unwrap();
        Self(path)
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// A socket that never listens. It keeps other programs off its port, while a listener of this program can share the port.
fn reserve_port() -> (SocketAddr, TcpSocket) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    // Outside Linux, two sockets share a port only if their addresses differ.
    socket.bind(([0, 0, 0, 0], 0).into()).unwrap();
    let port = socket.local_addr().unwrap().port();
    (([127, 0, 0, 1], port).into(), socket)
}

/// A register in memory, whose version is the number of writes. Its first value is empty, so the first replica leads at once.
#[derive(Clone, Default)]
struct Slot(Arc<Mutex<(u64, Vec<u8>)>>);

impl Register for Slot {
    type Error = Infallible;

    async fn read(&self) -> Result<Option<Versioned>, Infallible> {
        let (writes, value) = self.0.lock().unwrap().clone();
        let version = writes.to_string();
        Ok(Some(Versioned { version, value }))
    }

    async fn swap(
        &self,
        before: Option<String>,
        value: Vec<u8>,
    ) -> Result<Option<String>, Infallible> {
        let mut stored = self.0.lock().unwrap();
        if before != Some(stored.0.to_string()) {
            return Ok(None);
        }
        *stored = (stored.0 + 1, value);
        Ok(Some(stored.0.to_string()))
    }
}

fn replica_config() -> ReplicaConfig {
    let config = ReplicaConfig::named("orders").address("127.0.0.1");
    config.listen("127.0.0.1:0").promise(SECOND)
}

/// The README's program, which reports its leases instead of printing each item.
async fn readme(
    me: SocketAddr,
    nodes: &[SocketAddr],
    leader: &watch::Sender<Option<SocketAddr>>,
) -> Result<(), Box<dyn Error>> {
    let node = TinyRaft::new(Config::with_id(me, nodes.to_vec())?)?;
    let peers = nodes.iter().map(|&id| (id, id));
    let mesh = Mesh::builder("orders", me).listen(me).peers(peers);
    let (to_peers, from_peers) = Adapter::new(&node, mesh.build()?).split();
    let (to_node, from_node) = node.split();
    let from_node = from_node.inspect(|item| {
        if matches!(item, MsgRouter::ToSelf(state) if state.lease().is_some()) {
            leader.send_replace(Some(me));
        }
    });
    let outgoing = from_node.map(Ok).forward(to_peers);
    let _ = tokio::try_join!(outgoing, from_peers.forward(to_node).map(Ok))?;
    Ok(())
}

#[tokio::test]
async fn the_forward_program_of_the_readme_elects_a_leader() {
    let ports = [(); 3].map(|()| reserve_port());
    let nodes = ports.each_ref().map(|port| port.0);
    let (tell, mut told) = watch::channel(None);
    let all = future::try_join_all(nodes.map(|me| readme(me, &nodes, &tell)));
    during(all, told.wait_for(Option::is_some)).await.unwrap();
}

type Socket = Framed<DuplexStream, FrameCodec<Message<u64>>>;
type Link = Connections<stream::BoxStream<'static, (u64, Socket)>, u64, Socket, Message<u64>>;

fn sockets() -> [Socket; 2] {
    let ends = <[_; 2]>::from(tokio::io::duplex(4_096));
    ends.map(|end| Framed::new(end, FrameCodec::new(MessageCodec::new())))
}

/// The transports of the nodes 1 and 2. Like a listener, their streams of connections never end.
fn links() -> [Link; 2] {
    let [one, two] = sockets();
    let connections = [(2, one), (1, two)].map(|it| stream::iter([it]).chain(stream::pending()));
    connections.map(|it| Router::from_connections(it.boxed()))
}

fn pair() -> [TinyRaft<u64>; 2] {
    [1, 2].map(|me| TinyRaft::new(Config::with_id(me, [1, 2]).unwrap()).unwrap())
}

/// Runs two nodes, and stops first the leader and then the other node.
async fn stop_in_turn<F>(run: impl Fn(TinyRaft<u64>, Link, oneshot::Receiver<()>) -> F)
where
    F: Future<Output = Result<(), Box<dyn Error + Send + Sync>>> + Send + 'static,
{
    let mut running = Vec::new();
    for (node, link) in pair().into_iter().zip(links()) {
        let (stop, stopped) = oneshot::channel();
        running.push((
            node.leadership(),
            stop,
            tokio::spawn(run(node, link, stopped)),
        ));
    }
    soon(until(|| running.iter().any(|it| it.0.is_leader()))).await;
    running.sort_by_key(|it| !it.0.is_leader());
    for (leadership, stop, task) in running {
        stop.send(()).unwrap();
        soon(task).await.unwrap().unwrap();
        assert!(!leadership.is_leader());
    }
}

#[tokio::test(start_paused = true)]
async fn a_merged_stop_command_completes_both_forwards() {
    stop_in_turn(|node, link, stop| async move {
        let (to_peers, from_peers) = Adapter::new(&node, link).split();
        let (to_node, from_node) = node.split();
        let stop = stop.map(|_| Ok(Command::Stop.into()));
        let outgoing = from_node.map(Ok).forward(to_peers);
        let incoming = stream::select(from_peers, stop.into_stream()).forward(to_node);
        let _ = tokio::try_join!(outgoing, incoming.map(Ok))?;
        Ok(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_select_loop_drives_a_node_until_it_stops() {
    stop_in_turn(|mut node, link, stop| async move {
        let mut peers = Adapter::new(&node, link);
        let mut stop = pin!(stop.into_stream());
        let mut tick = interval(Duration::from_millis(100));
        loop {
            tokio::select! {
                item = node.next() => {
                    let Some(item) = item else { return Ok(peers.close().await?) };
                    peers.send(item).await?;
                }
                Some(input) = peers.next() => {
                    let _ = node.send(input?).await;
                }
                Some(_) = stop.next() => node.stop(),
                _ = tick.tick() => if node.is_leader() {
                    assert!(node.state().term() > 0 && peers.get_ref().connected().eq([&(3 - node.node_id())]));
                },
            }
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_sink_of_a_node_returns_its_errors() {
    use streamraft::Error::{NoList, NotLeader, Stopped};

    let [mut node, _] = pair();
    let transfer = stream::iter([Ok(Command::Transfer(2).into())]);
    let rejected = transfer.forward(&mut node).await;
    assert!(matches!(rejected, Err(NotLeader { .. })), "{rejected:?}");
    node.send(Command::Stop.into()).await.unwrap();
    while soon(node.next()).await.is_some() {}
    assert!(matches!(
        node.send(Command::Resign.into()).await,
        Err(Stopped)
    ));

    let mut node = RegisterNode::new(&replica_config(), Slot::default()).unwrap();
    assert!(matches!(
        node.send(Command::MarkAlive.into()).await,
        Err(NoList)
    ));
}

type Input<N> = Inbound<<N as Node>::Id, <N as Node>::Message, <N as Node>::Command>;
type Output<N> = MsgRouter<<N as Node>::Id, <N as Node>::Message, <N as Node>::State>;

/// A custom node, which counts the outputs of any other node. It has only the required items of `Node`.
struct Counted<N>(Pin<Box<N>>, Arc<AtomicUsize>);

impl<N: Node> Node for Counted<N> {
    type Id = N::Id;
    type Message = N::Message;
    type State = N::State;
    type Command = N::Command;
    type Failure = N::Failure;

    fn poll_output(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Output<N>, N::Failure>>> {
        self.0.as_mut().poll_output(cx).map_ok(|output| {
            self.1.fetch_add(1, Ordering::Relaxed);
            output
        })
    }

    fn state(&self) -> Option<&N::State> {
        Node::state(&*self.0)
    }
}

impl<N: Node> Stream for Counted<N> {
    type Item = Result<Output<N>, N::Failure>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_output(cx)
    }
}

impl<N: Node> Sink<Input<N>> for Counted<N> {
    type Error = streamraft::Error;

    fn poll_ready(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.as_mut().poll_ready(cx)
    }

    fn start_send(mut self: Pin<&mut Self>, input: Input<N>) -> Result<(), Self::Error> {
        self.0.as_mut().start_send(input)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.as_mut().poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.as_mut().poll_close(cx)
    }
}

/// A type of the program that holds an adapter, with no bound but `Node`.
struct Peers<N: Node, T>(Adapter<N, T>);

type Halves<N, T> = (
    SplitSink<Adapter<N, T>, Output<N>>,
    SplitStream<Adapter<N, T>>,
);

impl<N: Node, T, R: Display> Peers<N, T>
where
    T: Stream<Item = Result<(N::Id, N::Message), R>> + Sink<(N::Id, N::Message), Error: Display>,
{
    fn new(node: &N, transport: T) -> Self {
        let mut adapter = Adapter::<N, T>::new::<R>(node, transport);
        let _: &T = adapter.get_ref();
        let _: &mut T = adapter.get_mut();
        let _: fn(Pin<&mut Adapter<N, T>>) -> Pin<&mut T> = Adapter::get_pin_mut;
        Self(Adapter::new(node, adapter.into_inner()))
    }

    /// The item and error types of an adapter follow from those of its node.
    fn typed(
        &mut self,
    ) -> &mut (
             impl FusedStream<Item = Result<Input<N>, streamraft::Error>>
             + Sink<Output<N>, Error = N::Failure>
         ) {
        &mut self.0
    }

    fn halves(mut self) -> Halves<N, T> {
        assert!(!self.typed().is_terminated());
        self.0.split()
    }
}

/// Drives any node, inside the custom wrapper, until it has stopped. Returns the number of its outputs.
async fn drive<N: Node, T, R: Display>(
    node: N,
    transport: T,
    commands: impl Stream<Item = N::Command>,
) -> Result<usize, N::Failure>
where
    T: Stream<Item = Result<(N::Id, N::Message), R>> + Sink<(N::Id, N::Message), Error: Display>,
{
    let count = Arc::new(AtomicUsize::new(0));
    let node = Counted(Box::pin(node), count.clone());
    let (to_peers, from_peers) = Peers::new(&node, transport).halves();
    let (to_node, from_node) = node.split();
    let commands = commands.map(|command| Ok(Inbound::FromSelf(command)));
    let incoming = stream::select(from_peers, commands).forward(to_node);
    let (outgoing, _): (Result<(), N::Failure>, Result<(), streamraft::Error>) =
        tokio::join!(from_node.forward(to_peers), incoming);
    outgoing.map(|()| count.load(Ordering::Relaxed))
}

#[tokio::test(start_paused = true)]
async fn generic_code_drives_a_custom_node() {
    stop_in_turn(|node, link, stop| async move {
        let stop = stop.map(|_| Command::Stop).into_stream();
        let outputs: Result<usize, Infallible> = drive(node, link, stop).await;
        assert!(outputs? > 0);
        Ok(())
    })
    .await;
}

/// Drives a node without peers. The end of the transport stops the node.
async fn drive_until<N: Node<Failure: std::fmt::Debug>>(node: N, end: impl Future) {
    let silence = stream::pending::<Result<_, Infallible>>().take_until(end);
    let transport = Both::new(silence, sink::drain());
    soon(drive(node, transport, stream::empty())).await.unwrap();
}

#[tokio::test]
async fn generic_code_drives_every_kind_of_node() {
    let (folder, config) = (Folder::new("kinds"), Config::with_id(1_u64, [1]).unwrap());

    let (store, _) = FileStore::open(folder.0.join("vote"), 1, "").unwrap();
    let node = TinyRaft::new(config.clone()).unwrap();
    let leadership = node.leadership();
    drive_until(node.durable(store), leadership.elected()).await;

    let node = RegisterNode::new(&replica_config(), Slot::default()).unwrap();
    let leadership = node.leadership();
    drive_until(node, leadership.elected()).await;

    let mut groups = Groups::new(&config).unwrap();
    groups.insert(7_u32, config.clone()).unwrap();
    drive_until(groups, sleep(SECOND / 10)).await;

    std::fs::create_dir(folder.0.join("log")).unwrap();
    let log = DiskLog::open(folder.0.join("log"), &1, "").unwrap();
    let raft = Raft::new(config, LogLimits::default(), log).unwrap();
    drive_until(raft, sleep(SECOND / 10)).await;
}

/// The guide's program with its own sockets and a durable node.
async fn own_sockets(
    folder: &Folder,
    listener: TcpListener,
    nodes: Vec<SocketAddr>,
    leader: &watch::Sender<Option<SocketAddr>>,
) -> Result<(), Box<dyn Error>> {
    let me = listener.local_addr()?;
    let (store, saved) =
        FileStore::open(folder.0.join(format!("{}.vote", me.port())), me, "orders")?;
    let config = Config::with_id(me, nodes.clone())?.cluster("orders");
    let node = TinyRaft::new(config.restore(saved))?.durable(store);
    let hello = Hello::new("orders", me);
    let greet = async |socket: TcpStream| {
        let (peer, framed) = hello.handshake(socket).await.ok()?;
        nodes
            .contains(&peer)
            .then_some((peer, framed.map_codec(FrameCodec::new)))
    };
    let dial = async |peer| loop {
        sleep(Duration::from_millis(100)).await;
        if let Ok(socket) = TcpStream::connect(peer).await
            && let Some(connection) = greet(socket).await
        {
            return connection;
        }
    };
    let (mut redial, lost) = mpsc::channel(nodes.len());
    let wanted = stream::iter(nodes.clone()).chain(lost);
    let dials = wanted.filter(|peer| ready(*peer > me)).map(dial);
    let accepts = stream::poll_fn(|cx| listener.poll_accept(cx).map(Some));
    let accepts = accepts.map(async |it| greet(it.ok()?.0).await);
    let accepted = accepts.buffer_unordered(16).filter_map(ready);
    let connections = stream::select(accepted, dials.buffer_unordered(nodes.len()));
    let transport = Router::from_connections(connections);
    let transport = transport.inspect_err(|lost| _ = redial.try_send(*lost.peer()));
    let (to_peers, from_peers) = Adapter::new(&node, transport).split();
    let (to_node, from_node) = node.split();
    let from_node = from_node.inspect_ok(|item| {
        if matches!(item, MsgRouter::ToSelf(state) if state.lease().is_some()) {
            leader.send_replace(Some(me));
        }
    });
    let incoming = from_peers.forward(to_node);
    let _ = tokio::try_join!(from_node.forward(to_peers), incoming.map(Ok))?;
    Ok(())
}

#[tokio::test]
async fn durable_nodes_elect_a_leader_over_their_own_sockets() {
    let folder = Folder::new("sockets");
    let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0"));
    let listeners = future::try_join_all(listeners).await.unwrap();
    let nodes = Vec::from_iter(listeners.iter().map(|it| it.local_addr().unwrap()));
    let (tell, mut told) = watch::channel(None);
    let all = listeners
        .into_iter()
        .map(|it| own_sockets(&folder, it, nodes.clone(), &tell));
    during(future::try_join_all(all), told.wait_for(Option::is_some))
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn connections_send_keep_alives_and_report_a_silent_peer() {
    let [here, mut there] = sockets();
    let transport: Link = Router::from_connections(stream::iter([(2, here)]).boxed());
    let mut transport = transport.idle_timeout(MINUTE).max_peers(1);
    let start = Instant::now();
    let lost: ConnectionError<u64, CodecError> = soon(transport.try_next()).await.unwrap_err();
    assert!(*lost.peer() == 2 && start.elapsed() >= MINUTE);
    assert!(transport.connected().len() == 0 && !transport.disconnect(&2));
    assert!(soon(transport.next()).await.is_none());
    assert_eq!(there.try_next().await.unwrap(), Some(Frame::KeepAlive));
}

/// The guide's program for a register node, with a future in place of the stop signal.
async fn register_node(
    node: RegisterNode,
    mesh: Mesh<ReplicaId, RegisterMessage>,
    job: impl Future,
    stop: impl Future,
) -> Result<(), Box<dyn Error>> {
    let (to_peers, from_peers) = Adapter::new(&node, mesh).split();
    let (to_node, from_node) = node.split();
    let stop = stop.map(|_| Ok(Command::Stop.into()));
    let incoming = stream::select(from_peers, stop.into_stream()).forward(to_node);
    tokio::select! {
        done = from_node.map(Ok).forward(to_peers) => Ok(done?),
        never = future::join(incoming, job).then(|_| future::pending()) => never,
    }
}

#[tokio::test]
async fn a_register_node_drains_its_job_and_hands_over_to_a_replica() {
    let (slot, config) = (Slot::default(), replica_config().drain_timeout(PATIENCE));
    let (node, mesh) =
        RegisterNode::with_mesh(&config.clone().lifetime(PATIENCE), slot.clone()).unwrap();
    let (tell, mut told) = watch::channel((0, false));
    let job = node.leadership().named("mail").each(async |mut term| {
        tell.send_replace((term.token().get(), false));
        term.ending().await;
        sleep(SECOND / 10).await;
        tell.send_modify(|(_, has_drained)| *has_drained = true);
    });
    let stop = told.wait_for(|(token, _)| *token > 0).map(drop);
    soon(register_node(node, mesh, job, stop)).await.unwrap();
    let (token, has_drained): (u64, bool) = *told.borrow();
    assert!(has_drained);

    // Without a handover, this replica would wait for the whole lifetime.
    let mut replica = Replica::with_register(&config, slot).unwrap();
    let handle: ReplicaHandle = replica.handle();
    let leads = async {
        while replica.state().lease().is_none() {
            replica.try_next().await.unwrap().unwrap();
        }
    };
    timeout(PATIENCE / 2, leads).await.expect("a handover");
    assert!(handle.is_alive() && replica.state().term() > token);
}

/// The program from the documentation of `RegisterNode`, which dials the contacts that the node finds in the register.
async fn dial_contacts(node: RegisterNode, listener: TcpListener) -> Result<(), Infallible> {
    let hello = Hello::new("orders", node.node_id().clone());
    let greet = async |socket: TcpStream| {
        let (peer, framed) = hello.handshake_carrying(socket).await.ok()?;
        Some((peer, framed.map_codec(FrameCodec::new)))
    };
    let (contacts, dialed) = (RefCell::new(Vec::new()), RefCell::new(BTreeSet::new()));
    let dial = async |(peer, address): (_, Arc<str>)| {
        if let Ok(socket) = TcpStream::connect(&*address).await
            && let Some(connection) = greet(socket).await.filter(|(id, _)| *id == peer)
        {
            return Some(connection);
        }
        dialed.borrow_mut().remove(&peer);
        None
    };
    let mut tick = interval(Duration::from_millis(50));
    let dials = stream::poll_fn(|cx| tick.poll_tick(cx).map(Some))
        .flat_map(|_| stream::iter(contacts.borrow().clone()))
        .filter(|(peer, _)| ready(dialed.borrow_mut().insert(Clone::clone(peer))))
        .map(dial);
    let accepts = stream::poll_fn(|cx| listener.poll_accept(cx).map(Some));
    let accepts = accepts.map(async |it| greet(it.ok()?.0).await);
    let connections = stream::select(accepts.buffer_unordered(16), dials.buffer_unordered(16));
    let transport = Router::from_connections(connections.filter_map(ready));
    let transport = transport.inspect_err(|lost| _ = dialed.borrow_mut().remove(lost.peer()));
    let (to_peers, from_peers) = Adapter::new(&node, transport).split();
    let (to_node, from_node) = node.split();
    let from_node = from_node.inspect(|item| {
        if let MsgRouter::ToNode(_, RegisterMessage::Contacts(new)) = item {
            let new: &Contacts<ReplicaId> = new;
            contacts.replace(new.peers.clone());
        }
    });
    let outgoing = from_node.map(Ok).forward(to_peers);
    tokio::join!(outgoing, from_peers.forward(to_node)).0
}

#[tokio::test]
async fn register_nodes_find_each_other_over_their_own_sockets() {
    let (slot, mut nodes) = (Slot::default(), Vec::new());
    for _ in 0..2 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = replica_config().address(listener.local_addr().unwrap().to_string());
        nodes.push(dial_contacts(
            RegisterNode::new(&config, slot.clone()).unwrap(),
            listener,
        ));
    }
    let read =
        || Record::<ReplicaId>::from_bytes("orders", MINUTE, &slot.0.lock().unwrap().1).unwrap();
    during(
        future::try_join_all(nodes),
        until(|| read().members.len() == 1),
    )
    .await;

    let record = read();
    let bytes = record.to_bytes("orders");
    assert_eq!(
        Record::from_bytes("orders", MINUTE, &bytes).unwrap(),
        record
    );
    assert!(Record::<ReplicaId>::from_bytes("billing", MINUTE, &bytes).is_err());
}

#[tokio::test(start_paused = true)]
async fn a_register_node_has_shares_and_schedules() {
    let mut node = RegisterNode::new(&replica_config(), Slot::default()).unwrap();
    let shares: Shares = node.shares(2).unwrap();
    let schedule = with_test_clock(node.schedule("report", each_hour).unwrap(), 59 * MINUTE);
    let (tell, mut told) = watch::channel(None);
    let job = schedule.run(async |time, _| Ok(tell.send(Some(time))?));
    let mut states = node.over(Both::new(
        stream::pending::<Result<_, Infallible>>(),
        sink::drain(),
    ));
    let polled = states.by_ref().try_for_each(|_: NodeState| ready(Ok(())));
    let time = *during(future::join(polled, job), told.wait_for(Option::is_some))
        .await
        .unwrap();
    assert_eq!(
        (time, shares.owned()),
        (Some(UNIX_EPOCH + 60 * MINUTE), vec![0, 1])
    );

    let node = states.get_mut();
    assert!(
        node.is_leader() && node.state().lease().is_some() && node.leader() == Some(node.node_id())
    );
    assert!(node.promise() >= SECOND && node.outage_deadline().is_none());
    node.set_fit(true);
    node.stop();
    while soon(states.try_next()).await.unwrap().is_some() {}
}

async fn serve(leadership: &Leadership) -> Result<Result<RouteGuard, String>, RouteError> {
    Ok(match leadership.route(SECOND).await? {
        Route::Here(guard) => Ok(guard),
        Route::There(address) => Err(address.to_string()),
    })
}

#[tokio::test(start_paused = true)]
async fn a_route_guard_delays_a_handover() {
    let manual = ManualLeadership::new();
    let leadership = manual.leadership();
    assert!(serve(&leadership).await.is_err());
    manual.grant_to("http://b");
    assert_eq!(serve(&leadership).await.unwrap().unwrap_err(), "http://b");

    let token = manual.grant();
    let guard = serve(&leadership).await.unwrap().unwrap();
    assert!(guard.token() == token && !guard.is_lost());
    let (has_drained, ()) = soon(future::join(
        manual.hand_over(MINUTE),
        guard.clone().ending(),
    ))
    .await;
    soon(guard.lost()).await;
    assert!(!has_drained && guard.is_lost());

    // Clients compute this, too: the CRC-32 of the key, modulo the number of shares.
    assert_eq!(ManualLeadership::shares(1_000).0.share_of("123456789"), 262);
}

#[tokio::test]
async fn replicas_route_a_key_to_its_owner() {
    let (slot, urls) = (Slot::default(), ["http://a", "http://b"]);
    let mut replicas = urls
        .map(|url| Replica::with_register(&replica_config().service(url), slot.clone()).unwrap());
    let shares = replicas.each_mut().map(|it| it.shares(4).unwrap());
    let all = replicas.map(|it| it.run(future::pending::<()>(), future::pending::<()>()));
    let story = async {
        // The share may move between the questions.
        loop {
            for (owner, other) in [(0, 1), (1, 0)] {
                let view = shares[other]
                    .get(shares[other].share_of("customer"))
                    .unwrap();
                if let Ok(Route::Here(_)) = shares[owner].route("customer", SECOND).await
                    && let Ok(Route::There(address)) = shares[other].route("customer", SECOND).await
                    && *address == *urls[owner]
                    && view
                        .owner_address(SECOND)
                        .await
                        .is_ok_and(|it| *it == *urls[owner])
                {
                    return;
                }
            }
            sleep(SECOND / 10).await;
        }
    };
    during(future::try_join_all(all), story).await;
}

fn each_hour(after: SystemTime) -> Option<SystemTime> {
    let hours = after.duration_since(UNIX_EPOCH).ok()?.as_secs() / 3_600;
    Some(UNIX_EPOCH + Duration::from_secs(3_600 * (hours + 1)))
}

/// Puts a schedule on tokio's clock, beginning this long after 1970.
fn with_test_clock(schedule: Schedule, offset: Duration) -> Schedule {
    let start = Instant::now();
    schedule.clock(move || UNIX_EPOCH + offset + start.elapsed())
}

#[tokio::test(start_paused = true)]
async fn a_schedule_times_out_backs_off_and_gives_up() {
    let (manual, start, mut began) = (ManualLeadership::new(), Instant::now(), Vec::new());
    let schedule = with_test_clock(manual.schedule(each_hour), 59 * MINUTE);
    let schedule = schedule.timeout(MINUTE).backoff(2 * MINUTE, 5 * MINUTE);
    let job = schedule
        .max_attempts(4)
        .move_after_failures(10)
        .run(async |_, _| {
            began.push(start.elapsed().as_secs() / 60);
            future::pending().await
        });
    manual.grant();
    assert!(timeout(50 * MINUTE, job).await.is_err());
    // Each attempt takes one minute, and the pauses take two, four and five.
    assert_eq!(began, [1, 4, 9, 15]);
}

/// A test has no `main` of its own, so this one only sees the refusal. The tests of the `streamraft` command run real programs.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_program_with_all_options_needs_its_guard() {
    use std::io::ErrorKind::Unsupported;
    use streamraft::Program;

    assert_eq!(Program::check().unwrap_err().kind(), Unsupported);
    let manual = ManualLeadership::new();
    manual.grant();
    let (tell, mut told) = mpsc::unbounded();
    let job = manual.leadership().each(async |mut term| {
        let program = Program::new("true").stop_signal(2).signal_program_first();
        let program = program
            .timeout(MINUTE)
            .finish_before_handover()
            .fail_on_leftovers();
        tell.unbounded_send(program.run(&mut term).await).unwrap();
        term.ending().await;
    });
    let status = during(job, told.next()).await.unwrap();
    assert_eq!(status.unwrap_err().kind(), Unsupported);
}

#[tokio::test]
async fn replicas_with_a_peer_list_need_no_member() {
    let (folders, other) = (["alone", "witness"].map(Folder::new), reserve_port());
    let config =
        |folder: &Folder, peers: &str| ReplicaConfig::new("orders", [peers], &folder.0).id("a");
    let tune = |election: Config| election.lease_duration(SECOND);
    let own = [(); 2].map(|()| reserve_port());
    let peers = format!("a={}", own[0].0);
    let alone: Result<Replica, ReplicaError> = Replica::tuned(config(&folders[0], &peers), tune);
    let replica = alone.unwrap();
    let leadership = replica.leadership();
    soon(replica.run(future::pending::<()>(), leadership.elected()))
        .await
        .unwrap();

    let peers = format!("a={},b={}", own[1].0, other.0);
    let witness = register::open(
        &format!("file:{}/witness", folders[1].0.display()),
        "orders",
    )
    .unwrap();
    let replica = Replica::with_witness(config(&folders[1], &peers), witness, tune).unwrap();
    assert!(!replica.leadership().is_leader());
}

#[tokio::test]
async fn a_register_is_opened_from_a_file_with_its_address() {
    let folder = Folder::new("address");
    let (file, address) = (
        folder.0.join("address"),
        format!("file:{}/orders", folder.0.display()),
    );
    std::fs::write(&file, &address).unwrap();
    let opened = Opened::from_file(&file, "orders").unwrap();
    soon(opened.swap(None, b"x".to_vec()))
        .await
        .unwrap()
        .unwrap();
    let read = soon(register::open(&address, "orders").unwrap().read()).await;
    assert_eq!(read.unwrap().unwrap().value, b"x");

    let config = ReplicaConfig::named_from_env("RELEASED_0D6EE5B").unwrap();
    assert!(RegisterNode::new(&config.address("a:1"), opened).is_ok());
}

/// The names of `anywhere` and those of `register_election` denote the same types.
#[test]
fn the_protocol_has_its_new_names() {
    use streamraft::anywhere::{Election as Earlier, Entry, Order, Report, Seat};

    let _: fn(Seat) -> ReplicaId = |it| it;
    let _: fn(Entry<Seat>) -> VersionedRecord<ReplicaId> = |it| it;
    let _: fn((Order, Report)) -> (Assignment, AssignmentAck) = |it| it;
    let _: fn(Earlier<Seat>) -> Election<ReplicaId> = |it| it;
}
