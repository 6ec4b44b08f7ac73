//! Stores the commit index of a node with a relay, and replays the log up to that index for stale reads after a restart.
//!
//! A stored index is not proof of a commit: if the cluster was recovered without this node, the leader will replace entries that were once
//! committed. So a replay only lets the state machine run ahead of the log's commit index. Until that index has caught up, the state
//! enters no snapshot, comparison or linearizable read. If the entries are replaced instead, the state machine starts over.

#![cfg_attr(
    not(feature = "replicated"),
    expect(dead_code, reason = "only `Replicated` has a relay")
)]

use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, watch};

use super::Raft;
use crate::raft::applied::AppliedStream;
use crate::raft::feed::Feeder;
use crate::raft::relay::Report;
use crate::raft::store::{LogStore, SavedCommit};
use crate::runtime::clock::now;
use crate::types::id::Id;

/// How long a new commit index may wait before it is stored.
const SAVE_DELAY: Duration = Duration::from_millis(250);

/// The node's end of a replay that has not finished.
#[derive(Debug)]
pub(super) struct Replay {
    target: SavedCommit,
    requests: mpsc::Receiver<()>,
    has_begun: bool,
    is_done: watch::Sender<bool>,
    /// `None` once the target has been committed again or replaced.
    rewinds: Option<mpsc::Sender<Rewind>>,
}

impl Replay {
    /// Whether the state may include entries that the cluster lacks.
    pub(super) fn is_unconfirmed(&self) -> bool {
        self.has_begun && self.rewinds.is_some()
    }
}

/// The channels with which a state machine starts over when its stream has ended. The node ignores the old ones.
#[derive(Debug)]
pub(crate) struct Rewind {
    pub(crate) applied: AppliedStream,
    pub(crate) reports: mpsc::Sender<Report>,
    pub(crate) starts_with_snapshot: bool,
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
    /// Call it after [`start_relay`](Self::start_relay). The state machine must take no snapshot until the channel is closed and empty.
    pub(crate) fn prepare_replay(&mut self) -> (ReplayHandle, mpsc::Receiver<Rewind>) {
        let target = self.saved_commit;
        let is_needed = self.core.holds(target);
        let ((requests, queue), (done, is_done)) = (mpsc::channel(1), watch::channel(!is_needed));
        let (rewinds, rewound) = mpsc::channel(1);
        if let Some(relaying) = &mut self.relaying {
            relaying.replay = is_needed.then_some(Replay {
                target,
                requests: queue,
                has_begun: false,
                is_done: done,
                rewinds: Some(rewinds),
            });
        }
        (ReplayHandle { requests, is_done }, rewound)
    }

    /// Begins a replay that a reader has requested, and reports its end. Call it after the log has changed, before entries are fed or
    /// reads are answered.
    #[inline]
    pub(super) fn poll_replay(&mut self, cx: &mut Context<'_>) {
        let Some(relaying) = &mut self.relaying else {
            return;
        };
        let (Some(replay), Some(feeder)) = (&mut relaying.replay, &mut self.feeder) else {
            return;
        };
        let mut index = replay.target.position.index;
        if !self.core.holds(replay.target) {
            // The leader has replaced the entry, with a snapshot or after a recovery.
            index = index.min(self.core.commit());
            if let Some(rewinds) = replay.rewinds.take().filter(|_| replay.has_begun) {
                tracing::info!(
                    node = ?self.core.election().node_id(),
                    "the leader has replaced entries that this node had replayed for stale reads: loading the state again"
                );
                let (new_feeder, applied) = Feeder::new(0, self.applied.reporter(0));
                // This must precede the end of the old stream. It fails only if the state machine has ended.
                let _ = rewinds.try_send(Rewind {
                    applied,
                    reports: relaying.relay.rewind(),
                    starts_with_snapshot: self.core.purged().index > 0,
                });
                *feeder = new_feeder;
                // The new channel of reports has not been polled, so it would not wake this task.
                cx.waker().wake_by_ref();
            }
        } else if self.core.commit() >= index {
            replay.rewinds = None;
        } else if replay.rewinds.is_some() && replay.requests.poll_recv(cx) == Poll::Ready(Some(()))
        {
            replay.has_begun = true;
            feeder.replay_to(index);
        }
        if relaying.relay.applied() >= index {
            replay.is_done.send_replace(true);
            relaying.replay.take_if(|it| it.rewinds.is_none());
        }
    }

    /// Makes the next replay end before the command at which the state machine has failed. A stale read would otherwise stop the node
    /// again, and no backup could be taken.
    pub(super) fn exclude_failed_command(&mut self, cx: &mut Context<'_>) {
        if let Some(relaying) = &mut self.relaying {
            relaying.relay.poll_reports(now(), &mut self.core, cx);
            let index = relaying.relay.applied().min(self.core.durable());
            relaying.before_failure = self.core.saved_commit_at(index).filter(|_| index > 0);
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
            let newest = self.core.commit_to_save(self.saved_commit);
            if let Some(commit) = relaying.before_failure.or(newest) {
                self.saved_commit = commit;
                self.store.save_commit(commit);
            }
        }
    }
}
