//! [`RegisterNode`] and its interface. `drive` polls the election and the register. No rule of the protocol is in either file.

mod drain;
mod drive;
mod lapses;
mod log;
mod provisional;
mod routing;

use std::convert::Infallible;
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant, SystemTime};

use futures_core::{FusedStream, Stream};
use futures_sink::Sink;

use super::RegisterMessage;
use super::client::Client;
use super::exit_proof::ExitWatch;
use crate::leadership::{Leadership, port::Port};
use crate::node::contract::Node;
use crate::node::phase::Phase;
use crate::node::sink_state::{SinkState, log_rejected};
use crate::node::stop_on::StopOn;
use crate::register::Register;
use crate::register_election::shares::MAX_SHARES;
use crate::register_election::{Election, Input, ReplicaId, Settings};
use crate::replica::config::first_read::FirstRead;
use crate::replica::config::{invalid_setting, tidy};
use crate::replica::schedule::ClockLink;
use crate::replica::shares::ShareViews;
use crate::replica::watermark::{WatermarkHandle, Watermarks};
use crate::replica::{ReplicaConfig, ReplicaError, Schedule, Shares, service};
use crate::runtime::clock::{Alarm, date_token, now};
use crate::serving::expiry::ExpiryNotice;
use crate::transport::driver::over::Over;
use crate::types::error::Error;
use crate::types::id::NodeId;
use crate::types::message::{Command, Contacts, Inbound, MsgRouter};
use crate::types::state::NodeState;
use drain::Drain;
use log::NodeLog;

/// The lifetime of the record in a `file:` register. Nobody prepares such a register, so the first start waits for one lifetime, and
/// frequent writes to it cost nothing.
pub(crate) const TRIAL_LIFETIME: Duration = Duration::from_secs(2);

type Output = MsgRouter<ReplicaId, RegisterMessage, NodeState>;

/// One node of an election through a [`Register`]: a `Stream` of [`MsgRouter`] and a `Sink` of [`Inbound`], like a
/// [`TinyRaft`](crate::TinyRaft).
///
/// The node reads and writes the register while its stream is polled. It spawns no tasks, although the HTTP client of a
/// Kubernetes or object store register does. It leaves connections to other nodes to a transport.
/// A [`Replica`](crate::Replica) is this node running [over](Self::over) its
/// [mesh](Self::with_mesh). [Over a mesh](#over-a-mesh) shows how to drive it with `forward`.
/// You can also run it [over your own sockets](#over-your-own-sockets).
///
/// ```no_run
/// use streamraft::{RegisterNode, Replica, ReplicaConfig, register};
///
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let register = register::open("file:/tmp/orders", "orders")?;
/// let (node, mesh) = RegisterNode::with_mesh(&ReplicaConfig::named("orders"), register)?;
/// let job = node.leadership().each(async |term| println!("token {}", term.token()));
/// let (Ok(()), ()) = tokio::join!(node.over(mesh).run(Replica::stop_signal()), job);
/// # Ok(()) }
/// ```
///
/// # Requirements for a custom transport
///
/// The node trusts the id in [`Inbound::FromNode`]. A sender that can impersonate another node can answer heartbeats in
/// its name, which lets two leases overlap. A sender that can invent an id can become a standby, and then keep the
/// service without a leader. A transport must therefore follow these rules:
///
/// 1. **Admit only the nodes of this service.** Use certificates, a private network, or a challenge that proves
///    knowledge of one of the [secrets](Contacts::secrets) in the register. A [`Hello`](crate::codec::Hello) alone
///    authenticates nothing.
/// 2. **Report the sender's own [id](Self::node_id), unchanged.** Take it from the peer's handshake, never from the
///    address that you dialed, because after a restart a new process with a new id answers at the same address.
/// 3. **Report [`Message::Ended`](crate::register_election::Message::Ended) only for a process that has certainly
///    exited.** A closed connection does not prove that, so report it as [`RegisterMessage::Disconnected`] or not at
///    all.
///
/// Messages may be lost, duplicated, delayed and reordered. A node that cannot reach the leader is safe, but it takes over only after the
/// leader's record has expired.
///
/// # Polling
///
/// - **Order.** The stream yields a new state first, then new [contacts](RegisterMessage::Contacts), then messages for
///   other nodes. The state's term is the fencing token, and the state lists no voters.
/// - **Wakeups.** Input, the timer and the register wake the task that last polled the stream. Polling requires a tokio
///   runtime with the time driver enabled, plus whatever the register requires.
/// - **The sink** is always ready. It accepts the commands `Stop`, `Resign`, `SetFit` and `SetPriority`, and rejects
///   all others with [`Error::NoList`] and a warning. After the stream has ended, it returns [`Error::Stopped`].
/// - **Closing** the sink [stops](Self::stop) the node, unless this is the first close after a stop. Keep polling the stream
///   until it ends.
/// - **Errors** from the register are logged, and the node retries. The node also logs why it has no leader.
/// - **Cancel safety.** The futures of `next()`, `send()` and `close()` can be dropped at any await point.
///
#[doc = include_str!(concat!(env!("OUT_DIR"), "/src/replica/register/node.md"))]
#[must_use = "a node does nothing unless it is polled"]
pub struct RegisterNode {
    election: Election<ReplicaId>,
    me: ReplicaId,
    config: ReplicaConfig,
    settings: Settings,
    client: Client,
    exit_watch: ExitWatch,
    state: NodeState,
    /// The stream has not returned `state` yet.
    has_new_state: bool,
    /// The revision of the election, and the drain flag, from which `state` was built.
    state_built_from: Option<(u64, bool)>,
    /// The last contacts that the stream has returned.
    contacts: Contacts<ReplicaId>,
    port: Port<NodeId>,
    leadership: Leadership,
    /// The last value that the election was given.
    is_job_fit: bool,
    /// Keeps new scheduled runs from beginning until it is dropped.
    run_blocker: Option<Pin<Box<dyn Future<Output = Infallible> + Send>>>,
    shares: Option<ShareViews>,
    watermarks: Watermarks,
    /// `None`: this replica has no schedule, so it reports no date.
    clocks: Option<ClockLink>,
    #[cfg(feature = "cli")]
    pub(in crate::replica) journal: Option<crate::replica::for_cli::JournalLink>,
    /// A job has failed and needs a new token. The other jobs of this leadership may finish until then.
    finish_until: Option<Instant>,
    drain: Option<Drain>,
    /// `Some` while the election is provisional: the inputs that its replacement needs, too.
    early_inputs: Option<Vec<Input<ReplicaId>>>,
    log: NodeLog,
    sink: SinkState,
    alarm: Alarm,
    phase: Phase,
}

