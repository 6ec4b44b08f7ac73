//! Stores a digest or a snapshot when the node has stopped.

use std::sync::Arc;

use super::{Machine, digests};
use crate::raft::SaveRequest;
use crate::types::id::Id;

impl<I: Id + Send + Sync + 'static> Machine<I> {
    /// Protects the commands that a stopped node has applied against a changed `apply`.
    pub(super) async fn save(&mut self, request: SaveRequest) {
        request.is_taken.raise();
        // No comparison follows, so only the copy that has served may be stored.
        self.twin = None;
        // This wakes the remote watchers, which would otherwise miss changes while this node hashes its state.
        self.changes.send_modify(|_| {});
        let saved = if self.last_command <= request.covered {
            Ok(None)
        } else if request.is_alone && self.last_command > self.replayed {
            let stored = self.stored.shared().read().await;
            (self.snapshots.cover(self.last_command, &stored).await).map(|()| None)
        } else {
            let stored = self.stored.shared().read().await;
            let effort = self.digests.effort(false);
            let capture = digests::capture(stored.position.index, &*stored.state, effort);
            drop(stored);
            capture.finish().await.result.map(|it| Some(Arc::new(it)))
        };
        // The node may have given up.
        let _ = request.reply.send(saved);
    }
}
