//! [`Admin::transfer`]: finds the leader, asks it to hand over, and waits until its successor leads.

use std::fmt;

use tokio::time::{Instant, sleep};

use super::link::{Link, UNREADABLE};
use super::status::Cluster;
use super::{Admin, RETRY_PAUSE, Report, no_leader, reports};
use crate::replica::config::parse::tidy;
use crate::replicated::RequestError;
use crate::replicated::remote::Request;
use crate::types::error::debug_as_display;
use crate::types::id::NodeId;

/// The reason why [`Admin::transfer`] has not moved the leadership.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum TransferError {
    /// The transfer has not begun, so the leader and its job are unaffected.
    Refused(String),
    /// The transfer may have begun, but the successor was not seen to lead. The job may have been restarted.
    Failed(String),
}

impl fmt::Display for TransferError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(cause) => write!(f, "the transfer was refused: {cause}"),
            Self::Failed(cause) => write!(f, "the transfer has failed: {cause}"),
        }
    }
}

impl std::error::Error for TransferError {}

debug_as_display!(TransferError);

impl Admin {
    /// Moves the leadership to the voter `to`, or else to the best successor. Returns that node's id once it leads.
    ///
    /// The leader first lets its job [drain](crate::ReplicaConfig::drain_timeout), and writes continue meanwhile. If `to` already leads,
    /// nothing changes. If the future is dropped, the transfer may still happen.
    ///
    /// # Errors
    /// Fails if there is no leader, if `to` is not a voter or may not lead, or if the successor is unreachable, stopping, or far
    /// behind in storing or applying its log. The leader then keeps its leadership.
    pub async fn transfer(&self, to: Option<&str>) -> Result<NodeId, TransferError> {
        let to = to.map(|it| NodeId::new(tidy(it))).transpose();
        let to = to.map_err(|error| TransferError::Refused(error.to_string()))?;
        let successor = self.start_transfer(to).await?;
        let led = self.await_leadership(&successor).await;
        led.map(|()| successor).map_err(TransferError::Failed)
    }

    /// Returns the successor once the leader has stepped down.
    async fn start_transfer(&self, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        let deadline = Instant::now() + self.timeout();
        loop {
            // The leader of a smaller cluster in the same list is not ready, and must not end the search.
            let is_wanted = |it: &Report| it.is_leader() && it.unready.is_none();
            let answers = self.survey(self.search_time(), is_wanted).await;
            let answers = answers.map_err(TransferError::Refused)?;
            let cluster = Cluster::of(&answers);
            let leader =
                reports(&answers).find(|(_, it)| it.is_leader() && !cluster.is_foreign(it));
            let cause = match leader {
                None => no_leader(&answers),
                Some((link, _)) => match self.order_transfer(link, to.clone()).await {
                    Ok(successor) => return Ok(successor),
                    Err(RequestError::Unavailable(cause)) => format!("{link}: {cause}"),
                    // A second request could move the leadership twice.
                    Err(RequestError::Unknown(cause)) => return Err(TransferError::Failed(cause)),
                    Err(error) => return Err(TransferError::Refused(error.cause().to_owned())),
                },
            };
            if Instant::now() >= deadline {
                return Err(TransferError::Refused(cause));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn order_transfer(
        &self,
        link: &Link,
        to: Option<NodeId>,
    ) -> Result<NodeId, RequestError> {
        if let Link::Local(.., control) = link {
            return control.transfer(to).await;
        }
        let (request, max_silence) = (Request::Transfer { to }, self.max_silence());
        let (successor, _) = link.ask(&self.service, &request, max_silence).await?;
        postcard::from_bytes(&successor).map_err(|_| RequestError::Unknown(UNREADABLE.to_owned()))
    }

    async fn await_leadership(&self, successor: &NodeId) -> Result<(), String> {
        let began = Instant::now();
        loop {
            // A third node may be frozen, so the successor's answer ends the wait. If that is not a yes, the next round hears the others.
            let is_early = began.elapsed() < self.search_time();
            let is_wanted = |it: &Report| it.has_lease || is_early && it.id == *successor;
            let answers = self.survey(self.search_time(), is_wanted).await?;
            // The successor may be unlisted or out of reach, or serve no operators.
            let is_silent = reports(&answers).all(|(_, it)| it.id != *successor);
            // A follower that has missed an election may still name the successor from an earlier term.
            let newest = reports(&answers).map(|(_, it)| it.term).max();
            let is_named = |it: &Report| {
                is_silent && Some(it.term) == newest && it.leader.as_ref() == Some(successor)
            };
            match reports(&answers).find(|(_, it)| it.has_lease || is_named(it)) {
                Some((_, it)) if it.leader.as_ref() == Some(successor) => return Ok(()),
                Some((_, it)) => {
                    return Err(format!(
                        "{successor} has not taken over, and {} leads: see the logs of both nodes",
                        it.id
                    ));
                }
                None if began.elapsed() >= self.timeout() => {
                    return Err(format!(
                        "the leader has stepped down, but {successor} does not lead after {:?}: see its log",
                        self.timeout()
                    ));
                }
                None => sleep((began.elapsed() / 4).clamp(RETRY_PAUSE / 10, RETRY_PAUSE)).await,
            }
        }
    }
}
