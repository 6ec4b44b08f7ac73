//! Frames: the length of the body (4 bytes, big-endian), then the body, written by a [`Writer`] and read by a
//! [`Reader`].
//!
//! Absent here: what a body says.

use std::convert::Infallible;
use std::fmt;

use bytes::{Buf, BytesMut};
use postcard::ser_flavors::Flavor;
use postcard::{DecodeError, Deserializer};
use serde::{Deserialize, Serialize};

use super::WIRE_VERSION;
use super::error::CodecError;
use crate::types::unreadable::{self, Unreadable};

/// The size of a frame's length prefix, in bytes.
pub(super) const LEN_BYTES: usize = 4;

/// The length of the body of the first frame. `None`: fewer than four bytes have arrived.
pub(super) fn announced(src: &[u8]) -> Option<usize> {
    let len = u32::from_be_bytes(*src.first_chunk()?);
    // A length that does not fit into a usize is above every limit.
    Some(usize::try_from(len).unwrap_or(usize::MAX))
}

/// The first frame of a buffer. When this value is dropped, the frame is removed from the buffer.
pub(super) struct RawFrame<'a> {
    src: &'a mut BytesMut,
    whole: usize,
}

impl<'a> RawFrame<'a> {
    /// `None`: the frame is not complete yet, and `src` has room for the rest.
    #[inline(always)]
    pub(super) fn first(src: &'a mut BytesMut, max: usize) -> Result<Option<Self>, CodecError> {
        let Some(len) = announced(src) else {
            return Ok(None);
        };
        // Any unauthenticated client can send four bytes that announce 4 GiB, so this check comes before memory is reserved.
        if len > max {
            return Err(CodecError::FrameTooLong { len, max });
        }
        let whole = LEN_BYTES + len;
        if src.len() < whole {
            src.reserve(whole - src.len());
            return Ok(None);
        }
        Ok(Some(Self { src, whole }))
    }

    pub(super) fn body(&self) -> &[u8] {
        self.src.get(LEN_BYTES..self.whole).unwrap_or_default()
    }
}

impl Drop for RawFrame<'_> {
    fn drop(&mut self) {
        self.src.advance(self.whole);
    }
}

/// Finishes decoding at the end of a stream or a datagram, which must not end inside a frame.
///
/// An error discards the rest, so that the next call finds nothing. `UdpFramed` reads the next datagram only after `Ok(None)`, and
/// would otherwise repeat the error forever.
pub(super) fn at_end<T>(
    decoded: Result<Option<T>, CodecError>,
    src: &mut BytesMut,
) -> Result<Option<T>, CodecError> {
    let error = match decoded {
        Ok(None) if !src.is_empty() => CodecError::Truncated {
            have: src.len(),
            need: LEN_BYTES + announced(src).unwrap_or(0),
        },
        Ok(decoded) => return Ok(decoded),
        Err(error) => error,
    };
    src.clear();
    Err(error)
}

/// Appends one frame, whose body is `head` and then what `body` writes. After an error `dst` is as long as before.
#[inline(always)]
pub(super) fn write<const N: usize>(
    dst: &mut BytesMut,
    max: usize,
    version: u8,
    head: [u8; N],
    body: impl FnOnce(&mut Writer<'_>) -> Result<(), CodecError>,
) -> Result<(), CodecError> {
    let before = dst.len();
    // The length is known at the end.
    let start = before + LEN_BYTES;
    dst.resize(start + ROOM, 0);
    let mut writer = Writer {
        dst,
        start,
        end: start,
        dropped: 0,
        max,
        version,
    };
    writer.bytes(&head);
    let written = body(&mut writer);
    let (len, end) = (writer.len(), writer.end);
    let length = match (written, u32::try_from(len)) {
        (Ok(()), Ok(length)) if len <= max => length,
        (outcome, _) => {
            dst.truncate(before);
            return Err(outcome
                .err()
                .unwrap_or(CodecError::FrameTooLong { len, max }));
        }
    };
    dst.truncate(end);
    if let Some(prefix) = dst.get_mut(before..).and_then(<[u8]>::first_chunk_mut) {
        *prefix = length.to_be_bytes();
    }
    Ok(())
}

/// Enough for a heartbeat and for most other messages.
const ROOM: usize = 96;

/// Writes the body of a frame. [`Wire::encode`](super::Wire::encode) receives a `Writer`.
///
/// Bytes beyond the maximum frame length are counted but not stored, so that [`CodecError::FrameTooLong`] can report
/// the full length.
pub struct Writer<'a> {
    /// Has room after `end`. postcard writes single bytes, and the capacity would be checked for each of them.
    dst: &'a mut BytesMut,
    /// The offsets in `dst` of the body, and of the next byte.
    start: usize,
    end: usize,
    /// How many bytes were only counted.
    dropped: usize,
    max: usize,
    version: u8,
}

