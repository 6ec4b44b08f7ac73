//! A program written against commit c45527e, with what that commit has added: `stop_on` and its handle, `sink_fn`, `Acceptor` and
//! `Dialer`, the handle of a mesh, `with_state`, and `Replicated` with its handle and its remote client. It also names the auto traits of
//! these types, and those of the futures and streams of all handles and clients.
//!
//! It is never edited. If it no longer compiles, or no longer ends well, a later release breaks its users.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::marker::PhantomPinned;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use futures::channel::{mpsc, oneshot};
use futures::prelude::*;
use serde::{Deserialize, Serialize};
use streamraft::codec::{FrameCodec, Hello};
use streamraft::groups::Groups;
use streamraft::raft::{
    AppliedStream, Client, LeaderFinder, LogLimits, MemoryLog, Raft, Session, SessionRequest,
};
use streamraft::register_election::{Election, ReplicaId};
use streamraft::replicated::{
    Queryable, RemoteClient, Replicated, ReplicatedHandle, RequestError, StateMachine,
};
use streamraft::store::{Durable, MemoryStore};
use streamraft::transport::{
    Acceptor, Adapter, Both, Dialer, DialerHandle, Lossy, Mesh, MeshHandle, PeerAddr, PeerSocket,
    Router, SinkFn, sink_fn,
};
use streamraft::{
    Command, Config, Leadership, ManualLeadership, Message, Node, NodeHandle, Over, RegisterNode,
    ReplicaConfig, ReplicaError, ReplicaHandle, Route, RouteError, RouteGuard, Shares, StateGuard,
    StateRoute, Stateful, StatefulShares, StopOn, Term, TinyRaft, Token, WhileLeader,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

/// The limit of every wait. Nothing takes that long, even on an overloaded machine.
const PATIENCE: Duration = Duration::from_secs(300);

const SECRET: &str = "0123456789abcdef0123456789abcdef";

type Failure = Box<dyn Error + Send + Sync>;

async fn soon<T>(work: impl Future<Output = T>) -> T {
    timeout(PATIENCE, work).await.expect("an end")
}

/// A directory that is removed with the test.
struct Folder(PathBuf);

impl Folder {
    fn new(name: &str) -> Self {
        let name = format!("streamraft-c45527e-{name}-{}", std::process::id());
        let path = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&path).unwrap();
        Self(path)
    }

    fn config(&self) -> ReplicaConfig {
        ReplicaConfig::new("counter", [""; 0], &self.0)
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

fn config(me: u64) -> Config<u64> {
    Config::with_id(me, [1, 2]).unwrap()
}

/// The README's program: two `forward`s, which end after the signal.
fn forwards<T, E>(
    node: StopOn<TinyRaft<u64>, oneshot::Receiver<()>>,
    transport: T,
) -> impl Future<Output = Result<((), ()), Infallible>>
where
    T: Stream<Item = Result<(u64, Message<u64>), E>> + Sink<(u64, Message<u64>)>,
    T::Error: std::fmt::Display,
    E: std::fmt::Display,
{
    let (to_peers, from_peers) = Adapter::new(&node, transport).split();
    let (to_node, from_node) = node.split();
    future::try_join(from_node.forward(to_peers), from_peers.forward(to_node))
}

#[tokio::test(start_paused = true)]
async fn two_forwards_over_a_publish_function_take_commands_drain_and_hand_over() {
    let [(to_one, at_one), (to_two, at_two)] = [(); 2].map(|()| mpsc::unbounded());
    let mut nodes = Vec::new();
    for (me, inbox, other) in [(1, at_one, to_two), (2, at_two, to_one)] {
        let node = TinyRaft::new(config(me).drain_timeout(20 * SECOND)).unwrap();
        let (leadership, (stop, stopped)) = (node.leadership(), oneshot::channel());
        let node = node.stop_on(stopped);
        let handle: NodeHandle<Command<u64>> = node.handle();
        let publish = sink_fn(move |(_, message)| {
            let mut other = other.clone();
            async move { other.send((me, message)).await }
        });
        let transport = Both::new(inbox.map(Ok::<_, Infallible>), publish);
        let running = tokio::spawn(forwards(node, transport));
        nodes.push((leadership, handle, stop, running));
    }
    let elected = nodes.iter().map(|node| Box::pin(node.0.elected()));
    let (first, leader, _) = soon(future::select_all(elected)).await;
    let (leadership, handle, stop, running) = nodes.remove(leader);
    let refused = soon(handle.clone().send(Command::SetNodes(Vec::new()))).await;
    assert_eq!(refused, Err(streamraft::Error::NoNodes));
    assert_eq!(soon(handle.send(Command::SetFit(true))).await, Ok(()));

    let (mut stop, mut has_finished) = (Some(stop), false);
    soon(leadership.each(async |mut term| {
        stop.take();
        term.ending().await;
        sleep(5 * SECOND).await;
        has_finished = true;
    }))
    .await;
    soon(running).await.unwrap().unwrap();
    assert!(has_finished);
    let mut successor = nodes[0].0.clone();
    while soon(successor.next()).await.unwrap().term() <= first.get() {}
    let stopped = soon(handle.send(Command::SetFit(true))).await;
    assert_eq!(stopped, Err(streamraft::Error::Stopped));
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_node_stops_on_a_signal() {
    let alone = || Config::with_id(1_u64, [1]).unwrap();
    let node = || TinyRaft::new(alone()).unwrap();
    let raft = Raft::new(alone(), LogLimits::default(), MemoryLog::new()).unwrap();
    let groups = Groups::<String, u64>::new(&alone()).unwrap();
    let durable = node().durable(MemoryStore::new());
    soon(raft.stop_on(sleep(SECOND)).count()).await;
    soon(groups.stop_on(sleep(SECOND)).count()).await;
    soon(durable.stop_on(sleep(SECOND)).count()).await;
    let _ = |node: RegisterNode| node.stop_on(async {}).handle();

    let mut custom = StopOn::new(node(), future::pending::<()>());
    assert_eq!(custom.get_ref().node_id(), &1);
    custom.get_mut().resign();
    let mut cx = std::task::Context::from_waker(std::task::Waker::noop());
    Pin::new(&mut custom).get_pin_mut().begin_stop(&mut cx);
    soon(custom.by_ref().count()).await;
    assert!(stream::FusedStream::is_terminated(&custom));
    let _ = <TinyRaft as Node>::is_recoverable;

    let mut durable = node().durable(MemoryStore::new());
    let leadership = durable.leadership();
    let _ = timeout(SECOND, durable.by_ref().count()).await;
    assert!(durable.is_leader() && leadership.is_leader());
    durable.stop();
    soon(durable.count()).await;
}

#[tokio::test]
async fn a_sink_fn_is_usable_after_an_error() {
    let mut sink = sink_fn(async |number: u8| if number == 0 { Err("zero") } else { Ok(()) });
    for (number, result) in [(0, Err("zero")), (1, Ok(())), (0, Err("zero"))] {
        assert_eq!(sink.send(number).await, result);
    }
    assert_eq!(sink.close().await, Ok(()));
}

#[tokio::test]
async fn an_acceptor_and_a_dialer_carry_an_election() {
    let greet = |me: u64, socket: PeerSocket| async move {
        assert!(socket.downcast_ref::<TcpStream>().is_some());
        let greeted = Hello::new("orders", me).handshake(socket).await;
        greeted.map(|(peer, framed)| (peer, framed.map_codec(FrameCodec::new)))
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let acceptor = Acceptor::new(listener, |socket| greet(1, socket));
    let acceptor = acceptor.handshake_timeout(PATIENCE).max_pending(8);
    let dialer = Dialer::new(|_, socket| greet(2, socket)).handshake_timeout(PATIENCE);
    let dialer = dialer.backoff(SECOND / 100, SECOND);
    dialer.handle().clone().set_peers([(1, address)]);
    let [first, second] = [1, 2].map(|me| TinyRaft::new(config(me)).unwrap());
    let mut states = first.leadership();
    let first = first.over(Router::from_connections(acceptor));
    let second = second.over(Router::from_connections(dialer));
    let led = async { while states.next().await.unwrap().leader().is_none() {} };
    tokio::select! {
        _ = future::join(first.count(), second.count()) => panic!("the nodes have ended"),
        () = soon(led) => {}
    }
}

#[tokio::test(start_paused = true)]
async fn an_acceptor_and_a_dialer_take_custom_sockets_and_redial() {
    let (connect, incoming) = mpsc::unbounded();
    let mut acceptor = Acceptor::with_incoming(incoming, async |mut socket: PeerSocket| {
        socket.read_u8().await
    });
    let connect = move |_: PeerAddr| {
        let (near, far) = tokio::io::duplex(64);
        connect.unbounded_send(Ok(far)).unwrap();
        future::ok(near)
    };
    let dialer = Dialer::with_connector(connect, async |id: u64, mut socket: PeerSocket| {
        socket.write_u8(7).await.map(|()| (id, socket))
    });
    let mut dialer = dialer.peers([(1, "localhost:1")]);
    for _ in 0..2 {
        let connections = soon(future::join(acceptor.next(), dialer.next())).await;
        assert!(matches!(connections, (Some(7), Some((1, _)))));
    }
}

#[tokio::test]
async fn a_handle_changes_the_peers_of_a_mesh() {
    let peer = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = peer.local_addr().unwrap();
    let raft = Raft::new(config(1), LogLimits::default(), MemoryLog::new()).unwrap();
    let mut mesh = raft.build_mesh(Mesh::builder("orders", 1)).unwrap();
    let handle: MeshHandle<u64> = mesh.handle();
    handle.set_peers([(2, address), (3, address)]);
    handle.clone().insert_peer(4, address);
    handle.remove_peer(&3);
    let _ = mesh.next().now_or_never();
    assert_eq!(Vec::from_iter(mesh.peers().map(|(id, _)| *id)), [2, 4]);
}

#[tokio::test(start_paused = true)]
async fn the_state_of_a_leader_is_loaded_served_and_saved() {
    let (manual, database) = (ManualLeadership::new(), Arc::new(AtomicU32::new(41)));
    let (reader, writer) = (Arc::clone(&database), Arc::clone(&database));
    let (visits, job) = manual.leadership().with_state(
        async move |_: Token| Ok(AtomicU32::new(reader.load(Ordering::SeqCst))),
        async move |_: Token, visits: &AtomicU32| {
            writer.store(visits.load(Ordering::SeqCst), Ordering::SeqCst);
            Ok(())
        },
    );
    let (job, token) = (tokio::spawn(job), manual.grant());
    visits.save_every(SECOND);
    for (saved, is_last) in [(42, false), (43, true)] {
        match visits.clone().route(SECOND).await.unwrap() {
            StateRoute::Here(guard) => {
                let plain: &RouteGuard = &guard;
                assert_eq!(plain.token(), token);
                guard.clone().state().fetch_add(1, Ordering::SeqCst);
            }
            StateRoute::There(address) => panic!("{address}"),
        }
        if is_last {
            assert!(manual.hand_over(20 * SECOND).await);
        } else {
            sleep(2 * SECOND).await;
        }
        assert_eq!(database.load(Ordering::SeqCst), saved);
    }
    manual.grant_to("there");
    assert!(matches!(visits.route(SECOND).await, Ok(StateRoute::There(it)) if &*it == "there"));
    soon(visits.leadership().owner_changed("elsewhere")).await;
    drop(manual);
    soon(job).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn shares_have_states_and_a_nested_route_gives_way_to_a_handover() {
    let (shares, manual) = ManualLeadership::shares(2);
    let saved = Arc::new(Mutex::new(Vec::new()));
    let writer = Arc::clone(&saved);
    let (numbers, job) = shares.with_state(
        async |share: u32, _: Token| Ok(share + 10),
        async move |share: u32, _: Token, number: &u32| {
            writer.lock().unwrap().push((share, *number));
            Ok(())
        },
    );
    tokio::spawn(job);
    numbers.save_every(PATIENCE);
    let own = numbers.shares().share_of("alice");
    manual[own as usize].grant();
    let Ok(StateRoute::Here(guard)) = numbers.route("alice", SECOND).await else {
        panic!("not here");
    };
    let other = numbers.get(1 - own).unwrap().clone();
    let request = async move { guard.nested(other.route(PATIENCE)).await.is_err() };
    let both = tokio::join!(request, manual[own as usize].hand_over(20 * SECOND));
    assert_eq!(both, (true, true));
    assert_eq!(*saved.lock().unwrap(), [(own, own + 10)]);
    manual[own as usize].grant_to("there");
    soon(shares.owner_changed("alice", "elsewhere")).await;
}

#[tokio::test(start_paused = true)]
async fn tokens_are_parsed_and_schedules_and_programs_have_their_new_options() {
    let manual = ManualLeadership::new();
    let token = manual.grant();
    assert_eq!(token.to_text().parse(), Ok(token));
    let json = serde_json::to_string(&token).unwrap();
    assert_eq!(serde_json::from_str::<Token>(&json).unwrap(), token);

    let (start, mut runs) = (tokio::time::Instant::now(), 0);
    let schedule = manual.schedule(|after| Some(after + 60 * SECOND));
    let schedule = schedule.clock(move || UNIX_EPOCH + start.elapsed());
    let job = schedule.catch_up_after_edit().run(async |_, term| {
        assert!(term.expiring(SECOND).now_or_never().is_none());
        runs += 1;
        Ok(())
    });
    let _ = timeout(90 * SECOND, job).await;
    assert_eq!(runs, 1);
    #[cfg(target_os = "linux")]
    let _: fn(streamraft::Program) -> streamraft::Program = streamraft::Program::stop_before_expiry;
    let _: fn(&mut Election<ReplicaId>, Duration) = Election::set_write_interval;
}

#[derive(Default, Serialize, Deserialize)]
struct Counters(BTreeMap<String, u64>);

impl StateMachine for Counters {
    type Command = (String, u64);
    type Answer = u64;
    const RULES: u32 = 2;

    fn apply(&mut self, (name, amount): (String, u64), _rules: u32) -> u64 {
        let counter = self.0.entry(name).or_default();
        *counter += amount;
        *counter
    }
}

impl Queryable for Counters {
    type Query = String;
    type Reply = Option<u64>;

    fn query(&self, name: String) -> Option<u64> {
        self.0.get(&name).copied()
    }
}

fn add(amount: u64) -> (String, u64) {
    ("a".to_owned(), amount)
}

fn total(counters: &Counters) -> u64 {
    counters.0.values().sum()
}

#[tokio::test(start_paused = true)]
async fn a_raft_node_replicates_a_typed_state() {
    let config = Config::new("a", ["a"]).unwrap();
    let mut raft = Raft::new(config, LogLimits::default(), MemoryLog::new()).unwrap();
    let (counters, applying) = raft.replicate::<Counters>();
    tokio::spawn(applying);
    let node = tokio::spawn(raft.for_each(async |_| {}));
    soon(counters.caught_up()).await.unwrap();
    let mut totals = counters.changes(total);
    assert_eq!(totals.next().await, Some(0));
    assert_eq!(counters.write(add(4)).await, Ok(4));
    assert_eq!(totals.next().await, Some(4));

    // A closure may borrow, and neither it nor its result has to be `Send`.
    let (name, factor) = ("a".to_owned(), std::rc::Rc::new(2));
    let read = counters.read(|it| std::rc::Rc::new(it.0[&name] * *factor));
    assert_eq!(*read.await.unwrap(), 8);
    assert_eq!(counters.changes(|it| it.0[&name]).next().await, Some(4));

    // A future does nothing until it is polled.
    drop(counters.write(add(100)));
    assert_eq!(counters.write(add(1)).await, Ok(5));
    let large = counters.write(("x".repeat(2 << 20), 1)).await.unwrap_err();
    assert!(matches!(large, RequestError::Invalid(_)) && !large.may_have_been_applied());

    node.abort();
    soon(counters.ended()).await;
    assert_eq!(counters.write(add(1)).await, Err(RequestError::Stopped));
    soon(totals.count()).await;
}

#[tokio::test]
async fn a_replicated_node_serves_its_job_and_a_client_and_is_restored() -> Result<(), Failure> {
    let (old, new) = (Folder::new("old"), Folder::new("new"));
    let file = old.0.join("backup");
    let node = Replicated::<Counters>::new(old.config())?.allow_rules(1);
    let node = node.serve_clients("127.0.0.1:0", SECRET)?.serve_queries();
    let (counters, replica) = (node.handle().with_timeout(PATIENCE), node.replica_handle());
    let address = node.client_addr().unwrap().to_string();
    let client = RemoteClient::<Counters>::new([address], SECRET)?.with_timeout(PATIENCE);
    let (stop, stopped) = oneshot::channel();
    let (leadership, running) = (
        node.leadership(),
        tokio::spawn(node.run(future::pending::<()>(), stopped)),
    );
    soon(leadership.elected()).await;
    assert_eq!(counters.write(add(4)).await?, 4);
    assert_eq!(client.clone().write(add(1)).await?, 5);
    assert_eq!(client.read("a".to_owned()).await?, Some(5));
    assert!(counters.is_caught_up() && replica.is_alive() && counters.rules() == 1);
    counters.backup(&file).await?;
    stop.send(()).unwrap();
    soon(running).await??;
    assert!(!counters.is_caught_up());

    Replicated::<Counters>::restore(new.config(), &file).await?;
    let mut node = Replicated::<Counters>::new(new.config())?;
    let counters = node.handle().with_timeout(PATIENCE);
    tokio::select! {
        _ = node.by_ref().count() => panic!("the node has ended"),
        read = counters.read(total) => assert_eq!(read?, 5),
    }
    node.send(Command::Stop).await?;
    soon(node.try_for_each(async |_| Ok(()))).await?;

    let unset: Result<_, ReplicaError> = Replicated::<Counters>::from_env("RELEASED_C45527E");
    let restored = Replicated::<Counters>::restore_from_env("RELEASED_C45527E", &file).await;
    assert!(unset.is_err() && restored.is_err());
    Ok(())
}

/// The variables of a node take effect, so they need a process of their own: this test starts itself again.
#[tokio::test]
async fn a_replicated_node_reads_its_environment_variables() {
    if let Ok(node) = Replicated::<Counters>::from_env("COUNTER_C45527E") {
        let address = node.client_addr().unwrap().to_string();
        let client = RemoteClient::<Counters>::new([address], SECRET).unwrap();
        let (client, counters) = (client.with_timeout(PATIENCE), node.handle());
        let story = async {
            assert_eq!((client.write(add(1)).await, counters.rules()), (Ok(1), 1));
            println!("the client is served");
        };
        return node.run(future::pending::<()>(), story).await.unwrap();
    }
    assert!(std::env::var_os("COUNTER_C45527E_DATA_DIR").is_none());
    for name in ["CLIENT_SECRET", "CLIENT_SECRET_FILE"] {
        let folder = Folder::new(name);
        let file = folder.0.join("secret");
        std::fs::write(&file, SECRET).unwrap();
        let is_file = name.ends_with("FILE");
        let variables = [
            ("DATA_DIR", folder.0.to_str().unwrap()),
            ("CLIENT_LISTEN", "127.0.0.1:0"),
            ("ALLOW_RULES", "1"),
            (
                name,
                if is_file {
                    file.to_str().unwrap()
                } else {
                    SECRET
                },
            ),
        ];
        let mut test = std::process::Command::new(std::env::current_exe().unwrap());
        test.args([
            std::thread::current().name().unwrap(),
            "--exact",
            "--nocapture",
        ]);
        test.envs(variables.map(|(name, value)| (format!("COUNTER_C45527E_{name}"), value)));
        let output = test.output().unwrap();
        let is_served = String::from_utf8_lossy(&output.stdout).contains("the client is served");
        assert!(output.status.success() && is_served, "{output:?}");
    }
}

/// Fails to compile unless each type has these traits.
macro_rules! types {
    ($bounds:tt: $($type:ty),* $(,)?) => {$(
        types!(@one $bounds $type);
    )*};
    (@one [$($bound:tt)*] $type:ty) => {{
        fn has<T: $($bound)*>() {}
        has::<$type>();
    }};
}

/// Fails to compile unless each value has these traits.
macro_rules! values {
    ([$($bound:tt)*]: $($value:expr),* $(,)?) => {{
        fn has(_: impl $($bound)*) {}
        $(has($value);)*
    }};
}

type Signal = future::Ready<()>;
type Channel =
    Both<stream::Empty<io::Result<(u64, Message<u64>)>>, sink::Drain<(u64, Message<u64>)>>;
type Publish =
    SinkFn<u8, fn(u8) -> future::Ready<Result<(), ()>>, future::Ready<Result<(), ()>>, ()>;

#[test]
fn the_types_keep_their_auto_traits() {
    types! { [Send + Sync + Unpin]:
        StopOn<TinyRaft, Signal>,
        StopOn<TinyRaft, future::Ready<PhantomPinned>>,
        Adapter<TinyRaft<u64>, Channel>,
        Adapter<StopOn<TinyRaft<u64>, Signal>, Channel>,
        Over<TinyRaft<u64>, Channel>,
        Durable<TinyRaft, MemoryStore>,
        Channel,
        Lossy<Channel, Message<u64>>,
        Leadership,
        Shares,
        RouteGuard,
        Route,
        Stateful<u8>,
        StatefulShares<u8>,
        StateGuard<u8>,
        StateRoute<u8>,
        ReplicatedHandle<Counters>,
        ReplicatedHandle<PhantomPinned>,
        RemoteClient<Counters>,
        RemoteClient<std::rc::Rc<std::cell::Cell<PhantomPinned>>>,
        ReplicaHandle,
        Raft<MemoryLog>,
    }
    types! { [Send + Sync + Unpin + UnwindSafe + RefUnwindSafe]:
        NodeHandle,
        NodeHandle<PhantomPinned>,
        Publish,
        DialerHandle<u64>,
        MeshHandle,
        Term,
        RouteError,
        RequestError,
        Client,
        AppliedStream,
        Session,
        SessionRequest,
        LeaderFinder,
    }
    types! { [Send + Unpin]:
        WhileLeader<stream::Empty<u8>>,
        Acceptor<'static, u8>,
        Acceptor<'static, PhantomPinned>,
        Dialer<'static, u64, u8>,
        PeerSocket,
        Replicated<Counters>,
    }
}

#[test]
fn the_futures_and_streams_of_handles_and_clients_keep_their_auto_traits() {
    fn exchange(_: u64, request: Bytes) -> future::Ready<io::Result<Bytes>> {
        future::ok(request)
    }
    let _ = |handle: &ReplicatedHandle<Counters>| {
        values! { [Send + Sync]:
            handle.write(add(1)),
            handle.read(total),
            handle.caught_up(),
            handle.backup("file"),
        }
        values! { [Send + Sync + Unpin + 'static]:
            handle.changes(total),
        }
        values! { [Send + Sync + 'static]:
            handle.ended(),
        }
    };
    let _ = |client: &RemoteClient<Counters>| {
        values! { [Send]:
            client.write(add(1)),
            client.read(String::new()),
        }
    };
    let _ = |handle: &NodeHandle| {
        values! { [Send + Sync]:
            handle.send(Command::Stop),
        }
    };
    let _ = |client: &Client, request: &SessionRequest| {
        values! { [Send + Sync]:
            client.propose("x"),
            client.session(),
            client.read(),
            client.compact(1, "x"),
            client.run(request),
            client.serve("x", |_| "y"),
        }
    };
    let _ = |finder: &mut LeaderFinder<u64>, request: &SessionRequest| {
        values! { [Send + Sync]:
            finder.ask(|_| future::ok(1)),
            finder.session(exchange),
            finder.run(request, exchange),
            finder.read("x", exchange),
        }
    };
    let _ = |raft: &mut Raft<MemoryLog>| {
        values! { [Send + 'static]:
            raft.replicate::<Counters>().1,
            raft.state_machine(0_u8, |_, _| "x").1,
        }
    };
    let _ = |node: fn() -> Replicated<Counters>, config: fn() -> ReplicaConfig| {
        values! { [Send + 'static]:
            node().run(future::ready(()), future::ready(())),
        }
        values! { [Send + Sync + 'static]:
            Replicated::<Counters>::restore(config(), "file"),
        }
    };
    let _ = |handle: &ReplicaHandle| {
        values! { [Send + Sync + 'static]:
            handle.ended(),
        }
    };
}

#[test]
fn the_futures_of_views_and_states_keep_their_auto_traits() {
    let _ = |view: &mut Leadership, token: Token| {
        values! { [Send + Sync]:
            view.elected(),
            view.lost(token),
            view.changed(),
            view.route(SECOND),
            view.owner_address(SECOND),
            view.owner_changed("a"),
        }
    };
    let _ = |term: &mut Term| {
        values! { [Send + Sync]:
            term.ending(),
            term.tick(SECOND),
        }
        values! { [Send + Sync + 'static]:
            term.expiring(SECOND),
            term.shutdown_signal(),
        }
    };
    let _ = |state: &Stateful<u8>, states: &StatefulShares<u8>, guard: &RouteGuard| {
        values! { [Send + Sync]:
            state.route(SECOND),
            states.route("a", SECOND),
            states.shares().owner_changed("a", "b"),
            guard.nested(state.route(SECOND)),
            guard.ending(),
            guard.lost(),
        }
    };
    let _ = |view: &Leadership, shares: &Shares| {
        values! { [Send + Sync + 'static]:
            view.with_state(async |_| Ok(0), async |_, _: &u8| Ok(())).1,
            shares.with_state(async |_, _| Ok(0), async |_, _, _: &u8| Ok(())).1,
        }
    };
}
