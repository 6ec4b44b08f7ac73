//! [`StatefulShares`]: one [`Stateful`] for each share.

use std::error::Error;
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use super::Shares;
use super::shares::join_all;
use crate::leadership::{Term, Token};
use crate::serving::stateful::{StateGuard, StateRoute, Stateful};
use crate::serving::{activation::activate, route::RouteError};

/// State that is divided into shares. Each part lives in the memory of its share's owner, and moves with the share.
///
/// Created by [`Shares::with_state`]. See [the guide](crate::guide::state). Clones refer to the same state.
#[must_use = "the state is reachable only through this value"]
pub struct StatefulShares<S> {
    shares: Shares,
    states: Arc<[Stateful<S>]>,
}

impl Shares {
    /// Keeps state for each share in the memory of its owner, and carries it through planned handovers. Returns the state's router,
    /// and the job that loads and saves the state. Pass that job to [`Replica::run`](crate::Replica::run), or spawn it.
    ///
    /// `load` runs when a share arrives, and requests wait until it has succeeded. `save` runs when the share is about to move, after
    /// its last request and before the next owner loads, every 10 s while the share is in use, and when the share's lease is about to run out. Both receive the number of the
    /// share and its token. **`save` must be atomic**, because a handover or the end of the lease can cancel it at any `.await`, and the next owner loads what it has left.
    /// [The guide](crate::guide::state) has an example, and describes what happens if either fails.
    pub fn with_state<S, L, V>(
        &self,
        load: L,
        save: V,
    ) -> (StatefulShares<S>, impl Future<Output = ()> + use<S, L, V>)
    where
        L: AsyncFn(u32, Token) -> Result<S, Box<dyn Error + Send + Sync>>,
        V: AsyncFn(u32, Token, &S) -> Result<(), Box<dyn Error + Send + Sync>>,
    {
        let (load, save, siblings) = (Arc::new(load), Arc::new(save), Arc::default());
        let (states, jobs): (Vec<_>, _) = self
            .views()
            .map(|(number, view)| {
                let (load, save) = (Arc::clone(&load), Arc::clone(&save));
                activate(
                    view,
                    Arc::clone(&siblings),
                    async move |token| load(number, token).await,
                    async move |token, state: &S| save(number, token, state).await,
                )
            })
            .unzip();
        let stateful = StatefulShares {
            shares: self.clone(),
            states: states.into(),
        };
        (stateful, join_all(jobs))
    }
}

impl<S> StatefulShares<S> {
    /// Decides where to serve a request for this key, like [`Shares::route`]. On the owner, it also waits until the state of the
    /// key's share is loaded. A share's job uses [`access`](Self::access) instead.
    ///
    /// # Errors
    /// Within `timeout`, no owner with an address was known or the state was not available, or the replica has stopped.
    pub fn route<K: AsRef<[u8]>>(
        &self,
        key: K,
        timeout: Duration,
    ) -> impl Future<Output = Result<StateRoute<S>, RouteError>> + use<'_, S, K> {
        let (number, checksum) = self.shares.locate(key.as_ref());
        async move {
            let state = self.get(number).ok_or_else(RouteError::no_shares)?;
            state.route_key(Some(checksum), timeout).await
        }
    }

    /// Gives a share's job the state of its own share, even during a planned handover, which then saves the job's last change. See
    /// [`Stateful::access`].
    ///
    /// # Errors
    /// Fails like [`Stateful::access`], for example if the `Term` is the leader's.
    pub async fn access(&self, term: &Term) -> Result<StateGuard<S>, RouteError> {
        let state = term.share().and_then(|number| self.get(number));
        let state = state.ok_or_else(|| RouteError::foreign_term(term))?;
        state.access(term).await
    }

    /// Sets the interval at which each share's state is saved. See [`Stateful::save_every`].
    pub fn save_every(&self, interval: Duration) {
        for state in self.states.iter() {
            state.save_every(interval);
        }
    }

    /// Returns the state of one share, or `None` if `number` is out of range.
    #[must_use]
    pub fn get(&self, number: u32) -> Option<&Stateful<S>> {
        self.states.get(number as usize)
    }

    /// Returns the shares to which the state belongs.
    pub fn shares(&self) -> &Shares {
        &self.shares
    }
}

impl<S> Clone for StatefulShares<S> {
    fn clone(&self) -> Self {
        Self {
            shares: self.shares.clone(),
            states: Arc::clone(&self.states),
        }
    }
}

impl<S> fmt::Debug for StatefulShares<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StatefulShares")
            .field("count", &self.states.len())
            .finish_non_exhaustive()
    }
}
