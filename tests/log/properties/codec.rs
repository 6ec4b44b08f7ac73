//! The codecs, with any bytes from a peer. Decoding never panics, stays within its memory limit, and does not depend on
//! how the stream is split. A decoded message can be encoded again, and stays the same.

use std::fmt::Debug;

use allocation_counter::measure;
use arbitrary::{Arbitrary, Unstructured};
use bytes::BytesMut;
use streamraft::codec::{CodecError, DEFAULT_MAX_FRAME_LEN, Hello, HelloCodec, MessageCodec};
use streamraft::groups::{Attachment, LinkHeartbeat, LinkMessage};
use streamraft::register_election;
use streamraft::{
    ClusterTag, Id, LogPosition, Membership, MembershipVersion, Message, MessageKind, NodeId,
};
use tokio_util::codec::{Decoder, Encoder};

/// The memory limit for decoding, per byte of a frame. An id of two bytes becomes a reference of 16 bytes and its own
/// name. A growing list briefly needs twice its size.
const MEMORY_PER_BYTE: u64 = 100;

/// The memory that does not depend on the frame.
const MEMORY: u64 = 1_024;

/// The maximum length of a hello, from its documentation.
const HELLO_LIMIT: usize = 1_024;

/// The test input: a stream of bytes, where to split it, and the maximum frame length.
#[derive(Arbitrary, Debug)]
struct Input {
    limit: u16,
    has_default_limit: bool,
    cuts: [u8; 4],
    stream: Stream,
}

#[derive(Arbitrary, Debug)]
enum Stream {
    /// Arbitrary bytes.
    Raw(Vec<u8>),
    /// Payloads, each with its correct length before it.
    Framed(Vec<Vec<u8>>),
    /// Messages with empty frames between them, and then damage to the bytes.
    Said(Vec<Said>, Vec<(u16, u8)>),
    /// A hello, possibly damaged, and the bytes after it.
    Greeting {
        cluster: String,
        name: String,
        damage: Vec<(u16, u8)>,
        rest: Vec<u8>,
    },
}

/// A message of any kind.
#[derive(Arbitrary, Debug)]
struct Said {
    /// The number of empty frames before the message.
    idle: u8,
    cluster: bool,
    term: u64,
    membership_version: (u64, u64),
    /// The voters, the learners and the target.
    membership: Option<[Vec<u64>; 3]>,
    kind: Kind,
}

#[derive(Arbitrary, Debug)]
enum Kind {
    PreVoteRequest(u64, (u64, u64), Option<u64>),
    PreVoteResponse(u64, bool, Option<u64>),
    VoteRequest((u64, u64), bool),
    VoteResponse(bool, Option<u64>),
    Heartbeat(u64, Option<u32>),
    HeartbeatResponse(u64, (u64, u64), Option<u64>),
    TimeoutNow,
    LinkHeartbeat(Beats),
    BeatAck(Beats),
    Attach([u64; 4]),
    Attached([u64; 4]),
}

/// A heartbeat between two machines, for all their groups.
#[derive(Arbitrary, Debug)]
struct Beats {
    session: u64,
    listener: Option<u64>,
    round: u64,
    detached: u64,
    news: Vec<u64>,
    heard: u64,
}

/// Makes an input of these bytes, and checks everything that this module promises.
pub(crate) fn check(data: &[u8]) {
    let Ok(input) = Input::arbitrary_take_rest(Unstructured::new(data)) else {
        return;
    };
    let limit = if input.has_default_limit {
        DEFAULT_MAX_FRAME_LEN
    } else {
        usize::from(input.limit)
    };
    if let Stream::Said(said, damage) = &input.stream
        && damage.is_empty()
    {
        check_undamaged(said);
    }
    let bytes = input.stream.bytes();
    let cuts = &input.cuts;
    check_stream(
        || MessageCodec::<Message>::new().max_frame_len(limit),
        &bytes,
        cuts,
        limit,
    );
    check_stream(
        || MessageCodec::<Message<u64>>::new().max_frame_len(limit),
        &bytes,
        cuts,
        limit,
    );
    check_stream(
        || MessageCodec::<(u64, Message<u64>)>::new().max_frame_len(limit),
        &bytes,
        cuts,
        limit,
    );
    // A heartbeat's record is JSON, which can grow when it is written again.
    let of_replicas = MessageCodec::<register_election::Message<u64>>::new;
    check_stream(of_replicas, &bytes, cuts, DEFAULT_MAX_FRAME_LEN);
    check_stream(HelloCodec::<NodeId>::new, &bytes, cuts, HELLO_LIMIT);
    check_stream(HelloCodec::<u64>::new, &bytes, cuts, HELLO_LIMIT);
}

/// Undamaged messages are decoded unchanged, even with empty frames between them.
fn check_undamaged(said: &[Said]) {
    let bytes = written(said);
    let heard = read(
        MessageCodec::<Message<u64>>::new(),
        [&bytes[..]],
        DEFAULT_MAX_FRAME_LEN,
    );
    let expected = said.iter().map(|said| Ok(said.message()));
    assert!(
        heard.into_iter().eq(expected),
        "it was not heard as it was said"
    );
}

