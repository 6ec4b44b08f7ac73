//! Messages as bytes, and how they wait for a slow peer.

use bytes::{BufMut, Bytes, BytesMut};
use futures::channel::mpsc;
use futures::{FutureExt, SinkExt};
use proptest::prelude::*;
use streamraft::agreement::{
    Answer, CommandId, Digest, Finding, Note, Question, Release, Subject, Undecodable, Verdict,
};
use streamraft::codec::{CodecError, DEFAULT_MAX_FRAME_LEN, MessageCodec, Wire};
use streamraft::raft::{
    AppendEntries, AppendEntriesResponse, Batch, Conflict, Envelope, Forward, InstallSnapshot,
    InstallSnapshotResponse, Links, LogHeader, LogLimits, Mark, MemoryLog, Part, RaftMessage,
    ReadIndexResponse, Receipt, Snapshot, SnapshotPart, Whole,
};
use streamraft::transport::{Payload, Queueing};
use streamraft::{LogPosition, MembershipVersion, Message, MessageKind, MsgRouter};
use tokio_util::codec::{Decoder, Encoder};

use crate::protocol::one::{One, at, entries};
use support::sample::{assert_sample, sample};
use support::seeds::for_any;

type Codec = MessageCodec<RaftMessage<u64>>;

fn written(message: RaftMessage<u64>) -> BytesMut {
    let mut frame = BytesMut::new();
    Codec::new().encode(message, &mut frame).unwrap();
    frame
}

fn read(frame: &[u8]) -> Result<Option<RaftMessage<u64>>, CodecError> {
    Codec::new().decode(&mut BytesMut::from(frame))
}

/// A frame with this payload.
fn framed(payload: &[u8]) -> BytesMut {
    let mut frame = BytesMut::new();
    frame.put_u32(u32::try_from(payload.len()).unwrap());
    frame.put_slice(payload);
    frame
}

fn election(kind: MessageKind<u64>) -> Message<u64> {
    Message::new(3, MembershipVersion::new(3, 1), kind)
}

/// One message of each kind.
fn all_kinds() -> Vec<RaftMessage<u64>> {
    let mut head = LogHeader::new(7, 300);
    head.cluster = streamraft::ClusterTag::new("orders");
    (head.cluster_id, head.disk) = (0xc1c2_c3c4, 0xd1d2_d3d4);
    let snapshot = Snapshot::new(at(6, 900), 5_000, 0xcbf4_3926);
    let part = SnapshotPart::new(snapshot, 4_096, Bytes::from_static(b"part"));
    let mut install = InstallSnapshot::new(head, part);
    install.attempt = 2;
    let mut installed = InstallSnapshotResponse::new(head, snapshot, 4_100);
    (installed.attempt, installed.is_incomplete) = (2, true);
    let part_of = |whole| {
        let mut part = Part::new(head, 500, whole, Bytes::from_static(b"part"));
        (part.number, part.len, part.offset) = (502, 20_000, 19_996);
        RaftMessage::Part(Box::new(part))
    };
    vec![
        election(MessageKind::TimeoutNow).into(),
        RaftMessage::AppendEntries(AppendEntries::new(head, at(6, 4), 3, entries(5, 7, 3))),
        RaftMessage::AppendEntries(AppendEntries::new(head, at(6, 4), 3, None)),
        RaftMessage::AppendEntriesResponse(AppendEntriesResponse::new(head, 8, 5, None)),
        RaftMessage::AppendEntriesResponse(AppendEntriesResponse::new(
            head,
            8,
            5,
            Some(Conflict::new(9, at(2, 4))),
        )),
        RaftMessage::InstallSnapshot(install),
        RaftMessage::InstallSnapshotResponse(installed),
        RaftMessage::Forward(Forward::new(
            head,
            vec!["one".into(), "two".into()],
            Some(9),
        )),
        RaftMessage::ReadIndexResponse(ReadIndexResponse::new(head, 9, 300)),
        part_of(Whole::Entries {
            previous: at(6, 4),
            commit: 3,
            term: 7,
        }),
        part_of(Whole::Snapshot {
            attempt: 2,
            snapshot,
            offset: 4_096,
        }),
        part_of(Whole::Proposals { read: Some(9) }),
        part_of(Whole::Note { topic: 4 }),
        RaftMessage::Receipt(Receipt::new(head, 502)),
        RaftMessage::Mark(Mark::new(head, 503)),
    ]
    .into_iter()
    .chain(notes().map(|it| RaftMessage::Note(Envelope::new(head, &it))))
    .collect()
}

