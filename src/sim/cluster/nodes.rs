//! Requests to nodes, and faults of nodes, disks and clocks.

use std::hash::Hash;
use std::time::{Duration, Instant};

use super::Cluster;
use crate::sim::failure::Failure;
use crate::sim::invariant::Event;
use crate::sim::protocol::{Boot, Protocol};
use crate::sim::rng::{Purpose, Rng, nanos};
use crate::types::membership::Membership;
use crate::types::state::{HardState, Request};

/// The wall-clock time since 1970 at which a run begins.
const START_DATE: Duration = Duration::from_secs(1_800_000_000);

/// Requests to nodes, and node faults.
impl<P: Protocol> Cluster<P> {
    /// Sends a request to a running node, as the application that owns the node would. Returns whether the node
    /// accepted the request, or `None` if the node is not running.
    ///
    /// # Errors
    /// Returns a [`Failure`] if an invariant is violated.
    pub fn ask(&mut self, id: &P::Id, input: P::Input) -> Result<Option<bool>, Failure> {
        self.record("ask", format_args!("ask {id:?}: {input:?}"));
        self.request(id, input)
    }

    /// Calls `act` with a running node and the time on its clock, and then drains the node's output. Returns `None` if
    /// the node is not running.
    ///
    /// # Errors
    /// Returns a [`Failure`] if an invariant is violated.
    pub fn call<T>(
        &mut self,
        id: &P::Id,
        act: impl FnOnce(&mut P, Instant) -> T,
    ) -> Result<Option<T>, Failure> {
        let now = self.world.now;
        let Some((at, node)) = self.world.find_mut(id) else {
            return Ok(None);
        };
        let Some(running) = &mut node.running else {
            return Ok(None);
        };
        node.busy_since.get_or_insert(now);
        let value = act(running, node.clock.at(now));
        (now, at, "call").hash(&mut self.digest);
        self.drain(at)?;
        Ok(Some(value))
    }

    /// Starts a stopped node from its disk.
    ///
    /// # Errors
    /// Returns a [`Failure`] if an invariant is violated or the node cannot start.
    pub fn start(&mut self, id: &P::Id) -> Result<(), Failure> {
        self.record("start", format_args!("start {id:?}"));
        self.start_node(id)
    }

    /// Starts all stopped nodes, except unused spares and nodes that have permanently lost their disks.
    ///
    /// # Errors
    /// Returns a [`Failure`] if an invariant is violated or a node cannot start.
    pub fn start_all(&mut self) -> Result<(), Failure> {
        self.record("start", format_args!("start all"));
        self.start_nodes()
    }

    /// Crashes a node. Its disk keeps all completed writes, and may keep writes that were in progress. The other nodes
    /// are notified that their connections to the node have closed.
    ///
    /// # Errors
    /// Returns a [`Failure`] if an invariant is violated.
    pub fn crash(&mut self, id: &P::Id) -> Result<(), Failure> {
        self.record("crash", format_args!("crash {id:?}"));
        self.stop_node(id, true)
    }

    /// Crashes a node as if its machine had lost power. The other nodes are not notified.
    ///
    /// # Errors
    /// Returns a [`Failure`] if an invariant is violated.
    pub fn lose_power(&mut self, id: &P::Id) -> Result<(), Failure> {
        self.record("lose-power", format_args!("cut the power of {id:?}"));
        self.stop_node(id, false)
    }

    /// Crashes a node and immediately restarts it.
    ///
    /// # Errors
    /// Returns a [`Failure`] if an invariant is violated or the node cannot start.
    pub fn restart(&mut self, id: &P::Id) -> Result<(), Failure> {
        self.record("restart", format_args!("restart {id:?}"));
        self.stop_node(id, true)?;
        self.start_node(id)
    }

    /// Crashes a node and erases its disk.
    ///
    /// If you start the node again, it regains its right to vote once it has caught up. If you wipe a majority at the
    /// same time, committed entries are lost, and the simulator reports a failure.
    ///
    /// # Errors
    /// Returns a [`Failure`] if an invariant is violated.
    pub fn wipe(&mut self, id: &P::Id) -> Result<(), Failure> {
        self.record("wipe", format_args!("wipe {id:?}"));
        self.wipe_node(id)
    }

    /// Wipes a node, unless committed entries could be lost with its disk.
    pub(in crate::sim) fn wipe_if_safe(&mut self, id: &P::Id) -> Result<(), Failure> {
        self.record("wipe", format_args!("wipe {id:?}, if that is safe"));
        if !self.is_steady() || self.world.is_gone(id) || !self.can_lose_disk(id) {
            return Ok(());
        }
        self.wipe_node(id)
    }

