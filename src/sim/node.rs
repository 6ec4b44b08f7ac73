//! One simulated node: its protocol while it runs, and the disk and the clock that outlive it.

use super::clock::Clock;
use super::protocol::Protocol;
use super::timing::Timing;
use crate::types::id::Id;
use crate::types::state::NodeState;

#[derive(Debug)]
pub(super) struct Node<P: Protocol> {
    pub(super) id: P::Id,
    pub(super) running: Option<P>,
    pub(super) saved: P::Saved,
    /// How many disks the node has had.
    pub(super) disks: u64,
    pub(super) starts: u64,
    pub(super) clock: Clock,
    pub(super) timing: Timing,
    /// When the node last started.
    pub(super) started: u64,
    /// Until this time the node does nothing. Messages wait, and its application still sees its lease.
    pub(super) paused_until: u64,
    /// Until this time its disk completes no write.
    pub(super) stalled_until: u64,
    /// When the node began to work on its current output.
    pub(super) busy_since: Option<u64>,
    /// The write that all output waits for, and when it completes.
    pub(super) writing: Option<(u64, P::Write)>,
    /// The writes that nothing waits for, in order, and when each completes.
    pub(super) appends: Vec<(u64, P::Write)>,
    /// The node starts on its empty disk with the list of all voters, and can found a cluster.
    pub(super) founds: bool,
    /// The node has lost its disk forever and never starts again.
    pub(super) is_gone: bool,
    /// The states that the node's application sees, by group.
    pub(super) shown: Vec<(u64, NodeState<P::Id>)>,
    /// The true time of the node's next timeout or completed write.
    pub(super) due: Option<u64>,
}

impl<P: Protocol> Node<P> {
    pub(super) fn new(id: P::Id, clock: Clock, timing: Timing) -> Self {
        Self {
            id,
            running: None,
            saved: P::Saved::default(),
            disks: 1,
            starts: 0,
            clock,
            timing,
            started: 0,
            paused_until: 0,
            stalled_until: 0,
            busy_since: None,
            writing: None,
            appends: Vec::new(),
            founds: false,
            is_gone: false,
            shown: Vec::new(),
            due: None,
        }
    }

    /// Updates `due`. Must be called after every change of the node, its disk or its clock.
    pub(super) fn schedule(&mut self, now: u64) {
        let Some(running) = &self.running else {
            self.due = None;
            return;
        };
        let append = self.appends.first().map(|(done, _)| *done);
        let next = match &self.writing {
            Some((done, _)) => Some(*done),
            None => running.poll_timeout().map(|at| self.clock.when(at)),
        };
        let soonest = next.into_iter().chain(append).min();
        self.due = soonest.map(|at| at.max(self.paused_until).max(now));
    }

    /// Reschedules all unfinished writes. `done` gets the old time of each, and returns the new one.
    pub(super) fn reschedule_writes(&mut self, done: impl Fn(u64) -> u64) {
        for (at, _) in self.writing.iter_mut().chain(&mut self.appends) {
            *at = done(*at);
        }
    }

    /// The groups in which the node considers itself elected. A stand-in counts, because it must keep the rules of a leader.
    pub(super) fn led(&self) -> impl Iterator<Item = (u64, &NodeState<P::Id>)> {
        let led = self.shown.iter().filter(|(_, state)| state.is_elected());
        led.map(|(group, state)| (*group, state))
    }

    /// The groups whose lease the node holds at a true time, by its own clock.
    pub(super) fn leases(&self, now: u64) -> impl Iterator<Item = (u64, &NodeState<P::Id>)> {
        self.led()
            .filter(move |(_, state)| state.leads_at(self.clock.at(now)))
    }

    /// Shows the application the current states. Returns whether a chart would show a difference, and in how many groups the
    /// node leads a new term.
    pub(super) fn show(&mut self) -> (bool, u64) {
        let Some(running) = &self.running else {
            return (false, 0);
        };
        let (mut has_changed, mut elected, mut count) = (false, 0, 0);
        for (group, state) in running.states() {
            let before = self.shown.get(count).map(|(_, before)| before);
            let led =
                before.is_some_and(|before| before.is_elected() && before.term() == state.term());
            has_changed |= before.is_none_or(|before| !look_alike(before, state));
            elected += u64::from(state.is_elected() && !led);
            let now = (group, state.clone());
            match self.shown.get_mut(count) {
                Some(before) => *before = now,
                None => self.shown.push(now),
            }
            count += 1;
        }
        self.shown.truncate(count);
        (has_changed, elected)
    }
}

/// Whether two states look the same in a chart. A lease that is merely extended does not count as a change.
fn look_alike<I: Id>(one: &NodeState<I>, other: &NodeState<I>) -> bool {
    let look = |state: &NodeState<I>| {
        let version = state.hard_state().membership().version;
        (
            state.node_type(),
            state.term(),
            state.lease().is_some(),
            version,
        )
    };
    look(one) == look(other) && one.leader() == other.leader()
}
