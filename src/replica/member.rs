//! One replica of a service, from a few settings: its node, its vote on disk and its connections, as one value.
//!
//! It combines public parts of this crate. A program that needs more can combine them itself.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_core::Stream;
use futures_sink::Sink;
use tracing::Span;

use super::config::tidy;
use super::handle::Shared;
#[cfg(feature = "metrics")]
use super::metrics::Reporter;
use super::service::{self, Backend};
use super::{ReplicaConfig, ReplicaError, ReplicaHandle};
use crate::config::Config;
use crate::error::Error;
use crate::id::NodeId;
use crate::leadership::Leadership;
use crate::message::Command;
use crate::no_leader::NoLeader;
use crate::node::TinyRaft;
use crate::over::{Over, OverError};
use crate::register::Register;
use crate::state::NodeState;
use crate::status_log::StatusLog;
use crate::store::{Durable, FileStore};
use crate::transport::Mesh;
use crate::witness::Witnessed;

type Node = Over<Durable<TinyRaft, FileStore>, Witnessed<Mesh>>;

/// The id of the witness among the voters.
const WITNESS: &str = "witness";

/// One replica of a service in which exactly one replica does the job.
///
/// ```no_run
/// use std::time::Duration;
/// use streamraft::{Member, ReplicaError, Token};
///
/// #[tokio::main]
/// async fn main() -> Result<(), ReplicaError> {
///     let member = Member::from_env("ORDERS")?; // ORDERS_PEERS=orders-0.orders:7000,.. ORDERS_DATA_DIR=/data
///     let leadership = member.leadership();
///     let job = leadership.each(async |mut term| {
///         while term.tick(Duration::from_secs(1)).await {
///             send_invoices(term.token()).await;
///         }
///     });
///     member.run(job, Member::stop_signal()).await
/// }
/// # async fn send_invoices(_: Token) {}
/// ```
///
/// - **Settings** come from the environment, or from a [`ReplicaConfig`].
/// - **Replicas** are added, removed and replaced by editing the list and restarting them one after the other.
/// - **Deployments.** A stopping replica lets its job finish, hands over to another one, and then ends.
/// - **Metrics** go to the `metrics` facade with the feature `metrics`.
/// - **Health.** A [handle](Self::handle) says whether the replica is alive and where the leader is, and takes the result of a health
///   check.
///
/// A member spawns no task. As a [`Stream`] it gives the states of its node, and as a [`Sink`] it takes [`Command`]s.
/// [`run`](Self::run) polls it for you. Dropping it stops the node, and a leader hands over.
#[must_use = "a member does nothing unless it is polled"]
pub struct Member {
    node: Node,
    leadership: Leadership,
    shared: Arc<Shared>,
    /// The last value sent to the node.
    is_fit: bool,
    drain_timeout: Duration,
    lease_span: Duration,
    waiting: StatusLog,
    /// `None`: nobody has polled this replica yet.
    span: Option<Span>,
    #[cfg(feature = "metrics")]
    reporter: Reporter,
}

impl Member {
    /// Creates a member from environment variables. Their names begin with `prefix`; see [`ReplicaConfig::from_env`].
    ///
    /// # Errors
    /// A variable is missing or wrong, the folder or its vote file cannot be used, or the node cannot listen on the address.
    pub fn from_env(prefix: &str) -> Result<Self, ReplicaError> {
        Self::new(ReplicaConfig::from_env(prefix)?)
    }

    /// Creates a member with these settings. Blocks while it reads the vote file and binds the listener. Needs no runtime.
    ///
    /// # Errors
    /// A setting is wrong, the folder or its vote file cannot be used, or the node cannot listen on the address.
    pub fn new(config: ReplicaConfig) -> Result<Self, ReplicaError> {
        Self::tuned(config, |election| election)
    }

    /// Creates a member like [`new`](Self::new), and lets you change the [`Config`] of its election. `tune` gets that `Config`
    /// with all settings of the member, and returns the changed one.
    ///
    /// # Errors
    /// A setting is wrong, the folder or its vote file cannot be used, or the node cannot listen on the address.
    ///
    /// ```no_run
    /// use std::time::Duration;
    /// use streamraft::{Member, ReplicaConfig};
    ///
    /// let config = ReplicaConfig::from_env("ORDERS")?;
    /// let member = Member::tuned(config, |election| election.lease_duration(Duration::from_secs(1)))?;
    /// # Ok::<(), streamraft::ReplicaError>(())
    /// ```
    pub fn tuned(
        config: ReplicaConfig,
        tune: impl FnOnce(Config) -> Config,
    ) -> Result<Self, ReplicaError> {
        let _span = service::span(tidy(&config.cluster)).entered();
        let (node, mesh) = config.open(tune)?;
        Ok(Self::from_parts(node, Witnessed::without(mesh)))
    }

    /// Creates one of two replicas, with a [witness](Witnessed) as the third vote. Either replica can then go on without the
    /// other.
    ///
    /// Give both replicas the same register. Use `tune` to set a [`lease_duration`](Config::lease_duration) of at least four
    /// times the register's slowest answer; see [`tuned`](Self::tuned).
    ///
    /// # Errors
    /// A setting is wrong, the folder or its vote file cannot be used, or the node cannot listen on the address.
    pub fn with_witness<R: Register>(
        config: ReplicaConfig,
        register: R,
        tune: impl FnOnce(Config) -> Config,
    ) -> Result<Self, ReplicaError> {
        let _span = service::span(tidy(&config.cluster)).entered();
        let witness = NodeId::new(WITNESS)?;
        let mut settings = None;
        let (node, mesh) = config.open(|election| {
            let election = tune(election).witness(witness);
            settings.insert(election).clone()
        })?;
        let transport = match settings {
            Some(settings) => Witnessed::new(mesh, &settings, register),
            None => Witnessed::without(mesh),
        };
        Ok(Self::from_parts(node, transport))
    }

