use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use futures::StreamExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tokio::time::timeout;

use super::super::handshake::handshake;
use super::*;
use crate::register_election::ReplicaId;

type Message = crate::register_election::Message<ReplicaId>;
type Node = MeshBuilder<ReplicaId, Message>;

const NO_KEY: &str = "a different process than its id says";
const NO_SECRET: &str = "has not read the same register";

/// A node without a guard: an earlier release, or an attacker.
fn unguarded(suffix: &str) -> Node {
    let id = format!("a.{suffix}").parse().unwrap();
    let address = "a:1".into();
    Mesh::builder("orders", ReplicaId { id, address }).carrying()
}

fn guarded(mut guard: Guard<ReplicaId>, secrets: &[u128]) -> Node {
    guard.secrets = secrets.to_vec();
    unguarded(guard.own_suffix()).guard(Some(guard))
}

fn keyed(secrets: &[u128]) -> Node {
    guarded(Guard::new(ReplicaId::suffix).unwrap(), secrets)
}

fn plain(secrets: &[u128]) -> Node {
    guarded(Guard::without_key(ReplicaId::suffix), secrets)
}

fn id(node: &Node) -> ReplicaId {
    node.settings.hello.node_id.clone()
}

/// An attacker that sends the id of this node, and these MACs.
fn posing_as(node: &Node, macs: &[u64]) -> Node {
    let mut attacker = unguarded(id(node).suffix());
    attacker.settings.hello.passes = macs.to_vec();
    attacker
}

/// Whether the connection is encrypted, and the MACs of the peer.
type Opened = Result<(bool, Vec<u64>), HandshakeError>;

async fn open(node: &Node, io: impl Io, side: Side<ReplicaId>) -> Opened {
    let opening = Box::pin(async { Ok(Box::new(io) as Box<dyn Io>) });
    let settings = Arc::new(node.settings.clone());
    let (_, socket) = handshake::<_, Message>(opening, side, &settings).await?;
    let is_encrypted = super::super::key::below(&**socket.get_ref()).is_some();
    Ok((is_encrypted, socket.codec().agreement.passes.clone()))
}

async fn meet(dialling: &Node, dialled: &Node) -> (Opened, Opened) {
    let (near, far) = duplex(4_096);
    tokio::join!(
        open(dialling, near, Side::Dialling(id(dialled))),
        open(dialled, far, Side::Accepting(Arc::default()))
    )
}

/// Asserts the cause of a refusal. Returns whether it deserves a warning.
#[track_caller]
fn refused(opened: Opened, cause: &str) -> bool {
    let error = opened.unwrap_err();
    assert!(error.to_string().contains(cause), "{error}");
    error.needs_owner()
}

#[tokio::test(start_paused = true)]
async fn replicas_need_one_common_secret_and_encrypt_if_both_have_keys() {
    let builds = [(keyed as fn(&[u128]) -> Node, true), (plain, false)];
    for (one, has_key) in builds {
        for (other, other_has_key) in builds {
            let (near, far) = meet(&one(&[3, 2, 1]), &other(&[5, 4, 3])).await;
            assert_eq!(
                [near.unwrap().0, far.unwrap().0],
                [has_key && other_has_key; 2]
            );
            for (own, theirs, warns) in [
                (&[1][..], &[2][..], true),
                (&[], &[1], false),
                (&[1], &[], false),
                (&[], &[], false),
            ] {
                let (near, far) = meet(&one(own), &other(theirs)).await;
                refused(near, NO_SECRET);
                assert_eq!(refused(far, NO_SECRET), warns);
            }
        }
    }
}

