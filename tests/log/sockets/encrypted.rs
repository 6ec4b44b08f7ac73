//! Nodes with a log over TLS. A node with a certificate of another CA gets no entries.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, SanType};
use streamraft::raft::{ClientError, LogLimits, Raft};
use streamraft::transport::MeshTls;
use streamraft::{Config, NodeType};
use support::folder::Folder;
use tokio::time::timeout;

use crate::sockets::loopback::{CLUSTER, Carried, PATIENCE, builder, fill, open, start, three};

/// A certificate authority for tests.
struct Ca(CertifiedIssuer<'static, KeyPair>);

impl Ca {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        Self(CertifiedIssuer::self_signed(params, key).unwrap())
    }

    /// The TLS settings of a node that trusts these CAs.
    fn tls(&self, id: u64, trusted: &str) -> MeshTls {
        let alt_name = MeshTls::alt_name(&id.to_string());
        let uri = alt_name.strip_prefix("URI:").unwrap();
        let mut params = CertificateParams::default();
        params.subject_alt_names = vec![SanType::URI(uri.try_into().unwrap())];
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.0).unwrap().pem();
        let key = key.serialize_pem();
        MeshTls::from_pem(trusted.as_bytes(), certificate.as_bytes(), key.as_bytes()).unwrap()
    }

    fn mesh(&self, id: u64, trusted: &str, peers: &BTreeMap<u64, SocketAddr>) -> Carried {
        let peers = peers.iter().map(|(id, addr)| (*id, *addr));
        let mesh = builder(id).tls(self.tls(id, trusted)).peers(peers);
        mesh.build().unwrap()
    }
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_tls_cluster_replaces_its_leader_and_refuses_an_impostor() {
    let (folder, ca) = (Folder::new(), Ca::new());
    let pem = ca.0.pem();
    let (mut nodes, addrs) = three(&folder, |id| ca.mesh(id, &pem, &BTreeMap::new())).await;
    let (first, last) = fill(&nodes, 0..10).await;
    for node in nodes.values_mut() {
        node.has_applied(&last).await;
    }
    nodes.remove(&first).unwrap().kill().await;
    let (second, last) = fill(&nodes, 10..20).await;
    assert_ne!(second, first);
    let mut logs = Vec::new();
    for node in nodes.values_mut() {
        logs.push(node.has_applied(&last).await);
    }

    // An impostor uses the id of the killed node, with a certificate of another CA. It trusts both CAs.
    let (other, impostors) = (Ca::new(), Folder::new());
    let both = other.0.pem() + &pem;
    let peers = addrs.iter().filter(|(id, _)| **id != first);
    let peers: BTreeMap<u64, SocketAddr> = peers.map(|(id, addr)| (*id, *addr)).collect();
    let config = Config::with_id(first, 1..=3).unwrap().cluster(CLUSTER);
    let store = open(&impostors, first).await;
    let raft = Raft::new(config, LogLimits::default(), store).unwrap();
    let client = raft.client();
    let mut impostor = raft.over(other.mesh(first, &both, &peers));
    let tries = async {
        // Each of the two nodes has refused it more than once.
        while impostor.transport().stats().refused_by_peer < 5 {
            let item = timeout(Duration::from_millis(50), impostor.next()).await;
            if let Ok(Some(Ok(state))) = item {
                assert_eq!(state.leader(), None);
                assert_ne!(state.node_type(), NodeType::Leader);
            }
        }
    };
    timeout(PATIENCE, tries).await.expect("it is refused");
    let stats = impostor.transport().stats();
    assert_eq!(stats.connected, 0, "{stats:?}");
    let log = impostor.get_ref().log();
    assert_eq!((log.last().index, log.commit()), (0, 0));
    assert_eq!(log.state().term(), 0, "nor did it get to campaign");
    let read = async {
        tokio::select! { read = client.read() => read, () = async { while impostor.next().await.is_some() {} } => unreachable!() }
    };
    let read = timeout(PATIENCE, read).await.expect("it is told");
    assert!(
        matches!(read, Err(ClientError::NotLeader { .. })),
        "{read:?}"
    );
    drop(impostor);

    // The cluster is undisturbed, and the killed node can return.
    let back = ca.mesh(first, &pem, &addrs);
    nodes.insert(first, start(first, back, &folder).await);
    let (_, last) = fill(&nodes, 20..25).await;
    for node in nodes.values_mut() {
        let log = node.has_applied(&last).await;
        assert!(log.starts_with(&logs[0]) || logs[0].starts_with(&log));
    }
    for node in nodes.into_values() {
        node.kill().await;
    }
}
