//! Decides when the serving copy of the state and its [`Twin`] trade places, so that neither escapes the comparisons.
//!
//! A digest is always made of the twin. So the copies trade places first, and the digest covers the copy that has served until then.

use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use super::Machine;
use crate::encoding::document::Specimen;
use crate::replicated::state_lock::StateWriter;
use crate::replicated::stored::Stored;
use crate::replicated::twin::Twin;
use crate::types::id::Id;

/// How far the copies have been checked. There is no trade while the last digest is pending: if that digest is wrong, the repeated
/// comparison would hash the healthy copy, and clear the node while the faulty one serves.
#[derive(Clone, Copy)]
pub(super) enum Checked {
    /// Both copies, or no digest has been made yet.
    Both,
    /// No majority has confirmed the twin's last digest.
    Pending,
    /// Only the twin, which had this complete hash after this entry.
    Twin(u64, u64),
    /// The twin failed after this entry, and may have written the last snapshot. Later digests are those of the serving copy.
    Failed(u64),
}

impl<I: Id + Send + Sync + 'static> Machine<I> {
    pub(super) async fn start_twin(&mut self) {
        if let Some(twin) = Twin::start(self.state_type) {
            self.stored.acquire().await.twin = Arc::downgrade(self.twin.insert(Arc::new(twin)));
            self.stored.release();
        }
    }

    /// Prepares a digest. A busy twin puts off the trade, but only once.
    pub(super) async fn trade_for_digest(&mut self) {
        let Some(twin) = &self.twin else { return };
        if let Checked::Pending = std::mem::replace(&mut self.checked, Checked::Pending) {
            return;
        }
        self.is_trade_overdue = !self.is_trade_overdue && twin.is_busy();
        if !self.is_trade_overdue {
            trade(twin, &mut self.stored).await;
            self.stored.release();
        }
    }

    /// Drops a twin that has failed, or that no comparison checks. Returns the twin's hash if a [cross-check](Self::cross_check) is due.
    pub(super) fn poll_twin(&mut self, cx: &Context<'_>) -> Option<u64> {
        if let Checked::Failed(after) = self.checked {
            // The serving copy may be the faulty one, so it replaces that snapshot only once a majority has confirmed it.
            let confirmed = self.client.review(cx.waker()).checkpoint;
            if confirmed.is_some_and(|(index, _)| index > after) && self.snapshots.make_due() {
                self.checked = Checked::Both;
            }
        }
        let (twin, review) = (self.twin.as_ref()?, self.client.review(cx.waker()));
        if twin.has_failed() || review.is_uncompared {
            if twin.has_failed() {
                self.checked = Checked::Failed(self.applied.index());
            }
            self.twin = None;
            return None;
        }
        let reported = &mut self.digests.reported;
        if let Some((index, complete)) = reported.take_if(|it| review.checkpoint == Some(*it)) {
            self.checked = Checked::Twin(index, complete);
        }
        let Checked::Twin(index, complete) = self.checked else {
            return None;
        };
        (index == self.applied.index() && twin.poll_lag(cx, Duration::ZERO).is_ready())
            .then_some(complete)
    }

    /// Lets the confirmed copy serve, and compares the other one with it. An idle cluster asks for no further digest, so the node would
    /// otherwise serve an unchecked copy indefinitely.
    pub(super) async fn cross_check(&mut self, complete: u64) {
        let Some(twin) = &self.twin else { return };
        (self.checked, self.is_trade_overdue) = (Checked::Both, false);
        trade(twin, &mut self.stored).await;
        // The twin's own thread hashes it, so that the next trade waits for the result, and cannot let a faulty copy serve.
        twin.visit(move |state| {
            let found = Specimen::new(&**state).and_then(|it| it.complete());
            (found == Ok(complete)).ok_or("it differs from the copy that a majority has confirmed")
        });
        self.stored.release();
    }
}

/// Returns with the state locked. It stays readable during the wait, so a backup can make the twin busy again before the lock is taken.
async fn trade(twin: &Twin, stored: &mut StateWriter<Stored>) {
    loop {
        twin.catch_up().await;
        let serving = &mut stored.acquire().await.state;
        if !twin.is_busy() {
            return twin.trade(serving).await;
        }
        stored.release();
    }
}
