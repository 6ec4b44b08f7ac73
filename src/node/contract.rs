//! [`Node`]: the interface that all kinds of nodes share, so that one driver serves them all.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_sink::Sink;

use crate::runtime::flag::Flag;
use crate::types::error::Error;
use crate::types::id::Id;
use crate::types::message::{Inbound, Message, MessageKind, MsgRouter, Payload};

/// A node that [`Over`](crate::Over) or an [`Adapter`](crate::transport::Adapter) can connect to a transport: a
/// [`TinyRaft`](crate::TinyRaft), a [`Durable`](crate::store::Durable) node, a `RegisterNode`, `Groups`, a `Raft`, or a
/// custom wrapper around any of them.
///
/// A wrapper, for example one that counts, filters or injects faults, forwards every call to the inner node.
///
/// Neither driver inspects the recipient of a [`ToNode`](MsgRouter::ToNode), so a node can instruct its own transport
/// with a message addressed to itself. A transport that does not expect such a message drops it, because it has no such
/// peer.
pub trait Node:
    Sink<Inbound<<Self as Node>::Id, <Self as Node>::Message, <Self as Node>::Command>, Error = Error>
{
    /// The type of the nodes' ids.
    type Id: Id;
    /// The type of the messages between nodes. A wrapper uses the type of the node that it wraps.
    type Message: NodeMessage;
    /// The state that the node yields to its owner.
    type State: Clone + PartialEq;
    /// The commands that the owner can send.
    type Command;
    /// The error of the node's store. [`Infallible`](std::convert::Infallible) for a node without a store.
    type Failure;

    /// Polls for the node's next output. Returns `None` when the node has stopped.
    #[expect(
        clippy::type_complexity,
        reason = "the poll of a stream, written out because it is the contract"
    )]
    fn poll_output(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<MsgRouter<Self::Id, Self::Message, Self::State>, Self::Failure>>>;

    /// Returns the state that [`Over`](crate::Over) yields first, before any change, or `None` if the node has no
    /// single state, like `Groups`.
    fn state(&self) -> Option<&Self::State>;

    /// Returns how many pending messages a driver passes to the node for each output that it takes. Defaults to 1.
    fn inputs_per_output(&self) -> usize {
        1
    }

    /// Returns `true` once the node was asked to stop, even if its job is still draining. Defaults to `false`.
    #[doc(hidden)]
    fn is_stopping(&self) -> bool {
        false
    }

    /// Tells the node that it is not polled again, because its store has failed or hangs.
    #[doc(hidden)]
    fn on_store_failure(&self) {}

    /// Starts a graceful stop while input keeps arriving, unless the node is already stopping.
    ///
    /// A wrapper must forward this call. Closing the sink instead would make the log blame the stop on an ended input.
    fn begin_stop(self: Pin<&mut Self>, cx: &mut Context<'_>);

    /// Returns `true` if the node has logged this failure and keeps running, as a `Raft` does when its disk is full.
    ///
    /// A wrapper must forward this call, or the driver stops a node that could have recovered.
    fn is_recoverable(&self, failure: &Self::Failure) -> bool;
}

/// What an [`Adapter`](crate::transport::Adapter) mirrors: a [`Node`], or a [`StopOn`](crate::StopOn) around one.
///
/// A `StopOn` cannot be a `Node`, because the sink of a `Node` fails with [`Error`], and `try_join!` needs the store's error on both sides.
#[expect(clippy::allow_attributes, reason = "only some compilers warn")]
#[allow(unreachable_pub, reason = "a bound of `Adapter` must be `pub`")]
pub trait AsNode {
    type Id: Id;
    type Message: NodeMessage;
    type State;
    type Command;
    /// The error of the stream.
    type Failure;
    /// The error of the sink.
    type SinkError;

    /// See [`Node::inputs_per_output`].
    fn read_ahead(&self) -> usize;

    /// Raised when the node has failed, if its sink cannot report that.
    fn failure_flag(&self) -> Option<Arc<Flag>>;

    /// Raised when the owner has asked the node to stop.
    fn stop_flag(&self) -> Option<Arc<Flag>> {
        None
    }
}

impl<N: Node> AsNode for N {
    type Id = N::Id;
    type Message = N::Message;
    type State = N::State;
    type Command = N::Command;
    type Failure = N::Failure;
    type SinkError = Error;

    fn read_ahead(&self) -> usize {
        self.inputs_per_output()
    }

    fn failure_flag(&self) -> Option<Arc<Flag>> {
        None
    }
}

/// A message type in which [`Over`](crate::Over) can recognize a leadership handover.
#[expect(clippy::allow_attributes, reason = "only some compilers warn")]
#[allow(unreachable_pub, reason = "a bound of `Node` must be `pub`")]
pub trait NodeMessage: Payload {
    /// Returns `true` if this message hands leadership over.
    fn is_timeout_now(&self) -> bool;
}

impl<I> NodeMessage for Message<I> {
    fn is_timeout_now(&self) -> bool {
        matches!(self.kind, MessageKind::TimeoutNow)
    }
}