/// The first suffix has the form of 0.1.1, whose replicas know no secret.
#[tokio::test(start_paused = true)]
async fn a_peer_without_a_secret_gets_no_byte_and_completes_no_handshake() {
    for suffix in ["01234567", "0123456789ab", "0123456789abcdef"] {
        let peer = unguarded(suffix).no_proxies();
        for node in [keyed(&[1]), keyed(&[]), plain(&[1]), plain(&[])] {
            let node = node.no_proxies();
            let (near, far) = meet(&peer, &node).await;
            assert!(far.is_err());
            let is_empty = matches!(
                near,
                Err(HandshakeError::Hello(CodecError::Truncated { have: 0, .. }))
            );
            assert!(is_empty, "{near:?}");
            assert!(meet(&node, &peer).await.0.is_err());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_secret_is_no_substitute_for_the_key_of_an_id() {
    let (node, leader) = (keyed(&[1]), keyed(&[1]));
    for mut reader in [keyed(&[1]), plain(&[1])] {
        reader.settings.hello.node_id = id(&leader);
        let (near, far) = meet(&reader, &node).await;
        refused(near, NO_SECRET);
        refused(far, NO_KEY);
        // At the leader's address, it does not even get a hello.
        let (near, far) = meet(&node, &reader).await;
        assert!(near.is_err(), "{near:?}");
        assert!(matches!(far, Err(HandshakeError::Hello(_))), "{far:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_attacker_at_the_address_of_a_dead_replica_gets_a_useless_mac() {
    for (node, dead) in [
        (plain(&[1]), plain(&[1])),
        (plain(&[1]), keyed(&[1])),
        (keyed(&[1]), plain(&[1])),
    ] {
        let (near, far) = meet(&node, &posing_as(&dead, &[])).await;
        refused(near, NO_SECRET);
        let (_, stolen) = far.unwrap();
        let (as_node, as_dead) = (posing_as(&node, &stolen), posing_as(&dead, &stolen));
        meet(&as_node, &dead).await.1.unwrap();
        let third = plain(&[1]);
        let as_third = posing_as(&third, &stolen);
        for (attacker, to) in [
            (&as_dead, &node),
            (&as_node, &third),
            (&as_dead, &third),
            (&as_third, &dead),
        ] {
            refused(meet(to, attacker).await.0, NO_SECRET);
            let (near, far) = meet(attacker, to).await;
            refused(far, NO_SECRET);
            assert!(near.is_err(), "a refused peer gets no hello");
        }
    }
}

#[tokio::test]
async fn peers_stay_until_all_secrets_are_replaced() {
    let mut mesh = keyed(&[1]).listen("127.0.0.1:0").build().unwrap();
    let (me, address) = (mesh.hello().node_id.clone(), mesh.local_addr().unwrap());
    let nodes = [keyed(&[1]), plain(&[1])];
    let mut peers = nodes.map(|it| it.peer(me.clone(), address).build().unwrap());
    let connected = poll_fn(|cx| {
        for mesh in peers.iter_mut().chain([&mut mesh]) {
            while mesh.poll_next_unpin(cx).is_ready() {}
        }
        match mesh.connected().count() {
            2 => Poll::Ready(()),
            _ => Poll::Pending,
        }
    });
    timeout(Duration::from_secs(120), connected).await.unwrap();
    mesh.set_secrets(&[2, 1]);
    mesh.set_secrets(&[3, 2]);
    assert_eq!(mesh.connected().count(), 2);
    mesh.set_secrets(&[4]);
    assert_eq!(mesh.connected().count(), 0);
    let mut node = plain(&[]);
    node.settings.clone_from(&mesh.settings);
    refused(meet(&keyed(&[3, 2, 1]), &node).await.1, NO_SECRET);
    meet(&keyed(&[4]), &node).await.1.unwrap();

    assert!(!mesh.lacks_secret());
    mesh.set_secrets(&[]);
    assert!(mesh.lacks_secret());
}

/// Replicas of all releases must agree on these bytes.
#[tokio::test(start_paused = true)]
async fn hellos_and_macs_keep_their_format() {
    const SECRET: u128 = 0x0f0e_0d0c_0b0a_0908_0706_0504_0302_0100;
    const HELLO: &[u8] = b"\0\0\0\x33\xf5srn\x10\x06orders\x0ea.111111111111\x03a:1\x08anywhere\x04\x01\xca\xda\x8f\x85\xc1\xbd\xbe\xb4\x31";
    const REPLY: &[u8] = b"\0\0\0\x34\xf5srn\x10\x06orders\x0ea.222222222222\x03a:1\x08anywhere\x04\x01\xdf\xa3\xb7\xfc\xdd\x83\xdb\xa2\xf2\x01";
    // The first test vector of SipHash-2-4.
    assert_eq!(mac(SECRET, b""), 0x726f_db47_dd0e_0e31);
    assert_eq!(base62(SECRET, KEYED_SUFFIX_LEN), "q5mtI4q5BELXiFnj");
    let [one, other] = ["111111111111", "222222222222"]
        .map(|suffix| unguarded(suffix).guard(plain(&[SECRET]).settings.guard));
    for (node, side, gets, sends) in [
        (&one, Side::Dialling(id(&other)), REPLY, HELLO),
        (&other, Side::Accepting(Arc::default()), HELLO, REPLY),
    ] {
        let ((near, mut far), mut sent) = (duplex(4_096), Vec::new());
        far.write_all(gets).await.unwrap();
        open(node, near, side).await.unwrap();
        far.read_to_end(&mut sent).await.unwrap();
        assert_eq!(sent, sends);
    }
}