    fn from_parts(node: Durable<TinyRaft, FileStore>, transport: Witnessed<Mesh>) -> Self {
        let leadership = node.get_ref().leadership();
        let lease_span = node.get_ref().lease_span();
        service::set_up(&leadership, &transport.get_ref().hello().cluster);
        Self {
            #[cfg(feature = "metrics")]
            reporter: Reporter::new(lease_span, leadership.jobs()),
            span: None,
            drain_timeout: node.get_ref().drain_timeout(),
            lease_span,
            waiting: StatusLog::default(),
            node: Over::new(node, transport),
            leadership,
            shared: Arc::new(Shared::new()),
            is_fit: true,
        }
    }

    /// A view of this replica's leadership. [`each`](Leadership::each) runs your job in every leadership.
    pub fn leadership(&self) -> Leadership {
        self.leadership.clone()
    }

    /// Returns a handle for the routes of your service, such as a health check.
    #[must_use]
    pub fn handle(&self) -> ReplicaHandle {
        ReplicaHandle::new(self.leadership(), Arc::clone(&self.shared))
    }

    /// The node with its connections.
    pub fn get_ref(&self) -> &Over<Durable<TinyRaft, FileStore>, Witnessed<Mesh>> {
        &self.node
    }

    /// Tells the node what the handles and the jobs have said, and the handles where the leader is.
    fn share(&mut self) {
        let is_fit = self.shared.is_fit() && self.leadership.is_fit();
        if self.is_fit != is_fit {
            self.is_fit = is_fit;
            self.node.get_mut().get_mut().set_fit(is_fit);
        }
        let mesh = self.node.transport().get_ref();
        let leader = self.node.get_ref().state().leader();
        let address = leader.and_then(|leader| mesh.service_of(leader));
        self.shared
            .show_leader(address, leader == Some(&mesh.hello().node_id));
        #[cfg(feature = "metrics")]
        {
            let (node, mesh) = (self.node.get_ref().get_ref(), self.node.transport());
            let (promise, lease_span) = node.promise();
            self.reporter.set_promise(promise, lease_span);
            self.reporter
                .report(node.state(), node.stats(), mesh.get_ref());
        }
    }
}

impl Backend for Member {
    fn state(&self) -> &NodeState {
        self.node.get_ref().get_ref().state()
    }

    fn leadership(&self) -> &Leadership {
        &self.leadership
    }

    fn start(&mut self) -> Span {
        let id = &self.node.transport().get_ref().hello().node_id;
        let start = || service::start(&self.leadership, id, None);
        self.span.get_or_insert_with(start).clone()
    }

    fn stop(&mut self) {
        self.node.get_mut().get_mut().stop();
    }

    fn drain_timeout(&self) -> Duration {
        self.drain_timeout
    }

    fn lease_span(&self) -> Duration {
        self.lease_span
    }

    fn poll_disconnect(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mesh = Pin::new(self.node.transport_mut());
        Sink::<(_, _)>::poll_close(mesh, cx).map(|Ok(())| ())
    }
}

impl Stream for Member {
    type Item = Result<NodeState, ReplicaError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let _span = self.start().entered();
        loop {
            self.share();
            let this = &mut *self;
            let (node, me) = (&this.node, &this.node.transport().get_ref().hello().node_id);
            let explain = || explain(node);
            this.waiting.poll(node.get_ref().state(), me, cx, explain);
            let item = ready!(Pin::new(&mut this.node).poll_next(cx));
            self.share();
            return Poll::Ready(match item {
                None => None,
                Some(Ok(state)) => Some(Ok(state)),
                Some(Err(OverError::Node(error))) => Some(Err(ReplicaError::Store(error))),
                Some(Err(error)) => {
                    tracing::warn!("{error}");
                    continue;
                }
            });
        }
    }
}

/// Explains why a member has no leader.
fn explain(node: &Node) -> Option<NoLeader> {
    let (state, mesh) = (node.get_ref().state(), node.transport().get_ref());
    let reason = node.get_ref().get_ref().explain_failure();
    reason.or_else(|| {
        // This replica does not ask the others now, or never does.
        let is_missing =
            |id: &&_| **id != mesh.hello().node_id && mesh.connected().all(|other| other != *id);
        let missing = state.voters().iter().filter(is_missing);
        let missing = missing.filter(|id| node.transport().witness() != Some(id));
        let missing: Vec<_> = missing.map(NodeId::as_str).collect();
        (!missing.is_empty()).then(|| NoLeader::NotConnected(missing.join(", ")))
    })
}

impl Sink<Command> for Member {
    type Error = Error;

    /// Always ready.
    ///
    /// # Errors
    /// [`Error::Stopped`] after the node was stopped, or its vote could not be saved.
    fn poll_ready(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Pin::new(&mut self.node).poll_ready(cx)
    }

    /// Hands the command to the node, which acts on it at once.
    ///
    /// # Errors
    /// A command that cannot be carried out, or any command after the node was stopped. Nothing has changed.
    fn start_send(mut self: Pin<&mut Self>, command: Command) -> Result<(), Error> {
        Pin::new(&mut self.node).start_send(command)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Pin::new(&mut self.node).poll_flush(cx)
    }

    /// Stops the replica. A leader's job can finish, and another replica takes over. This method is ready at once, so keep
    /// polling the stream until it ends.
    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Pin::new(&mut self.node).poll_close(cx)
    }
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Member")
            .field("state", self.node.get_ref().state())
            .finish_non_exhaustive()
    }
}
