//! When a node that has opted in reports its metrics. A `Replica` reports for its node instead.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Instant;

use super::TinyRaft;
use crate::diagnostics::metrics::{ElectionReporter, ServiceLabel};
use crate::election::Election;
use crate::leadership::{port::Port, reports::Jobs};
use crate::runtime::clock::now;
use crate::types::id::Id;

impl<I: Id> TinyRaft<I> {
    /// Makes this node report to the [`metrics`](https://docs.rs/metrics) facade, with `service` as the value of the `service`
    /// label. By default, a node reports nothing. Only the first call has an effect.
    ///
    /// The node reports the [metrics of a replica](crate::Replica#metrics) that concern its election and its jobs.
    /// [`MeshBuilder::report_metrics`](crate::transport::MeshBuilder::report_metrics) adds those of the connections, and the
    /// guide shows how to [export them](crate::guide::compose#metrics-and-probes).
    ///
    /// ```
    /// use streamraft::{Config, NodeId, TinyRaft, transport::Mesh};
    ///
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let node = TinyRaft::new(Config::new("a", ["a", "b", "c"])?)?.report_metrics("orders");
    /// let mesh = Mesh::builder("orders", NodeId::new("a")?).report_metrics("orders").build()?;
    /// # drop(node.over(mesh));
    /// # Ok(()) }
    /// ```
    ///
    /// - **Updates.** The node sets its gauges when leadership changes, and once a second even if it is idle. It spawns no task, so
    ///   the gauges keep their last values while the node is neither polled nor given input.
    /// - **Stopping.** `streamraft_is_leader` is 0 once the node has stopped, its store has failed, or it has been dropped.
    /// - **Several nodes in one process** need different labels, or they overwrite each other's values.
    pub fn report_metrics(mut self, service: impl Into<String>) -> Self {
        let service = ServiceLabel(service.into().into());
        let jobs = Arc::clone(self.leadership().jobs());
        if jobs.label.set(service.clone()).is_ok() {
            self.reporter = Some(Box::new(NodeReporter {
                election: ElectionReporter::new(service),
                jobs,
                is_leader: false,
                has_stopped: AtomicBool::new(false),
            }));
        }
        self
    }

    /// Reports what has changed or is due, if the node has opted in. Returns when the next report is due.
    #[inline]
    pub(super) fn update_metrics(&mut self) -> Option<Instant> {
        let reporter = self.reporter.as_mut()?;
        reporter.report(&self.election, &self.port)
    }
}

#[derive(Debug)]
pub(super) struct NodeReporter<I> {
    election: ElectionReporter<I>,
    jobs: Arc<Jobs>,
    is_leader: bool,
    /// Atomic, because a store reports its failure through a shared reference.
    has_stopped: AtomicBool,
}

impl<I: Id> NodeReporter<I> {
    #[inline(never)]
    fn report(&mut self, election: &Election<I>, port: &Port<I>) -> Option<Instant> {
        if *self.has_stopped.get_mut() {
            return None;
        }
        let state = election.state();
        // A sole voter is elected before its vote is saved. If its disk hangs, no job runs, so the alert for no leader must fire.
        let is_leader = port.is_confirmed(state) && state.leads_at(now());
        if std::mem::replace(&mut self.is_leader, is_leader) != is_leader {
            self.election.make_due();
        }
        let (promise, stats) = (election.promise(), election.stats());
        if self.election.report(state, is_leader, promise, stats) {
            self.jobs.report_metrics();
        }
        Some(self.election.due())
    }
}

impl<I> NodeReporter<I> {
    /// Makes the last report. Later calls do nothing, because a new node may have taken over the label by the time this one is dropped.
    pub(super) fn stop(&self) {
        if !self.has_stopped.swap(true, Relaxed) {
            self.election.set_lease(None);
            self.jobs.report_returned(0);
        }
    }
}

impl<I> Drop for NodeReporter<I> {
    fn drop(&mut self) {
        self.stop();
    }
}
