//! When a mesh or a dialer warns about a peer without a lasting connection, and when it stays quiet.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex};

use futures::channel::mpsc;
use futures::{future, stream};
use streamraft::RegisterMessage;
use streamraft::codec::FrameCodec;
use streamraft::register_election::ReplicaId;
use streamraft::transport::{Acceptor, Contacts, Dialer, PeerAddr, PeerSocket, Router};
use support::traces::{Log, listen};
use tokio::io::{DuplexStream, copy_bidirectional, duplex};
use tokio::task::JoinHandle;
use tracing::Level;

use crate::mesh::certs::{Ca, name};
use crate::mesh::net::*;

const ABSENT: &str = "no connection with a peer";
const CLOSING: &str = "connections with a peer keep closing";

#[derive(Clone, Copy)]
enum Kind {
    Mesh,
    Dialer,
}

/// Listeners in memory. A node's address is its id.
#[derive(Clone)]
struct Network {
    kind: Kind,
    listeners: Arc<Mutex<BTreeMap<String, mpsc::UnboundedSender<DuplexStream>>>>,
    /// A proxy cuts each connection after this time.
    cuts_after: Option<Duration>,
}

/// A node that is killed when this value is dropped.
struct Running(JoinHandle<usize>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Network {
    fn listen(&self, id: u64) -> mpsc::UnboundedReceiver<DuplexStream> {
        let (listener, incoming) = mpsc::unbounded();
        self.listeners
            .lock()
            .unwrap()
            .insert(id.to_string(), listener);
        incoming
    }

    fn pipe(&self) -> (DuplexStream, DuplexStream) {
        let Some(time) = self.cuts_after else {
            return duplex(4096);
        };
        let ((here, mut near), (mut far, there)) = (duplex(4096), duplex(4096));
        tokio::spawn(async move { timeout(time, copy_bidirectional(&mut near, &mut far)).await });
        (here, there)
    }

    fn dial(&self, addr: &PeerAddr) -> io::Result<DuplexStream> {
        let ((here, there), listeners) = (self.pipe(), self.listeners.lock().unwrap());
        let sent = listeners
            .get(&addr.to_string())
            .and_then(|it| it.unbounded_send(there).ok());
        sent.map(|()| here)
            .ok_or(ErrorKind::ConnectionRefused.into())
    }

    fn start(&self, id: u64, peers: impl IntoIterator<Item = u64>) -> Running {
        self.start_as(CLUSTER, id, peers)
    }

    fn start_as(
        &self,
        cluster: &'static str,
        id: u64,
        peers: impl IntoIterator<Item = u64>,
    ) -> Running {
        let (network, incoming) = (self.clone(), self.listen(id));
        let dial = move |addr| future::ready(network.dial(&addr));
        let peers = peers
            .into_iter()
            .filter(|peer| *peer != id)
            .map(|peer| (peer, peer.to_string()));
        if matches!(self.kind, Kind::Mesh) {
            let mesh = Mesh::builder(cluster, id).seed(id).peers(peers);
            let mesh = mesh.build_over(incoming.map(future::ok).map(Ok), dial);
            return Running(tokio::spawn(mesh.unwrap().count()));
        }
        let greet = move |socket| async move {
            let greeted = Hello::new(cluster, id).handshake(socket).await;
            greeted.map(|(peer, framed)| (peer, framed.map_codec(FrameCodec::new)))
        };
        let dialer = Dialer::with_connector(dial, move |_, socket| greet(socket));
        let dialer = dialer.seed(id).peers(peers);
        let both = stream::select(Acceptor::with_incoming(incoming.map(Ok), greet), dialer);
        Running(tokio::spawn(Router::from_connections(both).count()))
    }
}

/// Runs a scenario with meshes, and again with dialers.
async fn with_each_kind(level: Level, scenario: impl AsyncFn(Network, Log)) {
    for kind in [Kind::Mesh, Kind::Dialer] {
        let ((log, _guard), listeners) = (listen(level), Arc::default());
        scenario(
            Network {
                kind,
                listeners,
                cuts_after: None,
            },
            log,
        )
        .await;
    }
}

async fn wait(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

#[track_caller]
fn assert_count(log: &Log, text: &str, count: usize) {
    assert_eq!(log.count(text), count, "{text}: {:#?}", log.lines());
}

#[tokio::test(start_paused = true)]
async fn the_latest_cause_is_reported_until_the_peer_connects() {
    with_each_kind(Level::INFO, async |network, log| {
        let _node = network.start(1, [2]);
        wait(19).await;
        assert_count(&log, "WARN", 0);
        wait(3).await;
        assert_count(&log, "nothing listens at its address", 1);
        let _stalled = network.listen(2);
        wait(4).await;
        assert_count(&log, "no node answers", 1);
        wait(1_800).await;
        assert_count(&log, "no node answers", 4);
        let _peer = network.start(2, []);
        wait(1_000).await;
        assert_count(&log, "connected to a peer that could not be reached", 1);
        assert_count(&log, "WARN", 5);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn rolling_restarts_and_port_scans_cause_no_warning() {
    with_each_kind(Level::WARN, async |network, log| {
        let mut nodes = VecDeque::from([1, 2, 3].map(|id| network.start(id, 1..=3)));
        for id in [1, 2, 3, 1, 2, 3] {
            for probe in [&b""[..], b"GET / HTTP/1.1\r\n\r\n", &[0x16, 3, 1, 0, 0]] {
                let mut socket = network.dial(&id.to_string().into()).unwrap();
                socket.write_all(probe).await.unwrap();
            }
            wait(3).await;
            nodes.pop_front();
            wait(12).await;
            nodes.push_back(network.start(id, 1..=3));
        }
        assert_count(&log, "WARN", 0);
    })
    .await;
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn connections_that_keep_closing_are_reported_at_growing_intervals() {
    for millis in [60, 1_500] {
        with_each_kind(Level::WARN, async |mut network, log| {
            network.cuts_after = Some(Duration::from_millis(millis));
            let _nodes = (network.start(1, [2]), network.start(2, [1]));
            wait(19).await;
            assert_count(&log, "WARN", 0);
            wait(21).await;
            assert_count(&log, "peer=1", 1);
            assert_count(&log, "peer=2", 1);
            wait(300).await;
            assert_count(&log, CLOSING, 4);
            assert_count(&log, "WARN", 4);
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn connections_that_keep_falling_silent_are_not_logged_one_by_one() {
    let (log, _guard) = listen(Level::INFO);
    // The peer completes each handshake, and then sends nothing.
    let dial = |_| {
        let (here, there) = duplex(4096);
        tokio::spawn(async {
            let _socket = Hello::new(CLUSTER, 2_u64).handshake(there).await;
            wait(60).await;
        });
        future::ok::<_, io::Error>(here)
    };
    let nobody = stream::pending::<io::Result<future::Ready<io::Result<DuplexStream>>>>();
    let mesh = Mesh::builder(CLUSTER, 1_u64).peers([(2, "2")]);
    let mut mesh = mesh.build_over(nobody, dial).unwrap();
    let _ = timeout(Duration::from_secs(600), mesh.by_ref().count()).await;
    assert!(mesh.stats().lost > 30, "{:?}", mesh.stats());
    assert_count(&log, "lost a connection", 18);
}

#[tokio::test(start_paused = true)]
async fn an_unlisted_node_that_is_refused_again_after_an_hour_is_logged_again() {
    let (log, _guard) = listen(Level::WARN);
    let (listener, incoming) = mpsc::unbounded();
    let mesh = Mesh::builder(CLUSTER, 1_u64).accept_strangers(0);
    let dial = |_| future::pending::<io::Result<DuplexStream>>();
    let mesh = mesh.build_over(incoming.map(future::ok).map(Ok), dial);
    let _running = Running(tokio::spawn(mesh.unwrap().count()));
    for (dials, lines) in [(20, 5), (1, 6)] {
        for _ in 0..dials {
            let (here, there) = duplex(4096);
            listener.unbounded_send(there).unwrap();
            let _socket = Hello::new(CLUSTER, 2_u64).handshake(here).await;
            wait(1).await;
        }
        assert_count(&log, "which is the limit", lines);
        wait(3_600).await;
    }
}

#[tokio::test(start_paused = true)]
async fn connections_that_close_rarely_or_belong_to_an_unlisted_node_cause_no_warning() {
    with_each_kind(Level::WARN, async |mut network, log| {
        network.cuts_after = Some(Duration::from_secs(30));
        let _nodes = (network.start(1, [2]), network.start(2, [1]));
        wait(600).await;
        assert_count(&log, "WARN", 0);
        network.cuts_after = Some(Duration::from_millis(60));
        let _unlisted = network.start(3, [1]);
        wait(60).await;
        assert_count(&log, "peer=1", 1);
        assert_count(&log, "peer=3", 0);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn quick_restarts_do_not_count_as_connections_that_keep_closing() {
    with_each_kind(Level::WARN, async |network, log| {
        let _node = network.start(1, [2]);
        for _ in 0..30 {
            wait(2).await;
            let _peer = network.start(2, [1]);
            wait(3).await;
        }
        assert_count(&log, "WARN", 0);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_can_only_dial_out_is_missed_only_when_it_is_gone() {
    with_each_kind(Level::WARN, async |network, log| {
        let (_node, peer) = (network.start(1, [2]), network.start(2, [1]));
        drop(network.listen(2));
        wait(200).await;
        drop(peer);
        wait(19).await;
        assert_count(&log, "WARN", 0);
        wait(4).await;
        assert_count(&log, ABSENT, 1);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_from_a_register_is_not_missed() {
    let (log, _guard) = listen(Level::INFO);
    let [me, peer] = ["a", "b"].map(|id| ReplicaId {
        id: id.parse().unwrap(),
        address: id.into(),
    });
    let mut contacts = Contacts::default();
    contacts.peers.push((peer.clone(), "b".into()));
    let item = (me.clone(), RegisterMessage::Contacts(contacts));
    let refuse = |_| future::err::<DuplexStream, _>(ErrorKind::ConnectionRefused.into());
    let nobody = stream::pending::<io::Result<future::Ready<_>>>();
    let mut mesh = Mesh::builder(CLUSTER, me)
        .carrying()
        .build_over(nobody, refuse)
        .unwrap();
    let greet = |id, socket: PeerSocket| {
        let codec = FrameCodec::new(MessageCodec::<RegisterMessage>::default());
        future::ok::<_, io::Error>((id, Framed::new(socket, codec)))
    };
    let mut dialed =
        Router::from_connections(Dialer::with_connector(refuse, greet).peers([(peer, "b")]));
    mesh.send(item.clone()).await.unwrap();
    dialed.send(item).await.unwrap();
    let _ = timeout(PATIENCE, future::join(mesh.count(), dialed.count())).await;
    assert_count(&log, "cannot reach a peer", 2);
    assert_count(&log, "WARN", 0);
}

#[tokio::test(start_paused = true)]
async fn a_crash_loop_does_not_delay_the_warning_about_another_peer() {
    with_each_kind(Level::WARN, async |network, log| {
        let (_node, steady) = (network.start(1, [2, 3]), network.start(3, []));
        for _ in 0..40 {
            wait(25).await;
            let _brief = network.start(2, []);
            wait(2).await;
        }
        assert!(
            (10..20).contains(&log.count("peer=2")),
            "{:#?}",
            log.lines()
        );
        drop(steady);
        wait(22).await;
        assert_count(&log, "peer=3", 1);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_mismatch_that_comes_and_goes_neither_floods_the_log_nor_hides_another() {
    with_each_kind(Level::WARN, async |network, log| {
        let (_node, steady) = (network.start(1, [2, 3]), network.start(3, []));
        for cluster in ["bills", CLUSTER].repeat(50) {
            let _peer = network.start_as(cluster, 2, []);
            wait(2).await;
        }
        assert_count(&log, "peer=2", 20);
        drop(steady);
        let _wrong = network.start_as("bills", 3, []);
        wait(2).await;
        assert_count(&log, "peer=3", 1);
    })
    .await;
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_thousand_dead_peers_cause_at_most_30_lines_in_ten_minutes() {
    with_each_kind(Level::INFO, async |network, log| {
        let _node = network.start(0, 1..=1_000);
        // In large steps, the peers share their wakeups, which saves minutes.
        for _ in 0..=60 {
            tokio::time::sleep(Duration::from_millis(1)).await;
            tokio::time::advance(Duration::from_secs(10)).await;
        }
        assert!(log.lines().len() <= 30, "{}", log.lines().len());
        assert!(log.count("rate_limited=true") > 0);
    })
    .await;
}

#[tokio::test]
async fn a_malformed_address_is_reported_at_the_first_dial() {
    for addr in ["127.0.0.1", "http://127.0.0.1:1", "127.0.0.1:1\nforged"] {
        let (log, _guard) = listen(Level::INFO);
        let mesh = builder(1).peer(2, addr).build().unwrap();
        let dialer = Dialer::new(|id: u64, _| future::ok::<_, io::Error>((id, ())));
        let _running = [
            tokio::spawn(mesh.count()),
            tokio::spawn(dialer.peers([(2, addr)]).count()),
        ]
        .map(Running);
        support::until_async(PATIENCE, async || log.count("cannot reach") == 2).await;
        assert_count(&log, "for 0s: its address is malformed", 2);
        assert_count(&log, "peer=2", log.lines().len());
    }
}

#[tokio::test]
async fn a_refused_certificate_is_reported_at_once_by_both_sides() {
    let ca = Ca::new();
    for (_, bad) in ca.bad(2).into_iter().chain([("", Ca::new().node(2))]) {
        let (log, _guard) = listen(Level::WARN);
        let nodes = [(1, ca.tls(1)), (2, bad.unchecked(&ca.pem()))];
        let mut net = Net::of(nodes.map(|(id, tls)| builder(id).tls_named(tls, name)));
        net.until("refusals", |net| {
            net.0.iter().all(|it| it.mesh.stats().dialled > 4)
        })
        .await;
        assert_count(&log, "this node rejects the peer's certificate", 1);
        assert_count(&log, "the peer rejects this node's certificate", 1);
    }
}
