//! [`Service`]: what every replica does around its node, whichever [`Backend`] elects the leader. It passes health checks to the node,
//! polls it, and updates the handles and the metrics.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use tracing::Span;

use super::handle::Shared;
#[cfg(feature = "metrics")]
use super::metrics::Reporter;
use super::register::RegisterBackend;
use super::{ReplicaError, ReplicaHandle};
use crate::leadership::{Leadership, reports::Jobs};
use crate::transport::MeshError;
use crate::types::error::Error;
use crate::types::id::NodeId;
use crate::types::message::Command;
use crate::types::state::NodeState;

/// A node together with its connections.
pub(crate) trait Backend: Send {
    /// The id of this replica, and its address if the replica has chosen one by itself.
    fn identity(&self) -> (&NodeId, Option<&str>);

    fn state(&self) -> &NodeState;

    /// The address at which clients reach the leader.
    fn leader_address(&self) -> Option<&str>;

    /// The address at which clients reach this replica.
    fn own_address(&self) -> Option<&str>;

    /// How long a lease lasts after its heartbeat was sent.
    fn lease_span(&self) -> Duration;

    /// Whether a stopping replica has to wait for its work.
    fn has_work(&self) -> bool {
        self.state().is_draining()
    }

    /// Passes on a new result of the service's health check.
    fn set_fit(&mut self, is_fit: bool);

    /// The first call lets the job finish. The second call does not wait for it.
    fn stop(&mut self);

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>>;

    fn start_send(&mut self, command: Command) -> Result<(), Error>;

    /// Closes the node's sink.
    fn poll_close(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>>;

    fn poll_state(&mut self, cx: &mut Context<'_>)
    -> Poll<Option<Result<NodeState, ReplicaError>>>;

    /// Returns the error that has ended the mesh, and with it the node, once.
    fn take_mesh_failure(&mut self) -> Option<MeshError> {
        None
    }

    /// Sends the last messages and closes all connections.
    fn poll_disconnect(&mut self, cx: &mut Context<'_>) -> Poll<()>;

    #[cfg(feature = "metrics")]
    fn report(&self, reporter: &mut Reporter);

    fn as_register(&mut self) -> Option<&mut RegisterBackend> {
        None
    }
}

pub(crate) struct Service<B: Backend + ?Sized = dyn Backend> {
    pub(crate) leadership: Leadership,
    /// How long the job may take to finish.
    pub(super) drain_timeout: Duration,
    shared: Arc<Shared>,
    /// The last result of the health check that the backend was given.
    is_fit: bool,
    /// `None` until the first poll.
    span: Option<Span>,
    has_warned_of_address: bool,
    #[cfg(feature = "metrics")]
    reporter: Reporter,
    pub(crate) backend: B,
}

impl<B: Backend> Service<B> {
    pub(crate) fn new(backend: B, leadership: Leadership, drain_timeout: Duration) -> Box<Self> {
        let jobs = leadership.jobs();
        jobs.is_unstarted.store(true, Ordering::Relaxed);
        tracing::debug!("this replica is set up, and starts when `run` is called");
        jobs.drain_timeout.get_or_init(|| drain_timeout);
        jobs.serving()
            .directory
            .set_own(backend.own_address().unwrap_or_default());
        Box::new(Self {
            #[cfg(feature = "metrics")]
            reporter: Reporter::new(jobs),
            leadership,
            drain_timeout,
            shared: Arc::new(Shared::new()),
            is_fit: true,
            span: None,
            has_warned_of_address: false,
            backend,
        })
    }
}

impl<B: Backend + ?Sized> Service<B> {
    pub(crate) fn handle(&self) -> ReplicaHandle {
        ReplicaHandle::new(self.leadership.clone(), Arc::clone(&self.shared))
    }

    /// Returns the span for the log lines of this replica. The first call logs the start. The constructor cannot do that, because many
    /// programs install their subscriber after they have created the replica.
    pub(super) fn start(&mut self) -> Span {
        let start = || {
            let jobs = self.leadership.jobs();
            jobs.is_unstarted.store(false, Ordering::Relaxed);
            let span = span(jobs.service.as_deref().unwrap_or_default());
            let (id, address) = self.backend.identity();
            let address = address.map(tracing::field::display);
            span.in_scope(|| tracing::info!(%id, address, "this replica has started"));
            span
        };
        self.span.get_or_insert_with(start).clone()
    }

    pub(crate) fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<NodeState, ReplicaError>>> {
        let _span = self.start().entered();
        let backend = &mut self.backend;
        let is_fit = self.shared.is_fit();
        if std::mem::replace(&mut self.is_fit, is_fit) != is_fit {
            backend.set_fit(is_fit);
        }
        let directory = &self.leadership.jobs().serving().directory;
        directory.register(cx.waker());
        if !self.has_warned_of_address && directory.lacks_own_address() {
            self.has_warned_of_address = true;
            tracing::warn!(
                "this replica routes requests, but has no service address, so other replicas cannot forward any to it: set `service` to the URL at which they reach it"
            );
        }
        let failure =
            |backend: &mut B| Some(Err(ReplicaError::Duplicate(backend.take_mesh_failure()?)));
        let polled = backend
            .poll_state(cx)
            .map(|it| it.or_else(|| failure(backend)));
        let is_leader = backend.state().leader() == Some(backend.identity().0);
        let address = backend.leader_address();
        self.shared.set_leader(address, is_leader);
        let follows = backend.state().leader().is_some() && !is_leader;
        directory.set_leader(follows.then(|| address.unwrap_or_default()));
        #[cfg(feature = "metrics")]
        backend.report(&mut self.reporter);
        polled
    }
}

impl<B: Backend + ?Sized> fmt::Debug for Service<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Service")
            .field(
                "cluster",
                &self
                    .leadership
                    .jobs()
                    .service
                    .as_deref()
                    .unwrap_or_default(),
            )
            .field("state", self.backend.state())
            .finish_non_exhaustive()
    }
}

/// The span that names the service in the log. It has the level `ERROR`, so that every filter that shows one of its lines shows it too.
pub(crate) fn span(service: &str) -> Span {
    tracing::error_span!("replica", service)
}

/// Gives the jobs of a new node the name of their service, for the log and the metrics.
pub(crate) fn name_jobs(leadership: &Leadership, service: &str) {
    let jobs = Jobs {
        service: Some(service.into()),
        #[cfg(feature = "metrics")]
        label: crate::diagnostics::metrics::ServiceLabel(service.into()).into(),
        ..Jobs::default()
    };
    leadership.shared.belong_to(Arc::new(jobs));
}
