//! In a cluster with a log, an edited peer list that removes more than half of the voters has no effect.
//!
//! One node that restarts with a truncated list would otherwise evict the majority, and new writes would depend on its disk alone.
//! `set_nodes` has no such limit.

use super::Election;
use crate::types::id::Id;
use crate::types::membership::Membership;

impl<I: Id> Election<I> {
    /// Numbers the request that an edit of this node's list has made, or drops it.
    #[inline]
    pub(super) fn take_up_edited_list(&mut self) {
        if (self.state.hard_state.request()).is_some_and(|it| !it.is_numbered) {
            self.judge_edited_list();
        }
    }

    /// A refused request must not wait: it could take effect after an unrelated removal, or after a rollback to an earlier release.
    #[cold]
    fn judge_edited_list(&mut self) {
        // A node on a new disk can know its cluster before it has an entry.
        let has_log = self.position.index > 0 || self.settings.has_log;
        let request = self.state.hard_state.request();
        let Some(request) =
            request.filter(|it| has_log && removes_most_voters(self.membership(), &it.nodes))
        else {
            return self.number_request();
        };
        tracing::error!(
            node = ?self.settings.me, listed = ?request.nodes, voters = ?self.membership().voters,
            "this node's peer list is ignored, because it would remove more than half of the voters: correct the list. To shrink the \
             cluster that far, take several steps: first restart this node with a list that keeps at least half of the voters"
        );
        self.drop_request();
        self.outbox.state_changed = true;
    }
}

fn removes_most_voters<I: Id>(membership: &Membership<I>, listed: &[I]) -> bool {
    // A voter that has lost its disk is only in the target for a while.
    let size = membership.voters.len().max(membership.target.len());
    let is_known = |id: &&I| membership.is_voter(id) || membership.target.contains(id);
    // A list of the same length replaces nodes, and one with all voters only cancels an addition.
    listed.len() < size
        && listed.iter().filter(is_known).count() * 2 < size
        && membership.voters.iter().any(|id| !listed.contains(id))
        && listed != membership.target
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shorter_list_must_keep_half_of_the_voters() {
        for (voters, target, listed, is_refused) in [
            ("abc", "abc", "a", true),
            ("abc", "abc", "ab", false),
            ("ab", "ab", "a", false),
            ("abcd", "abcd", "ab", false),
            ("abcde", "abcde", "ab", true),
            ("abcde", "abcde", "abc", false),
            ("abc", "abc", "ax", true),
            ("abc", "abc", "axy", false),
            // The disk of c is being replaced.
            ("ab", "abc", "a", true),
            // An addition is cancelled.
            ("a", "abc", "a", false),
            // `set_nodes` has already asked for this list.
            ("abc", "a", "a", false),
        ] {
            let mut membership = Membership::initial(voters.bytes());
            membership.target = target.into();
            let found = removes_most_voters(&membership, listed.as_bytes());
            assert_eq!(found, is_refused, "{voters} {target} {listed}");
        }
    }
}
