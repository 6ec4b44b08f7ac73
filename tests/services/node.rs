//! The two ways in which a process drives its node, as the manual shows them.

use futures::channel::oneshot;
use futures::{FutureExt, StreamExt, try_join};
use std::time::SystemTime;
use streamraft::register_election::ReplicaId;
use streamraft::transport::{Adapter, Mesh};
use streamraft::{Leadership, RegisterMessage, RegisterNode, Replica, Schedule, Shares};

pub(crate) enum Node {
    Replica(Replica),
    /// Driven by `stop_on` and two `forward`s.
    Bare(Box<(RegisterNode, Mesh<ReplicaId, RegisterMessage>)>),
}

impl Node {
    pub(crate) fn leadership(&self) -> Leadership {
        match self {
            Self::Replica(replica) => replica.leadership(),
            Self::Bare(parts) => parts.0.leadership(),
        }
    }

    pub(crate) fn shares(&mut self, count: u32) -> Shares {
        match self {
            Self::Replica(replica) => replica.shares(count).unwrap(),
            Self::Bare(parts) => parts.0.shares(count).unwrap(),
        }
    }

    pub(crate) fn schedule(
        &mut self,
        name: &str,
        calendar: impl Fn(SystemTime) -> Option<SystemTime> + Send + Sync + 'static,
    ) -> Schedule {
        match self {
            Self::Replica(replica) => replica.schedule(name, calendar).unwrap(),
            Self::Bare(parts) => parts.0.schedule(name, calendar).unwrap(),
        }
    }

    pub(crate) async fn run(self, jobs: impl Future, stopped: oneshot::Receiver<()>) {
        match self {
            Self::Replica(replica) => {
                let jobs = jobs.then(|_| std::future::pending::<()>());
                replica.run(jobs, stopped).await.unwrap();
            }
            Self::Bare(parts) => {
                let (node, mesh) = *parts;
                let node = node.stop_on(stopped);
                let (to_peers, from_peers) = Adapter::new(&node, mesh).split();
                let (to_node, from_node) = node.split();
                let (outgoing, incoming) =
                    (from_node.forward(to_peers), from_peers.forward(to_node));
                let Ok(_) = try_join!(outgoing, incoming, jobs.map(Ok));
            }
        }
    }
}
