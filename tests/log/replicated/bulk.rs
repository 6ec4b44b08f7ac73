//! Bulk data costs no lease on a slow link, and crosses each transport with its default settings.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::BytesMut;
use futures::channel::mpsc;
use futures::future::{self, join, ready, try_join_all};
use futures::{FutureExt, Sink, SinkExt, Stream, StreamExt, TryStreamExt, stream};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};
use streamraft::codec::{Frame, FrameCodec, MessageCodec};
use streamraft::raft::{LogHeader, LogLimits, MemoryLog, Part, Raft, RaftMessage, Whole};
use streamraft::replicated::{ReplicatedHandle, RequestError, StateMachine};
use streamraft::transport::{Both, Mesh, PeerAddr, Router};
use streamraft::{Config, Leadership, Term};
use support::traces::listen;
use tokio::io::{DuplexStream, duplex};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::codec::{Decoder, Encoder, Framed, LinesCodec, LinesCodecError};
use tracing::Level;

use super::{Bank, pad, three};
use crate::ms;

type Letter = (u64, RaftMessage<u64>);

/// The largest command, less its session and its encoding.
const LARGEST: usize = (1 << 20) - 64;

/// An earlier release of the bank, which knows only one command.
#[derive(Default, Serialize, Deserialize)]
struct Earlier(Bank);

#[derive(Serialize, Deserialize)]
enum EarlierCommand {
    Pad(String),
}

impl StateMachine for Earlier {
    type Command = EarlierCommand;
    type Answer = u64;

    fn apply(&mut self, _: EarlierCommand, _: u32) -> u64 {
        self.0.total()
    }
}

/// Nodes with default settings and a job.
#[derive(Default)]
struct Cluster {
    /// The leader comes first.
    nodes: Vec<(u64, Leadership<u64>, ReplicatedHandle<Bank>)>,
    /// The further nodes, which run the earlier release.
    earlier: Vec<(Leadership<u64>, ReplicatedHandle<Earlier>)>,
    job_starts: Arc<AtomicU64>,
    longest_lease_ms: Arc<AtomicU64>,
}

impl Cluster {
    async fn over<T, R>(limits: LogLimits, transports: Vec<T>, earlier: u64) -> Self
    where
        T: Stream<Item = Result<Letter, R>> + Sink<Letter> + Send + 'static,
        T::Error: std::fmt::Display + Send,
        R: std::fmt::Display + Send + 'static,
    {
        let (mut cluster, count) = (Self::default(), transports.len() as u64);
        for (id, transport) in (0..).zip(transports) {
            let config = Config::with_id(id, 0..count).unwrap().seed(id);
            let mut raft = Raft::new(config, limits, MemoryLog::new()).unwrap();
            if earlier & 1 << id != 0 {
                let (bank, applying) = raft.replicate();
                cluster.earlier.push((raft.leadership(), bank));
                tokio::spawn(applying);
            } else {
                let (bank, applying) = raft.replicate();
                cluster.nodes.push((id, raft.leadership(), bank));
                tokio::spawn(applying);
            }
            let (starts, longest) = (cluster.job_starts.clone(), cluster.longest_lease_ms.clone());
            let job = raft.leadership().each(move |mut term: Term<u64>| {
                starts.fetch_add(1, Relaxed);
                async move { term.ending().await }
            });
            let node = raft.over(transport).for_each(move |state| {
                let lease = state.ok().and_then(|it| it.lease_duration());
                longest.fetch_max(lease.unwrap_or_default().as_millis() as u64, Relaxed);
                ready(())
            });
            tokio::spawn(join(job, node));
        }
        let caught_up = try_join_all(cluster.nodes.iter().map(|it| it.2.caught_up()));
        caught_up.await.unwrap();
        sleep(ms(1_000)).await;
        cluster.nodes.sort_by_key(|it| !it.1.is_leader());
        cluster
    }

    /// Each of these nodes writes `count` commands of `len` bytes, up to 500 at a time. Returns how long that takes.
    async fn write(&self, through: &[usize], count: usize, len: usize) -> Duration {
        let began = Instant::now();
        let all = through.iter().map(|at| {
            let writes = stream::iter(0..count).map(|_| self.nodes[*at].2.write(pad(len)));
            writes.buffer_unordered(500).try_collect::<Vec<_>>()
        });
        try_join_all(all).await.unwrap();
        began.elapsed()
    }

