//! The codec: the encoding of messages never changes, and no input from a peer can harm a node.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::net::SocketAddr;

use allocation_counter::measure;
use bytes::BytesMut;
use proptest::collection::{btree_set, vec};
use proptest::option;
use proptest::prelude::*;
use serde::Serialize;
use serde::de::DeserializeOwned;
use streamraft::codec::{CodecError, FrameCodec, Hello, HelloCodec, MessageCodec, WIRE_VERSION};
use streamraft::groups::{Attachment, LinkHeartbeat, LinkMessage};
use streamraft::{
    ClusterTag, Id, LogPosition, Membership, MembershipVersion, Message, MessageKind, NodeId,
};
use support::sample::{assert_sample, sample};
use support::seeds::for_any;
use tokio_util::codec::{Decoder, Encoder};

fn id(name: &str) -> NodeId {
    name.parse().unwrap()
}

fn encoded<I: Id + Serialize + DeserializeOwned>(message: &Message<I>) -> BytesMut {
    let mut bytes = BytesMut::new();
    MessageCodec::new()
        .encode(message.clone(), &mut bytes)
        .unwrap();
    bytes
}

fn decoded<I: Id + Serialize + DeserializeOwned>(
    bytes: &[u8],
) -> Result<Option<Message<I>>, CodecError> {
    MessageCodec::new().decode(&mut bytes.into())
}

/// Puts a length prefix before a payload.
fn framed(payload: &[u8]) -> BytesMut {
    let mut bytes = BytesMut::from(&u32::try_from(payload.len()).unwrap().to_be_bytes()[..]);
    bytes.extend_from_slice(payload);
    bytes
}

/// The payload of a message without a cluster name: all fields before the membership, then `rest`.
fn payload(rest: &[u8]) -> Vec<u8> {
    let (no_cluster, no_disk) = ([0; 4], [0; 4]);
    [
        &[WIRE_VERSION, 0, 0, 0, 0],
        &no_cluster[..],
        &no_disk,
        &[7, 0, 1],
        rest,
    ]
    .concat()
}

fn message(stamp_term: u64, kind: MessageKind) -> Message {
    Message::new(1000, MembershipVersion::new(stamp_term, 10), kind)
        .with_cluster(ClusterTag::new("orders"))
        .with_origin(0xc1c2_c3c4, 0xd1d2_d3d4)
}

fn heartbeat() -> Message {
    let (round, succession) = (1 << 42, Some(1));
    message(
        1000,
        MessageKind::Heartbeat {
            round,
            succession,
            lease_ms: 500,
        },
    )
}

/// A message between two machines, for no group: it has no term and no membership version.
fn of_machine(kind: MessageKind) -> Message {
    Message::new(0, MembershipVersion::default(), kind).with_cluster(ClusterTag::new("orders"))
}

fn beat() -> LinkHeartbeat {
    let mut beat = LinkHeartbeat::new(1 << 42, Some(300), 1 << 35);
    (beat.detached, beat.news, beat.heard) = (2, vec![5, 300], 1);
    beat
}

fn beat_ack() -> LinkHeartbeat {
    let mut answer = LinkHeartbeat::new(1 << 42, Some(300), 1 << 35);
    (answer.detached, answer.heard) = (1, 2);
    answer
}

fn attachment(detached: u64) -> Attachment {
    Attachment::new(1 << 42, 300, 301, detached)
}

