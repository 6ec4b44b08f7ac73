//! [`ConfigError`]: a sentence for each rule that a setting can break.

use std::fmt;
use std::time::Duration;

use super::Config;
use crate::types::error::debug_as_display;
use crate::types::id::NodeId;
use crate::types::membership::{Membership, MembershipVersion};

/// An invalid setting. No node was created.
///
/// Each error names the setting, its value and the rule that the value violates. Ids are formatted with `Debug`.
#[derive(Clone, PartialEq)]
#[non_exhaustive]
pub enum ConfigError {
    /// A name is not a valid [`NodeId`]: 1 to 63 bytes without white space.
    InvalidId {
        /// The setting that holds the name: `node_id` or `nodes`. `node id` if it comes from [`NodeId::new`].
        field: &'static str,
        /// The name, truncated to 63 characters.
        id: String,
        /// The length of the whole name, in bytes.
        len: usize,
    },
    /// `nodes` lists a node twice, which would make the quorum too large.
    DuplicateNode {
        /// The id of that node.
        node: String,
    },
    /// `nodes` is empty, perhaps because discovery found no nodes. If each such node formed its own cluster, there
    /// would be many leaders.
    NoNodes,
    /// `nodes` does not list `node_id`, and the node belongs to no cluster that it could leave. A warning in the log shows
    /// the ids that were read.
    SelfMissing {
        /// The node's own id.
        node_id: String,
    },
    /// `nodes` lists more than [`Membership::MAX_NODES`] nodes.
    TooManyNodes {
        /// The number of nodes.
        count: usize,
    },
    /// `joining` is set, and `nodes` is not empty. A node that joins later learns the other nodes from the leader.
    JoiningWithNodes {
        /// The number of nodes.
        count: usize,
    },
    /// `cluster` is longer than [`Config::MAX_CLUSTER_LEN`] bytes.
    ClusterTooLong {
        /// The length of the name, in bytes.
        len: usize,
    },
    /// `election_timeout` is not above 1 ms, or is more than 1 day. It must leave room for a heartbeat.
    ElectionTimeout {
        /// The given value.
        value: Duration,
    },
    /// `random_timeout` is zero or more than 1 day.
    RandomTimeout {
        /// The given value.
        value: Duration,
    },
    /// `heartbeat_interval` is less than 1 ms, or not below `election_timeout`.
    HeartbeatInterval {
        /// The given value.
        value: Duration,
        /// The election timeout. The interval must be shorter.
        election_timeout: Duration,
    },
    /// `heartbeat_interval` is more than two thirds of the lease, so the lease could expire before the next heartbeat
    /// extends it.
    LeaseTooShort {
        /// The heartbeat interval.
        heartbeat_interval: Duration,
        /// How long a lease lasts: `lease_duration` × (1 − `max_clock_drift`), or `leadership_timeout` if that is shorter.
        lease: Duration,
    },
    /// `lease_duration` is longer than `election_timeout`. Followers would campaign while their votes are still withheld.
    LeaseDuration {
        /// The given value.
        value: Duration,
        /// The election timeout. The lease must not be longer.
        election_timeout: Duration,
    },
    /// `leadership_timeout` is not above `heartbeat_interval`, or is more than 1 day.
    LeadershipTimeout {
        /// The given value.
        value: Duration,
        /// The heartbeat interval. The timeout must be longer.
        heartbeat_interval: Duration,
    },
    /// `max_clock_drift` is negative, or not below 1.
    MaxClockDrift {
        /// The given value.
        value: f64,
    },
    /// `drain_timeout` is more than 1 day.
    DrainTimeout {
        /// The given value.
        value: Duration,
    },
    /// `can_lead` is `false`, and `nodes` lists no other node that could lead.
    NobodyCanLead,
    /// A `witness` is set for `Raft` or `Groups`, which do not support one.
    WitnessUnsupported {
        /// The type of the node.
        node: &'static str,
    },
    /// `nodes` lists the `witness`. A witness has no process, so a cluster that waits for it could never form.
    WitnessListed {
        /// The id of the witness.
        witness: String,
    },
    /// `restore` was given a term that no cluster can reach, so the stored state is corrupt.
    RestoredTerm {
        /// The stored term.
        term: u64,
    },
    /// `restore` was given a membership that no node can have saved, or one that is newer than the stored term, so the
    /// stored state is corrupt.
    RestoredMembership {
        /// The version of the stored membership.
        membership_version: MembershipVersion,
    },
    /// A group differs from the other groups in a setting that all groups of a node must share.
    #[cfg(feature = "groups")]
    GroupDiffers {
        /// The name of the setting.
        field: &'static str,
        /// The value for this group.
        value: String,
        /// The value for all groups.
        common: String,
    },
    /// `seed` is set for a `Replication`, but `first_term` is not. A node that has lost its disk would draw the old disk's id again,
    /// and so keep a vote that it must lose.
    #[cfg(feature = "raft")]
    SeedWithoutFirstTerm {
        /// The given seed.
        seed: u64,
    },
    /// `drain_timeout` is set for `Groups`, which cannot wait for the work of a leader.
    #[cfg(feature = "groups")]
    DrainOfGroups {
        /// The given value.
        value: Duration,
    },
    /// The key of a new group is already in use.
    #[cfg(feature = "groups")]
    GroupExists {
        /// The key.
        group: String,
    },
    /// A group was inserted after all groups were stopped.
    #[cfg(feature = "groups")]
    GroupsStopped,
}