    /// Waits until all nodes have all entries, and checks that the job has never stopped.
    async fn assert_undisturbed(&self) {
        let reads = self.nodes.iter().map(|it| it.2.read(Bank::total));
        try_join_all(reads).await.unwrap();
        assert_eq!(self.job_starts.load(Relaxed), 1);
        assert!(self.nodes[0].1.is_leader() || self.earlier.iter().any(|it| it.0.is_leader()));
    }
}

/// Each node has one uplink with an endless buffer, in which nothing overtakes. Frames have the default limit.
#[derive(Default)]
struct Network {
    mbit: AtomicU64,
    latency: Duration,
    loss: f64,
    /// How many messages in 100 arrive 2 ms late, so that later ones overtake them.
    late: u32,
    /// Behaves like the links of a bare `Replication`, which says that it is one, needs long frames and answers no marks.
    is_old: AtomicBool,
    /// One bit for each node that receives nothing.
    deaf: AtomicU64,
    carried: AtomicU64,
    /// One bit for each node that runs the earlier release of the bank.
    earlier: u64,
}

impl Network {
    fn new(mbit: u64) -> Self {
        Self {
            mbit: mbit.into(),
            ..Self::default()
        }
    }

    async fn start(self, count: u64, limits: LogLimits) -> (Cluster, Arc<Self>) {
        let network = Arc::new(self);
        let (inboxes, received): (Vec<_>, Vec<_>) = (0..count).map(|_| mpsc::unbounded()).unzip();
        let transports = (0..).zip(received).map(|(id, received)| {
            let (uplink, sent) = mpsc::unbounded();
            let ((wire, mut arriving), inboxes) = (mpsc::unbounded(), inboxes.clone());
            tokio::spawn(Arc::clone(&network).transmit(id, sent, wire, inboxes.clone()));
            tokio::spawn(async move {
                while let Some((at, (to, message))) = arriving.next().await {
                    if at > Instant::now() {
                        sleep_until(at).await;
                    }
                    inboxes[to as usize].unbounded_send((id, message)).unwrap();
                }
            });
            Both::new(received.map(Ok::<_, io::Error>), uplink)
        });
        let cluster = Cluster::over(limits, transports.collect(), network.earlier).await;
        (cluster, network)
    }

    async fn transmit(
        self: Arc<Self>,
        id: u64,
        mut sent: mpsc::UnboundedReceiver<Letter>,
        wire: mpsc::UnboundedSender<(Instant, Letter)>,
        inboxes: Vec<mpsc::UnboundedSender<Letter>>,
    ) {
        let (mut free_at, mut rng) = (Instant::now(), StdRng::seed_from_u64(id));
        while let Some((to, mut message)) = sent.next().await {
            let (mut codec, mut frame) = (MessageCodec::new(), BytesMut::new());
            if self.is_old.load(Relaxed) {
                codec = codec.max_frame_len(LogLimits::default().frame_len());
                match &mut message {
                    RaftMessage::Receipt(_) => continue,
                    RaftMessage::Election(it) => {
                        it.profile.iter_mut().for_each(|it| it.is_bare = true);
                    }
                    _ => {}
                }
            }
            codec.encode(message, &mut frame).unwrap();
            let len = frame.len() as u64;
            self.carried.fetch_add(len, Relaxed);
            let time = Duration::from_nanos(len * 8_000 / self.mbit.load(Relaxed));
            free_at = free_at.max(Instant::now()) + time;
            let letter = (to, codec.decode(&mut frame).unwrap().unwrap());
            if !rng.random_bool(self.loss) && self.deaf.load(Relaxed) & 1 << to == 0 {
                let arrival = free_at + self.latency;
                if self.late > 0 && rng.random_ratio(self.late, 100) {
                    let inbox = inboxes[to as usize].clone();
                    let deliver = move |()| inbox.unbounded_send((id, letter.1)).is_ok();
                    tokio::spawn(sleep_until(arrival + ms(2)).map(deliver));
                } else {
                    wire.unbounded_send((arrival, letter)).unwrap();
                }
            }
        }
    }
}

