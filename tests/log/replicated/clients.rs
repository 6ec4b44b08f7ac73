//! `RemoteClient`, over real sockets.

use std::future::pending;
use std::time::Duration;

use futures::future::try_join_all;
use serde::{Deserialize, Serialize};
use streamraft::ReplicaConfig;
use streamraft::replicated::{RemoteClient, Replicated, RequestError, StateMachine};
use support::folder::Folder;
use support::until_async;
use tokio::time::timeout;

use super::nodes::{CLIENT_SECRET, PATIENCE, PEERS_SECRET, Running, alone, cluster, stop_all};
use super::upgrades::NewBank;
use super::{Bank, deposit, pad};

pub(super) fn serving(config: &ReplicaConfig) -> Replicated<Bank> {
    let node = Replicated::new(config.clone()).unwrap();
    node.serve_clients("127.0.0.1:0", CLIENT_SECRET).unwrap()
}

pub(super) fn client<'a, T: StateMachine>(
    nodes: impl IntoIterator<Item = &'a Running>,
    secret: &str,
) -> RemoteClient<T> {
    let addresses = nodes
        .into_iter()
        .map(|node| node.client_addr.unwrap().to_string());
    RemoteClient::new("bank", addresses, secret)
        .unwrap()
        .with_timeout(PATIENCE)
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_client_writes_once_and_reads_through_the_loss_of_the_leader() {
    if !support::program::in_own_process(256) {
        return;
    }
    let folder = Folder::new();
    let start = |config| Running::new(serving(config).serve_queries());
    let (configs, _ports) = cluster(&folder);
    let mut nodes = Vec::from(configs.each_ref().map(start));
    let bank = client::<Bank>(&nodes, &format!(" \"{CLIENT_SECRET}\"\r\n"));
    assert_eq!(bank.write(deposit(1)).await, Ok(1));
    let writes = try_join_all((0..200).map(|_| bank.write(deposit(1))));
    let crash = async {
        let mut totals = nodes[0].bank.changes(Bank::total);
        while futures::StreamExt::next(&mut totals).await < Some(50) {}
        let leader = nodes.iter().position(|node| node.leadership.is_leader());
        nodes.remove(leader.unwrap_or(0)).task.abort();
    };
    let mut answers = tokio::join!(writes, crash).0.unwrap();
    answers.sort_unstable();
    assert_eq!(answers, Vec::from_iter(2..=201));
    for node in &nodes {
        let single = client::<Bank>([node], CLIENT_SECRET);
        assert_eq!(
            single.read("alice".into()).await,
            Ok(Some(201)),
            "any node serves"
        );
    }
    stop_all(nodes).await;
}

#[tokio::test]
async fn a_client_moves_on_from_an_address_that_never_responds() {
    if !support::program::in_own_process(256) {
        return;
    }
    let folder = Folder::new();
    let node = Running::new(serving(&alone(&folder)));
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let list = format!(
        "{}, {}",
        silent.local_addr().unwrap(),
        node.client_addr.unwrap()
    );
    let bank = RemoteClient::<Bank>::new("bank", [list], CLIENT_SECRET).unwrap();
    assert_eq!(bank.with_timeout(PATIENCE).write(deposit(1)).await, Ok(1));
    node.stop().await;
    let error = bank
        .with_timeout(Duration::from_millis(100))
        .write(deposit(1))
        .await;
    assert!(
        matches!(error, Err(RequestError::Unavailable(_))),
        "{error:?}"
    );
}

#[tokio::test]
async fn callers_that_give_up_early_do_not_keep_the_client_at_a_silent_address() {
    if !support::program::in_own_process(256) {
        return;
    }
    support::clock::ignore_stalls();
    let folder = Folder::new();
    let node = Running::new(serving(&alone(&folder)).serve_queries());
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let addresses =
        [silent.local_addr().unwrap(), node.client_addr.unwrap()].map(|it| it.to_string());
    let bank = RemoteClient::<Bank>::new("bank", addresses, CLIENT_SECRET).unwrap();
    let read = async {
        while timeout(Duration::from_millis(500), bank.read("alice".into()))
            .await
            .is_err()
        {}
    };
    timeout(PATIENCE, read)
        .await
        .expect("a later call asks the other node");
    node.stop().await;
}

#[tokio::test]
async fn the_secrets_of_clients_and_of_peers_do_not_replace_each_other() {
    if !support::program::in_own_process(256) {
        return;
    }
    let folder = Folder::new();
    let config = ReplicaConfig::new("bank", ["a=127.0.0.1:0"], &*folder)
        .id("a")
        .peers_secret(PEERS_SECRET);
    for (secret, problem) in [
        (
            &*format!("{CLIENT_SECRET},{PEERS_SECRET}"),
            "a client could vote",
        ),
        ("none", "always need a secret"),
        ("hunter2", "too short"),
    ] {
        let node = Replicated::<Bank>::new(config.clone()).unwrap();
        let error = node
            .serve_clients("127.0.0.1:0", secret)
            .unwrap_err()
            .to_string();
        assert!(
            error.contains(problem) && !error.contains("hunter2"),
            "{error}"
        );
    }
    let node = Running::new(serving(&config));
    let error = client::<Bank>([&node], PEERS_SECRET)
        .write(deposit(1))
        .await
        .unwrap_err();
    assert!(
        error.to_string().contains("does not accept the secret"),
        "{error}"
    );
    node.stop().await;
}

#[tokio::test]
async fn a_node_refuses_the_clients_of_another_service_with_the_same_secret() {
    if !support::program::in_own_process(256) {
        return;
    }
    support::clock::ignore_stalls();
    let folders = [Folder::new(), Folder::new()];
    let orders = ReplicaConfig::new("orders", [""; 0], &*folders[0]).new_cluster("always");
    let nodes = [orders, alone(&folders[1])].map(|it| Running::new(serving(&it).serve_queries()));
    let read = async |bank: &RemoteClient<Bank>| bank.read("alice".into()).await;
    assert_eq!(
        client::<Bank>(&nodes, CLIENT_SECRET)
            .write(deposit(1))
            .await,
        Ok(1)
    );
    assert_eq!(read(&client(&nodes, CLIENT_SECRET)).await, Ok(Some(1)));

    let lost = client::<Bank>(&nodes[..1], CLIENT_SECRET).with_timeout(Duration::from_secs(1));
    let (written, read) = tokio::join!(lost.write(deposit(1)), read(&lost));
    for error in [written.unwrap_err(), read.unwrap_err()] {
        let names = r#"the service "orders", but this client is for "bank""#;
        assert!(
            matches!(&error, RequestError::OtherService(it) if it.contains(names)),
            "{error}"
        );
        assert!(!error.may_have_been_applied());
    }
    assert_eq!(nodes[0].bank.read(Bank::total).await, Ok(0));
    stop_all(nodes).await;

    let error = RemoteClient::<Bank>::new(&"x".repeat(256), ["a:1"], CLIENT_SECRET).unwrap_err();
    assert!(
        error.to_string().contains("the limit is 255 bytes"),
        "{error}"
    );
}

#[tokio::test]
async fn a_request_that_the_node_cannot_serve_is_refused_and_stops_nobody() {
    if !support::program::in_own_process(256) {
        return;
    }
    #[derive(Default, Serialize, Deserialize)]
    struct Other;
    impl StateMachine for Other {
        type Command = f64;
        type Answer = ();
        fn apply(&mut self, _: f64, _: u32) {}
    }
    let folder = Folder::new();
    let node = Running::new(serving(&alone(&folder)));
    let bank = client::<Bank>([&node], CLIENT_SECRET);
    for (error, problem) in [
        (
            client::<Other>([&node], CLIENT_SECRET)
                .write(0.5)
                .await
                .unwrap_err(),
            "cannot decode the command",
        ),
        (
            bank.read("alice".into()).await.unwrap_err(),
            "serve_queries",
        ),
        (bank.write(pad(2 << 20)).await.unwrap_err(), "the limit is"),
    ] {
        assert!(
            error.to_string().contains(problem) && !error.may_have_been_applied(),
            "{error}"
        );
    }
    assert_eq!(bank.write(deposit(1)).await, Ok(1));
    node.stop().await;
}

#[tokio::test]
async fn a_client_learns_the_active_rules_and_not_the_newest_known_ones() {
    if !support::program::in_own_process(256) {
        return;
    }
    let folder = Folder::new();
    for allowed in [1, 2] {
        let node = Replicated::<NewBank>::new(alone(&folder)).unwrap();
        let node = node.allow_rules(allowed);
        let node = node.serve_clients("127.0.0.1:0", CLIENT_SECRET).unwrap();
        let (address, handle) = (node.client_addr().unwrap().to_string(), node.handle());
        let client = RemoteClient::<NewBank>::new("bank", [address], CLIENT_SECRET).unwrap();
        let ask = async {
            until_async(PATIENCE, async || {
                handle.is_caught_up() && handle.rules() == allowed
            })
            .await;
            assert_eq!(client.with_timeout(PATIENCE).rules().await, Ok(allowed));
        };
        node.run(pending::<()>(), ask).await.unwrap();
    }
}

/// With P-384, which rustls would choose, a handshake takes a node several times as long.
#[tokio::test]
async fn a_client_offers_only_x25519() {
    use tokio::io::AsyncReadExt;

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let client = RemoteClient::<Bank>::new("bank", [address], CLIENT_SECRET).unwrap();
    let client = client.with_timeout(PATIENCE);
    let hello = async {
        let (mut socket, mut header) = (listener.accept().await.unwrap().0, [0; 3]);
        socket.read_exact(&mut header).await.unwrap();
        let mut hello = vec![0; socket.read_u16().await.unwrap().into()];
        socket.read_exact(&mut hello).await.unwrap();
        hello
    };
    let hello = tokio::select! {
        hello = hello => hello,
        rules = client.rules() => panic!("{rules:?}"),
    };
    // The extension `supported_groups`, two lengths, and the group.
    let groups = b"\x00\x0a\x00\x04\x00\x02\x00\x1d";
    assert!(hello.windows(groups.len()).any(|it| it == groups));
}
