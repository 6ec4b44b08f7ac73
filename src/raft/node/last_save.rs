//! The last step of a stop, which keeps the next release from changing the state unnoticed when it replays the log.
//!
//! A member of a cluster stores a checkpoint. It must not store a snapshot, because the replay is the only test of a new release
//! against real commands: untested, that release would go on to apply new commands differently from its peers. A single node has no
//! peers, so it stores a snapshot, which leaves nothing to replay, unless it has only replayed commands.
//!
//! The step begins after the handover, and never makes the stop fail.

#![cfg_attr(
    not(feature = "replicated"),
    expect(dead_code, reason = "only `Replicated` has a relay")
)]

use std::fmt::Display;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, oneshot};

use super::Raft;
use crate::agreement::{Checkpoint, Standing};
use crate::raft::store::LogStore;
use crate::runtime::flag::Flag;
use crate::types::id::Id;

/// How long the state machine may be stuck before it takes the request, and how long the whole step may last.
const TAKE_TIMEOUT: Duration = Duration::from_secs(2);
const SAVE_TIMEOUT: Duration = Duration::from_secs(10);

/// A checkpoint to store, if one is needed.
type Saved = Result<Option<Checkpoint>, String>;

#[derive(Debug)]
pub(crate) struct SaveRequest {
    /// The commands up to this entry already have a snapshot or a checkpoint.
    pub(crate) covered: u64,
    pub(crate) is_alone: bool,
    /// The state machine raises this flag when it begins the work.
    pub(crate) is_taken: Arc<Flag>,
    pub(crate) reply: oneshot::Sender<Saved>,
}

#[derive(Debug)]
pub(super) struct LastSave {
    requests: mpsc::Sender<SaveRequest>,
    began: Option<Instant>,
    is_taken: Arc<Flag>,
    reply: Option<oneshot::Receiver<Saved>>,
    /// The node was told to stop a second time.
    pub(super) is_skipped: bool,
}

impl<S: LogStore<I>, I: Id> Raft<S, I> {
    /// Call it after [`start_relay`](Self::start_relay).
    pub(crate) fn prepare_last_save(&mut self) -> mpsc::Receiver<SaveRequest> {
        let (requests, queue) = mpsc::channel(1);
        if let Some(relaying) = &mut self.relaying {
            relaying.last_save = Some(LastSave {
                requests,
                began: None,
                is_taken: Arc::default(),
                reply: None,
                is_skipped: false,
            });
        }
        queue
    }

    /// When a stopped node gives up this step. `None`: it has not begun.
    pub(super) fn save_deadline(&self) -> Option<Instant> {
        let save = self.relaying.as_ref()?.last_save.as_ref()?;
        let began = save.began?;
        Some(match save.is_taken.is_raised() {
            true => began + SAVE_TIMEOUT,
            false => self.watchdog.stuck_since(&self.applied).unwrap_or(began) + TAKE_TIMEOUT,
        })
    }

    /// Whether the node has stopped and sent its last message, so that only this step remains.
    pub(crate) fn only_saves(&self) -> bool {
        self.save_deadline().is_some()
    }

    /// Returns `true` once a stopped node has finished this step, or has given it up.
    pub(super) fn poll_last_save(&mut self, now: Instant, cx: &mut Context<'_>) -> bool {
        let Poll::Ready(result) = self.poll_saved(now, cx) else {
            return false;
        };
        if let Err(reason) = result {
            self.warn_unsaved(&reason);
        }
        true
    }

    fn poll_saved(&mut self, now: Instant, cx: &mut Context<'_>) -> Poll<Result<(), String>> {
        let (history, deadline) = (self.history(), self.save_deadline());
        let snapshot = self.core.snapshot().map_or(0, |it| it.position.index);
        let checkpoint = history.checkpoint.as_ref().map_or(0, |it| it.index);
        let (covered, standing) = (checkpoint.max(snapshot), history.standing);
        let is_needed = deadline.is_some() || self.relay_applied() > covered;
        // A doubted state gets no checkpoint. Its next release is likely the fix, which no faulty peer could confirm.
        if !is_needed || standing == Standing::Doubted {
            self.seal();
        }
        let save = self.relaying.as_mut().and_then(|it| it.last_save.as_mut());
        let Some(save) = save.filter(|_| is_needed) else {
            return Poll::Ready(Ok(()));
        };
        if save.is_skipped {
            let node = self.node_id();
            tracing::info!(
                ?node,
                "this node stops at once, so its next start applies the newest commands unchecked"
            );
            return Poll::Ready(Ok(()));
        }
        let obstacle = match deadline {
            Some(at) if at <= now => Some("that takes too long"),
            Some(_) => None,
            None if !self.core.is_flushed() => Some("the log cannot be written"),
            None if standing != Standing::Trusted => Some("no majority has the same state"),
            None => {
                let (reply, answer) = oneshot::channel();
                let is_alone = matches!(self.core.state().voters(), [only] if only == self.core.election().node_id());
                self.pending.awaits_last_snapshot = is_alone;
                // A request that is not delivered fails, because its reply is dropped.
                let _ = save.requests.try_send(SaveRequest {
                    covered,
                    is_alone,
                    is_taken: Arc::clone(&save.is_taken),
                    reply,
                });
                (save.began, save.reply) = (Some(now), Some(answer));
                None
            }
        };
        if let Some(obstacle) = obstacle {
            return Poll::Ready(Err(obstacle.to_owned()));
        }
        if let Some(reply) = &mut save.reply {
            let saved = ready!(Pin::new(reply).poll(cx));
            save.reply = None;
            let saved = saved.map_err(|_| "the state machine has ended".to_owned())?;
            if let (Some(checkpoint), Some(agreement)) = (saved?, &mut self.links.agreement) {
                agreement.history.advance(&checkpoint);
            }
            self.seal();
        }
        match self.core.is_flushed() {
            true => Poll::Ready(Ok(())),
            false => Poll::Pending,
        }
    }

    /// Records a clean stop. A node that stops during its replay has not covered the commands of its predecessor.
    fn seal(&mut self) {
        if let (Some(relaying), Some(agreement)) = (&self.relaying, &mut self.links.agreement)
            && relaying.replay.is_none()
        {
            agreement.seal();
        }
    }

    pub(super) fn warn_unsaved(&self, reason: &dyn Display) {
        tracing::warn!(
            node = ?self.node_id(),
            "this node stops without a new snapshot or digest, so its next start applies the newest commands unchecked: {reason}"
        );
    }
}
