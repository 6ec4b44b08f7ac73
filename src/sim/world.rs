//! A simulated cluster as seen by an observer who knows the true time.

use std::time::{Duration, Instant};

use super::conditions::Conditions;
use super::node::Node;
use super::protocol::Protocol;
use super::rng::nanos;
use super::summary::Summary;
use super::timing::Timing;
use crate::election::Election;
use crate::types::membership::Membership;
use crate::types::state::{HardState, NodeState, NodeType};

/// One direction of the connection between two nodes.
#[derive(Clone, Debug, Default)]
pub(super) struct Link {
    pub(super) is_cut: bool,
    /// When the link was last cut or restored.
    pub(super) changed: u64,
    /// The number of messages sent over the link.
    pub(super) sent: u64,
    /// When the link will have carried all bytes sent so far.
    pub(super) free_at: u64,
    /// When a running node last received a message over it.
    pub(super) arrived: Option<u64>,
    /// The newest start of the sender from which a message has arrived.
    pub(super) last_start: u64,
    /// The newest start of the sender whose end was reported.
    pub(super) last_end: u64,
}

/// A view of the whole simulated cluster, including the true time.
///
/// Tests get a `World` from [`Cluster::world`](super::Cluster::world), and invariants receive one with every event. All
/// times are virtual and measured from the start of the run. For an unknown id, methods return zero, `false`, `None` or
/// an empty result.
#[derive(Debug)]
pub struct World<P: Protocol> {
    pub(super) seed: u64,
    pub(super) now: u64,
    /// Sorted by id.
    pub(super) nodes: Vec<Node<P>>,
    /// By sender, then by receiver.
    pub(super) links: Vec<Link>,
    pub(super) conditions: Conditions,
    /// When conditions became stable and the last older message had arrived.
    pub(super) calm_since: Option<u64>,
    /// The position of the host that is degrading in a cluster without any other fault or past, and how many long stalls it has had.
    pub(super) slow_host: Option<(usize, u32)>,
    /// The durations of the whole cluster.
    pub(super) timing: Timing,
    pub(super) summary: Summary,
}

/// Time and cluster.
impl<P: Protocol> World<P> {
    /// Returns the seed of the run.
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// Returns the true time since the run began.
    #[must_use]
    pub fn now(&self) -> Duration {
        Duration::from_nanos(self.now)
    }

    /// Returns the current conditions of the network and the disks.
    #[must_use]
    pub fn conditions(&self) -> &Conditions {
        &self.conditions
    }

    /// Returns how long the network and the disks have been fast and lossless, counted from the arrival of the last
    /// message that was sent under worse conditions. Returns zero while they are slow or lossy.
    #[must_use]
    pub fn calm_for(&self) -> Duration {
        let since = self.calm_since.unwrap_or(self.now);
        Duration::from_nanos(self.now.saturating_sub(since))
    }

    /// Returns statistics about the run so far.
    #[must_use]
    pub fn summary(&self) -> &Summary {
        &self.summary
    }

    /// Returns the maximum clock error that [`Config::max_clock_drift`](crate::Config::max_clock_drift) allows, in
    /// parts per million.
    #[must_use]
    pub fn max_ppm(&self) -> i32 {
        self.timing.max_ppm()
    }
}

/// Leaders.
impl<P: Protocol> World<P> {
    /// Returns the node that holds the lease or, if there is none, a node that considers itself the leader.
    #[must_use]
    pub fn leader(&self) -> Option<&P::Id> {
        let holder = self.all_lease_holders().next();
        let leader = holder.or_else(|| self.shown_leaders().next());
        leader.map(|(id, ..)| id)
    }

    /// Returns the leader that holds the lease and is known to all running voters with a working disk. With several
    /// groups, this refers to group 0.
    #[must_use]
    pub fn settled_leader(&self) -> Option<&P::Id> {
        let (leader, state) = self.lease_holders().next()?;
        self.is_known_to_voters(leader, 0, state).then_some(leader)
    }