impl RegisterNode {
    pub(super) fn from_parts<R: Register>(
        config: &ReplicaConfig,
        name: &str,
        me: ReplicaId,
        register: R,
        server: Option<String>,
        is_trial: bool,
        first_read: FirstRead,
    ) -> Result<Self, ReplicaError> {
        let mut settings = Settings {
            drain_timeout: config.drain_timeout,
            date: date_token(),
            can_lead: config.can_lead,
            ..Settings::default()
        };
        let lifetime = config.checked_lifetime()?;
        let (kind, log) = if is_trial {
            settings.lifetime = TRIAL_LIFETIME;
            ("a `file:` register", NodeLog::new(Some(TRIAL_LIFETIME * 2)))
        } else {
            ("a register", NodeLog::new(None))
        };
        let (default_lifetime, lifetime) =
            (settings.lifetime, lifetime.unwrap_or(settings.lifetime));
        settings.lifetime = default_lifetime.min(lifetime);
        let kind = if lifetime < default_lifetime {
            "this lifetime"
        } else {
            kind
        };
        let min_promise = config.promise_up_to(settings.longest_promise(), kind)?;
        let min_promise = min_promise.unwrap_or(settings.promise);
        // `Settings::promise` also sets the heartbeat interval, which a longer promise must not slow down.
        settings.promise = settings.promise.min(min_promise);
        let defaults = Settings {
            lifetime: default_lifetime,
            ..settings
        };
        let mut election = Election::new(me.clone(), defaults, now());
        election.set_lifetime(lifetime);
        election.set_min_promise(min_promise);

        let state = drive::node_state(&election, false);
        let port = Port::new(settings.promise, Some(settings.drain_timeout));
        let leadership = port.view(&state);
        service::name_jobs(&leadership, config.service_name());
        let _ = leadership.jobs().drain_timeout.set(config.drain_timeout);
        let notices = &leadership.jobs().serving().notices;
        let _ = notices.longest.set(ExpiryNotice {
            // More than half of a promise has passed by then, so one lost heartbeat holds no request.
            silence: min_promise * 2 / 5,
            // The guide allows a save a quarter of the drain timeout. A brief outage must not reach the notice, even with a short lifetime.
            outage: (config.drain_timeout / 4).min(lifetime / 6),
        });
        let is_unapplied = first_read == FirstRead::ByNode && config.needs_first_read();
        Ok(Self {
            client: Client::new(
                is_unapplied.then(|| config.clone()),
                name,
                me.clone(),
                &Settings {
                    lifetime,
                    ..settings
                },
                register,
                server,
            ),
            exit_watch: ExitWatch::new(&me, &mut election),
            election,
            me,
            config: config.clone(),
            settings,
            state,
            has_new_state: true,
            state_built_from: None,
            contacts: Contacts::default(),
            port,
            leadership,
            is_job_fit: true,
            run_blocker: None,
            shares: None,
            watermarks: Watermarks::new(),
            clocks: None,
            #[cfg(feature = "cli")]
            journal: None,
            finish_until: None,
            drain: None,
            early_inputs: None,
            log,
            sink: SinkState::default(),
            alarm: Alarm::default(),
            phase: Phase::Unpolled,
        })
    }

