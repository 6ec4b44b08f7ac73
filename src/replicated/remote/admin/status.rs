//! [`ClusterStatus`]: combines what the nodes say about themselves.
//!
//! Absent here: sockets and clocks.

use std::collections::BTreeSet;
use std::fmt;

use super::{Answer, Report, failures, reports};
use crate::replicated::roster::Roster;
use crate::types::id::{NodeId, quoted};
use crate::types::membership::Membership;

/// The state of a cluster, as its nodes have described it. Returned by [`Admin::status`](super::Admin::status).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The leader. If it has not answered itself, other nodes have named it.
    pub leader: Option<NodeId>,
    /// The newest version of the [rules](crate::guide::replicated_state#change-the-rules) that a node knows to be active.
    pub rules: u32,
    /// The members, and the other nodes in the peer list that no operator has removed, sorted by id.
    pub members: Vec<MemberStatus>,
    /// The value of [`RECOVER_FROM`](crate::guide::operations#recover-with-the-remaining-logs), if there is no leader and
    /// no majority of the voters has answered with their disks. **The silent voters may only be unreachable**, so check that before you
    /// use it.
    pub recover_from: Option<String>,
    /// The peer list of the requested voters, if all their addresses are known.
    pub peers: Option<String>,
    /// The nodes that must run or catch up before a change of the voters can go on.
    pub waiting_for: Vec<NodeId>,
    /// Why the restart of one node could stop the writes, even if no member has a [`reason`](MemberStatus::reason). A cluster of one is
    /// exempt.
    pub restart_risk: Option<String>,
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
    /// Why the node is not ready, has not answered, or which running voters it cannot reach.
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
    /// The voters with which the node has no connection.
    pub unreachable: Vec<NodeId>,
    /// Whether the node was started with a list that differs from the requested voters, or from the addresses that it has learned.
    pub has_outdated_list: bool,
    /// The size of the encoded state in the node's last snapshot, if it has one.
    pub state_bytes: Option<u64>,
    /// The size of the log's files.
    pub log_bytes: Option<u64>,
    /// The free space on the node's disk.
    pub free_bytes: Option<u64>,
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

/// The cluster to which most of the answering nodes in the operator's list belong.
pub(super) struct Cluster<'a> {
    reports: Vec<&'a Report>,
    /// The newest one. `None`: no node belongs to a cluster, so each only has its own peer list.
    membership: Option<&'a Membership<NodeId>>,
}

impl<'a> Cluster<'a> {
    pub(super) fn of(answers: &'a [Answer]) -> Self {
        let all = || reports(answers).map(|(_, it)| it);
        let of_cluster = |id| all().filter(move |it| it.membership.cluster_id == id);
        let founded = all().map(|it| &it.membership).filter(|it| it.is_founded());
        let listed = || reports(answers).filter(|(link, _)| !link.is_learned());
        let count = |id| {
            listed()
                .filter(|it| it.1.membership.cluster_id == id)
                .count()
        };
        let membership = founded.max_by_key(|it| (count(it.cluster_id), it.version));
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

    /// The roster with the newest entry for this node. Among entries from lists, the node's own one is the first to be edited.
    fn roster_for(&self, id: &NodeId) -> Option<&'a Roster> {
        let roster = |it: &&'a Report| Some((&it.details.as_ref()?.roster, it.id == *id));
        let rosters = self.reports.iter().filter_map(roster);
        Some(
            rosters
                .max_by_key(|(it, is_own)| (it.edition(id), *is_own))?
                .0,
        )
    }

    /// Whether an operator has removed this node, so that only an outdated list names it.
    pub(super) fn has_removed(&self, id: &NodeId) -> bool {
        (self.membership).is_some_and(|it| !it.contains(id) && !it.target.contains(id))
            && self.roster_for(id).is_some_and(|it| it.is_removed(id))
    }

    fn peers(&self) -> Option<String> {
        let entry = |id| Some(format!("{id}={}", self.roster_for(id)?.address(id)?));
        let entries: Option<Vec<_>> = self.membership?.target.iter().map(entry).collect();
        Some(entries?.join(","))
    }

