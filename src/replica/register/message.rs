//! [`RegisterMessage`]: everything that passes between a register node and its transport.

use std::any::Any;

use crate::codec::{CodecError, Reader, Wire, Writer};
use crate::node::contract::NodeMessage;
use crate::register_election::{Kind, Message, ReplicaId};
use crate::types::message::{Contacts, Payload, Queueing};

/// An item that passes between a [`RegisterNode`](crate::RegisterNode) and its transport. It implements [`Wire`], so a
/// `Mesh` and the [codecs](crate::codec) can carry it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RegisterMessage {
    /// A message to or from another replica.
    Election(Message<ReplicaId>),
    /// Tells the node's own transport which peers to dial and which secrets to accept.
    ///
    /// The node addresses this item to its own id after every change. It never goes over the network and is never
    /// repeated. A failing sink may lose it, so read it from the node's stream with `inspect`.
    Contacts(Contacts<ReplicaId>),
    /// Tells the node that its transport has lost the connection to this peer.
    ///
    /// This item never goes over the network. It is only a hint, which speeds up failover if the leader ran on the same
    /// host.
    Disconnected,
}

impl Payload for RegisterMessage {
    type Key = Kind;

    /// A newer message replaces a queued one of the same kind.
    fn queueing(&self) -> Queueing<Kind> {
        match self {
            Self::Election(message) => message.queueing(),
            Self::Contacts(_) | Self::Disconnected => Queueing::Latest(Kind::Other),
        }
    }
}

impl NodeMessage for RegisterMessage {
    fn is_timeout_now(&self) -> bool {
        matches!(self, Self::Election(message) if message.is_timeout_now())
    }
}

impl Wire for RegisterMessage {
    const NAME: &'static str = Message::<ReplicaId>::NAME;

    fn encode(&self, to: &mut Writer<'_>) -> Result<(), CodecError> {
        match self {
            Self::Election(message) => message.encode(to),
            Self::Contacts(_) | Self::Disconnected => Err(CodecError::NotSendable {
                reason: "this item only passes between a node and its own transport",
            }),
        }
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, CodecError> {
        Message::decode(from).map(Self::Election)
    }

    fn disconnected(&self, exited: bool) -> Option<Self> {
        let proof = exited.then_some(Message::Ended);
        Some(proof.map_or(Self::Disconnected, Self::Election))
    }

    fn contacts<I: 'static>(&self) -> Option<&Contacts<I>> {
        match self {
            Self::Contacts(contacts) => (contacts as &dyn Any).downcast_ref(),
            Self::Election(_) | Self::Disconnected => None,
        }
    }

    fn expects_answer(&self) -> bool {
        matches!(self, Self::Election(message) if message.expects_answer())
    }

    fn cluster_id(&self) -> Option<u32> {
        match self {
            Self::Election(message) => message.cluster_id(),
            Self::Contacts(_) | Self::Disconnected => None,
        }
    }
}