/// A value that can be encoded again, unless it is a message of an unknown kind.
pub(crate) trait Rewritten: Clone + PartialEq + Debug {
    /// Whether the value opens a connection. Any error then ends the connection. Which error it is depends on how much
    /// data has arrived.
    const OPENS: bool;

    fn is_sendable(&self) -> bool;
}

impl<I: Id> Rewritten for Message<I> {
    const OPENS: bool = false;

    fn is_sendable(&self) -> bool {
        self.kind != MessageKind::Unknown
    }
}

impl<I: Id> Rewritten for (u64, Message<I>) {
    const OPENS: bool = false;

    fn is_sendable(&self) -> bool {
        self.1.is_sendable()
    }
}

impl Rewritten for register_election::Message<u64> {
    const OPENS: bool = false;

    fn is_sendable(&self) -> bool {
        *self != Self::Unknown
    }
}

impl<I: Id> Rewritten for Hello<I> {
    const OPENS: bool = true;

    fn is_sendable(&self) -> bool {
        true
    }
}

pub(crate) fn check_stream<C, T>(codec: impl Fn() -> C, bytes: &[u8], cuts: &[u8], limit: usize)
where
    C: Decoder<Item = T, Error = CodecError> + Encoder<T, Error = CodecError>,
    T: Rewritten,
{
    let whole = read(codec(), [bytes], limit);
    let split = read(
        codec(),
        Pieces {
            bytes,
            cuts: cuts.iter().cycle(),
        },
        limit,
    );
    assert_eq!(whole, split, "it depends on where the stream is cut");
    for value in whole.into_iter().filter_map(Result::ok) {
        if value.is_sendable() {
            check_rewritten(codec(), &value);
        }
    }
}

/// A decoded value can be encoded under the same limit, and decodes to the same value.
fn check_rewritten<C, T>(mut codec: C, value: &T)
where
    C: Decoder<Item = T, Error = CodecError> + Encoder<T, Error = CodecError>,
    T: Rewritten,
{
    let mut bytes = BytesMut::new();
    codec
        .encode(value.clone(), &mut bytes)
        .expect("it came in a frame that was not too long");
    let again = codec
        .decode(&mut bytes)
        .expect("a codec reads what it wrote");
    assert_eq!(again.as_ref(), Some(value));
    assert!(bytes.is_empty());
}

/// Decodes a stream that arrives in these pieces, up to its end or to an error that leaves no next frame.
fn read<'a, C, T>(
    mut codec: C,
    pieces: impl IntoIterator<Item = &'a [u8]>,
    limit: usize,
) -> Vec<Result<T, String>>
where
    C: Decoder<Item = T, Error = CodecError>,
    T: Rewritten,
{
    let mut found = Vec::new();
    let mut src = BytesMut::new();
    let mut longest = 0;
    for piece in pieces {
        src.extend_from_slice(piece);
        longest = longest.max(piece.len());
        // A buffer doubles when it must grow, and may still hold bytes that were already read.
        let room = 4 * (longest + 4 + limit);
        loop {
            let before = src.len();
            let value = measured(room, &mut src, |src| codec.decode(src));
            match value {
                Ok(None) => break,
                Ok(Some(value)) => found.push(Ok(value)),
                Err(CodecError::FrameTooLong { .. } | CodecError::NotHello { .. }) => {
                    check_final(&mut codec, &mut src);
                    found.push(Err("no next frame".to_owned()));
                    return found;
                }
                Err(_) if T::OPENS => {
                    found.push(Err("no next frame".to_owned()));
                    return found;
                }
                Err(error) => {
                    assert!(src.len() < before, "an error that comes again: {error:?}");
                    found.push(Err(format!("{error:?}")));
                }
            }
        }
    }
    match codec.decode_eof(&mut src) {
        Ok(None) => assert!(src.is_empty(), "the end leaves bytes behind"),
        Ok(Some(_)) => panic!("all frames were read before the end"),
        Err(error) => found.push(Err(format!("{error:?}"))),
    }
    assert!(src.is_empty());
    assert!(
        matches!(codec.decode_eof(&mut src), Ok(None)),
        "it never ends"
    );
    found
}

/// After an error that hides the start of the next frame, `decode` consumes nothing, and the error stays until the end.
fn check_final<C: Decoder<Error = CodecError>>(codec: &mut C, src: &mut BytesMut) {
    let before = src.clone();
    assert!(codec.decode(src).is_err());
    assert_eq!(*src, before);
    assert!(codec.decode_eof(src).is_err() && src.is_empty());
}

