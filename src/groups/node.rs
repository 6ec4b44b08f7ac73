//! `Groups`: many elections driven by tokio's clock, as a `Stream` and a `Sink`. Contains no rule of the protocol.

use std::collections::HashMap;
use std::convert::Infallible;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use futures_core::{FusedStream, Stream};
use futures_sink::Sink;

use super::leaderless::Leaderless;
use super::{Elections, Output};
use crate::config::{Config, ConfigError};
use crate::diagnostics::outage_log::OutageLog;
use crate::leadership::{Leadership, port::Port, reports::Kind};
use crate::node::phase::Phase;
use crate::node::sink_state::{log_end_of_input, log_rejected};
use crate::node::stop_on::StopOn;
use crate::runtime::clock::{self, Alarm, now, seeded};
use crate::transport::driver::over::{Node, Over};
use crate::types::error::Error;
use crate::types::id::{Id, NodeId};
use crate::types::message::{Command, Inbound, Message, MsgRouter};
use crate::types::state::{HardState, NodeState, Stats};

/// A node that takes part in many elections, called groups.
///
/// It is a [`Stream`] of outputs and a [`Sink`] for inputs, each tagged with the key of its group.
///
/// Use `Groups` when a process has thousands of shards, queues or partitions that each need their own leader. Each group has the
/// same rules, leases and fencing tokens as a [`TinyRaft`](crate::TinyRaft), but costs less: two nodes share one heartbeat
/// for all their groups, and an idle group costs only memory. The [module documentation](crate::groups) explains how.
///
/// ```
/// use futures::StreamExt;
/// use streamraft::{Config, MsgRouter};
/// use streamraft::groups::Groups;
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let alone = Config::new("a", ["a"])?;
/// let mut groups = Groups::new(&alone)?;
/// for shard in 0..3_u64 {
///     groups.insert(shard, alone.clone())?;
/// }
/// for _ in 0..3 {
///     let Some(MsgRouter::ToSelf((shard, state))) = groups.next().await else { panic!("each leads at once") };
///     assert!(groups.is_leader(&shard) && state.term() == 1);
/// }
/// # Ok(()) }
/// ```
///
/// - **Messages.** Deliver each message to the `Groups` of the destination node, together with its key. A message that
///   two nodes share for all groups carries the key of an arbitrary group.
/// - **Ordering.** A group's state is emitted before any message that depends on it. Groups are independent of each
///   other, so you can save many states in one batch: drain all outputs, save the states among them, and then send the
///   messages.
/// - **Memory.** There is no queue. Each group holds at most its latest state and three messages per peer. In addition,
///   one shared heartbeat and one response can be pending per peer. A newer message replaces an older one.
/// - **Settings.** All groups share the node id, the cluster name, the durations, `max_clock_drift` and `can_lead`.
///   Each group has its own members, priority and [restored](Config::restore) state.
/// - **Logging.** All groups share their warnings. One line counts the groups that have no leader, and names the
///   [cause](crate::reference::troubleshooting) for one of them.
/// - **Wakeups.** Every input, whether through the sink or a method, wakes the task that last polled the stream.
/// - **Closing.** Calling [`stop`](Self::stop) or closing the sink stops all groups: leaders hand over, and then the
///   stream ends. [`Command::Stop`] stops a single group, and removes it once its last message has been emitted.
/// - **Cancel safety.** `next()` and `send()` are cancel safe.
#[must_use = "groups do nothing unless they are polled"]
pub struct Groups<K, I = NodeId> {
    elections: Elections<K, I>,
    alarm: Alarm,
    /// The groups that have views of their leadership.
    ports: HashMap<K, Port<I>>,
    /// The lease of a group must end, as its views know.
    must_end: Arc<AtomicBool>,
    /// When to poll the ports even if `must_end` is not raised.
    poll_ports_at: Option<Instant>,
    /// The group whose state was emitted last, until the owner polls again.
    unconfirmed: Option<K>,
    leaderless: Leaderless<K>,
    phase: Phase,
}

/// An input, with the key of its group.
type Input<K, I> = Inbound<I, (K, Message<I>), (K, Command<I>)>;

impl<K: Id, I: Id> Groups<K, I> {
    /// Creates a node with no groups. `config` provides the settings that all groups share.
    ///
    /// # Errors
    /// Returns an error for the first invalid setting (see [`Config`]), or if `witness` or `drain_timeout` is set.
    pub fn new(config: &Config<I>) -> Result<Self, ConfigError> {
        Ok(Self {
            elections: Elections::new(&seeded(config.clone()), clock::seed())?,
            alarm: Alarm::default(),
            ports: HashMap::new(),
            must_end: Arc::default(),
            poll_ports_at: None,
            unconfirmed: None,
            leaderless: Leaderless::new(OutageLog::new(config)),
            phase: Phase::Unpolled,
        })
    }

