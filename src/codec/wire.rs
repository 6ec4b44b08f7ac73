//! [`Wire`], for messages that can travel in a frame, and the form of a node's own messages.
//!
//! Absent here: frames themselves.

use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::CodecError;
use super::frame::{Reader, Writer};
use crate::types::id::Id;
use crate::types::id_check::{check_id, check_membership};
use crate::types::membership::{Membership, MembershipVersion, SharedMembership};
use crate::types::message::{ClusterTag, Contacts, Message, MessageKind, Payload, Profile};

/// A message that can be encoded as bytes. A `Mesh` and a [`MessageCodec`](super::MessageCodec) can carry any type that
/// implements this trait.
///
/// It is implemented by a node's [`Message`], by multi-group messages, `(K, Message<I>)`, and by a log's `RaftMessage`.
/// Implement it to send custom messages. If the type implements serde's traits, each method is one line:
///
/// ```
/// use serde::{Deserialize, Serialize};
/// use streamraft::codec::{CodecError, Reader, Wire, Writer};
/// use streamraft::transport::{Payload, Queueing};
///
/// #[derive(Serialize, Deserialize)]
/// struct Load(u32);
///
/// impl Payload for Load {
///     type Key = ();
///
///     fn queueing(&self) -> Queueing<()> {
///         Queueing::Latest(()) // a slow peer gets only the newest
///     }
/// }
///
/// impl Wire for Load {
///     const NAME: &'static str = "load";
///
///     fn encode(&self, to: &mut Writer<'_>) -> Result<(), CodecError> {
///         to.value(self)
///     }
///
///     fn decode(from: &mut Reader<'_>) -> Result<Self, CodecError> {
///         from.value()
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be encoded, because it does not implement `Wire`",
    note = "a node yields `MsgRouter`s, which a socket cannot send: forward the node into a `transport::Router` that holds one socket \
            per peer, or into `transport::Lossy::new(socket)` if it has a single peer",
    note = "see \"Plain framed sockets\" in `streamraft::guide::compose`",
    note = "to send a message type of your own, implement `Payload` and `Wire` for it"
)]
pub trait Wire: Payload + 'static {
    /// The name of this type in the [`Hello`](super::Hello) of a connection. Nodes reject a peer that announces a
    /// different type, so choose a new name whenever old programs cannot read a new format. Only [`Message`] has the
    /// empty name.
    const NAME: &'static str;

    /// Writes the message into a frame.
    ///
    /// # Errors
    /// Returns [`CodecError::NotSendable`] if the value cannot be encoded, in which case nothing is sent.
    fn encode(&self, to: &mut Writer<'_>) -> Result<(), CodecError>;

    /// Returns a message that reports that the connection to this message's sender has closed; see
    /// [`Message::disconnected`]. If `exited` is `true`, the sender's process has also certainly exited. The default
    /// returns `None`, so the node is not notified.
    fn disconnected(&self, exited: bool) -> Option<Self> {
        let _ = exited;
        None
    }

    /// Returns the contacts in a message that a node has addressed to itself, for a transport with ids of type `I`. A
    /// `Mesh` replaces its peers with them. The default returns `None`.
    fn contacts<I: 'static>(&self) -> Option<&Contacts<I>> {
        None
    }

    /// Returns `true` if every recipient answers this message immediately. If the answer is late, a `Mesh` tries a new
    /// connection. The default returns `false`.
    fn expects_answer(&self) -> bool {
        false
    }

    /// Returns the id of the sender's cluster. If two nodes claim the same id at the same time, a `Mesh` keeps the one
    /// that belongs to its own cluster. The default returns `None`, in which case the node that connected first is kept
    /// for as long as it keeps sending.
    fn cluster_id(&self) -> Option<u32> {
        None
    }

    /// Reads a message from a frame.
    ///
    /// The codec then checks that the frame has no trailing bytes, which only a newer minor version may append. The
    /// bytes are untrusted, so an implementation must not panic or allocate more than a small multiple of the frame's
    /// length.
    ///
    /// # Errors
    /// Returns [`CodecError::Malformed`] if the bytes are not a valid message.
    fn decode(from: &mut Reader<'_>) -> Result<Self, CodecError>;
}

/// How many kinds of [`MessageKind`] have a form on the wire: all but the last two. The same with all features, because nodes with
/// different features must understand each other.
const KNOWN_KINDS: u32 = 10;

/// The number of [`MessageKind::Heartbeat`].
const HEARTBEAT: u8 = 4;

/// Writes all fields. One that a later version adds comes last, and only if [`Writer::version`] knows it.
///
/// Nodes of an older version pass on a membership without the new field. So the field must keep its default value until all
/// members know it, or two memberships with the same version would differ.
fn write_membership<I: Id + Serialize + DeserializeOwned>(
    membership: &Membership<I>,
    to: &mut Writer<'_>,
) -> Result<(), CodecError> {
    check_membership(membership).map_err(CodecError::unusable_id)?;
    let Membership {
        version,
        voters,
        learners,
        target,
        cluster_id,
        disks,
        edition,
    } = membership;
    to.value(&(
        version, voters, learners, target, cluster_id, disks, edition,
    ))
}

