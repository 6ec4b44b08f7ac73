//! With `no_proxies`: which ends of a connection prove that the peer's process has exited.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use streamraft::NodeType;
use tokio::io::{AsyncRead, AsyncReadExt, copy_bidirectional};
use tokio::sync::Notify;

use crate::mesh::ended::led;
use crate::mesh::net::*;

/// The frame by which a sender announces that it closes the connection.
const CLOSING: [u8; 5] = [0, 0, 0, 1, 0xff];

/// On other systems, no end of a connection is a proof.
const HAS_PROOF: bool = cfg!(target_os = "linux");

/// Whether the mesh reports that node 2 has exited, after its connection has ended. Node 2 must have sent a message.
async fn report(net: &mut Net) -> bool {
    let report = |net: &Net| {
        let mut heard = net.0[0].heard.iter();
        heard.find_map(|(_, message)| match message.kind {
            MessageKind::Disconnected { exited } => Some(exited),
            _ => None,
        })
    };
    net.until("the report", |net| report(net).is_some()).await;
    let exited = report(net).unwrap();
    net.0[0].heard.clear();
    exited
}

/// The hello of node 2, which states whether the node announces its closes.
fn hello(announces: bool) -> Vec<u8> {
    let mut bytes = hello_bytes(Hello::new(CLUSTER, 2));
    if announces {
        bytes[3] += 1;
        bytes.push(1);
    }
    bytes
}

/// Reads the mesh's hello. With unread bytes, closing the connection would send a reset.
async fn read_hello(net: &mut Net, peer: &mut (impl AsyncRead + Unpin)) {
    let mut hello = [0; 64];
    let read = net.during("a hello", peer.read(&mut hello)).await;
    assert!(read.unwrap() > 0);
}

#[tokio::test]
async fn only_an_unannounced_clean_close_proves_that_a_peer_exited() {
    let mut net = Net::of([builder(1).no_proxies()]);
    net.0[0].mesh.insert_peer(2, "127.0.0.1:1");
    let addr = net.0[0].addr();
    let half_a_frame = &[0, 0, 0, 9, 0x10][..];
    for (what, announces, last, is_reset, exited) in [
        ("its process has ended", true, &[][..], false, HAS_PROOF),
        ("it lives", true, &CLOSING, false, false),
        ("it never says that it lives", false, &[], false, false),
        ("inside a frame", true, half_a_frame, false, false),
        ("a reset", true, &[], true, false),
    ] {
        let mut peer = TcpStream::connect(addr).await.unwrap();
        peer.write_all(&hello(announces)).await.unwrap();
        peer.write_all(&heartbeat_bytes(1)).await.unwrap();
        net.until("a message", |net| net.0[0].heard_round(2, 1))
            .await;
        peer.write_all(last).await.unwrap();
        read_hello(&mut net, &mut peer).await;
        if is_reset {
            peer.set_zero_linger().unwrap();
        }
        drop(peer);
        assert_eq!(report(&mut net).await, exited, "{what}");
    }
    // The second connection replaces the first one, and both close only afterwards.
    net.0[0].name_cluster();
    let mut open = Vec::new();
    for _ in 0..2 {
        let mut peer = TcpStream::connect(addr).await.unwrap();
        peer.write_all(&hello(true)).await.unwrap();
        peer.write_all(&heartbeat_bytes(1)).await.unwrap();
        open.push(peer);
        net.until("a message", |net| net.0[0].heard_round(2, 1))
            .await;
    }
    assert!(!report(&mut net).await, "replaced");
}

/// The system reports a reset only once. If a write gets that error, the next read sees an ordinary end of the stream.
#[tokio::test]
async fn a_failed_write_neither_creates_nor_destroys_the_proof() {
    let mut net = Net::of([builder(1).no_proxies()]);
    net.0[0].mesh.insert_peer(2, "127.0.0.1:1");
    for is_reset in [false, true] {
        let mut peer = TcpStream::connect(net.0[0].addr()).await.unwrap();
        peer.write_all(&hello(true)).await.unwrap();
        peer.write_all(&heartbeat_bytes(1)).await.unwrap();
        net.until("a message", |net| net.0[0].heard_round(2, 1))
            .await;
        read_hello(&mut net, &mut peer).await;
        if is_reset {
            peer.set_zero_linger().unwrap();
        }
        drop(peer);
        for round in 0..3 {
            // Lets the runtime notice that the socket is readable.
            tokio::time::sleep(Duration::from_millis(5)).await;
            net.0[0].send(2, round);
        }
        assert_eq!(report(&mut net).await, HAS_PROOF && !is_reset);
    }
}

