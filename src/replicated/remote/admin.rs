//! [`Admin`]: the status, members, backups and transfers, for a program that does not know the state's type.
//!
//! Operators speak the [client protocol](super), with one request on each connection. They connect to the port for peers, so a service
//! needs no further listener, and any node tells them the other addresses.

mod backup;
pub(in crate::replicated) mod contact;
mod fuzz;
mod link;
mod members;
mod report;
mod server;
mod settings;
mod status;
mod survey;
mod transfer;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use self::link::Link;
use crate::replicated::untyped::{DEFAULT_TIMEOUT, MAX_TIMEOUT};
use crate::replicated::{ReplicatedHandle, RequestError, StateMachine};
use crate::transport::OperatorDialer;
use crate::types::id::NodeId;

pub use fuzz::__decode_messages;
pub(in crate::replicated) use report::{Details, Report};
pub(in crate::replicated) use server::{OperatorServer, own_report};
pub use status::{ClusterStatus, MemberStatus, Role};
pub use transfer::TransferError;

/// How long a status waits for a silent node.
const STATUS_WAIT: Duration = Duration::from_millis(1_500);

/// The pause before the nodes are asked again for a leader.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Shows, resizes, backs up and hands over a replicated state from another process. It does not need the state's type, and the service
/// needs no code for it. The commands `streamraft status`, `members`, `backup` and `transfer` make these calls.
///
/// ```no_run
/// use streamraft::replicated::Admin;
///
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let bank = Admin::from_env("BANK")?; // BANK_PEERS and BANK_PEERS_SECRET
/// for member in bank.status().await?.members {
///     println!("{} is {}, and lags by {:?} entries", member.id, member.role, member.lag);
/// }
/// bank.backup("/backups/bank").await?;
/// println!("{} leads", bank.transfer(None).await?);
/// # Ok(()) }
/// ```
///
/// It needs the address of one running node, which tells it the others. It proves what a peer proves: the peers' secret, or the
/// certificate of a member.
/// So a cluster without either admits every operator that reaches it, as it admits every peer. A node without a peer list stores its
/// address and a random secret in its data directory, for its own user. A single node with a fixed port needs a secret or certificates.
/// With [the clients' secret](Self::for_clients), only the status is available.
///
/// An `Admin` keeps no connections and spawns no tasks.
#[derive(Clone)]
pub struct Admin {
    service: Arc<str>,
    links: Arc<[Link]>,
    /// `None` with the clients' secret.
    dialer: Option<Arc<OperatorDialer>>,
    timeout: Option<Duration>,
    progress: Option<Arc<dyn Fn(u64, u64) + Send + Sync>>,
}

/// The report of the node behind a link, or the reason why there is none.
type Answer = (Link, Result<Report, String>);

impl Admin {
    /// Returns an `Admin` with another time limit. A [status](Self::status) waits that long for a silent node, instead of 1.5 s. The
    /// other calls wait that long for a leader, or for a node that has fallen silent, instead of 10 s. No limit applies while a node
    /// drains its job, catches up, or encodes or sends a backup.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            timeout: Some(timeout.min(MAX_TIMEOUT)),
            ..self.clone()
        }
    }

    /// Returns the name of the service.
    #[must_use]
    pub fn service(&self) -> &str {
        &self.service
    }

    /// Asks all nodes at once, and returns the state of the cluster. It works without a majority, and waits 1.5 s for a silent node.
    ///
    /// # Errors
    /// Fails if no node answers. The error has the cause for each address.
    pub async fn status(&self) -> Result<ClusterStatus, RequestError> {
        let wait = self.timeout.unwrap_or(STATUS_WAIT);
        let answers = self.survey(wait, |_| false).await;
        let answers = answers.map_err(RequestError::Unavailable)?;
        Ok(ClusterStatus::new(&answers))
    }

    fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(DEFAULT_TIMEOUT)
    }

    /// How long a node may be silent during a request. It sends keepalives while it works.
    fn max_silence(&self) -> Duration {
        self.timeout().max(STATUS_WAIT)
    }

    /// How long a search for a suitable node waits for silent ones.
    fn search_time(&self) -> Duration {
        (self.timeout() / 4).max(STATUS_WAIT)
    }
}

fn reports(answers: &[Answer]) -> impl Iterator<Item = (&Link, &Report)> {
    (answers.iter()).filter_map(|(link, answer)| Some((link, answer.as_ref().ok()?)))
}

/// Why nodes have not answered. Those with the same cause are named together.
fn failures(answers: &[Answer]) -> String {
    let mut causes: Vec<(String, &String)> = Vec::new();
    for (link, answer) in answers {
        let Err(cause) = answer else { continue };
        match causes.iter_mut().find(|(_, known)| *known == cause) {
            Some((links, _)) => *links = format!("{links}, {link}"),
            None => causes.push((link.to_string(), cause)),
        }
    }
    let causes = causes.iter().map(|(links, it)| format!("{links}: {it}"));
    Vec::from_iter(causes).join("; ")
}

/// Explains why a call that needs a leader has found none.
fn no_leader(answers: &[Answer]) -> String {
    let named = reports(answers).find_map(|(_, it)| it.leader.as_ref());
    let problem = match named {
        Some(leader) => format!("the leader {leader} does not answer"),
        None => "the cluster has no leader".to_owned(),
    };
    match failures(answers) {
        failures if failures.is_empty() => problem,
        failures => format!("{problem} ({failures})"),
    }
}

impl fmt::Debug for Admin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = Vec::from_iter(self.links.iter().map(Link::to_string));
        f.debug_struct("Admin")
            .field("service", &self.service)
            .field("nodes", &nodes)
            .finish_non_exhaustive()
    }
}

const NOT_REPLICATED: &str = "only the handle of a `Replicated` can reach the other nodes: on a `Raft`, call `state` or `transfer`";

impl<T: StateMachine> ReplicatedHandle<T> {
    /// Asks this node and its peers, and returns the state of the cluster, as [`Admin::status`] does. Each call connects to all peers, so
    /// use [`is_ready`](Self::is_ready) for a probe.
    ///
    /// # Errors
    /// Fails if no node answers, or if the handle does not belong to a [`Replicated`](crate::replicated::Replicated).
    pub async fn status(&self) -> Result<ClusterStatus, RequestError> {
        let invalid = || RequestError::Invalid(NOT_REPLICATED.to_owned());
        self.node.admin.as_ref().ok_or_else(invalid)?.status().await
    }

    /// Moves the leadership, as [`Admin::transfer`] does. It works on any node. Do not await it in the leader's job, because the transfer
    /// waits for that job to end.
    ///
    /// # Errors
    /// Fails like [`Admin::transfer`], or if the handle does not belong to a [`Replicated`](crate::replicated::Replicated).
    pub async fn transfer(&self, to: Option<&str>) -> Result<NodeId, TransferError> {
        let refused = || TransferError::Refused(NOT_REPLICATED.to_owned());
        let admin = self.node.admin.as_ref().ok_or_else(refused)?;
        admin.with_timeout(self.node.timeout).transfer(to).await
    }
}
