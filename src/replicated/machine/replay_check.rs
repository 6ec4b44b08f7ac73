//! Refuses a release whose replay does not reach the node's checkpoint or that would drop data, and the setting that overrides both.

use std::sync::Arc;

use super::Machine;
use super::digests::{self, Effort};
use crate::agreement::{Checkpoint, Digest, Mismatch};
use crate::replica::config::invalid_setting;
use crate::replica::config::parse::entries;
use crate::replica::{ReplicaConfig, ReplicaError};
use crate::replicated::executable;
use crate::replicated::stored::undecodable;
use crate::types::id::Id;

const FIELD: &str = "accept_mismatch";

const NONDETERMINISM: &str = "`apply` is not deterministic, as when it reads the clock or a setting, or sums floats in the order of a hash map";

impl<I: Id + Send + Sync + 'static> Machine<I> {
    /// Checks the state after the entry at `applied`, and begins a checkpoint if a replay needs one. It can leave the state locked.
    pub(super) async fn check_replay(&mut self, applied: u64) -> Result<(), String> {
        self.reach_checkpoint(applied).await?;
        let unchecked = self.unchecked.take_if(|it| *it.end() <= applied);
        if unchecked.is_some_and(|it| it.contains(&self.last_command)) {
            let (effort, stored) = (self.digests.effort(false), self.stored.acquire().await);
            let capture = digests::capture(stored.position.index, &*stored.state, effort);
            self.checkpoint = Some(Box::pin(async {
                let made = capture.finish().await.result.map(Arc::new);
                made.inspect_err(|it| tracing::warn!("the next replay cannot be checked: {it}"))
                    .ok()
            }));
        }
        Ok(())
    }

    /// Whether this executable has written or loaded the snapshot that ends at `index`, and so knows all its fields. Searching it for
    /// lost fields again would take a fifth of the start.
    ///
    /// Its own later checkpoint shows that. Another release stores no snapshot until its replay has reached that checkpoint, but it can
    /// store one of that very entry.
    pub(super) fn has_loaded_before(&self, index: u64) -> bool {
        let is_own = |it: &Digest| it.executable == executable::id(self.state_type);
        (self.check.as_ref())
            .is_some_and(|it| index < it.checkpoint.index && is_own(&it.checkpoint))
            && self.acceptance.accepted.is_empty()
    }

    /// Fails if the entry at `applied` is that of the checkpoint, and the state is another one.
    async fn reach_checkpoint(&mut self, applied: u64) -> Result<(), String> {
        let due = self.check.take_if(|it| it.checkpoint.index <= applied);
        // Without a replayed command, only an edit of the types could have changed the digest.
        let Some(check) = due.filter(|_| self.last_command > 0) else {
            return Ok(());
        };
        let stored = self.stored.acquire().await;
        // A digest would hold the whole encoded state in memory, and walk it again.
        if stored.state.streamed_hash() == Some(check.checkpoint.complete) {
            return Ok(());
        }
        let effort = Effort::Against(Arc::clone(&check.checkpoint));
        let capture = digests::capture(check.checkpoint.index, &*stored.state, effort);
        let found = capture.finish().await;
        check
            .judge(found.result)
            .inspect_err(|_| stored.is_broken = true)
    }
}

#[derive(Debug)]
pub(super) struct ReplayCheck {
    pub(super) checkpoint: Checkpoint,
    /// How an operator accepts a mismatch.
    way_out: String,
}

