//! A node's settings.

mod error;
mod node_id;
mod settings;

use std::time::Duration;

use crate::id::{Id, NodeId};
use crate::state::HardState;

pub use error::ConfigError;
pub(crate) use settings::{MAX_TERM, MAX_TERM_JUMP, Settings, with_witness};

/// The settings of one node. Every setting but the ids has a default that suits a local network.
///
/// [`TinyRaft::new`](crate::TinyRaft::new) checks all settings together, so the order of the calls does not matter.
///
/// ```
/// use std::time::Duration;
/// use streamraft::{Config, TinyRaft};
///
/// let config = Config::new("a", ["a", "b", "c"])?
///     .election_timeout(Duration::from_millis(500))
///     .heartbeat_interval(Duration::from_millis(50))
///     .cluster("orders");
/// let node = TinyRaft::new(config)?;
///
/// let refused = Config::new("a", ["a", "b"])?.heartbeat_interval(Duration::from_secs(2));
/// assert_eq!(
///     TinyRaft::new(refused).unwrap_err().to_string(),
///     "heartbeat_interval: 2s: it must be at least 1ms and under election_timeout (1s)",
/// );
/// # Ok::<(), streamraft::ConfigError>(())
/// ```
///
#[doc = include_str!(concat!(env!("OUT_DIR"), "/src/config.md"))]
#[derive(Clone, Debug, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(deny_unknown_fields))]
#[cfg_attr(
    feature = "serde",
    serde(bound(
        serialize = "I: serde::Serialize",
        deserialize = "I: serde::de::DeserializeOwned"
    ))
)]
#[must_use = "settings do nothing until a node is created from them"]
pub struct Config<I = NodeId> {
    node_id: I,
    #[cfg_attr(feature = "serde", serde(default = "Vec::new"))]
    nodes: Vec<I>,
    #[cfg_attr(feature = "serde", serde(default))]
    joining: bool,
    #[cfg_attr(
        feature = "serde",
        serde(default = "default_election_timeout", with = "humantime_serde")
    )]
    election_timeout: Duration,
    #[cfg_attr(feature = "serde", serde(default, with = "humantime_serde"))]
    random_timeout: Option<Duration>,
    #[cfg_attr(
        feature = "serde",
        serde(default = "default_heartbeat_interval", with = "humantime_serde")
    )]
    heartbeat_interval: Duration,
    #[cfg_attr(feature = "serde", serde(default, with = "humantime_serde"))]
    leadership_timeout: Option<Duration>,
    #[cfg_attr(feature = "serde", serde(default, with = "humantime_serde"))]
    lease_duration: Option<Duration>,
    #[cfg_attr(feature = "serde", serde(default, with = "humantime_serde"))]
    drain_timeout: Duration,
    #[cfg_attr(feature = "serde", serde(default = "default_can_lead"))]
    can_lead: bool,
    #[cfg_attr(feature = "serde", serde(default = "no_witness"))]
    witness: Option<I>,
    #[cfg_attr(feature = "serde", serde(default))]
    leader_priority: u64,
    #[cfg_attr(feature = "serde", serde(default = "default_clock_drift"))]
    max_clock_drift: f64,
    #[cfg_attr(feature = "serde", serde(default))]
    cluster: String,
    #[cfg_attr(feature = "serde", serde(default))]
    seed: Option<u64>,
    #[cfg_attr(feature = "serde", serde(default))]
    bootstrap: bool,
    #[cfg_attr(feature = "serde", serde(skip))]
    max_lease_duration: Option<Duration>,
    #[cfg_attr(feature = "serde", serde(skip))]
    first_term: u64,
    #[cfg_attr(feature = "serde", serde(skip))]
    has_store: bool,
    /// Nobody has chosen `drain_timeout`: it is the default of a `ReplicaConfig`.
    #[cfg_attr(feature = "serde", serde(skip))]
    pub(crate) has_default_drain: bool,
    #[cfg_attr(feature = "serde", serde(skip))]
    restore: Option<HardState<I>>,
}

fn default_election_timeout() -> Duration {
    Duration::from_secs(1)
}

fn default_heartbeat_interval() -> Duration {
    Duration::from_millis(100)
}

#[cfg(feature = "serde")]
fn no_witness<I>() -> Option<I> {
    None
}

#[cfg(feature = "serde")]
fn default_can_lead() -> bool {
    true
}

#[cfg(feature = "serde")]
fn default_clock_drift() -> f64 {
    Config::<u64>::DEFAULT_CLOCK_DRIFT
}