#[expect(clippy::too_many_lines, reason = "a sentence for each error")]
impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InvalidId { field, id, len } => write_invalid_id(f, field, id, *len),
            Self::DuplicateNode { node } => write!(
                f,
                "nodes: {node} is listed twice: each node must be listed once"
            ),
            Self::NoNodes => f.write_str(
                "nodes: the list is empty: list all nodes of the cluster; for a cluster of one, list only this node",
            ),
            Self::SelfMissing { node_id } => write!(
                f,
                "nodes: {node_id} (node_id) is missing: add it to the list; only a node that leaves its cluster may be \
                 missing"
            ),
            Self::TooManyNodes { count } => write!(
                f,
                "nodes: {count} nodes exceed the maximum of {}",
                Membership::<u64>::MAX_NODES
            ),
            Self::JoiningWithNodes { count } => write!(
                f,
                "joining: {count} nodes are listed: the list must be empty for a node that joins a running cluster"
            ),
            Self::ClusterTooLong { len } => write!(
                f,
                "cluster: the name has {len} bytes, but the maximum is {}",
                Config::<u64>::MAX_CLUSTER_LEN
            ),
            Self::ElectionTimeout { value } => write!(
                f,
                "election_timeout: {value:?}: it must be above 1ms and at most 1 day"
            ),
            Self::RandomTimeout { value } => write!(
                f,
                "random_timeout: {value:?}: it must be above zero and at most 1 day"
            ),
            Self::HeartbeatInterval {
                value,
                election_timeout,
            } => write!(
                f,
                "heartbeat_interval: {value:?}: it must be at least 1ms and under election_timeout \
                 ({election_timeout:?})"
            ),
            Self::LeaseTooShort {
                heartbeat_interval,
                lease,
            } => write!(
                f,
                "heartbeat_interval: {heartbeat_interval:?}: it must be at most two thirds of the lease ({lease:?}), \
                 or a leader would lose its lease between two heartbeats: shorten the interval, or lengthen \
                 lease_duration and leadership_timeout"
            ),
            Self::LeaseDuration {
                value,
                election_timeout,
            } => write!(
                f,
                "lease_duration: {value:?}: it must not exceed election_timeout ({election_timeout:?})"
            ),
            Self::LeadershipTimeout {
                value,
                heartbeat_interval,
            } => write!(
                f,
                "leadership_timeout: {value:?}: it must be over heartbeat_interval ({heartbeat_interval:?}) and at \
                 most 1 day"
            ),
            Self::DrainTimeout { value } => {
                write!(f, "drain_timeout: {value:?}: it must be at most 1 day")
            }
            #[cfg(feature = "raft")]
            Self::SeedWithoutFirstTerm { seed } => write!(
                f,
                "seed: {seed}: with a fixed seed, a new disk gets the id of the lost one, and committed entries can be lost: remove \
                 the seed, or set first_term to a value that differs at each start, such as the seconds since 1970"
            ),
            #[cfg(feature = "groups")]
            Self::DrainOfGroups { value } => {
                write!(f, "drain_timeout: {value:?}: it must be zero for groups")
            }
            Self::WitnessUnsupported { node } => write!(
                f,
                "witness: {node} does not support a witness: use a third node"
            ),
            Self::WitnessListed { witness } => write!(
                f,
                "witness: {witness} is in the list of nodes: remove it from the list, because a witness has no process"
            ),
            Self::NobodyCanLead => f.write_str(
                "can_lead: false in a cluster of one: a cluster needs another node that can lead",
            ),
            Self::MaxClockDrift { value } => write!(
                f,
                "max_clock_drift: {value}: it must be at least 0 and under 1 (0.1 is 10 %)"
            ),
            Self::RestoredTerm { term } => write!(
                f,
                "restore: term {term}: no cluster can reach this term, so the stored state is damaged"
            ),
            Self::RestoredMembership { membership_version } => write!(
                f,
                "restore: membership {membership_version}: no node can have saved this membership, so the stored \
                 state is damaged"
            ),
            #[cfg(feature = "groups")]
            Self::GroupDiffers {
                field,
                value,
                common,
            } => write!(
                f,
                "{field}: {value}: it must be the same in all groups, as it was given to Groups::new ({common})"
            ),
            #[cfg(feature = "groups")]
            Self::GroupExists { group } => write!(f, "group {group}: the key is already in use"),
            #[cfg(feature = "groups")]
            Self::GroupsStopped => f.write_str("the groups were stopped: no group can be added"),
        }
    }
}

impl std::error::Error for ConfigError {}

debug_as_display!(ConfigError);

fn write_invalid_id(f: &mut fmt::Formatter<'_>, field: &str, id: &str, len: usize) -> fmt::Result {
    let max = NodeId::MAX_LEN;
    let fitting = (0..=max).rev().find_map(|end| id.get(..end));
    let id = fitting.unwrap_or_default();
    write!(
        f,
        "{field}: {id:?} ({len} bytes): it must have 1 to {max} bytes and no white space"
    )?;
    if len > max {
        f.write_str(
            "; choose a shorter id, and if the id is also the address, use a short host name, such as POD.SERVICE in Kubernetes",
        )?;
    }
    Ok(())
}
