//! [`ClusterStatus`]: combines what the nodes say about themselves.
//!
//! Absent here: sockets and clocks.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Answer, failures, reports};
use crate::types::id::NodeId;
use crate::types::membership::Membership;

/// A node's description of itself, as the content of its response. A later release can append fields.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::replicated) struct Report {
    pub(in crate::replicated) id: NodeId,
    pub(in crate::replicated) version: String,
    pub(in crate::replicated) executable: u64,
    pub(in crate::replicated) max_rules: u32,
    /// The newest rules that the node knows to be active.
    pub(in crate::replicated) rules: u32,
    pub(in crate::replicated) term: u64,
    pub(in crate::replicated) leader: Option<NodeId>,
    /// The node leads, and may run its job.
    pub(in crate::replicated) has_lease: bool,
    pub(in crate::replicated) membership: Membership<NodeId>,
    pub(in crate::replicated) disk: u32,
    /// The highest commit index that the node has heard of.
    pub(in crate::replicated) commit: u64,
    pub(in crate::replicated) applied: u64,
    pub(in crate::replicated) position: Option<String>,
    /// Why the node is not ready.
    pub(in crate::replicated) unready: Option<String>,
}

impl Report {
    pub(super) fn is_leader(&self) -> bool {
        self.leader.as_ref() == Some(&self.id)
    }
}

/// The state of a cluster, as its nodes have described it. Returned by [`Admin::status`](super::Admin::status).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The leader. If it has not answered itself, other nodes have named it.
    pub leader: Option<NodeId>,
    /// The newest version of the [rules](crate::guide::replicated_state#change-the-rules) that a node knows to be active.
    pub rules: u32,
    /// The members, and the other nodes in the peer list, sorted by id.
    pub members: Vec<MemberStatus>,
    /// The value of [`RECOVER_FROM`](crate::guide::replicated_state#recover-with-the-remaining-logs), if there is no leader and
    /// no majority of the voters has answered with their disks. **The silent voters may only be unreachable**, so check that before you
    /// use it.
    pub recover_from: Option<String>,
}

/// One node in a [`ClusterStatus`]. The fields that only the node itself knows are `None` if it has not answered.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The node's id.
    pub id: NodeId,
    /// The address at which the node was asked.
    pub address: Option<String>,
    /// The node's place in the cluster.
    pub role: Role,
    /// Whether the node has answered.
    pub answers: bool,
    /// Whether the node has answered that it [is ready](crate::replicated::ReplicatedHandle::is_ready).
    pub is_ready: bool,
    /// Why the node is not ready, or has not answered.
    pub reason: Option<String>,
    /// Identifies the node's executable. Nodes that run the same file have the same value.
    pub release: Option<String>,
    /// The version of streamraft in that executable.
    pub version: Option<String>,
    /// The [`RULES`](crate::replicated::StateMachine::RULES) of that executable.
    pub max_rules: Option<u32>,
    /// The index of the last entry that the node has applied.
    pub applied: Option<u64>,
    /// How many committed entries the node has not applied. The nodes answer at slightly different times, so under load even the
    /// leader can lag a little.
    pub lag: Option<u64>,
    /// The node's log position, in the form that `RECOVER_FROM` takes.
    pub position: Option<String>,
}

/// The place of a node in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Role {
    /// The voter that leads.
    Leader,
    /// A voter that does not lead.
    Voter,
    /// A member that receives the log, but has no vote.
    Learner,
    /// A node that has not joined yet. That includes a former voter with a new disk.
    Joining,
    /// A node that the cluster has removed.
    Removed,
    /// A node that belongs to [another cluster](crate::replicated#several-clusters-in-one-list) of the same name.
    Foreign,
    /// A silent node, if no node that has answered belongs to a cluster.
    Unknown,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Leader => "leader",
            Self::Voter => "voter",
            Self::Learner => "learner",
            Self::Joining => "joining",
            Self::Removed => "removed",
            Self::Foreign => "foreign",
            Self::Unknown => "unknown",
        })
    }
}

/// The cluster to which most of the answering nodes belong.
pub(super) struct Cluster<'a> {
    reports: Vec<&'a Report>,
    /// The newest one. `None`: no node belongs to a cluster, so each only has its own peer list.
    membership: Option<&'a Membership<NodeId>>,
}