impl Config<NodeId> {
    /// Settings for the node `node_id` in a cluster of `nodes`. For a cluster of one, list only the node itself.
    ///
    /// # Errors
    /// A name is not a valid [`NodeId`] or is listed twice, or the list is empty or has more than 1,024 names.
    pub fn new<S: AsRef<str>>(
        node_id: impl AsRef<str>,
        nodes: impl IntoIterator<Item = S>,
    ) -> Result<Self, ConfigError> {
        let node_id = NodeId::from_setting("node_id", node_id.as_ref())?;
        let nodes = nodes
            .into_iter()
            .map(|name| NodeId::from_setting("nodes", name.as_ref()))
            .collect::<Result<Vec<_>, _>>()?;
        Self::with_id(node_id, nodes)
    }
}

impl<I: Id> Config<I> {
    /// The maximum length of a cluster's name, in bytes.
    pub const MAX_CLUSTER_LEN: usize = 255;

    const DEFAULT_CLOCK_DRIFT: f64 = 0.1;

    /// Settings for the node `node_id` in a cluster of `nodes`, with ids of any type. For a cluster of one, list only the node
    /// itself.
    ///
    /// The list may lack `node_id` only if the node was [restored](Self::restore) and belongs to a cluster. The node then asks
    /// that cluster to remove it.
    ///
    /// # Errors
    /// An id is listed twice, or the list is empty or has more than 1,024 ids.
    pub fn with_id(node_id: I, nodes: impl IntoIterator<Item = I>) -> Result<Self, ConfigError> {
        let nodes: Vec<I> = nodes.into_iter().collect();
        settings::check_nodes(&nodes)?;
        Ok(Self::bare(node_id, nodes, false))
    }

    /// Settings for a node that joins a running cluster. The node neither votes nor campaigns until the cluster has added it. To
    /// add it, call [`set_nodes`](crate::TinyRaft::set_nodes) on any voter, with a list that includes the new node.
    pub fn join(node_id: I) -> Self {
        Self::bare(node_id, Vec::new(), true)
    }

    fn bare(node_id: I, nodes: Vec<I>, joining: bool) -> Self {
        Self {
            node_id,
            nodes,
            joining,
            election_timeout: default_election_timeout(),
            random_timeout: None,
            heartbeat_interval: default_heartbeat_interval(),
            leadership_timeout: None,
            lease_duration: None,
            max_lease_duration: None,
            drain_timeout: Duration::ZERO,
            can_lead: true,
            witness: None,
            leader_priority: 0,
            max_clock_drift: Self::DEFAULT_CLOCK_DRIFT,
            cluster: String::new(),
            seed: None,
            bootstrap: false,
            first_term: 0,
            has_store: false,
            has_default_drain: false,
            restore: None,
        }
    }

    /// How long a node waits for a leader that it does not know, or for the outcome of an election, before it campaigns. Default 1 s;
    /// above 1 ms, at most 1 day.
    ///
    /// A leader that falls silent is replaced sooner; see [`lease_duration`](Self::lease_duration).
    pub fn election_timeout(mut self, value: Duration) -> Self {
        self.election_timeout = value;
        self
    }

    /// The period over which the voters' campaigns are spread. It begins when `election_timeout` is over. Default: the same as
    /// `election_timeout`; above zero, at most 1 day.
    ///
    /// Each voter has a turn. A turn lasts `random_timeout` divided by the number of voters, and should be longer than
    /// two round trips. Then the first successor has won before the second one campaigns.
    pub fn random_timeout(mut self, value: Duration) -> Self {
        self.random_timeout = Some(value);
        self
    }

    /// The time between two heartbeats of a leader. Default 100 ms; at least 1 ms, at most two thirds of the lease. The lease
    /// lasts for `lease_duration` × (1 − `max_clock_drift`), or for `leadership_timeout` if that is shorter.
    ///
    /// With the defaults, the lease survives three lost heartbeats in a row.
    pub fn heartbeat_interval(mut self, value: Duration) -> Self {
        self.heartbeat_interval = value;
        self
    }

    /// How long a leader goes on without answers from a quorum before it steps down. Default: the same as
    /// `election_timeout`; at least 1.5 heartbeat intervals, at most 1 day.
    ///
    /// A lease is never longer than this timeout. A timeout above `lease_duration` does not prolong the lease.
    pub fn leadership_timeout(mut self, value: Duration) -> Self {
        self.leadership_timeout = Some(value);
        self
    }

    /// How long the followers of this node withhold their votes from other candidates after a heartbeat. Default: half of
    /// `election_timeout`, but at least five heartbeat intervals; at most `election_timeout`.
    ///
    /// A cluster waits this long for its next leader after it has lost the old one. It waits less if that one's process was killed, and
    /// `Mesh` has the setting `no_proxies`. A short duration replaces a leader faster, but the leader loses its lease more easily when heartbeats are
    /// late. Make it at least five heartbeat intervals long. If the lease would be shorter than 1.5 intervals, the setting is
    /// refused.
    ///
    /// The leader's lease ends a little earlier, so nobody else can be elected while it runs. For how long it lasts, see
    /// [`max_clock_drift`](Self::max_clock_drift).
    ///
    /// Heartbeats carry this duration, so nodes may have different ones. You can safely change the setting one node at a time.
    pub fn lease_duration(mut self, value: Duration) -> Self {
        self.lease_duration = Some(value);
        self
    }

