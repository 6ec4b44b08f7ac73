//! [`Leadership::wait_for_voters`].

use super::Leadership;
use crate::leadership::reports::Stage;
use crate::types::error::Error;
use crate::types::id::Id;
use crate::types::state::{NodeState, NodeType};

impl<I: Id> Leadership<I> {
    /// Waits until these nodes, in any order, are the voters, and the removed nodes may be switched off.
    ///
    /// Call this method on a voter that stays, after that node has accepted [`set_nodes`](crate::TinyRaft::set_nodes) with the same
    /// list, or has restarted with the list in its settings. If the cluster has a witness, include its id.
    ///
    /// ```
    /// use streamraft::{Command, Error, Leadership, NodeHandle, NodeId};
    ///
    /// async fn change(node: &NodeHandle, view: &Leadership, nodes: Vec<NodeId>) -> Result<(), Error> {
    ///     node.send(Command::SetNodes(nodes.clone())).await?;
    ///     view.wait_for_voters(nodes).await
    /// }
    /// ```
    ///
    /// On the leader, `Ok` means that a majority of the new voters has saved the list. On a follower, it means that this node and the
    /// leader have. So after a follower's `Ok`, the list survives the immediate loss of either of those two nodes, but not of both, even
    /// with five or more voters.
    ///
    /// The wait also lasts until this node has its vote. After you replace a disk, call this method on the node with the new disk,
    /// because the other nodes may not know of that disk yet. Start that node with the current list.
    ///
    /// A follower does not forward a list that it already has. It confirms such a list after an election timeout in which the leader has
    /// sent no other. If several changes happen within a follower's lag, even a lag of 80 ms, that follower can confirm a list that has
    /// already been replaced, and you might then stop a voter. So make consecutive changes on one node.
    ///
    /// The node must be polled meanwhile. The wait continues while there is no leader, and for as long as a new node does not answer,
    /// so give it a timeout. This method is cancel safe. Neither cancelling it nor an error takes the request back.
    ///
    /// # Errors
    /// - [`Error::Superseded`] if this node's [target](NodeState::target) is another list. Another request has won, a leader has failed
    ///   before it could pass this one on, or the request was made on another node and has not arrived yet. A
    ///   [learner](NodeType::Learner) may have an outdated list, so it returns this error only after it has been promoted or removed.
    /// - [`Error::Removed`] if this node has left the cluster. Keep it running, and repeat both calls on a voter that stays.
    /// - [`Error::Stopped`] if the node has stopped or was dropped, or if its store has failed.
    /// - [`Error::VotersNotTracked`] if this is the view of a group, a share or a replica with a register.
    pub fn wait_for_voters<N: IntoIterator<Item = I>>(
        &self,
        nodes: N,
    ) -> impl Future<Output = Result<(), Error>> + Send + use<I, N> {
        let mut nodes = Vec::from_iter(nodes);
        nodes.sort();
        nodes.dedup();
        let mut view = self.clone();
        async move {
            while view.is_alive() {
                // The borrow keeps the node from showing another state, so the stage belongs to this one.
                let progress = &view.shared.progress;
                if is_complete(&view.states.borrow_and_update(), progress.watch(), &nodes)? {
                    return Ok(());
                }
                let _ = view.states.changed().await;
            }
            Err(Error::Stopped)
        }
    }
}

fn is_complete<I: Id>(shown: &NodeState<I>, stage: Stage, nodes: &[I]) -> Result<bool, Error> {
    let (target, saved) = (shown.target(), shown.hard_state());
    let awaits_vote = shown.node_type() == NodeType::Learner && stage != Stage::Removed;
    match stage {
        Stage::Untracked => Err(Error::VotersNotTracked),
        Stage::Stopped => Err(Error::Stopped),
        // A node on a new disk may have a lagging voter's list. It gets the leader's list when it is promoted.
        _ if awaits_vote => Ok(false),
        // A node that waits to join has no target yet.
        _ if target != nodes && !target.is_empty() => Err(Error::Superseded {
            target: format!("{target:?}"),
        }),
        Stage::Removed => Err(Error::Removed),
        // A request that cancels a change equals the voters before any leader has heard it.
        Stage::Confirmed => Ok(saved.membership().is_at_target() && saved.open_request().is_none()),
        Stage::Requested | Stage::Unconfirmed => Ok(false),
    }
}
