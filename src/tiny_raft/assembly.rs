//! Creates a node, and connects it to a store, a stop signal and a transport.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_core::Stream;
use futures_sink::Sink;

use super::TinyRaft;
use crate::config::{Config, ConfigError};
use crate::diagnostics::outage_log::OutageLog;
use crate::diagnostics::status_log::StatusLog;
use crate::diagnostics::store_watch::{StoreLimits, StoreWatch};
use crate::election::Election;
use crate::leadership::{Leadership, port::Port};
use crate::node::contract::Node;
use crate::node::fitness::Fitness;
use crate::node::phase::Phase;
use crate::node::sink_state::{SinkState, warn_if_no_drain};
use crate::node::stop_on::StopOn;
use crate::runtime::clock::{Alarm, now, seeded};
use crate::store::{Durable, VoteStore};
use crate::transport::driver::over::Over;
use crate::types::id::Id;
use crate::types::message::{Command, Message, MsgRouter};
use crate::types::state::NodeState;

impl<I: Id> TinyRaft<I> {
    /// Creates a node. Its election timeout starts now.
    ///
    /// # Errors
    /// Returns an error for the first invalid setting. See [`Config`].
    pub fn new(config: Config<I>) -> Result<Self, ConfigError> {
        let (outage, store_limits) = (OutageLog::new(&config), StoreLimits::new(&config));
        let election = Election::new(seeded(config).with_default_drain(), now())?;
        let status_log = Some(StatusLog::of_node(outage, election.state()));
        Ok(Self {
            alarm: Alarm::default(),
            port: Port::new(election.lease_span(), Some(election.drain_timeout())),
            election,
            sink: SinkState::default(),
            fitness: Fitness::default(),
            status_log,
            is_log_due: true,
            promise_setting: None,
            store_limits,
            phase: Phase::Unpolled,
            #[cfg(feature = "metrics")]
            reporter: None,
        })
    }

    /// Wraps the node so that every changed [`HardState`](crate::HardState) is saved before any output that depends on
    /// it leaves the node. See [`Durable`].
    ///
    /// Call this method before the node is first polled, because earlier outputs have not been saved.
    pub fn durable<S: VoteStore<I>>(mut self, store: S) -> Durable<Self, S> {
        self.election.attach_store(now());
        let watch = StoreWatch::new(self.store_limits, self.node_id());
        Durable::new(self, store).watched_by(watch, |mut node, delay| {
            node.election.note_store_wait(now(), delay);
        })
    }

    /// Stops the node gracefully when `signal` resolves, and prepares it for two plain `forward`s. See [`StopOn`].
    pub fn stop_on<F: Future>(self, signal: F) -> StopOn<Self, F> {
        StopOn::new(self, signal)
    }

    /// Connects the node to a transport, and returns a driver that polls both. See [`Over`].
    pub fn over<T, R>(self, transport: T) -> Over<Self, T>
    where
        T: Stream<Item = Result<(I, Message<I>), R>> + Sink<(I, Message<I>)>,
    {
        Over::new(self, transport)
    }
}

impl<I: Id> Node for TinyRaft<I> {
    type Id = I;
    type Message = Message<I>;
    type State = NodeState<I>;
    type Command = Command<I>;
    type Failure = Infallible;

    fn poll_output(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<MsgRouter<I>, Infallible>>> {
        self.poll_next(cx).map(|item| item.map(Ok))
    }

    fn state(&self) -> Option<&NodeState<I>> {
        Some(self.state())
    }

    fn is_stopping(&self) -> bool {
        !self.sink.is_open()
    }

    fn on_store_failure(&self) {
        self.report_stop();
    }

    fn begin_stop(mut self: Pin<&mut Self>, _: &mut Context<'_>) {
        if self.sink.is_open() {
            warn_if_no_drain(self.is_working(), self.election.drain_timeout());
            self.stop();
        }
    }

    fn is_recoverable(&self, never: &Infallible) -> bool {
        match *never {}
    }
}

impl<I: Id, S> Durable<TinyRaft<I>, S> {
    /// Returns `true` if this node [is the leader](TinyRaft::is_leader), its election has been saved, and its store has not failed.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.get_ref().is_leader() && self.has_saved_term()
    }

    /// Returns a view of this node's leadership. See [`TinyRaft::leadership`].
    pub fn leadership(&self) -> Leadership<I> {
        self.get_ref().leadership()
    }

    /// Lets the job drain, hands over, and ends the stream. See [`TinyRaft::stop`].
    pub fn stop(&mut self) {
        if !self.ignores_stop() {
            self.get_mut().stop();
        }
    }
}