fn notes() -> [Note; 7] {
    let (term, round, rules) = (7, 4, 2);
    let subject = Subject {
        index: 9,
        is_thorough: true,
    };
    let verdict = Verdict::Outvoted {
        hash: 0x207,
        binds: true,
    };
    let digest = Some(Digest::exact(9, 0x207));
    let release = Release {
        executable: 0xe1e2,
        platform: 3,
        rules,
    };
    let finding = Finding {
        command: CommandId {
            session: 5,
            serial: 6,
        },
        checksum: 0xcbf4_3926,
        error: Some(Undecodable {
            cause: "unknown variant".to_owned(),
        }),
    };
    [
        Note::Question(Question {
            term,
            round,
            subject,
            verdict,
            is_unconfirmable: false,
        }),
        Note::Answer(Answer {
            term,
            round,
            rules,
            is_unconfirmed: true,
            is_outvoted: false,
            digest,
        }),
        Note::Greeting {
            release,
            wants_reply: true,
            is_trusted: false,
        },
        Note::Farewell {},
        Note::Samples {
            proposals: vec!["one".into()],
        },
        Note::Findings {
            findings: vec![finding],
        },
        Note::Roster {
            data: "list".into(),
        },
    ]
}

#[test]
fn a_later_release_can_add_a_field_to_each_note() {
    for note in notes() {
        let mut bytes = note.encode().to_vec();
        // A map of one entry has the name of the kind, and then the map of its fields.
        let fields = 2 + usize::from(bytes[1] & 0x1f);
        bytes[fields] += 1;
        bytes.extend(b"\xa4more\x92\x01\xa1x");
        assert_eq!(Note::decode(&bytes), Some(note));
    }
    assert_eq!(Note::decode(b"\x81\xa5Later\x80"), None);
}

#[test]
fn the_notes_of_protocol_1_are_still_read() {
    for name in ["greeting", "samples", "findings"] {
        let mut message = read(&sample(&format!("payloads/note_{name}.hex")))
            .unwrap()
            .unwrap();
        let mut node = One::new(3);
        let mut links = Links::new(&mut node.raft, 0);
        links.receive(std::time::Instant::now(), &mut node.raft, &2, &mut message);
        let note = format!("{:?}", crate::note_in(&message).unwrap());
        assert!(note.to_lowercase().starts_with(name), "{note}");
    }
}

fn positions() -> impl Strategy<Value = LogPosition> {
    (any::<u64>(), any::<u64>()).prop_map(|(term, index)| at(term, index))
}

fn heads() -> impl Strategy<Value = LogHeader> {
    (any::<u64>(), any::<u64>(), "[a-z]{0,3}").prop_map(|(term, round, cluster)| {
        let mut head = LogHeader::new(term, round);
        head.cluster = streamraft::ClusterTag::new(&cluster);
        head
    })
}

fn batches() -> impl Strategy<Value = Option<Batch>> {
    let proposals = prop::collection::vec(prop::collection::vec(any::<u8>(), 0..50), 0..5);
    // `None` without proposals.
    (1..1_u64 << 60, any::<u64>(), proposals)
        .prop_map(|(first, term, proposals)| Batch::of_proposals(first, term, proposals))
}

fn snapshots() -> impl Strategy<Value = Snapshot> {
    (positions(), any::<u64>(), any::<u32>())
        .prop_map(|(position, len, checksum)| Snapshot::new(position, len, checksum))
}

fn messages() -> impl Strategy<Value = RaftMessage<u64>> {
    let refused = prop::option::of((any::<u64>(), positions()));
    let data = prop::collection::vec(any::<u8>(), 0..200);
    prop_oneof![
        (any::<u64>(), any::<u64>(), 0..1_u64 << 51).prop_map(|(term, version, round)| {
            let succession = None;
            let kind = MessageKind::Heartbeat {
                round,
                succession,
                lease_ms: 0,
            };
            Message::new(term, MembershipVersion::new(term / 2, version), kind).into()
        }),
        (heads(), positions(), any::<u64>(), batches()).prop_map(
            |(head, previous, commit, batch)| {
                RaftMessage::AppendEntries(AppendEntries::new(head, previous, commit, batch))
            }
        ),
        (heads(), any::<u64>(), any::<u64>(), refused).prop_map(
            |(head, matched, commit, refused)| {
                let refused = refused.map(|(previous, hint)| Conflict::new(previous, hint));
                RaftMessage::AppendEntriesResponse(AppendEntriesResponse::new(
                    head, matched, commit, refused,
                ))
            }
        ),
        (heads(), snapshots(), any::<u64>(), data).prop_map(|(head, snapshot, offset, data)| {
            let part = SnapshotPart::new(snapshot, offset, data.into());
            RaftMessage::InstallSnapshot(InstallSnapshot::new(head, part))
        }),
        (heads(), snapshots(), any::<u64>()).prop_map(|(head, snapshot, received)| {
            RaftMessage::InstallSnapshotResponse(InstallSnapshotResponse::new(
                head, snapshot, received,
            ))
        }),
    ]
}