    /// Returns the id and address of this node. The id is new on every start. A custom transport must send this value
    /// to each peer.
    #[must_use]
    pub const fn node_id(&self) -> &ReplicaId {
        &self.me
    }

    /// Returns the latest state of the node.
    #[must_use]
    pub const fn state(&self) -> &NodeState {
        &self.state
    }

    /// Returns `true` if this node is the leader and its lease has not expired.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.state.leads_at(now())
    }

    /// Returns the id and address of the leader, which is either this node while it holds a lease, or another node
    /// whose heartbeats are arriving.
    #[must_use]
    pub fn leader(&self) -> Option<&ReplicaId> {
        self.election.leader()
    }

    /// Returns how long the standbys currently wait for an unresponsive leader. See [`ReplicaConfig::promise`].
    #[must_use]
    pub fn promise(&self) -> Duration {
        self.election.promise()
    }

    /// Returns the time at which the job will stop unless the register becomes available again. Returns `None` if this
    /// node holds no lease or its last register operation succeeded.
    #[must_use]
    pub fn outage_deadline(&self) -> Option<Instant> {
        self.election.outage_deadline()
    }

    /// Returns a view of this node's leadership. Call [`each`](Leadership::each) on it to run your job whenever this
    /// node is the leader.
    pub fn leadership(&self) -> Leadership {
        self.leadership.clone()
    }

    /// Divides the work of the service into `count` shares. See [`Replica::shares`](crate::Replica::shares).
    ///
    /// # Errors
    /// Fails if `count` is 0 or above 10,000, or if the node has already been polled.
    pub fn shares(&mut self, count: u32) -> Result<Shares, ReplicaError> {
        let divided = Settings {
            shares: count,
            ..self.settings
        };
        self.config
            .promise_up_to(divided.longest_promise(), "shares")?;
        let refused = |problem: &str| invalid_setting("shares".to_owned(), problem.to_owned());
        if !(1..=MAX_SHARES).contains(&count) {
            return Err(refused(&format!(
                "the count must be 1 to {MAX_SHARES}, but is {count}: if you have more keys, map many keys to each \
                 share"
            )));
        }
        if self.shares.is_none() && self.phase == Phase::Unpolled {
            self.settings = divided;
            self.election.set_shares(count);
            let (me, jobs) = (self.me.id.clone(), self.leadership.jobs());
            self.shares = Some(ShareViews::new(count, me, divided.hold, jobs));
        }
        match &self.shares {
            Some(views) if self.settings.shares == count => Ok(views.shares()),
            _ => Err(refused(
                "call `shares` only once, before you poll or run the replica",
            )),
        }
    }

    /// Creates a schedule, which runs work on the leader at given times. See
    /// [`Replica::schedule`](crate::Replica::schedule).
    ///
    /// # Errors
    /// Fails if the name is invalid or already in use, or if this node already has 100 schedules.
    pub fn schedule(
        &mut self,
        name: &str,
        calendar: impl Fn(SystemTime) -> Option<SystemTime> + Send + Sync + 'static,
    ) -> Result<Schedule, ReplicaError> {
        let watermark = self.watermark(tidy(name))?;
        let link = self.clocks.get_or_insert_default().clone();
        Ok(Schedule::new(&self.leadership, watermark, link, calendar))
    }

    /// Lets the register store a growing number under this name.
    pub(in crate::replica) fn watermark(
        &mut self,
        name: &str,
    ) -> Result<WatermarkHandle, ReplicaError> {
        let added = self.watermarks.add(name);
        let watermark = added.map_err(|problem| invalid_setting("schedule".to_owned(), problem))?;
        self.handle(Input::RaiseMark(name.to_owned(), 0));
        Ok(watermark)
    }

    /// Reports whether this node is healthy enough to do its work. An unfit node hands its leadership and shares over
    /// to a fit node, if there is one. During an outage of the register, it keeps both.
    ///
    /// Check only what can fail on one replica alone, and not a common database, even that of the register. If no replica is fit, all
    /// shares stop, and state that cannot be saved then is lost.
    pub fn set_fit(&mut self, is_fit: bool) {
        self.handle(Input::SetFit(is_fit));
    }

    /// Starts a graceful shutdown: the node waits up to [`drain_timeout`](ReplicaConfig::drain_timeout) for the work to
    /// finish, hands over, and ends the stream. A second call skips the wait.
    pub fn stop(&mut self) {
        self.sink.on_stop();
        if !self.is_terminated() {
            self.handle(Input::Stop);
        }
    }

    /// Stops the node gracefully when `signal` resolves, and prepares it for two plain `forward`s. See [`StopOn`].
    pub fn stop_on<F: Future>(self, signal: F) -> StopOn<Self, F> {
        StopOn::new(self, signal)
    }

    /// Spaces the writes to a simulated register, which cannot report its limit as an object store does.
    #[cfg(feature = "sim")]
    pub(super) fn set_write_interval(&mut self, interval: Duration) {
        self.client.set_write_interval(interval);
    }

    /// Connects the node to a transport, and returns a stream of the node's states.
    pub fn over<T, R>(self, transport: T) -> Over<Self, T>
    where
        T: Stream<Item = Result<(ReplicaId, RegisterMessage), R>>,
        T: Sink<(ReplicaId, RegisterMessage)>,
    {
        Over::new(self, transport)
    }
}