    fn wipe_node(&mut self, id: &P::Id) -> Result<(), Failure> {
        self.stop_node(id, true)?;
        if let Some((_, node)) = self.world.find_mut(id) {
            node.saved = P::Saved::default();
            node.disks += 1;
            node.founds = false;
        }
        Ok(())
    }

    /// Whether all disks can be lost now, one after the other. If so, the current voters become the list with which nodes start.
    pub(in crate::sim) fn can_lose_all_disks(&mut self) -> bool {
        let newest = self.newest_membership();
        let newest = newest.filter(|newest| newest.is_founded());
        let voters = newest.map(|newest| newest.voters.clone());
        let Some(voters) = voters.filter(|_| self.is_steady()) else {
            return false;
        };
        // An unfinished write may contain new voters.
        let is_busy = self.world.ids().any(|id| self.world.is_writing(id));
        if is_busy || voters.iter().any(|id| self.world.is_gone(id)) {
            return false;
        }
        self.builder.voters = voters;
        true
    }

    /// Does what the nodes advise after all disks were lost: replaces those of the last voters if too many others have lost theirs. Also
    /// those of nodes that were removed, or wait for a removed one or for a cluster that is no more.
    pub(in crate::sim) fn replace_last_disks(&mut self) -> Result<(), Failure> {
        let have_lost_all = self.world.nodes.iter().any(|node| node.founds);
        let newest = self.newest_membership().filter(|_| have_lost_all);
        let Some(newest) = newest else {
            return Ok(());
        };
        let world = &self.world;
        let has_vote = |id: &P::Id| newest.is_voter(id) && !world.waits_for_vote(id, newest);
        let is_lost = self.is_lost(newest);
        let is_removed = |id: &P::Id| !self.builder.voters.contains(id);
        let waits_in_vain = is_lost && newest.voters.iter().any(is_removed);
        let is_outdated = |id: &P::Id| {
            let known = world.hard_state(id, 0).map(HardState::membership);
            let known = known.filter(|known| known.is_founded());
            known.is_some_and(|known| {
                !known.contains(id)
                    || known.cluster_id != newest.cluster_id
                    || waits_in_vain
                    || is_lost && known.version < newest.version
            })
        };
        let stranded = self.stranded_voters();
        let replaced =
            |id: &&P::Id| is_outdated(id) || is_lost && has_vote(id) || stranded.contains(id);
        let replaced: Vec<_> = world.ids().filter(replaced).cloned().collect();
        replaced.iter().try_for_each(|id| self.replace_disk(id))
    }

    /// Whether too few voters of this membership still have the disks that hold their votes.
    fn is_lost(&self, membership: &Membership<P::Id>) -> bool {
        let voters = membership.voters.iter();
        let left = voters.filter(|id| !self.world.waits_for_vote(id, membership));
        left.count() < membership.quorum()
    }

    /// The voters that know the newest membership of any voter, if that membership is lost.
    ///
    /// A newer membership may still have a quorum, but it cannot help if only nodes without a vote know it, because
    /// they do not pass it on.
    fn stranded_voters(&self) -> Vec<&P::Id> {
        let voters = || {
            self.world.ids().filter_map(|id| {
                let state = self.world.hard_state(id, 0)?;
                let known = &**state.membership();
                (known.is_founded() && known.has_vote(id, state.disk())).then_some((id, known))
            })
        };
        let newest = voters().map(|(_, known)| known.version).max();
        voters()
            .filter(|(_, known)| Some(known.version) == newest && self.is_lost(known))
            .map(|(id, _)| id)
            .collect()
    }

    /// The newest membership that any node knows.
    fn newest_membership(&self) -> Option<&Membership<P::Id>> {
        let memberships = self.hard_states().map(|state| &**state.membership());
        memberships.max_by_key(|membership| membership.version)
    }

    /// Replaces a node's disk by an empty one, and starts the node with the list of all voters.
    pub(in crate::sim) fn replace_disk(&mut self, id: &P::Id) -> Result<(), Failure> {
        self.record("replace-disk", format_args!("replace the disk of {id:?}"));
        self.wipe_node(id)?;
        if let Some((_, node)) = self.world.find_mut(id) {
            node.founds = true;
        }
        self.start_node(id)
    }

    /// Crashes a node and permanently destroys its disk. The node never starts again, and a spare node starts in its
    /// place.
    ///
    /// This call has no effect in three cases:
    /// - At least half of the voters in a known membership would then be without their disks.
    /// - The cluster is not founded yet.
    /// - The cluster started with fewer than three voters.
    ///
    /// # Errors
    /// Returns a [`Failure`] if an invariant is violated or the spare node cannot start.
    pub fn lose_disk(&mut self, id: &P::Id) -> Result<(), Failure> {
        self.record("lose-disk", format_args!("lose the disk of {id:?}"));
        if self.world.is_gone(id) || !self.can_lose_disk(id) {
            return Ok(());
        }
        self.stop_node(id, true)?;
        if let Some((_, node)) = self.world.find_mut(id) {
            node.is_gone = true;
            node.saved = P::Saved::default();
        }
        let spares = &self.builder.spares;
        let unused = self.world.nodes.iter().filter(|node| node.starts == 0);
        let mut unused = unused.map(|node| &node.id);
        match unused.find(|id| spares.contains(id)).cloned() {
            Some(spare) => self.start_node(&spare),
            None => Ok(()),
        }
    }