/// One message of every kind, with the name of its file in `tests/data/wire/`.
fn golden_messages() -> Vec<(&'static str, Message)> {
    let position = LogPosition::new(6, 300);
    let (round, priority) = (3, Some(5));
    let mut membership = Membership::initial([id("a"), id("b"), id("c")]);
    (membership.version.term, membership.version.number) = (1000, 10);
    membership.learners = vec![id("d")];
    membership.target = vec![id("a"), id("b"), id("d")];
    let request = MessageKind::PreVoteRequest {
        round,
        position,
        priority,
    };
    let (granted, leader) = (true, Some(id("b")));
    let pre_vote = MessageKind::PreVoteResponse {
        round,
        granted,
        leader,
    };
    let transfer = true;
    let vote_request = MessageKind::VoteRequest { position, transfer };
    let (granted, leader) = (true, None);
    let vote = MessageKind::VoteResponse { granted, leader };
    let (granted, leader) = (false, None);
    let round = 1 << 42;
    vec![
        ("pre_vote_request", message(999, request)),
        ("pre_vote_response", message(1000, pre_vote)),
        ("vote_request", message(999, vote_request)),
        (
            "vote_response",
            message(1000, MessageKind::VoteResponse { granted, leader }),
        ),
        ("vote_granted", message(1000, vote)),
        ("heartbeat", heartbeat()),
        (
            "heartbeat_response",
            message(
                1000,
                MessageKind::HeartbeatResponse {
                    round,
                    position,
                    priority,
                },
            ),
        ),
        ("timeout_now", message(1000, MessageKind::TimeoutNow)),
        (
            "link_heartbeat",
            of_machine(MessageKind::Link(LinkMessage::Heartbeat(beat().into()))),
        ),
        (
            "link_heartbeat_response",
            of_machine(MessageKind::Link(LinkMessage::HeartbeatResponse(
                beat_ack().into(),
            ))),
        ),
        (
            "link_attach",
            message(1000, MessageKind::Link(LinkMessage::Attach(attachment(2)))),
        ),
        (
            "link_attached",
            message(
                1000,
                MessageKind::Link(LinkMessage::Attached(attachment(1))),
            ),
        ),
        (
            "founded_membership",
            heartbeat().with_membership(founded(membership.clone()).into()),
        ),
        ("membership", heartbeat().with_membership(membership.into())),
    ]
}

/// Sets the fields of a membership that only nodes with stores use.
fn founded(mut membership: Membership<NodeId>) -> Membership<NodeId> {
    membership.cluster_id = 0xc1c2_c3c4;
    membership.disks = Box::new([0xd1d2_d3d4, 2, 3]);
    membership.edition = 300;
    membership
}

fn golden_bytes(name: &str) -> Vec<u8> {
    sample(&format!("wire/{name}.hex"))
}

/// The files never change within a major version, so that nodes of all its minor versions understand each other.
#[test]
fn the_encoding_of_every_message_kind_is_stable() {
    for (name, message) in golden_messages() {
        assert_sample(&format!("wire/{name}.hex"), &encoded(&message));
        assert_eq!(
            decoded(&golden_bytes(name)).unwrap(),
            Some(message),
            "{name}"
        );
    }
    let hello = Hello::new("orders", id("a"));
    let mut bytes = BytesMut::new();
    HelloCodec::new().encode(hello.clone(), &mut bytes).unwrap();
    assert_sample("wire/hello.hex", &bytes);
    assert_eq!(HelloCodec::new().decode(&mut bytes).unwrap(), Some(hello));
}