#[test]
fn raft_messages_survive_encoding_and_decoding() {
    for_any(256, messages(), |message| {
        assert_eq!(read(&written(message.clone())).unwrap(), Some(message));
    });
}

/// Changed bytes and lengths give another message or an error.
#[test]
fn decoding_damaged_bytes_does_not_panic() {
    let index = any::<prop::sample::Index>;
    let damage = prop::collection::vec((index(), any::<u8>()), 0..4);
    let tail = prop::collection::vec(any::<u8>(), 0..20);
    let inputs = (messages(), damage, index(), tail);
    for_any(256, inputs, |(message, damage, cut, tail)| {
        let mut payload = written(message)[4..].to_vec();
        for (place, byte) in damage {
            let place = place.index(payload.len());
            payload[place] = byte;
        }
        payload.truncate(cut.index(payload.len()) + 1);
        payload.extend(tail);
        if let Ok(Some(message)) = read(&framed(&payload))
            && let RaftMessage::AppendEntries(AppendEntries {
                entries: Some(batch),
                ..
            }) = &message
        {
            // A batch that was read is valid.
            assert_eq!(batch.entries().count(), batch.len());
            assert!(batch.first() > 0 && batch.last() >= batch.first());
        }
    });
}

#[test]
fn decoding_any_bytes_does_not_panic() {
    let payload = prop::collection::vec(any::<u8>(), 0..100);
    for_any(256, (payload, 0..13_u8), |(payload, tag)| {
        let _ = read(&framed(&payload));
        let _ = read(&framed(
            &[&[streamraft::codec::WIRE_VERSION, tag], &*payload].concat(),
        ));
    });
}

#[test]
fn election_messages_keep_their_plain_encoding_plus_a_tag() {
    let message = election(MessageKind::TimeoutNow);
    let mut plain = BytesMut::new();
    MessageCodec::<Message<u64>>::new()
        .encode(message.clone(), &mut plain)
        .unwrap();
    let behind_a_tag = [&plain[4..5], &[0], &plain[5..]].concat();
    assert_eq!(written(message.into()), framed(&behind_a_tag));
}

/// Nodes of different releases must understand each other.
#[test]
fn the_raft_wire_format_does_not_change() {
    let names = [
        "election",
        "append_entries",
        "append_entries_without_entries",
        "append_entries_response",
        "append_entries_conflict",
        "install_snapshot",
        "install_snapshot_response",
        "forward",
        "read_index_response",
        "part_of_entries",
        "part_of_snapshot",
        "part_of_proposals",
        "part_of_note",
        "receipt",
        "mark",
        "question",
        "answer",
        "greeting",
        "farewell",
        "samples",
        "findings",
        "roster",
    ];
    for (name, message) in names.into_iter().zip(all_kinds()) {
        let name = format!("payloads/{name}.hex");
        assert_sample(&name, &written(message.clone()));
        assert_eq!(read(&sample(&name)).unwrap(), Some(message), "{name}");
    }
}

#[test]
fn messages_of_unknown_kinds_are_read_and_never_sent() {
    let frame = written(election(MessageKind::TimeoutNow).into());
    let (_, before) = frame[4..].split_last().unwrap();
    // From a newer release, with additional fields.
    let newer = [before, &[0x55, 1, 2, 3]].concat();
    let unknown = election(MessageKind::Unknown);
    assert_eq!(read(&framed(&newer)).unwrap(), Some(unknown.clone().into()));
    for tag in [12, 0x7f] {
        let newer = framed(&[streamraft::codec::WIRE_VERSION + 1, tag, 1, 2, 3]);
        assert_eq!(read(&newer).unwrap(), Some(RaftMessage::Unknown));
    }
    for unknown in [unknown.into(), RaftMessage::Unknown] {
        let mut frame = BytesMut::new();
        let error = Codec::new().encode(unknown, &mut frame).unwrap_err();
        assert!(
            matches!(error, CodecError::NotSendable { .. }) && frame.is_empty(),
            "{error:?}"
        );
    }
    let mut node = One::new(3);
    node.receive(2, RaftMessage::Unknown);
    assert_eq!(node.raft.stats().unsupported, 1);
}

#[test]
fn a_truncated_or_overlong_message_is_an_error() {
    for message in all_kinds() {
        let frame = written(message.clone());
        let payload = &frame[4..];
        // An empty payload only shows that the peer is alive.
        for len in 1..payload.len() {
            let read = read(&framed(&payload[..len]));
            assert!(
                matches!(read, Err(CodecError::Malformed { .. })),
                "{len}: {read:?}"
            );
        }
        let longer = [payload, &[0]].concat();
        let read = read(&framed(&longer));
        assert!(
            matches!(read, Err(CodecError::Malformed { .. })),
            "{message:?}"
        );
    }
}

