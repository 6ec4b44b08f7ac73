//! The answers of a [`ReplicatedHandle`] to a readiness probe.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::untyped::{Shared, StateGuard, UntypedHandle};
use super::{ReplicatedHandle, RequestError, StateMachine};
use crate::raft::relay::UNCONFIRMED;
use crate::runtime::clock::now;
use crate::types::state::NodeState;

/// A node is explained like a request that has waited for this long.
const RECENT: Duration = Duration::from_secs(4);

const OUTVOTED: &str =
    "this node's state differs from that of a majority, or of the only confirmed nodes";

impl<T: StateMachine> ReplicatedHandle<T> {
    /// Returns `true` if requests to this node can succeed, and the next node may be restarted or replaced. Use it for a readiness
    /// probe.
    ///
    /// A node is ready if it has [caught up](Self::is_caught_up) and is a voter. After its start, it also waits for two things, and logs a
    /// warning if that takes more than 30 s:
    ///
    /// - If it has joined with an empty log, or runs another release after a crash, its state must be
    ///   [confirmed](super#unconfirmed-nodes). So a release with a changed `apply` stops a rollout at the first node.
    /// - If voters are being removed, or its edited peer list has requested new ones, that change must finish, because the next restart
    ///   could leave too few voters for a quorum. The node does not wait for a new node that is not running.
    ///
    /// A node stops being ready if it has been without a leader, has not been polled, or has been
    /// stuck at one command for 4 s. So it stays ready during an ordinary failover, but not in a partition. A follower is also not
    /// ready while it has not applied what was committed 4 s ago, because its disk is full, its link is slow or its `apply` lags. To find
    /// that out, it asks the leader once a second, so it can notice up to a second late.
    ///
    /// A node whose [state differs](crate::guide::operations#replicas-that-differ) from that of a majority is not ready either.
    ///
    /// Do not use it for a liveness probe, because a restart does not bring a majority back. In Kubernetes, set
    /// `publishNotReadyAddresses` on the Service through which the nodes find each other.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.node.is_ready()
    }

    /// Returns `true` if this node has applied everything that was committed when it started, and takes requests.
    ///
    /// It becomes `false` when the node learns that it was removed from the cluster, or begins to refuse requests. Unlike
    /// [`is_ready`](Self::is_ready), it stays `true` for as long as the node has no leader.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        self.node.is_caught_up()
    }
}

impl UntypedHandle {
    fn is_ready(&self) -> bool {
        self.is_caught_up() && self.shared.clearance.load(Ordering::Relaxed) && {
            let activity = self.shared.activity.borrow();
            activity.is_voter && !activity.is_outvoted && !activity.is_stalled(now())
        }
    }

    fn is_caught_up(&self) -> bool {
        let is_removed = self.shared.activity.borrow().is_removed;
        *self.shared.caught_up.borrow() && !is_removed && !self.shared.writes.is_closed()
    }

    /// Returns why this node is not [ready](ReplicatedHandle::is_ready).
    pub(super) fn explain_unready(&self, state: &NodeState) -> Option<&'static str> {
        if self.is_ready() {
            return None;
        }
        let has_caught_up = *self.shared.caught_up.borrow();
        let is_stopping = self.shared.is_stopping();
        let (activity, now) = (self.shared.activity.borrow(), now());
        let obstacle = activity.obstacle(now.checked_sub(RECENT).unwrap_or(now), now);
        let is_changing = state.voters() != state.target();
        Some(if activity.is_outvoted {
            "this node's state differs from that of a majority, or of the only confirmed nodes: roll back its new release, or else \
             restart it with its log moved aside"
        } else if activity.has_left && activity.is_removed {
            "this node was removed from its cluster"
        } else if activity.has_left {
            "this node refuses requests, because its peer list contains another cluster"
        } else if is_stopping {
            "this node is stopping"
        } else if !state.hard_state().membership().is_founded() {
            "this node has not joined a cluster yet: its log says what it is waiting for"
        } else if let Some(obstacle) = obstacle {
            obstacle
        } else if state.leader().is_none() {
            "this node has no leader: it cannot reach a majority of the voters"
        } else if !has_caught_up {
            "this node has not caught up since its start"
        } else if !activity.is_voter {
            "this node has no vote yet"
        } else if activity.is_stalled(now) {
            "this node has fallen behind its leader, or cannot reach it"
        } else if is_changing && !activity.is_unconfirmed {
            "the voters are changing, and the leader logs which nodes it is waiting for"
        } else {
            UNCONFIRMED
        })
    }

    /// Refuses a request on a node whose state is wrong, and on a removed node, where it would wait for its whole timeout.
    pub(super) fn check_member(&self) -> Result<(), RequestError> {
        if self.shared.activity.borrow().has_left {
            return Err(RequestError::Stopped);
        }
        self.check_agreement()
    }

    /// Also fails on a stopping node, so that its watchers move to another one before it stores its state.
    pub(super) fn check_watchable(&self) -> Result<(), RequestError> {
        match self.shared.is_stopping() {
            true => Err(RequestError::Stopped),
            false => self.check_member().and_then(|()| self.check_confirmed()),
        }
    }

    pub(super) fn check_agreement(&self) -> Result<(), RequestError> {
        if self.shared.activity.borrow().is_outvoted {
            return Err(RequestError::Unavailable(format!(
                "{OUTVOTED}: use another node"
            )));
        }
        Ok(())
    }

    /// Refuses the request of a caller that can move on to another node, where a local one would wait.
    pub(super) fn check_confirmed(&self) -> Result<(), RequestError> {
        if self.shared.activity.borrow().is_unconfirmed {
            self.check_agreement()?;
            return Err(RequestError::Unavailable(format!(
                "{UNCONFIRMED}: use another node"
            )));
        }
        Ok(())
    }

    /// Keeps the lock of a state that may be served. Otherwise it waits for the confirmation, and locks the state again.
    pub(super) async fn await_confirmation(
        &self,
        stored: StateGuard,
        deadline: Instant,
    ) -> Result<StateGuard, RequestError> {
        if !self.shared.activity.borrow().is_unconfirmed {
            return Ok(stored);
        }
        drop(stored);
        let mut activity = self.shared.activity.clone();
        let decided = activity.wait_for(|it| !it.is_unconfirmed || it.is_outvoted || it.has_left);
        if timeout_at(deadline, decided)
            .await
            .is_ok_and(|it| it.is_err())
        {
            return Err(RequestError::Stopped);
        }
        self.check_member().and_then(|()| self.check_confirmed())?;
        self.lock_state(deadline).await
    }
}

impl Shared {
    /// Whether this node only finishes the requests that it has accepted, and then stops.
    pub(super) fn is_stopping(&self) -> bool {
        self.writes.is_closed() && !self.activity.borrow().has_left
    }
}
