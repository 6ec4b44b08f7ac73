//! Stores the commit index and the [`History`] of a node with a relay, and replays the log up to that index after a restart.
//!
//! The entries up to a stored index stay committed. If a leader lacks them, the node ends and keeps them.

#![cfg_attr(
    not(feature = "replicated"),
    expect(dead_code, reason = "only `Replicated` has a relay")
)]

use std::ops::RangeInclusive;
use std::task::Context;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::Raft;
use crate::agreement::{Checkpoint, History, Standing};
use crate::raft::store::{LogStore, SavedCommit};
use crate::runtime::clock::now;
use crate::types::id::Id;

/// How long a new commit index may wait before it is stored.
const SAVE_DELAY: Duration = Duration::from_millis(250);

/// The node's end of a replay that has not finished.
#[derive(Debug)]
pub(super) struct Replay {
    target: u64,
    /// The state machine reports this entry only after it has checked the state.
    checked_at: u64,
    is_done: watch::Sender<bool>,
}

impl<S: LogStore<I>, I: Id> Raft<S, I> {
    /// The state that a replay must arrive at.
    pub(crate) fn stored_checkpoint(&self) -> Option<&Checkpoint> {
        let saved = &self.saved_commit;
        saved
            .history
            .checkpoint
            .as_ref()
            .filter(|_| self.core.holds(saved))
    }

    /// Call it after [`start_relay`](Self::start_relay). The stored checkpoint is replaced by this one.
    ///
    /// The first result turns `true` when the state has every entry that was known to be committed before the restart. If this
    /// `executable` has crashed here, the second has the entries of that replay that need a new checkpoint.
    pub(crate) fn prepare_replay(
        &mut self,
        checkpoint: Option<Checkpoint>,
        executable: u64,
    ) -> (watch::Receiver<bool>, Option<RangeInclusive<u64>>) {
        let (is_accepted, mut unchecked) = (
            checkpoint.is_none() && self.stored_checkpoint().is_some(),
            None,
        );
        let (saved, is_needed) = (&self.saved_commit, self.core.holds(&self.saved_commit));
        self.core.restore_commit(saved);
        let (is_done, done) = watch::channel(!is_needed);
        if let (true, Some(relaying), Some(agreement)) =
            (is_needed, &mut self.relaying, &mut self.links.agreement)
        {
            let checked_at = checkpoint.as_ref().map_or(0, |it| it.index);
            // A restart must not let a state that differs serve until the next comparison.
            agreement.history = History {
                checkpoint,
                ..saved.history
            };
            let covered = checked_at.max(self.core.snapshot().map_or(0, |it| it.position.index));
            if (saved.history.executable, saved.history.standing) == (executable, Standing::Trusted)
            {
                unchecked = Some(covered + 1..=self.core.commit());
            } else if self.core.last().index > covered
                && self.core.state().voters().len() > 1
                && !is_accepted
            {
                agreement.history.replay_unchecked(executable);
            }
            relaying.replay = Some(Replay {
                target: self.core.commit(),
                checked_at,
                is_done,
            });
        }
        self.follow_verdict();
        (done, unchecked)
    }

    pub(super) fn history(&self) -> &History {
        const NONE: &History = &History {
            checkpoint: None,
            standing: Standing::Trusted,
            executable: 0,
        };
        self.links.agreement.as_ref().map_or(NONE, |it| &it.history)
    }

    pub(super) fn is_replay_checked(&self) -> bool {
        let replay = self.relaying.as_ref().and_then(|it| it.replay.as_ref());
        replay.is_none_or(|it| it.checked_at <= self.relay_applied())
    }

    /// Reports the end of the replay.
    #[inline]
    pub(super) fn report_replay(&mut self) {
        if let Some(relaying) = &mut self.relaying
            && let Some(replay) =
                (relaying.replay).take_if(|it| relaying.relay.applied() >= it.target)
        {
            replay.is_done.send_replace(true);
        }
    }

    /// Makes the next replay end before the command at which the state machine has failed. The node would otherwise stop again
    /// at once, and no backup could be taken.
    pub(super) fn exclude_failed_command(&mut self, cx: &mut Context<'_>) {
        let (Some(relaying), Some(agreement)) = (&mut self.relaying, &mut self.links.agreement)
        else {
            return;
        };
        (relaying.relay).poll_reports(now(), (&mut self.core, &mut agreement.history), cx);
        let index = relaying.relay.applied().min(self.core.durable());
        // Another release has got as far as the checkpoint, and will get there again.
        if self.is_replay_checked()
            && let Some(relaying) = &mut self.relaying
        {
            relaying.before_failure = self.core.saved_commit_at(index).filter(|_| index > 0);
        }
    }

    /// The value that should replace the stored one.
    fn commit_to_save(&self) -> Option<SavedCommit> {
        let (saved, history) = (&self.saved_commit, self.history());
        let before_failure = self.relaying.as_ref()?.before_failure.clone();
        let mut next = match before_failure.or_else(|| self.core.commit_to_save(saved)) {
            Some(next) => next,
            None if saved.history != *history && self.core.holds(saved) => saved.clone(),
            None => return None,
        };
        // A follower can apply entries that are not on its disk yet.
        let is_durable = |it: &&Checkpoint| it.index <= next.position.index;
        let newest = history.checkpoint.as_ref().map(|newest| {
            let mut checkpoints = [Some(newest), self.stored_checkpoint()]
                .into_iter()
                .flatten();
            checkpoints.find(is_durable)
        });
        next.history = History {
            checkpoint: newest.flatten().cloned(),
            standing: history.standing.stored(),
            executable: history.executable,
        };
        (next != *saved).then_some(next)
    }

    pub(super) fn save_commit_if_due(&mut self, now: Instant) {
        match self.commit_due {
            Some(at) if at <= now => self.save_commit(),
            Some(_) => {}
            None => match self.commit_to_save() {
                // A crash must not lose the executable or a checkpoint, which rarely change.
                Some(next) if next.history != self.saved_commit.history => self.save_commit(),
                next => self.commit_due = next.map(|_| now + SAVE_DELAY),
            },
        }
    }

    pub(super) fn save_commit(&mut self) {
        self.commit_due = None;
        if let Some(commit) = self.commit_to_save() {
            self.saved_commit = commit.clone();
            self.store.save_commit(commit);
        }
    }
}
