//! A program written against commit facc339: metrics of a bare node and its mesh, certificate files that are followed, and a seeded dialer.
//!
//! It is never edited. If it no longer compiles, or no longer passes, a later release breaks its users.

use std::time::Duration;

use futures::prelude::*;
use metrics_exporter_prometheus::PrometheusBuilder;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use streamraft::codec::{FrameCodec, Hello};
use streamraft::transport::{Acceptor, Adapter, Dialer, Mesh, MeshTls, Router};
use streamraft::{Config, NodeId, TinyRaft};
use support::folder::Folder;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

/// The limit of every wait.
const PATIENCE: Duration = Duration::from_secs(300);

type Failure = Box<dyn std::error::Error + Send + Sync>;

fn issue_certificate(folder: &Folder, name: &str) -> Result<MeshTls, Failure> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
    let key = KeyPair::generate()?;
    let certificate = CertificateParams::new([name.to_owned()])?.signed_by(&key, &ca)?;
    let paths = ["ca.crt", "tls.crt", "tls.key"].map(|file| folder.join(file));
    std::fs::write(&paths[0], ca.pem())?;
    std::fs::write(&paths[1], certificate.pem())?;
    std::fs::write(&paths[2], key.serialize_pem())?;
    Ok(MeshTls::follow_pem_files(&paths[0], &paths[1], &paths[2])?)
}

#[tokio::test]
async fn a_bare_node_and_its_mesh_report_metrics() -> Result<(), Failure> {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let folder = Folder::new();
    let mesh = Mesh::builder("orders", NodeId::new("a")?).listen("127.0.0.1:0");
    let mesh = mesh.tls(issue_certificate(&folder, "a")?);
    let mesh: Mesh = mesh.report_metrics("orders").build()?;
    assert!(mesh.certificate_expires_in().is_some());

    let node = TinyRaft::new(Config::new("a", ["a"])?.cluster("orders"))?;
    let expected = [
        "streamraft_is_leader{service=\"orders\"} 1",
        "streamraft_certificate_expiry_seconds{service=\"orders\"}",
    ];
    let reported = async {
        let has_all = |text: String| expected.iter().all(|line| text.contains(line));
        while !has_all(recorder.handle().render()) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    let node = node.report_metrics("orders").stop_on(reported);
    let (to_peers, from_peers) = Adapter::new(&node, mesh).split();
    let (to_node, from_node) = node.split();
    let running = future::try_join(from_node.forward(to_peers), from_peers.forward(to_node));
    timeout(PATIENCE, running).await??;
    Ok(())
}

#[tokio::test]
async fn nodes_with_a_seeded_dialer_elect_a_leader() -> Result<(), Failure> {
    let listeners = [
        TcpListener::bind("127.0.0.1:0").await?,
        TcpListener::bind("127.0.0.1:0").await?,
    ];
    let addresses = [listeners[0].local_addr()?, listeners[1].local_addr()?];
    let mut elections = stream::FuturesUnordered::new();
    for (me, listener) in (0..2_u64).zip(listeners) {
        let greet = move |socket| async move {
            let greeted = Hello::new("", me).handshake(socket).await;
            greeted.map(|(peer, framed)| (peer, framed.map_codec(FrameCodec::new)))
        };
        let peers = (0..2_u64).zip(addresses).filter(|(id, _)| *id != me);
        let dialer = Dialer::new(move |_, socket| greet(socket)).seed(me);
        let connections = stream::select(Acceptor::new(listener, greet), dialer.peers(peers));
        let node = TinyRaft::new(Config::with_id(me, [0, 1])?)?;
        let leadership = node.leadership();
        tokio::spawn(node.over(Router::from_connections(connections)).count());
        elections.push(async move { leadership.elected().await });
    }
    assert!(timeout(PATIENCE, elections.next()).await?.is_some());
    Ok(())
}