impl Writer<'_> {
    /// Writes a value in postcard's format.
    ///
    /// # Errors
    /// [`CodecError::NotSendable`] if the value does not serialize, such as a sequence of unknown length.
    #[inline]
    pub fn value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), CodecError> {
        postcard::serialize_with_flavor(value, PostcardOutput(self)).map_err(|_| not_sendable())
    }

    /// Returns the version of the frame, in the format of [`WIRE_VERSION`]. It is the highest version that both this
    /// node and the peer support, so omit any field that a later version added. [`Reader::version`] tells the peer
    /// which fields to expect.
    #[must_use]
    pub fn version(&self) -> u8 {
        self.version
    }

    /// Writes bytes without a length prefix. The reader must know their length, or they must be the last field.
    #[inline]
    pub fn bytes(&mut self, bytes: &[u8]) {
        let end = self.end + bytes.len();
        if let Some(room) = self.dst.get_mut(self.end..end) {
            room.copy_from_slice(bytes);
            self.end = end;
        } else {
            self.bytes_past_room(bytes);
        }
    }

    /// Writes at most [`SHORT`] bytes, faster than one by one.
    #[inline(always)]
    pub(super) fn short(&mut self, write: impl FnOnce(&mut Short<'_>)) {
        if self.dst.len() < self.end + SHORT {
            self.bytes_past_room(&[]);
        }
        let room = self.dst.get_mut(self.end..).unwrap_or_default();
        let before = room.len();
        let mut short = Short(room);
        write(&mut short);
        self.end += before - short.0.len();
    }

    /// The length of the body.
    fn len(&self) -> usize {
        self.dropped.saturating_add(self.end - self.start)
    }

    /// Writes more than there is room for, and makes new room.
    #[cold]
    #[inline(never)]
    fn bytes_past_room(&mut self, bytes: &[u8]) {
        let len = self.len().saturating_add(bytes.len());
        if len > self.max {
            (self.dropped, self.end) = (len, self.start);
            return;
        }
        self.dst.truncate(self.end);
        // One reservation for both, because a second one would double the buffer.
        self.dst.reserve(bytes.len() + ROOM);
        self.dst.extend_from_slice(bytes);
        self.end = self.dst.len();
        self.dst.resize(self.end + ROOM, 0);
    }
}

/// The most that [`Writer::short`] takes: the fields of a message before its membership.
const SHORT: usize = 43;

/// The room for some short fields. The optimizer keeps it in registers, unlike a [`Writer`]: that halves the time.
pub(super) struct Short<'a>(&'a mut [u8]);

impl Short<'_> {
    #[inline(always)]
    pub(super) fn bytes<const N: usize>(&mut self, bytes: [u8; N]) {
        if let Some((room, rest)) = std::mem::take(&mut self.0).split_first_chunk_mut() {
            *room = bytes;
            self.0 = rest;
        }
    }

    /// Writes an integer in postcard's format.
    #[inline(always)]
    pub(super) fn varint(&mut self, number: impl Into<u64>) {
        let mut number = number.into();
        while number >= 0x80 {
            self.bytes([number as u8 | 0x80]);
            number >>= 7;
        }
        self.bytes([number as u8]);
    }

    #[inline(always)]
    pub(super) fn optional_varint(&mut self, number: Option<impl Into<u64>>) {
        self.bytes([u8::from(number.is_some())]);
        if let Some(number) = number {
            self.varint(number);
        }
    }
}

impl fmt::Debug for Writer<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Writer")
            .field("max", &self.max)
            .finish_non_exhaustive()
    }
}

/// A [`Writer`] as postcard needs it.
struct PostcardOutput<'a, 'b>(&'a mut Writer<'b>);

impl Flavor for PostcardOutput<'_, '_> {
    type Output = ();
    type PushError = Infallible;
    type FinalizeError = Infallible;

    #[inline]
    fn try_extend(&mut self, data: &[u8]) -> Result<(), Infallible> {
        // Most calls write one byte. A constant length avoids a call of `memcpy`.
        match data {
            [byte] => self.0.bytes(&[*byte]),
            _ => self.0.bytes(data),
        }
        Ok(())
    }

    #[inline]
    fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
        self.0.bytes(&[byte]);
        Ok(())
    }

    fn finalize(self) -> Result<(), Infallible> {
        Ok(())
    }
}

/// Reads the body of a frame, field by field. [`Wire::decode`](super::Wire::decode) receives a `Reader`.
#[derive(Clone, Debug)]
pub struct Reader<'a> {
    len: usize,
    rest: &'a [u8],
    version: u8,
}

impl<'a> Reader<'a> {
    /// Starts at the first byte. Until [`take_version`](Self::take_version), the version is that of this crate.
    pub(super) fn new(body: &'a [u8]) -> Self {
        Self {
            len: body.len(),
            rest: body,
            version: WIRE_VERSION,
        }
    }

