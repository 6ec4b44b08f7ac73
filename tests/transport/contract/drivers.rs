//! The ways to poll a node together with its transport, written as the guide shows them.

use std::pin::pin;
use std::time::Duration;

use futures::channel::{mpsc, oneshot};
use futures::prelude::*;
use futures::stream::FusedStream;
use streamraft::transport::Adapter;
use streamraft::{Command, Error, Inbound, MsgRouter, Over, OverError, StopOn};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tracing::instrument::{Instrument, WithSubscriber};

use super::kinds::{Id, Kind, Message, State};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Driver {
    /// `stop_on` and two `forward`s in one task.
    Forward,
    /// The halves of `split` in two tasks, so that a wake of the wrong half is noticed.
    ForwardInTwoTasks,
    /// Two `forward`s around the bare node, with a `Stop` merged into its input.
    BareForward,
    Select,
    Over,
    /// `Over::run`, which shows no states, and so is not in `ALL`.
    Run,
}

pub(super) trait Transport<I, M>:
    Stream<Item = Result<(I, M), String>> + Sink<(I, M), Error = String> + Send + Unpin
{
}

impl<I, M, T> Transport<I, M> for T where
    T: Stream<Item = Result<(I, M), String>> + Sink<(I, M), Error = String> + Send + Unpin
{
}

/// One type for all transports, so that the drivers are compiled once per kind of node.
pub(super) type AnyTransport<K> = Box<dyn Transport<Id<K>, Message<K>>>;

/// A node that is being driven.
pub(super) struct Running {
    /// Ends after the node, with the error of its outcome.
    pub(super) task: JoinHandle<Option<Error>>,
    /// The fencing token in the last state that the node's stream has returned.
    pub(super) token: watch::Receiver<Option<u64>>,
    pub(super) stop: Option<oneshot::Sender<()>>,
}

/// What a driver does beside polling.
struct Owner {
    token: watch::Sender<Option<u64>>,
    /// How often another event interrupts the wait, and so drops the futures of `next`.
    interruption: Duration,
}

impl Owner {
    fn see<K: Kind>(&self, state: &State<K>) {
        self.token.send_replace(K::token(state));
    }

    fn see_output<K: Kind>(&self, item: &MsgRouter<Id<K>, Message<K>, State<K>>) {
        if let MsgRouter::ToSelf(state) = item {
            self.see::<K>(state);
        }
    }

    async fn interrupt<F: Future>(&self, future: F) -> F::Output {
        let mut future = pin!(future);
        loop {
            tokio::select! {
                output = &mut future => return output,
                () = sleep(self.interruption) => {}
            }
        }
    }
}

impl Driver {
    pub(super) const ALL: [Self; 5] = [
        Self::Forward,
        Self::ForwardInTwoTasks,
        Self::BareForward,
        Self::Select,
        Self::Over,
    ];

    pub(super) fn start<K: Kind>(
        self,
        node: K::Node,
        transport: AnyTransport<K>,
        interruption: Duration,
    ) -> Running {
        let ((stop, stopped), (sender, token)) = (oneshot::channel(), watch::channel(None));
        let owner = Owner {
            token: sender,
            interruption,
        };
        let program = match self {
            Self::Forward | Self::ForwardInTwoTasks => {
                forward::<K>(self, node, transport, owner, stopped).boxed()
            }
            Self::BareForward => bare_forward::<K>(node, transport, owner, stopped).boxed(),
            Self::Select => select::<K>(node, transport, owner, stopped).boxed(),
            Self::Over => over::<K>(node, transport, owner, stopped).boxed(),
            Self::Run => run::<K>(node, transport, stopped).boxed(),
        };
        let task = tokio::spawn(program.with_current_subscriber());
        Running {
            task,
            token,
            stop: Some(stop),
        }
    }
}

/// Drives a node with two `forward`s, and passes these commands to its handle. `save` sees each state before the messages that follow it.
/// The node is not polled during `stalls`.
pub(super) fn with_handle<K: Kind>(
    node: K::Node,
    transport: AnyTransport<K>,
    mut commands: mpsc::UnboundedReceiver<Command<u64>>,
    mut stalls: impl Stream<Item = Duration> + Send + Unpin + 'static,
    save: impl Fn(&State<K>) + Send + 'static,
) -> Running {
    let (stop, signal) = oneshot::channel();
    let node = StopOn::new(node, signal);
    let handle = node.handle();
    tokio::spawn(async move {
        while let Some(command) = commands.next().await {
            // The node logs a command that it rejects.
            let _ = handle.send(K::command(command)).await;
        }
    });
    let (to_peers, from_peers) = Adapter::new(&node, transport).split();
    let (to_node, from_node) = node.split();
    let outputs = from_node.inspect_ok(move |item| {
        if let MsgRouter::ToSelf(state) = item {
            save(state);
        }
    });
    let both = future::try_join(outputs.forward(to_peers), from_peers.forward(to_node));
    let both = async move {
        let mut both = pin!(both);
        loop {
            tokio::select! {
                biased;
                Some(stall) = stalls.next() => sleep(stall).await,
                result = &mut both => return result.map(|_| None).unwrap(),
            }
        }
    };
    Running {
        task: tokio::spawn(both.in_current_span()),
        token: watch::channel(None).1,
        stop: Some(stop),
    }
}

