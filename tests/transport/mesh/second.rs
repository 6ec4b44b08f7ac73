//! Two connections with one peer: a firewall has dropped the first one, or another node uses the peer's id.
//!
//! The network is in memory and the time is virtual, so these tests do not depend on the machine.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use bytes::BytesMut;
use futures::SinkExt;
use futures::channel::mpsc;
use futures::{future, stream};
use streamraft::codec::{MessageCodec, Wire};
use streamraft::groups::Groups;
use streamraft::raft::{AppendEntries, LogHeader, LogLimits, MemoryLog, Raft, RaftMessage};
use streamraft::store::{MemoryStore, VoteStore};
use streamraft::transport::{MeshStats, PeerAddr};
use streamraft::{
    Leadership, LogPosition, MembershipVersion, Message, MessageKind, Node, NodeState, NodeType,
    Over,
};
use support::sample;
use tokio::io::{
    AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, ReadBuf, duplex,
};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::codec::Decoder;

use crate::mesh::net::{CLUSTER, Config, Duration, Mesh, StreamExt, TinyRaft};

const S: Duration = Duration::from_secs(1);
const MS: Duration = Duration::from_millis(1);

/// A direction through the network: from one host to another.
type Way = [u64; 2];

/// Connections in memory, with a firewall that can forget them.
#[derive(Clone, Default)]
struct Network(Arc<Mutex<Hosts>>);

#[derive(Default)]
struct Hosts {
    listeners: BTreeMap<u64, mpsc::UnboundedSender<Line>>,
    /// How often the firewall has forgotten the connections of each direction.
    forgotten: BTreeMap<Way, u64>,
    /// Hosts that vanished without closing connections. Dials to them never end.
    gone: Vec<u64>,
    /// A host whose node runs only every 300 ms.
    slow: Option<u64>,
    /// The addresses of the other cluster, from 11 on, now belong to hosts 1 to 3.
    are_reused: bool,
    /// Even the leader's connections are mostly silent.
    has_rare_heartbeats: bool,
}

/// One end of a connection.
struct Line {
    io: DuplexStream,
    way: Way,
    born: u64,
    network: Network,
}

impl Network {
    fn forgotten(&self, way: Way) -> u64 {
        let hosts = self.0.lock().unwrap();
        hosts.forgotten.get(&way).copied().unwrap_or_default()
    }

    /// Forgets the connections between these hosts. They stay open, but carry nothing any more.
    fn forget(&self, some: &[u64], others: &[u64]) {
        let mut hosts = self.0.lock().unwrap();
        for (one, other) in some
            .iter()
            .flat_map(|one| others.iter().map(move |other| (one, other)))
        {
            for way in [[*one, *other], [*other, *one]] {
                *hosts.forgotten.entry(way).or_default() += 1;
            }
        }
    }

    /// Accepts the connections to this host.
    fn listen(&self, host: u64) -> mpsc::UnboundedReceiver<Line> {
        let (listener, incoming) = mpsc::unbounded();
        self.0.lock().unwrap().listeners.insert(host, listener);
        incoming
    }

    async fn dial(&self, from: u64, mut to: u64) -> io::Result<Line> {
        if self.0.lock().unwrap().are_reused {
            to %= 10;
        }
        if self.0.lock().unwrap().gone.contains(&to) {
            return future::pending().await;
        }
        let (here, there) = duplex(1 << 16);
        let line = |io, way| Line {
            io,
            way,
            born: self.forgotten(way),
            network: self.clone(),
        };
        let (here, there) = (line(here, [from, to]), line(there, [to, from]));
        let hosts = self.0.lock().unwrap();
        let listener = hosts.listeners.get(&to);
        let sent = listener.map(|listener| listener.unbounded_send(there).is_ok());
        if sent == Some(true) {
            Ok(here)
        } else {
            Err(io::ErrorKind::ConnectionRefused.into())
        }
    }

    /// The mesh of a node on this host. Its peers are on the neighbouring hosts.
    fn mesh<M: Wire>(&self, cluster: &str, host: u64) -> Mesh<u64, M> {
        let incoming = self.listen(host);
        let incoming = incoming.map(|line| Ok(future::ready(Ok(line))));
        let network = self.clone();
        let dial = move |addr: PeerAddr| {
            let network = network.clone();
            async move {
                let to = addr.to_string().parse().unwrap();
                network.dial(host, to).await
            }
        };
        let first = host / 10 * 10;
        let mesh = Mesh::builder(cluster, host % 10)
            .seed(host)
            .peers((1..=3).map(|id| (id, (first + id).to_string())));
        mesh.carrying().build_over(incoming, dial).unwrap()
    }
}