impl Stream for RegisterNode {
    type Item = MsgRouter<ReplicaId, RegisterMessage, NodeState>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Output>> {
        let node = self.get_mut();
        if let Some(interval) = node.client.write_interval() {
            node.election.set_write_interval(interval);
        }
        node.drive(cx)
    }
}

impl FusedStream for RegisterNode {
    /// Returns `true` once the stream has returned `None`.
    fn is_terminated(&self) -> bool {
        self.phase == Phase::Ended
    }
}

impl Node for RegisterNode {
    type Id = ReplicaId;
    type Message = RegisterMessage;
    type State = NodeState;
    type Command = Command<ReplicaId>;
    type Failure = Infallible;

    fn poll_output(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Output, Infallible>>> {
        self.poll_next(cx).map(|output| output.map(Ok))
    }

    fn state(&self) -> Option<&NodeState> {
        Some(&self.state)
    }

    fn is_stopping(&self) -> bool {
        !self.sink.is_open()
    }

    fn begin_stop(mut self: Pin<&mut Self>, _: &mut Context<'_>) {
        if self.sink.is_open() {
            self.stop();
        }
    }

    fn is_recoverable(&self, never: &Infallible) -> bool {
        match *never {}
    }
}

impl Sink<Inbound<ReplicaId, RegisterMessage>> for RegisterNode {
    type Error = Error;

    fn poll_ready(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready((!self.is_terminated()).then_some(()).ok_or(Error::Stopped))
    }

    fn start_send(
        mut self: Pin<&mut Self>,
        input: Inbound<ReplicaId, RegisterMessage>,
    ) -> Result<(), Error> {
        if self.is_terminated() {
            return Err(Error::Stopped);
        }
        match input {
            Inbound::FromNode(from, message) => self.receive(from, message),
            Inbound::FromSelf(Command::Stop) => self.stop(),
            Inbound::FromSelf(Command::Resign) => {
                self.warn_of_missing_successor();
                self.handle(Input::Resign);
            }
            Inbound::FromSelf(Command::SetFit(is_fit)) => self.set_fit(is_fit),
            Inbound::FromSelf(Command::SetPriority(it)) => self.handle(Input::SetPriority(it)),
            Inbound::FromSelf(_) => {
                log_rejected(&self.me, &Error::NoList);
                return Err(Error::NoList);
            }
        }
        Ok(())
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        let is_working = self.working_until().is_some();
        let this = &mut *self;
        if this.sink.on_close(&this.me.id, is_working) {
            self.stop();
        }
        self.watch_drain();
        Poll::Ready(Ok(()))
    }
}

impl fmt::Debug for RegisterNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RegisterNode")
            .field("node_id", &self.me)
            .field("state", &self.state)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