    /// Adds a group. Its election timeout starts now.
    ///
    /// A new group with a store, which you insert with [`restore(None)`](Config::restore), waits for all of its nodes before its first
    /// election. To create such a group while a node is down, add [`bootstrap`](Config::bootstrap), but only if the group has never run.
    ///
    /// # Errors
    /// Returns an error if a setting is invalid or differs from the shared one, if the key is already in use, or if the
    /// node was stopped. The group is then not added.
    pub fn insert(&mut self, key: K, config: Config<I>) -> Result<(), ConfigError> {
        let (now, new) = (now(), key.clone());
        let result = self.elections.insert(now, key, seeded(config));
        if result.is_ok() {
            self.leaderless.set(now, &new, false);
        }
        self.on_input();
        result
    }

    /// Removes a group immediately. The other nodes are not notified, so if this node was the leader, they elect a new
    /// one only after their timeouts.
    ///
    /// Returns the state that you must pass to [`restore`](Config::restore) if you ever insert the group again, or
    /// `None` if there is no such group.
    pub fn remove(&mut self, key: &K) -> Option<HardState<I>> {
        let hard_state = self.elections.remove(now(), key);
        self.on_input();
        hard_state
    }

    /// Returns this node's current state in a group, or `None` if there is no such group. The state may be newer than
    /// the last `ToSelf` item.
    #[must_use]
    pub fn state(&self, key: &K) -> Option<NodeState<I>> {
        self.elections.state(key)
    }

    /// Returns `true` if this node currently leads the group: it was elected, and either its lease is valid or it is
    /// the only voter.
    #[must_use]
    pub fn is_leader(&self, key: &K) -> bool {
        let state = self.elections.state(key);
        state.is_some_and(|state| state.leads_at(now()))
    }

    /// Returns a handle through which the rest of the program can observe this node's leadership of a group, or `None`
    /// if there is no such group. The handle ends when the group is removed.
    pub fn leadership(&mut self, key: &K) -> Option<Leadership<I>> {
        let state = self.elections.watch(key)?;
        let port = self.ports.entry(key.clone()).or_insert_with(|| {
            let mut port = Port::new(self.elections.lease_span(), Some(Duration::ZERO));
            if !self.elections.has_news(key) {
                port.emit(&state);
                if self.unconfirmed.as_ref() != Some(key) {
                    port.confirm(&state);
                }
            }
            port
        });
        let view = port.open(Kind::Group(Arc::clone(&self.must_end)), &state);
        if self.phase == Phase::Ended {
            port.report_stop(&state);
        }
        port.set_extension(self.elections.lease_extension(key));
        Some(view)
    }