    /// Pauses a node for the given time. Messages to the node are queued, and its application still sees its lease.
    pub fn pause(&mut self, id: &P::Id, time: Duration) {
        let now = self.world.now;
        if let Some((_, node)) = self.world.find_mut(id) {
            node.paused_until = now.saturating_add(nanos(time));
            node.schedule(now);
        }
        // The record shows the node as paused.
        self.record("pause", format_args!("pause {id:?} for {time:?}"));
    }

    /// Stalls a node's disk, so that it completes no writes for the given time or until [`recover`](Self::recover) is
    /// called.
    pub fn stall(&mut self, id: &P::Id, time: Duration) {
        if time == Duration::MAX {
            self.record("stuck", format_args!("stall the disk of {id:?} forever"));
        } else {
            let text = format_args!("stall the disk of {id:?} for {time:?}");
            self.record("stall", text);
        }
        let now = self.world.now;
        if let Some((_, node)) = self.world.find_mut(id) {
            let until = now.saturating_add(nanos(time));
            node.stalled_until = until;
            node.reschedule_writes(|done| done.max(until));
            node.schedule(now);
        }
    }

    /// Makes a node's clock run fast by `ppm` parts per million. A negative number makes it run slow.
    pub fn set_rate(&mut self, id: &P::Id, ppm: i32) {
        self.record("rate", format_args!("clock of {id:?} runs {ppm} ppm fast"));
        let now = self.world.now;
        if let Some((_, node)) = self.world.find_mut(id) {
            node.clock.set_rate(now, ppm);
            node.schedule(now);
        }
    }

    /// Clears all faults, except for clock rates and lost disks.
    ///
    /// All links are restored, paused nodes and stalled disks resume, and stopped nodes start. The network and the
    /// disks return to the conditions from the start of the run.
    ///
    /// # Errors
    /// Returns a [`Failure`] if an invariant is violated or a node cannot start.
    pub fn recover(&mut self) -> Result<(), Failure> {
        self.record("recover", format_args!("recover from all faults"));
        self.heal_links();
        self.change_conditions(self.builder.conditions);
        let now = self.world.now;
        for node in &mut self.world.nodes {
            node.paused_until = node.paused_until.min(now);
            node.stalled_until = node.stalled_until.min(now);
            node.reschedule_writes(|_| now);
            node.schedule(now);
        }
        self.start_nodes()
    }

    /// Does what [`ask`](Self::ask) does, without a record.
    pub(in crate::sim) fn request(
        &mut self,
        id: &P::Id,
        input: P::Input,
    ) -> Result<Option<bool>, Failure> {
        self.check(&Event::Asked {
            node: id,
            input: &input,
        })?;
        self.call(id, |running, now| running.ask(now, input))
    }

    /// Stalls a node's disk forever, unless the cluster could need this disk, or waits until the node has its vote again.
    pub(in crate::sim) fn stall_forever(&mut self, id: &P::Id) {
        let waits = |state: &HardState<P::Id>| self.world.waits_for_vote(id, state.membership());
        let has_vote = !self.hard_states().any(waits);
        if self.is_steady() && has_vote && !self.world.is_gone(id) && self.can_lose_disk(id) {
            self.stall(id, Duration::MAX);
        }
    }

    fn start_nodes(&mut self) -> Result<(), Failure> {
        let spares = &self.builder.spares;
        let nodes = self.world.nodes.iter();
        let used = nodes.filter(|node| node.starts > 0 || !spares.contains(&node.id));
        let ids: Vec<P::Id> = used.map(|node| node.id.clone()).collect();
        ids.iter().try_for_each(|id| self.start_node(id))
    }