impl ReplayCheck {
    /// Fails if the replayed state is known to be another one.
    fn judge(&self, found: Result<Digest, String>) -> Result<(), String> {
        let (entry, way_out) = (self.checkpoint.index, &self.way_out);
        match found {
            Ok(digest) if digest.agrees_with(&self.checkpoint) => Ok(()),
            Ok(digest) if digest.executable == self.checkpoint.executable => Err(format!(
                "this node replays the log to another state at entry {entry} than it had before its restart, although it runs the \
                 same executable. So {NONDETERMINISM}. Nothing is lost, because the log has every command. If a setting or the \
                 release has changed after all, change it back. Otherwise deploy a deterministic `apply`, and {way_out}"
            )),
            Ok(_) => Err(format!(
                "this release replays the log to another state at entry {entry} than this node had before its restart. Either it has \
                 changed `apply` or a type, or {NONDETERMINISM}. Nothing is lost: start the release that ran before. To change \
                 `apply`, raise `RULES`, and keep the old behavior for the old rules. To rename a field, keep its stored name with \
                 `#[serde(rename)]`. If this release's state is the right one, as when you have rolled back a faulty `apply`, made it \
                 deterministic, or renamed a field and raised `RULES`, {way_out}"
            )),
            Err(reason) => {
                tracing::warn!(entry, "the replay of the log cannot be checked: {reason}");
                Ok(())
            }
        }
    }
}

/// The mismatches that an operator has accepted. Each names one checkpoint or snapshot, so the setting can stay.
#[derive(Debug, Default)]
pub(in crate::replicated) struct Acceptance {
    /// `None` for a node from `Raft::replicate`, which has no such setting.
    config: Option<Box<ReplicaConfig>>,
    accepted: Vec<Mismatch>,
}

impl Acceptance {
    /// Takes the setting out of `config`, because the election would warn that it ignores it.
    pub(in crate::replicated) fn take(config: &mut ReplicaConfig) -> Result<Self, ReplicaError> {
        let text = config.accept_mismatch.take().unwrap_or_default();
        let parse = |entry: String| {
            entry.parse().map_err(|()| {
                let problem = format!(
                    "{entry:?} names no mismatch: copy INDEX-HASH from the error with which the node has exited, or remove the setting"
                );
                invalid_setting(config.name(FIELD), problem)
            })
        };
        let entries = entries(&text);
        Ok(Self {
            accepted: entries.into_iter().map(parse).collect::<Result<_, _>>()?,
            config: Some(Box::new(config.clone())),
        })
    }

    /// The check of a replay against this checkpoint, unless its mismatch is accepted.
    pub(super) fn check(&self, checkpoint: &Checkpoint) -> Option<ReplayCheck> {
        let mismatch = Mismatch::from(&**checkpoint);
        if let Some(name) = self.accepting(mismatch) {
            tracing::warn!(
                "{name} names {mismatch}, so this node accepts the state that this release replays, without a check"
            );
            return None;
        }
        Some(ReplayCheck {
            checkpoint: Arc::clone(checkpoint),
            way_out: self.line(mismatch).map_or_else(
                || "move the file `commit` out of this node's directory".to_owned(),
                |line| format!("accept it with {line}"),
            ),
        })
    }

    /// Fails unless the `loss` of data from the snapshot that ends at `index` is accepted. Its value accepts no other loss.
    pub(super) fn check_loss(&self, index: u64, snapshot: &[u8], loss: &str) -> Result<(), String> {
        let [snapshot, fields] =
            [snapshot, loss.as_bytes()].map(|it| u64::from(crc32fast::hash(it)));
        let mismatch = Mismatch(index, snapshot << 32 | fields);
        if let Some(name) = self.accepting(mismatch) {
            tracing::warn!(
                "{name} names {mismatch}, so this node loads the snapshot although {loss}"
            );
            return Ok(());
        }
        let error = undecodable(loss);
        Err(match self.line(mismatch) {
            Some(line) => format!(
                "{error}. To drop that data and keep the rest, as when you roll back a new field, set {line}"
            ),
            None => error,
        })
    }

    /// The name of the setting, if it has this mismatch.
    fn accepting(&self, mismatch: Mismatch) -> Option<String> {
        let config = self
            .config
            .as_ref()
            .filter(|_| self.accepted.contains(&mismatch));
        config.map(|it| it.name(FIELD))
    }

    /// The setting with this mismatch added. Nodes that share their settings may still need the other values.
    fn line(&self, mismatch: Mismatch) -> Option<String> {
        let all = self.accepted.iter().chain([&mismatch]);
        let all: Vec<_> = all.map(Mismatch::to_string).collect();
        Some(self.config.as_ref()?.line(FIELD, &all.join(",")))
    }
}
