//! [`Leadership::route`]: whether this replica serves a request, or which other one does.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;

use std::task::Poll;
use std::time::Duration;
use std::{error, fmt};

use tokio::sync::watch;

use super::directory::{Addresses, Directory, NoAddress};
use super::guard_count::Generation;
use super::{Leadership, ManualLeadership, Token};
use crate::state::NodeState;

/// Where a request must be served. Returned by [`Leadership::route`] and [`Shares::route`](crate::Shares::route).
#[derive(Debug)]
#[must_use = "a planned handover waits for the request only while the guard exists"]
#[expect(clippy::exhaustive_enums, reason = "a handler must cover both cases")]
pub enum Route {
    /// This replica is the owner. Keep the guard until the request is finished.
    Here(RouteGuard),
    /// The [service address](crate::ReplicaConfig::service) of the owner. This is a hint that may be outdated, so the receiver must
    /// route the request, too.
    There(Arc<str>),
}

/// Permission to serve one request on this replica.
///
/// A planned handover waits until all guards and their clones are dropped, for up to
/// [`drain_timeout`](crate::ReplicaConfig::drain_timeout). A guard cannot prevent the loss of the lease, so send its
/// [`token`](Self::token) along with every write.
#[must_use = "dropping the guard lets a planned handover go ahead"]
pub struct RouteGuard {
    token: Token,
    generation: Generation,
    view: Leadership,
}

impl RouteGuard {
    fn new(view: &Leadership, token: Token) -> Self {
        let (generation, view) = (view.lease.guards.add(), view.clone());
        Self {
            token,
            generation,
            view,
        }
    }

    /// The fencing token. It changes whenever another replica may have been the owner in between, so state that is cached under
    /// another token is stale.
    #[must_use]
    pub fn token(&self) -> Token {
        self.token
    }

    /// Returns `true` if the lease has ended, so that another replica may already serve the same keys.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.view.token() != Some(self.token)
    }

    /// Waits until the lease has ended. Cancel safe.
    pub async fn lost(&self) {
        self.view.lost(self.token).await;
    }

    /// Waits until a handover is waiting for this guard, or the lease has ended. Use it to close a WebSocket or another long-lived
    /// request, which would otherwise block its share until the drain timeout. Cancel safe.
    pub async fn ending(&self) {
        let mut states = self.view.states.clone();
        let draining = states.wait_for(NodeState::is_draining);
        let draining = async { drop(draining.await) };
        self.view.until_lost(self.token, draining).await;
    }
}

impl Clone for RouteGuard {
    fn clone(&self) -> Self {
        self.view.lease.guards.add_clone(self.generation);
        let view = self.view.clone();
        Self { view, ..*self }
    }
}

impl Drop for RouteGuard {
    fn drop(&mut self) {
        let was_last = self.view.lease.guards.remove(self.generation);
        if was_last && self.view.states.borrow().is_draining() {
            // Otherwise the waiting requests would lose up to a heartbeat interval.
            self.view.directory().wake_node();
        }
    }
}

impl fmt::Debug for RouteGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RouteGuard")
            .field("token", &self.token)
            .finish_non_exhaustive()
    }
}

/// No owner was found before the timeout, or the replica has stopped. The request has not been served, so it is safe to retry.
#[derive(Clone, Debug)]
pub struct RouteError {
    share: Option<u32>,
    reason: NoAddress,
    /// `None`: the replica has stopped.
    timeout: Option<Duration>,
}

impl RouteError {
    pub(crate) const fn no_shares() -> Self {
        Self {
            share: Some(0),
            reason: NoAddress::NoOwner,
            timeout: Some(Duration::ZERO),
        }
    }
}

impl fmt::Display for RouteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.share {
            Some(share) => write!(f, "no route to the owner of share {share}")?,
            None => f.write_str("no route to the leader")?,
        }
        let Some(timeout) = self.timeout else {
            return f.write_str(": this replica has stopped");
        };
        let reason = match self.reason {
            NoAddress::NoOwner => {
                "no replica is known to hold the lease, or a handover is under way"
            }
            NoAddress::NotSet => "that replica has no address: set `service` on every replica",
            NoAddress::Own => {
                "the last known address is this replica's own: if this persists, give each replica a different `service` address"
            }
            NoAddress::Unpublished => {
                "the leader does not publish the owners: it needs streamraft 0.1.3 or later, and the same number of shares"
            }
        };
        write!(f, " within {timeout:?}: {reason}")
    }
}

impl error::Error for RouteError {}

