//! The messages of a replica with a witness fit the page "Two replicas".

use std::time::Duration;

use futures::StreamExt;
use streamraft::{Replica, ReplicaConfig, register};
use support::folder::Folder;
use support::reserved_port::ReservedPort;
use tokio::time::timeout;

#[tokio::test(start_paused = true)]
async fn a_witness_is_no_missing_connection() {
    let folder = Folder::new();
    support::sample::unpack("591148c", &folder);
    let [a, b] = [(); 2].map(|()| ReservedPort::new().unwrap());
    let peers = format!("a={},b={}", a.address(), b.address());
    let config = ReplicaConfig::new("demo", [peers], folder.join("witness")).id("a");
    let address = format!("file:{}", folder.join("witness/register").display());
    let register = register::open(&address, "demo").unwrap();
    let (log, _guard) = support::traces::listen(tracing::Level::WARN);
    let replica = Replica::with_witness(config.can_lead(false), register, |it| it).unwrap();
    let _ = timeout(Duration::from_secs(10), replica.count()).await;
    let lines = log.lines();
    let names_only_b = |line: &String| line.ends_with("no connection with b");
    assert!(lines.iter().any(names_only_b), "{lines:?}");
}

#[test]
fn a_register_in_the_settings_of_a_witness_is_refused_with_the_cure() {
    let folder = Folder::new();
    let address = format!("file:{}", folder.join("register").display());
    let register = register::open(&address, "demo").unwrap();
    let config = ReplicaConfig::with_register("demo", address);
    let error = Replica::with_witness(config, register, |it| it).unwrap_err();
    assert!(error.to_string().contains("remove this"), "{error}");
}
