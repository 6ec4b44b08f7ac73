//! The status, backups and transfers, from a handle and from an `Admin`. `tests/registers` has the command, with real processes.

mod members;
mod sample;
mod transfers;
mod turns;
mod unconfirmed;

use std::fs;
use std::future::pending;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use serde::{Deserialize, Serialize};
use streamraft::ReplicaConfig;
use streamraft::raft::{LogLimits, MemoryLog, Raft};
use streamraft::replicated::{
    Admin, ClusterStatus, Replicated, ReplicatedHandle, Role, StateMachine, TransferError,
};
use support::folder::Folder;
use support::reserved_port::ReservedPort;
use support::{PATIENCE, until_async};

const SECRET: &str = "0123456789abcdef0123456789abcdef";

#[derive(Default, Serialize, Deserialize)]
struct Counter(u64);

impl StateMachine for Counter {
    type Command = u64;
    type Answer = u64;

    fn apply(&mut self, amount: u64, _: u32) -> u64 {
        self.0 += amount;
        self.0
    }
}

struct Site {
    folder: Folder,
    ports: Vec<(&'static str, ReservedPort)>,
}

impl Site {
    fn new(ids: &[&'static str]) -> Self {
        let ports = ids.iter().map(|id| (*id, ReservedPort::new().unwrap()));
        Self {
            folder: Folder::new(),
            ports: ports.collect(),
        }
    }

    fn config(&self, id: &str) -> ReplicaConfig {
        let peers = (self.ports.iter()).map(|(id, port)| format!("{id}={}", port.address()));
        let config = ReplicaConfig::new("bank", peers, &*self.folder);
        config.id(id).new_cluster("always")
    }
}

/// The node runs until the test's runtime ends.
fn start(node: Replicated<Counter>) -> ReplicatedHandle<Counter> {
    let handle = node.handle();
    tokio::spawn(node.run(pending::<()>(), pending::<()>()));
    handle.with_timeout(PATIENCE)
}

fn node(config: ReplicaConfig) -> Replicated<Counter> {
    Replicated::new(config).unwrap()
}

fn admin(config: ReplicaConfig) -> Admin {
    Admin::new(config).unwrap().with_timeout(PATIENCE)
}

async fn ready(handle: &ReplicatedHandle<Counter>) -> ClusterStatus {
    let is_ready =
        |it: &ClusterStatus| it.leader.is_some() && it.members.iter().all(|it| it.is_ready);
    until_async(PATIENCE, async || {
        handle.status().await.ok().filter(is_ready)
    })
    .await
}

#[tokio::test]
async fn any_handle_shows_the_cluster_and_moves_its_leader() {
    let site = Site::new(&["a", "b", "c"]);
    let [a, b, c] = ["a", "b", "c"].map(|id| start(node(site.config(id).can_lead(id != "c"))));
    let status = ready(&c).await;
    assert_eq!((status.rules, status.members[2].role), (1, Role::Voter));
    assert!(
        status
            .members
            .iter()
            .all(|it| it.release == status.members[0].release)
    );
    for (asked, to) in [(&c, "a"), (&a, "a"), (&a, " b "), (&a, "a")] {
        // On a loaded machine, a successor can be too slow.
        let moved = async || asked.transfer(Some(to)).await.map_err(|it| it.to_string());
        assert_eq!(until_async(PATIENCE, moved).await.as_str(), to.trim());
    }
    until_async(PATIENCE, async || {
        let before = ready(&b).await.leader;
        let after = b.transfer(None).await.ok();
        assert!(after.as_ref().is_none_or(|it| it.as_str() != "c"));
        after.is_some() && after != before
    })
    .await;
    // A new leader does not know at once who may lead.
    until_async(PATIENCE, async || {
        let error = b.transfer(Some("c")).await.unwrap_err();
        matches!(error, TransferError::Refused(it) if it.contains("may not lead"))
    })
    .await;
    // Such futures run in request handlers.
    tokio::spawn(async move { (a.status().await, a.transfer(Some("")).await) })
        .await
        .unwrap()
        .1
        .unwrap_err();
}

#[tokio::test]
async fn a_node_that_waits_for_its_cluster_is_no_voter() {
    let site = Site::new(&["a", "b"]);
    start(node(site.config("a")));
    let status = until_async(PATIENCE, async || {
        Admin::new(site.config("a")).unwrap().status().await.ok()
    });
    let status = status.await;
    let roles = Vec::from_iter(status.members.iter().map(|it| it.role));
    assert_eq!(roles, [Role::Joining, Role::Unknown]);
    let reason = status.members[0].reason.as_deref().unwrap();
    assert!(reason.contains("has not joined"), "{reason}");
    assert_eq!((status.leader, status.recover_from), (None, None));
}

#[tokio::test]
async fn a_single_node_without_a_secret_admits_no_operator() {
    for secret in [
        None,
        Some("none".to_owned()),
        Some(format!("{SECRET},none")),
    ] {
        let site = Site::new(&["a"]);
        let config = (secret.iter()).fold(site.config("a"), ReplicaConfig::peers_secret);
        let handle = start(node(config));
        assert_eq!(ready(&handle).await.members[0].role, Role::Leader);
        let file = site.folder.join("backup");
        let error = admin(site.config("a")).backup(&file).await.unwrap_err();
        assert!(
            error.to_string().contains("only if it has a peers' secret"),
            "{secret:?}: {error}"
        );
        assert!(!file.exists());
    }
}

#[tokio::test]
async fn a_backup_reports_its_progress_and_needs_more_than_the_clients_secret() {
    let site = Site::new(&["a"]);
    let config = site.config("a").peers_secret(SECRET);
    let client_secret = SECRET.to_uppercase();
    let node = node(config.clone()).serve_clients("127.0.0.1:0", &client_secret);
    let node = node.unwrap();
    let address = node.client_addr().unwrap().to_string();
    start(node).write(5).await.unwrap();

    let (file, (progress, seen)) = (site.folder.join("backup"), std::sync::mpsc::channel());
    let admin = admin(config).with_progress(move |done, len| progress.send((done, len)).unwrap());
    let path = file.clone();
    let info = tokio::spawn(async move { admin.backup(path).await });
    let info = info.await.unwrap().unwrap();
    assert_eq!(seen.try_iter().last(), Some((info.size, info.size)));
    assert_eq!(fs::metadata(&file).unwrap().len(), info.size);

    let client = Admin::for_clients("bank", [address], &client_secret).unwrap();
    let status = until_async(PATIENCE, async || client.status().await.ok()).await;
    assert_eq!(status.leader.unwrap().as_str(), "a");
    let other = site.folder.join("other");
    until_async(PATIENCE, async || {
        let errors = [
            client.backup(&other).await.unwrap_err().to_string(),
            client
                .backup_stale(&other, None)
                .await
                .unwrap_err()
                .to_string(),
            client.transfer(None).await.unwrap_err().to_string(),
        ];
        errors.iter().all(|it| it.contains("use the peers' secret"))
    })
    .await;
    assert!(!other.exists());
}

#[tokio::test]
async fn only_the_certificate_of_a_listed_or_added_node_admits_an_operator() {
    let (site, mut params) = (Site::new(&["a", "b", "c"]), CertificateParams::default());
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    fs::write(site.folder.join("ca.pem"), ca.pem()).unwrap();
    for id in ["a", "b", "c", "shop"] {
        let (params, key) = (
            CertificateParams::new([id.to_owned()]),
            KeyPair::generate().unwrap(),
        );
        let certificate = params.unwrap().signed_by(&key, &ca).unwrap();
        fs::write(site.folder.join(format!("{id}.pem")), certificate.pem()).unwrap();
        fs::write(site.folder.join(format!("{id}.key")), key.serialize_pem()).unwrap();
    }
    let listing = |id, count| {
        let peers = site.ports[..count]
            .iter()
            .map(|(id, port)| format!("{id}={}", port.address()));
        let config = ReplicaConfig::new("bank", peers, &*site.folder).id(id);
        config.new_cluster("always").tls_dir(&*site.folder)
    };
    let config = |id| listing(id, 2);
    let [a, _] = ["a", "b"].map(|id| start(node(config(id))));
    ready(&a).await;
    let file = site.folder.join("backup");
    let error = admin(config("shop")).backup(&file).await.unwrap_err();
    assert!(
        error
            .to_string()
            .contains("belongs to no node of the peer list"),
        "{error}"
    );
    admin(config("a")).backup(&file).await.unwrap();

    start(node(listing("c", 3)));
    admin(config("c")).status().await.unwrap_err();
    let entry = format!("c={}", site.ports[2].1.address());
    a.add_member(&entry).await.unwrap();
    let status = admin(config("c")).status().await.unwrap();
    assert_eq!(status.members.iter().filter(|it| it.answers).count(), 3);
}

#[tokio::test]
async fn a_node_that_serves_no_operators_is_named_and_keeps_running() {
    let site = Site::new(&["a"]);
    let config = site.config("a").peers_secret(SECRET);
    let (election, mesh, _) = config.clone().parts().unwrap();
    let raft = Raft::new(election.bootstrap(), LogLimits::default(), MemoryLog::new());
    let mut raft = raft.unwrap();
    let (handle, applying) = raft.replicate::<Counter>();
    tokio::spawn(applying);
    tokio::spawn(raft.connect(mesh).unwrap().run(pending::<()>()));
    let error = admin(config).status().await.unwrap_err();
    assert!(
        error.to_string().contains("it is a `Replicated`"),
        "{error}"
    );
    assert_eq!(handle.with_timeout(PATIENCE).write(1).await, Ok(1));
    let error = handle.status().await.unwrap_err();
    assert!(
        error
            .to_string()
            .contains("only the handle of a `Replicated`"),
        "{error}"
    );
}
