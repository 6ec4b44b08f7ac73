//! Messages about the log as bytes, and batches of entries. A decoded message can be encoded again, and stays the same. An invalid batch is an
//! error.

use arbitrary::{Arbitrary, Unstructured};
use bytes::{BufMut, Bytes, BytesMut};
use streamraft::codec::MessageCodec;
use streamraft::raft::{
    AppendEntries, AppendEntriesResponse, Batch, Conflict, InstallSnapshot,
    InstallSnapshotResponse, LogHeader, LogStoreError, RaftMessage, Snapshot, SnapshotPart,
};
use streamraft::{Id, LogPosition, MessageKind, NodeId};
use tokio_util::codec::Encoder;

use super::super::codec::{Rewritten, check_stream, damaged, framed};

/// The maximum frame length in these tests.
const LIMIT: usize = 1 << 12;

/// The highest index of a log (`src/raft/entry.rs`).
const MAX_INDEX: u64 = u64::MAX - (1 << 40);

/// The test input: a stream of bytes, where to split it, and records of entries.
#[derive(Arbitrary, Debug)]
struct Input {
    cuts: [u8; 4],
    stream: Stream,
    first: u64,
    term: u64,
    records: Records,
    span: (u64, u64, u16),
}

#[derive(Arbitrary, Debug)]
enum Stream {
    Raw(Vec<u8>),
    /// Payloads that begin with the tag of a message.
    Framed(Vec<(u8, Vec<u8>)>),
    /// Messages, and then damage to their bytes.
    Said(Vec<Said>, Vec<(u16, u8)>),
}

#[derive(Arbitrary, Debug)]
enum Records {
    Raw(Vec<u8>),
    /// Kinds and data of entries, each with its correct length.
    Good(Vec<(bool, Vec<u8>)>),
}

#[derive(Arbitrary, Debug)]
struct Said {
    head: (u64, u64),
    position: (u64, u64),
    numbers: (u64, u64, u32),
    kind: Kind,
}

#[derive(Arbitrary, Debug)]
enum Kind {
    Append(Option<(u64, u64, Vec<Vec<u8>>)>),
    AppendAck(Option<(u64, (u64, u64))>),
    Snapshot(Vec<u8>),
    SnapshotAck,
}

impl<I: Id> Rewritten for RaftMessage<I> {
    const OPENS: bool = false;

    fn is_sendable(&self) -> bool {
        match self {
            Self::Election(message) => message.kind != MessageKind::Unknown,
            Self::Unknown => false,
            _ => true,
        }
    }
}

/// Makes an input of these bytes, and checks everything that this module promises.
pub(crate) fn check(data: &[u8]) {
    let Ok(input) = Input::arbitrary_take_rest(Unstructured::new(data)) else {
        return;
    };
    let bytes = input.stream.bytes();
    let numbers = || MessageCodec::<RaftMessage<u64>>::new().max_frame_len(LIMIT);
    check_stream(numbers, &bytes, &input.cuts, LIMIT);
    let names = || MessageCodec::<RaftMessage<NodeId>>::new().max_frame_len(LIMIT);
    check_stream(names, &bytes, &input.cuts, LIMIT);
    let is_good = matches!(input.records, Records::Good(_));
    let records = input.records.bytes();
    match Batch::new(input.first, input.term, records.clone()) {
        Ok(batch) => check_batch(&batch, &records, input.span),
        Err(error) => check_error(&error, input.first, &records, is_good),
    }
}

