//! Stores the commit index of a node with a relay, and replays the log up to that index for stale reads after a restart.
//!
//! The replay waits for the first stale read. If the cluster was recovered without this node, the leader will replace entries that were
//! once committed, and the node can rejoin only if it has not applied them.

#![cfg_attr(
    not(feature = "replicated"),
    expect(dead_code, reason = "only `Replicated` has a relay")
)]

use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, watch};

use super::Raft;
use crate::raft::store::{LogStore, SavedCommit};
use crate::types::id::Id;

/// How long a new commit index may wait before it is stored.
const SAVE_DELAY: Duration = Duration::from_millis(250);

/// The node's end of a replay that has not finished.
#[derive(Debug)]
pub(super) struct Replay {
    target: SavedCommit,
    requests: mpsc::Receiver<()>,
    is_done: watch::Sender<bool>,
}

/// The readers' end of a [`Replay`].
#[derive(Debug)]
pub(crate) struct ReplayHandle {
    requests: mpsc::Sender<()>,
    is_done: watch::Receiver<bool>,
}

impl ReplayHandle {
    /// Waits until the state has every entry that was known to be committed before the restart. Returns `false` if the node ends first.
    pub(crate) async fn complete(&self) -> bool {
        // This fails if the replay is already requested, or has finished.
        let _ = self.requests.try_send(());
        self.is_done.clone().wait_for(|it| *it).await.is_ok()
    }
}

impl<S: LogStore<I>, I: Id> Raft<S, I> {
    /// Call it after [`start_relay`](Self::start_relay).
    pub(crate) fn prepare_replay(&mut self) -> ReplayHandle {
        let target = self.saved_commit;
        let is_needed = self.core.holds(target);
        let ((requests, queue), (done, is_done)) = (mpsc::channel(1), watch::channel(!is_needed));
        if let Some(relaying) = &mut self.relaying {
            relaying.replay = is_needed.then_some(Replay {
                target,
                requests: queue,
                is_done: done,
            });
        }
        ReplayHandle { requests, is_done }
    }

    /// Begins a replay that a reader has requested, and reports its end.
    #[inline]
    pub(super) fn poll_replay(&mut self, cx: &mut Context<'_>) {
        let Some(relaying) = &mut self.relaying else {
            return;
        };
        let Some(replay) = &mut relaying.replay else {
            return;
        };
        if replay.requests.poll_recv(cx) == Poll::Ready(Some(())) {
            self.core.restore_commit(replay.target);
        }
        let mut index = replay.target.position.index;
        if !self.core.holds(replay.target) {
            // The leader has replaced the entry, with a snapshot or after a recovery.
            index = index.min(self.core.commit());
        }
        if relaying.relay.applied() >= index {
            replay.is_done.send_replace(true);
            relaying.replay = None;
        }
    }

    pub(super) fn save_commit_if_due(&mut self, now: Instant) {
        match self.commit_due {
            Some(at) if at <= now => self.save_commit(),
            Some(_) => {}
            None => {
                let unsaved = self.core.commit_to_save(self.saved_commit);
                self.commit_due = unsaved.map(|_| now + SAVE_DELAY);
            }
        }
    }

    pub(super) fn save_commit(&mut self) {
        self.commit_due = None;
        if let Some(relaying) = &self.relaying {
            // The cluster lacks entries that a forked node has committed. If the node forgets its index, it can rejoin at its next start.
            let commit = match relaying.is_forked {
                true => Some(SavedCommit::default()),
                false => self.core.commit_to_save(self.saved_commit),
            };
            if let Some(commit) = commit {
                self.saved_commit = commit;
                self.store.save_commit(commit);
            }
        }
    }
}
