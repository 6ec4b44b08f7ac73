//! The settings of a mesh: their values, defaults and valid ranges.
//!
//! Absent here: their documentation, which is that of the builder's methods.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::time::Duration;

use bytes::BytesMut;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio_util::codec::Encoder;

use super::addr::PeerAddr;
use super::error::MeshBuildError;
use super::secret::{BadSecret, Secrets};
use super::system::Listen;
#[cfg(feature = "tls")]
use super::tls::Authenticator;
use crate::codec::{DEFAULT_MAX_FRAME_LEN, Hello, HelloCodec, Wire};
use crate::types::id::Id;
use crate::types::id_check::check_id;

/// The resolution of tokio's timer.
pub(super) const MIN_TIMEOUT: Duration = Duration::from_millis(1);

/// The longest timeout. Adding a few of them to an instant cannot overflow.
pub(super) const MAX_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

pub(super) const DEFAULT_MAX_PENDING: usize = 128;
pub(super) const DEFAULT_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
pub(super) const DEFAULT_MIN_BACKOFF: Duration = Duration::from_millis(20);
pub(super) const DEFAULT_MAX_BACKOFF: Duration = Duration::from_secs(1);

/// The settings of a mesh. [`MeshBuilder`](super::MeshBuilder) documents them.
#[derive(Clone, Debug)]
pub(super) struct MeshSettings<I> {
    pub(super) hello: Hello<I>,
    pub(super) listen: Option<Listen>,
    #[cfg(feature = "tls")]
    pub(super) tls: Option<Authenticator<I>>,
    #[cfg(all(feature = "file", feature = "register-election"))]
    pub(super) guard: Option<super::Guard<I>>,
    #[cfg(feature = "replicated")]
    pub(super) operators: Option<super::operators::OperatorGate<I>>,
    /// An error waits here until the mesh is built.
    pub(super) secrets: Result<Option<Secrets>, BadSecret>,
    /// The secret is set, if only to `none`.
    pub(super) has_secret_setting: bool,
    pub(super) peers: Vec<(I, PeerAddr)>,
    pub(super) max_pending: usize,
    pub(super) max_strangers: usize,
    pub(super) max_frame_len: usize,
    pub(super) handshake_timeout: Duration,
    /// Longer limits count for a handshake, in place of `handshake_timeout`.
    pub(super) is_far: bool,
    pub(super) idle_timeout: Duration,
    pub(super) min_backoff: Duration,
    pub(super) max_backoff: Duration,
    pub(super) report_transient: bool,
    /// `None`: the mesh reports no metrics by itself.
    #[cfg(feature = "metrics")]
    pub(super) label: Option<crate::diagnostics::metrics::ServiceLabel>,
    pub(super) seed: Option<u64>,
}

impl<I> MeshSettings<I> {
    pub(super) fn new(hello: Hello<I>) -> Self {
        Self {
            hello,
            listen: None,
            #[cfg(feature = "tls")]
            tls: None,
            #[cfg(all(feature = "file", feature = "register-election"))]
            guard: None,
            #[cfg(feature = "replicated")]
            operators: None,
            secrets: Ok(None),
            has_secret_setting: false,
            peers: Vec::new(),
            max_pending: DEFAULT_MAX_PENDING,
            max_strangers: 8,
            max_frame_len: DEFAULT_MAX_FRAME_LEN,
            handshake_timeout: DEFAULT_HANDSHAKE_TIMEOUT,
            is_far: false,
            idle_timeout: Duration::from_secs(5),
            min_backoff: DEFAULT_MIN_BACKOFF,
            max_backoff: DEFAULT_MAX_BACKOFF,
            report_transient: false,
            #[cfg(feature = "metrics")]
            label: None,
            seed: None,
        }
    }
}

impl<I: Id + Serialize + DeserializeOwned> MeshSettings<I> {
    /// Whether peers are asked for a certificate, a shared secret or a register's secret.
    pub(super) fn authenticates(&self) -> bool {
        #[cfg(feature = "tls")]
        if self.tls.is_some() {
            return true;
        }
        #[cfg(all(feature = "file", feature = "register-election"))]
        if self.guard.is_some() {
            return true;
        }
        self.secrets().is_some()
    }

    /// Checks that no two nodes have the same address.
    pub(super) fn check_addresses(&self) -> Result<(), MeshBuildError> {
        let by_id: BTreeMap<_, _> = self.peers.iter().map(|(id, addr)| (id, addr)).collect();
        let mut by_addr = HashMap::new();
        for (id, addr) in by_id {
            if let Some(other) = by_addr.insert(addr, id) {
                return Err(MeshBuildError::SharedAddress {
                    address: addr.clone(),
                    ids: [other, id].map(|id| format!("{id:?}")),
                });
            }
        }
        Ok(())
    }

    pub(super) fn check<M: Wire>(&self) -> Result<(), MeshBuildError> {
        let peers = self.peers.iter().map(|(id, _)| id);
        for id in [&self.hello.node_id].into_iter().chain(peers) {
            check_id(id).map_err(|reason| MeshBuildError::UnusableId { reason })?;
        }
        HelloCodec::new()
            .encode(self.hello.clone().carrying::<M>(), &mut BytesMut::new())
            .map_err(|source| MeshBuildError::Hello { source })?;
        self.check_secret()?;
        #[cfg(feature = "tls")]
        if let Some(authenticator) = &self.tls {
            authenticator.check_own(&self.hello.node_id)?;
        }
        let setting = |name, value: &dyn fmt::Debug, rule| MeshBuildError::Setting {
            name,
            value: format!("{value:?}"),
            rule,
        };
        if self.max_pending == 0 {
            return Err(setting("max_pending", &self.max_pending, "at least 1"));
        }
        let times = [
            ("handshake_timeout", self.handshake_timeout),
            ("idle_timeout", self.idle_timeout),
            ("the minimum of backoff", self.min_backoff),
            ("the maximum of backoff", self.max_backoff),
        ];
        for (name, value) in times {
            if !(MIN_TIMEOUT..=MAX_TIMEOUT).contains(&value) {
                return Err(setting(name, &value, "from 1 ms to 1 day"));
            }
        }
        if self.min_backoff > self.max_backoff {
            let backoff = (self.min_backoff, self.max_backoff);
            return Err(setting(
                "backoff",
                &backoff,
                "the minimum, then the maximum",
            ));
        }
        Ok(())
    }
}
