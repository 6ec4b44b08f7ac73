//! [`Admin::add_member`] and [`Admin::remove_member`]: ask the leader for a change, and wait until the running nodes have stored it.

use tokio::time::{Instant, sleep, timeout};

use super::link::{Link, UNREADABLE};
use super::status::Cluster;
use super::{Admin, Answer, NOT_REPLICATED, RETRY_PAUSE, Report, STATUS_WAIT, no_leader, reports};
use crate::replica::config::parse::{entries, tidy};
use crate::replica::config::parse_member;
use crate::replicated::members::{Change, Progress};
use crate::replicated::remote::Request;
use crate::replicated::{ReplicatedHandle, RequestError, StateMachine};
use crate::types::id::NodeId;

impl Admin {
    /// Adds a node, which is given like an entry of the peer list: as `ID=HOST:PORT` or `HOST:PORT`. Returns when that node is a ready
    /// voter, and the running nodes have stored its address. No other node needs a restart.
    ///
    /// Start the node first, with an empty disk and a list of itself and the members. It gets its vote once it has caught up, and no time
    /// limit applies while it does. For a node that is a member already, the call only sets the address, so it is safe to repeat.
    ///
    /// # Errors
    /// Fails if there is no leader, if the node does not answer or belongs to another cluster, or if a running node has streamraft 0.3.
    /// If the change [may have been applied](RequestError::may_have_been_applied), or if the future is dropped, it can still complete.
    /// Repeat the call to wait for it, or remove the node to cancel it.
    pub async fn add_member(&self, member: &str) -> Result<(), RequestError> {
        let parsed = match &entries(member)[..] {
            [entry] => parse_member(entry),
            _ => Err("expected one node, as ID=HOST:PORT".to_owned()),
        };
        let (id, address) =
            parsed.map_err(|it| RequestError::Invalid(format!("{member:?}: {it}")))?;
        self.change(id, Some(address)).await
    }

    /// Removes a node, whether it runs or not. Returns when a majority has confirmed that, so that you can stop the node. A leader first
    /// hands over. The call is safe to repeat.
    ///
    /// # Errors
    /// Fails like [`add_member`](Self::add_member), if the node is no member, or if no majority of the remaining nodes is running.
    pub async fn remove_member(&self, id: &str) -> Result<(), RequestError> {
        let id = NodeId::new(tidy(id)).map_err(|it| RequestError::Invalid(it.to_string()))?;
        self.change(id, None).await
    }

