use std::time::Duration;

use futures::{SinkExt, StreamExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::timeout;

use super::*;
use crate::types::membership::MembershipVersion;
use crate::types::message::MessageKind;

type Connected = Result<(u64, Framed<DuplexStream, MessageCodec<Message<u64>>>), CodecError>;

const LIMIT: Duration = Duration::from_secs(5);

fn message() -> Message<u64> {
    Message::new(7, MembershipVersion::new(7, 1), MessageKind::TimeoutNow)
}

fn frame_of<M, C: Encoder<M, Error = CodecError>>(mut codec: C, message: M) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    codec.encode(message, &mut bytes).unwrap();
    bytes.into()
}

fn hello_bytes() -> Vec<u8> {
    frame_of(HelloCodec::new(), Hello::new("orders", 1_u64))
}

async fn meet(pipe: usize, here: Hello<u64>, there: Hello<u64>) -> (Connected, Connected) {
    let (io_here, io_there) = duplex(pipe);
    let handshakes = async { tokio::join!(here.handshake(io_here), there.handshake(io_there)) };
    timeout(LIMIT, handshakes).await.unwrap()
}

/// A handshake with a peer that says `bytes`, and then closes or falls silent.
async fn meet_stranger(bytes: &[u8], closes: bool) -> Connected {
    let (here, mut there) = duplex(1024);
    there.write_all(bytes).await.unwrap();
    if closes {
        there.shutdown().await.unwrap();
    }
    timeout(LIMIT, Hello::new("orders", 26).handshake(here))
        .await
        .unwrap()
}

fn assert_err(opened: Connected, expected: impl FnOnce(&CodecError) -> bool) {
    let error = opened.unwrap_err();
    assert!(expected(&error), "{error:?}");
}

#[tokio::test]
async fn two_nodes_exchange_hellos_and_then_messages() {
    // Over the smallest pipe too: neither waits for the other to read first.
    for pipe in [1, 1024] {
        let (at_1, at_2) = meet(pipe, Hello::new("orders", 1), Hello::new("orders", 2)).await;
        let ((peer_of_1, mut io_1), (peer_of_2, mut io_2)) = (at_1.unwrap(), at_2.unwrap());
        assert_eq!((peer_of_1, peer_of_2), (2, 1));
        let (sent, received) = tokio::join!(io_1.send(message()), io_2.next());
        sent.unwrap();
        assert_eq!(received.unwrap().unwrap(), message());
    }
}

#[cfg(feature = "groups")]
#[tokio::test]
async fn peers_exchange_services_and_announce_closing_only_if_both_can() {
    for (at_1, at_2) in [(true, true), (true, false), (false, true), (false, false)] {
        let [mut one, mut two] = [1, 2].map(|id| Hello::new("orders", id));
        (one.announces_closing, two.announces_closing) = (at_1, at_2);
        one.service = "http://one".to_owned();
        let (io_1, io_2) = duplex(1024);
        let (at_one, at_two) = tokio::join!(
            one.exchange::<(u64, Message<u64>), _>(io_1),
            two.exchange::<(u64, Message<u64>), _>(io_2),
        );
        let (at_one, at_two) = (at_one.unwrap().1, at_two.unwrap().1);
        assert_eq!((&*at_one.service, &*at_two.service), ("", "http://one"));
        for agreement in [at_one, at_two] {
            assert_eq!(agreement.announces_closing, at_1 && at_2);
        }
    }
}

#[tokio::test]
async fn a_foreign_cluster_is_refused_on_both_sides() {
    // Also where the hellos need many writes.
    for pipe in [1, 1024] {
        let (at_1, at_2) = meet(pipe, Hello::new("orders", 1), Hello::new("bills", 2)).await;
        let foreign = |error: &CodecError, theirs: &str, ours: &str| {
            matches!(error, CodecError::ForeignCluster { found, expected }
                if found == theirs && expected == ours)
        };
        assert_err(at_1, |error| foreign(error, "bills", "orders"));
        assert_err(at_2, |error| foreign(error, "orders", "bills"));
    }
}

#[tokio::test]
async fn a_peer_with_the_same_id_is_refused() {
    let (at_1, at_2) = meet(1024, Hello::new("orders", 1), Hello::new("orders", 1)).await;
    assert_err(at_1, |error| matches!(error, CodecError::OwnId));
    assert_err(at_2, |error| matches!(error, CodecError::OwnId));
}

#[tokio::test]
async fn another_major_version_is_refused_but_a_newer_minor_is_accepted() {
    let (mut newer, mut other) = (Hello::new("orders", 2), Hello::new("orders", 2));
    (newer.version, other.version) = (WIRE_VERSION + 1, 0x20);
    let (at_1, _) = meet(1024, Hello::new("orders", 1), other).await;
    assert_err(at_1, |error| {
        matches!(error, CodecError::Version { found: 0x20 })
    });
    let (at_1, at_2) = meet(1024, Hello::new("orders", 1), newer).await;
    assert!(at_1.is_ok() && at_2.is_ok());
}

#[tokio::test]
async fn anything_but_a_hello_is_refused_by_its_first_bytes() {
    let message = frame_of(MessageCodec::new(), message());
    let strangers = [
        &b"GET "[..],
        b"SSH-2.0",
        b"\x16\x03\x01\x02",
        &[0xff; 4],
        &message[..5],
        b"\0\0\0\x08\xf5s_",
    ];
    for bytes in strangers {
        assert_err(
            meet_stranger(bytes, false).await,
            |error| matches!(error, CodecError::NotHello { start } if start == bytes),
        );
    }
}

#[tokio::test]
async fn an_incomplete_hello_is_reported_as_truncated() {
    let hello = hello_bytes();
    for cut in 0..hello.len() {
        assert_err(
            meet_stranger(&hello[..cut], true).await,
            |error| matches!(error, CodecError::Truncated { have, .. } if *have == cut),
        );
    }
}

#[tokio::test]
async fn a_hello_with_another_id_type_is_malformed() {
    let named = frame_of(HelloCodec::new(), Hello::new("orders", "a".to_owned()));
    assert_err(meet_stranger(&named, false).await, |error| {
        matches!(error, CodecError::Malformed { .. })
    });
}

#[tokio::test]
async fn a_message_that_arrives_with_the_hello_is_kept() {
    let (here, mut there) = duplex(1024);
    let both = [hello_bytes(), frame_of(MessageCodec::new(), message())].concat();
    there.write_all(&both).await.unwrap();
    let ours = Hello::new("orders", 2);
    let (peer, mut connection) = ours.handshake(here).await.unwrap();
    assert_eq!(peer, 1);
    assert_eq!(connection.next().await.unwrap().unwrap(), message());
    let mut sent = [0; 64];
    let len = there.read(&mut sent).await.unwrap();
    assert_eq!(sent[..len], frame_of(HelloCodec::new(), ours));
}