    /// Reads the next value, in postcard's format. The value may borrow from the frame.
    ///
    /// Allocates at most a small multiple of the frame's length. Before the elements of a sequence are read, at most 1
    /// MiB is reserved for them.
    ///
    /// # Errors
    /// [`CodecError::Malformed`] if the bytes are not a valid `T`, or if the frame ends too early.
    #[inline(always)]
    pub fn value<T: Deserialize<'a>>(&mut self) -> Result<T, CodecError> {
        let (value, rest) = value(self.rest);
        self.rest = rest;
        value.map_err(|error| self.malformed(reason(&error)))
    }

    /// Reads an integer as [`value`](Self::value) does, but faster.
    #[inline(always)]
    pub(super) fn varint<T>(&mut self) -> Result<T, CodecError>
    where
        T: Deserialize<'a> + From<u8> + TryFrom<u64>,
    {
        if let [byte @ ..0x80, rest @ ..] = self.rest {
            self.rest = rest;
            return Ok(T::from(*byte));
        }
        let mut number = 0;
        // A varint of this length always fits into a `T`. postcard reads the longer ones, and finds the errors.
        for (at, byte) in self.rest.iter().take(size_of::<T>()).enumerate() {
            number |= u64::from(byte & 0x7f) << (7 * at);
            if *byte < 0x80
                && let Ok(number) = T::try_from(number)
            {
                self.rest = self.rest.get(at + 1..).unwrap_or_default();
                return Ok(number);
            }
        }
        self.value()
    }

    /// Reads an optional integer as [`value`](Self::value) does, but faster.
    #[inline(always)]
    pub(super) fn optional_varint<T>(&mut self) -> Result<Option<T>, CodecError>
    where
        T: Deserialize<'a> + From<u8> + TryFrom<u64>,
    {
        if self.take(1) {
            self.varint().map(Some)
        } else {
            self.value()
        }
    }

    /// Takes the next byte if it is this one.
    #[inline(always)]
    pub(super) fn take(&mut self, byte: u8) -> bool {
        let after = self.rest.strip_prefix(&[byte]);
        self.rest = after.unwrap_or(self.rest);
        after.is_some()
    }

    /// Reads this number of bytes.
    #[inline(always)]
    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], CodecError> {
        let Some((array, rest)) = self.rest.split_first_chunk() else {
            self.rest();
            return Err(self.malformed(ENDS_EARLY));
        };
        self.rest = rest;
        Ok(*array)
    }

    /// Takes all remaining bytes.
    pub fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.rest)
    }

    /// Returns the version of the frame, in the format of [`WIRE_VERSION`]. The major version is always that of this
    /// crate. A frame of a newer minor version may end with unknown fields, which the codec skips.
    #[must_use]
    pub fn version(&self) -> u8 {
        self.version
    }

    /// Creates a [`CodecError::Malformed`] with this reason and the current offset, for a value that decodes but is
    /// invalid.
    #[inline(always)]
    #[must_use]
    pub fn malformed(&self, reason: &'static str) -> CodecError {
        malformed(reason, self.len - self.rest.len())
    }

    /// The next value, a varint, without taking it.
    #[inline]
    pub(crate) fn peek(&self) -> Result<u32, CodecError> {
        match self.rest.first() {
            Some(byte @ ..0x80) => Ok(u32::from(*byte)),
            _ => self.clone().value(),
        }
    }

    /// Takes the version byte, and checks its major version.
    #[inline]
    pub(super) fn take_version(&mut self) -> Result<(), CodecError> {
        let found = self.value()?;
        if found >> 4 != WIRE_VERSION >> 4 {
            return Err(CodecError::Version { found });
        }
        self.version = found;
        Ok(())
    }

    /// Checks that no bytes are left. Only a newer minor version may append fields.
    pub(super) fn end(&self) -> Result<(), CodecError> {
        if self.rest.is_empty() || self.version > WIRE_VERSION {
            Ok(())
        } else {
            Err(self.malformed("bytes after the last field"))
        }
    }
}

/// The first value, and the bytes after it.
fn value<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> (Result<T, Unreadable>, &'a [u8]) {
    let mut input = Deserializer::from_bytes(bytes);
    let value = T::deserialize(&mut input);
    (value, input.finalize().unwrap_or_default())
}

#[cold]
fn malformed(reason: &'static str, offset: usize) -> CodecError {
    CodecError::Malformed { reason, offset }
}

#[cold]
fn not_sendable() -> CodecError {
    CodecError::NotSendable {
        reason: "its type does not serialize",
    }
}

const ENDS_EARLY: &str = "the frame ends inside a field";

/// The reason why the bytes of a frame are refused.
fn reason(error: &Unreadable) -> &'static str {
    match error {
        Unreadable::Decode(DecodeError::Pop(_)) => ENDS_EARLY,
        Unreadable::Custom(_) => "a value is invalid, such as a node id with a space",
        _ => unreadable::reason(error),
    }
}
