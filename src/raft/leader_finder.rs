//! Finds the leader among nodes that may be down or name an outdated leader.

use std::time::Duration;

use tokio::time::sleep;

use super::error::ClientError;
use crate::types::id::{Id, NodeId};

/// Chooses which node to send a request to, until the leader responds.
///
/// The finder follows redirects, but tries each node only once before it backs off, so two nodes that redirect to each
/// other do not cause a loop. With `n` nodes, it reaches the leader within `n` requests, or `2n - 1` if leadership
/// changes in the meantime. The backoff doubles until a request succeeds.
///
/// Use one finder per task. [`ask`](Self::ask) runs the whole retry loop for you. If you write your own loop, use the
/// other methods, which need no clock:
///
/// ```
/// use std::time::Duration;
/// use streamraft::raft::{ClientError, LeaderFinder};
///
/// let mut leader_finder = LeaderFinder::new(["a", "b", "c"]).ok_or("no nodes")?;
/// assert_eq!(*leader_finder.target(), "a");
/// let error = ClientError::NotLeader { leader: Some("c") };
/// assert_eq!(leader_finder.failed(&error), Some(Duration::ZERO));
/// assert_eq!(*leader_finder.target(), "c");
/// // c is down.
/// assert_eq!(leader_finder.unreachable(), Duration::ZERO);
/// assert_eq!(*leader_finder.target(), "b");
/// // b names c, but all nodes were asked: wait, then begin again.
/// assert_eq!(leader_finder.redirected(Some(&"c")), Duration::from_millis(10));
/// # Ok::<(), &str>(())
/// ```
#[derive(Clone, Debug)]
pub struct LeaderFinder<I = NodeId> {
    /// Each node, and whether it was asked since the last wait. Never empty.
    nodes: Vec<(I, bool)>,
    target: I,
    first_wait: Duration,
    max_wait: Duration,
    next_wait: Duration,
}

impl<I: Id> LeaderFinder<I> {
    /// Creates a finder that tries the given nodes, starting with the first. Returns `None` if `ids` is empty.
    pub fn new(ids: impl IntoIterator<Item = I>) -> Option<Self> {
        let mut ids = ids.into_iter();
        let target = ids.next()?;
        let mut leader_finder = Self {
            nodes: vec![(target.clone(), false)],
            target,
            first_wait: Duration::ZERO,
            max_wait: Duration::ZERO,
            next_wait: Duration::ZERO,
        };
        ids.for_each(|id| leader_finder.insert(id));
        Some(leader_finder.waits(Duration::from_millis(10), Duration::from_millis(500)))
    }

    /// Sets the backoff after a round in which no node was the leader. It starts at `first` and doubles with each
    /// round, up to `max`.
    ///
    /// The defaults are 10 ms and 500 ms. `first` is raised to at least 1 ms, and `max` to at least `first`.
    #[must_use]
    pub fn waits(mut self, first: Duration, max: Duration) -> Self {
        self.first_wait = first.max(Duration::from_millis(1));
        self.max_wait = max.max(self.first_wait);
        self.next_wait = self.first_wait;
        self
    }

    /// Adds a node, unless the finder already knows it. Redirects to nodes that were never added are ignored.
    pub fn insert(&mut self, id: I) {
        if !self.nodes.iter().any(|(other, _)| *other == id) {
            self.nodes.push((id, false));
        }
    }

    /// Returns the node to send the next request to.
    #[must_use]
    pub fn target(&self) -> &I {
        &self.target
    }

    /// Reports that the request succeeded. The target stays the same.
    pub fn succeeded(&mut self) {
        self.begin_round();
        self.next_wait = self.first_wait;
    }

    /// Reports that the request failed. Returns how long to wait before asking the new [target](Self::target), or
    /// `None` if every node would reject the request.
    pub fn failed(&mut self, error: &ClientError<I>) -> Option<Duration> {
        match error {
            ClientError::TooLarge { .. } | ClientError::OutOfIndices | ClientError::Session(_) => {
                None
            }
            // The target is the leader and will have room.
            ClientError::Busy => Some(self.wait()),
            _ => Some(self.redirected(error.leader())),
        }
    }

    /// Reports that the target redirected to `leader`, or knows no leader. Returns how long to wait before asking the
    /// new [target](Self::target).
    pub fn redirected(&mut self, leader: Option<&I>) -> Duration {
        let at = self.nodes.iter().position(|(id, _)| *id == self.target);
        let at = at.unwrap_or_default();
        if let Some((_, asked)) = self.nodes.get_mut(at) {
            *asked = true;
        }
        let (before, after) = self.nodes.split_at(at);
        let mut in_turn = after.iter().chain(before).filter(|(_, asked)| !asked);
        let named = in_turn.clone().find(|(id, _)| Some(id) == leader);
        if let Some((next, _)) = named.or_else(|| in_turn.next()) {
            self.target = next.clone();
            return Duration::ZERO;
        }
        if let Some((next, _)) = self.nodes.get(at + 1).or(self.nodes.first()) {
            self.target = next.clone();
        }
        self.begin_round();
        self.wait()
    }

