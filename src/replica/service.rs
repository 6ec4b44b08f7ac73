//! [`Backend`]: the part that a `Member` and a replica with a register have in common. [`run`](super::run) and the handles use it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_core::Stream;
use tracing::Span;

use super::ReplicaError;
use crate::id::NodeId;
use crate::leadership::{Jobs, Leadership};
use crate::state::NodeState;

/// A replica of a service: a node with its connections.
pub(crate) trait Backend: Stream<Item = Result<NodeState, ReplicaError>> + Unpin {
    fn state(&self) -> &NodeState;

    fn leadership(&self) -> &Leadership;

    /// Returns the span for the log lines of this replica. The first call logs its start.
    fn start(&mut self) -> Span;

    /// The first call lets the job finish, the second one does not.
    fn stop(&mut self);

    /// Whether a replica that stops waits for its job.
    fn has_work(&self) -> bool {
        self.state().is_draining()
    }

    /// How long the job may take to finish.
    fn drain_timeout(&self) -> Duration;

    /// How long a lease lasts after its heartbeat was sent.
    fn lease_span(&self) -> Duration;

    /// Sends the last messages and closes all connections.
    fn poll_disconnect(&mut self, cx: &mut Context<'_>) -> Poll<()>;
}

/// The span that names the service in the log. Its level lets it pass each filter that one of its lines passes.
pub(crate) fn span(service: &str) -> Span {
    tracing::error_span!("replica", service)
}

/// Gives the jobs of a new replica the name of their service.
pub(crate) fn set_up(leadership: &Leadership, service: &str) {
    let jobs = Jobs {
        service: Some(service.into()),
        is_unstarted: true.into(),
        ..Jobs::default()
    };
    leadership.belong_to(&Arc::new(jobs), None);
    tracing::info!("this replica is set up, and waits for `run`");
}

/// The replica is polled for the first time. By now, the program has set up its log.
pub(crate) fn start(leadership: &Leadership, id: &NodeId, address: Option<&str>) -> Span {
    let jobs = leadership.jobs();
    jobs.is_unstarted.store(false, Ordering::Relaxed);
    let span = span(jobs.service.as_deref().unwrap_or_default());
    let address = address.map(tracing::field::display);
    span.in_scope(|| tracing::info!(%id, address, "this replica has started"));
    span
}