#[tokio::test]
async fn exits_are_detected_only_with_no_proxies_set() {
    let mut net = Net::of([builder(1)]);
    net.0[0].mesh.insert_peer(2, "127.0.0.1:1");
    let mut peer = TcpStream::connect(net.0[0].addr()).await.unwrap();
    peer.write_all(&hello(true)).await.unwrap();
    peer.write_all(&heartbeat_bytes(1)).await.unwrap();
    net.until("a message", |net| net.0[0].heard_round(2, 1))
        .await;
    read_hello(&mut net, &mut peer).await;
    drop(peer);
    assert!(!report(&mut net).await);
}

/// Forwards the connections that one node dials to another. Can close them while both processes live.
struct Proxy {
    ends: [u64; 2],
    cut: Arc<Notify>,
}

impl Proxy {
    async fn new(dialling: &mut Site, (dialled, addr): (u64, SocketAddr)) -> Self {
        let listener = TcpListener::bind(any_port()).await.unwrap();
        let in_front = listener.local_addr().unwrap();
        dialling.mesh.insert_peer(dialled, in_front);
        let cut = Arc::new(Notify::new());
        let when_cut = Arc::clone(&cut);
        tokio::spawn(async move {
            while let Ok((mut here, _)) = listener.accept().await {
                let cut = Arc::clone(&when_cut);
                tokio::spawn(async move {
                    let mut there = TcpStream::connect(addr).await.unwrap();
                    tokio::select! {
                        _ = copy_bidirectional(&mut here, &mut there) => {}
                        () = cut.notified() => {}
                    }
                });
            }
        });
        let ends = [dialling.id(), dialled];
        Self { ends, cut }
    }

    /// Puts proxies between all nodes.
    async fn between(net: &mut Net) -> Vec<Self> {
        let mut proxies = Vec::new();
        let all: Vec<_> = net.0.iter().map(|site| (site.id(), site.addr())).collect();
        for site in &mut net.0 {
            for node in &all {
                proxies.push(Self::new(site, *node).await);
            }
        }
        proxies
    }

    /// Closes all connections of a node without an announcement.
    fn cut_off(proxies: &[Self], node: u64) {
        let its = proxies.iter().filter(|proxy| proxy.ends.contains(&node));
        its.for_each(|proxy| proxy.cut.notify_waiters());
    }
}

/// The proxies close the connections as the system does when a process is killed.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn an_exited_leader_is_replaced_before_its_lease_ends() {
    let mut net = Net::of([1, 2, 3].map(|id| builder(id).no_proxies()));
    let proxies = Proxy::between(&mut net).await;
    let first = led(&mut net, CALM).await;
    let began = tokio::time::Instant::now();
    let index = net.0.iter().position(|site| site.id() == first).unwrap();
    let _never_polled_again = net.0.remove(index);
    Proxy::cut_off(&proxies, first);
    net.until("another leader", |net| net.leader().is_some())
        .await;
    assert!(began.elapsed() < CALM / 2, "{:?}", began.elapsed());
}

/// The documentation of `no_proxies` states this limit: with proxies, leases can overlap, but each term still has one
/// leader.
#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn terms_have_one_leader_even_if_a_proxy_drops_connections() {
    let mut net = Net::of([1, 2, 3].map(|id| builder(id).no_proxies()));
    let proxies = Proxy::between(&mut net).await;
    led(&mut net, QUICK).await;
    let leaders = RefCell::new(BTreeMap::new());
    let note_leaders = |net: &Net| {
        for site in &net.0 {
            let state = site.node.as_ref().unwrap().state();
            if state.node_type() == NodeType::Leader {
                let before = leaders.borrow_mut().insert(state.term(), site.id());
                assert!(before.is_none_or(|id| id == site.id()), "{state:?}");
            }
        }
    };
    for _ in 0..30 {
        let began = tokio::time::Instant::now();
        Proxy::cut_off(&proxies, net.leader().unwrap());
        // Leaves time for another election, and for heartbeats over the new connections.
        net.until("a leader", |net| {
            note_leaders(net);
            net.leader().is_some() && began.elapsed() > QUICK / 3
        })
        .await;
    }
    let count = leaders.borrow().len();
    assert!(
        count > 5 || !HAS_PROOF,
        "the proxies deposed nobody: {leaders:?}"
    );
}

