//! Connections provided by the caller: here pipes in memory, connected by one task.

use std::io;

use futures::{TryStreamExt, stream};
use streamraft::transport::PeerAddr;
use tokio::io::DuplexStream;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::task::coop;

use crate::mesh::net::*;

/// Dials one other mesh, and accepts its connections.
struct Pipes {
    coming: Receiver<io::Result<DuplexStream>>,
    going: Sender<io::Result<DuplexStream>>,
    /// Whether accepted connections ever finish opening.
    opens: bool,
}

impl Pipes {
    fn pair() -> [Self; 2] {
        let ((to_1, at_1), (to_2, at_2)) = (channel(8), channel(8));
        [(at_1, to_2), (at_2, to_1)].map(|(coming, going)| Self {
            coming,
            going,
            opens: true,
        })
    }
}

fn build(builder: MeshBuilder<u64>, pipes: Pipes) -> Result<Mesh<u64>, MeshBuildError> {
    let Pipes {
        coming,
        going,
        opens,
    } = pipes;
    let incoming = stream::unfold(coming, |mut coming| async move {
        let pipe = coming.recv().await?;
        Some((pipe, coming))
    });
    let incoming = incoming.map_ok(move |pipe| async move {
        if !opens {
            std::future::pending::<()>().await;
        }
        Ok(pipe)
    });
    let dial = move |addr: PeerAddr| {
        let (here, there) = tokio::io::duplex(64);
        let (going, known) = (going.clone(), addr.to_string() == "the other one");
        async move {
            if !known || going.send(Ok(there)).await.is_err() {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            Ok(here)
        }
    };
    builder.build_over(incoming, dial)
}

fn plain(id: u64) -> MeshBuilder<u64> {
    Mesh::builder(CLUSTER, id)
        .handshake_timeout(SHORT)
        .report_transient(true)
}

fn net(builders: [MeshBuilder<u64>; 2], pipes: [Pipes; 2]) -> Net {
    let meshes = builders.into_iter().zip(pipes);
    let sites = meshes.map(|(builder, pipes)| Site::new(build(builder, pipes).unwrap()));
    Net(sites.collect())
}

#[tokio::test]
async fn meshes_connect_over_pipes_and_disconnect_when_one_closes() {
    let mut net = net([plain(1), plain(2)], Pipes::pair());
    assert_eq!(net.0[0].mesh.listening_at(), None);
    net.0[0].mesh.insert_peer(2, "another one");
    net.until("a dial", |net| net.0[0].mesh.stats().unreachable > 0)
        .await;
    for (site, peer) in [(0, 2), (1, 1)] {
        net.0[site].mesh.insert_peer(peer, "the other one");
    }
    net.until("a connection", Net::all_connected).await;
    net.pass(0, 1, 1).await;
    net.pass(1, 0, 2).await;
    // A closed mesh has dropped its sockets too.
    let mut gone = net.0.pop().unwrap();
    net.during("closing", gone.mesh.close()).await.unwrap();
    let unreachable = net.0[0].mesh.stats().unreachable;
    net.until("a dial", |net| {
        net.0[0].mesh.stats().unreachable > unreachable
    })
    .await;
}

/// The security page says so, because an alert on any refusal would fire at each start.
#[tokio::test(start_paused = true)]
async fn a_healthy_start_counts_a_refusal_if_both_nodes_dial() {
    let builders = [(1, 2), (2, 1)]
        .map(|(id, peer)| plain(id).secret("x".repeat(32)).peer(peer, "the other one"));
    let mut net = net(builders, Pipes::pair());
    net.during("the start", tokio::time::sleep(SHORT * 2)).await;
    assert!(net.all_connected());
    let stats: Vec<_> = net.0.iter().map(|site| site.mesh.stats()).collect();
    assert!(stats.iter().any(|it| it.refused() > 0), "{stats:?}");
}

/// A tokio socket seems empty to a task that has used up its budget.
#[tokio::test(start_paused = true)]
async fn a_busy_task_gets_the_last_message_of_a_peer_before_a_failed_write() {
    let mut net = net([plain(1).peer(2, "the other one"), plain(2)], Pipes::pair());
    net.until("a connection", Net::all_connected).await;
    let (mut gone, mut mesh) = (net.0.remove(1).mesh, net.0.remove(0).mesh);
    gone.send((1, heartbeat(1))).await.unwrap();
    drop(gone);
    mesh.send((2, heartbeat(2))).await.unwrap();
    while coop::has_budget_remaining() {
        coop::consume_budget().await;
    }
    assert_eq!(mesh.try_next().await.unwrap(), Some((2, heartbeat(1))));
}

#[tokio::test]
async fn tls_works_over_custom_sockets() {
    let ca = crate::mesh::certs::Ca::new();
    let secure = |id| {
        let tls = ca.tls(id);
        plain(id)
            .accept_strangers(0)
            .tls_named(tls, crate::mesh::certs::name)
    };
    let mut good = net(
        [secure(1), secure(2).peer(1, "the other one")],
        Pipes::pair(),
    );
    good.until("a refusal", |net| net.0[0].mesh.stats().strangers > 0)
        .await;
    good.0[0].mesh.insert_peer(2, "the other one");
    good.until("a connection", Net::all_connected).await;
    good.pass(0, 1, 1).await;
    good.pass(1, 0, 2).await;
}

#[tokio::test]
async fn a_stalled_socket_times_out_and_a_failed_listener_is_reported() {
    let [dials, mut accepts] = Pipes::pair();
    accepts.opens = false;
    let fails = dials.going.clone();
    let pair = [plain(1).peer(2, "the other one"), plain(2)];
    let mut net = net(pair, [dials, accepts]);
    net.until("its time", |net| {
        let stats = net.0[0].mesh.stats();
        net.0[1].mesh.stats().timed_out > 0 && stats.timed_out + stats.broken_off > 0
    })
    .await;
    fails.send(Err(io::Error::other("broken"))).await.unwrap();
    net.until("the error", |net| !net.0[1].errors.is_empty())
        .await;
    assert!(
        matches!(
            &net.0[1].errors[..],
            [MeshError::Listen { address: None, .. }]
        ),
        "{:?}",
        net.0[1].errors
    );
}

#[test]
fn build_over_rejects_a_listen_address() {
    let [pipes, _other] = Pipes::pair();
    let error = build(plain(1).listen(any_port()), pipes).unwrap_err();
    let error = error.to_string();
    assert!(
        error.contains("listen") && error.contains("127.0.0.1:0"),
        "{error}"
    );
}