fn read_membership<I: DeserializeOwned>(
    from: &mut Reader<'_>,
) -> Result<SharedMembership<I>, CodecError> {
    let (version, voters, learners, target, cluster_id, disks, edition) = from.value()?;
    Ok(Arc::new(Membership {
        version,
        voters,
        learners,
        target,
        cluster_id,
        disks,
        edition,
    }))
}

impl<I: Id + Serialize + DeserializeOwned> Wire for Message<I> {
    const NAME: &'static str = "";

    fn disconnected(&self, exited: bool) -> Option<Self> {
        Some(Self::disconnected(exited))
    }

    fn expects_answer(&self) -> bool {
        self.kind.expects_answer()
    }

    /// `None` for a node without a store, and until its cluster is founded: a node may still leave such a cluster for another one.
    fn cluster_id(&self) -> Option<u32> {
        let is_founded = self.cluster_id != 0 && self.membership_version.number > 1;
        is_founded.then_some(self.cluster_id)
    }

    #[inline(always)]
    fn encode(&self, to: &mut Writer<'_>) -> Result<(), CodecError> {
        let reason = match self.kind {
            MessageKind::Unknown => {
                Some("MessageKind::Unknown stands for a kind that only a newer peer knows")
            }
            MessageKind::Disconnected { .. } => {
                Some("MessageKind::Disconnected is a report of the receiver's own transport")
            }
            _ => None,
        };
        if let Some(reason) = reason {
            return Err(CodecError::NotSendable { reason });
        }
        to.short(|to| {
            // Four fixed bytes each: as varints, most of these numbers would take five.
            to.bytes(self.cluster.to_be_bytes());
            to.bytes(self.cluster_id.to_be_bytes());
            to.bytes(self.disk.to_be_bytes());
            to.varint(self.term);
            // A leader's membership usually has the leader's own term. The difference is then 0, which is one byte.
            to.varint(self.term.wrapping_sub(self.membership_version.term));
            to.varint(self.membership_version.number);
            to.bytes([u8::from(self.membership.is_some())]);
        });
        if let Some(membership) = &self.membership {
            write_membership(membership, to)?;
        }
        match self.kind {
            MessageKind::Heartbeat {
                round,
                succession,
                lease_ms,
            } => {
                write_heartbeat(Profile::pack(self.profile, round), succession, lease_ms, to);
                Ok(())
            }
            MessageKind::PreVoteResponse {
                leader: Some(ref leader),
                ..
            }
            | MessageKind::VoteResponse {
                leader: Some(ref leader),
                ..
            } => {
                check_id(leader).map_err(CodecError::unusable_id)?;
                to.value(&self.kind)
            }
            _ => to.value(self.packed_kind().as_ref().unwrap_or(&self.kind)),
        }
    }

    #[inline(always)]
    fn decode(from: &mut Reader<'_>) -> Result<Self, CodecError> {
        let cluster = ClusterTag::from_be_bytes(from.array()?);
        let cluster_id = u32::from_be_bytes(from.array()?);
        let disk = u32::from_be_bytes(from.array()?);
        let term: u64 = from.varint()?;
        let version_age = from.varint()?;
        let membership_version =
            MembershipVersion::new(term.wrapping_sub(version_age), from.varint()?);
        let has_membership: bool = from.value()?;
        let membership = has_membership.then(|| read_membership(from)).transpose()?;
        let message = |membership, mut kind: MessageKind<I>| Self {
            cluster,
            cluster_id,
            disk,
            term,
            membership_version,
            membership,
            profile: kind.unpack(),
            kind,
        };
        if from.take(HEARTBEAT) {
            return Ok(message(membership, read_heartbeat(from)?));
        }
        // serde's error for an unknown kind is the same as for a damaged one, so the kind is checked before it is read.
        let kind = if from.peek()? < KNOWN_KINDS {
            from.value()?
        } else {
            from.rest();
            MessageKind::Unknown
        };
        Ok(message(membership, kind))
    }
}

/// Writes a [`MessageKind::Heartbeat`] as serde does. That takes a third of the time, and most messages are heartbeats.
#[inline(always)]
fn write_heartbeat(round: u64, succession: Option<u32>, lease_ms: u32, to: &mut Writer<'_>) {
    to.short(|to| {
        to.bytes([HEARTBEAT]);
        to.varint(round);
        to.optional_varint(succession);
        to.varint(lease_ms);
    });
}

