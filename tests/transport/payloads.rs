//! Payloads other than a node's messages, through the same codec: group messages, whose encoding never changes either,
//! and payloads made for a test.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use allocation_counter::measure;
use bytes::BytesMut;
use proptest::collection::vec;
use proptest::prelude::*;
use serde::{Deserialize, Serialize};
use streamraft::codec::{
    CodecError, Hello, HelloCodec, MessageCodec, Reader, WIRE_VERSION, Wire, Writer,
};
use streamraft::register_election::{self, Record, ReplicaId, Standing, VersionedRecord};
use streamraft::transport::{Payload, Queueing};
use streamraft::{ClusterTag, MembershipVersion, Message, MessageKind};
use support::sample::{assert_sample, sample};
use support::seeds::for_any;
use tokio_util::codec::{Decoder, Encoder};

type OfGroup = (u64, Message);

/// The messages of a replicated log: its election and its entries.
#[derive(Clone, Debug, PartialEq)]
enum Said {
    Election(Message<u64>),
    Append(Append),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Append {
    before: (u64, u64),
    entries: Vec<Vec<u8>>,
}

impl Payload for Said {
    type Key = u8;

    fn queueing(&self) -> Queueing<u8> {
        match self {
            Self::Election(message) => message.queueing(),
            Self::Append(_) => Queueing::InOrder { bytes: 64 },
        }
    }
}

impl Wire for Said {
    const NAME: &'static str = "said";

    fn encode(&self, to: &mut Writer<'_>) -> Result<(), CodecError> {
        match self {
            Self::Election(message) => {
                to.value(&0_u8)?;
                message.encode(to)
            }
            Self::Append(append) => {
                to.value(&1_u8)?;
                to.value(append)
            }
        }
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, CodecError> {
        match from.value::<u8>()? {
            0 => Message::decode(from).map(Self::Election),
            1 => from.value().map(Self::Append),
            _ => Err(from.malformed("a kind that is not known")),
        }
    }
}

/// Plain bytes.
#[derive(Debug, PartialEq)]
struct Raw(Vec<u8>);

impl Payload for Raw {
    type Key = ();

    fn queueing(&self) -> Queueing<()> {
        Queueing::Latest(())
    }
}

impl Wire for Raw {
    const NAME: &'static str = "raw";