async fn forward<K: Kind>(
    driver: Driver,
    node: K::Node,
    transport: AnyTransport<K>,
    owner: Owner,
    stop: oneshot::Receiver<()>,
) -> Option<Error> {
    let node = StopOn::new(node, stop);
    let _handle = node.handle();
    let peers = Adapter::new(&node, transport);
    let (outcome, (to_peers, from_peers)) = (peers.outcome(), peers.split());
    let (to_node, from_node) = node.split();
    let mut incoming = from_peers.forward(to_node).boxed();
    if driver == Driver::ForwardInTwoTasks {
        incoming = tokio::spawn(incoming).map(Result::unwrap).boxed();
    }
    let outputs = from_node.inspect_ok(|item| owner.see_output::<K>(item));
    let both = future::try_join(outputs.forward(to_peers), incoming);
    owner.interrupt(both).await.unwrap();
    outcome.await.err()
}

async fn bare_forward<K: Kind>(
    node: K::Node,
    transport: AnyTransport<K>,
    owner: Owner,
    mut stop: oneshot::Receiver<()>,
) -> Option<Error> {
    let peers = Adapter::new(&node, transport);
    let (outcome, (to_peers, mut from_peers)) = (peers.outcome(), peers.split());
    let (to_node, from_node) = node.split();
    // Like `stream::select`, but ends with the transport.
    let inputs = stream::poll_fn(move |cx| {
        if !future::FusedFuture::is_terminated(&stop) && stop.poll_unpin(cx).is_ready() {
            return K::stop()
                .map(|command| Ok(Inbound::FromSelf(command)))
                .into();
        }
        from_peers.poll_next_unpin(cx)
    });
    let outputs = from_node.map(K::output);
    let outputs = outputs.inspect_ok(|item| owner.see_output::<K>(item));
    let both = future::try_join(outputs.forward(to_peers), inputs.forward(to_node).map(Ok));
    let _ = owner.interrupt(both).await.unwrap();
    outcome.await.err()
}

async fn select<K: Kind>(
    mut node: K::Node,
    transport: AnyTransport<K>,
    owner: Owner,
    stop: oneshot::Receiver<()>,
) -> Option<Error> {
    let mut peers = Adapter::new(&node, transport);
    let mut stop = stop.into_stream();
    loop {
        tokio::select! {
            item = node.next() => {
                let Some(item) = item else { break };
                let item = K::output(item).unwrap();
                owner.see_output::<K>(&item);
                peers.send(item).await.unwrap();
            }
            input = peers.next(), if !peers.is_terminated() => match input {
                Some(input) => drop(node.send(input.unwrap()).await),
                None => node.close().await.unwrap(),
            },
            Some(_) = stop.next() => node.close().await.unwrap(),
            () = sleep(owner.interruption) => {}
        }
    }
    peers.close().await.unwrap();
    assert!(peers.next().await.is_none() && peers.is_terminated() && node.is_terminated());
    peers.outcome().await.err()
}

async fn over<K: Kind>(
    node: K::Node,
    transport: AnyTransport<K>,
    owner: Owner,
    stop: oneshot::Receiver<()>,
) -> Option<Error> {
    let mut over = Over::new(node, transport);
    let mut stop = stop.into_stream();
    loop {
        tokio::select! {
            item = over.next() => match item {
                Some(Ok(state)) => owner.see::<K>(&state),
                Some(Err(OverError::Node(error))) => panic!("{error}"),
                Some(Err(_)) => {}
                None => break,
            },
            Some(_) = stop.next() => over.close().await.unwrap(),
            () = sleep(owner.interruption) => {}
        }
    }
    assert!(over.next().await.is_none() && over.is_terminated());
    over.close_transport().await.unwrap();
    over.outcome().await.err()
}

async fn run<K: Kind>(
    node: K::Node,
    transport: AnyTransport<K>,
    stop: oneshot::Receiver<()>,
) -> Option<Error> {
    let over = Over::new(node, transport);
    let outcome = over.outcome();
    over.run(stop).await.unwrap();
    outcome.await.err()
}
