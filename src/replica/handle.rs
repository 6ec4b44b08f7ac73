//! [`ReplicaHandle`], and the state that it shares with its replica.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

use crate::leadership::Leadership;

/// A handle for the endpoints of a service. It says whether this replica is alive and where the leader is. With
/// [`set_fit`](Self::set_fit), your service says whether this replica can do the job.
///
/// Made by [`Replica::handle`](crate::Replica::handle). Clone it freely.
#[derive(Clone, Debug)]
pub struct ReplicaHandle {
    leadership: Leadership,
    shared: Arc<Shared>,
}

impl ReplicaHandle {
    pub(super) fn new(leadership: Leadership, shared: Arc<Shared>) -> Self {
        Self { leadership, shared }
    }

    /// Whether the replica still runs. `false` after it has ended.
    ///
    /// Use it for a liveness probe. A readiness probe must not depend on who leads, or a rollout waits forever.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        self.leadership.is_alive()
    }

    /// A future that resolves when the replica has ended. Stop your web server by it; see [the guide](crate::guide::jobs#end-the-whole-service).
    pub fn ended(&self) -> impl Future<Output = ()> + Send + Sync + 'static + use<> {
        let mut leadership = self.leadership.clone();
        async move { while leadership.changed().await.is_some() {} }
    }

    /// A view of this replica's leadership: whether it leads, its token and its state.
    pub fn leadership(&self) -> &Leadership {
        &self.leadership
    }

    /// The address at which clients reach the leader, from the leader's [`service`](crate::ReplicaConfig::service) setting. `None`: this
    /// replica knows no leader, or the leader has no such setting.
    ///
    /// A replica names itself only while it [leads](Leadership::is_leader). For a moment after its election and during a handover,
    /// it does not, because a client that is redirected to it would be redirected in a loop.
    #[must_use]
    pub fn leader_address(&self) -> Option<String> {
        let leader = self.shared.leader.borrow();
        let leader = leader.as_ref();
        let leader = leader.filter(|it| !it.is_this_replica || self.leadership.is_leader());
        leader.map(|it| it.address.clone())
    }

    /// Says whether this replica can do the job; see [`TinyRaft::set_fit`](crate::TinyRaft::set_fit). The node hears of it within a heartbeat interval.
    pub fn set_fit(&self, is_fit: bool) {
        self.shared.is_fit.store(is_fit, Ordering::Relaxed);
    }
}

/// The state that a replica shares with its handles.
#[derive(Debug)]
pub(super) struct Shared {
    is_fit: AtomicBool,
    leader: watch::Sender<Option<Leader>>,
}

/// A leader with an address for clients.
#[derive(Debug, PartialEq)]
struct Leader {
    address: String,
    is_this_replica: bool,
}

impl Shared {
    pub(super) fn new() -> Self {
        Self {
            is_fit: AtomicBool::new(true),
            leader: watch::Sender::new(None),
        }
    }

    /// Whether the service says that this replica can do its work.
    pub(super) fn is_fit(&self) -> bool {
        self.is_fit.load(Ordering::Relaxed)
    }

    /// Tells the handles where clients reach the leader.
    pub(super) fn set_leader(&self, address: Option<&str>, is_this_replica: bool) {
        self.leader.send_if_modified(|current| {
            let is_same = |it: &Leader| {
                it.is_this_replica == is_this_replica && Some(&*it.address) == address
            };
            let has_changed = current
                .as_ref()
                .map_or(address.is_some(), |it| !is_same(it));
            if has_changed {
                *current = address.map(|address| Leader {
                    address: address.to_owned(),
                    is_this_replica,
                });
            }
            has_changed
        });
    }
}