    fn restart_risk(&self) -> Option<String> {
        let membership = self.membership?;
        let never_leads = |it: &&&Report| it.details.as_ref().is_some_and(|it| !it.can_lead);
        let barred = self.reports.iter().filter(never_leads);
        let barred = barred.filter(|it| self.has_vote(it)).count();
        let risk = match membership.voters.len() {
            _ if !membership.is_at_target() => "the voters are changing",
            1 => return None,
            2 => "two voters need each other for a majority: add a third node",
            voters if voters <= barred + 1 => "only one voter may lead: let another one lead too",
            _ => return None,
        };
        Some(risk.to_owned())
    }

    /// Followers remember a leader for a while, so the word of that node itself counts more.
    fn leader(&self, answers: &[Answer]) -> Option<&'a NodeId> {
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
    pub(super) fn new(answers: &[Answer]) -> Self {
        let cluster = Cluster::of(answers);
        let leader = cluster.leader(answers);
        let commit = cluster.reports.iter().map(|it| it.commit).max();
        let members = (cluster.membership.iter())
            .flat_map(|it| it.voters.iter().chain(&it.learners).chain(&it.target));
        let listed = answers.iter().filter_map(|(link, _)| link.id());
        let answered = reports(answers).map(|(_, it)| &it.id);
        let ids = BTreeSet::from_iter(members.chain(listed).chain(answered).chain(leader));
        let member = |id: &NodeId| {
            // A learned address comes last, and is newer than the operator's.
            let answer = answers.iter().rfind(|(link, answer)| match answer {
                Ok(report) => report.id == *id,
                Err(_) => link.id() == Some(id),
            });
            let report = answer.and_then(|(_, it)| it.as_ref().ok());
            let reason = match answer {
                Some((_, Ok(report))) => report.unready.clone(),
                Some((_, Err(cause))) => Some(cause.clone()),
                None => Some(unasked(answers)),
            };
            let details = report.and_then(|it| it.details.as_ref());
            let unreachable = details.map_or_default(|it| it.unreachable.clone());
            let is_running = |id: &&NodeId| cluster.reports.iter().any(|it| it.id == **id);
            let cut_off = Vec::from_iter(unreachable.iter().filter(is_running));
            let cut_off = (!cut_off.is_empty()).then(|| {
                format!(
                    "this node cannot reach {}: check the network between them, and their logs",
                    quoted(cut_off)
                )
            });
            let target = cluster.membership.map(|it| &it.target);
            let target = target.filter(|it| it.contains(id));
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
                reason: reason.or(cut_off),
                release: report.map(|it| format!("{:08x}", it.executable >> 32)),
                version: report.map(|it| it.version.clone()),
                max_rules: report.map(|it| it.max_rules),
                applied: report.map(|it| it.applied),
                lag: comparable.and_then(|it| Some(commit?.saturating_sub(it.applied))),
                position: report.and_then(|it| it.position.clone()),
                unreachable,
                has_outdated_list: (details.zip(target))
                    .is_some_and(|(it, target)| it.roster.is_outdated(target)),
                state_bytes: details.and_then(|it| it.state_bytes),
                log_bytes: details.and_then(|it| it.log_bytes),
                free_bytes: details.and_then(|it| it.free_bytes),
            }
        };
        Self {
            leader: leader.cloned(),
            rules: cluster.reports.iter().map(|it| it.rules).max().unwrap_or(1),
            members: ids.into_iter().map(member).collect(),
            recover_from: (cluster.recover_from()).filter(|_| leader.is_none()),
            peers: cluster.peers(),
            waiting_for: (cluster.reports.iter())
                .find(|it| Some(&it.id) == leader)
                .and_then(|it| it.details.as_ref())
                .map_or_default(|it| it.waiting_for.clone()),
            restart_risk: cluster.restart_risk(),
        }
    }
}

/// The reason for a member to which no address is known to lead. It may be behind an address for clients that is silent.
fn unasked(answers: &[Answer]) -> String {
    let is_anonymous = |(link, answer): &Answer| link.id().is_none() && answer.is_err();
    match answers.iter().any(is_anonymous) {
        true => failures(answers),
        false => "none of the addresses leads to this member: add its address".to_owned(),
    }
}
