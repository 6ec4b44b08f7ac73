//! Decides when a leader closes the sessions that crashed and removed nodes have left behind, each with up to 1,024 answers.
//!
//! The state does not record who owns a session. But a remote client settles each answer with its next command, so a session with several
//! answers belongs to a node. The leader closes such a session if it has been idle, and no member is known to use it.
//!
//! A wrong guess loses and repeats nothing. Every release applies the closing entry like an eviction: no later copy of a command runs, the
//! session's id is never used again, and a node that is still running opens another session. But if that node also catches
//! up by snapshot, it cannot tell whether its writes in flight have run, and they fail. So a sweep waits for absent members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::raft::replication::Replication;
use crate::raft::session::Sessions;
use crate::types::id::Id;
use crate::types::membership::Membership;

/// The time between two sweeps. Each one closes the sessions that have been idle since the previous one.
const PERIOD: Duration = Duration::from_secs(600);

/// How soon a sweep follows the removal of a member. Meanwhile, a removed leader hands over, and busy nodes use their sessions.
const AFTER_REMOVAL: Duration = Duration::from_secs(2);

/// How soon a periodic sweep follows the return of a member. Meanwhile, the member loads its snapshot and repeats its writes.
///
/// After a removal, only a member that has needed a snapshot gets this long, because no other can lose the outcome of its writes. A
/// removal usually comes with a rolling restart, which would otherwise delay each of its sweeps.
const AFTER_RETURN: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Sweep<I> {
    membership: Arc<Membership<I>>,
    due_at: Instant,
    /// For how long no member must have been absent before the next sweep.
    margin: Duration,
    /// When each member was last seen to need a snapshot.
    needed_snapshot: BTreeMap<I, Instant>,
    /// A session is idle if it has no entry after this index.
    idle_after: u64,
}

impl<I: Id> Sweep<I> {
    pub(super) fn new(now: Instant, log: &Replication<I>) -> Self {
        Self {
            membership: Arc::clone(log.state().hard_state().membership()),
            due_at: now + PERIOD,
            margin: AFTER_RETURN,
            needed_snapshot: BTreeMap::new(),
            idle_after: log.last().index,
        }
    }

    /// If this node must sweep now, returns the index for [`idle_node_sessions`]. `applied` is the progress of its state machine.
    pub(super) fn poll(&mut self, now: Instant, log: &Replication<I>, applied: u64) -> Option<u64> {
        let membership = log.state().hard_state().membership();
        if !Arc::ptr_eq(&self.membership, membership) {
            let before = std::mem::replace(&mut self.membership, Arc::clone(membership));
            let mut members = before.voters.iter().chain(&before.learners);
            if members.any(|id| !membership.contains(id)) {
                (self.due_at, self.idle_after) = (now + AFTER_REMOVAL, log.last().index);
                self.margin = AFTER_REMOVAL;
                self.needed_snapshot.retain(|id, _| membership.contains(id));
            }
        }
        if self.due_at < now + self.margin && log.has_absent_follower() {
            self.due_at = now + self.margin;
        }
        for id in log.followers_that_need_a_snapshot() {
            self.needed_snapshot.insert(id.clone(), now);
        }
        let is_loading = || {
            self.needed_snapshot
                .values()
                .any(|at| now < *at + AFTER_RETURN)
        };
        if now < self.due_at || is_loading() || applied < self.idle_after.min(log.last().index) {
            return None;
        }
        // Without a leader, the sweep stays due, because this node may be the next one.
        let is_leader = log.state().leader()? == log.election().node_id();
        (self.due_at, self.margin) = (now + PERIOD, AFTER_RETURN);
        let idle_after = std::mem::replace(&mut self.idle_after, log.last().index);
        is_leader.then_some(idle_after)
    }
}

/// The sessions that hold several answers, and have no entry after the index `idle_after`.
pub(crate) fn idle_node_sessions(sessions: &Sessions, idle_after: u64) -> Vec<u64> {
    let idle = sessions.idle_after(idle_after);
    let of_nodes = idle.filter(|(_, answers)| *answers > 1);
    of_nodes.map(|(id, _)| id).collect()
}
