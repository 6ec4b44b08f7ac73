//! Replaces the state with a snapshot, from the node's disk at a start or from the leader.

use super::Machine;
use crate::raft::SnapshotPart;
use crate::replicated::capture::Discarded;
use crate::replicated::stored::{Stored, split};
use crate::types::id::Id;

impl<I: Id + Send + Sync + 'static> Machine<I> {
    /// The state has the entries up to `applied`. The stream is already further if this is the last part.
    pub(super) async fn receive(
        &mut self,
        part: &SnapshotPart,
        applied: u64,
    ) -> Result<(), String> {
        if part.offset == 0 {
            self.incoming.clear();
            if self.batch_began.is_some() {
                self.end_batch(applied).await?;
            }
        }
        self.incoming.extend_from_slice(&part.data);
        if part.end() != part.snapshot.len {
            return Ok(());
        }
        let (snapshot, position) = (std::mem::take(&mut self.incoming), part.snapshot.position);
        let may_drop = |loss: &str| self.acceptance.check_loss(position.index, &snapshot, loss);
        let may_drop = (!self.has_loaded_before(position.index)).then_some(may_drop);
        let restored = Stored::decode_dropping(self.state_type, &snapshot, position, may_drop);
        let mut restored =
            restored.map_err(|it| format!("snapshot at entry {}: {it}", position.index))?;
        let was_large = self.snapshots.is_large();
        self.snapshots.on_restored(position.index, snapshot.len());
        self.check
            .take_if(|it| it.checkpoint.index <= position.index);
        self.last_command = 0;
        self.client.report_rules(&restored.sessions);
        let stored = self.stored.acquire().await;
        restored.twin = std::mem::take(&mut stored.twin);
        if let Some(twin) = &self.twin {
            let of = self.state_type;
            twin.visit(move |state| {
                // The old state is freed first, to lower the peak of memory.
                *state = (of.default)();
                let decoded = (of.decode)(split(&snapshot)?.1, 0);
                *state = decoded.map_err(|_| "it cannot load a snapshot")?.0;
                Ok(())
            });
        }
        let replaced = std::mem::replace(stored, restored);
        if was_large {
            drop(Discarded(Some(replaced)));
        }
        self.report.has_gap = true;
        self.end_batch(position.index).await
    }
}
