//! The first frame of a connection: who speaks, and for which cluster.

use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use futures_core::Stream;
use futures_sink::Sink;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::codec::{Decoder, Encoder, Framed};

use super::error::CodecError;
use super::frame::{self, LEN_BYTES, RawFrame, Reader};
use super::wire::Wire;
use super::{MessageCodec, WIRE_VERSION};
use crate::types::id::{Id, NodeId};
use crate::types::id_check::check_id;
use crate::types::message::Message;

/// The first bytes of a hello. A message begins with its version instead, which is never `f5`: no major version will be 15. Text
/// never contains this byte, because it is not valid UTF-8.
const MAGIC: [u8; 4] = *b"\xf5srh";

/// The first bytes of a hello that names the type of the messages, because they are not plain [`Message`]s.
const NAMED_MAGIC: [u8; 4] = *b"\xf5srn";

/// Comes after the fixed fields of a hello if the node announces each connection that it closes.
const ANNOUNCES_CLOSING: u8 = 1;

/// Comes before the address of the node's service.
const SERVICE: u8 = 2;

/// Comes before the greatest length of a frame that the node accepts.
const MAX_FRAME_LEN: u8 = 3;

/// Comes before the proofs that a replica has read the register.
const PASSES: u8 = 4;

/// Comes before the id of the sender's process.
const PROCESS: u8 = 5;

/// The version that has added [`PROCESS`], and the frames with which meshes shut out a duplicate. Its messages are those of 1.0.
#[cfg(feature = "tcp")]
const VERSION_WITH_PROCESS: u8 = 0x11;

/// The greatest length of a hello's body in bytes. Small, because a node reads it before it knows anything about the
/// peer.
const MAX_HELLO_LEN: usize = 1024;

/// How many bytes [`CodecError::NotHello`] shows.
const SHOWN: usize = 8;

/// The first frame that a node sends on a connection, which states its id and its cluster.
///
/// [`handshake`](Self::handshake) exchanges and validates hellos over any socket. A `Mesh` does that automatically.
///
/// ```
/// use std::time::Duration;
/// use streamraft::NodeId;
/// use streamraft::codec::Hello;
/// use tokio::time::timeout;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let (socket_of_a, socket_of_b) = tokio::io::duplex(1024);
/// let a = Hello::new("orders", NodeId::new("a")?);
/// let b = Hello::new("orders", NodeId::new("b")?);
/// let limit = Duration::from_secs(1); // for a peer that stays silent
/// let (at_a, at_b) = tokio::join!(
///     timeout(limit, a.handshake(socket_of_a)),
///     timeout(limit, b.handshake(socket_of_b)),
/// );
/// let (peer_of_a, connection) = at_a??; // a stream and a sink of messages
/// let (peer_of_b, _) = at_b??;
/// assert_eq!((peer_of_a, peer_of_b), (b.node_id, a.node_id));
/// # drop(connection);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Hello<I = NodeId> {
    /// The name of the cluster, or `""` if it has none.
    pub cluster: String,
    /// The id of the sender.
    pub node_id: I,
    /// The highest wire version that the node supports, in the format of [`WIRE_VERSION`].
    pub version: u8,
    /// The [name](Wire::NAME) of the messages that the node sends on this connection. `""` stands for [`Message`].
    pub payload: String,
    /// Whether the node announces each connection that it closes, so that an end without announcement is the end of its process.
    /// Only a `Mesh` sets it.
    pub(crate) announces_closing: bool,
    /// Where clients reach the service that the node belongs to. Empty if the node does not say.
    pub(crate) service: String,
    /// The greatest length of a frame that the node accepts. 0 if the node does not say.
    pub(crate) max_frame_len: u32,
    /// The proofs that a replica has read the register. Sent only to a replica whose id shows that it knows this field.
    pub(crate) passes: Vec<u64>,
    /// A random number that tells this mesh from others with the same node id.
    pub(crate) process: Option<[u8; 8]>,
}

