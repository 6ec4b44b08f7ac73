//! Messages in flight, and which of them can no longer have any effect.

use streamraft::raft::RaftMessage;

use crate::log::bounds::MOST_ATTEMPTS;
use crate::log::node::Node;

pub(crate) type Letter = crate::post::Letter<RaftMessage<u8>>;

impl Letter {
    /// Whether the message belongs to the election, not to the log.
    pub(crate) fn is_of_election(&self) -> bool {
        matches!(self.message, RaftMessage::Election(_))
    }

    /// Whether the message can arrive in this search.
    pub(crate) fn is_in_bounds(&self) -> bool {
        match &self.message {
            RaftMessage::InstallSnapshot(send) => send.attempt <= MOST_ATTEMPTS,
            _ => true,
        }
    }

    /// Whether the receiver, `node`, has no use for the letter in this or any later state, even after a crash. Either the letter's
    /// term is over, or the letter responds to a leader that no longer leads. No node leads twice in a term. `../tables.rs` checks, for
    /// node states that were met, that a spent letter changes nothing and gets no response.
    pub(crate) fn is_spent(&self, node: &Node) -> bool {
        let (term, is_answer) = match &self.message {
            RaftMessage::AppendEntries(append) => (append.header.term, false),
            RaftMessage::InstallSnapshot(send) => (send.header.term, false),
            RaftMessage::AppendEntriesResponse(ack) => (ack.header.term, true),
            RaftMessage::InstallSnapshotResponse(ack) => (ack.header.term, true),
            _ => return false,
        };
        term < node.saved_term || is_answer && term == node.saved_term && !node.leads
    }
}