impl Line {
    fn is_forgotten(&self) -> bool {
        self.network.forgotten(self.way) > self.born
    }
}

impl AsyncRead for Line {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_forgotten() {
            return Poll::Pending;
        }
        Pin::new(&mut self.io).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Line {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.is_forgotten() {
            return Poll::Ready(Ok(bytes.len()));
        }
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

/// The latest state of a running node.
#[derive(Clone, Copy, Default)]
struct Shown {
    leads: bool,
    stats: MeshStats,
}

struct Running {
    id: u64,
    shown: Arc<Mutex<Shown>>,
    task: JoinHandle<()>,
}

impl Running {
    fn leads(&self) -> bool {
        self.shown.lock().unwrap().leads
    }

    fn stats(&self) -> MeshStats {
        self.shown.lock().unwrap().stats
    }
}

/// Starts a node of some kind. Node N is on host N, or on host N + 10 in the other cluster.
type Start = fn(&Network, u64) -> Running;

/// Every kind of node. Their messages carry different information about the sender's cluster.
const KINDS: [(&str, Start); 4] = [
    ("plain", |network, host| {
        let node = |config| TinyRaft::new(config).unwrap();
        start(network, host, node, |node| leads(node.state()))
    }),
    ("durable", |network, host| {
        let node = |config| TinyRaft::new(config).unwrap().durable(MemoryStore::new());
        start(network, host, node, |node| leads(node.state()))
    }),
    ("raft", |network, host| {
        let node = |config| Raft::new(config, LogLimits::default(), MemoryLog::<u64>::new());
        start(
            network,
            host,
            |config| node(config).unwrap(),
            |node| leads(node.state()),
        )
    }),
    ("groups", |network, host| {
        let node = |config: Config<u64>| {
            let mut groups = Groups::<u64, u64>::new(&config).unwrap();
            groups.insert(7, config).unwrap();
            groups
        };
        start(network, host, node, |node| {
            node.state(&7).is_some_and(|state| leads(&state))
        })
    }),
];

fn leads(state: &NodeState<u64>) -> bool {
    state.node_type() == NodeType::Leader && state.lease().is_some()
}

fn start<N>(
    network: &Network,
    host: u64,
    node: impl Fn(Config<u64>) -> N,
    leads: impl Fn(&N) -> bool + Send + 'static,
) -> Running
where
    N: Node<Id = u64, State: Send, Failure: Debug + Send> + Unpin + Send + 'static,
    N::Message: Wire<Key: Send> + Unpin + Send + 'static,
{
    let id = host % 10;
    let config = Config::with_id(id, 1..=3).unwrap();
    let config = config.cluster(CLUSTER).seed(host);
    let mut node = Over::new(node(config), network.mesh::<N::Message>(CLUSTER, host));
    let shown = Arc::new(Mutex::new(Shown::default()));
    let (shows, network) = (Arc::clone(&shown), network.clone());
    let task = tokio::spawn(async move {
        let mut ticks = tokio::time::interval(MS * 20);
        loop {
            tokio::select! {
                state = node.next() => drop(state.unwrap().unwrap()),
                _ = ticks.tick() => *shows.lock().unwrap() = Shown {
                    leads: leads(node.get_ref()),
                    stats: *node.transport().stats(),
                },
            }
            if network.0.lock().unwrap().slow == Some(host) {
                sleep(MS * 300).await;
            }
        }
    });
    Running { id, shown, task }
}

/// Three nodes on their own network. Returns after one has led for a while.
async fn cluster(network: &Network, start: Start, hosts: [u64; 3]) -> Vec<Running> {
    let nodes = hosts.map(|host| start(network, host));
    sleep(S * 4).await;
    assert_eq!(nodes.iter().filter(|node| node.leads()).count(), 1);
    nodes.into()
}

fn leader(nodes: &[Running]) -> u64 {
    nodes.iter().find(|node| node.leads()).unwrap().id
}

/// The longest time without a leader, and the ids of all leaders.
async fn watch(nodes: &[Running], span: Duration) -> (Duration, Vec<u64>) {
    let began = Instant::now();
    let (mut led, mut longest, mut leaders) = (began, Duration::ZERO, Vec::new());
    while began.elapsed() < span {
        sleep(MS * 10).await;
        if let Some(leader) = nodes.iter().find(|node| node.leads()) {
            led = Instant::now();
            if leaders.last() != Some(&leader.id) {
                leaders.push(leader.id);
            }
        }
        longest = longest.max(led.elapsed());
    }
    (longest, leaders)
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn forgotten_connections_are_replaced_before_the_lease_ends() {
    for (kind, start) in KINDS {
        let network = Network::default();
        let nodes = cluster(&network, start, [1, 2, 3]).await;
        let first = leader(&nodes);
        for at in 0..10 {
            // Each round cuts at another moment between two heartbeats.
            sleep(MS * 10 * at).await;
            network.forget(&[1, 2, 3], &[1, 2, 3]);
            let (longest, leaders) = watch(&nodes, S * 7).await;
            println!("{kind}: nobody led for {longest:?}; {first}, then {leaders:?}");
            assert!(longest < MS * 50, "{longest:?}");
            assert_eq!(leaders, [first]);
        }
        for node in nodes {
            assert_eq!(node.stats().contested, 0, "{:?}", node.stats());
            node.task.abort();
        }
    }
}

/// Two followers exchange nothing while there is a leader, so they have not noticed that their connection is lost.
#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_leader_is_replaced_although_its_followers_have_lost_their_connection() {
    for (kind, start) in KINDS {
        for hands_over in [true, false] {
            let network = Network::default();
            let mut nodes = cluster(&network, start, [1, 2, 3]).await;
            let first = leader(&nodes);
            let rest: Vec<u64> = (1..=3).filter(|id| *id != first).collect();
            network.forget(&rest[..1], &rest[1..]);
            if !hands_over {
                network.0.lock().unwrap().gone.push(first);
                network.forget(&[first], &rest);
            }
            let place = nodes.iter().position(|node| node.id == first).unwrap();
            nodes.remove(place).task.abort();
            let (longest, leaders) = watch(&nodes, S * 3).await;
            println!("{kind}, hands over: {hands_over}; nobody led for {longest:?}; {leaders:?}");
            assert!(longest < S, "{longest:?}");
            assert_eq!(leaders.len(), 1);
            nodes.iter().for_each(|node| node.task.abort());
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_healthy_peer_is_never_dialled_twice_and_a_slow_or_dead_one_is_dialled_rarely() {
    for (kind, start) in KINDS {
        let network = Network::default();
        let nodes = cluster(&network, start, [1, 2, 3]).await;
        let stats = || -> Vec<_> { nodes.iter().map(Running::stats).collect() };
        let healthy = stats();
        watch(&nodes, S * 20).await;
        assert_eq!(healthy, stats());

        let first = leader(&nodes);
        let dialled = |stats: &[MeshStats]| stats[first as usize - 1].dialled;
        let other = first % 3 + 1;
        network.0.lock().unwrap().slow = Some(other);
        watch(&nodes, S * 30).await;
        let slow = stats();
        let to_slow = dialled(&slow) - dialled(&healthy);

        network.0.lock().unwrap().gone.push(other);
        network.forget(&[other], &[1, 2, 3]);
        nodes[other as usize - 1].task.abort();
        watch(&nodes, S * 30).await;
        let to_dead = dialled(&stats()) - dialled(&slow);
        println!("{kind}: dialled {to_slow} and {to_dead} times in half a minute");
        // Dials at the start, and then once per idle timeout of 5 s.
        assert!(to_slow <= 7, "{to_slow}");
        // Each dial takes the handshake timeout of 2 s, followed by a pause.
        assert!((10..=15).contains(&to_dead), "{to_dead}");
        nodes.iter().for_each(|node| node.task.abort());
    }
}

/// A node of another cluster has a reused address or a wrong peer list. It must not take part, and nobody may lose a
/// connection because of it.
#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_replica_of_another_cluster_with_the_same_names_disturbs_nobody() {
    for (kind, start) in KINDS {
        // The stray node is the leader, then a follower.
        for id in [1, 3] {
            let network = Network::default();
            let mut other = cluster(&network, start, [11, 12, 13]).await;
            let stray = other.remove(id - 1);
            other.iter().for_each(|node| node.task.abort());
            let nodes = cluster(&network, start, [1, 2, 3]).await;
            let first = leader(&nodes);
            network.0.lock().unwrap().are_reused = true;
            let (longest, leaders) = watch(&nodes, S * 6).await;
            println!(
                "{kind}: {id} is stray, {first} leads; nobody led for {longest:?}; {leaders:?}"
            );
            assert_eq!((longest < MS * 50, &*leaders), (true, &[first][..]));
            assert!(!stray.leads());
            stray.task.abort();
            nodes.iter().for_each(|node| node.task.abort());
        }
    }
}

/// A node of the first release uses each new connection at once, and closes the previous one.
#[tokio::test(start_paused = true)]
async fn a_node_of_the_first_release_can_change_its_connection_and_follows_a_change() {
    let said = sample::conversation("3335a9c");
    let decode = |index: usize| {
        let mut bytes = BytesMut::from(&*said[index].1);
        let mut codec = MessageCodec::<RaftMessage<u64>>::new();
        codec.decode(&mut bytes).unwrap().unwrap()
    };
    let (hello, heartbeat, question, answer) = (&said[0].1, &said[6].1, decode(2), decode(7));

    let network = Network::default();
    let mut dialled = network.listen(1);
    let (mut sink, stream) = network.mesh::<RaftMessage<u64>>("kv", 3).split();
    let (heard, mut hears) = mpsc::unbounded();
    let polling = tokio::spawn(stream.map(Ok).forward(heard));
    let mut hears = async || {
        while hears.next().await.unwrap().unwrap().1 != decode(6) {}
    };

    let mut first = dialled.next().await.unwrap();
    first.write_all(hello).await.unwrap();
    for _ in 0..10 {
        first.write_all(heartbeat).await.unwrap();
        hears().await;
        sleep(S).await;
    }
    // The peer does not answer a question on this connection, so the mesh dials again.
    first.write_all(heartbeat).await.unwrap();
    hears().await;
    let asked = Instant::now();
    sink.send((1, question)).await.unwrap();
    let mut second = dialled.next().await.unwrap();
    assert!(asked.elapsed() < MS * 300, "{:?}", asked.elapsed());
    second.write_all(hello).await.unwrap();
    drop(first);
    second.write_all(heartbeat).await.unwrap();
    hears().await;

    // The peer has lost that connection without noticing a close, so it dials again.
    let mut third = network.dial(1, 3).await.unwrap();
    third.write_all(hello).await.unwrap();
    third.write_all(heartbeat).await.unwrap();
    hears().await;
    sink.send((1, answer)).await.unwrap();
    let (expected, mut got) = (&said[7].1, Vec::new());
    while !got.ends_with(expected) {
        assert!(third.read_buf(&mut got).await.unwrap() > 0);
    }
    polling.abort();
}

/// On a slow link, a peer doubts its connection and replaces it. The old one still delivers its backlog for a second.
#[tokio::test(start_paused = true)]
async fn a_peer_that_replaces_its_connection_is_no_duplicate() {
    let plain = Message::new(1, MembershipVersion::new(1, 2), MessageKind::TimeoutNow);
    let (mut proven, mut header) = (plain.clone(), LogHeader::new(1, 0));
    (proven.cluster_id, header.cluster_id) = (7, 7);
    let (plain, proven) = (RaftMessage::Election(plain), RaftMessage::Election(proven));
    let entries = AppendEntries::new(header, LogPosition::default(), 0, None);
    for message in [&proven, &RaftMessage::AppendEntries(entries), &plain] {
        let (log, _guard) = support::traces::listen(tracing::Level::WARN);
        let network = Network::default();
        let mut mesh = network.mesh::<RaftMessage<u64>>(CLUSTER, 3);
        mesh.remove_peer(&2); // it never starts, which has its own warning
        mesh.feed((2, proven.clone())).await.unwrap();
        let polling = tokio::spawn(mesh.count());
        let peer = Mesh::builder(CLUSTER, 1_u64).build().unwrap();
        let dial = async || {
            let (hello, line) = (peer.hello(), network.dial(1, 3).await);
            hello.handshake_carrying(line.unwrap()).await.unwrap().1
        };
        let mut current = dial().await;
        for _ in 0..4 {
            let mut old = Some(std::mem::replace(&mut current, dial().await));
            for step in 0..52 {
                old = old.filter(|_| step < 10);
                if let Some(old) = &mut old {
                    let _ = old.send(message.clone()).await;
                }
                if current.send(message.clone()).await.is_err() {
                    assert_eq!(*message, plain, "the peer's new connection was closed");
                    current = dial().await;
                }
                sleep(MS * 100).await;
            }
        }
        assert_eq!(log.lines(), [""; 0], "{message:?}");
        polling.abort();
    }
}

/// Starts a node of this cluster with the data on this disk. Its task returns the errors of its mesh.
fn start_on(network: &Network, host: u64, disk: &MemoryStore<u64>) -> Process {
    let config = Config::with_id(host % 10, 1..=3).unwrap().cluster(CLUSTER);
    let config = match network.0.lock().unwrap().has_rare_heartbeats {
        true => config.election_timeout(S * 2).heartbeat_interval(MS * 500),
        false => config,
    };
    let node = TinyRaft::new(config.seed(host).restore(disk.saved())).unwrap();
    let node = node.durable(disk.clone());
    let view = node.leadership();
    let errors = node.over(network.mesh(CLUSTER, host));
    let outcome = stream::once(errors.outcome()).filter_map(|it| future::ready(it.err()));
    let errors = errors.filter_map(|it| future::ready(it.err().map(|it| it.to_string())));
    let errors = errors.chain(outcome.map(|it| it.to_string()));
    (view, tokio::spawn(errors.collect()))
}

type Process = (Leadership<u64>, JoinHandle<Vec<String>>);

/// Returns the disks and the processes of a cluster, and the index of its leader.
async fn durable_cluster(network: &Network) -> ([MemoryStore<u64>; 3], [Process; 3], usize) {
    let disks = [(); 3].map(|()| MemoryStore::new());
    let nodes = [1, 2, 3].map(|host| start_on(network, host, &disks[host as usize - 1]));
    sleep(S * 10).await;
    let leader = nodes.iter().position(|it| it.0.is_leader()).unwrap();
    network.0.lock().unwrap().are_reused = true;
    (disks, nodes, leader)
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_copy_of_a_running_node_is_shut_out_and_says_why() {
    for (offset, has_rare_heartbeats) in (0..3).flat_map(|it| [(it, false), (it, true)]) {
        let (log, _guard) = support::traces::listen(tracing::Level::WARN);
        let network = Network::default();
        network.0.lock().unwrap().has_rare_heartbeats = has_rare_heartbeats;
        let (disks, nodes, leader) = durable_cluster(&network).await;
        let (copied, token) = ((leader + offset) % 3, nodes[leader].0.token());
        let mut disk = MemoryStore::new();
        let saved = disks[copied].saved().unwrap();
        let saving = future::poll_fn(|cx| Pin::new(&mut disk).poll_save(cx, &saved));
        saving.await.unwrap();
        let (_, copy) = start_on(&network, copied as u64 + 11, &disk);
        let errors = tokio::time::timeout(S * 6, copy).await.unwrap().unwrap();
        let reason = "is connected to another live process with this node's id";
        assert!(errors[0].contains(reason), "{errors:?}");
        assert_eq!(errors.last(), Some(&streamraft::Error::ShutOut.to_string()));
        sleep(S * 20).await;
        assert!(log.count("two nodes have this id") > 0);
        assert_eq!(nodes[leader].0.token(), token);
        assert!(nodes.iter().all(|it| !it.1.is_finished()));
        nodes.iter().for_each(|it| it.1.abort());
    }
}

/// Without a store, the second process may be a replacement that has started early.
#[tokio::test(start_paused = true)]
async fn a_second_process_without_a_store_waits_until_the_first_has_exited() {
    let (log, _guard) = support::traces::listen(tracing::Level::WARN);
    let (network, start) = (Network::default(), KINDS[0].1);
    let mut nodes = cluster(&network, start, [1, 2, 3]).await;
    network.0.lock().unwrap().are_reused = true;
    let (first, index) = (leader(&nodes), leader(&nodes) as usize % 3);
    let second = start(&network, index as u64 + 11);
    assert_eq!(watch(&nodes, S * 6).await.1, [first]);
    assert!(log.count("two nodes have this node's id") > 0);
    std::mem::replace(&mut nodes[index], second).task.abort();
    nodes.remove((index + 1) % 3).task.abort();
    sleep(S * 6).await;
    assert!(nodes.iter().any(Running::leads));
}

/// The host loses power, so its connections stay open. The restarted node is needed for the quorum.
#[tokio::test(start_paused = true)]
async fn a_node_that_restarts_behind_a_half_open_connection_rejoins_at_once() {
    let network = Network::default();
    let (disks, nodes, leader) = durable_cluster(&network).await;
    let (index, host) = ((leader + 1) % 3, (leader as u64 + 1) % 3 + 1);
    network.forget(&[host], &[1, 2, 3]);
    nodes[index].1.abort();
    // Only the restarted node can dial.
    network.0.lock().unwrap().gone.push(host);
    let (mut view, task) = start_on(&network, host, &disks[index]);
    let began = Instant::now();
    while view.changed().await.unwrap().leader().is_none() {}
    assert!(began.elapsed() < MS * 300, "{:?}", began.elapsed());
    sleep(S * 10).await;
    assert!(!task.is_finished());
}
