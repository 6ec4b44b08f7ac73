//! A stream of the cluster's leaders, as one node sees them.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_core::{FusedStream, Stream};

use super::Leadership;
use crate::leadership::lease::Token;
use crate::runtime::clock::OptionalAlarm;
use crate::types::id::{Id, NodeId};
use crate::types::state::NodeType;

impl<I: Id> Leadership<I> {
    /// Returns a stream that yields the current leader with its fencing token, and then each change. An item is `None` while this
    /// node knows no leader.
    ///
    /// ```
    /// use futures::StreamExt;
    ///
    /// async fn observe(leadership: streamraft::Leadership) {
    ///     let mut leaders = leadership.leaders();
    ///     while let Some(leader) = leaders.next().await {
    ///         match leader {
    ///             Some((id, token)) => println!("{id} leads with token {token}"),
    ///             None => println!("there is no leader"),
    ///         }
    ///     }
    /// }
    /// ```
    ///
    /// The stream names its own node only while that node holds the lease. It can name another node that is only a
    /// [stand-in](crate::Config::can_lead), or a lost leader for the current lease duration, which is up to 8 s after a stall.
    /// A node that is not in line to succeed that leader, such as an unfit one, waits for up to about `election_timeout` plus
    /// `random_timeout` instead, which is about 1.5 s longer by default, and a stall extends that wait as much as it extends the lease.
    /// So use the items to report and to route, and use [`each`](Self::each) to run a leader's work.
    ///
    /// With a register, a follower's token is a lower bound, because the leader raises its token without a write when it restarts its
    /// job. The view of a share knows only whether its own replica is the owner.
    pub fn leaders(&self) -> Leaders<I> {
        Leaders {
            view: self.clone(),
            last: None,
            lease_end: OptionalAlarm::default(),
        }
    }

    fn current_leader(&self) -> Option<(I, Token)> {
        let state = self.states.borrow();
        let token = Token(state.term());
        let leader = match state.node_type() {
            NodeType::Leader if self.token() != Some(token) => None,
            // A `ManualLeadership` names itself only as the voter.
            NodeType::Leader => state.leader().or(state.voters().first()),
            // A candidate knows a leader only from other nodes, which may be in another term.
            NodeType::Candidate => None,
            // A share that belongs to another replica has no token.
            NodeType::Follower | NodeType::Learner => state.leader().filter(|_| token.0 != 0),
        };
        Some((leader?.clone(), token))
    }
}

/// A stream of the leader and its fencing token, or `None` while there is no leader. Created by [`Leadership::leaders`].
///
/// - **Order.** The first item is ready at once, and each later one differs from the one before. A new token of the same leader is
///   a change too. Nothing is queued, so a slow reader gets only the latest leader.
/// - **Wakeups.** A new state of the node, and the end of its lease, wake the task that polled last. The stream does not drive the
///   node.
/// - **End.** The stream ends when the node has stopped or is dropped, and its last item is then out of date. For a share,
///   it ends when the replica is dropped.
/// - **Cancel safety.** The future of `next()` can be dropped at any await point without losing the latest leader.
#[derive(Debug)]
#[must_use = "streams do nothing unless polled"]
pub struct Leaders<I = NodeId> {
    view: Leadership<I>,
    /// The last item, if there was one.
    last: Option<Option<(I, Token)>>,
    lease_end: OptionalAlarm,
}

impl<I: Id> Stream for Leaders<I> {
    type Item = Option<(I, Token)>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        loop {
            if this.view.shared.progress.watch_stop() || !this.view.is_alive() {
                this.view.has_ended = true;
                return Poll::Ready(None);
            }
            // Read before the leader, so that a lease that ends between the two readings still sets the timer.
            let lease = this.view.lease();
            let leader = this.view.current_leader();
            if this.last.as_ref() != Some(&leader) {
                this.last = Some(leader.clone());
                return Poll::Ready(Some(leader));
            }
            let expiry = lease.and_then(|end| this.lease_end.poll(end, cx));
            if Pin::new(&mut this.view).poll_next(cx).is_pending()
                && expiry != Some(Poll::Ready(()))
            {
                return Poll::Pending;
            }
        }
    }
}

impl<I: Id> FusedStream for Leaders<I> {
    /// Returns `true` once the stream has ended.
    fn is_terminated(&self) -> bool {
        self.view.has_ended
    }
}