/// The properties of a connection that both of its sides have announced.
#[cfg_attr(
    not(all(feature = "tcp", feature = "file", feature = "register-election")),
    expect(dead_code, reason = "only `Mesh` needs it")
)]
#[derive(Clone, Debug, Default)]
pub(crate) struct Agreement {
    /// Whether both nodes announce that they close the connection.
    pub(crate) announces_closing: bool,
    /// The peer's [`Hello::service`].
    pub(crate) service: String,
    /// The peer's [`Hello::max_frame_len`].
    pub(crate) max_frame_len: u32,
    /// The peer's [`Hello::passes`].
    pub(crate) passes: Vec<u64>,
    /// The peer's [`Hello::process`].
    pub(crate) process: Option<[u8; 8]>,
}

impl<I> Hello<I> {
    /// Adds the id of this process, which older nodes skip because of the newer version.
    #[cfg(feature = "tcp")]
    pub(crate) fn set_process(&mut self, id: u64) {
        self.process = Some(id.to_le_bytes());
        self.version = self.version.max(VERSION_WITH_PROCESS);
    }

    /// Creates a hello for a connection that carries [`Message`]s.
    #[must_use]
    pub fn new(cluster: impl Into<String>, node_id: I) -> Self {
        Self {
            cluster: cluster.into(),
            node_id,
            version: WIRE_VERSION,
            payload: String::new(),
            announces_closing: false,
            service: String::new(),
            max_frame_len: 0,
            passes: Vec::new(),
            process: None,
        }
    }

    /// Sets [`payload`](Self::payload) for a connection that carries messages of type `M`.
    #[must_use]
    pub fn carrying<M: Wire>(mut self) -> Self {
        M::NAME.clone_into(&mut self.payload);
        self
    }
}

impl<I: Id> Hello<I> {
    /// Validates a peer's hello against this one, and returns the peer's id. Needed only for connections that do not
    /// use [`handshake`](Self::handshake), such as a `WebSocket`.
    ///
    /// # Errors
    /// [`CodecError::ForeignCluster`], [`CodecError::ForeignPayload`] or [`CodecError::OwnId`].
    pub fn check(&self, peer: Self) -> Result<I, CodecError> {
        if peer.cluster != self.cluster {
            return Err(CodecError::ForeignCluster {
                found: peer.cluster,
                expected: self.cluster.clone(),
            });
        }
        if peer.payload != self.payload {
            return Err(CodecError::ForeignPayload {
                found: peer.payload,
                expected: self.payload.clone(),
            });
        }
        if peer.node_id == self.node_id {
            return Err(CodecError::OwnId);
        }
        Ok(peer.node_id)
    }
}

impl<I: Id + Serialize + DeserializeOwned> Hello<I> {
    /// Opens a connection: sends this hello and reads the peer's. Returns the peer's id, and a stream and sink of
    /// [`Message`]s.
    ///
    /// - **The id is not authenticated.** Check that it is an id that you know. If there are two connections to one
    ///   peer, close one of them.
    /// - **An unresponsive peer** can block the handshake forever, so wrap the call in a timeout.
    /// - **The frame limit** is [`DEFAULT_MAX_FRAME_LEN`](super::DEFAULT_MAX_FRAME_LEN). Change it with
    ///   `connection.map_codec(|codec| codec.max_frame_len(..))`.
    ///
    /// # Errors
    /// Every error closes the connection.
    /// - The peer does not match: [`CodecError::ForeignCluster`], [`CodecError::ForeignPayload`] and
    ///   [`CodecError::OwnId`]. Both sides get this error, because both hellos are sent first.
    /// - The peer is not a node of this major version: [`CodecError::NotHello`], [`CodecError::Malformed`],
    ///   [`CodecError::Version`].
    /// - The connection breaks or ends: [`CodecError::Io`], [`CodecError::Truncated`].
    /// - This hello itself cannot be sent: [`CodecError::FrameTooLong`], [`CodecError::UnusableId`].
    ///
    /// # Cancel safety
    /// This method is not cancel safe. Dropping the future closes the connection, possibly after part of the hello was
    /// sent.
    pub async fn handshake<T>(
        &self,
        socket: T,
    ) -> Result<(I, Framed<T, MessageCodec<Message<I>>>), CodecError>
    where
        T: AsyncRead + AsyncWrite + Unpin,
    {
        self.handshake_carrying(socket).await
    }