/// A batch has the entries that its records contain, and so does each part of the batch.
fn check_batch(batch: &Batch, records: &Bytes, (from, to, most): (u64, u64, u16)) {
    assert_eq!(batch.records(), records);
    assert_eq!(batch.size(), records.len());
    let entries: Vec<_> = batch.entries().collect();
    assert_eq!(entries.len(), batch.len());
    let indices = batch.first()..=batch.last();
    assert!(entries.iter().map(|entry| entry.index).eq(indices));
    assert!(entries.iter().all(|entry| entry.term == batch.term()));
    let size: usize = entries.iter().map(|entry| entry.data.len() + 5).sum();
    assert_eq!(size, batch.size());
    let len = batch.len() as u64;
    let (from, to) = (
        batch.first().saturating_add(from % (len + 2)),
        batch.first().saturating_add(to % (len + 2)),
    );
    let behind = batch.from(from);
    let expected = entries.iter().filter(|entry| entry.index >= from);
    let found = behind.iter().flat_map(Batch::entries);
    assert!(found.eq(expected.cloned()));
    let before = batch.up_to(to);
    let expected = entries.iter().filter(|entry| entry.index <= to);
    let found = before.iter().flat_map(Batch::entries);
    assert!(found.eq(expected.cloned()));
    let some = batch.at_most(usize::from(most));
    assert!(some.len() == 1 || some.size() <= usize::from(most));
    assert!(some.entries().eq(entries.iter().take(some.len()).cloned()));
    for part in [behind, before, Some(some)].into_iter().flatten() {
        let again = Batch::new(part.first(), part.term(), part.records().clone());
        assert_eq!(again.expect("a part is a batch"), part);
    }
}

fn check_error(error: &LogStoreError, first: u64, records: &Bytes, is_good: bool) {
    let text = error.to_string();
    if text.contains("no entries") {
        assert!(records.is_empty());
    } else if text.contains("index is out of range") {
        assert!(first == 0 || first > MAX_INDEX - records.len() as u64);
    } else {
        assert!(!is_good, "good records are refused: {text}");
    }
}

impl Records {
    fn bytes(&self) -> Bytes {
        match self {
            Self::Raw(bytes) => Bytes::copy_from_slice(bytes),
            Self::Good(entries) => {
                let mut records = BytesMut::new();
                for (is_proposal, data) in entries {
                    records.put_u32_le(u32::try_from(data.len()).expect("short"));
                    records.put_u8((*is_proposal).into());
                    records.put_slice(data);
                }
                records.freeze()
            }
        }
    }
}

impl Stream {
    fn bytes(self) -> Vec<u8> {
        match self {
            Self::Raw(bytes) => bytes,
            Self::Framed(payloads) => {
                let payload =
                    |(tag, rest): &(u8, Vec<u8>)| framed(&[&[tag % 10], &**rest].concat());
                payloads.iter().flat_map(payload).collect()
            }
            Self::Said(said, damage) => {
                let mut bytes = BytesMut::new();
                for said in &said {
                    // Some messages are too long for a frame.
                    let mut codec = MessageCodec::new().max_frame_len(LIMIT);
                    let _ = codec.encode(said.message(), &mut bytes);
                }
                damaged(bytes.into(), &damage)
            }
        }
    }
}

impl Said {
    fn message(&self) -> RaftMessage<u64> {
        let head = LogHeader::new(self.head.0, self.head.1);
        let position = LogPosition::new(self.position.0, self.position.1);
        let (one, other, sum) = self.numbers;
        let snapshot = Snapshot::new(position, one, sum);
        match &self.kind {
            Kind::Append(batch) => {
                let batch = batch.as_ref().and_then(|(first, term, proposals)| {
                    Batch::of_proposals(*first, *term, proposals)
                });
                RaftMessage::AppendEntries(AppendEntries::new(head, position, one, batch))
            }
            Kind::AppendAck(refused) => {
                let refused = refused.map(|(previous, (term, index))| {
                    Conflict::new(previous, LogPosition::new(term, index))
                });
                RaftMessage::AppendEntriesResponse(AppendEntriesResponse::new(
                    head, one, other, refused,
                ))
            }
            Kind::Snapshot(data) => {
                let part = SnapshotPart::new(snapshot, other, Bytes::copy_from_slice(data));
                RaftMessage::InstallSnapshot(InstallSnapshot::new(head, part))
            }
            Kind::SnapshotAck => RaftMessage::InstallSnapshotResponse(
                InstallSnapshotResponse::new(head, snapshot, other),
            ),
        }
    }
}
