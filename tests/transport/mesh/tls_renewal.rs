//! A mesh that follows its certificate files.

use std::time::SystemTime;

use streamraft::transport::{Adapter, MeshTls};
use support::folder::Folder;
use support::traces::listen;
use support::until_async;

use crate::mesh::certs::{Ca, Issued, dns};
use crate::mesh::net::*;
use crate::mesh::tls::secure;

/// The files of node 1.
struct Files(Folder, Ca);

impl Files {
    fn new() -> Self {
        let files = Self(Folder::new(), Ca::new());
        std::fs::write(files.0.join("ca"), files.1.pem()).unwrap();
        files
    }

    fn write(&self, issued: &Issued) {
        std::fs::write(self.0.join("crt"), &issued.certificate).unwrap();
        std::fs::write(self.0.join("key"), &issued.key).unwrap();
    }

    /// Writes a certificate that is valid for the given number of seconds.
    fn write_expiring(&self, seconds: u64) {
        let end = SystemTime::now() + Duration::from_secs(seconds);
        self.write(&self.1.issue([dns(1)], |it| it.not_after = end.into()));
    }

    fn follow(&self) -> Result<MeshTls, MeshBuildError> {
        MeshTls::follow_pem_files(self.0.join("ca"), self.0.join("crt"), self.0.join("key"))
    }

    fn read_once(&self) -> Result<MeshTls, MeshBuildError> {
        MeshTls::from_pem_files(self.0.join("ca"), self.0.join("crt"), self.0.join("key"))
    }

    /// Starts node 2, which dials node 1. Returns whether it hears that node before it has refused a certificate.
    async fn is_accepted(&self, address: SocketAddr) -> bool {
        let peer = secure(2, self.1.tls(2)).peer(1, address).build().unwrap();
        let mut net = Net(vec![Site::new(peer)]);
        let has_heard = |net: &Net| !net.0[0].heard.is_empty();
        net.until("a message or a refusal", |net| {
            has_heard(net) || net.0[0].mesh.stats().bad_certificate > 0
        })
        .await;
        has_heard(&net)
    }
}

/// Runs node 1 under two `forward`s, which own its mesh.
fn start(tls: MeshTls) -> SocketAddr {
    let config = Config::with_id(1, [1, 2]).unwrap().cluster(CLUSTER);
    let node = TinyRaft::new(config.election_timeout(QUICK)).unwrap();
    let node = node.stop_on(std::future::pending::<()>());
    let mesh = secure(1, tls).accept_strangers(1).build().unwrap();
    let address = mesh.local_addr().unwrap();
    let (to_peers, from_peers) = Adapter::new(&node, mesh).split();
    let (to_node, from_node) = node.split();
    tokio::spawn(async { tokio::join!(from_node.forward(to_peers), from_peers.forward(to_node)) });
    address
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn under_forward_a_peer_reconnects_after_the_old_certificate_has_expired() {
    let files = Files::new();
    // Certificates expire by wall-clock time, so a slow host needs a longer lifetime for its first connection.
    for seconds in [2, 8, 32, 100] {
        files.write_expiring(seconds);
        let (Ok(followed), Ok(read_once)) = (files.follow(), files.read_once()) else {
            continue;
        };
        let (following, control) = (start(followed), start(read_once));
        if !files.is_accepted(following).await {
            continue;
        }
        files.write(&files.1.node(1));
        until_async(PATIENCE, async || !files.is_accepted(control).await).await;
        assert!(files.is_accepted(following).await);
        return;
    }
    panic!("no peer has connected with the first certificate");
}

#[tokio::test]
async fn files_for_another_node_or_with_the_wrong_key_leave_the_last_good_ones_in_use() {
    let (log, _guard) = listen(tracing::Level::WARN);
    let files = Files::new();
    assert!(files.follow().is_err(), "the first files must be valid");
    let (key, certificate) = (files.1.node(1).key, files.1.node(1).certificate);
    for bad in [files.1.node(3), Issued { certificate, key }] {
        files.write(&files.1.node(1));
        let address = start(files.follow().unwrap());
        files.write(&bad);
        assert!(files.is_accepted(address).await);
        assert_eq!(log.count("still use the previous certificate"), 1);
        log.take();
    }
}

#[tokio::test(start_paused = true)]
async fn after_set_tls_the_expiry_follows_the_files_without_a_new_connection() {
    const DAY: u64 = 24 * 60 * 60;
    let files = Files::new();
    files.write_expiring(DAY);
    let mut mesh = secure(1, files.read_once().unwrap()).build().unwrap();
    mesh.set_tls(files.follow().unwrap()).unwrap();
    files.write_expiring(90 * DAY);
    tokio::time::advance(Duration::from_secs(60)).await;
    assert!(mesh.certificate_expires_in().unwrap().as_secs() > 89 * DAY);
}

#[tokio::test(start_paused = true)]
async fn two_expiring_certificates_in_turn_do_not_flood_the_log() {
    let (files, (log, _guard)) = (Files::new(), listen(tracing::Level::WARN));
    let both = [3_600, 7_200].map(|seconds| {
        files.write_expiring(seconds);
        files.read_once().unwrap()
    });
    let mut mesh = secure(1, both[1].clone()).build().unwrap();
    for tls in both.iter().cycle().take(100) {
        mesh.set_tls(tls.clone()).unwrap();
    }
    assert_eq!(log.count("expires soon"), 16);
}

#[tokio::test(start_paused = true)]
async fn files_that_are_unreadable_now_and_then_do_not_flood_the_log() {
    let (files, (log, _guard)) = (Files::new(), listen(tracing::Level::WARN));
    let issued = files.1.node(1);
    files.write(&issued);
    let mesh = secure(1, files.follow().unwrap()).build().unwrap();
    for key in ["", &issued.key].repeat(60) {
        std::fs::write(files.0.join("key"), key).unwrap();
        tokio::time::advance(Duration::from_secs(60)).await;
        assert!(mesh.certificate_expires_in().is_some());
    }
    assert_eq!(log.count("still use the previous certificate"), 45);
}
