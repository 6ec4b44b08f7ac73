//! Meshes that share a secret, and programs that do not know it.

use streamraft::LogPosition;
use support::traces::listen;
use tokio::io::AsyncReadExt;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tracing::Level;

use crate::mesh::certs::{Ca, name};
use crate::mesh::net::*;

/// Puts real secrets in place of `OLD` and `NEW`.
pub(crate) fn filled(list: &str) -> String {
    list.replace("OLD", "5ec2e70123456789abcdef0123456789")
        .replace("NEW", "5ec2e7/ABCDEFGHIJKLMNOPQRSTUVWXYZ+abcdefghi=")
}

/// A node that dials each peer only once.
fn node(id: u64, list: &str) -> MeshBuilder<u64> {
    let node = builder(id).secret(filled(list)).accept_strangers(1);
    node.handshake_timeout(PATIENCE)
        .backoff(PATIENCE * 4, PATIENCE * 4)
}

/// Only the first mesh dials.
fn pair(meshes: [MeshBuilder<u64>; 2]) -> Net {
    let [mut first, second] = meshes.map(|mesh| Site::new(mesh.build().unwrap()));
    first.mesh.insert_peer(second.id(), second.addr());
    Net(vec![first, second])
}

#[tokio::test]
async fn nodes_in_neighbouring_steps_of_an_update_connect_without_a_pause() {
    let steps = [
        "none", "OLD,none", "OLD", "OLD,NEW", "NEW", "none,NEW", "none",
    ];
    for (before, after) in steps.into_iter().zip(&steps[1..]) {
        for lists in [[before, after], [after, before], [after, after]] {
            let (log, _guard) = listen(Level::WARN);
            let mut net = pair([node(1, lists[0]), node(2, lists[1])]);
            net.pass(0, 1, 1).await;
            net.pass(1, 0, 2).await;
            let is_mixed = |list: &&str| list.contains("none") && *list != "none";
            let mixed = lists.into_iter().filter(is_mixed).count();
            assert_eq!(log.count("still accepts plain text"), mixed, "{lists:?}");
            assert_eq!(log.lines().len(), mixed, "{:#?}", log.lines());
        }
    }
}

#[tokio::test]
async fn a_wrong_or_missing_secret_is_logged_once() {
    let certified = builder(2).tls_named(Ca::new().tls(2), name);
    let cases: [(_, _, &[&str]); 4] = [
        (
            "OLD",
            node(2, "NEW"),
            &["a different secret", "a different secret"],
        ),
        ("none", node(2, "NEW"), &["no secret", "the same secret"]),
        ("OLD", node(2, "none"), &["no secret"]),
        ("OLD", certified, &["uses certificates"]),
    ];
    for (list, dialled, warnings) in cases {
        let (log, _guard) = listen(Level::WARN);
        let ms = Duration::from_millis(1);
        let mut net = pair([node(1, list).backoff(ms, ms), dialled]);
        let refusals = |net: &Net| net.0[0].mesh.stats().refused();
        net.until("refusals", |net| refusals(net) >= 3 || net.all_connected())
            .await;
        assert!(net.0.iter().all(|site| site.mesh.stats().connected == 0));
        let lines = log.lines();
        assert_eq!(lines.len(), warnings.len(), "{lines:#?}");
        for (line, warning) in lines.iter().zip(warnings) {
            assert!(line.contains(warning) && !line.contains("5ec2e7"), "{line}");
        }
    }
}

/// Each kind of message of an election, from a later term.
#[rustfmt::skip]
fn forged() -> [Message<u64>; 7] {
    let (round, position, priority, granted, leader) = (1, LogPosition::new(9, 9), None, true, None);
    [
        MessageKind::PreVoteRequest { round, position, priority },
        MessageKind::PreVoteResponse { round, granted, leader },
        MessageKind::VoteRequest { position, transfer: true },
        MessageKind::VoteResponse { granted, leader },
        MessageKind::Heartbeat { round, succession: None, lease_ms: 0 },
        MessageKind::HeartbeatResponse { round, position, priority },
        MessageKind::TimeoutNow,
    ]
    .map(|kind| Message::new(9, MembershipVersion::new(0, 1), kind))
}

#[tokio::test]
async fn no_message_of_a_program_without_the_secret_reaches_a_node() {
    for message in forged() {
        // The stranger has the id and the address of a peer. It dials, and is dialled.
        for list in ["none", "NEW,none"] {
            let mut net = Net::of([node(1, "OLD"), node(2, list)]);
            net.0[1].mesh.send((1, message.clone())).await.unwrap();
            let is_over = |site: &Site| site.mesh.stats().refused() == 2 || site.is_connected(2);
            net.until("two refusals", |net| is_over(&net.0[0])).await;
            assert_eq!(
                (net.0[0].mesh.stats().connected, net.0[0].heard.len()),
                (0, 0)
            );
        }

        // This one does not wait for an answer, and the real peer is connected.
        let mut net = pair([node(1, "OLD"), node(2, "OLD")]);
        net.pass(0, 1, 1).await;
        let mut bytes = BytesMut::from(&*hello_bytes(Hello::new(CLUSTER, 2)));
        MessageCodec::new().encode(message, &mut bytes).unwrap();
        let mut socket = TcpStream::connect(net.0[0].addr()).await.unwrap();
        socket.write_all(&bytes).await.unwrap();
        let mut answer = Vec::new();
        let _ = net.during("the end", socket.read_to_end(&mut answer)).await;
        assert!(answer.len() <= 7, "more than an alert: {answer:?}");
        assert!(net.0[0].heard.is_empty() && net.0[0].errors.is_empty());
        net.pass(1, 0, 2).await;
    }
}

/// Passes bytes on, and keeps a copy.
async fn copy(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, seen: &mut Vec<u8>) {
    let mut bytes = [0; 1024];
    while let Ok(len @ 1..) = from.read(&mut bytes).await {
        seen.extend(&bytes[..len]);
        to.write_all(&bytes[..len]).await.unwrap();
    }
}

#[tokio::test]
async fn a_capture_shows_no_id_no_cluster_and_no_message() {
    let [a, b, round] = [0x1122_3344_5566_7788, 0x2233_4455_6677_8899, u64::MAX / 7];
    for list in ["none", "OLD,none", "OLD"] {
        let mut net = pair([node(a, list), node(b, list)]);
        let (proxy, target) = (
            TcpListener::bind(any_port()).await.unwrap(),
            net.0[1].addr(),
        );
        net.0[0].mesh.insert_peer(b, proxy.local_addr().unwrap());
        let (mut there, mut back) = (Vec::new(), Vec::new());
        let forward = async {
            let mut near = proxy.accept().await.unwrap().0;
            let mut far = TcpStream::connect(target).await.unwrap();
            let (near, far) = (near.split(), far.split());
            tokio::join!(
                copy(near.0, far.1, &mut there),
                copy(far.0, near.1, &mut back)
            );
        };
        tokio::select! {
            () = forward => panic!("the connection has ended"),
            () = net.pass(0, 1, round) => {}
        }
        let seen = [there, back].concat();
        let shows = |part: &[u8]| seen.windows(part.len()).any(|window| window == part);
        for number in [a, b, round] {
            let bytes = postcard::to_vec(&number).unwrap();
            assert_eq!(shows(&bytes), list == "none", "{list}: {number}");
        }
        assert_eq!(shows(CLUSTER.as_bytes()), list == "none");
        assert!(!shows(b"5ec2e7"));
    }
}
