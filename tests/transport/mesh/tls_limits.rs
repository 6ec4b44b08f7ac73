//! Clients that connect to an encrypted mesh, but do not finish the handshake.

use std::sync::Arc;

use streamraft::transport::rustls::ClientConnection;
use streamraft::transport::rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, copy_bidirectional};
use tokio::sync::oneshot;
use tokio_rustls::TlsConnector;

use crate::mesh::certs::{Ca, client, name};
use crate::mesh::net::*;
use crate::mesh::tls::{add, cluster, secure};

#[tokio::test]
async fn a_stalled_tls_handshake_times_out() {
    let ca = Ca::new();
    let mut net = Net(Vec::new());
    let secure = secure(1, ca.tls(1)).handshake_timeout(SHORT * 3);
    add(&mut net, secure.build().unwrap());
    let addr = net.0[0].addr();
    let connector = TlsConnector::from(Arc::new(client(&ca.pem(), Some(&ca.node(2)))));
    let server = || ServerName::try_from(name(&1)).unwrap();

    // One client sends half of the first record. The other finishes TLS, but sends no hello.
    let mut half = net.during("TCP", TcpStream::connect(addr)).await.unwrap();
    half.write_all(&client_hello(&ca)[..100]).await.unwrap();
    let socket = net.during("TCP", TcpStream::connect(addr)).await.unwrap();
    let mut mute = net
        .during("TLS", connector.connect(server(), socket))
        .await
        .unwrap();
    net.until("both ends", |net| net.0[0].mesh.stats().timed_out == 2)
        .await;
    let mut rest = Vec::new();
    assert!(half.read(&mut [0]).await.is_err() || rest.is_empty());
    // The second client receives the mesh's hello, and nothing more.
    let _ = mute.read_to_end(&mut rest).await;
    assert_eq!(rest, hello_bytes(net.0[0].mesh.hello().clone()));

    // The timeout also applies to a peer that the mesh dials.
    let listener = TcpListener::bind(any_port()).await.unwrap();
    net.0[0].mesh.insert_peer(2, listener.local_addr().unwrap());
    let (mut silent, _) = net.during("a dial", listener.accept()).await.unwrap();
    let mut first = vec![0; 4096];
    let read = net.during("a hello", silent.read(&mut first)).await;
    first.truncate(read.unwrap());
    assert!(first.starts_with(b"\x16\x03"), "a handshake of TLS");
    let dialled = name(&2);
    let tells = first
        .windows(dialled.len())
        .any(|part| part == dialled.as_bytes());
    assert!(!tells, "whom it dials is nobody's business");
    net.until("the end", |net| net.0[0].mesh.stats().timed_out == 3)
        .await;
}

