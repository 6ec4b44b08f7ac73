//! [`Node`]: the interface that all kinds of nodes share, so that one driver serves them all.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_sink::Sink;

use crate::error::Error;
use crate::id::Id;
use crate::message::{Inbound, Message, MessageKind, MsgRouter, Payload};

/// A node that [`Over`](crate::Over) and an [`Adapter`](crate::transport::Adapter) can connect to a transport:
/// a [`TinyRaft`](crate::TinyRaft), a [`Durable`](crate::store::Durable) node, a `RegisterNode`, `Groups`, a
/// `Raft`, or a wrapper of your own around any of them.
///
/// A wrapper (one that counts, filters or injects faults) forwards every call to the node that it wraps.
///
/// Neither driver looks at the receiver of a [`ToNode`](MsgRouter::ToNode). So a node can instruct its own transport with a message
/// that is addressed to the node itself. A transport that does not expect such a message drops it, because it has no such peer.
pub trait Node:
    Sink<Inbound<<Self as Node>::Id, <Self as Node>::Message, <Self as Node>::Command>, Error = Error>
{
    /// The type of the nodes' ids.
    type Id: Id;
    /// The type of the messages between nodes. A wrapper uses the type of the node that it wraps.
    type Message: NodeMessage;
    /// The state that the node shows to its owner.
    type State: Clone + PartialEq;
    /// The commands of the owner.
    type Command;
    /// The error of the node's store. [`Infallible`](std::convert::Infallible) for a node without a store.
    type Failure;

    /// The node's next output. `None` is the last item.
    #[expect(
        clippy::type_complexity,
        reason = "the poll of a stream, written out because it is the contract"
    )]
    fn poll_output(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<MsgRouter<Self::Id, Self::Message, Self::State>, Self::Failure>>>;

    /// The state that [`Over`](crate::Over) shows first, before anything has changed. `None` if the node has no single state, like `Groups`.
    fn state(&self) -> Option<&Self::State>;

    /// How many waiting messages a driver hands to the node for each output that it takes. Default 1.
    fn inputs_per_output(&self) -> usize {
        1
    }
}

/// Messages among which [`Over`](crate::Over) can recognize a handover of leadership.
pub trait NodeMessage: Payload {
    /// Whether this message hands leadership over.
    fn is_timeout_now(&self) -> bool;
}

impl<I> NodeMessage for Message<I> {
    fn is_timeout_now(&self) -> bool {
        matches!(self.kind, MessageKind::TimeoutNow)
    }
}
