//! [`History`]: whether a node's state is the one that the cluster has acknowledged.
//!
//! A node rebuilds its state by replaying its log, so a release with another `apply` would rewrite history. Two checks catch that:
//!
//! - After a restart, the replay must reach the node's [`Checkpoint`].
//! - While it runs, the node's [`Digest`] must get the leader's [`Verdict`] that a majority shares it.

use std::sync::Arc;

use super::{Checkpoint, Digest, Verdict};

/// Whether this node's state is trusted, according to past comparisons.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Standing {
    #[default]
    Trusted,
    /// The state may be wrong. It gets no checkpoint and no snapshot, so that a rollback can rebuild the right one from the log.
    Doubted,
    /// Another executable has crashed on this log, after commands that no checkpoint covers. It is treated as unconfirmed, but
    /// serves if no member can confirm it. It is stored as doubted, so that a rollback needs no confirmation.
    Unchecked,
    /// The node has joined a cluster with an empty log, so it has had no checkpoint, and no majority has shared its state yet. It is
    /// treated as doubted, is not ready, and serves only if a trusted member runs the same executable.
    Unconfirmed,
    /// A majority has another state, so this one must also serve nobody.
    Outvoted,
}

impl Standing {
    /// Whether this node has had the acknowledged state, and no majority has outvoted it since.
    pub fn is_confirmed(self) -> bool {
        self <= Self::Doubted
    }

    pub fn awaits_confirmation(self) -> bool {
        matches!(self, Self::Unchecked | Self::Unconfirmed)
    }

    /// The standing with which the next process starts.
    pub fn stored(self) -> Self {
        match self {
            Self::Unchecked => Self::Doubted,
            other => other,
        }
    }
}

/// The facts about a node's state that persist across restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct History {
    pub checkpoint: Option<Checkpoint>,
    pub standing: Standing,
    /// The executable that may have applied commands after the checkpoint. It is 0 after a clean stop.
    pub executable: u64,
}

impl History {
    /// Keeps the later checkpoint.
    pub fn advance(&mut self, checkpoint: &Checkpoint) {
        let is_older =
            |it: &Checkpoint| it.index <= checkpoint.index && !Arc::ptr_eq(it, checkpoint);
        if self.checkpoint.as_ref().is_none_or(is_older) {
            self.checkpoint = Some(Arc::clone(checkpoint));
        }
    }

    /// A member restarts with `executable`, and its log has entries that neither its checkpoint nor a snapshot covers.
    pub fn replay_unchecked(&mut self, executable: u64) {
        if ![0, executable].contains(&self.executable) {
            self.standing = self.standing.max(Standing::Unchecked);
        }
    }

    /// The node has joined a running cluster with an empty log.
    pub fn join(&mut self) {
        self.standing = self.standing.max(Standing::Unconfirmed);
    }

    /// A majority shares the state, or no comparison can ever tell.
    pub(super) fn trust(&mut self) {
        self.standing = Standing::Trusted;
    }

    fn doubt(&mut self) {
        self.standing = self.standing.max(Standing::Doubted);
    }

    /// The node serves again only when a majority agrees, so its replay needs no check. That lets it take the majority's release.
    fn outvote(&mut self) {
        (self.standing, self.checkpoint) = (Standing::Outvoted, None);
    }

    /// Takes in a verdict on this node's digest. `awaits_rules`: this release has newer rules than the active ones.
    pub fn judge(&mut self, digest: &Arc<Digest>, verdict: Verdict, awaits_rules: bool) {
        debug_assert!(verdict.hash().is_none_or(|it| it == digest.complete));
        match verdict {
            Verdict::Shared { .. } => {
                self.trust();
                self.advance(digest);
            }
            Verdict::Outvoted { binds: true, .. } if !awaits_rules => self.outvote(),
            Verdict::Outvoted { binds, .. } | Verdict::Split { binds, .. }
                if binds || awaits_rules =>
            {
                self.doubt();
            }
            // A node with the older rules cannot tell a wrong state from the new fields of its peers.
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests;