    /// Opens a connection for messages of type `M`: sends this hello and reads the peer's. Returns the peer's id, and a
    /// stream and sink of messages. The peer must use the same type, by its [name](Wire::NAME).
    /// [`handshake`](Self::handshake) describes the limits and the timeout.
    ///
    /// ```
    /// use streamraft::codec::{CodecError, Hello};
    /// use streamraft::{Message, NodeId};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// type OfManyGroups = (u64, Message);
    ///
    /// let (socket_of_a, socket_of_b) = tokio::io::duplex(1024);
    /// let a = Hello::new("orders", NodeId::new("a")?);
    /// let b = Hello::new("orders", NodeId::new("b")?);
    /// let (at_a, at_b) = tokio::join!(
    ///     a.handshake_carrying::<OfManyGroups, _>(socket_of_a),
    ///     b.handshake(socket_of_b),
    /// );
    /// let error = at_b.unwrap_err();
    /// assert!(matches!(&error, CodecError::ForeignPayload { found, .. } if found == "groups"), "{error}");
    /// # assert!(at_a.is_err());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns the same errors as [`handshake`](Self::handshake).
    ///
    /// # Cancel safety
    /// This method is not cancel safe. Dropping the future closes the connection.
    pub async fn handshake_carrying<M, T>(
        &self,
        socket: T,
    ) -> Result<(I, Framed<T, MessageCodec<M>>), CodecError>
    where
        M: Wire,
        T: AsyncRead + AsyncWrite + Unpin,
    {
        let (peer, _, connection) = self.exchange(socket).await?;
        Ok((peer, connection))
    }

    /// Sends this hello and reads the peer's.
    pub(crate) async fn exchange<M, T>(&self, socket: T) -> Result<Greeted<I, T, M>, CodecError>
    where
        M: Wire,
        T: AsyncRead + AsyncWrite + Unpin,
    {
        check_id(&self.node_id).map_err(CodecError::unusable_id)?;
        let hello = self.clone().carrying::<M>();
        let mut framed = Framed::new(socket, HelloCodec::new());
        poll_fn(|cx| Pin::new(&mut framed).poll_ready(cx)).await?;
        Pin::new(&mut framed).start_send(hello.clone())?;

        let mut received = None;
        // Sends and reads at the same time. Over a small pipe, two nodes that first send and then read would wait for
        // each other.
        let peer = poll_fn(|cx| {
            let sent = Pin::new(&mut framed).poll_flush(cx)?;
            let peer = match received.take() {
                Some(peer) => peer,
                None => ready!(poll_hello(&mut framed, cx))?,
            };
            if sent.is_pending() {
                received = Some(peer);
                return Poll::Pending;
            }
            Poll::Ready(Ok::<_, CodecError>(peer))
        })
        .await?;
        hello.agree(peer, framed)
    }