/// A killed process does not send the closing record of TLS.
#[tokio::test]
async fn tls_connections_detect_that_a_process_exited() {
    let ca = crate::mesh::certs::Ca::new();
    let secure = |id| crate::mesh::tls::secure(id, ca.tls(id)).no_proxies();
    let mut net = Net::of([1, 2].map(secure));
    let proxies = Proxy::between(&mut net).await;
    for exits in [true, false] {
        net.until("a connection", Net::is_settled).await;
        net.0[1].send(1, 1);
        net.until("a message", |net| net.0[0].heard_round(2, 1))
            .await;
        if exits {
            Proxy::cut_off(&proxies, 2);
        } else {
            net.0.pop();
        }
        assert_eq!(report(&mut net).await, exits && HAS_PROOF);
    }
}

#[cfg(unix)]
#[tokio::test]
async fn unix_sockets_detect_that_a_process_exited() {
    let folder = support::folder::Folder::new();
    let path = folder.join("1.sock");
    let mut net = Net::of([builder(1).listen(&*path).no_proxies()]);
    net.0[0].mesh.insert_peer(2, "127.0.0.1:1");
    for (last, exits) in [(&[][..], true), (&CLOSING, false)] {
        let mut peer = tokio::net::UnixStream::connect(&path).await.unwrap();
        peer.write_all(&hello(true)).await.unwrap();
        peer.write_all(&heartbeat_bytes(1)).await.unwrap();
        net.until("a message", |net| net.0[0].heard_round(2, 1))
            .await;
        peer.write_all(last).await.unwrap();
        read_hello(&mut net, &mut peer).await;
        drop(peer);
        assert_eq!(report(&mut net).await, exits && HAS_PROOF);
    }
}

/// A mesh can drop a peer in several ways. In none of them may the peer conclude that the process has exited.
#[tokio::test]
async fn a_living_process_announces_every_connection_that_it_closes() {
    let part: [fn(&mut Site); 4] = [
        |site| {
            site.mesh.remove_peer(&1);
        },
        |site| site.mesh.set_peers([(7, "127.0.0.1:1")]),
        |site| {
            site.mesh = builder(2).build().unwrap();
        },
        |site| {
            let _ = site.mesh.close().now_or_never();
            site.mesh = builder(2).build().unwrap();
        },
    ];
    for part in part {
        let mut net = Net::of([1, 2].map(|id| builder(id).no_proxies()));
        net.until("a connection", Net::is_settled).await;
        net.0[1].send(1, 1);
        net.until("a message", |net| net.0[0].heard_round(2, 1))
            .await;
        part(&mut net.0[1]);
        assert!(!report(&mut net).await);
    }
}

/// The connection is full, so the announcement does not fit. A clean close would look like an exit, so the mesh must
/// reset the connection.
#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn dropping_a_mesh_resets_a_full_connection() {
    let mut net = Net::of([builder(1).listener(narrow()).no_proxies()]);
    net.0[0].mesh.insert_peer(2, "127.0.0.1:1");
    let mut slow = TcpStream::connect(net.0[0].addr()).await.unwrap();
    slow.write_all(&hello(true)).await.unwrap();
    net.until("a connection", |net| net.0[0].is_connected(2))
        .await;
    for round in 0..400_000 {
        net.0[0].send(2, round);
        if round % 64 == 0 {
            tokio::task::coop::consume_budget().await;
        }
    }
    drop(net);
    let mut all = Vec::new();
    let end = timeout(PATIENCE, slow.read_to_end(&mut all)).await.unwrap();
    assert_eq!(end.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
}