    async fn change(&self, id: NodeId, address: Option<String>) -> Result<(), RequestError> {
        if self.dialer.is_none() {
            let problem = "the clients' secret changes no members: use the peers' secret";
            return Err(RequestError::Invalid(problem.to_owned()));
        }
        let mut change = Change {
            id,
            address,
            accepted: None,
        };
        let (mut deadline, mut may_have_begun) = (Instant::now() + self.timeout(), false);
        loop {
            let error = match self.ask_leader(&change).await {
                Ok((progress, reports)) => {
                    (change.accepted, may_have_begun) = (Some(progress.accepted), true);
                    if progress.is_advancing {
                        deadline = Instant::now() + self.timeout();
                    }
                    match unfinished(&change, progress, &reports) {
                        Some(cause) => RequestError::Unavailable(cause),
                        None => return Ok(()),
                    }
                }
                Err(error) => error,
            };
            may_have_begun |= error.may_have_been_applied();
            if matches!(error, RequestError::Invalid(_)) || Instant::now() >= deadline {
                return Err(match may_have_begun {
                    true => RequestError::Unknown(error.cause().to_owned()),
                    false => error,
                });
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Also returns the reports of the cluster's nodes from just before the request.
    async fn ask_leader(&self, change: &Change) -> Result<(Progress, Vec<Report>), RequestError> {
        // A change takes several rounds, and the node to be replaced may be frozen.
        let wait = (self.timeout() / 8).clamp(STATUS_WAIT, STATUS_WAIT * 4);
        let answers = self.survey(wait, |_| false).await;
        let answers = answers.map_err(RequestError::Unavailable)?;
        let cluster = Cluster::of(&answers);
        let ours = || reports(&answers).filter(|(_, it)| !cluster.is_foreign(it));
        let leaders = ours().filter(|(_, it)| it.is_leader());
        let leader = leaders.max_by_key(|(_, it)| it.term);
        let (link, _) = leader.ok_or_else(|| RequestError::Unavailable(no_leader(&answers)))?;
        if change.accepted.is_none() {
            ours().try_for_each(|(_, it)| check_release(it))?;
            self.check_new_node(change, &answers).await?;
        }
        let progress = match link {
            Link::Local(.., control) => control.change(change.clone()).await?,
            _ => {
                let request = Request::Members(change.clone());
                let (progress, _) = link
                    .ask(&self.service, &request, self.max_silence())
                    .await?;
                let progress = postcard::from_bytes(&progress);
                progress.map_err(|_| RequestError::Unknown(UNREADABLE.to_owned()))?
            }
        };
        Ok((progress, ours().map(|(_, it)| it.clone()).collect()))
    }

    /// A mistyped address must not enter the cluster, where it would hold up later changes.
    async fn check_new_node(
        &self,
        change: &Change,
        answers: &[Answer],
    ) -> Result<(), RequestError> {
        let (Some(address), Some(dialer)) = (&change.address, &self.dialer) else {
            return Ok(());
        };
        let link = Link::Peer(change.id.clone(), address.clone(), dialer.clone());
        let report = timeout(self.search_time(), link.report(&self.service)).await;
        let report = report.unwrap_or_else(|_| Err("it does not answer".to_owned()));
        let report = report.map_err(|cause| {
            RequestError::Unavailable(format!(
                "the new node must run, with a list of itself and the members, but cannot be asked: {link}: {cause}"
            ))
        })?;
        // If the new node has founded a cluster by mistake, and is in the operator's list, it can pass for the right cluster.
        let cluster_of = |it: &Report| {
            it.membership
                .is_founded()
                .then_some(it.membership.cluster_id)
        };
        let mut clusters = reports(answers).filter_map(|(_, it)| cluster_of(it));
        if cluster_of(&report).is_some_and(|own| clusters.any(|it| it != own)) {
            return Err(RequestError::Invalid(format!(
                "{link} belongs to another cluster: stop it, move its log aside, and start it with a list of itself and the members"
            )));
        }
        check_release(&report)
    }
}

fn check_release(report: &Report) -> Result<(), RequestError> {
    match report.details {
        Some(_) => Ok(()),
        None => Err(RequestError::Invalid(format!(
            "{} runs streamraft {}, which changes members only through its peer list: update all nodes first",
            report.id, report.version
        ))),
    }
}

/// Why the call must not return yet. A node that is down or not ready learns of the change later, and must not hold it up.
fn unfinished(change: &Change, progress: Progress, reports: &[Report]) -> Option<String> {
    let id = &change.id;
    let lacks_change = |it: &&Report| {
        let details = it.details.as_ref().filter(|_| it.unready.is_none());
        details.is_some_and(|it| !it.is_stored || it.roster.edition(id) < Some(progress.edition))
    };
    let unready = match reports.iter().find(|it| it.id == *id) {
        Some(report) => report.unready.as_deref(),
        None => Some("it does not answer"),
    };
    let unready = (unready.filter(|_| change.address.is_some()))
        .map(|reason| format!("{id} is a voter, but not ready: {reason}"));
    let lagging = reports.iter().filter(|it| it.id != *id).find(lacks_change);
    let lagging = lagging.map(|it| format!("{} has not stored the addresses: see its log", it.id));
    progress.pending.or(unready).or(lagging)
}

impl<T: StateMachine> ReplicatedHandle<T> {
    /// Adds a node, as [`Admin::add_member`] does. It works on any member.
    ///
    /// # Errors
    /// Fails like [`Admin::add_member`], or if the handle does not belong to a [`Replicated`](crate::replicated::Replicated).
    pub async fn add_member(&self, member: &str) -> Result<(), RequestError> {
        self.admin()?.add_member(member).await
    }

    /// Removes a node, as [`Admin::remove_member`] does. Do not remove the leader in its own job, because it waits for that job to end.
    ///
    /// # Errors
    /// Fails like [`Admin::remove_member`], or if the handle does not belong to a [`Replicated`](crate::replicated::Replicated).
    pub async fn remove_member(&self, id: &str) -> Result<(), RequestError> {
        self.admin()?.remove_member(id).await
    }

    fn admin(&self) -> Result<Admin, RequestError> {
        let admin = self.node.admin.as_ref();
        let admin = admin.ok_or_else(|| RequestError::Invalid(NOT_REPLICATED.to_owned()))?;
        Ok(admin.with_timeout(self.node.timeout))
    }
}
