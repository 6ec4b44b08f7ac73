//! [`ReplicaHandle`], and the state that it shares with its replica.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

use crate::leadership::Leadership;

/// A handle to a replica, for use in the endpoints of a service. It reports whether the replica is alive and where the
/// leader is, and accepts the result of your health check through [`set_fit`](Self::set_fit).
///
/// Created by [`Replica::handle`](crate::Replica::handle), and cheap to clone.
#[derive(Clone, Debug)]
pub struct ReplicaHandle {
    leadership: Leadership,
    shared: Arc<Shared>,
}

impl ReplicaHandle {
    pub(super) fn new(leadership: Leadership, shared: Arc<Shared>) -> Self {
        Self { leadership, shared }
    }

    /// Returns `true` until the replica has stopped.
    ///
    /// Use it for a liveness probe. Do not make a readiness probe depend on leadership, because a rollout would then
    /// wait forever.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        self.leadership.is_alive()
    }

    /// Returns a future that resolves when the replica has stopped. Use it to shut down your web server; see
    /// [the guide](crate::guide::jobs#shut-down-cleanly).
    pub fn ended(&self) -> impl Future<Output = ()> + Send + Sync + 'static + use<> {
        let mut leadership = self.leadership.clone();
        async move { while leadership.changed().await.is_some() {} }
    }

    /// Returns a view of this replica's leadership: whether it is the leader, its fencing token and its state.
    pub fn leadership(&self) -> &Leadership {
        &self.leadership
    }

    /// Returns the address at which clients reach the leader, taken from the leader's
    /// [`service`](crate::ReplicaConfig::service) setting. Returns `None` if this replica knows no leader or the leader
    /// lacks that setting.
    ///
    /// A replica returns its own address only while it [is the leader](Leadership::is_leader). Just after its election
    /// and during a handover it returns `None`, because a client that was redirected to it would enter a redirect loop.
    #[must_use]
    pub fn leader_address(&self) -> Option<String> {
        let leader = self.shared.leader.borrow();
        let leader = leader.as_ref();
        let leader = leader.filter(|it| !it.is_this_replica || self.leadership.is_leader());
        leader.map(|it| it.address.clone())
    }

    /// Reports whether this replica is healthy enough to run the job. The node picks up the value within one heartbeat
    /// interval. See [`TinyRaft::set_fit`](crate::TinyRaft::set_fit).
    ///
    /// Check only what can fail on one replica alone, and not a common database, even that of the register. If no replica is fit, all
    /// shares stop, and state that cannot be saved then is lost.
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
