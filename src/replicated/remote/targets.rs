//! Chooses the address at which a client's next call starts: that of the leader, unless it has failed recently.
//!
//! Any node serves a request, so avoiding the leader costs only a hop. Returning to an unreachable one costs a second.

use std::time::Duration;

use tokio::time::Instant;

use crate::diagnostics::rate_limit::CALM_PERIOD;
use crate::raft::LeaderFinder;
use crate::types::id::NodeId;

/// The time for which a failed address is avoided doubles between these bounds.
const FIRST_BACKOFF: Duration = Duration::from_secs(2);
const MAX_BACKOFF: Duration = Duration::from_secs(60);

/// Asking a silent address costs a second, so a search for the same leader does that at most once in this many calls.
const CALLS_PER_SEARCH: u32 = 100;

pub(super) struct Targets {
    /// The finder with which the next call starts. It chooses among the indices of the addresses.
    finder: LeaderFinder<usize>,
    targets: Vec<Target>,
    /// The leader that the last response named.
    leader: Option<NodeId>,
    /// When the search for a leader at an unknown address last began, or last met a silent address.
    searched_at: Instant,
    /// The calls that were served since the search last began.
    calls: u32,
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
            searched_at: Instant::now(),
            calls: 0,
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
            // No response resets the backoff of an address that the client has not needed since.
            let recent = target.backoff.filter(|(at, _)| at.elapsed() < CALM_PERIOD);
            let time = recent.map_or(FIRST_BACKOFF, |(_, last)| last * 2);
            target.backoff = Some((Instant::now(), time.min(MAX_BACKOFF)));
        }
    }

    /// Starts the next call at another address than this one, which has not served a request.
    pub(super) fn leave(&mut self, address: usize) {
        if let Some(node @ NodeAt::NotAsked) = self.targets.get_mut(address).map(|it| &mut it.node)
        {
            (*node, self.searched_at) = (NodeAt::Silent, Instant::now());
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
        self.calls = self.calls.saturating_add(1);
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
                Some(_) => {}
                None => self.search_again(node, leader),
            }
        }
        self.leader = leader.cloned();
        self.finder = finder;
    }

    /// No address is known to lead to the leader that `node` has named. It may be at one that was silent, or have taken the address of a
    /// node with another id. But it may also be out of this client's reach, so a search for the same leader is rarely repeated.
    fn search_again(&mut self, node: &NodeId, leader: &NodeId) {
        let is_costly = self.targets.iter().any(|it| it.node == NodeAt::Silent);
        let is_due = self.searched_at.elapsed() >= CALM_PERIOD
            && (!is_costly || self.calls >= CALLS_PER_SEARCH);
        if !is_due && self.leader.as_ref() == Some(leader) {
            return;
        }
        // The previous leader has probably just failed, so asking its address would cost a second.
        let previous = self.leader.as_ref().filter(|_| !is_due);
        for target in &mut self.targets {
            if !matches!(&target.node, NodeAt::Is(id) if id == node || Some(id) == previous) {
                target.node = NodeAt::NotAsked;
            }
        }
        (self.searched_at, self.calls) = (Instant::now(), 0);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn targets(count: usize) -> Targets {
        Targets::new(LeaderFinder::new(0..count).unwrap(), count)
    }

    /// Lets `node` serve a call at this address. Returns the address at which the next call starts.
    fn respond(targets: &mut Targets, address: usize, node: &str, leader: &str) -> usize {
        let mut finder = targets.finder();
        while *finder.target() != address {
            finder.unreachable();
        }
        let [node, leader] = [node, leader].map(|it| NodeId::checked(it).unwrap());
        targets.follow(finder, &node, Some(&leader));
        *targets.finder().target()
    }

    /// Lets two concurrent calls fail at address 0. Returns for how many seconds that address is avoided.
    async fn fail(targets: &mut Targets) -> u64 {
        let began = Instant::now();
        targets.back_off(0);
        targets.back_off(0);
        while targets.after(1).is_none() {
            advance(Duration::from_secs(1)).await;
        }
        began.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn the_backoff_doubles_up_to_a_minute_and_a_response_resets_it() {
        let mut targets = targets(2);
        for seconds in [2, 4, 8, 16, 32, 60, 60] {
            assert_eq!(fail(&mut targets).await, seconds);
        }
        respond(&mut targets, 0, "a", "a");
        assert_eq!(fail(&mut targets).await, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_calm_period_resets_the_backoff() {
        let mut targets = targets(2);
        assert_eq!(fail(&mut targets).await, 2);
        advance(CALM_PERIOD).await;
        assert_eq!(fail(&mut targets).await, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn calls_that_fail_together_move_the_client_once_and_past_avoided_addresses() {
        let mut targets = targets(3);
        targets.back_off(1);
        for _ in 0..2 {
            targets.leave(0);
            assert_eq!(*targets.finder().target(), 2);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_that_has_moved_is_followed_to_the_address_that_works() {
        let mut targets = targets(3);
        respond(&mut targets, 0, "a", "a");
        targets.back_off(0);
        respond(&mut targets, 1, "a", "a");
        assert_eq!(respond(&mut targets, 2, "b", "a"), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_with_a_new_id_is_found_at_a_known_address() {
        // The address of the previous leader is asked only after a calm period.
        for (previous, at_once) in [("a", 1), ("b", 0)] {
            let mut targets = targets(2);
            respond(&mut targets, 1, "b", previous);
            respond(&mut targets, 0, "a", previous);
            let next = [(); 2].map(|()| respond(&mut targets, 0, "a", "c"));
            assert_eq!(next, [0, at_once]);
            advance(CALM_PERIOD).await;
            respond(&mut targets, 0, "a", "c");
            assert_eq!(respond(&mut targets, 0, "a", "c"), 1);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_that_is_out_of_reach_is_searched_once_per_calm_period() {
        let mut targets = targets(2);
        advance(CALM_PERIOD).await;
        assert_eq!(respond(&mut targets, 0, "a", "b"), 1);
        for _ in 0..2 {
            targets.leave(1);
            for _ in 0..2 * CALLS_PER_SEARCH {
                assert_eq!(respond(&mut targets, 0, "a", "b"), 0);
            }
            advance(CALM_PERIOD).await;
            assert_eq!([(); 2].map(|()| respond(&mut targets, 0, "a", "b")), [0, 1]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_rarely_calls_rarely_asks_a_silent_address() {
        let (mut targets, mut delayed) = (targets(2), Vec::new());
        for call in 0..250 {
            advance(CALM_PERIOD).await;
            if *targets.finder().target() == 1 {
                targets.leave(1);
                delayed.push(call);
            }
            respond(&mut targets, 0, "a", "b");
        }
        assert_eq!(delayed, [1, 101, 201]);
    }

    #[test]
    fn a_silent_address_is_tried_again_as_soon_as_the_leader_has_changed() {
        let mut targets = targets(2);
        assert_eq!(respond(&mut targets, 0, "a", "b"), 1);
        targets.leave(1);
        let next = ["b", "b", "c", "c"].map(|leader| respond(&mut targets, 0, "a", leader));
        assert_eq!(next, [0, 0, 0, 1]);
    }
}
