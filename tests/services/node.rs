//! The two ways in which a process drives its node, as the manual shows them.

use futures::channel::{mpsc, oneshot};
use futures::future::Either;
use futures::future::select;
use futures::{FutureExt, StreamExt, try_join};
use std::pin::pin;
use std::time::SystemTime;
use streamraft::register_election::ReplicaId;
use streamraft::transport::{Adapter, Mesh};
use streamraft::{
    Command, Leadership, RegisterMessage, RegisterNode, Replica, ReplicaError, Schedule, Shares,
};

/// What the application tells its node about itself.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Report {
    Fit(bool),
    Priority(u64),
}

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

    /// Returns whether the node has claimed that its stop has saved all changes. A bare node does not tell.
    pub(crate) async fn run(
        self,
        jobs: impl Future,
        stopped: oneshot::Receiver<()>,
        reports: mpsc::UnboundedReceiver<Report>,
    ) -> bool {
        match self {
            Self::Replica(replica) => {
                let jobs = jobs.then(|_| std::future::pending::<()>());
                let handle = replica.handle();
                let reports = reports.for_each(async |report| match report {
                    Report::Fit(is_fit) => handle.set_fit(is_fit),
                    Report::Priority(_) => unreachable!("a `Replica` has no priority"),
                });
                match select(pin!(reports), pin!(replica.run(jobs, stopped))).await {
                    Either::Left(_) | Either::Right((Err(ReplicaError::Unsaved), _)) => false,
                    Either::Right((result, _)) => result.map(|()| true).unwrap(),
                }
            }
            Self::Bare(parts) => {
                let (node, mesh) = *parts;
                let node = node.stop_on(stopped);
                let handle = node.handle();
                let reports = reports.for_each(async |report| {
                    let command = match report {
                        Report::Fit(is_fit) => Command::SetFit(is_fit),
                        Report::Priority(priority) => Command::SetPriority(priority),
                    };
                    // The node may have stopped.
                    let _ = handle.send(command).await;
                });
                let (to_peers, from_peers) = Adapter::new(&node, mesh).split();
                let (to_node, from_node) = node.split();
                let (outgoing, incoming) =
                    (from_node.forward(to_peers), from_peers.forward(to_node));
                let run = async {
                    let Ok(_) = try_join!(outgoing, incoming, jobs.map(Ok));
                };
                select(pin!(reports), pin!(run)).await;
                false
            }
        }
    }
}