#[test]
fn every_golden_file_has_a_test() {
    let others = ["hello", "newer_minor", "unknown_kind"].map(str::to_owned);
    let with_profiles = with_and_without_profiles().map(|it| format!("{}_with_profile", it.0));
    let known: BTreeSet<_> = golden_messages()
        .into_iter()
        .map(|(name, _)| name.to_owned())
        .chain(others)
        .chain(with_profiles)
        .collect();
    let found: BTreeSet<_> = std::fs::read_dir(support::sample::folder().join("wire"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .map(|path| path.file_stem().unwrap().to_str().unwrap().to_owned())
        .collect();
    assert_eq!(known, found);
}

#[test]
fn a_heartbeat_takes_at_most_34_bytes() {
    assert!(
        encoded(&heartbeat()).len() <= 34,
        "{}",
        encoded(&heartbeat()).len()
    );
}

/// One link heartbeat replaces the heartbeats of any number of groups.
#[test]
fn a_link_heartbeat_without_reports_takes_at_most_58_bytes() {
    // Realistic sizes: sessions are random numbers, and rounds count the microseconds of a year.
    let mut beat = LinkHeartbeat::new(u64::MAX - 1, Some(u64::MAX), 31_536_000_000_000);
    (beat.detached, beat.heard) = (1 << 20, 1 << 20);
    for kind in [
        MessageKind::Link(LinkMessage::Heartbeat(beat.clone().into())),
        MessageKind::Link(LinkMessage::HeartbeatResponse(beat.into())),
    ] {
        let len = encoded(&of_machine(kind)).len();
        assert!(len <= 58, "{len}");
    }
}

/// The longest list that a session can collect. After that, a new session begins.
#[test]
fn the_longest_list_of_ended_attachments_fits_into_a_frame() {
    let mut beat = beat();
    beat.news = (0..=8_192).map(|number| (1 << 42) + number).collect();
    let long = of_machine(MessageKind::Link(LinkMessage::Heartbeat(beat.into())));
    assert_eq!(decoded(&encoded(&long)).unwrap(), Some(long));
}

#[test]
fn fields_appended_by_a_newer_minor_version_are_skipped() {
    assert_eq!(
        decoded(&golden_bytes("newer_minor")).unwrap(),
        Some(heartbeat())
    );
    // With our own version, the same extra bytes are an error.
    let mut bytes = golden_bytes("newer_minor");
    bytes[4] = WIRE_VERSION;
    let error = decoded::<NodeId>(&bytes).unwrap_err();
    assert!(
        matches!(error, CodecError::Malformed { offset: 30, .. }),
        "{error:?}"
    );
}

#[test]
fn an_unknown_message_kind_keeps_its_header() {
    let unknown = message(1000, MessageKind::Unknown);
    assert_eq!(
        decoded(&golden_bytes("unknown_kind")).unwrap(),
        Some(unknown)
    );
}

/// A kind is encoded as a varint, though all current kinds fit into one byte.
#[test]
fn a_message_kind_may_be_encoded_as_a_long_varint() {
    let timeout_now = Message::new(7, MembershipVersion::new(7, 1), MessageKind::TimeoutNow);
    for kind in [&[6][..], &[0x86, 0], &[0x86, 0x80, 0]] {
        let read = decoded::<NodeId>(&framed(&payload(&[&[0], kind].concat())));
        assert_eq!(read.unwrap(), Some(timeout_now.clone()), "{kind:02x?}");
    }
    for kind in [&[0x80][..], &[0xff; 11]] {
        let read = decoded::<NodeId>(&framed(&payload(&[&[0], kind].concat())));
        assert!(
            matches!(read, Err(CodecError::Malformed { .. })),
            "{kind:02x?}"
        );
    }
}

#[test]
fn a_frame_with_another_major_version_is_refused_and_skipped() {
    for version in [0x00, 0x0f, 0x20, 0x25, 0xf5] {
        let mut bytes = framed(&[version, 1, 2, 3]);
        bytes.extend_from_slice(&encoded(&heartbeat()));
        let mut codec = MessageCodec::new();
        let error = codec.decode(&mut bytes).unwrap_err();
        assert!(matches!(error, CodecError::Version { found } if found == version));
        assert_eq!(codec.decode(&mut bytes).unwrap(), Some(heartbeat()));
    }
}

#[test]
fn a_malformed_frame_is_skipped_and_the_next_is_read() {
    let cases: [(&[u8], usize); 5] = [
        (&[WIRE_VERSION], 1),          // no header
        (&payload(&[2]), 17),          // an option that is neither
        (&payload(&[0]), 17),          // no kind
        (&payload(&[0, 4]), 18),       // a kind without its fields
        (&payload(&[0, 3, 2, 0]), 19), // a bool that is neither
    ];
    for (payload, expected) in cases {
        let mut bytes = framed(payload);
        bytes.extend_from_slice(&encoded(&heartbeat()));
        let mut codec = MessageCodec::new();
        let error = codec.decode(&mut bytes).unwrap_err();
        assert!(
            matches!(error, CodecError::Malformed { offset, .. } if offset == expected),
            "{error:?}"
        );
        assert_eq!(codec.decode(&mut bytes).unwrap(), Some(heartbeat()));
    }
}

#[test]
fn an_invalid_node_id_from_a_peer_is_malformed() {
    for name in ["", "a b", &"0123456789".repeat(7)] {
        let (granted, leader) = (false, Some(name.to_owned()));
        let vote = Message::new(
            1,
            MembershipVersion::new(1, 1),
            MessageKind::VoteResponse { granted, leader },
        );
        let error = decoded::<NodeId>(&encoded(&vote)).unwrap_err();
        assert!(
            matches!(error, CodecError::Malformed { .. }),
            "{name}: {error:?}"
        );
    }
}

#[test]
fn a_frame_over_the_length_limit_is_refused_without_allocating() {
    let limit = 65_537_u32.to_be_bytes();
    for bytes in [&limit[..], &[0xff; 4], &[0xff; 8], b"GET / HTTP/1.1\r\n"] {
        let mut src = BytesMut::from(bytes);
        let mut codec = MessageCodec::<Message>::new();
        let memory = measure(|| {
            for _ in 0..3 {
                let error = codec.decode(&mut src).unwrap_err();
                assert!(
                    matches!(error, CodecError::FrameTooLong { len, max: 65_536 } if len > 65_536)
                );
            }
        });
        assert_eq!((memory.count_total, &src[..]), (0, bytes));
    }
}

#[test]
fn the_decoder_reserves_memory_for_exactly_one_frame() {
    let mut src = BytesMut::from(&65_536_u32.to_be_bytes()[..]);
    assert!(
        MessageCodec::<Message<u64>>::new()
            .decode(&mut src)
            .unwrap()
            .is_none()
    );
    assert_eq!(src.capacity(), 4 + 65_536);
}

#[test]
fn a_frame_that_cannot_be_sent_leaves_the_buffer_as_it_was() {
    let mut bytes = BytesMut::from("before");
    let error = MessageCodec::new()
        .max_frame_len(10)
        .encode(heartbeat(), &mut bytes)
        .unwrap_err();
    let len = encoded(&heartbeat()).len() - 4;
    assert!(matches!(error, CodecError::FrameTooLong { len: found, max: 10 } if found == len));
    let unknown = message(1000, MessageKind::Unknown);
    let error = MessageCodec::new().encode(unknown, &mut bytes).unwrap_err();
    assert!(matches!(error, CodecError::NotSendable { .. }));
    let hello = Hello::new("o".repeat(1024), id("a"));
    let error = HelloCodec::new().encode(hello, &mut bytes).unwrap_err();
    assert!(matches!(error, CodecError::FrameTooLong { max: 1024, .. }));
    assert_eq!(bytes, "before");
    MessageCodec::new()
        .max_frame_len(len)
        .encode(heartbeat(), &mut bytes)
        .unwrap();
}

#[test]
fn the_largest_membership_with_30_byte_names_fits_into_a_frame() {
    let voters = (0..Membership::<NodeId>::MAX_NODES).map(|n| id(&format!("{n:030}")));
    let full = heartbeat().with_membership(Membership::initial(voters).into());
    assert_eq!(decoded(&encoded(&full)).unwrap(), Some(full));
}

#[test]
fn a_frame_that_arrives_in_two_parts_is_decoded() {
    for (name, message) in golden_messages() {
        let bytes = golden_bytes(name);
        for cut in 0..bytes.len() {
            let mut codec = MessageCodec::new();
            let mut src = BytesMut::from(&bytes[..cut]);
            assert!(codec.decode(&mut src).unwrap().is_none(), "{name} at {cut}");
            src.extend_from_slice(&bytes[cut..]);
            assert_eq!(codec.decode(&mut src).unwrap().as_ref(), Some(&message));
            assert!(codec.decode_eof(&mut src).unwrap().is_none());
        }
    }
}

fn truncate_everywhere<D: Decoder<Error = CodecError>>(mut codec: D, bytes: &[u8]) {
    for cut in 1..bytes.len() {
        let mut src = BytesMut::from(&bytes[..cut]);
        let error = codec.decode_eof(&mut src).err().unwrap();
        let expected = if cut < 4 { 4 } else { bytes.len() };
        assert!(
            matches!(error, CodecError::Truncated { have, need } if have == cut && need == expected)
        );
        assert!(
            matches!(codec.decode_eof(&mut src), Ok(None)),
            "it never ends"
        );
    }
}

#[test]
fn a_stream_that_ends_inside_a_frame_is_truncated() {
    for (name, _) in golden_messages() {
        truncate_everywhere(MessageCodec::<Message>::new(), &golden_bytes(name));
    }
    truncate_everywhere(HelloCodec::<NodeId>::new(), &golden_bytes("hello"));
}

/// Decodes until the input is used up or nothing changes any more, and checks the memory used.
fn survives<D: Decoder<Error = CodecError>>(mut codec: D, bytes: &[u8], limit: usize) {
    let mut src = BytesMut::from(bytes);
    for _ in 0..=bytes.len() {
        let before = src.len();
        let ended = matches!(codec.decode(&mut src), Ok(None));
        // A BytesMut at least doubles when it grows.
        assert!(src.capacity() <= 2 * bytes.len().max(4 + limit));
        if ended || src.len() == before {
            let _ = codec.decode_eof(&mut src);
            return;
        }
    }
    panic!("{bytes:02x?} never ends");
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn no_single_wrong_byte_does_harm() {
    for name in golden_messages()
        .into_iter()
        .map(|(name, _)| name)
        .chain(["hello"])
    {
        let golden = golden_bytes(name);
        for (place, wrong) in
            (0..golden.len()).flat_map(|place| (1..=255).map(move |by| (place, by)))
        {
            let mut bytes = golden.clone();
            bytes[place] ^= wrong;
            survives(MessageCodec::<Message>::new(), &bytes, 65_536);
            survives(HelloCodec::<NodeId>::new(), &bytes, 1024);
        }
    }
}

#[test]
fn a_false_list_length_cannot_exhaust_the_memory() {
    // A link heartbeat that announces 2^60 ended attachments, but contains none.
    let mut announced = payload(&[0, 7, 1, 0, 1, 1]);
    announced.extend([0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x10]);
    let bytes = framed(&announced);
    let memory = measure(|| {
        assert!(matches!(
            decoded::<u64>(&bytes),
            Err(CodecError::Malformed { .. })
        ));
    });
    assert!(memory.bytes_total < 512, "{memory:?}");

    // A membership that announces 2^60 voters, but contains none.
    let mut announced = payload(&[1, 7, 1]);
    announced.extend([0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x10]);
    let bytes = framed(&announced);
    let memory = measure(|| {
        assert!(matches!(
            decoded::<u64>(&bytes),
            Err(CodecError::Malformed { .. })
        ));
    });
    assert!(memory.bytes_total < 256, "{memory:?}");

    // 60,000 announced voters, followed by as many bytes that are not valid ids.
    announced = payload(&[1, 7, 1, 0xe0, 0xd4, 0x03]);
    announced.resize(announced.len() + 60_000, 0xff);
    let bytes = framed(&announced);
    let memory = measure(|| assert!(decoded::<NodeId>(&bytes).is_err()));
    assert!(memory.bytes_max <= 2 << 20, "{memory:?}");
}

#[test]
fn heartbeats_are_written_and_read_without_allocating() {
    let mut codec = MessageCodec::new();
    let mut bytes = BytesMut::with_capacity(1024);
    let position = LogPosition::new(6, 300);
    let heartbeat_response = message(
        1000,
        MessageKind::HeartbeatResponse {
            round: 1 << 42,
            position,
            priority: Some(5),
        },
    );
    let memory = measure(|| {
        for _ in 0..1_000 {
            for heartbeat in [&heartbeat(), &heartbeat_response] {
                codec.encode(heartbeat.clone(), &mut bytes).unwrap();
                assert_eq!(codec.decode(&mut bytes).unwrap().as_ref(), Some(heartbeat));
            }
        }
    });
    assert_eq!(memory.count_total, 0);
    let memory = measure(|| drop(encoded(&heartbeat())));
    assert!(memory.count_total > 0, "nothing is counted");
}

fn kinds<I: Id>(
    ids: impl Strategy<Value = I> + Clone + 'static,
) -> impl Strategy<Value = MessageKind<I>> {
    let position =
        || (any::<u64>(), any::<u64>()).prop_map(|(term, index)| LogPosition::new(term, index));
    prop_oneof![
        (any::<u64>(), position(), any::<Option<u64>>()).prop_map(|(round, position, priority)| {
            MessageKind::PreVoteRequest {
                round,
                position,
                priority,
            }
        }),
        (any::<u64>(), any::<bool>(), option::of(ids.clone())).prop_map(
            |(round, granted, leader)| MessageKind::PreVoteResponse {
                round,
                granted,
                leader
            }
        ),
        (position(), any::<bool>())
            .prop_map(|(position, transfer)| MessageKind::VoteRequest { position, transfer }),
        (any::<bool>(), option::of(ids))
            .prop_map(|(granted, leader)| MessageKind::VoteResponse { granted, leader }),
        (any::<u64>(), any::<Option<u32>>()).prop_map(|(round, succession)| {
            MessageKind::Heartbeat {
                round,
                succession,
                lease_ms: 0,
            }
        }),
        (any::<u64>(), position(), any::<Option<u64>>()).prop_map(|(round, position, priority)| {
            MessageKind::HeartbeatResponse {
                round,
                position,
                priority,
            }
        }),
        Just(MessageKind::TimeoutNow),
        beats().prop_map(|beat| MessageKind::Link(LinkMessage::Heartbeat(beat.into()))),
        beats().prop_map(|beat| MessageKind::Link(LinkMessage::HeartbeatResponse(beat.into()))),
        attachments().prop_map(|it| MessageKind::Link(LinkMessage::Attach(it))),
        attachments().prop_map(|it| MessageKind::Link(LinkMessage::Attached(it))),
    ]
}

fn beats() -> impl Strategy<Value = LinkHeartbeat> {
    let numbers = (
        any::<[u64; 4]>(),
        any::<Option<u64>>(),
        vec(any::<u64>(), 0..20),
    );
    numbers.prop_map(|([session, round, detached, heard], listener, news)| {
        let mut beat = LinkHeartbeat::new(session, listener, round);
        (beat.detached, beat.news, beat.heard) = (detached, news, heard);
        beat
    })
}

fn attachments() -> impl Strategy<Value = Attachment> {
    any::<[u64; 4]>().prop_map(|[session, listener, number, detached]| {
        Attachment::new(session, listener, number, detached)
    })
}

fn messages<I: Id>(
    ids: impl Strategy<Value = I> + Clone + 'static,
) -> impl Strategy<Value = Message<I>> {
    let some = || btree_set(ids.clone(), 0..5).prop_map(Vec::from_iter);
    let membership = (any::<(u64, u64)>(), some(), some(), some()).prop_map(
        |(membership_version, voters, learners, target)| {
            let mut membership = Membership::initial(voters);
            (membership.version.term, membership.version.number) = membership_version;
            (membership.learners, membership.target) = (learners, target);
            membership
        },
    );
    (
        any::<[u64; 3]>(),
        any::<String>(),
        option::of(membership),
        kinds(ids.clone()),
    )
        .prop_map(|([term, stamp_term, version], cluster, membership, kind)| {
            let mut message = Message::new(term, MembershipVersion::new(stamp_term, version), kind);
            message.membership = membership.map(Into::into);
            message.with_cluster(ClusterTag::new(&cluster))
        })
}

fn round_trips<I: Id + Serialize + DeserializeOwned>(message: Message<I>) {
    assert_eq!(decoded(&encoded(&message)).unwrap(), Some(message));
}

#[test]
fn any_message_round_trips() {
    let inputs = (
        messages("[a-z0-9.é-]{1,18}".prop_map(|name| id(&name))),
        messages(any::<u64>()),
        messages(any::<(std::net::IpAddr, u16)>().prop_map(SocketAddr::from)),
    );
    for_any(256, inputs, |(named, numbered, addressed)| {
        round_trips(named);
        round_trips(numbered);
        round_trips(addressed);
    });
}

#[test]
fn random_bytes_do_no_harm() {
    let inputs = vec(prop_oneof![0..8_u8, any::<u8>()], 0..300);
    for_any(256, inputs, |bytes| {
        let mut closer = payload(&bytes);
        let close = framed(&closer);
        // The same bytes with a newer minor version, which may append fields.
        closer[0] += 1;
        for bytes in [&bytes[..], &framed(&bytes), &close, &framed(&closer)] {
            survives(
                MessageCodec::<Message>::new().max_frame_len(128),
                bytes,
                128,
            );
            survives(MessageCodec::<Message<u64>>::new(), bytes, 65_536);
            survives(HelloCodec::<NodeId>::new(), bytes, 1024);
        }
    });
}

/// Decodes as `UdpFramed` does, which reads the next datagram only after `Ok(None)`.
fn reaches_the_end<D: Decoder<Error = CodecError>>(mut codec: D, datagram: &[u8]) {
    let (mut src, mut errors) = (BytesMut::from(datagram), 0);
    for _ in 0..=datagram.len() {
        match codec.decode_eof(&mut src) {
            Ok(None) => return assert!(errors <= 1 && src.is_empty(), "{errors} errors"),
            result => errors += usize::from(result.is_err()),
        }
    }
    panic!("{datagram:02x?} never ends");
}

#[test]
fn every_decoder_reaches_the_end_of_any_datagram_with_at_most_one_error() {
    let bytes = || vec(prop_oneof![0..8_u8, any::<u8>()], 0..40);
    let parts = prop_oneof![
        bytes(),
        bytes().prop_map(|bytes| framed(&bytes).to_vec()),
        Just(encoded(&heartbeat()).to_vec()),
        Just(golden_bytes("hello")),
        Just(vec![0; 4]),
    ];
    for_any(256, vec(parts, 0..5), |parts| {
        let datagram = parts.concat();
        reaches_the_end(MessageCodec::<Message>::new(), &datagram);
        reaches_the_end(FrameCodec::<Message>::new(MessageCodec::new()), &datagram);
        reaches_the_end(HelloCodec::<NodeId>::new(), &datagram);
    });
}

#[test]
fn random_bytes_after_the_magic_do_no_harm() {
    let inputs = vec(any::<u8>(), 0..64);
    for_any(256, inputs, |rest| {
        survives(
            HelloCodec::<NodeId>::new(),
            &framed(&[b"\xf5srh\x10", &rest[..]].concat()),
            1024,
        );
    });
}

#[test]
fn codec_errors_explain_what_is_wrong_with_the_peer() {
    let not_hello = HelloCodec::<NodeId>::new()
        .decode(&mut "GET / HTTP".into())
        .unwrap_err();
    assert_eq!(
        not_hello.to_string(),
        "expected a hello, found \"GET / HT\": the peer is not a node of this crate"
    );
    let version = CodecError::Version { found: 0x2a };
    assert_eq!(
        version.to_string(),
        "the peer uses wire version 2.10, but this node uses 1.x: upgrade the older of the two"
    );
}

#[test]
fn codecs_are_send_and_unpin_whatever_the_id() {
    fn check<T: Send + Sync + Unpin + Clone + Debug + Default + 'static>() {}
    check::<MessageCodec>();
    check::<HelloCodec<u64>>();
}

#[test]
fn empty_frames_are_skipped_as_keep_alives() {
    let mut codec = MessageCodec::<Message<u64>>::new();
    let message = Message::new(7, MembershipVersion::new(7, 1), MessageKind::TimeoutNow);
    let mut bytes = BytesMut::new();
    bytes.extend_from_slice(&[0; 8]);
    codec
        .encode(message.clone(), &mut bytes)
        .expect("it is small");
    bytes.extend_from_slice(&[0; 4]);
    assert_eq!(
        codec.decode(&mut bytes).expect("well formed"),
        Some(message)
    );
    assert_eq!(codec.decode(&mut bytes).expect("well formed"), None);
    assert!(bytes.is_empty());
}

#[test]
fn a_frame_too_short_for_a_hello_is_refused_by_its_length() {
    for len in 0..4_u8 {
        let mut bytes = vec![0, 0, 0, len];
        bytes.extend_from_slice(&b"\xf5srh\x01more"[..]);
        for cut in 0..=bytes.len() {
            let decoded = HelloCodec::<u64>::new().decode(&mut BytesMut::from(&bytes[..cut]));
            if cut < 4 {
                assert!(matches!(decoded, Ok(None)), "{len} bytes, cut at {cut}");
            } else {
                let refused = matches!(decoded, Err(CodecError::NotHello { .. }));
                assert!(refused, "{len} bytes, cut at {cut}: {decoded:?}");
            }
        }
    }
}

/// A heartbeat and its response of this release, and the same without a profile.
fn with_and_without_profiles() -> [(&'static str, Message, Message); 2] {
    let (position, priority) = (LogPosition::new(6, 300), Some(1));
    let response = message(
        1000,
        MessageKind::HeartbeatResponse {
            round: 9,
            position,
            priority,
        },
    );
    [("heartbeat", heartbeat()), ("heartbeat_response", response)].map(|(name, plain)| {
        let mut current = plain.clone();
        current.profile = Some(streamraft::Profile::CURRENT);
        (name, current, plain)
    })
}

#[test]
fn a_profile_crosses_each_codec() {
    for (name, current, _) in with_and_without_profiles() {
        let (mut codec, mut frame) = (MessageCodec::new(), BytesMut::new());
        codec.encode(current.clone(), &mut frame).unwrap();
        assert_sample(&format!("wire/{name}_with_profile.hex"), &frame);
        assert_eq!(codec.decode(&mut frame).unwrap().as_ref(), Some(&current));
        let bytes = postcard::to_vec(&current).unwrap();
        assert_eq!(postcard::from_bytes::<Message>(&bytes).unwrap(), current);
        let text = serde_json::to_string(&current).unwrap();
        assert_eq!(serde_json::from_str::<Message>(&text).unwrap(), current);
    }
}

#[test]
fn a_heartbeat_announces_its_protocol_only_in_the_round_that_an_older_follower_echoes() {
    let [(_, current, plain), (.., response)] = with_and_without_profiles();
    let [mut current, plain, mut echo] =
        [&current, &plain, &response].map(|it| serde_json::json!(it));
    let round = plain["kind"]["Heartbeat"]["round"].clone();
    let announced = std::mem::replace(&mut current["kind"]["Heartbeat"]["round"], round.clone());
    assert_eq!(current, plain);
    let bits = announced.as_u64().unwrap() - round.as_u64().unwrap();
    echo["kind"]["HeartbeatResponse"]["round"] = (bits + 9).into();
    assert_eq!(
        (bits, serde_json::from_value(echo).unwrap()),
        (2 << 52, response)
    );
}

#[test]
fn a_later_release_can_add_fields_to_the_profile_of_a_response() {
    let [_, (_, current, _)] = with_and_without_profiles();
    let bytes = postcard::to_vec(&current).unwrap();
    let (before, fields) = bytes.split_at(bytes.len() - 2);
    let longer = [
        before,
        &[fields[0] + 8],
        &fields[1..],
        &[0; 6],
        &[7, 0x80, 1],
    ]
    .concat();
    assert_eq!(postcard::from_bytes::<Message>(&longer).unwrap(), current);
}