    /// Reports that the target did not respond. Returns how long to wait before asking the new [target](Self::target).
    pub fn unreachable(&mut self) -> Duration {
        self.redirected(None)
    }

    fn begin_round(&mut self) {
        for (_, asked) in &mut self.nodes {
            *asked = false;
        }
    }

    fn wait(&mut self) -> Duration {
        let wait = self.next_wait;
        self.next_wait = wait.saturating_mul(2).min(self.max_wait);
        wait
    }

    /// Retries a request until it succeeds on some node, sleeping on tokio's clock between rounds.
    ///
    /// Requests with an unknown outcome are retried too, so only use this method for reads, for opening a
    /// [`Session`](super::Session), and for a session's requests. The closure must return [`ClientError::Stopped`] if
    /// it cannot reach the node. There is no time limit, so wrap the call in [`tokio::time::timeout`].
    ///
    /// # Errors
    /// Returns the request's error if every node would reject the request.
    pub async fn ask<T, F>(&mut self, mut ask: impl FnMut(I) -> F) -> Result<T, ClientError<I>>
    where
        F: Future<Output = Result<T, ClientError<I>>>,
    {
        loop {
            let error = match ask(self.target.clone()).await {
                Ok(done) => {
                    self.succeeded();
                    return Ok(done);
                }
                Err(error) => error,
            };
            match self.failed(&error) {
                Some(Duration::ZERO) => {}
                Some(wait) => sleep(wait).await,
                None => return Err(error),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn leader_finder(count: u64) -> LeaderFinder<u64> {
        let leader_finder = LeaderFinder::new(1..=count).unwrap();
        leader_finder.waits(10 * MS, 50 * MS)
    }

    fn not_leader(leader: Option<u64>) -> ClientError<u64> {
        ClientError::NotLeader { leader }
    }

    #[test]
    fn a_finder_follows_redirects_and_stays_with_the_leader() {
        let mut leader_finder = leader_finder(5);
        assert_eq!(
            leader_finder.failed(&not_leader(Some(4))),
            Some(Duration::ZERO)
        );
        for _ in 0..3 {
            assert_eq!(*leader_finder.target(), 4);
            leader_finder.succeeded();
        }
        let transferring = ClientError::Transferring { to: 2 };
        assert_eq!(leader_finder.failed(&transferring), Some(Duration::ZERO));
        assert_eq!(*leader_finder.target(), 2);
        let unknown = ClientError::Unknown { leader: Some(5) };
        assert_eq!(leader_finder.failed(&unknown), Some(Duration::ZERO));
        assert_eq!(*leader_finder.target(), 5);
        // After a success, every node can be asked again.
        leader_finder.succeeded();
        assert_eq!(leader_finder.redirected(Some(&2)), Duration::ZERO);
        assert_eq!(*leader_finder.target(), 2);
    }

    #[test]
    fn two_nodes_that_redirect_to_each_other_cause_growing_waits() {
        let mut leader_finder = leader_finder(2);
        let mut waits = Vec::new();
        for _ in 0..5 {
            let other = 3 - *leader_finder.target();
            assert_eq!(
                leader_finder.failed(&not_leader(Some(other))),
                Some(Duration::ZERO)
            );
            assert_eq!(*leader_finder.target(), other);
            waits.extend(leader_finder.failed(&not_leader(Some(3 - other))));
        }
        assert_eq!(waits, [10, 20, 40, 50, 50].map(|ms| ms * MS));
        leader_finder.succeeded();
        leader_finder.unreachable();
        assert_eq!(leader_finder.unreachable(), 10 * MS, "from the beginning");
    }

    #[test]
    fn a_finder_skips_stopped_nodes_and_useless_redirects() {
        let mut leader_finder = leader_finder(3);
        assert_eq!(
            leader_finder.failed(&ClientError::Stopped),
            Some(Duration::ZERO)
        );
        assert_eq!(*leader_finder.target(), 2);
        assert_eq!(leader_finder.redirected(Some(&9)), Duration::ZERO);
        assert_eq!(*leader_finder.target(), 3);
        assert_eq!(leader_finder.redirected(Some(&3)), 10 * MS);
        assert_eq!(*leader_finder.target(), 1);
        // The next round begins after the node that was asked last.
        for leader in [3, 2, 1] {
            leader_finder.redirected(Some(&leader));
        }
        assert_eq!(*leader_finder.target(), 3);
    }

    #[test]
    fn an_inserted_node_can_be_asked() {
        let mut leader_finder = LeaderFinder::new([1, 1, 2, 1]).unwrap();
        for id in [9, 9, 1] {
            leader_finder.insert(id);
        }
        assert_eq!(leader_finder.redirected(Some(&9)), Duration::ZERO);
        assert_eq!(*leader_finder.target(), 9);
        leader_finder.unreachable();
        assert_eq!(
            leader_finder.unreachable(),
            10 * MS,
            "three nodes, each once"
        );
    }

    #[test]
    fn a_busy_leader_is_asked_again_after_a_wait() {
        let mut leader_finder = leader_finder(3);
        for wait in [10, 20, 40, 50, 50] {
            assert_eq!(leader_finder.failed(&ClientError::Busy), Some(wait * MS));
            assert_eq!(*leader_finder.target(), 1);
        }
    }

    #[test]
    fn a_request_that_every_node_would_refuse_is_not_retried() {
        let mut leader_finder = leader_finder(3);
        let too_large = ClientError::TooLarge { len: 2, max: 1 };
        for error in [too_large, ClientError::OutOfIndices] {
            assert_eq!(leader_finder.failed(&error), None);
        }
        assert_eq!(*leader_finder.target(), 1);
    }

    #[test]
    fn a_finder_needs_a_node_and_waits_before_retrying_a_single_one() {
        let mut one = leader_finder(1).waits(Duration::ZERO, Duration::ZERO);
        assert_eq!(one.unreachable(), MS, "never hot");
        assert_eq!(one.redirected(Some(&1)), MS);
        assert_eq!(*one.target(), 1);
        assert!(LeaderFinder::<u64>::new([]).is_none());
    }

    /// Answers a request with `named`, and checks that no node is asked twice before a wait.
    fn ask_on(leader_finder: &mut LeaderFinder<u64>, since_wait: &mut Vec<u64>, named: u64) {
        since_wait.push(*leader_finder.target());
        let named = Some(named).filter(|named| *named > 0);
        if leader_finder.redirected(named.as_ref()) > Duration::ZERO {
            since_wait.clear();
        }
        assert!(!since_wait.contains(leader_finder.target()), "asked twice");
    }

    #[test]
    fn a_finder_finds_the_leader_and_asks_no_node_twice_before_a_wait() {
        // Each digit of `said` is an answer: one of four leaders, or none.
        for said in 0..5_u64.pow(6) {
            for before in 0..4 {
                let mut digits = (0..).map(|at| said / 5_u64.pow(at % 6) % 5);
                let (mut leader_finder, mut since_wait) = (leader_finder(4), Vec::new());
                for named in digits.by_ref().take(before) {
                    ask_on(&mut leader_finder, &mut since_wait, named);
                }
                // From now on, 4 leads.
                let mut questions = 1;
                while *leader_finder.target() != 4 {
                    let named = digits.next().unwrap_or_default();
                    ask_on(&mut leader_finder, &mut since_wait, named);
                    questions += 1;
                }
                let most = if before == 0 { 4 } else { 7 };
                assert!(questions <= most, "{questions}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn ask_retries_until_a_node_succeeds_or_the_error_is_final() {
        let begun = tokio::time::Instant::now();
        let asked = std::cell::RefCell::new(Vec::new());
        let mut leader_finder = leader_finder(3);
        let done = leader_finder.ask(async |id| {
            asked.borrow_mut().push(id);
            let is_early = asked.borrow().len() < 8;
            if is_early {
                Err(not_leader(Some(2)))
            } else {
                Ok(id)
            }
        });
        assert_eq!(done.await, Ok(2));
        assert_eq!(asked.into_inner(), [1, 2, 3, 1, 2, 3, 1, 2]);
        assert_eq!(begun.elapsed(), 30 * MS);
        let tries = std::cell::Cell::new(0);
        let again = leader_finder.ask(async |_| {
            tries.set(tries.get() + 1);
            let is_early = tries.get() < 4;
            if is_early {
                Err(not_leader(None))
            } else {
                Ok(())
            }
        });
        assert_eq!(again.await, Ok(()));
        assert_eq!(begun.elapsed(), 40 * MS, "the first wait again");
        let refused = leader_finder.ask(async |_| Err::<(), _>(ClientError::OutOfIndices));
        assert_eq!(refused.await, Err(ClientError::OutOfIndices));
    }
}
