//! What a `RegisterNode` offers beyond the contract of all nodes: contacts, shares, schedules and its settings.

use std::cell::Cell;
use std::task::Poll;
use std::time::{Duration, UNIX_EPOCH};

use futures::prelude::*;
use streamraft::codec::MessageCodec;
use streamraft::register_election::{Message, ReplicaId};
use streamraft::transport::{Contacts, MemoryNetwork, Mesh, MeshBuilder};
use streamraft::{
    Command, Error, Inbound, MsgRouter, RegisterMessage, RegisterNode, Replica, ReplicaConfig,
};
use support::PATIENCE;
use support::row::Row;
use support::traces::listen;
use tokio::time::{Instant, timeout};
use tokio_util::codec::Encoder;
use tracing::Level;

const SECOND: Duration = Duration::from_secs(1);

fn node(name: &str, register: &Row) -> RegisterNode {
    let config = ReplicaConfig::named("orders").id(name).address(name);
    RegisterNode::new(&config, register.clone()).unwrap()
}

/// Polls the node for a second, and returns its messages.
async fn messages(node: &mut RegisterNode) -> Vec<(ReplicaId, RegisterMessage)> {
    let messages = node.filter_map(async |item| match item {
        MsgRouter::ToNode(to, message) => Some((to, message)),
        _ => None,
    });
    let second = tokio::time::sleep(SECOND);
    messages.take_until(second).collect().await
}

