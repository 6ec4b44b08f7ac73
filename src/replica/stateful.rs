//! [`StatefulShares`]: one [`Stateful`] for each share.

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use super::Shares;
use super::shares::join_all;
use crate::leadership::{Term, Token};
use crate::serving::activation::{BoxError, activate};
use crate::serving::stateful::{StateGuard, StateRoute, Stateful};
use crate::serving::{route::RouteError, saver::SaveCall};

/// State that is divided into shares. Each part lives in the memory of its share's owner, and moves with the share.
///
/// Created by [`Shares::with_cache`] or [`Shares::with_write_behind`]. See [the guide](crate::guide::divide_work#keep-state-in-the-owners-memory). Clones refer to the same state.
/// [`Stateful`] describes handovers, reloads and saves.
#[must_use = "the state is reachable only through this value"]
pub struct StatefulShares<S> {
    shares: Shares,
    states: Arc<[Stateful<S>]>,
}

impl Shares {
    /// Keeps a [cache](crate::guide::divide_work#keep-state-in-the-owners-memory) for each share in the memory of its owner, like
    /// [`Leadership::with_cache`](crate::Leadership::with_cache). `load` also receives the number of the share.
    pub fn with_cache<S, L>(
        &self,
        load: L,
    ) -> (StatefulShares<S>, impl Future<Output = ()> + use<S, L>)
    where
        L: AsyncFn(u32, Token) -> Result<S, BoxError>,
    {
        self.activate(None, load, async |_, _, _: &S| Ok(()))
    }

    /// Like [`Leadership::with_write_behind`](crate::Leadership::with_write_behind), so **a crash loses the changes of about one `interval`**.
    /// Each function also receives the number of the share.
    pub fn with_write_behind<S, T, L, C, V>(
        &self,
        interval: Duration,
        load: L,
        copy: C,
        store: V,
    ) -> (
        StatefulShares<S>,
        impl Future<Output = ()> + use<S, T, L, C, V>,
    )
    where
        L: AsyncFn(u32, Token) -> Result<S, BoxError>,
        C: Fn(u32, &S, SaveCall) -> T,
        V: AsyncFn(u32, T, SaveCall) -> Result<(), BoxError>,
    {
        let save = async move |share, call, it: &S| store(share, copy(share, it, call), call).await;
        self.activate(Some(interval), load, save)
    }

    fn activate<S, L, V>(
        &self,
        interval: Option<Duration>,
        load: L,
        save: V,
    ) -> (StatefulShares<S>, impl Future<Output = ()> + use<S, L, V>)
    where
        L: AsyncFn(u32, Token) -> Result<S, BoxError>,
        V: AsyncFn(u32, SaveCall, &S) -> Result<(), BoxError>,
    {
        let (load, save, siblings) = (Arc::new(load), Arc::new(save), Arc::default());
        let (states, jobs): (Vec<_>, _) = self
            .views()
            .map(|(number, view)| {
                let (load, save) = (Arc::clone(&load), Arc::clone(&save));
                activate(
                    view,
                    Arc::clone(&siblings),
                    interval,
                    async move |token| load(number, token).await,
                    async move |call, state: &S| save(number, call, state).await,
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

    /// Gives a share's job the state of its own share, even during a planned handover, which keeps the job's last change. See
    /// [`Stateful::access`].
    ///
    /// # Errors
    /// Fails like [`Stateful::access`], for example if the `Term` is the leader's.
    pub async fn access(&self, term: &Term) -> Result<StateGuard<S>, RouteError> {
        let state = term.share().and_then(|number| self.get(number));
        let state = state.ok_or_else(|| RouteError::foreign_term(term))?;
        state.access(term).await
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