    fn encode(&self, to: &mut Writer<'_>) -> Result<(), CodecError> {
        to.bytes(&self.0);
        Ok(())
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, CodecError> {
        Ok(Self(from.rest().to_vec()))
    }
}

fn heartbeat() -> Message {
    let (round, succession) = (1 << 42, Some(1));
    let kind = MessageKind::Heartbeat {
        round,
        succession,
        lease_ms: 500,
    };
    Message::new(1000, MembershipVersion::new(1000, 10), kind)
        .with_cluster(ClusterTag::new("orders"))
        .with_origin(0xc1c2_c3c4, 0xd1d2_d3d4)
}

fn golden_bytes(name: &str) -> Vec<u8> {
    sample(&format!("payloads/{name}.hex"))
}

fn encoded<M: Wire>(payload: M) -> BytesMut {
    let mut bytes = BytesMut::new();
    MessageCodec::new().encode(payload, &mut bytes).unwrap();
    bytes
}

fn decoded<M: Wire>(bytes: &[u8]) -> Result<Option<M>, CodecError> {
    MessageCodec::new().decode(&mut bytes.into())
}

/// Puts a length prefix before a payload.
fn framed(payload: &[u8]) -> BytesMut {
    let mut bytes = BytesMut::from(&u32::try_from(payload.len()).unwrap().to_be_bytes()[..]);
    bytes.extend_from_slice(payload);
    bytes
}

#[test]
fn the_encoding_of_a_group_message_never_changes() {
    let bytes = golden_bytes("heartbeat_of_a_group");
    assert_sample(
        "payloads/heartbeat_of_a_group.hex",
        &encoded((70_000_u64, heartbeat())),
    );
    assert_eq!(decoded(&bytes).unwrap(), Some((70_000_u64, heartbeat())));
}

#[test]
fn the_encoding_of_a_group_hello_never_changes() {
    let hello = Hello::new("orders", "a".to_owned()).carrying::<OfGroup>();
    let mut bytes = BytesMut::new();
    HelloCodec::new().encode(hello.clone(), &mut bytes).unwrap();
    assert_sample("payloads/hello_of_groups.hex", &bytes);
    assert_eq!(HelloCodec::new().decode(&mut bytes).unwrap(), Some(hello));
}

/// The heartbeat contains the leader's record, with the same field names as in the register.
#[test]
fn the_encoding_of_messages_between_replicas_never_changes() {
    let seat = |id: &str, address: &str| ReplicaId {
        id: id.parse().unwrap(),
        address: address.into(),
    };
    let record = Record {
        number: 25,
        token: 920_533_188_446,
        leader: Some(seat("orders-1.0a1b2c3d", "10.0.0.7:41234")),
        is_free: false,
        members: vec![seat("orders-2.4e5f6071", "[fd00::8]:41235")],
        promise: Duration::from_millis(500),
        lifetime: Duration::from_secs(30),
        more: BTreeMap::from([("added_later".to_owned(), r#"{"a":[1,null]}"#.to_owned())]),
    };
    let entry = Arc::new(VersionedRecord {
        version: Some("7".into()),
        record,
    });
    let standing = Standing {
        is_leaving: false,
        is_fit: true,
        priority: 3,
        age: 70_000,
    };
    for (name, message) in [
        (
            "anywhere_heartbeat",
            register_election::Message::Heartbeat {
                round: 300,
                entry,
                is_over: true,
            },
        ),
        (
            "anywhere_answer",
            register_election::Message::Answer {
                round: 300,
                standing,
            },
        ),
        ("anywhere_hello", register_election::Message::Hello),
        ("anywhere_machine", register_election::Message::Machine(300)),
        (
            "anywhere_request_write",
            register_election::Message::RequestWrite(300, 2),
        ),
        (
            "anywhere_check_register",
            register_election::Message::CheckRegister,
        ),
        (
            "anywhere_register_checked",
            register_election::Message::RegisterChecked(Some(300)),
        ),
        (
            "anywhere_date",
            register_election::Message::Date(1_800_000_000_000),
        ),
        ("anywhere_abstain", register_election::Message::Abstain),
        (
            "anywhere_finished",
            register_election::Message::Finished("backup=300:60,1".into()),
        ),
    ] {
        assert_sample(&format!("payloads/{name}.hex"), &encoded(message.clone()));
        assert_eq!(
            decoded(&golden_bytes(name)).unwrap(),
            Some(message),
            "{name}"
        );
    }
    let overview = golden_bytes("anywhere_overview");
    let message = decoded::<register_election::Message<u64>>(&overview);
    let message = message.unwrap().unwrap();
    assert_eq!(encoded(message.clone()), overview);
    let register_election::Message::Overview(it) = message else {
        panic!("{message:?}");
    };
    assert_eq!((it.is_failing, it.idle_shares), (true, 2));
    assert_eq!(it.workers, [(7, 0, false), (8, 300, true)]);

    // A message kind that a newer release added.
    let mut newer = golden_bytes("anywhere_hello");
    *newer.last_mut().unwrap() = 100;
    let newer = decoded::<register_election::Message<ReplicaId>>(&newer).unwrap();
    assert_eq!(newer, Some(register_election::Message::Unknown));
}

#[test]
fn a_hello_for_plain_messages_names_no_payload() {
    let plain = Hello::new("orders", 1_u64);
    assert_eq!(
        plain.clone().carrying::<OfGroup>().carrying::<Message>(),
        plain
    );
}

#[test]
fn a_hello_of_a_newer_minor_version_may_have_extra_fields() {
    let mut bytes = golden_bytes("hello_of_groups");
    bytes[3] += 2;
    bytes.extend([1, 99]);
    let mut codec = HelloCodec::<String>::new();
    let error = codec.decode(&mut BytesMut::from(&bytes[..])).unwrap_err();
    assert!(
        matches!(error, CodecError::Malformed { offset: 22, .. }),
        "{error:?}"
    );
    bytes[8] = WIRE_VERSION + 1;
    let hello = codec
        .decode(&mut BytesMut::from(&bytes[..]))
        .unwrap()
        .unwrap();
    assert_eq!(
        (&*hello.payload, hello.version),
        ("groups", WIRE_VERSION + 1)
    );
}

#[test]
fn an_unknown_kind_keeps_its_group() {
    let mut bytes = golden_bytes("heartbeat_of_a_group");
    bytes[25] = 0x7f;
    let mut unknown = heartbeat();
    unknown.kind = MessageKind::Unknown;
    assert_eq!(
        decoded(&bytes).unwrap(),
        Some((70_000_u64, unknown.clone()))
    );
    let error = MessageCodec::new().encode((1_u64, unknown), &mut BytesMut::new());
    assert!(matches!(error, Err(CodecError::NotSendable { .. })));
}

#[test]
fn the_wire_version_is_checked_for_every_payload() {
    for bytes in [
        encoded((1_u64, heartbeat())),
        encoded(Said::Append(append(2, 3))),
    ] {
        let mut other = bytes.clone();
        other[4] = 0x20;
        let error = decoded::<OfGroup>(&other).unwrap_err();
        assert!(
            matches!(error, CodecError::Version { found: 0x20 }),
            "{error:?}"
        );
    }
    // Extra bytes are skipped if they come from a newer minor version. From our own version, they are an error.
    let mut payload = encoded(Said::Append(append(2, 3))).split_off(4).to_vec();
    payload.push(9);
    let error = decoded::<Said>(&framed(&payload)).unwrap_err();
    assert!(matches!(error, CodecError::Malformed { .. }), "{error:?}");
    payload[0] = WIRE_VERSION + 1;
    assert_eq!(
        decoded(&framed(&payload)).unwrap(),
        Some(Said::Append(append(2, 3)))
    );
}

fn append(count: usize, len: usize) -> Append {
    Append {
        before: (3, 4),
        entries: vec![vec![7; len]; count],
    }
}

/// The writer reserves room for short fields, so every length around that size is tried.
#[test]
fn a_payload_of_any_length_survives_a_round_trip() {
    for len in (0..300).chain([65_534, 65_535]) {
        let raw = (0..len)
            .map(|at: usize| at.to_le_bytes()[0])
            .collect::<Vec<_>>();
        let bytes = encoded(Raw(raw.clone()));
        assert_eq!(bytes, framed(&[&[WIRE_VERSION], &raw[..]].concat()));
        assert_eq!(decoded(&bytes).unwrap(), Some(Raw(raw)));
        let said = Said::Append(append(1, len.min(60_000)));
        assert_eq!(decoded(&encoded(said.clone())).unwrap(), Some(said));
    }
}

#[test]
fn a_one_megabyte_payload_fits_a_two_megabyte_limit() {
    let said = Said::Append(append(1024, 1024));
    let mut codec = MessageCodec::new().max_frame_len(2 << 20);
    let mut bytes = BytesMut::new();
    codec.encode(said.clone(), &mut bytes).unwrap();
    assert_eq!(codec.decode(&mut bytes).unwrap(), Some(said));
}

/// Every connection keeps its buffer, so it must not grow more than needed.
#[test]
fn a_large_payload_takes_a_buffer_of_its_own_size() {
    let mut codec = MessageCodec::new().max_frame_len(2 << 20);
    let mut bytes = BytesMut::with_capacity(8 << 10);
    codec.encode(Raw(vec![7; 1 << 20]), &mut bytes).unwrap();
    let spare = bytes.capacity() - bytes.len();
    assert!(spare < 1000, "{spare} bytes more than needed");
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn an_oversized_payload_is_refused_without_buffering_it() {
    for said in [
        append(5_000, 1000),
        append(500_000, 1),
        append(1, 5_000_000),
    ] {
        let said = Said::Append(said);
        let mut bytes = BytesMut::from("before");
        let mut codec = MessageCodec::new().max_frame_len(1000);
        let mut error = None;
        let memory = measure(|| error = codec.encode(said, &mut bytes).err());
        assert!(
            matches!(
                error,
                Some(CodecError::FrameTooLong {
                    len: 1_000_000..6_000_000,
                    max: 1000
                })
            ),
            "{error:?}"
        );
        assert_eq!(bytes, "before");
        assert!(memory.bytes_max < 4096, "{memory:?}");
    }
}

#[tokio::test]
async fn peers_with_different_payloads_both_fail_the_handshake() {
    let (here, there) = tokio::io::duplex(1024);
    let (a, b) = (Hello::new("orders", 1_u64), Hello::new("orders", 2_u64));
    let (at_a, at_b) = tokio::join!(a.handshake_carrying::<Said, _>(here), b.handshake(there));
    let (at_a, at_b) = (at_a.unwrap_err(), at_b.unwrap_err());
    assert_eq!(
        at_a.to_string(),
        "the peer sends plain messages, but this node sends messages of type \"said\": one of them has a wrong address or \
         runs an outdated program"
    );
    assert!(
        matches!(&at_b, CodecError::ForeignPayload { found, expected } if found == "said" && expected.is_empty()),
        "{at_b:?}"
    );
}

#[tokio::test]
async fn peers_with_the_same_payload_exchange_messages() {
    use futures::{SinkExt, StreamExt};
    let (here, there) = tokio::io::duplex(1024);
    let (a, b) = (Hello::new("orders", 1_u64), Hello::new("orders", 2_u64));
    let opened = tokio::join!(
        a.handshake_carrying::<Said, _>(here),
        b.handshake_carrying::<Said, _>(there)
    );
    let ((peer, mut here), (_, mut there)) = (opened.0.unwrap(), opened.1.unwrap());
    assert_eq!(peer, 2);
    let said = Said::Append(append(3, 4));
    here.send(said.clone()).await.unwrap();
    assert_eq!(there.next().await.unwrap().unwrap(), said);
}

/// Decoding arbitrary bytes must consume the frame and use little memory.
fn survives<M: Wire + std::fmt::Debug>(bytes: &[u8]) {
    let mut src = framed(bytes);
    let mut read = None;
    let memory = measure(|| read = Some(MessageCodec::<M>::new().decode(&mut src)));
    assert!(src.is_empty(), "the frame is gone, good or bad");
    let most = 4096 + 100 * u64::try_from(bytes.len()).unwrap();
    assert!(memory.bytes_max < most, "{memory:?} for {bytes:02x?}");
    if let Some(Ok(Some(payload))) = read {
        let again = MessageCodec::new().encode(payload, &mut BytesMut::new());
        assert!(
            matches!(again, Ok(()) | Err(CodecError::NotSendable { .. })),
            "{again:?}"
        );
    }
}

#[test]
fn decoding_any_bytes_never_panics_or_wastes_memory() {
    let inputs = (vec(any::<u8>(), 1..200), any::<bool>());
    for_any(256, inputs, |(mut bytes, has_version)| {
        if has_version {
            bytes[0] = WIRE_VERSION;
        }
        survives::<OfGroup>(&bytes);
        survives::<register_election::Message<ReplicaId>>(&bytes);
        survives::<(String, Message<u64>)>(&bytes);
        survives::<Said>(&bytes);
        survives::<Raw>(&bytes);
    });
}

#[test]
fn decoding_a_corrupted_group_message_never_panics() {
    let check = |(place, to, cut): (usize, u8, usize)| {
        let mut bytes = golden_bytes("heartbeat_of_a_group");
        bytes[place] = to;
        bytes.truncate(cut);
        survives::<OfGroup>(&bytes[4..]);
    };
    check((4, 0, 5)); // only a version, and a wrong one
    for_any(256, (4..27_usize, any::<u8>(), 5..28_usize), check);
}

#[test]
fn decoding_a_corrupted_heartbeat_of_a_replica_never_panics() {
    let inputs = (4..273_usize, any::<u8>());
    for_any(256, inputs, |(place, to)| {
        let mut bytes = golden_bytes("anywhere_heartbeat");
        bytes[place] = to;
        survives::<register_election::Message<ReplicaId>>(&bytes[4..]);
    });
}

#[test]
fn a_group_message_is_encoded_as_its_key_then_the_message() {
    let inputs = (any::<String>(), any::<u64>());
    for_any(256, inputs, |(key, term)| {
        let mut message = heartbeat();
        message.term = term;
        let whole = encoded((key.clone(), message.clone()));
        let mut expected = vec![WIRE_VERSION];
        expected.extend(postcard::to_vec(&key).unwrap());
        expected.extend_from_slice(&encoded(message.clone())[5..]);
        assert_eq!(&whole[4..], &expected[..]);
        assert_eq!(decoded(&whole).unwrap(), Some((key, message)));
    });
}

#[test]
fn groups_accept_the_default_drain_timeout_of_a_member_and_no_chosen_one() {
    use streamraft::{ConfigError, ReplicaConfig, groups::Groups};

    let folder = support::folder::Folder::new();
    let member = ReplicaConfig::new("orders", ["a=127.0.0.1:1"], &*folder).id("a");
    let config = member.clone().parts().unwrap().0;
    let mut groups = Groups::new(&config).unwrap();
    groups.insert(7, config.clone()).unwrap();
    let time = config.get_drain_timeout();
    let of_member = member.drain_timeout(time * 2).parts().unwrap().0;
    for chosen in [config.drain_timeout(time), of_member] {
        let refused = Groups::<u64>::new(&chosen);
        assert!(matches!(refused, Err(ConfigError::DrainOfGroups { .. })));
    }
}
