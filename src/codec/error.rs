//! The errors of reading and writing messages on a connection.

use std::{fmt, io};

use super::WIRE_VERSION;
use crate::types::error::debug_as_display;

/// A message could not be read from or written to a connection.
///
/// Close the connection after any read error, because nodes retransmit every message that matters. The codec itself can
/// be reused:
///
/// - After [`Malformed`](Self::Malformed) and [`Version`](Self::Version) the bad frame is removed from the buffer. The
///   next call reads the next frame.
/// - After [`FrameTooLong`](Self::FrameTooLong) and [`NotHello`](Self::NotHello) the start of the next frame is
///   unknown. The buffer stays as it is, and every further call returns the same error.
/// - An error of `decode_eof` empties the buffer, whatever the variant. A bad datagram therefore costs one error, and
///   `UdpFramed` continues with the next one.
#[non_exhaustive]
pub enum CodecError {
    /// The connection failed.
    Io(io::Error),
    /// A frame is longer than [`max_frame_len`](super::MessageCodec::max_frame_len) allows.
    ///
    /// When sending, nothing was written and only this message is lost. When receiving, the peer has a higher limit or
    /// is not a node.
    FrameTooLong {
        /// The length of the frame's body in bytes.
        len: usize,
        /// The maximum length.
        max: usize,
    },
    /// The stream ended inside a frame, because the peer or the network closed the connection. The incomplete frame was
    /// dropped.
    Truncated {
        /// How many bytes of the frame arrived, including its length.
        have: usize,
        /// How many bytes the frame has, including its length. 4 if not even the length arrived.
        need: usize,
    },
    /// The peer uses a different major version. Upgrade the older of the two nodes.
    Version {
        /// The peer's version: major in the high four bits, minor in the low four.
        found: u8,
    },
    /// The frame is not one that a node of this version would send. The peer has a bug, or the two nodes use different
    /// id types.
    Malformed {
        /// The reason.
        reason: &'static str,
        /// How many bytes of the frame's body were read.
        offset: usize,
    },
    /// The value cannot be encoded, which is a bug in the caller. Nothing was written.
    NotSendable {
        /// The reason.
        reason: &'static str,
    },
    /// The connection does not begin with a [`Hello`](super::Hello): the peer is not a node, or its hello was already
    /// read.
    NotHello {
        /// The first bytes that arrived, at most 8.
        start: Vec<u8>,
    },
    /// The peer belongs to another cluster. One of the two nodes has a wrong address or a wrong cluster name.
    ForeignCluster {
        /// The peer's cluster.
        found: String,
        /// This node's cluster.
        expected: String,
    },
    /// The peer sends a different message type than this node, such as multi-group messages. One of the two nodes has a
    /// wrong address or runs an outdated program.
    ForeignPayload {
        /// The [name](super::Wire::NAME) of the peer's messages. `""` stands for [`Message`](crate::Message).
        found: String,
        /// The name of this node's messages.
        expected: String,
    },
    /// The peer has this node's own id. The node dialled itself, or two nodes have the same id.
    OwnId,
    /// An id in a hello or a message does not [read back equal](crate::Id#stored-and-sent-ids). Nothing was written.
    UnusableId {
        /// The id, its type and the fix.
        reason: String,
    },
}

impl CodecError {
    pub(super) fn unusable_id(reason: String) -> Self {
        Self::UnusableId { reason }
    }
}

impl fmt::Display for CodecError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io(error) => write!(f, "the connection failed: {error}"),
            Self::FrameTooLong { len, max } => write!(
                f,
                "a frame of {len} bytes exceeds the limit of {max}: if the peer is a node, raise max_frame_len on \
                 every node"
            ),
            Self::Truncated { have, need } => write!(
                f,
                "the stream ended after {have} of {need} bytes of a frame: the peer or the network closed the connection, or a \
                 datagram is not a message"
            ),
            Self::Version { found } => write!(
                f,
                "the peer uses wire version {}.{}, but this node uses {}.x: upgrade the older of the two",
                found >> 4,
                found & 0x0f,
                WIRE_VERSION >> 4
            ),
            Self::Malformed { reason, offset } => write!(
                f,
                "malformed frame, read up to byte {offset}: {reason} (the peer has a bug or uses a different id type)"
            ),
            Self::NotSendable { reason } => write!(f, "the message cannot be sent: {reason}"),
            Self::NotHello { start } => write!(
                f,
                "expected a hello, found \"{}\": the peer is not a node of this crate",
                start.escape_ascii()
            ),
            Self::ForeignCluster { found, expected } => write!(
                f,
                "the peer belongs to cluster {found:?}, but this node belongs to {expected:?}: one of them has a \
                 wrong address or cluster name"
            ),
            Self::ForeignPayload { found, expected } => write!(
                f,
                "the peer sends {}, but this node sends {}: one of them has a wrong address or runs an outdated \
                 program",
                message_type(found),
                message_type(expected)
            ),
            Self::UnusableId { reason } => f.write_str(reason),
            Self::OwnId => f.write_str(
                "the peer has this node's own id: the node dialled itself, or two nodes have the same id",
            ),
        }
    }
}

/// A type of message in a text, by its [name](super::Wire::NAME).
fn message_type(name: &str) -> String {
    match name {
        "" => "plain messages".to_owned(),
        name => format!("messages of type {name:?}"),
    }
}

impl std::error::Error for CodecError {}

debug_as_display!(CodecError);

impl From<io::Error> for CodecError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}
