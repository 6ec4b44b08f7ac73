//! Which nodes lack committed entries, and how far they have got. No rule of the protocol reads this.

use super::snapshot::SnapshotReceiver;
use super::{LogRole, Replication};
use crate::types::id::Id;
use crate::types::message::LogPosition;

/// The progress of a follower that lacks committed entries.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::raft) struct Arrears {
    /// Up to this index, the follower's log is durable and matches the leader's.
    pub(in crate::raft) matched: u64,
    /// The end of the snapshot that the leader is sending, if this node is that leader.
    pub(in crate::raft) snapshot: Option<LogPosition>,
    /// How many bytes of a snapshot the follower has.
    pub(in crate::raft) received: u64,
    /// This node leads, and is waiting for its store to read what the follower needs next.
    pub(in crate::raft) waits_for_read: bool,
}

impl<I: Id> Replication<I> {
    /// Visits the followers that lack committed entries: any of them on the leader, and only this node on a follower.
    pub(in crate::raft) fn for_each_in_arrears(&mut self, mut visit: impl FnMut(&I, Arrears)) {
        if let LogRole::Follower(follower) = &self.role {
            let matched = follower.matched.min(self.store.durable());
            let is_needed = |it: &&SnapshotReceiver| it.snapshot.position.index > self.commit;
            let received = follower
                .incoming
                .as_ref()
                .filter(is_needed)
                .map(|it| it.received);
            // A restarted follower has not compared its log with the leader's yet, but knows what its snapshot covers.
            if matched.max(self.purged().index) < follower.leader_commit || received.is_some() {
                let received = received.unwrap_or(0);
                let arrears = Arrears {
                    matched,
                    received,
                    ..Arrears::default()
                };
                visit(self.election.node_id(), arrears);
            }
        } else if let Some((leader, log)) = self.leader_and_log() {
            for follower in leader.followers.iter().filter(|it| it.matched < log.commit) {
                let (snapshot, received) = follower.snapshot_progress().unzip();
                let arrears = Arrears {
                    matched: follower.matched,
                    snapshot,
                    received: received.unwrap_or(0),
                    waits_for_read: follower.next_read(&log).is_some(),
                };
                visit(&follower.id, arrears);
            }
        }
    }
}