    /// Returns the keys of all groups, in arbitrary order.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.elections.keys()
    }

    /// Returns the number of groups.
    #[must_use]
    pub fn len(&self) -> usize {
        self.elections.len()
    }

    /// Returns `true` if there are no groups.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.elections.is_empty()
    }

    /// Returns the number of discarded messages, by reason.
    ///
    /// Messages that reached a group's election are counted there instead, in the [`stats`](crate::Election::stats) of
    /// `get_ref().election(key)`.
    #[must_use]
    pub fn stats(&self) -> &Stats {
        self.elections.stats()
    }

    /// Returns this node's id.
    #[must_use]
    pub fn node_id(&self) -> &I {
        self.elections.node_id()
    }

    /// Returns a reference to the underlying [`Elections`].
    pub fn get_ref(&self) -> &Elections<K, I> {
        &self.elections
    }

    /// Stops all groups when `signal` resolves, and prepares them for two plain `forward`s. See [`StopOn`].
    pub fn stop_on<F: Future>(self, signal: F) -> StopOn<Self, F> {
        StopOn::new(self, signal)
    }

    /// Drives the groups and a transport together; see [`Over`].
    pub fn over<T, R>(self, transport: T) -> Over<Self, T>
    where
        T: Stream<Item = Result<(I, (K, Message<I>)), R>> + Sink<(I, (K, Message<I>))>,
    {
        Over::new(self, transport)
    }

    /// Handles a message from another node, together with the key of its group.
    ///
    /// An invalid message is discarded and counted in [`stats`](Self::stats). Does nothing after the node was stopped.
    pub fn on_receive(&mut self, from: I, (key, message): (K, Message<I>)) {
        // Only stopped groups refuse a message.
        let _ = self.put(&key, Inbound::FromNode(from, message));
    }

    /// Requests a new set of voters for a group; see [`TinyRaft::set_nodes`](crate::TinyRaft::set_nodes).
    ///
    /// `wait_for_voters` does not work for a group. Keep a removed node running until every new voter has saved the list, as
    /// [these steps](crate::groups#change-the-voters) describe.
    ///
    /// # Errors
    /// Returns an error if the list is invalid, the group is unknown, or the node was stopped. Returns [`Error::NoSay`]
    /// if this node is not a voter of the group, or is about to leave it.
    pub fn set_nodes(&mut self, key: &K, nodes: impl IntoIterator<Item = I>) -> Result<(), Error> {
        let nodes = nodes.into_iter().collect();
        self.put(key, Inbound::FromSelf(Command::SetNodes(nodes)))
    }

    /// Recovers a group that has permanently lost its majority; see
    /// [`TinyRaft::force_nodes`](crate::TinyRaft::force_nodes). This is **unsafe** if the lost nodes are still running.
    ///
    /// # Errors
    /// Fails if the group is unknown, and as `TinyRaft::force_nodes` does, for example while the group knows a leader.
    pub fn force_nodes(
        &mut self,
        key: &K,
        nodes: impl IntoIterator<Item = I>,
    ) -> Result<(), Error> {
        let nodes = nodes.into_iter().collect();
        self.put(key, Inbound::FromSelf(Command::ForceNodes(nodes)))
    }

    /// Transfers leadership of a group to the given voter; see [`TinyRaft::transfer`](crate::TinyRaft::transfer).
    ///
    /// # Errors
    /// Returns an error if this node does not lead the group, `to` is not a valid successor, a transfer is already in
    /// progress, the group is unknown, or the node was stopped.
    pub fn transfer(&mut self, key: &K, to: I) -> Result<(), Error> {
        self.put(key, Inbound::FromSelf(Command::Transfer(to)))
    }

    /// Gives up leadership of a group and hands it to the best successor. Does nothing if this node does not lead the
    /// group.
    pub fn resign(&mut self, key: &K) {
        // An unknown or stopped group refuses it, and leads nothing.
        let _ = self.put(key, Inbound::FromSelf(Command::Resign));
    }

    /// Stops all groups. Leaders hand over, and the stream ends after the last message. Further calls have no effect.
    pub fn stop(&mut self) {
        self.elections.stop(now());
        self.on_input();
    }

    fn put(&mut self, key: &K, input: Inbound<I>) -> Result<(), Error> {
        if matches!(input, Inbound::FromSelf(Command::ForceNodes(_))) {
            (self.phase).before_command(|now| self.elections.start_listening(now));
        }
        let result = self.elections.handle(now(), key, input);
        self.on_input();
        result
    }

    /// Updates the views, because this node may have lost a leadership, and wakes the task that polls the stream.
    fn on_input(&mut self) {
        self.update_views();
        self.alarm.wake();
    }

    fn update_views(&mut self) {
        while let Some(key) = self.elections.take_changed() {
            let Some(state) = self.elections.state(&key) else {
                self.ports.remove(&key);
                continue;
            };
            if let Some(port) = self.ports.get(&key) {
                port.update(&state);
                port.set_extension(self.elections.lease_extension(&key));
            }
        }
        self.elections.publish_answers();
    }

    /// Ends the leases that must end, as their views know, and reports their dead consumers.
    fn end_leases(&mut self) {
        let is_due = self.poll_ports_at.take_if(|at| *at <= now()).is_some();
        if !self.must_end.swap(false, Ordering::AcqRel) && !is_due {
            return;
        }
        for (key, port) in &self.ports {
            let Some(state) = self.elections.state(key) else {
                continue;
            };
            let wants = port.poll(&state, !self.elections.is_stopped());
            self.poll_ports_at = self.poll_ports_at.into_iter().chain(wants.poll_at).min();
            if let Some(why) = wants.end_lease {
                self.elections.end_lease(now(), key, why);
            }
        }
        self.update_views();
    }

    /// The owner polls again, so it has saved the state that came out last.
    fn confirm_output(&mut self) {
        if let Some(key) = self.unconfirmed.take()
            && let Some(port) = self.ports.get_mut(&key)
            && let Some(state) = self.elections.state(&key)
        {
            port.confirm(&state);
            port.set_extension(self.elections.lease_extension(&key));
            // A new leadership lacks the same consumers as the last one.
            let poll_at = port.poll(&state, !self.elections.is_stopped()).poll_at;
            self.poll_ports_at = self.poll_ports_at.into_iter().chain(poll_at).min();
        }
    }
}