#[tokio::test(start_paused = true)]
async fn the_contacts_name_the_leader_and_its_secret_before_any_message_leaves() {
    let register = Row::new(Vec::new());
    let (mut a, mut b) = (node("a", &register), node("b", &register));
    let of_a = messages(&mut a).await;
    assert!(a.is_leader());
    let [(_, RegisterMessage::Contacts(of_a))] = &of_a[..] else {
        panic!("{of_a:?}");
    };
    let of_b = messages(&mut b).await;
    let [(to, first @ RegisterMessage::Contacts(contacts)), rest @ ..] = &of_b[..] else {
        panic!("{of_b:?}");
    };
    assert_eq!(to, b.node_id());
    assert_eq!(contacts.peers, [(a.node_id().clone(), "a".into())]);
    assert_eq!(
        (contacts.secrets.len(), &contacts.secrets),
        (1, &of_a.secrets)
    );
    let hello = (
        a.node_id().clone(),
        RegisterMessage::Election(Message::Hello),
    );
    assert!(
        !rest.is_empty() && rest.iter().all(|it| *it == hello),
        "{rest:?}"
    );

    // A program that prints or sends every item must not leak the secret.
    assert!(!format!("{first:?}").contains(&contacts.secrets[0].to_string()));
    let mut bytes = bytes::BytesMut::new();
    assert!(
        MessageCodec::<RegisterMessage>::default()
            .encode(first.clone(), &mut bytes)
            .is_err()
    );
    assert!(bytes.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_resignation_warns_only_if_there_is_no_successor() {
    for names in [&["a"][..], &["a", "b"]] {
        let (log, _guard) = listen(Level::WARN);
        let (register, network) = (Row::new(Vec::new()), MemoryNetwork::new());
        let mut nodes = Vec::new();
        for name in names {
            let node = node(name, &register);
            let transport = network.connect(node.node_id().clone());
            nodes.push(node.over(transport));
            let all = future::join_all(nodes.iter_mut().map(futures::StreamExt::count));
            assert!(timeout(5 * SECOND, all).await.is_err());
        }
        // A follower ignores the command.
        for node in &mut nodes {
            let resign = Inbound::FromSelf(Command::Resign);
            node.get_mut().send(resign).await.unwrap();
        }
        let warnings = log.count("resigned without a successor");
        assert_eq!(warnings, usize::from(names.len() == 1));
    }
}

fn id(name: &str) -> ReplicaId {
    ReplicaId {
        id: name.parse().unwrap(),
        address: name.into(),
    }
}

fn mesh(name: &str) -> MeshBuilder<ReplicaId, RegisterMessage> {
    Mesh::builder("orders", id(name)).carrying()
}

/// The contacts of the node `a`.
fn contacts(peers: &[(&str, &str)]) -> (ReplicaId, RegisterMessage) {
    let mut contacts = Contacts::default();
    let peers = peers.iter().map(|&(name, at)| (id(name), at.into()));
    contacts.peers.extend(peers);
    (id("a"), RegisterMessage::Contacts(contacts))
}

/// The report tells a leader that a former standby has exited, so that its shares move at once.
#[tokio::test]
async fn the_end_of_a_connection_with_a_former_contact_reaches_the_node() {
    let mut here = mesh("a").build().unwrap();
    let mut there = mesh("b").listen("127.0.0.1:0").build().unwrap();
    let address = there.local_addr().unwrap().to_string();
    here.send(contacts(&[("b", &address)])).await.unwrap();
    let hello = RegisterMessage::Election(Message::Hello);
    here.send((id("b"), hello.clone())).await.unwrap();
    let echo = async {
        let received = there.next().await.unwrap().unwrap();
        there.send(received).await.unwrap();
    };
    let (answer, ()) = timeout(PATIENCE, future::join(here.next(), echo))
        .await
        .unwrap();
    assert_eq!(answer.unwrap().unwrap(), (id("b"), hello));

    here.send(contacts(&[])).await.unwrap();
    drop(there);
    let report = timeout(PATIENCE, here.try_next()).await.unwrap().unwrap();
    assert_eq!(report, Some((id("b"), RegisterMessage::Disconnected)));
    assert!(here.next().now_or_never().is_none());
    assert_eq!(here.peers().count(), 0);
}

#[tokio::test]
async fn a_mesh_follows_a_contact_to_its_new_address() {
    // Nothing is dialled, because the stream is never polled.
    let mut mesh = mesh("a").build().unwrap();
    for address in ["127.0.0.1:1", "127.0.0.1:2"] {
        mesh.send(contacts(&[("b", address)])).await.unwrap();
        let known: Vec<_> = mesh.peers().map(|(_, at)| at.to_string()).collect();
        assert_eq!(known, [address]);
    }
}

#[tokio::test]
async fn any_mesh_dials_the_contacts_and_keeps_a_former_one_until_it_disconnects() {
    let mut here = mesh("a").build().unwrap();
    let mut there = Some(mesh("b").listen("127.0.0.1:0").build().unwrap());
    let address = there.as_ref().unwrap().local_addr().unwrap().to_string();
    let mut contacts = Contacts::default();
    contacts.peers.push((id("b"), address.into()));

    let message = RegisterMessage::Contacts(contacts);
    here.send((id("c"), message.clone())).await.unwrap();
    assert_eq!(here.peers().count(), 0, "it was addressed to another node");
    here.send((id("a"), message)).await.unwrap();
    for count in [1, 0] {
        let reached = future::poll_fn(|cx| {
            for mesh in there.iter_mut().chain([&mut here]) {
                while mesh.poll_next_unpin(cx).is_ready() {}
            }
            match (here.connected().count(), here.peers().count()) == (count, count) {
                true => Poll::Ready(()),
                false => Poll::Pending,
            }
        });
        timeout(PATIENCE, reached).await.unwrap();
        let none = RegisterMessage::Contacts(Contacts::default());
        here.send((id("a"), none)).await.unwrap();
        assert_eq!(here.connected().count(), count);
        there = None;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn shares_and_schedules_run_while_only_the_stream_is_polled() {
    let mut node = node("a", &Row::new(Vec::new()));
    let shares = node.shares(3).unwrap();
    let (start, runs) = (Instant::now(), Cell::new(0));
    let schedule = node.schedule("minutely", |after| Some(after + 60 * SECOND));
    let schedule = schedule
        .unwrap()
        .clock(move || UNIX_EPOCH + start.elapsed());
    let job = schedule.run(async |_, _| {
        runs.set(runs.get() + 1);
        Ok(())
    });
    let both = future::join(node.by_ref().count(), job);
    assert!(timeout(200 * SECOND, both).await.is_err());
    assert_eq!((shares.owned(), runs.get()), (vec![0, 1, 2], 3));
    assert!(node.shares(4).unwrap_err().to_string().contains("once"));
    assert_eq!(
        node.send(Command::MarkAlive.into()).await,
        Err(Error::NoList)
    );
}

#[test]
fn a_node_for_a_custom_transport_refuses_settings_that_it_cannot_follow() {
    let named = || ReplicaConfig::named("orders").id("a");
    for (config, start) in [
        (named(), "address: not set"),
        (named().address(" \"\" "), "address: not set"),
        (
            named().address("a").tls_dir("/certs"),
            "tls_dir: only a mesh",
        ),
        (named().address("a").peers_secret("x"), "peers_secret: "),
        (
            ReplicaConfig::new("orders", ["a:1"], ""),
            "peers: a peer list cannot be combined with a register",
        ),
    ] {
        let error = RegisterNode::new(&config, Row::new(Vec::new())).unwrap_err();
        assert!(error.to_string().starts_with(start), "{error}");
    }
}

#[tokio::test]
async fn a_replica_with_a_custom_register_needs_no_environment_variable() {
    assert!(ReplicaConfig::from_env("STREAMRAFT_UNSET").is_err());
    let config = ReplicaConfig::named_from_env("STREAMRAFT_UNSET").unwrap();
    let config = config.address("127.0.0.1");
    let register = Row::new(Vec::new());
    let replica = Replica::with_register(&config, register.clone()).unwrap();
    let leads = replica.try_any(async |state| state.lease().is_some());
    assert!(timeout(PATIENCE, leads).await.unwrap().unwrap());
    let record = register.0.lock().unwrap().pop().unwrap();
    assert!(String::from_utf8_lossy(&record).contains("\"service\":\"streamraft_unset\""));
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_link_to_the_leader_that_comes_and_goes_does_not_flood_the_log() {
    let (log, _guard) = listen(Level::WARN);
    let (register, network) = (Row::new(Vec::new()), MemoryNetwork::new());
    let mut follower = None;
    for name in ["a", "b"] {
        let config = ReplicaConfig::named("orders")
            .id(name)
            .address(name)
            .can_lead(name == "a");
        let node = RegisterNode::new(&config, register.clone()).unwrap();
        let transport = network.connect(follower.insert(node.node_id().clone()).clone());
        tokio::spawn(node.over(transport).count());
    }
    for _ in 0..30 {
        tokio::time::sleep(3 * SECOND).await;
        network.partition(follower.as_slice());
        tokio::time::sleep(15 * SECOND).await;
        network.heal();
    }
    let lines = log.count("is unreachable");
    assert!((16..20).contains(&lines), "{:#?}", log.lines());
}