    /// Returns the nodes that consider themselves the leader, with or without a lease. With several groups, this refers
    /// to group 0.
    pub fn leaders(&self) -> impl Iterator<Item = (&P::Id, &NodeState<P::Id>)> {
        let leaders = self.shown_leaders().filter(|(_, group, _)| *group == 0);
        leaders.map(|(id, _, state)| (id, state))
    }

    /// Returns the nodes that hold the lease according to their own clocks. With several groups, this refers to group
    /// 0.
    pub fn lease_holders(&self) -> impl Iterator<Item = (&P::Id, &NodeState<P::Id>)> {
        let holders = self.all_lease_holders().filter(|(_, group, _)| *group == 0);
        holders.map(|(id, _, state)| (id, state))
    }

    /// Returns `true` if every membership that a running node knows can still elect a leader.
    ///
    /// Returns `false` if too many voters have permanently lost their disks.
    #[must_use]
    pub fn could_settle(&self) -> bool {
        let shown = self.nodes.iter().flat_map(|node| &node.shown);
        let mut memberships = shown.map(|(_, state)| state.hard_state().membership());
        memberships.all(|membership| {
            let left = membership.voters.iter().filter(|id| !self.is_gone(id));
            membership.voters.is_empty() || left.count() >= membership.quorum()
        })
    }

    /// The leaders that their applications see, which leaves out stand-ins.
    fn shown_leaders(&self) -> impl Iterator<Item = (&P::Id, u64, &NodeState<P::Id>)> {
        let leaders = self.all_leaders();
        leaders.filter(|(_, _, state)| state.node_type() == NodeType::Leader)
    }

    /// The leaders and stand-ins of all groups, each with its group.
    pub(super) fn all_leaders(&self) -> impl Iterator<Item = (&P::Id, u64, &NodeState<P::Id>)> {
        self.nodes.iter().flat_map(|node| {
            let led = node.led();
            led.map(|(group, state)| (&node.id, group, state))
        })
    }

    /// The lease holders of all groups, each with its group.
    pub(super) fn all_lease_holders(
        &self,
    ) -> impl Iterator<Item = (&P::Id, u64, &NodeState<P::Id>)> {
        self.nodes.iter().flat_map(|node| {
            let leases = node.leases(self.now);
            leases.map(|(group, state)| (&node.id, group, state))
        })
    }

    /// The groups that a node leads, or in which it stands in.
    pub(super) fn led_by(&self, id: &P::Id) -> impl Iterator<Item = (u64, &NodeState<P::Id>)> {
        self.find(id).into_iter().flat_map(Node::led)
    }

    /// The groups whose lease a node holds, by its own clock.
    pub(super) fn leases_of(&self, id: &P::Id) -> impl Iterator<Item = (u64, &NodeState<P::Id>)> {
        let node = self.find(id).into_iter();
        node.flat_map(|node| node.leases(self.now))
    }

    /// Whether terms may fall, as a disk says.
    pub(super) fn has_forgotten_terms(&self) -> bool {
        self.nodes.iter().any(|node| P::has_forgotten(&node.saved))
    }

    /// Whether a voter has no election of its own.
    pub(super) fn is_passive(&self, id: &P::Id) -> bool {
        self.saved(id).is_some_and(P::is_passive)
    }

    /// Whether all running voters whose disks work know this leader in its term, and know that the cluster is founded.
    pub(super) fn is_known_to_voters(
        &self,
        leader: &P::Id,
        group: u64,
        state: &NodeState<P::Id>,
    ) -> bool {
        let is_active =
            |id: &&P::Id| self.node(id).is_some() && !self.is_passive(id) && !self.is_stuck(id);
        let mut running = state.voters().iter().filter(is_active);
        running.all(|voter| {
            let shown = self.state_in(voter, group);
            shown.is_some_and(|shown| {
                let hard_state = shown.hard_state();
                let is_founded = hard_state.disk() == 0 || hard_state.membership().is_founded();
                shown.leader() == Some(leader) && shown.term() == state.term() && is_founded
            })
        })
    }
}

