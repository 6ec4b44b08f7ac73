//! [`NodeHandle`]: sends commands to a node that a `forward` owns.

use std::fmt;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Poll, ready};

use tokio::sync::{mpsc, oneshot};

use crate::error::Error;
use crate::message::Command;

/// How many commands can wait for the node. Further callers wait for their turn.
const CAPACITY: usize = 16;

/// A command, and where its answer goes.
pub(super) type Request<C> = (C, oneshot::Sender<Result<(), Error>>);

/// Sends commands to a node from any task or thread, and returns the node's answers.
///
/// Created by [`StopOn::handle`](crate::StopOn::handle), and cheap to clone. A handle does not keep the node running, and
/// dropping it does not stop the node.
pub struct NodeHandle<C = Command> {
    requests: mpsc::Sender<Request<C>>,
}

impl<C> NodeHandle<C> {
    pub(super) fn channel() -> (Self, mpsc::Receiver<Request<C>>) {
        let (requests, receiver) = mpsc::channel(CAPACITY);
        (Self { requests }, receiver)
    }

    /// Sends a command, and waits until the node has accepted or rejected it. The node answers while its stream is polled, so
    /// run this future alongside the `forward`s, not before them.
    ///
    /// `Ok` means that the node has started to carry out the command. To see a transfer or a change of voters complete, watch
    /// the node's [state](crate::Leadership::changed).
    ///
    /// Up to 16 commands wait for the node in the order of their arrival, and further callers wait for room. If you drop the
    /// future, its command may still be carried out.
    ///
    /// # Errors
    /// Returns the reason why the node rejected the command, or [`Error::Stopped`] if the node has stopped, has failed or was
    /// dropped. The command then has no effect.
    pub async fn send(&self, command: C) -> Result<(), Error> {
        let (reply, mut answer) = oneshot::channel();
        let request = self.requests.send((command, reply));
        request.await.map_err(|_| Error::Stopped)?;
        // A request that enters the channel just as the node closes it is neither answered nor dropped.
        let mut closed = pin!(self.requests.closed());
        poll_fn(|cx| {
            if let Poll::Ready(answer) = Pin::new(&mut answer).poll(cx) {
                return Poll::Ready(answer.unwrap_or(Err(Error::Stopped)));
            }
            ready!(closed.as_mut().poll(cx));
            Poll::Ready(answer.try_recv().unwrap_or(Err(Error::Stopped)))
        })
        .await
    }
}

impl<C> Clone for NodeHandle<C> {
    fn clone(&self) -> Self {
        let requests = self.requests.clone();
        Self { requests }
    }
}

impl<C> fmt::Debug for NodeHandle<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeHandle").finish_non_exhaustive()
    }
}