/// Reads what [`write_heartbeat`] has written after the number of the kind.
#[inline(always)]
fn read_heartbeat<I>(from: &mut Reader<'_>) -> Result<MessageKind<I>, CodecError> {
    Ok(MessageKind::Heartbeat {
        round: from.varint()?,
        succession: from.optional_varint()?,
        lease_ms: from.varint()?,
    })
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use tokio_util::codec::{Decoder, Encoder};

    use super::*;
    use crate::codec::{MessageCodec, WIRE_VERSION};
    use crate::types::message::Queueing;

    /// A message that has got its second field in the next version.
    #[derive(Debug, PartialEq)]
    struct Grown(u32, Option<u32>);

    impl Payload for Grown {
        type Key = ();

        fn queueing(&self) -> Queueing<()> {
            Queueing::Latest(())
        }
    }

    impl Wire for Grown {
        const NAME: &'static str = "grown";

        fn encode(&self, to: &mut Writer<'_>) -> Result<(), CodecError> {
            to.value(&self.0)?;
            if to.version() > WIRE_VERSION {
                to.value(&self.1)?;
            }
            // Something comes after it, as the kind of a message comes after its membership.
            to.value(&7_u8)
        }

        fn decode(from: &mut Reader<'_>) -> Result<Self, CodecError> {
            let first = from.value()?;
            let second = match from.version() {
                ..=WIRE_VERSION => None,
                _ => from.value()?,
            };
            assert_eq!(from.value::<u8>()?, 7);
            Ok(Self(first, second))
        }
    }

    #[test]
    fn a_newer_version_adds_a_field_anywhere_and_leaves_it_out_for_an_older_peer() {
        for (version, second) in [(WIRE_VERSION, None), (WIRE_VERSION + 1, Some(2))] {
            let mut codec = MessageCodec::new();
            codec.version = version;
            let mut bytes = BytesMut::new();
            codec.encode(Grown(1, Some(2)), &mut bytes).unwrap();
            assert_eq!(bytes.get(4), Some(&version));
            assert_eq!(codec.decode(&mut bytes).unwrap(), Some(Grown(1, second)));
        }
    }

    #[test]
    fn known_kinds_matches_the_number_of_message_kinds() {
        for kind in 0..0x80_u8 {
            let mut payload = [0; 32];
            payload[0] = kind;
            let read = postcard::take_from_bytes::<MessageKind<u64>>(&payload);
            assert_eq!(read.is_ok(), u32::from(kind) < KNOWN_KINDS, "kind {kind}");
        }
    }

    /// Returns the value or the text of the error, and the bytes that are left.
    fn read<'a, T>(
        bytes: &'a [u8],
        read: impl FnOnce(&mut Reader<'a>) -> Result<T, CodecError>,
    ) -> (Result<T, String>, &'a [u8]) {
        let mut from = Reader::new(bytes);
        let read = read(&mut from).map_err(|error| error.to_string());
        (read, from.rest())
    }

    #[test]
    fn heartbeats_are_written_and_read_as_by_serde() {
        let numbers = (0..64).flat_map(|bits| [(1 << bits) - 1, 1 << bits]);
        for round in numbers
            .filter(|it| !(1 << 53..1 << 56).contains(it))
            .chain([u64::MAX])
        {
            let lease_ms = u32::try_from(round).unwrap_or(u32::MAX);
            for succession in [None, Some(0), Some(lease_ms)] {
                let kind = MessageKind::<u64>::Heartbeat {
                    round,
                    succession,
                    lease_ms,
                };
                let version = MembershipVersion::new(round, u64::MAX);
                let message = Message::new(0, version, kind.clone());
                let (mut codec, mut frame) = (MessageCodec::new(), BytesMut::new());
                codec.encode(message.clone(), &mut frame).unwrap();
                let mut room = [0; 32];
                let bytes = postcard::to_slice(&kind, &mut room).unwrap();
                assert!(frame.ends_with(bytes), "{kind:?}");
                assert_eq!(codec.decode(&mut frame).unwrap(), Some(message));
                for at in 1..bytes.len() {
                    let start = &bytes[..at];
                    // Cut off, with a wrong byte, and with an integer of too many bytes.
                    let mut damaged = vec![start.to_vec()];
                    for wrong in [0, 1, 2, 0x0f, 0x10, 0x7f, 0x80, 0xff] {
                        damaged.push([start, &[wrong], &bytes[at + 1..]].concat());
                    }
                    for more in 1..=10 {
                        damaged.push([start, &vec![0x80; more], &[0; 3]].concat());
                    }
                    for bytes in damaged {
                        let by_serde = read(&bytes, Reader::value::<MessageKind<u64>>);
                        let found = read(&bytes, |from| {
                            assert!(from.take(HEARTBEAT));
                            read_heartbeat(from)
                        });
                        assert_eq!(found, by_serde, "{bytes:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn a_cluster_tag_round_trips_through_its_bytes() {
        let tag = ClusterTag::new("orders");
        assert_eq!(ClusterTag::from_be_bytes(tag.to_be_bytes()), tag);
        assert_eq!(ClusterTag::default().to_be_bytes(), [0; 4]);
        assert_ne!(tag, ClusterTag::default());
    }
}
