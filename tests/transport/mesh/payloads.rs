//! Meshes that carry payloads other than a node's messages.

use serde::{Deserialize, Serialize};
use streamraft::codec::{Reader, Wire, Writer};
use streamraft::transport::{Payload, Queueing};

use crate::mesh::net::*;

type OfGroup = (u64, Message<u64>);

/// A log's message with an entry. All entries must arrive in order.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Append {
    index: u64,
    entry: Vec<u8>,
}

impl Payload for Append {
    type Key = ();

    fn queueing(&self) -> Queueing<()> {
        let bytes = self.entry.len();
        Queueing::InOrder { bytes }
    }
}

impl Wire for Append {
    const NAME: &'static str = "appends";

    fn encode(&self, to: &mut Writer<'_>) -> Result<(), CodecError> {
        to.value(self)
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, CodecError> {
        from.value()
    }
}

fn append(index: u64, len: usize) -> Append {
    let entry = vec![index.to_le_bytes()[0]; len];
    Append { index, entry }
}

fn carrying<M: Wire>(id: u64) -> Mesh<u64, M> {
    let builder = builder(id).carrying::<M>().max_frame_len(2 << 20);
    builder.accept_strangers(1).build().unwrap()
}

/// Two meshes. Only the first one dials: if both dialled, the second connection could replace the first one and lose
/// what was sent on it.
fn two<M: Wire, N: Wire>() -> (Mesh<u64, M>, Mesh<u64, N>) {
    let (mut here, there) = (carrying::<M>(1), carrying::<N>(2));
    here.insert_peer(2, there.local_addr().unwrap());
    (here, there)
}

/// Returns the next `count` messages that arrive at `there`.
async fn heard<M: Wire + Debug>(
    here: &mut Mesh<u64, M>,
    there: &mut Mesh<u64, M>,
    count: usize,
) -> Vec<M> {
    let both = poll_fn(|cx| {
        assert!(
            here.poll_next_unpin(cx).is_pending(),
            "nobody says anything"
        );
        there.poll_next_unpin(cx)
    });
    let heard = futures::stream::unfold(both, |mut both| async {
        let (from, message) = (&mut both).await?.unwrap();
        assert_eq!(from, 1);
        Some((message, both))
    });
    let heard = timeout(PATIENCE, heard.take(count).collect()).await;
    heard.expect("all of it comes")
}

#[tokio::test]
async fn messages_of_many_groups_go_over_one_connection() {
    const GROUPS: u64 = 10_000;
    let (mut here, mut there) = two::<OfGroup, OfGroup>();
    // Without a connection, only the newest message of each group waits.
    for round in [1, 2] {
        for group in 0..GROUPS {
            here.feed((2, (group, heartbeat(round)))).await.unwrap();
        }
    }
    let expected: Vec<OfGroup> = (0..GROUPS).map(|group| (group, heartbeat(2))).collect();
    assert_eq!(heard(&mut here, &mut there, expected.len()).await, expected);
    assert_eq!((here.stats().connected, there.stats().connected), (1, 1));
    assert_eq!(here.hello().payload, "groups");
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn an_ordered_payload_keeps_its_order_and_its_queue_limit() {
    let (mut here, mut there) = two::<Append, Append>();
    for index in 0..1_100 {
        here.send((2, append(index, 10))).await.unwrap();
    }
    let expected: Vec<Append> = (0..1_024).map(|index| append(index, 10)).collect();
    assert_eq!(heard(&mut here, &mut there, 1_024).await, expected);
    // Many times more than the sockets can buffer.
    for index in 0..16 {
        here.send((2, append(index, 1 << 20))).await.unwrap();
    }
    let expected: Vec<Append> = (0..8).map(|index| append(index, 1 << 20)).collect();
    assert_eq!(heard(&mut here, &mut there, 8).await, expected);
    assert_eq!(here.stats().not_sent, 0);
}

#[tokio::test]
async fn meshes_with_different_payloads_refuse_each_other() {
    let (mut groups, mut plain) = two::<OfGroup, Message<u64>>();
    let both = poll_fn(|cx| {
        let (_, _) = (groups.poll_next_unpin(cx), plain.poll_next_unpin(cx));
        let refused = groups
            .stats()
            .foreign_payload
            .min(plain.stats().foreign_payload);
        if refused >= 2 {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    });
    timeout(PATIENCE, both).await.expect("both refuse");
    for stats in [groups.stats(), plain.stats()] {
        assert_eq!((stats.connected, stats.garbage), (0, 0), "{stats:?}");
        assert!(stats.refused() >= stats.foreign_payload, "{stats:?}");
    }
}

#[tokio::test]
async fn a_handshake_error_names_both_payload_types() {
    let mut mesh = carrying::<Append>(1);
    let socket = TcpStream::connect(mesh.local_addr().unwrap())
        .await
        .unwrap();
    let hello = Hello::new(CLUSTER, 2_u64);
    let error = tokio::select! {
        opened = hello.handshake_carrying::<OfGroup, _>(socket) => opened.unwrap_err(),
        item = mesh.next() => panic!("{item:?}"),
    };
    assert_eq!(
        error.to_string(),
        "the peer sends messages of type \"appends\", but this node sends messages of type \"groups\": one of them has a \
         wrong address or runs an outdated program"
    );
}

/// Messages queued before the close still arrive, for every payload.
#[tokio::test]
async fn queued_payloads_are_sent_before_a_mesh_closes() {
    let (mut here, mut there) = two::<Append, Append>();
    here.send((2, append(0, 1))).await.unwrap();
    assert_eq!(heard(&mut here, &mut there, 1).await, [append(0, 1)]);
    for index in 1..=5 {
        here.feed((2, append(index, 1000))).await.unwrap();
    }
    let (closed, heard) = tokio::join!(here.close(), async {
        let five = there
            .by_ref()
            .filter_map(|item| async { item.ok() })
            .take(5);
        let five: Vec<_> = timeout(PATIENCE, five.collect()).await.unwrap();
        drop(there);
        five
    });
    closed.unwrap();
    let expected: Vec<_> = (1..=5).map(|index| (1, append(index, 1000))).collect();
    assert_eq!(heard, expected);
}

#[test]
fn the_payload_name_counts_toward_the_hello_limit() {
    let builder = || Mesh::builder("x".repeat(1015), 1_u64);
    assert!(builder().build().is_ok());
    let error = builder().carrying::<OfGroup>().build();
    assert!(
        matches!(error, Err(MeshBuildError::Hello { .. })),
        "{error:?}"
    );
}