/// Checks that the writes neither restart the job nor slow down a failover, and that the leader's uplink is hardly ever idle.
async fn write_at_20_mbit(nodes: u64, through: &[usize], count: usize, len: usize) {
    let (cluster, _) = Network::new(20).start(nodes, LogLimits::default()).await;
    let took = cluster.write(through, count, len).await;
    cluster.assert_undisturbed().await;
    assert_eq!(cluster.longest_lease_ms.load(Relaxed), 500);
    let copies = (nodes as usize - 1) * through.len() + usize::from(through != [0]);
    let ideal = ms((copies * count * (len + 40) / 2_500) as u64);
    println!("{nodes} nodes, {count} x {len} bytes through {through:?}: {took:?} of {ideal:?}");
    assert!(took < ideal * 5 / 4, "{took:?} instead of {ideal:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn the_largest_write_costs_no_lease_at_20_mbit() {
    for nodes in [3, 5] {
        write_at_20_mbit(nodes, &[0], 1, LARGEST).await;
        write_at_20_mbit(nodes, &[1], 1, LARGEST).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn large_writes_through_all_followers_cost_no_lease() {
    write_at_20_mbit(3, &[1, 2], 1, LARGEST).await;
    write_at_20_mbit(5, &[1, 2, 3, 4], 1, LARGEST).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_flood_of_small_writes_costs_no_lease() {
    write_at_20_mbit(3, &[0], 1_000, 2_000).await;
    write_at_20_mbit(5, &[0], 1_000, 2_000).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_long_flood_through_all_nodes_costs_no_lease() {
    write_at_20_mbit(3, &[0, 1, 2], 8_000, 1_000).await;
    write_at_20_mbit(5, &[0, 1, 2, 3, 4], 4_000, 1_000).await;
    write_at_20_mbit(7, &[0], 2, LARGEST).await;
}

/// Large commands go to the earlier release for a check, over links between followers too. Those have no heartbeats.
async fn check_large_commands(network: Network, nodes: u64, count: usize) -> Cluster {
    let (log, _guard) = listen(Level::WARN);
    let (cluster, _) = network.start(nodes, LogLimits::default()).await;
    for at in 0..cluster.nodes.len().min(2) {
        cluster.write(&[at], count, LARGEST).await;
        let unknown = super::Command::Note("x".repeat(LARGEST));
        let refused = cluster.nodes[at].2.write(unknown).await;
        assert!(
            matches!(refused, Err(RequestError::Invalid(_))),
            "{refused:?}"
        );
        // The links are idle for longer than a node waits for a silent peer.
        sleep(ms(3_000)).await;
    }
    cluster.assert_undisturbed().await;
    assert_eq!(log.count("has not checked"), 0, "{:#?}", log.lines());
    cluster
}

async fn check_at_20_mbit(nodes: u64, earlier: u64, count: usize) {
    let network = Network {
        earlier,
        ..Network::new(20)
    };
    let cluster = check_large_commands(network, nodes, count).await;
    assert_eq!(cluster.longest_lease_ms.load(Relaxed), 500, "{earlier:b}");
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn the_check_of_large_commands_costs_no_lease_while_releases_differ() {
    check_at_20_mbit(3, 0b011, 3).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn it_costs_no_lease_whichever_members_run_the_other_release() {
    check_at_20_mbit(3, 0b110, 3).await;
    check_at_20_mbit(3, 0b100, 1).await;
    check_at_20_mbit(5, 0b1111, 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_large_command_is_checked_over_a_transport_that_loses_messages() {
    let network = Network {
        earlier: 1,
        loss: 0.05,
        ..Network::new(1_000)
    };
    check_large_commands(network, 3, 1).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_member_of_another_release_that_has_missed_a_large_command_checks_later_ones() {
    let network = Network {
        earlier: 0b11000,
        ..Network::new(100)
    };
    let (cluster, network) = network.start(5, LogLimits::default()).await;
    assert!(cluster.nodes[0].1.is_leader());
    network.deaf.store(0b01000, Relaxed);
    cluster.write(&[2], 2, LARGEST).await;
    sleep(ms(3_000)).await;
    network.deaf.store(0, Relaxed);
    sleep(ms(3_000)).await;
    network.deaf.store(0b10000, Relaxed);
    let unknown = super::Command::Note("x".repeat(LARGEST));
    let refused = cluster.nodes[2].2.write(unknown).await;
    assert!(
        matches!(refused, Err(RequestError::Invalid(_))),
        "{refused:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_link_that_was_fast_earlier_is_not_flooded() {
    let (cluster, network) = Network::new(1_000).start(3, LogLimits::default()).await;
    assert!(cluster.write(&[0], 2, LARGEST).await < ms(50));
    sleep(ms(5_000)).await;
    network.mbit.store(20, Relaxed);
    cluster.write(&[0], 1, LARGEST).await;
    cluster.assert_undisturbed().await;
}

#[tokio::test(start_paused = true)]
async fn a_long_fast_link_carries_the_largest_write_in_one_round_trip_once_it_is_measured() {
    let network = Network {
        latency: ms(40),
        ..Network::new(1_000)
    };
    let (cluster, _) = network.start(3, LogLimits::default()).await;
    let first = cluster.write(&[0], 1, LARGEST).await;
    cluster.write(&[0], 1, LARGEST).await;
    let third = cluster.write(&[0], 1, LARGEST).await;
    assert!(first < ms(7 * 80) && third < ms(110), "{first:?} {third:?}");
}

#[tokio::test(start_paused = true)]
async fn messages_that_overtake_each_other_hardly_slow_a_long_link() {
    let mut took = Vec::new();
    for late in [0, 10] {
        let network = Network {
            latency: ms(75),
            late,
            ..Network::new(1_000)
        };
        let (cluster, _) = network.start(3, LogLimits::default()).await;
        took.push(cluster.write(&[1], 3, LARGEST).await);
    }
    assert!(took[1] < took[0] * 3 / 2, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_returning_follower_gets_a_large_entry_once() {
    let (cluster, network) = Network::new(20).start(3, LogLimits::default()).await;
    cluster.write(&[0], 1, 10).await;
    cluster.assert_undisturbed().await;
    network.deaf.store(1 << cluster.nodes[2].0, Relaxed);
    cluster.write(&[0], 1, LARGEST).await;
    sleep(ms(2_000)).await;
    network.carried.store(0, Relaxed);
    network.deaf.store(0, Relaxed);
    cluster.assert_undisturbed().await;
    sleep(ms(2_000)).await;
    assert!(network.carried.load(Relaxed) < 1_200_000);
}

#[tokio::test(start_paused = true)]
async fn the_largest_write_crosses_a_transport_that_loses_messages() {
    let network = Network {
        loss: 0.05,
        ..Network::new(1_000)
    };
    let (cluster, _) = network.start(3, LogLimits::default()).await;
    cluster.write(&[0, 1], 1, LARGEST).await;
    cluster.assert_undisturbed().await;
}

#[tokio::test(start_paused = true)]
async fn peers_that_say_they_are_bare_get_whole_messages() {
    let network = Network {
        is_old: true.into(),
        ..Network::new(1_000)
    };
    let (cluster, network) = network.start(3, LogLimits::default()).await;
    assert!(cluster.write(&[0], 1, LARGEST).await < ms(50));
    assert!(cluster.write(&[1], 1, LARGEST).await < ms(550));
    network.is_old.store(false, Relaxed);
    network.mbit.store(20, Relaxed);
    sleep(ms(1_500)).await;
    cluster.write(&[0, 1], 1, LARGEST).await;
    cluster.assert_undisturbed().await;
}

#[tokio::test(start_paused = true)]
async fn a_higher_limit_for_proposals_needs_no_longer_frames() {
    let limits = LogLimits::default().proposal(10 << 20);
    let (cluster, _) = Network::new(1_000).start(2, limits).await;
    cluster.write(&[0], 1, 9 << 20).await;
    cluster.assert_undisturbed().await;
}

#[tokio::test(start_paused = true)]
async fn an_invalid_part_is_counted_and_a_stranger_gets_no_receipt() {
    let (mut group, [leader, follower, _], _) = three::<Bank>(LogLimits::default()).await;
    let node = group.nodes.get_mut(&leader).unwrap();
    let mut header = LogHeader::new(node.state().term(), 0);
    header.cluster_id = node.state().hard_state().membership().cluster_id;
    let whole = Whole::Proposals { read: None };
    let part = Part::new(header, 1, whole, "no records".into());
    for from in [99, follower] {
        node.on_receive(from, RaftMessage::Part(Box::new(part.clone())));
    }
    let mut too_long = Part::new(header, 2, whole, vec![0; 16_000].into());
    too_long.len = 3 << 20;
    node.on_receive(follower, RaftMessage::Part(Box::new(too_long)));
    let stats = *node.log().stats();
    assert_eq!((stats.strangers, stats.malformed), (1, 2));
    let mut confirmed = Vec::new();
    let _ = futures::poll!(future::poll_fn(|cx| group.poll_while(cx, |to, message| {
        confirmed.extend(matches!(message, RaftMessage::Receipt(_)).then_some(to));
        true
    })));
    assert_eq!(confirmed, [follower; 2]);
}

async fn carry_large_writes<T, R>(transports: Vec<T>, len: usize)
where
    T: Stream<Item = Result<Letter, R>> + Sink<Letter> + Send + 'static,
    T::Error: std::fmt::Display + Send,
    R: std::fmt::Display + Send + 'static,
{
    let cluster = Cluster::over(LogLimits::default(), transports, 0).await;
    cluster.write(&[0, 1], 1, len).await;
    cluster.assert_undisturbed().await;
}

/// Two routers with one connection between them.
fn connected<S>(frame: impl Fn(DuplexStream) -> S) -> [impl Stream<Item = (u64, S)>; 2] {
    let (a, b) = duplex(64 << 10);
    [(1, frame(a)), (0, frame(b))].map(|it| stream::iter([it]))
}

#[tokio::test(start_paused = true)]
async fn framed_sockets_with_default_limits_carry_the_largest_write() {
    let framed = |socket| Framed::new(socket, FrameCodec::new(MessageCodec::new()));
    let routers = connected(framed).map(Router::from_connections);
    carry_large_writes(routers.into(), LARGEST).await;
}

/// The codec of the guide, in which a byte takes four characters.
#[tokio::test(start_paused = true)]
async fn lines_of_json_carry_a_write_that_is_longer_than_a_line() {
    type Item = Frame<RaftMessage<u64>>;
    let invalid = |error| LinesCodecError::from(io::Error::from(error));
    let framed = move |socket| {
        Framed::new(socket, LinesCodec::new_with_max_length(65_536))
            .and_then(move |line| ready(serde_json::from_str::<Item>(&line).map_err(invalid)))
            .with(move |frame: Item| ready(serde_json::to_string(&frame).map_err(invalid)))
    };
    let routers = connected(framed).map(Router::from_connections);
    carry_large_writes(routers.into(), 300_000).await;
}

#[tokio::test(start_paused = true)]
async fn a_mesh_with_default_limits_carries_the_largest_write() {
    let (ports, listeners): (Vec<_>, Vec<_>) = (0..2).map(|_| mpsc::unbounded()).unzip();
    let meshes = (0_u64..).zip(listeners).map(|(id, listener)| {
        let port = ports[1 - id as usize].clone();
        // The address is only a name: all connections are in memory.
        let dial = move |_: PeerAddr| {
            let (here, there) = duplex(64 << 10);
            let sent = port.unbounded_send(there);
            ready(sent.map(|()| here).map_err(io::Error::other))
        };
        let mesh = Mesh::builder("", id).carrying::<RaftMessage<u64>>();
        let mesh = mesh.peers([(1 - id, "127.0.0.1:1")]);
        let incoming = listener.map(|it| Ok(future::ok(it)));
        mesh.build_over(incoming, dial).unwrap()
    });
    carry_large_writes(meshes.collect(), LARGEST).await;
}

/// The datagrams of macOS are too short by default.
#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn udp_carries_the_largest_write() {
    use streamraft::transport::sink_fn;
    use tokio::net::UdpSocket;

    support::clock::ignore_stalls();
    let bind = async || Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
    let sockets = [bind().await, bind().await];
    let addresses = sockets.each_ref().map(|it| it.local_addr().unwrap());
    let transports = (0..).zip(sockets).map(|(id, socket)| {
        let received = tokio_util::udp::UdpFramed::new(Arc::clone(&socket), MessageCodec::new());
        let send = sink_fn(move |(to, message): Letter| {
            let (socket, mut datagram) = (Arc::clone(&socket), BytesMut::new());
            MessageCodec::new().encode(message, &mut datagram).unwrap();
            async move {
                socket.send_to(&datagram, addresses[to as usize]).await?;
                Ok::<_, io::Error>(())
            }
        });
        Both::new(received.map_ok(move |(message, _)| (1 - id, message)), send)
    });
    carry_large_writes(transports.collect(), LARGEST).await;
}