impl Leadership {
    /// Decides where to serve a request that belongs to the leader, or to the owner of this [share](crate::Shares::get).
    ///
    /// While there is no owner, as during a handover, the call waits for up to `timeout`. With [`Duration::ZERO`] it never waits. It
    /// needs no running job, and is cancel safe. See [the guide](crate::guide::routing) for how to forward a request safely.
    ///
    /// ```
    /// use std::time::Duration;
    /// use streamraft::{Leadership, ManualLeadership, Route, RouteError};
    ///
    /// async fn rebuild(leadership: &Leadership) -> Result<String, RouteError> {
    ///     Ok(match leadership.route(Duration::from_secs(5)).await? {
    ///         Route::Here(guard) => format!("rebuilt with token {}", guard.token()),
    ///         Route::There(address) => format!("ask {address}"),
    ///     })
    /// }
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)] async fn main() -> Result<(), RouteError> {
    /// let manual = ManualLeadership::new();
    /// manual.grant_to("http://10.0.0.7:8080");
    /// assert_eq!(rebuild(&manual.leadership()).await?, "ask http://10.0.0.7:8080");
    /// # Ok(()) }
    /// ```
    ///
    /// Only a [`Replica`](crate::Replica) learns addresses. The view of a bare node never returns [`Route::There`].
    ///
    /// # Errors
    /// No owner with an address was known within `timeout`, or the replica has stopped.
    pub async fn route(&self, timeout: Duration) -> Result<Route, RouteError> {
        self.directory().on_request();
        if let Some(guard) = self.admit() {
            return Ok(Route::Here(guard));
        }
        self.find(timeout, |address| match self.admit() {
            Some(guard) => Ok(Route::Here(guard)),
            None => address.map(Route::There),
        })
        .await
    }

    /// The [service address](crate::ReplicaConfig::service) of the leader, or of the owner of this [share](crate::Shares::get), which
    /// may be this replica. It is a hint that may be outdated.
    ///
    /// Waits like [`route`](Self::route). The first call for a share also waits for one round trip to the leader.
    ///
    /// # Errors
    /// No owner with an address was known within `timeout`, or the replica has stopped.
    pub async fn owner_address(&self, timeout: Duration) -> Result<Arc<str>, RouteError> {
        self.directory().on_request();
        self.find(timeout, |address| match self.admit() {
            Some(_) => self.directory().own_address(),
            None => address,
        })
        .await
    }

    pub(super) fn set_manual_owner(&self, address: Option<&str>) {
        let share = self.lease.owner().share;
        self.directory().set_manual_owner(share, address);
    }

    fn directory(&self) -> &Directory {
        &self.lease.owner().jobs.directory
    }

    fn admit(&self) -> Option<RouteGuard> {
        // The guard counts before the check. So either the node sees the guard when it drains, or this check sees the drain.
        let guard = RouteGuard::new(self, self.token()?);
        let admitted = self.lease.admitted_token(&self.states.borrow());
        (admitted == Some(guard.token)).then_some(guard)
    }

    /// Calls `decide` with the address of another owner, at once and after each change, until it succeeds.
    async fn find<T>(
        &self,
        timeout: Duration,
        decide: impl Fn(Result<Arc<str>, NoAddress>) -> Result<T, NoAddress>,
    ) -> Result<T, RouteError> {
        let share = self.lease.owner().share;
        let (mut states, mut addresses) = (self.states.clone(), self.directory().watch(share));
        let mut timer = pin!(async { tokio::time::sleep(timeout).await });
        let mut is_late = timeout.is_zero();
        loop {
            states.mark_unchanged();
            let address = addresses.borrow_and_update().of_other(share);
            let reason = match decide(address) {
                Ok(found) => return Ok(found),
                Err(reason) => reason,
            };
            if is_late || !self.is_alive() {
                let timeout = self.is_alive().then_some(timeout);
                return Err(RouteError {
                    share,
                    reason,
                    timeout,
                });
            }
            let mut changed = pin!(either_changed(&mut states, &mut addresses));
            is_late = poll_fn(|cx| match timer.as_mut().poll(cx) {
                Poll::Ready(()) => Poll::Ready(true),
                Poll::Pending => changed.as_mut().poll(cx).map(|()| false),
            })
            .await;
        }
    }
}

async fn either_changed<S>(
    states: &mut watch::Receiver<S>,
    addresses: &mut watch::Receiver<Addresses>,
) {
    let (mut state, mut address) = (pin!(states.changed()), pin!(addresses.changed()));
    poll_fn(|cx| match state.as_mut().poll(cx) {
        Poll::Ready(_) => Poll::Ready(()),
        Poll::Pending => address.as_mut().poll(cx).map(drop),
    })
    .await;
}

impl ManualLeadership {
    /// Revokes the leadership, and gives it to an imaginary replica with this service address. Until the next grant or
    /// [`revoke`](Self::revoke), [`route`](Leadership::route) returns [`Route::There`].
    pub fn grant_to(&self, address: &str) {
        self.revoke();
        self.leadership().set_manual_owner(Some(address));
    }
}
