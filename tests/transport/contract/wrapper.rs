//! A user's wrapper around any node.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures::{Sink, SinkExt};
use streamraft::{Error, Inbound, Node};

use super::kinds::{Id, Kind, Message, Output, State};

type Command<K> = <<K as Kind>::Node as Node>::Command;
type Failure<K> = <<K as Kind>::Node as Node>::Failure;
pub(super) type Input<K> = Inbound<Id<K>, Message<K>, Command<K>>;

/// Implements only the methods that `Node` requires.
pub(super) struct Wrapper<K: Kind> {
    pub(super) node: K::Node,
    pub(super) panics_on_close: bool,
}

impl<K: Kind> Node for Wrapper<K> {
    type Id = Id<K>;
    type Message = Message<K>;
    type State = State<K>;
    type Command = Command<K>;
    type Failure = Failure<K>;

    fn poll_output(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Output<K>>> {
        Pin::new(&mut self.node).poll_output(cx)
    }

    fn state(&self) -> Option<&State<K>> {
        self.node.state()
    }

    fn begin_stop(mut self: Pin<&mut Self>, cx: &mut Context<'_>) {
        Pin::new(&mut self.node).begin_stop(cx);
    }

    fn is_recoverable(&self, failure: &Failure<K>) -> bool {
        self.node.is_recoverable(failure)
    }
}

impl<K: Kind> Sink<Input<K>> for Wrapper<K> {
    type Error = Error;

    fn poll_ready(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.node.poll_ready_unpin(cx)
    }

    fn start_send(mut self: Pin<&mut Self>, input: Input<K>) -> Result<(), Error> {
        self.node.start_send_unpin(input)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.node.poll_flush_unpin(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        assert!(!self.panics_on_close, "a bug in the wrapper");
        self.node.poll_close_unpin(cx)
    }
}