impl<K: Id, I: Id> Stream for Groups<K, I> {
    type Item = Output<K, I>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        let start_listening = |now| this.elections.start_listening(now);
        if !this.phase.on_poll(start_listening) {
            return Poll::Ready(None);
        }
        this.alarm.register(cx);
        this.confirm_output();
        this.end_leases();
        loop {
            // The clock is read before each output. So deadlines are handled on time, even if there is always another
            // output.
            let now = now();
            let is_due = this.elections.poll_timeout().is_some_and(|at| at <= now);
            if is_due {
                this.elections.handle_timeout(now);
                this.update_views();
            }
            let next_line = this.leaderless.update(now, &this.elections);
            if let Some(output) = this.elections.poll_output() {
                if let MsgRouter::ToSelf((key, state)) = &output {
                    if let Some(port) = this.ports.get_mut(key) {
                        port.emit(state);
                    }
                    this.unconfirmed = Some(key.clone());
                    this.leaderless.set(now, key, state.leader().is_some());
                }
                return Poll::Ready(Some(output));
            }
            if this.elections.is_stopped() {
                this.phase = Phase::Ended;
                // Nobody needs to be woken any more.
                this.alarm = Alarm::default();
                this.update_views();
                for (key, port) in &this.ports {
                    if let Some(state) = this.elections.state(key) {
                        port.report_stop(&state);
                    }
                }
                return Poll::Ready(None);
            }
            if is_due {
                // One call handles a limited number of deadlines. There may be more.
                continue;
            }
            // Groups that wait to be added have no deadline of their own, and so run without tokio's timer.
            let deadline = this.elections.poll_timeout();
            let next_line = next_line.filter(|_| deadline.is_some() || this.alarm.is_available());
            match deadline.into_iter().chain(next_line).min() {
                None => return Poll::Pending,
                Some(at) => ready!(this.alarm.poll(at, cx)),
            }
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (0, self.is_terminated().then_some(0))
    }
}

impl<K: Id, I: Id> Node for Groups<K, I> {
    type Id = I;
    type Message = (K, Message<I>);
    type State = (K, NodeState<I>);
    type Command = (K, Command<I>);
    type Failure = Infallible;

    fn poll_output(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Output<K, I>, Infallible>>> {
        self.poll_next(cx).map(|item| item.map(Ok))
    }

    /// Returns a ratio that favors reading. With thousands of groups, there is always a request to repeat. If each node
    /// sent as much as it read, a backlog in the sockets would never shrink, and every response would arrive too late.
    /// Reading ahead moves the backlog into the node, where a newer message replaces an older one and link messages go
    /// first.
    fn inputs_per_output(&self) -> usize {
        8
    }

    fn begin_stop(mut self: Pin<&mut Self>, _: &mut Context<'_>) {
        self.stop();
    }

    fn is_recoverable(&self, never: &Infallible) -> bool {
        match *never {}
    }

    /// Returns `None`, because each group has its own state.
    fn state(&self) -> Option<&(K, NodeState<I>)> {
        None
    }
}

impl<K: Id, I: Id> FusedStream for Groups<K, I> {
    /// Returns `true` only after the stream has returned `None`.
    fn is_terminated(&self) -> bool {
        self.phase == Phase::Ended
    }
}

impl<K: Id, I: Id> Sink<Input<K, I>> for Groups<K, I> {
    type Error = Error;

    /// Returns `Ready` immediately, because there is no queue that could fill up.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node was stopped.
    fn poll_ready(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(if self.elections.is_stopped() {
            Err(Error::Stopped)
        } else {
            Ok(())
        })
    }

    /// Handles the input immediately, and wakes the task that polls the stream.
    ///
    /// # Errors
    /// Returns an error if a command cannot be carried out or names an unknown group, and for any input after the node
    /// was stopped. The input then has no effect. A rejected command is also logged.
    fn start_send(mut self: Pin<&mut Self>, input: Input<K, I>) -> Result<(), Error> {
        match input {
            Inbound::FromNode(from, (key, message)) => {
                self.put(&key, Inbound::FromNode(from, message))
            }
            Inbound::FromSelf((key, command)) => {
                let result = self.put(&key, Inbound::FromSelf(command));
                let _span = tracing::error_span!("group", ?key).entered();
                result.inspect_err(|error| log_rejected(self.node_id(), error))
            }
        }
    }

    /// Returns `Ready` immediately, because input is never buffered.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    /// [Stops](Self::stop) all groups and returns `Ready` immediately. Keep polling the stream to send the last
    /// messages.
    fn poll_close(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        if !self.elections.is_stopped() {
            log_end_of_input(self.node_id());
        }
        self.stop();
        Poll::Ready(Ok(()))
    }
}

impl<K: Id, I: Id> fmt::Debug for Groups<K, I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Groups")
            .field("node_id", self.node_id())
            .field("groups", &self.len())
            .field("has_ended", &self.is_terminated())
            .finish_non_exhaustive()
    }
}
