//! The metrics of the connections, for the `metrics` facade. A `Replica` decides when to report them, and so does a mesh that has opted in.

use std::task::{Context, Poll};
use std::time::Instant;

use metrics::{counter, gauge};

use super::{Mesh, MeshBuilder};
use crate::diagnostics::help::describe_metrics;
use crate::diagnostics::metrics::{INTERVAL, ServiceLabel};
use crate::runtime::clock::{OptionalAlarm, now};
use crate::types::message::Payload;

impl<I, M> MeshBuilder<I, M> {
    /// Makes the mesh report to the [`metrics`](https://docs.rs/metrics) facade, with `service` as the value of the `service`
    /// label. By default, a mesh reports nothing. Pass the same label to [`TinyRaft::report_metrics`](crate::TinyRaft::report_metrics).
    ///
    /// The mesh reports these [metrics of a replica](crate::Replica#metrics) once a second, while its stream is polled:
    /// - `streamraft_connected_peers`, which is 0 once the mesh has been closed or dropped
    /// - `streamraft_refused_connections_total`
    /// - `streamraft_dropped_messages_total`, with the reasons `unroutable` and `not_sent`
    /// - `streamraft_certificate_expiry_seconds`, if the mesh has a certificate
    pub fn report_metrics(mut self, service: impl Into<String>) -> Self {
        self.settings.label = Some(ServiceLabel(service.into().into()));
        self
    }
}

/// The timer of a mesh that has opted in. Dropping it reports that no peer is connected.
#[derive(Debug)]
pub(super) struct MeshReporter {
    service: ServiceLabel,
    /// `None` until the first report.
    due: Option<Instant>,
    alarm: OptionalAlarm,
}

impl MeshReporter {
    pub(super) fn new(service: ServiceLabel) -> Box<Self> {
        Box::new(Self {
            service,
            due: None,
            alarm: OptionalAlarm::default(),
        })
    }

    /// Ready once per interval, with the label.
    #[inline(never)]
    fn poll_due(&mut self, cx: &mut Context<'_>) -> Poll<ServiceLabel> {
        if let Some(due) = self.due
            && self.alarm.poll(due, cx) != Some(Poll::Ready(()))
        {
            return Poll::Pending;
        }
        self.due = Some(now() + INTERVAL);
        describe_metrics();
        Poll::Ready(self.service.clone())
    }
}

impl Drop for MeshReporter {
    fn drop(&mut self) {
        set_connected(&self.service, 0);
    }
}

impl<I, M: Payload> Mesh<I, M> {
    /// Reports if the mesh has opted in and a report is due, and arranges a wakeup for the next one.
    #[inline]
    pub(super) fn poll_metrics(&mut self, cx: &mut Context<'_>) {
        while let Some(reporter) = &mut self.reporter
            && let Poll::Ready(service) = reporter.poll_due(cx)
        {
            self.report_connections(&service);
        }
    }

    #[cold]
    pub(crate) fn report_connections(&self, service: &ServiceLabel) {
        set_connected(service, self.connected().count());
        service.set_dropped("unroutable", self.stats.unroutable);
        service.set_dropped("not_sent", self.stats.not_sent);
        counter!("streamraft_refused_connections_total", service.labels())
            .absolute(self.stats.refused());
        #[cfg(feature = "tls")]
        if let Some(left) = self.certificate_expires_in() {
            gauge!("streamraft_certificate_expiry_seconds", service.labels()).set(left);
        }
    }
}

fn set_connected(service: &ServiceLabel, count: usize) {
    gauge!("streamraft_connected_peers", service.labels()).set(count as f64);
}