/// Decodes, and checks how much memory that takes.
fn measured<T>(room: usize, src: &mut BytesMut, decode: impl FnOnce(&mut BytesMut) -> T) -> T {
    let held = u64::try_from(src.len()).expect("a small stream");
    let mut value = None;
    let memory = measure(|| value = Some(decode(src)));
    assert!(
        src.capacity() <= room,
        "a buffer of {} in the place of {room}",
        src.capacity()
    );
    let most = MEMORY + MEMORY_PER_BYTE * held + u64::try_from(room).expect("a small limit");
    assert!(
        memory.bytes_max <= most,
        "{} bytes for {held}",
        memory.bytes_max
    );
    value.expect("it was called")
}

/// Splits the bytes into pieces of these lengths, over and over. Length 0 stands for all remaining bytes.
struct Pieces<'a, C> {
    bytes: &'a [u8],
    cuts: C,
}

impl<'a, 'c, C: Iterator<Item = &'c u8>> Iterator for Pieces<'a, C> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        if self.bytes.is_empty() {
            return None;
        }
        let cut = match self.cuts.next() {
            None | Some(0) => self.bytes.len(),
            Some(cut) => usize::from(*cut).min(self.bytes.len()),
        };
        let (piece, rest) = self.bytes.split_at(cut);
        self.bytes = rest;
        Some(piece)
    }
}

impl Stream {
    fn bytes(self) -> Vec<u8> {
        match self {
            Self::Raw(bytes) => bytes,
            Self::Framed(payloads) => payloads
                .iter()
                .flat_map(|payload| framed(payload))
                .collect(),
            Self::Said(said, damage) => damaged(written(&said), &damage),
            Self::Greeting {
                cluster,
                name,
                damage,
                rest,
            } => {
                let mut bytes = BytesMut::new();
                // The name may be invalid for a node. The decoder must decide that.
                let _ = HelloCodec::new().encode(Hello::new(cluster, name), &mut bytes);
                [damaged(bytes.into(), &damage), rest].concat()
            }
        }
    }
}

fn written(said: &[Said]) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    for said in said {
        bytes.extend(framed(&[]).repeat(usize::from(said.idle % 4)));
        let written = MessageCodec::new().encode(said.message(), &mut bytes);
        written.expect("lists as short as these fit into a frame");
    }
    bytes.into()
}

pub(crate) fn framed(payload: &[u8]) -> Vec<u8> {
    let len = u32::try_from(payload.len()).expect("a small payload");
    [&len.to_be_bytes(), payload].concat()
}

pub(crate) fn damaged(mut bytes: Vec<u8>, damage: &[(u16, u8)]) -> Vec<u8> {
    for (at, mask) in damage {
        if let Some(byte) = bytes.get_mut(usize::from(*at)) {
            *byte ^= mask;
        }
    }
    bytes
}

impl Said {
    fn message(&self) -> Message<u64> {
        let position = |(term, index)| LogPosition::new(term, index);
        let kind = match self.kind {
            Kind::PreVoteRequest(round, at, priority) => MessageKind::PreVoteRequest {
                round,
                position: position(at),
                priority,
            },
            Kind::PreVoteResponse(round, granted, leader) => MessageKind::PreVoteResponse {
                round,
                granted,
                leader,
            },
            Kind::VoteRequest(at, transfer) => MessageKind::VoteRequest {
                position: position(at),
                transfer,
            },
            Kind::VoteResponse(granted, leader) => MessageKind::VoteResponse { granted, leader },
            Kind::Heartbeat(round, succession) => MessageKind::Heartbeat {
                round,
                succession,
                lease_ms: 0,
            },
            Kind::HeartbeatResponse(round, at, priority) => MessageKind::HeartbeatResponse {
                round,
                position: position(at),
                priority,
            },
            Kind::TimeoutNow => MessageKind::TimeoutNow,
            Kind::LinkHeartbeat(ref beats) => {
                MessageKind::Link(LinkMessage::Heartbeat(beats.beat()))
            }
            Kind::BeatAck(ref beats) => {
                MessageKind::Link(LinkMessage::HeartbeatResponse(beats.beat()))
            }
            Kind::Attach(parts) => MessageKind::Link(LinkMessage::Attach(attachment(parts))),
            Kind::Attached(parts) => MessageKind::Link(LinkMessage::Attached(attachment(parts))),
        };
        let membership_version =
            MembershipVersion::new(self.membership_version.0, self.membership_version.1);
        let mut message = Message::new(self.term, membership_version, kind);
        if self.cluster {
            message = message.with_cluster(ClusterTag::new("orders"));
        }
        if let Some([voters, learners, target]) = self.membership.clone() {
            let mut membership = Membership::initial(voters);
            (membership.version.term, membership.version.number) = self.membership_version;
            (membership.learners, membership.target) = (learners, target);
            message = message.with_membership(membership.into());
        }
        message
    }
}

impl Beats {
    fn beat(&self) -> Box<LinkHeartbeat> {
        let mut beat = LinkHeartbeat::new(self.session, self.listener, self.round);
        (beat.detached, beat.news, beat.heard) = (self.detached, self.news.clone(), self.heard);
        Box::new(beat)
    }
}

fn attachment([session, listener, number, detached]: [u64; 4]) -> Attachment {
    Attachment::new(session, listener, number, detached)
}