    /// How long [`lease_duration`](Self::lease_duration) may get on a [busy machine or a slow network](crate::guide::failover).
    /// `leadership_timeout` grows by as much, except for the flush of a log. Values below `lease_duration` or above 1 day count as these.
    ///
    /// Default: 8 s. If you set `lease_duration` or `leadership_timeout`, or change `election_timeout` or `heartbeat_interval`, the
    /// default is `lease_duration`, so your durations are fixed. Without a store, a lease grows to `election_timeout` at most.
    ///
    /// This setting is not serialized.
    pub fn max_lease_duration(mut self, value: Duration) -> Self {
        self.max_lease_duration = Some(value);
        self
    }

    /// How long a leader's work may take to finish before a planned handover. Default: zero, which means no wait; at most 1 day.
    ///
    /// A handover is planned if you call [`stop`](crate::TinyRaft::stop), [`resign`](crate::TinyRaft::resign) or
    /// [`transfer`](crate::TinyRaft::transfer). It is also planned if a preferred node is back, or if the leader is unfit or
    /// leaves the cluster. The same wait applies before a leader is elected again for the sake of a job that
    /// [has failed](crate::Leadership::try_each).
    ///
    /// The leader keeps its lease for up to this time, and [`Leadership::each`](crate::Leadership::each) tells your work to
    /// finish. Leadership ends as soon as that work has finished, or at once if there is none. To end the wait, call `stop` or
    /// `resign` a second time. `Groups` accepts only zero, and ignores the default of a `ReplicaConfig`.
    pub fn drain_timeout(mut self, value: Duration) -> Self {
        self.drain_timeout = value;
        self.has_default_drain = false;
        self
    }

    /// Whether this node may lead. Default: yes.
    ///
    /// With `false`, the node votes but never campaigns. Use it for a tie-breaker on a small machine, beside two replicas that do
    /// the work. A cluster of one needs `true`.
    pub fn can_lead(mut self, value: bool) -> Self {
        self.can_lead = value;
        self
    }

    /// The id of a witness: a voter without a process, whose vote is stored in a register. See `Witnessed`. Default: none.
    ///
    /// Set it on all nodes, and leave the witness out of their list of nodes. The cluster is founded without the witness, and
    /// then adds it. The nodes need a store. `Groups` and `Raft` refuse a witness.
    pub fn witness(mut self, id: I) -> Self {
        self.witness = Some(id);
        self
    }

    /// Nodes with a higher priority are preferred as leader. Default 0.
    ///
    /// A leader hands over to a voter of higher priority when that voter has been alive and up to date for an
    /// `election_timeout`.
    pub fn leader_priority(mut self, value: u64) -> Self {
        self.leader_priority = value;
        self
    }

    /// The greatest difference in speed between the clocks of two nodes, as a fraction. Default 0.1, which is 10 %; at least 0,
    /// below 1.
    ///
    /// A leader relies on its lease for `lease_duration` × (1 − `max_clock_drift`), or for `leadership_timeout` if that is
    /// shorter. The lease begins when the leader sends a heartbeat that a quorum then answers.
    pub fn max_clock_drift(mut self, value: f64) -> Self {
        self.max_clock_drift = value;
        self
    }

    /// The name of the cluster, the same on every node. Messages from other clusters are dropped. Default: no name; at
    /// most [`MAX_CLUSTER_LEN`](Self::MAX_CLUSTER_LEN) bytes.
    pub fn cluster(mut self, value: impl Into<String>) -> Self {
        self.cluster = value.into();
        self
    }

    /// Seeds the node's random numbers, so that a run can be repeated. If the node has a store, also set
    /// [`first_term`](Self::first_term) for a repeatable run.
    ///
    /// Without a seed, [`TinyRaft`](crate::TinyRaft) draws one, and [`Election`](crate::Election) derives one from the node's id.
    pub fn seed(mut self, value: u64) -> Self {
        self.seed = Some(value);
        self
    }