/// Nodes.
impl<P: Protocol> World<P> {
    /// Returns the ids of all nodes, running or not, in order.
    pub fn ids(&self) -> impl Iterator<Item = &P::Id> {
        self.nodes.iter().map(|node| &node.id)
    }

    /// Returns the running nodes, including paused ones.
    pub fn running(&self) -> impl Iterator<Item = (&P::Id, &P)> {
        let running = self.nodes.iter();
        running.filter_map(|node| Some((&node.id, node.running.as_ref()?)))
    }

    /// Returns a node if it is running.
    #[must_use]
    pub fn node(&self, id: &P::Id) -> Option<&P> {
        self.find(id)?.running.as_ref()
    }

    /// Returns the election state that a running node's application sees. With several groups, this refers to the first
    /// group.
    ///
    /// The state is that of the node's last output. It does not change while the node is paused or waits for its disk.
    #[must_use]
    pub fn state(&self, id: &P::Id) -> Option<&NodeState<P::Id>> {
        self.states(id).first().map(|(_, state)| state)
    }

    /// Returns the state of each election as a running node's application sees it, with the number of the group.
    #[must_use]
    pub fn states(&self, id: &P::Id) -> &[(u64, NodeState<P::Id>)] {
        self.find(id).map_or(&[], |node| &node.shown)
    }

    /// Returns the content of a node's disk.
    #[must_use]
    pub fn saved(&self, id: &P::Id) -> Option<&P::Saved> {
        self.find(id).map(|node| &node.saved)
    }

    /// Returns the number of disks that a node has had: one, plus one for every [`wipe`](super::Cluster::wipe).
    #[must_use]
    pub fn disks(&self, id: &P::Id) -> u64 {
        self.find(id).map_or(0, |node| node.disks)
    }

    /// Returns `true` if a node has permanently lost its disk. Such a node never starts again.
    #[must_use]
    pub fn is_gone(&self, id: &P::Id) -> bool {
        self.find(id).is_some_and(|node| node.is_gone)
    }

    /// Whether a node was wiped, and does not have its vote again in this membership.
    pub(super) fn waits_for_vote(&self, id: &P::Id, membership: &Membership<P::Id>) -> bool {
        self.find(id)
            .filter(|node| node.disks > 1)
            .is_some_and(|node| {
                let listed = membership.disk_of(id);
                listed == 0 || P::hard_states(&node.saved).all(|(_, state)| state.disk() != listed)
            })
    }

    /// Returns `true` if a node is running, is not paused, and is not waiting for its disk.
    #[must_use]
    pub fn is_awake(&self, id: &P::Id) -> bool {
        let is_awake = |node: &Node<P>| node.running.is_some() && node.paused_until <= self.now;
        self.find(id).is_some_and(is_awake) && !self.is_writing(id)
    }

    /// Returns `true` if a node's output waits for its disk.
    #[must_use]
    pub fn is_writing(&self, id: &P::Id) -> bool {
        let waits = |node: &Node<P>| {
            node.writing.is_some() || node.running.as_ref().is_some_and(P::waits_for_disk)
        };
        self.find(id).is_some_and(waits)
    }

    /// Returns the time at which a node began to work on its current output. Returns the current time if the node has
    /// no output left.
    #[must_use]
    pub fn busy_since(&self, id: &P::Id) -> Duration {
        let since = self.find(id).and_then(|node| node.busy_since);
        Duration::from_nanos(since.unwrap_or(self.now))
    }

