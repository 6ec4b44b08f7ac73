//! The former name of a [`Replica`] with a static peer list, so that released programs keep compiling.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_core::Stream;
use futures_sink::Sink;

use super::peers::PeersBackend;
use super::service::{Backend, Service};
use super::{Replica, ReplicaConfig, ReplicaError, ReplicaHandle};
use crate::config::Config;
use crate::leadership::Leadership;
use crate::register::Register;
use crate::store::{Durable, FileStore};
use crate::tiny_raft::TinyRaft;
use crate::transport::Mesh;
use crate::transport::driver::over::Over;
use crate::types::error::Error;
use crate::types::message::Command;
use crate::types::state::NodeState;
use crate::witness::Witnessed;

#[derive(Debug)]
#[must_use = "a replica does nothing unless it is polled"]
pub struct Member(Box<Service<PeersBackend>>);

impl Member {
    pub fn from_env(prefix: &str) -> Result<Self, ReplicaError> {
        Self::new(ReplicaConfig::from_env(prefix)?)
    }

    pub fn new(config: ReplicaConfig) -> Result<Self, ReplicaError> {
        Self::tuned(config, |election| election)
    }

    pub fn tuned(
        config: ReplicaConfig,
        tune: impl FnOnce(Config) -> Config,
    ) -> Result<Self, ReplicaError> {
        PeersBackend::open(config, tune).map(Self)
    }

    pub fn with_witness<R: Register>(
        config: ReplicaConfig,
        register: R,
        tune: impl FnOnce(Config) -> Config,
    ) -> Result<Self, ReplicaError> {
        PeersBackend::open_with_witness(config, register, tune).map(Self)
    }

    pub fn leadership(&self) -> Leadership {
        self.0.leadership.clone()
    }

    #[must_use]
    pub fn handle(&self) -> ReplicaHandle {
        self.0.handle()
    }

    pub fn get_ref(&self) -> &Over<Durable<TinyRaft, FileStore>, Witnessed<Mesh>> {
        &self.0.backend.node
    }

    pub async fn run(self, job: impl Future, shutdown: impl Future) -> Result<(), ReplicaError> {
        Replica::from(self).run(job, shutdown).await
    }

    pub async fn stop_signal() {
        Replica::stop_signal().await;
    }
}

#[doc(hidden)]
impl From<Member> for Replica {
    fn from(member: Member) -> Self {
        Self(member.0)
    }
}

impl Stream for Member {
    type Item = Result<NodeState, ReplicaError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next(cx)
    }
}

impl Sink<Command> for Member {
    type Error = Error;

    fn poll_ready(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.0.backend.poll_ready(cx)
    }

    fn start_send(mut self: Pin<&mut Self>, command: Command) -> Result<(), Error> {
        self.0.backend.start_send(command)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.0.backend.poll_close(cx)
    }
}
