//! What a node tells its views about its voters and its stop.

use super::Port;
use super::publisher::Publisher;
use crate::election::Election;
use crate::leadership::reports::{Kind, Stage};
use crate::leadership::views::Leadership;
use crate::runtime::clock::now;
use crate::types::id::Id;
use crate::types::state::{NodeState, NodeType};

impl<I: Id> Port<I> {
    /// Returns a view, and tells it that this node reports on its voters.
    pub(crate) fn view_with_voters(&self, election: &Election<I>) -> Leadership<I> {
        let publisher = self.publish(Kind::Node, election.state());
        if publisher.shared.progress.get() == Stage::Untracked {
            // The node may have accepted a request before it had a view.
            self.show_request(election);
            // A removed node may not be polled again for minutes.
            if election.is_removed() {
                self.announce(Stage::Removed);
            }
        }
        publisher.view()
    }

    /// Shows an accepted request at once. Until it is saved, the old target would make the change look complete.
    #[cold]
    pub(crate) fn show_request(&self, election: &Election<I>) {
        let Some(Publisher { shared, states }) = self.publisher.get() else {
            return;
        };
        let target = election.state().target();
        let is_forwarded = election.state().hard_state().open_request().is_some();
        states.send_if_modified(|shown| {
            (shared.progress).on_request((!is_forwarded).then(|| election.last_heartbeat()));
            let is_new = shown.target() != target;
            if is_new {
                shown.set_target(target);
            }
            is_new
        });
    }

    /// Tells the views whether the voters are confirmed. Call it when the present state has been saved and shown.
    #[inline]
    pub(crate) fn report_voters(&self, election: &Election<I>) {
        if let Some(Publisher { shared, .. }) = self.publisher.get()
            && let Stage::Requested | Stage::Unconfirmed = shared.progress.get()
        {
            self.check_voters(election, shared.progress.heartbeat_at_request());
        }
    }

    #[cold]
    fn check_voters(&self, election: &Election<I>, heartbeat_at_request: Option<u64>) {
        // A node that is cut off or far away may have missed a change, and would then take a request for its outdated voters as
        // complete. The next heartbeat proves nothing, because it may have been in flight already.
        let is_current = match heartbeat_at_request {
            _ if election.leads() => election.state().leads_at(now()),
            None => true,
            Some(heartbeat) => election.has_heard_long_after(heartbeat),
        };
        // A voter with a new disk is still listed, but has no vote until it has caught up.
        let has_vote = election.is_settled() && election.state().node_type() != NodeType::Learner;
        if election.is_removed() {
            self.announce(Stage::Removed);
        } else if is_current && has_vote && election.is_membership_shared() {
            self.announce(Stage::Confirmed);
        }
    }

    /// Tells all present and future views that no state follows this one, although the owner may keep the node.
    #[cold]
    pub(crate) fn report_stop(&self, state: &NodeState<I>) {
        self.publish(Kind::Node, state);
        self.announce(Stage::Stopped);
    }

    fn announce(&self, stage: Stage) {
        if let Some(Publisher { shared, states }) = self.publisher.get() {
            states.send_if_modified(|_| shared.progress.announce(stage));
        }
    }
}