#[test]
fn malformed_entries_are_an_error() {
    // The bytes of entries 5 to 7: first index, term, total length, then the length, kind and data of each.
    let good = written(all_kinds().remove(1));
    let records = good.len() - 24;
    for (place, byte, wrong) in [
        (records - 3, 0, "an index that no log has"),
        (records, 4, "a longer entry than there is"),
        (records + 3, 0xff, "one of 4 GiB"),
        (records + 4, 2, "an unknown kind of entry"),
    ] {
        let mut frame = good.clone();
        frame[place] = byte;
        let read = read(&frame);
        assert!(
            matches!(read, Err(CodecError::Malformed { .. })),
            "{wrong}: {read:?}"
        );
    }
}

#[test]
fn frame_len_has_room_for_the_longest_messages() {
    let default = LogLimits::default();
    for limits in [
        default,
        default.proposal(4 << 20),
        default.message(3 << 20),
        default.proposal(0).message(1),
    ] {
        let mut head = LogHeader::new(u64::MAX, u64::MAX);
        head.cluster = streamraft::ClusterTag::new("orders");
        let previous = at(u64::MAX, u64::MAX);
        // One entry of the maximum size, and a full message of entries, at the end of the longest log.
        let first = u64::MAX - (1 << 41);
        let of = |len: usize| Batch::of_proposals(first, u64::MAX, [vec![0; len]]).unwrap();
        let small = limits.get_message().saturating_sub(5);
        let appends = [of(limits.get_proposal()), of(small)].map(|batch| {
            RaftMessage::AppendEntries(AppendEntries::new(head, previous, u64::MAX, Some(batch)))
        });
        let snapshot = Snapshot::new(previous, u64::MAX, u32::MAX);
        let part = SnapshotPart::new(snapshot, u64::MAX, vec![0; limits.get_message()].into());
        let mut install = InstallSnapshot::new(head, part);
        install.attempt = u32::MAX;
        let part = RaftMessage::InstallSnapshot(install);
        let mut codec = Codec::new().max_frame_len(limits.frame_len());
        for message in appends.into_iter().chain([part]) {
            let mut frame = BytesMut::new();
            codec.encode(message.clone(), &mut frame).unwrap();
            assert_eq!(codec.decode(&mut frame).unwrap(), Some(message));
        }
    }
    assert!(default.frame_len() > DEFAULT_MAX_FRAME_LEN);
    assert_eq!(
        default.proposal(0).message(1).frame_len(),
        DEFAULT_MAX_FRAME_LEN,
        "memberships need room too"
    );
}

#[test]
fn a_leader_with_a_full_window_sends_no_oversized_frame() {
    let limits = LogLimits::default();
    let mut node = One::with(3, MemoryLog::new(), limits).lead();
    let ack = node.ack(1);
    node.receive(2, ack);
    for len in [1 << 20, 100, 300 << 10, 1 << 20, 1 << 20, 1 << 20, 1 << 20] {
        for _ in 0..(1 << 20) / len {
            node.raft.propose(&vec![7; len]).unwrap();
        }
    }
    let mut codec = Codec::new().max_frame_len(limits.frame_len());
    let (mut longest, mut all) = (0, 0);
    for (to, message) in node.settle() {
        let mut frame = BytesMut::new();
        codec.encode(message, &mut frame).unwrap();
        if to == 2 {
            longest = longest.max(frame.len());
            all += frame.len() as u64;
        }
    }
    assert!(longest > 1 << 20, "a proposal of the greatest length");
    assert!(all >= limits.get_window(), "{all}");
}

#[test]
fn election_messages_never_wait_behind_entries() {
    for message in all_kinds() {
        let waits = message.queueing();
        let is_of_election = matches!(message, RaftMessage::Election(_));
        assert_eq!(matches!(waits, Queueing::Latest(_)), is_of_election);
        if let Queueing::InOrder { bytes } = waits {
            assert_eq!(bytes, message.size());
        }
    }
}

#[test]
fn raft_messages_can_be_sent_through_a_lossy_sink() {
    fn is_wire<M: Wire>() -> &'static str {
        M::NAME
    }
    assert_eq!(is_wire::<RaftMessage>(), "log");
    let (to, mut at_peer) = mpsc::unbounded();
    let mut lossy = streamraft::transport::Lossy::new(to);
    for message in all_kinds() {
        let sent = lossy.send(MsgRouter::ToNode(2, message)).now_or_never();
        assert!(matches!(sent, Some(Ok(()))));
    }
    let heard: Vec<RaftMessage<u64>> = std::iter::from_fn(|| at_peer.try_recv().ok()).collect();
    assert_eq!(heard, all_kinds());
}
