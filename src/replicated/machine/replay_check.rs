//! Refuses a release whose replay of the log does not reach the node's checkpoint, and the setting `accept_mismatch` that overrides it.

use std::sync::Arc;

use crate::raft::history::{Checkpoint, Digest, Mismatch};
use crate::replica::config::invalid_setting;
use crate::replica::config::parse::entries;
use crate::replica::{ReplicaConfig, ReplicaError};

const FIELD: &str = "accept_mismatch";

#[derive(Debug)]
pub(in crate::replicated) struct ReplayCheck {
    pub(super) checkpoint: Checkpoint,
    /// How an operator accepts a mismatch.
    way_out: String,
}

impl ReplayCheck {
    pub(super) fn new(checkpoint: &Checkpoint, way_out: String) -> Self {
        Self {
            checkpoint: Arc::clone(checkpoint),
            way_out,
        }
    }

    /// Fails if the replayed state is known to be another one.
    pub(super) fn judge(&self, found: Result<Digest, String>) -> Result<(), String> {
        let (entry, way_out) = (self.checkpoint.index, &self.way_out);
        match found {
            Ok(digest) if !digest.agrees_with(&self.checkpoint) => Err(format!(
                "this release replays the log to another state at entry {entry} than this node had before its restart. Nothing is \
                 lost: start the release that ran before. To change `apply`, raise `RULES`, and keep the old behavior for the old \
                 rules. To rename a field, keep its stored name with `#[serde(rename)]`. If this release's state is the right one, as \
                 when you roll back a faulty `apply`, or after you have renamed a field and raised `RULES`, {way_out}"
            )),
            Ok(_) => Ok(()),
            Err(reason) => {
                tracing::warn!(entry, "the replay of the log cannot be checked: {reason}");
                Ok(())
            }
        }
    }
}

/// The mismatches that an operator has accepted. Each names one checkpoint, which the node then drops, so the setting can stay.
#[derive(Debug)]
pub(in crate::replicated) struct Acceptance {
    config: ReplicaConfig,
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
            config: config.clone(),
        })
    }

    /// The check of a replay against this checkpoint, unless its mismatch is accepted.
    pub(in crate::replicated) fn check(&self, checkpoint: &Checkpoint) -> Option<ReplayCheck> {
        let mismatch = Mismatch::from(&**checkpoint);
        if self.accepted.contains(&mismatch) {
            let name = self.config.name(FIELD);
            tracing::warn!(
                "{name} names {mismatch}, so this node accepts the state that this release replays, without a check"
            );
            return None;
        }
        // Nodes that share their settings may still need the other values.
        let all = self.accepted.iter().chain([&mismatch]);
        let all: Vec<_> = all.map(Mismatch::to_string).collect();
        let way_out = format!("accept it with {}", self.config.line(FIELD, &all.join(",")));
        Some(ReplayCheck::new(checkpoint, way_out))
    }
}
