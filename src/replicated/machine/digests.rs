//! Computes the digests by which the leader compares the replicas, while commands continue.

use std::collections::BTreeMap;
use std::task::{Context, Poll};

use super::Task;
use crate::diagnostics::notices::LineBudget;
use crate::encoding::document::{FieldHash, Specimen};
use crate::raft::Client;
use crate::raft::history::{Checkpoint, Digest, Field};
use crate::replicated::capture::{Capture, Finished};
use crate::replicated::{StateMachine, executable};
use crate::runtime::clock::now;
use crate::types::id::Id;

/// A new leader can ask for a digest while the one for its predecessor is still being computed. Each needs memory for the whole state,
/// so a series of failovers must not add more of them.
const MAX_RUNNING: usize = 2;

/// How much a digest finds out about the fields that hold their defaults. Each of them costs a decode of the state.
pub(super) enum Effort {
    Quick,
    Thorough,
    /// Only what it takes to compare the state with this checkpoint.
    Against(Checkpoint),
}

impl Effort {
    pub(super) fn new(is_thorough: bool) -> Self {
        if is_thorough {
            Self::Thorough
        } else {
            Self::Quick
        }
    }
}

/// Begins the digest of the state after the entry at `index`.
pub(super) fn capture<T: StateMachine>(index: u64, state: &T, effort: Effort) -> Capture<Digest> {
    Capture::new(state, Specimen::new, Specimen::len, move |specimen| {
        let complete = specimen.complete()?;
        let (fields, has_fingerprint) = match effort {
            Effort::Quick => (quick_fields::<T>(&specimen)?, false),
            Effort::Thorough => (specimen.fields::<T>(Some(&|_| true)), true),
            Effort::Against(it) if it.complete == complete => (Vec::new(), false),
            Effort::Against(it) if it.fields.is_empty() => (Vec::new(), true),
            Effort::Against(it) => {
                let is_new = |path| it.fields.get(path as u32).is_none();
                (specimen.fields::<T>(Some(&is_new)), false)
            }
        };
        let shorten = |it: &FieldHash| Field {
            path: it.path as u32,
            parent: it.parent as u32,
            name: it.name as u32,
            hash: it.hash,
            is_default: it.is_default,
        };
        Ok(Digest {
            index,
            complete,
            fingerprint: has_fingerprint
                .then(|| specimen.fingerprint::<T>())
                .transpose()?,
            fields: fields.iter().map(shorten).collect(),
            executable: executable::id::<T>(),
        })
    })
}

/// A field that may hold its default can be removed without a refusal, so a counter must not look like one. The initial state settles
/// that for the fields that it has. Only a field of records that is short, not empty and the same in all of them costs a decode.
fn quick_fields<T: StateMachine>(specimen: &Specimen) -> Result<Vec<FieldHash>, String> {
    let initial = Specimen::new(&T::default())?.fields::<T>(None);
    let initial: BTreeMap<_, _> = initial.iter().map(|it| (it.path, it.hash)).collect();
    let mut fields = specimen.fields::<T>(Some(&|path| !initial.contains_key(&path)));
    for field in fields.iter_mut().filter(|it| it.is_default.is_none()) {
        if initial.get(&field.path) != Some(&field.hash) {
            field.is_default = Some(false);
        }
    }
    Ok(fields)
}

/// The index of an entry, and whether its digest is thorough.
type Request = (u64, bool);

pub(super) struct Digests<I> {
    client: Client<I>,
    running: Vec<(Request, Task<Finished<Digest>>)>,
    /// The digest that began last. A node keeps only one digest, so an older one that ends later must not replace it.
    newest: Request,
    /// The types have changed since release 0.2 stored its checkpoint. After a rollback, it can check only a thorough one.
    pub(super) is_always_thorough: bool,
    lines: LineBudget,
}

impl<I: Id> Digests<I> {
    pub(super) fn new(client: Client<I>) -> Self {
        Self {
            client,
            running: Vec::new(),
            newest: (0, false),
            is_always_thorough: false,
            lines: LineBudget::default(),
        }
    }

    /// Begins the digest of the state after the entry at `index`.
    pub(super) fn begin<T: StateMachine>(&mut self, index: u64, state: &T) {
        let is_thorough = self.is_always_thorough || self.client.wants_thorough_digest();
        if (self.running.iter()).any(|(it, _)| it.0 == index && it.1 >= is_thorough) {
            return;
        }
        if self.running.len() < MAX_RUNNING {
            self.newest = (index, is_thorough);
            let capture = capture(index, state, Effort::new(is_thorough));
            self.running.push((self.newest, Box::pin(capture.finish())));
        } else if self.lines.take(now()).is_ok() {
            tracing::warn!(
                entry = index,
                "this node skips a comparison of the replicas, because it is still computing {MAX_RUNNING} earlier digests"
            );
        }
    }

    /// Drives the digests, and reports the newest one when it is finished.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) {
        self.running.retain_mut(|(request, task)| {
            let Poll::Ready(Finished { result, .. }) = task.as_mut().poll(cx) else {
                return true;
            };
            if let Err(reason) = &result
                && self.lines.take(now()).is_ok()
            {
                tracing::warn!(entry = request.0, "the state cannot be compared: {reason}");
            }
            match result {
                _ if *request != self.newest => {}
                Ok(digest) => self.client.report_digest(digest),
                Err(_) => self.client.abstain(request.0),
            }
            false
        });
    }
}