    /// Reads the peer's hello, and sends this one only if the peer is admitted. `admit` gets the peer's id and passes, and returns the
    /// passes to send.
    #[cfg(all(feature = "tcp", feature = "file", feature = "register-election"))]
    pub(crate) async fn answer<M, T, E>(
        &self,
        socket: T,
        admit: impl FnOnce(&I, &[u64]) -> Result<Vec<u64>, E>,
    ) -> Result<Greeted<I, T, M>, E>
    where
        M: Wire,
        T: AsyncRead + AsyncWrite + Unpin,
        E: From<CodecError>,
    {
        let mut framed = Framed::new(socket, HelloCodec::new());
        let peer = poll_fn(|cx| poll_hello(&mut framed, cx)).await?;
        let mut hello = self.clone().carrying::<M>();
        hello.passes = admit(&hello.check(peer.clone())?, &peer.passes)?;
        poll_fn(|cx| Pin::new(&mut framed).poll_ready(cx)).await?;
        Pin::new(&mut framed).start_send(hello.clone())?;
        poll_fn(|cx| Pin::new(&mut framed).poll_flush(cx)).await?;
        Ok(hello.agree(peer, framed)?)
    }

    fn agree<M: Wire, T>(
        &self,
        peer: Self,
        framed: Framed<T, HelloCodec<I>>,
    ) -> Result<Greeted<I, T, M>, CodecError> {
        let agreement = Agreement {
            announces_closing: self.announces_closing && peer.announces_closing,
            service: peer.service.clone(),
            max_frame_len: peer.max_frame_len,
            passes: peer.passes.clone(),
            process: peer.process,
        };
        let version = peer.version;
        let peer = self.check(peer)?;
        let connection = framed.map_codec(|_| MessageCodec::new().peer_version(version));
        Ok((peer, agreement, connection))
    }
}

/// The peer's id and the connection, after the hellos.
pub(crate) type Greeted<I, T, M> = (I, Agreement, Framed<T, MessageCodec<M>>);

fn poll_hello<I: Id + DeserializeOwned, T: AsyncRead + Unpin>(
    framed: &mut Framed<T, HelloCodec<I>>,
    cx: &mut Context<'_>,
) -> Poll<Result<Hello<I>, CodecError>> {
    let (have, need) = (0, LEN_BYTES);
    let hello = ready!(Pin::new(framed).poll_next(cx));
    Poll::Ready(hello.unwrap_or(Err(CodecError::Truncated { have, need })))
}

/// Reads and writes [`Hello`]s as frames of at most 1 KiB. Needed only for connections that do not use
/// [`Hello::handshake`], such as a `WebSocket`.
///
/// The body of the frame has these fields, in postcard's format:
/// 1. the bytes `f5 73 72 68`, or `f5 73 72 6e` if the connection carries other messages than [`Message`]s;
/// 2. the wire version, the cluster's name, and the id;
/// 3. only after `f5 73 72 6e`: the [name](Wire::NAME) of the messages;
/// 4. the byte `01`, if the node announces each connection that it closes;
/// 5. the byte `02` and the address of the node's service, if it has one;
/// 6. the byte `03` and the length of the longest frame that the node accepts, if it is known;
/// 7. only between replicas with a register: the byte `04` and the proofs that the sender has read it;
/// 8. only from a `Mesh`, whose hello has version 1.1: the byte `05` and eight random bytes that identify its process.
///
/// A newer minor version may append fields.
///
/// # Errors
/// Encoding leaves the buffer unchanged if it returns one of these errors:
/// - [`CodecError::FrameTooLong`]: the hello takes more than 1 KiB.
/// - [`CodecError::NotSendable`]: the id does not serialize.
///
/// Decoding returns [`CodecError::NotHello`] as soon as the first bytes are not those of a hello. Its other errors are
/// [`CodecError::Version`], [`CodecError::Malformed`] and, if the stream ends inside the hello,
/// [`CodecError::Truncated`].
#[derive(Clone, Debug)]
pub struct HelloCodec<I = NodeId> {
    id: PhantomData<fn() -> I>,
}

impl<I> HelloCodec<I> {
    /// Creates a codec for hellos.
    #[must_use]
    pub const fn new() -> Self {
        Self { id: PhantomData }
    }
}

impl<I> Default for HelloCodec<I> {
    fn default() -> Self {
        Self::new()
    }
}

