//! Chooses the address at which a client's next call starts: that of the leader, unless it has failed recently.
//!
//! Any node serves a request, so avoiding the leader costs only a hop. Returning to an unreachable one costs a second.

use std::time::Duration;

use tokio::time::Instant;

use crate::raft::LeaderFinder;
use crate::types::id::NodeId;

/// The time for which a failed address is avoided doubles between these bounds.
const FIRST_BACKOFF: Duration = Duration::from_secs(2);
const MAX_BACKOFF: Duration = Duration::from_secs(60);

pub(super) struct Targets {
    /// The finder with which the next call starts. It chooses among the indices of the addresses.
    finder: LeaderFinder<usize>,
    targets: Vec<Target>,
    /// The leader that the last response named.
    leader: Option<NodeId>,
}

#[derive(Clone)]
struct Target {
    /// The node that last responded at this address.
    node: NodeAt,
    /// When the address failed, and for how long it is avoided.
    backoff: Option<(Instant, Duration)>,
}

#[derive(Clone, PartialEq)]
enum NodeAt {
    NotAsked,
    Silent,
    Is(NodeId),
}

impl Target {
    fn is_avoided(&self) -> bool {
        self.backoff.is_some_and(|(at, time)| at.elapsed() < time)
    }
}

impl Targets {
    pub(super) fn new(finder: LeaderFinder<usize>, count: usize) -> Self {
        let target = Target {
            node: NodeAt::NotAsked,
            backoff: None,
        };
        Self {
            finder,
            targets: vec![target; count],
            leader: None,
        }
    }

    pub(super) fn finder(&self) -> LeaderFinder<usize> {
        self.finder.clone()
    }

    /// The next address that is not avoided. A call still tries the avoided ones after all others have failed.
    pub(super) fn after(&self, address: usize) -> Option<usize> {
        let mut others = (address + 1..self.targets.len()).chain(0..address);
        others.find(|at| self.targets.get(*at).is_some_and(|it| !it.is_avoided()))
    }

    /// Avoids this address for a while. Concurrent calls fail together, so failures during the backoff do not extend it.
    pub(super) fn back_off(&mut self, address: usize) {
        if let Some(target) = self.targets.get_mut(address).filter(|it| !it.is_avoided()) {
            let time = target.backoff.map_or(FIRST_BACKOFF, |(_, last)| last * 2);
            target.backoff = Some((Instant::now(), time.min(MAX_BACKOFF)));
        }
    }

    /// Starts the next call at another address than this one, which has not served a request.
    pub(super) fn leave(&mut self, address: usize) {
        if let Some(node @ NodeAt::NotAsked) = self.targets.get_mut(address).map(|it| &mut it.node)
        {
            *node = NodeAt::Silent;
        }
        if *self.finder.target() == address {
            self.finder.redirected(self.after(address).as_ref());
            self.finder.succeeded();
        }
    }

    /// Points the next calls at the leader that `node` has named at the finder's target. If the leader's address is unknown, they try
    /// one that has not been asked yet.
    pub(super) fn follow(
        &mut self,
        mut finder: LeaderFinder<usize>,
        node: &NodeId,
        leader: Option<&NodeId>,
    ) {
        if let Some(target) = self.targets.get_mut(*finder.target()) {
            (target.node, target.backoff) = (NodeAt::Is(node.clone()), None);
        }
        finder.succeeded();
        if let Some(leader) = leader.filter(|it| *it != node) {
            let find = |wanted: &NodeAt| {
                let found = self
                    .targets
                    .iter()
                    .enumerate()
                    .filter(|(_, it)| it.node == *wanted);
                found.min_by_key(|(_, it)| it.is_avoided())
            };
            match find(&NodeAt::Is(leader.clone())).or_else(|| find(&NodeAt::NotAsked)) {
                Some((next, target)) if !target.is_avoided() => {
                    finder.redirected(Some(&next));
                    finder.succeeded();
                }
                // The new leader may be at an address that was silent before.
                None if self.leader.as_ref() != Some(leader) => {
                    let silent = self
                        .targets
                        .iter_mut()
                        .filter(|it| it.node == NodeAt::Silent);
                    silent.for_each(|it| it.node = NodeAt::NotAsked);
                }
                _ => {}
            }
        }
        self.leader = leader.cloned();
        self.finder = finder;
    }
}
