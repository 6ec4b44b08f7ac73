//! Everything that a connection carries after the hello: messages, keep-alives, and the announcement of its end.

use bytes::{Buf, BytesMut};
use serde::{Deserialize, Serialize};
use tokio_util::codec::{Decoder, Encoder};

use super::hello::Agreement;
use super::{CodecError, KEEP_ALIVE, MessageCodec, Wire, frame};
use crate::types::message::{Message, Payload, Queueing};

/// An item on a connection between two nodes: a message, or a keep-alive.
///
/// [`FrameCodec`] reads and writes frames. A frame implements serde's traits if its message type does, so a custom
/// codec can carry frames too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Frame<M = Message> {
    /// A message of a node.
    Message(M),
    /// Shows that the sender is alive. Two followers exchange no messages, so without keep-alives a healthy connection
    /// between them would look dead.
    KeepAlive,
    /// Announces that the sender is closing the connection although its process keeps running. Only meshes with
    /// `no_proxies` exchange this frame.
    Closing,
    /// Asks whether the peer's process is alive, because another process has connected with its id. Only meshes exchange this frame
    /// and the following ones.
    Ping,
    /// Answers a [`Ping`](Self::Ping).
    Pong,
    /// Refuses the connection, because the sender is connected to another live process with the recipient's id.
    Duplicate {
        /// The recipient has stored state of the sender's cluster, so it must stop.
        is_final: bool,
    },
}

impl<M: Payload> Payload for Frame<M> {
    type Key = Option<M::Key>;

    /// A message is queued as it would be without the frame. At most one other frame is queued alongside the messages.
    fn queueing(&self) -> Queueing<Self::Key> {
        match self {
            Self::Message(message) => match message.queueing() {
                Queueing::Latest(key) => Queueing::Latest(Some(key)),
                Queueing::InOrder { bytes } => Queueing::InOrder { bytes },
            },
            _ => Queueing::Latest(None),
        }
    }

    fn is_retransmitted(&self) -> bool {
        matches!(self, Self::Message(message) if message.is_retransmitted())
    }
}

/// The bytes of [`Frame::Closing`]. A message has its version in the place of the last byte, and no version is that high.
pub(crate) const CLOSING: [u8; 5] = [0, 0, 0, 1, 0xff];
const PING: [u8; 5] = [0, 0, 0, 1, 0xfe];
const PONG: [u8; 5] = [0, 0, 0, 1, 0xfd];
const DUPLICATE: [u8; 5] = [0, 0, 0, 1, 0xfc];
const FINAL_DUPLICATE: [u8; 5] = [0, 0, 0, 1, 0xfb];

/// A [`MessageCodec`] that also reads and writes keep-alives. Its items are [`Frame`]s.
///
/// Messages have the same bytes, limits and errors with both codecs.
///
/// ```
/// use futures::{SinkExt, TryStreamExt};
/// use streamraft::codec::{Frame, FrameCodec, Hello};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let (here, there) = tokio::io::duplex(1024);
/// let (a, b) = (Hello::new("orders", 1), Hello::new("orders", 2));
/// let ((_, here), (_, there)) = tokio::try_join!(a.handshake(here), b.handshake(there))?;
/// let mut here = here.map_codec(FrameCodec::new);
/// let mut there = there.map_codec(FrameCodec::new);
///
/// here.send(Frame::KeepAlive).await?;
/// assert_eq!(there.try_next().await?, Some(Frame::KeepAlive));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct FrameCodec<M = Message> {
    messages: MessageCodec<M>,
    /// The options negotiated in the handshake of a mesh connection.
    #[cfg_attr(
        not(feature = "tcp"),
        expect(dead_code, reason = "only `Mesh` needs it")
    )]
    pub(crate) agreement: Agreement,
}

impl<M> FrameCodec<M> {
    /// Adds keep-alives to a codec, keeping its settings.
    #[must_use]
    pub fn new(messages: MessageCodec<M>) -> Self {
        Self::agreed(messages, Agreement::default())
    }