impl<I: Id + Serialize> Encoder<Hello<I>> for HelloCodec<I> {
    type Error = CodecError;

    fn encode(&mut self, hello: Hello<I>, dst: &mut BytesMut) -> Result<(), CodecError> {
        let is_named = !hello.payload.is_empty();
        let magic = if is_named { NAMED_MAGIC } else { MAGIC };
        frame::write(dst, MAX_HELLO_LEN, hello.version, magic, |to| {
            to.value(&(hello.version, hello.cluster, hello.node_id))?;
            if is_named {
                to.value(&hello.payload)?;
            }
            if hello.announces_closing {
                to.bytes(&[ANNOUNCES_CLOSING]);
            }
            if !hello.service.is_empty() {
                to.bytes(&[SERVICE]);
                to.value(&hello.service)?;
            }
            if hello.max_frame_len > 0 {
                to.bytes(&[MAX_FRAME_LEN]);
                to.value(&hello.max_frame_len)?;
            }
            if !hello.passes.is_empty() {
                to.bytes(&[PASSES]);
                to.value(&hello.passes)?;
            }
            if let Some(process) = hello.process {
                to.bytes(&[PROCESS]);
                to.bytes(&process);
            }
            Ok(())
        })
    }
}

impl<I: Id + DeserializeOwned> Decoder for HelloCodec<I> {
    type Item = Hello<I>;
    type Error = CodecError;

    fn decode(&mut self, src: &mut BytesMut) -> Result<Option<Hello<I>>, CodecError> {
        let is_len = |len| (MAGIC.len()..=MAX_HELLO_LEN).contains(&len);
        let wrong_len = frame::announced(src).is_some_and(|len| !is_len(len));
        let start = src.get(LEN_BYTES..).unwrap_or_default();
        let begins = |magic: [u8; 4]| start.iter().zip(&magic).all(|(found, byte)| found == byte);
        if wrong_len || !(begins(MAGIC) || begins(NAMED_MAGIC)) {
            return Err(CodecError::NotHello {
                start: src.iter().copied().take(SHOWN).collect(),
            });
        }
        let frame = RawFrame::first(src, MAX_HELLO_LEN)?;
        frame.map(|frame| read_hello(frame.body())).transpose()
    }

    fn decode_eof(&mut self, src: &mut BytesMut) -> Result<Option<Hello<I>>, CodecError> {
        frame::at_end(self.decode(src), src)
    }
}

fn read_hello<I: Id + DeserializeOwned>(body: &[u8]) -> Result<Hello<I>, CodecError> {
    let mut reader = Reader::new(body);
    let magic: [u8; MAGIC.len()] = reader.value()?;
    reader.take_version()?;
    let (cluster, node_id) = reader.value()?;
    let payload = if magic == NAMED_MAGIC {
        reader.value()?
    } else {
        String::new()
    };
    let announces_closing = read_optional::<()>(&mut reader, ANNOUNCES_CLOSING)?.is_some();
    let service = read_optional(&mut reader, SERVICE)?.unwrap_or_default();
    let max_frame_len = read_optional(&mut reader, MAX_FRAME_LEN)?.unwrap_or_default();
    let passes = read_optional(&mut reader, PASSES)?.unwrap_or_default();
    let process = read_optional(&mut reader, PROCESS)?;
    reader.end()?;
    Ok(Hello {
        cluster,
        node_id,
        version: reader.version(),
        payload,
        announces_closing,
        service,
        max_frame_len,
        passes,
        process,
    })
}

/// Reads the field that begins with `mark`, if it comes next.
fn read_optional<T: DeserializeOwned>(
    from: &mut Reader<'_>,
    mark: u8,
) -> Result<Option<T>, CodecError> {
    if !from.peek().is_ok_and(|next| next == u32::from(mark)) {
        return Ok(None);
    }
    let _: u8 = from.value()?;
    from.value().map(Some)
}

#[cfg(test)]
mod tests;
