//! A mesh warns if a proxy puts a PROXY header before the connections of peers, but not before health checks.

use std::io::{self, ErrorKind};

use futures::channel::mpsc;
use futures::future::{self, Either};
use support::traces::{Log, listen};
use tokio::io::{DuplexStream, duplex};
use tokio::time::sleep;
use tracing::Level;

use crate::mesh::certs::{Ca, name};
use crate::mesh::net::*;

const VERSION_1: &[u8] = b"PROXY TCP4 10.0.0.2 10.0.0.1 40000 7000\r\n";
const VERSION_2: &[u8] =
    b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\x0a\0\0\x02\x0a\0\0\x01\x9c\x40\x1b\x58";

/// The command `LOCAL` marks a connection that the proxy has opened for itself.
const LOCAL: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";

const MINUTE: Duration = Duration::from_secs(60);

type Listener = mpsc::UnboundedSender<DuplexStream>;

/// Nodes 1 and 2 in plain text, with a secret, and with certificates.
fn pairs() -> [[MeshBuilder<u64>; 2]; 3] {
    let (ca, plain) = (Ca::new(), |id| Mesh::builder(CLUSTER, id).seed(id));
    [
        [1, 2].map(plain),
        [1, 2].map(|id| plain(id).secret("x".repeat(32))),
        [1, 2].map(|id| plain(id).tls_named(ca.tls(id), name)),
    ]
}

/// Opens a connection through a pipe of this size, and sends `start` on it.
async fn connect(listener: Listener, start: &[u8], size: usize) -> io::Result<DuplexStream> {
    let (mut here, there) = duplex(size);
    listener.unbounded_send(there).unwrap();
    here.write_all(start).await?;
    Ok(here)
}

/// Runs a mesh that only accepts connections for as long as `clients` runs. Returns its own warnings, and its count of garbage.
async fn serve(builder: MeshBuilder<u64>, clients: impl AsyncFnOnce(Listener)) -> (Log, u64) {
    let ((log, _guard), (listener, incoming)) = (listen(Level::WARN), mpsc::unbounded());
    let refuse = |_| future::err::<DuplexStream, _>(ErrorKind::ConnectionRefused.into());
    let mesh = builder.build_over(incoming.map(future::ok).map(Ok), refuse);
    let mut mesh = mesh.unwrap();
    let clients = pin!(clients(listener));
    let first = future::select(mesh.by_ref().count(), clients).await;
    assert!(matches!(first, Either::Right(_)), "the mesh has ended");
    (log, mesh.stats().garbage)
}

#[tokio::test(start_paused = true)]
async fn a_header_before_a_peer_is_reported_once_however_it_is_split() {
    for (header, size) in [
        (VERSION_1, 1),
        (VERSION_1, 4096),
        (VERSION_2, 1),
        (VERSION_2, 4096),
    ] {
        for [accepting, dialing] in pairs() {
            let (log, garbage) = serve(accepting, async |listener| {
                let nobody = futures::stream::pending::<io::Result<future::Ready<_>>>();
                let dial = move |_| connect(listener.clone(), header, size);
                let mesh = dialing.peer(1, "1").build_over(nobody, dial).unwrap();
                let _ = timeout(MINUTE / 6, mesh.count()).await;
            })
            .await;
            let counts = (log.count("begins with a PROXY header"), log.lines().len());
            assert_eq!(counts, (1, 1), "{header:?}: {:#?}", log.lines());
            assert!(garbage > 5, "{garbage}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn health_checks_cause_no_warning_with_or_without_a_header() {
    let probes = [
        VERSION_1.to_vec(),
        VERSION_2.to_vec(),
        [VERSION_1, b"GET / HTTP/1.1\r\n\r\n"].concat(),
        [LOCAL, &[0x16, 3, 1, 0, 0]].concat(),
        [b"PROXY ", &[0; 2_000][..]].concat(),
        b"POST / HTTP/1.1\r\n\0".to_vec(),
        b"\r\n\r\n\0\0\0\0".to_vec(),
    ];
    for [accepting, _] in pairs() {
        let (log, garbage) = serve(accepting, async |listener| {
            for probe in &probes {
                let mut socket = connect(listener.clone(), probe, 4096).await.unwrap();
                socket.shutdown().await.unwrap();
                sleep(MINUTE).await;
            }
        })
        .await;
        assert_eq!((log.lines(), garbage), (vec![], probes.len() as u64));
    }
}
