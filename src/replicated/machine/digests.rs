//! Computes the digests by which the leader compares the replicas, while commands continue.

use std::task::{Context, Poll};

use super::Task;
use crate::diagnostics::notices::LineBudget;
use crate::encoding::document::Specimen;
use crate::raft::Client;
use crate::raft::history::Digest;
use crate::replicated::StateMachine;
use crate::replicated::capture::{Capture, Finished};
use crate::runtime::clock::now;
use crate::types::id::Id;

/// A new leader can ask for a digest while the one for its predecessor is still being computed. Each needs memory for the whole state,
/// so a series of failovers must not add more of them.
const MAX_RUNNING: usize = 2;

/// Begins the digest of the state after the entry at `index`.
pub(super) fn capture<T: StateMachine>(index: u64, state: &T) -> Capture<Digest> {
    Capture::new(state, Specimen::new, Specimen::len, move |specimen| {
        let hashes = specimen.hashes::<T>()?;
        Ok(Digest {
            index,
            fingerprint: hashes.fingerprint,
            complete: hashes.complete,
            variants: hashes.variants,
        })
    })
}

pub(super) struct Digests<I> {
    client: Client<I>,
    /// Each with the index of its entry.
    running: Vec<(u64, Task<Finished<Digest>>)>,
    /// The index of the digest that began last. A node keeps only one digest, so an older one that ends later must not replace it.
    newest: u64,
    lines: LineBudget,
}

impl<I: Id> Digests<I> {
    pub(super) fn new(client: Client<I>) -> Self {
        Self {
            client,
            running: Vec::new(),
            newest: 0,
            lines: LineBudget::default(),
        }
    }

    /// Begins the digest of the state after the entry at `index`.
    pub(super) fn begin<T: StateMachine>(&mut self, index: u64, state: &T) {
        if self.running.iter().any(|(at, _)| *at == index) {
            return;
        }
        if self.running.len() < MAX_RUNNING {
            self.running
                .push((index, Box::pin(capture(index, state).finish())));
            self.newest = index;
        } else if self.lines.take(now()).is_ok() {
            tracing::warn!(
                entry = index,
                "this node skips a comparison of the replicas, because it is still computing {MAX_RUNNING} earlier digests"
            );
        }
    }

    /// Drives the digests, and reports the newest one when it is finished.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) {
        self.running.retain_mut(|(index, task)| {
            let Poll::Ready(Finished { result, .. }) = task.as_mut().poll(cx) else {
                return true;
            };
            if let Err(reason) = &result
                && self.lines.take(now()).is_ok()
            {
                tracing::warn!(entry = *index, "the state cannot be compared: {reason}");
            }
            match result {
                _ if *index != self.newest => {}
                Ok(digest) => self.client.report_digest(digest),
                Err(_) => self.client.abstain(*index),
            }
            false
        });
    }
}