/// A restarted peer has sent its first part of the handshake, and its answer is on its way. Meanwhile strangers
/// connect: almost as many as may be pending that begin a valid handshake, and any number that send nothing useful.
#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_peer_finishes_its_tls_handshake_despite_many_strangers() {
    if !support::program::in_own_process(256) {
        return;
    }
    let ca = Ca::new();
    let mut net = Net(Vec::new());
    // Half the default, because both ends of each connection are files of this process.
    let secure = secure(1, ca.tls(1)).max_pending(64).peer(2, "127.0.0.1:1");
    add(
        &mut net,
        secure.handshake_timeout(PATIENCE).build().unwrap(),
    );
    let addr = net.0[0].addr();
    let peer = TlsConnector::from(Arc::new(client(&ca.pem(), Some(&ca.node(2)))));
    let wrong = TlsConnector::from(Arc::new(client(&ca.pem(), Some(&Ca::new().node(2)))));
    let server = || ServerName::try_from(name(&1)).unwrap();
    let hello = client_hello(&ca);
    for (says, count) in [
        (&b""[..], 100),
        (b"GET /", 100),
        (&hello[..hello.len() / 2], 100),
        (&hello, 45),
    ] {
        let ((answer, answered), (go_on, goes_on)) = (oneshot::channel(), oneshot::channel());
        let (near, mut far) = tokio::io::duplex(1 << 16);
        let mut socket = net.during("TCP", TcpStream::connect(addr)).await.unwrap();
        let link = tokio::spawn(async move {
            let mut first = [0; 4096];
            let len = far.read(&mut first).await.unwrap();
            socket.write_all(&first[..len]).await.unwrap();
            socket.readable().await.unwrap();
            answer.send(()).unwrap();
            goes_on.await.unwrap();
            let _ = copy_bidirectional(&mut far, &mut socket).await;
        });
        let connected = peer.connect(server(), near);
        let peer = tokio::spawn(async move {
            let socket = connected.await.unwrap();
            Hello::new(CLUSTER, 2_u64).handshake(socket).await.unwrap()
        });
        net.during("an answer", answered).await.unwrap();

        let (mut crowd, before) = (Vec::new(), *net.0[0].mesh.stats());
        for number in 1..=count {
            let stranger = TcpStream::connect(addr);
            let mut stranger = net.during("a stranger", stranger).await.unwrap();
            stranger.write_all(says).await.unwrap();
            crowd.push(stranger);
            net.until("its turn", |net| {
                net.0[0].mesh.stats().accepted == before.accepted + number
            })
            .await;
        }
        for _ in 0..10 {
            let stranger = TcpStream::connect(addr);
            let stranger = net.during("a stranger", stranger).await.unwrap();
            let shown = wrong.connect(server(), stranger);
            crowd.push(net.during("TLS", shown).await.unwrap().into_inner().0);
        }
        let bad = before.bad_certificate + 10;
        net.until("refusals", |net| {
            net.0[0].mesh.stats().bad_certificate == bad
        })
        .await;

        go_on.send(()).unwrap();
        let connection = net.during("the handshake", peer).await;
        let connection = connection.expect("the peer gets in");
        net.until("the connection", |net| net.0[0].is_connected(2))
            .await;
        drop(connection);
        net.until("the loss", |net| !net.0[0].is_connected(2)).await;
        net.during("the end", link).await.unwrap();
    }
}

/// The first bytes of a valid client.
fn client_hello(ca: &Ca) -> Vec<u8> {
    let config = Arc::new(client(&ca.pem(), Some(&ca.node(2))));
    let server = ServerName::try_from(name(&1)).unwrap();
    let mut connection = ClientConnection::new(config, server).unwrap();
    let mut bytes = Vec::new();
    connection.write_tls(&mut bytes).unwrap();
    bytes
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn stalled_tls_handshakes_depose_no_leader_and_take_bounded_memory() {
    const BATCH: usize = 50;
    if !support::program::in_own_process(256) {
        return;
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    // Enter the runtime so that `is_leader` reads tokio's paused clock instead of the real one.
    let _entered = runtime.enter();
    let ca = Ca::new();
    let mut net = runtime.block_on(cluster(&ca, CALM));
    let (leader, term) = (net.leader(), net.term());
    let at = net.0.iter().position(Site::is_leader).unwrap();
    let addr = net.0[at].addr();
    let hello = client_hello(&ca);
    let says = [&hello[..], b"GET /", &hello[..hello.len() / 2], b""];
    let come = |net: &mut Net, batches: usize| {
        allocation_counter::measure(|| {
            for _ in 0..batches {
                let accepted = net.0[at].mesh.stats().accepted + BATCH as u64;
                let sockets: Vec<_> = (0..BATCH)
                    .map(|number| {
                        let mut socket = std::net::TcpStream::connect(addr).unwrap();
                        socket.write_all(says[number % says.len()]).unwrap();
                        socket
                    })
                    .collect();
                runtime.block_on(net.until("all to be accepted", |net| {
                    net.0[at].mesh.stats().accepted >= accepted
                }));
                drop(sockets);
            }
        })
    };
    let first = come(&mut net, 10);
    let rest = come(&mut net, 30);
    let stats = *net.0[at].mesh.stats();
    // At most 128 connections wait, at about 20 KiB each.
    assert!(rest.bytes_max < 3_000_000, "{rest:?} after {first:?}");
    assert!(rest.bytes_current < 3_000_000, "{rest:?} after {first:?}");
    assert!(stats.refused() >= 2_000 - 128, "{stats:?}");
    assert_eq!((net.leader(), net.term()), (leader, term), "undisturbed");
    assert!(net.0.iter().all(|site| site.errors.is_empty()));
}