    pub(crate) fn agreed(messages: MessageCodec<M>, agreement: Agreement) -> Self {
        Self {
            messages,
            agreement,
        }
    }
}

impl<M: Wire> Encoder<Frame<M>> for FrameCodec<M> {
    type Error = CodecError;

    fn encode(&mut self, frame: Frame<M>, dst: &mut BytesMut) -> Result<(), CodecError> {
        match frame {
            Frame::Message(message) => return self.messages.encode(message, dst),
            Frame::KeepAlive => dst.extend_from_slice(&KEEP_ALIVE),
            Frame::Closing => dst.extend_from_slice(&CLOSING),
            Frame::Ping => dst.extend_from_slice(&PING),
            Frame::Pong => dst.extend_from_slice(&PONG),
            Frame::Duplicate { is_final: false } => dst.extend_from_slice(&DUPLICATE),
            Frame::Duplicate { is_final: true } => dst.extend_from_slice(&FINAL_DUPLICATE),
        }
        Ok(())
    }
}

impl<M: Wire> Decoder for FrameCodec<M> {
    type Item = Frame<M>;
    type Error = CodecError;

    fn decode(&mut self, src: &mut BytesMut) -> Result<Option<Frame<M>>, CodecError> {
        if src.starts_with(&KEEP_ALIVE) {
            src.advance(KEEP_ALIVE.len());
            return Ok(Some(Frame::KeepAlive));
        }
        let frame = match src.first_chunk() {
            Some(&CLOSING) => Frame::Closing,
            Some(&PING) => Frame::Ping,
            Some(&PONG) => Frame::Pong,
            Some(&DUPLICATE) => Frame::Duplicate { is_final: false },
            Some(&FINAL_DUPLICATE) => Frame::Duplicate { is_final: true },
            _ => return Ok(self.messages.decode(src)?.map(Frame::Message)),
        };
        src.advance(CLOSING.len());
        Ok(Some(frame))
    }

    fn decode_eof(&mut self, src: &mut BytesMut) -> Result<Option<Frame<M>>, CodecError> {
        frame::at_end(self.decode(src), src)
    }
}

#[cfg(test)]
mod tests {
    use bytes::BufMut;

    use super::*;
    use crate::{MembershipVersion, MessageKind};

    #[test]
    fn keep_alive_and_closing_frames_round_trip_among_messages() {
        let message = Message::<u64>::new(7, MembershipVersion::new(7, 1), MessageKind::TimeoutNow);
        let frames = [
            Frame::KeepAlive,
            Frame::Message(message.clone()),
            Frame::KeepAlive,
            Frame::KeepAlive,
            Frame::Message(message),
            Frame::Ping,
            Frame::Pong,
            Frame::Duplicate { is_final: false },
            Frame::Duplicate { is_final: true },
            Frame::Closing,
        ];
        let mut codec = FrameCodec::new(MessageCodec::new());
        let mut whole = BytesMut::new();
        for frame in frames.clone() {
            codec.encode(frame, &mut whole).unwrap();
        }
        let (mut buffer, mut read) = (BytesMut::new(), Vec::new());
        for byte in &whole {
            buffer.put_u8(*byte);
            read.extend(codec.decode(&mut buffer).unwrap());
        }
        assert_eq!(read, frames);
        assert_eq!(codec.decode_eof(&mut buffer).unwrap(), None);
    }

    #[test]
    fn an_incomplete_last_frame_is_reported_as_truncated() {
        for cut in [&[0][..], &[0, 0, 0], &[0, 0, 0, 9, 16]] {
            let mut codec = FrameCodec::<Message>::new(MessageCodec::new());
            let error = codec.decode_eof(&mut BytesMut::from(cut)).unwrap_err();
            assert!(matches!(error, CodecError::Truncated { have, .. } if have == cut.len()));
        }
    }
}
