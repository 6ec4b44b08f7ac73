//! The entry points of the simulation of whole services in `tests/services`. They are not part of the public API.

use std::future::{Future, Ready};
use std::io;
use std::time::{Duration, SystemTime};

use futures_core::Stream;
use tokio::io::{AsyncRead, AsyncWrite};

use super::open::{Parts, mesh_builder};
use super::{RegisterBackend, RegisterNode};
use crate::register::Register;
use crate::replica::{Replica, ReplicaConfig, ReplicaError};
use crate::runtime::clock::script;
use crate::transport::PeerAddr;

impl Replica {
    /// Makes the seeds and the date of all replicas on this thread reproducible. Call it inside a runtime with a paused clock.
    #[doc(hidden)]
    pub fn begin_simulation(seed: u64, date: SystemTime) {
        script::begin(seed, date);
    }

    /// Creates a replica whose mesh runs on the given byte streams, and admits every peer. A `write_interval` of zero means no limit.
    #[doc(hidden)]
    pub fn simulated<D, T>(
        config: &ReplicaConfig,
        register: impl Register,
        write_interval: Duration,
        incoming: impl Stream<Item = io::Result<Ready<io::Result<T>>>> + Send + 'static,
        dial: impl FnMut(PeerAddr) -> D + Send + 'static,
    ) -> Result<Self, ReplicaError>
    where
        D: Future<Output = io::Result<T>> + Send + 'static,
        T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let parts = RegisterNode::simulated(config, register, write_interval, incoming, dial)?;
        let drain_timeout = config.limited_drain_timeout();
        Ok(Self(RegisterBackend::serve(parts, None, drain_timeout)))
    }
}

impl RegisterNode {
    /// Creates the node and the mesh of a simulated replica.
    #[doc(hidden)]
    pub fn simulated<D, T>(
        config: &ReplicaConfig,
        register: impl Register,
        write_interval: Duration,
        incoming: impl Stream<Item = io::Result<Ready<io::Result<T>>>> + Send + 'static,
        dial: impl FnMut(PeerAddr) -> D + Send + 'static,
    ) -> Result<Parts, ReplicaError>
    where
        D: Future<Output = io::Result<T>> + Send + 'static,
        T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let mut node = Self::new(config, register)?;
        node.set_write_interval(write_interval);
        let mesh = mesh_builder(config, config.service_name(), node.node_id());
        Ok((node, mesh.carrying().build_over(incoming, dial)?))
    }
}