    /// Returns how long a node has run without a pause and without a stalled disk.
    #[must_use]
    pub fn well_for(&self, id: &P::Id) -> Duration {
        let running = self.find(id).filter(|node| node.running.is_some());
        let since = running.map_or(self.now, |node| {
            let started = node.started;
            started.max(node.paused_until).max(node.stalled_until)
        });
        Duration::from_nanos(self.now.saturating_sub(since))
    }

    /// Returns `true` if a node's disk is [stalled](super::Cluster::stall) without a time limit.
    #[must_use]
    pub fn is_stuck(&self, id: &P::Id) -> bool {
        self.find(id)
            .is_some_and(|node| node.stalled_until == u64::MAX)
    }

    /// Returns the instant that a node's clock shows at the given true time, assuming that its rate has not changed
    /// since.
    #[must_use]
    pub fn clock_at(&self, id: &P::Id, time: Duration) -> Option<Instant> {
        Some(self.find(id)?.clock.at(nanos(time)))
    }

    /// Returns the first true time at which a node's clock shows the given instant, assuming that its rate does not
    /// change.
    #[must_use]
    pub fn time_when(&self, id: &P::Id, shows: Instant) -> Option<Duration> {
        Some(Duration::from_nanos(self.find(id)?.clock.when(shows)))
    }

    /// The durations in a node's settings.
    pub(super) fn timing_of(&self, id: &P::Id) -> &Timing {
        self.find(id).map_or(&self.timing, |node| &node.timing)
    }

    /// The state of one group's election, as a node's application sees it.
    pub(super) fn state_in(&self, id: &P::Id, group: u64) -> Option<&NodeState<P::Id>> {
        let mut states = self.states(id).iter();
        let found = states.find(|(of, _)| *of == group);
        found.map(|(_, state)| state)
    }

    /// A running node's election in one group. Its state may be newer than what the application sees.
    pub(super) fn election(&self, id: &P::Id, group: u64) -> Option<&Election<P::Id>> {
        let mut elections = self.node(id)?.elections();
        let found = elections.find(|(of, _)| *of == group);
        found.map(|(_, election)| election)
    }

    /// The hard state of one group on a node's disk.
    pub(super) fn hard_state(&self, id: &P::Id, group: u64) -> Option<&HardState<P::Id>> {
        let mut saved = P::hard_states(self.saved(id)?);
        let found = saved.find(|(of, _)| *of == group);
        found.map(|(_, hard_state)| hard_state)
    }

    pub(super) fn position(&self, id: &P::Id) -> Option<usize> {
        // Clusters are small, and this is called many times per event.
        self.nodes.iter().position(|node| node.id == *id)
    }

    fn find(&self, id: &P::Id) -> Option<&Node<P>> {
        self.nodes.get(self.position(id)?)
    }

    /// A node with its position.
    pub(super) fn find_mut(&mut self, id: &P::Id) -> Option<(usize, &mut Node<P>)> {
        let at = self.position(id)?;
        Some((at, self.nodes.get_mut(at)?))
    }
}

/// Links.
impl<P: Protocol> World<P> {
    /// Returns how long the link from one node to another has been intact, or zero if it is cut.
    #[must_use]
    pub fn connected_for(&self, from: &P::Id, to: &P::Id) -> Duration {
        let link = self.link(from, to).filter(|link| !link.is_cut);
        Duration::from_nanos(link.map_or(0, |link| self.now.saturating_sub(link.changed)))
    }

    /// Returns the time at which `to` last received a message from `from`.
    #[must_use]
    pub fn last_arrival(&self, from: &P::Id, to: &P::Id) -> Option<Duration> {
        self.link(from, to)?.arrived.map(Duration::from_nanos)
    }

    fn link(&self, from: &P::Id, to: &P::Id) -> Option<&Link> {
        let at = self.link_position(self.position(from)?, self.position(to)?);
        self.links.get(at)
    }

    pub(super) fn link_position(&self, from: usize, to: usize) -> usize {
        from * self.nodes.len() + to
    }
}