    /// Continues from the state that the node's store has kept. `None` is an empty store: the node starts for the first time.
    ///
    /// Call this method for every node that has a store, even at its first start. Such a node belongs to one cluster forever:
    /// - The node founds a cluster only if all `nodes` of its list take part and none of them belongs to a cluster yet.
    /// - The saved membership decides who votes. If `nodes` has changed since the last start, the node asks the cluster to adopt
    ///   the new list.
    /// - A vote counts only from the disk that the cluster knows. A node that lost its disk becomes a learner, catches up, and
    ///   then gets its vote back.
    ///
    /// A node without a store forgets its cluster and its votes when it stops. See
    /// [what can go wrong](crate::TinyRaft#save-the-votes) in that case.
    pub fn restore(mut self, value: impl Into<Option<HardState<I>>>) -> Self {
        self.restore = value.into();
        self.has_store = true;
        self
    }

    /// The lowest term in which this node may found a cluster. No effect if the node has no store.
    ///
    /// By default, [`TinyRaft`](crate::TinyRaft), `Groups` and `Raft` derive this term from the current date and time. So two
    /// clusters hardly ever use the same fencing token, and a cluster that lost all its disks continues with higher tokens.
    /// [`Election`](crate::Election) starts with 1 by default.
    pub fn first_term(mut self, value: u64) -> Self {
        self.first_term = value;
        self
    }

    /// Promises that this cluster has never run, so that no leader can hold a lease. The first election then starts
    /// without waiting for `election_timeout`, and a majority of the nodes is enough to found the cluster. No effect if the
    /// node was restored with a term above zero.
    ///
    /// Remove this setting after the first start if the node has no store. Otherwise the node votes at once after every restart,
    /// and two leaders can hold a lease at the same time.
    pub fn bootstrap(mut self) -> Self {
        self.bootstrap = true;
        self
    }

    /// This node's id.
    #[must_use]
    pub fn node_id(&self) -> &I {
        &self.node_id
    }

    /// The nodes of the cluster, in the given order. Empty after [`join`](Self::join).
    #[must_use]
    pub fn nodes(&self) -> &[I] {
        &self.nodes
    }

    /// The value of [`election_timeout`](Self::election_timeout).
    #[must_use]
    pub fn get_election_timeout(&self) -> Duration {
        self.election_timeout
    }

    /// The value of [`random_timeout`](Self::random_timeout), or its default.
    #[must_use]
    pub fn get_random_timeout(&self) -> Duration {
        self.random_timeout.unwrap_or(self.election_timeout)
    }

    /// The value of [`heartbeat_interval`](Self::heartbeat_interval).
    #[must_use]
    pub fn get_heartbeat_interval(&self) -> Duration {
        self.heartbeat_interval
    }

    /// The value of [`leadership_timeout`](Self::leadership_timeout), or its default.
    #[must_use]
    pub fn get_leadership_timeout(&self) -> Duration {
        self.leadership_timeout.unwrap_or(self.election_timeout)
    }

    /// The value of [`lease_duration`](Self::lease_duration), or its default.
    #[must_use]
    pub fn get_lease_duration(&self) -> Duration {
        let default = (self.election_timeout / 2).max(self.heartbeat_interval.saturating_mul(5));
        self.lease_duration
            .unwrap_or_else(|| default.min(self.election_timeout))
    }

    /// The value of [`max_lease_duration`](Self::max_lease_duration), or its default.
    #[must_use]
    pub fn get_max_lease_duration(&self) -> Duration {
        settings::max_lease_duration(self)
    }

    /// The value of [`drain_timeout`](Self::drain_timeout).
    #[must_use]
    pub fn get_drain_timeout(&self) -> Duration {
        self.drain_timeout
    }

    /// The value of [`can_lead`](Self::can_lead).
    #[must_use]
    pub fn get_can_lead(&self) -> bool {
        self.can_lead
    }

    /// The value of [`witness`](Self::witness).
    #[must_use]
    pub fn get_witness(&self) -> Option<&I> {
        self.witness.as_ref()
    }

    /// The value of [`leader_priority`](Self::leader_priority).
    #[must_use]
    pub fn get_leader_priority(&self) -> u64 {
        self.leader_priority
    }

    /// The value of [`max_clock_drift`](Self::max_clock_drift).
    #[must_use]
    pub fn get_max_clock_drift(&self) -> f64 {
        self.max_clock_drift
    }

    /// The value of [`cluster`](Self::cluster), empty by default.
    #[must_use]
    pub fn get_cluster(&self) -> &str {
        &self.cluster
    }

    /// The value of [`seed`](Self::seed).
    #[must_use]
    pub fn get_seed(&self) -> Option<u64> {
        self.seed
    }

    /// The value of [`first_term`](Self::first_term), 0 by default.
    #[must_use]
    pub fn get_first_term(&self) -> u64 {
        self.first_term
    }

    /// Checks all settings, as [`TinyRaft::new`](crate::TinyRaft::new) does.
    ///
    /// # Errors
    /// The first rule that a setting breaks.
    pub fn check(&self) -> Result<(), ConfigError> {
        settings::check(self)
    }
}