impl<'a> Cluster<'a> {
    pub(super) fn of(answers: &'a [Answer<'a>]) -> Self {
        let all = || reports(answers).map(|(_, it)| it);
        let of_cluster = |id| all().filter(move |it| it.membership.cluster_id == id);
        let founded = all().map(|it| &it.membership).filter(|it| it.is_founded());
        let membership = founded.max_by_key(|it| (of_cluster(it.cluster_id).count(), it.version));
        let reports = membership.iter().flat_map(|it| of_cluster(it.cluster_id));
        Self {
            reports: reports.collect(),
            membership,
        }
    }

    pub(super) fn is_foreign(&self, report: &Report) -> bool {
        let ours = self.membership.map(|it| it.cluster_id);
        report.membership.is_founded() && ours != Some(report.membership.cluster_id)
    }

    /// Followers remember a leader for a while, so the word of that node itself counts more.
    fn leader(&self, answers: &[Answer<'_>]) -> Option<&'a NodeId> {
        let is_denied = |leader: &NodeId, term| {
            let own = reports(answers).find(|(_, it)| it.id == *leader);
            own.is_some_and(|(_, it)| !it.is_leader() && (it.term >= term || !self.has(it)))
        };
        let named = (self.reports.iter()).filter_map(|it| Some((it.term, it.leader.as_ref()?)));
        let (term, leader) = named.max()?;
        (!is_denied(leader, term)).then_some(leader)
    }

    fn has(&self, report: &Report) -> bool {
        (self.membership).is_some_and(|it| it.cluster_id == report.membership.cluster_id)
    }

    fn has_vote(&self, report: &Report) -> bool {
        self.has(report) && (self.membership).is_some_and(|it| it.has_vote(&report.id, report.disk))
    }

    fn role(&self, id: &NodeId, report: Option<&Report>) -> Role {
        match (self.membership, report) {
            (None, None) => Role::Unknown,
            (_, Some(it)) if self.is_foreign(it) => Role::Foreign,
            (_, Some(it)) if !self.has(it) => Role::Joining,
            (Some(all), _) if all.is_voter(id) && report.is_none_or(|it| self.has_vote(it)) => {
                Role::Voter
            }
            (Some(all), _) if all.learners.contains(id) => Role::Learner,
            (Some(all), Some(it)) if !all.target.contains(id) && it.applied > 0 => Role::Removed,
            _ => Role::Joining,
        }
    }

    fn recover_from(&self) -> Option<String> {
        let survivors = self.reports.iter().filter(|it| self.has_vote(it));
        let survivors = BTreeSet::from_iter(survivors.map(|it| match &it.position {
            Some(position) => format!("{}={position}", it.id),
            None => it.id.to_string(),
        }));
        let is_minority = (1..self.membership?.quorum()).contains(&survivors.len());
        is_minority.then(|| Vec::from_iter(survivors).join(","))
    }
}

impl ClusterStatus {
    pub(super) fn new(answers: &[Answer<'_>]) -> Self {
        let cluster = Cluster::of(answers);
        let leader = cluster.leader(answers);
        let commit = cluster.reports.iter().map(|it| it.commit).max();
        let members = (cluster.membership.iter())
            .flat_map(|it| it.voters.iter().chain(&it.learners).chain(&it.target));
        let listed = answers.iter().filter_map(|(link, _)| link.id());
        let answered = reports(answers).map(|(_, it)| &it.id);
        let ids = BTreeSet::from_iter(members.chain(listed).chain(answered).chain(leader));
        let member = |id: &NodeId| {
            let answer = answers.iter().find(|(link, answer)| match answer {
                Ok(report) => report.id == *id,
                Err(_) => link.id() == Some(id),
            });
            let report = answer.and_then(|(_, it)| it.as_ref().ok());
            let reason = match answer {
                Some((_, Ok(report))) => report.unready.clone(),
                Some((_, Err(cause))) => Some(cause.clone()),
                None => Some(unasked(answers)),
            };
            let comparable = report.filter(|it| !cluster.is_foreign(it));
            MemberStatus {
                id: id.clone(),
                address: answer.and_then(|(it, _)| it.address().map(str::to_owned)),
                role: match leader == Some(id) {
                    true => Role::Leader,
                    false => cluster.role(id, report),
                },
                answers: report.is_some(),
                is_ready: reason.is_none(),
                reason,
                release: report.map(|it| format!("{:08x}", it.executable >> 32)),
                version: report.map(|it| it.version.clone()),
                max_rules: report.map(|it| it.max_rules),
                applied: report.map(|it| it.applied),
                lag: comparable.and_then(|it| Some(commit?.saturating_sub(it.applied))),
                position: report.and_then(|it| it.position.clone()),
            }
        };
        Self {
            leader: leader.cloned(),
            rules: cluster.reports.iter().map(|it| it.rules).max().unwrap_or(1),
            members: ids.into_iter().map(member).collect(),
            recover_from: (cluster.recover_from()).filter(|_| leader.is_none()),
        }
    }
}

/// The reason for a member to which no address is known to lead. It may be behind an address for clients that is silent.
fn unasked(answers: &[Answer<'_>]) -> String {
    let is_anonymous = |(link, answer): &Answer<'_>| link.id().is_none() && answer.is_err();
    match answers.iter().any(is_anonymous) {
        true => failures(answers),
        false => "none of the addresses leads to this member: add its address".to_owned(),
    }
}
