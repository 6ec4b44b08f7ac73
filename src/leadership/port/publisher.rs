//! [`Publisher`]: writes a node's lease and its states to the views.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::leadership::reports::Shared;
use crate::leadership::views::Leadership;
use crate::runtime::clock::now;
use crate::types::id::Id;
use crate::types::state::NodeState;

/// Writes what every [`Leadership`] of a node reads.
#[derive(Debug)]
pub(super) struct Publisher<I> {
    pub(super) shared: Arc<Shared>,
    pub(super) states: watch::Sender<NodeState<I>>,
}

impl<I: Id> Publisher<I> {
    /// Shows this state. It shows leadership only of the confirmed term, whose state the owner has saved.
    pub(super) fn new(shared: Shared, state: &NodeState<I>, confirmed_term: Option<u64>) -> Self {
        let held = shared.lease.encode(state);
        write(&shared, held.filter(|it| Some(it.0) == confirmed_term));
        Self {
            shared: Arc::new(shared),
            states: watch::Sender::new(state.clone()),
        }
    }

    pub(super) fn view(&self) -> Leadership<I> {
        Leadership::new(Arc::clone(&self.shared), self.states.subscribe())
    }

    /// Shows a loss at once, and a lease that was extended. Never shows leadership of a term that was not shown before.
    // Inlined, its stack frame would cost a dozen instructions per input even in nodes without a view.
    #[inline(never)]
    pub(super) fn update(&self, state: &NodeState<I>) {
        let Some(shown) = self.shared.lease.load() else {
            return;
        };
        let lease = self.shared.lease.encode(state);
        let lease = lease.filter(|(term, _)| *term == shown.0);
        if lease == Some(shown) {
            return;
        }
        if lease.is_some() {
            write(&self.shared, lease);
        } else {
            self.decide(None);
            // Tasks that wait for the loss must look again.
            self.states.send_modify(|_| {});
        }
    }

    /// Shows a state that has come out of the node and was saved. If the node has lost that leadership meanwhile, by its
    /// `present` state, the views do not show it.
    // Inlined, it would keep `confirm` from being inlined into every poll.
    #[inline(never)]
    pub(super) fn show(&self, mut state: NodeState<I>, present: &NodeState<I>) {
        let term = led_term(&state);
        if let Some(term) = term.filter(|_| state.is_draining()) {
            self.shared.drain.begin(term);
        }
        let lease = self.shared.lease.encode(present);
        self.decide(lease.filter(|(led, _)| Some(*led) == term));
        self.shared.progress.before_show(&mut state, present);
        self.states.send_replace(state);
    }

    /// Writes a lease that the running node has decided on.
    ///
    /// A node without a drain timeout never shows a drain. If it gives up a lease that still holds, that counts as a drain of no
    /// length. A lease that has expired, as after a freeze, would have ended the work with any drain timeout.
    fn decide(&self, lease: Option<(u64, u64)>) {
        let shared = &self.shared;
        if let Some((shown, _)) = shared.lease.load()
            && lease.is_none_or(|(term, _)| term != shown)
            && shared.drain.timeout() == Some(Duration::ZERO)
            && shared.token_at(now()).is_some()
        {
            shared.drain.begin(shown);
        }
        write(shared, lease);
    }
}

impl<I> Drop for Publisher<I> {
    /// A dropped node no longer leads.
    fn drop(&mut self) {
        write(&self.shared, None);
    }
}

/// Writes the lease, and reports the requests that have outlived the last one.
fn write(shared: &Shared, lease: Option<(u64, u64)>) {
    let guards = shared.workload.guards();
    shared.lease.write(lease, |ended| {
        if !guards.is_zero() {
            shared.report_cut_requests(ended);
        }
        if lease.is_some() {
            guards.reset();
        }
    });
}

/// The term that a node leads by this state.
pub(super) fn led_term<I: Id>(state: &NodeState<I>) -> Option<u64> {
    state.lease().map(|_| state.term())
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, Sink, SinkExt, Stream, StreamExt};
    use tokio::time::advance;

    use super::*;
    use crate::Token;
    use crate::types::message::{Inbound, MsgRouter};
    use crate::{Config, TinyRaft};

    /// Drives the nodes 1 and 2 for a second, and brings them each other's messages.
    async fn drive<N, M, S, C>(nodes: &mut [N; 2])
    where
        N: Stream<Item = MsgRouter<u64, M, S>> + Sink<Inbound<u64, M, C>> + Unpin,
    {
        for _ in 0..1_000 {
            for (at, id) in [(0, 1), (1, 2)] {
                while let Some(Some(output)) = nodes[at].next().now_or_never() {
                    if let MsgRouter::ToNode(_, message) = output {
                        let input = Inbound::FromNode(id, message);
                        let _ = nodes[1 - at].send(input).now_or_never();
                    }
                }
            }
            advance(Duration::from_millis(1)).await;
        }
    }

    fn config(id: u64) -> Config<u64> {
        let config = Config::with_id(id, [1, 2]).unwrap();
        config.bootstrap().leader_priority(2 - id)
    }

    /// A thread reads the clock and asks for the token. The node's thread read the clock a little earlier, stalls, and then
    /// extends the lease.
    fn see_the_end(view: &Leadership<u64>) -> Token {
        let token = view.token().unwrap();
        assert_eq!(view.shared.token_at(now() + Duration::from_secs(1)), None);
        assert_eq!(view.token(), None, "it is over for all");
        token
    }

    #[tokio::test(start_paused = true)]
    async fn a_lease_that_a_view_has_seen_end_never_comes_back() {
        let mut nodes = [1, 2].map(|id| TinyRaft::new(config(id)).unwrap());
        drive(&mut nodes).await;
        let view = nodes[0].leadership();
        let token = see_the_end(&view);
        drive(&mut nodes).await;
        assert!(view.token() > Some(token), "{view:?}");
    }

    #[cfg(feature = "groups")]
    #[tokio::test(start_paused = true)]
    async fn a_lease_of_a_quiescent_group_that_a_view_has_seen_end_never_comes_back() {
        let mut nodes = [1, 2].map(|id| {
            let mut groups = crate::groups::Groups::new(&config(id)).unwrap();
            groups.insert("a", config(id)).unwrap();
            groups
        });
        drive(&mut nodes).await;
        let view = nodes[0].leadership(&"a").unwrap();
        drive(&mut nodes).await;
        assert!(
            view.shared
                .lease
                .load()
                .is_some_and(|(_, end)| view.shared.lease.decode(now(), end) < now())
        );
        let token = see_the_end(&view);
        drive(&mut nodes).await;
        assert!(view.token() > Some(token), "{view:?}");
    }
}