    /// Starts a node, unless it runs or has lost its disk forever.
    pub(super) fn start_node(&mut self, id: &P::Id) -> Result<(), Failure> {
        let (now, seed) = (self.world.now, self.world.seed);
        let Some((at, node)) = self.world.find_mut(id) else {
            return Ok(());
        };
        if node.running.is_some() || node.is_gone {
            return Ok(());
        }
        node.starts += 1;
        let mut rng = Rng::of(seed, Purpose::Start, [at as u64, node.starts]);
        let is_empty = P::hard_states(&node.saved).next().is_none();
        let has_lost_disk = node.disks > 1 && is_empty && !node.founds;
        // Like wall-clock time, this gives higher tokens to a cluster that is founded later.
        let first_term = (node.disks > 1).then_some(now / 1_000);
        let started = self
            .builder
            .settings(id, has_lost_disk)
            .and_then(|settings| {
                // `Replication` refuses a seed without a first term.
                let first_term = first_term.unwrap_or(settings.get_first_term()).max(1);
                let mut settings = settings.first_term(first_term);
                let (seed, shown) = (rng.up_to(u64::MAX), node.clock.at(now));
                if let Some(max_skew) = self.builder.max_skew {
                    let time = Duration::from_nanos(now.saturating_add(rng.up_to(nanos(max_skew))));
                    settings = settings.wall_clock(START_DATE + time, shown);
                }
                (self.builder.start)(&Boot {
                    id,
                    now: shown,
                    seed,
                    has_store: self.builder.max_skew.is_none(),
                    saved: &node.saved,
                    voters: &self.builder.voters,
                    has_lost_disk,
                    settings: &settings,
                    time: Duration::from_nanos(now),
                })
            });
        match started {
            Ok(running) => node.running = Some(running),
            Err(error) => {
                let cause = format!("{id:?} cannot start: {error}");
                return Err(self.failure("nodes start", cause));
            }
        }
        node.started = now;
        node.busy_since = Some(now);
        (now, at, "start").hash(&mut self.digest);
        self.recorder.note(&self.world, at, "starts");
        self.check(&Event::Started { node: id })?;
        self.drain(at)
    }

    /// Stops a node as a crash does. Each write in progress may be on the disk or not. `is_noticed` tells whether the system still
    /// closes the node's connections.
    fn stop_node(&mut self, id: &P::Id, is_noticed: bool) -> Result<(), Failure> {
        let (now, seed) = (self.world.now, self.world.seed);
        let Some((at, node)) = self.world.find_mut(id) else {
            return Ok(());
        };
        let Some(stopped) = node.running.take() else {
            return Ok(());
        };
        let mut rng = Rng::of(seed, Purpose::Crash, [at as u64, node.starts]);
        // A disk completes these in order, so it keeps the first of them.
        let kept = rng.below(node.appends.len() + 1);
        for (_, write) in node.appends.drain(..).take(kept) {
            P::write(&mut node.saved, write);
        }
        if let Some((_, write)) = node.writing.take().filter(|_| rng.chance(500)) {
            P::write(&mut node.saved, write);
        }
        node.shown.clear();
        node.due = None;
        node.paused_until = 0;
        node.busy_since = None;
        (now, at, "crash").hash(&mut self.digest);
        self.recorder.note(&self.world, at, "crashes");
        for other in (0..self.world.nodes.len()).filter(|_| is_noticed) {
            self.report_disconnect(at, other, Some(&stopped));
        }
        self.check(&Event::Saved { node: id })?;
        self.check(&Event::Crashed { node: id })
    }

    /// The hard states of all nodes that know a membership, as shown and as saved.
    fn hard_states(&self) -> impl Iterator<Item = &HardState<P::Id>> {
        let nodes = || self.world.nodes.iter();
        let shown = nodes().flat_map(|node| &node.shown);
        let shown = shown.map(|(_, state)| state.hard_state());
        let saved = nodes().flat_map(|node| P::hard_states(&node.saved));
        let all = shown.chain(saved.map(|(_, hard_state)| hard_state));
        all.filter(|hard_state| !hard_state.membership().voters.is_empty())
    }

    /// Whether no change of the voters is requested or under way. Such a change may have counted on any disk.
    fn is_steady(&self) -> bool {
        self.hard_states().all(|hard_state| {
            let membership = hard_state.membership();
            let is_done = |request: &Request<P::Id>| {
                request.is_numbered && request.edition <= membership.edition
            };
            membership.is_at_target() && hard_state.request().is_none_or(is_done)
        })
    }

    /// Whether this node can lose its disk: the cluster is founded, and more than half of the voters of every known membership
    /// keep theirs.
    fn can_lose_disk(&self, id: &P::Id) -> bool {
        let world = &self.world;
        self.hard_states().all(|hard_state| {
            let membership = hard_state.membership();
            if hard_state.disk() != 0 && !membership.is_founded() {
                // Founding needs all nodes of the list.
                return false;
            }
            let named = [&membership.voters, &membership.learners, &membership.target];
            let is_lost = |other: &&P::Id| {
                *other == id || world.is_gone(other) || world.waits_for_vote(other, membership)
            };
            let mut lost: Vec<&P::Id> = named.into_iter().flatten().filter(is_lost).collect();
            lost.sort();
            lost.dedup();
            let fewest = membership.voters.len().min(membership.target.len());
            lost.len() * 2 < fewest
        }) && self.builder.voters.len() > 2
    }
}
