//! Computes the digests by which the leader compares the replicas, while commands continue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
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

/// How much a digest finds out about the fields that hold their defaults.
pub(super) enum Effort {
    /// One pass over the state. The flag stays set for as long as the type accepts an [abridged](Specimen::abridged) state.
    Quick(Arc<AtomicBool>),
    /// Also a decode of the state for each field that could hold its default.
    Thorough,
    /// Only what it takes to compare the state with this checkpoint.
    Against(Checkpoint),
}

/// Begins the digest of the state after the entry at `index`.
pub(super) fn capture<T: StateMachine>(index: u64, state: &T, effort: Effort) -> Capture<Digest> {
    Capture::new(state, Specimen::new, Specimen::len, move |specimen| {
        let complete = specimen.complete()?;
        let (fields, has_fingerprint) = match effort {
            Effort::Quick(may_abridge) => (quick_fields::<T>(&specimen, &may_abridge)?, false),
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
/// that for the fields that it has. A field of records that is short, not empty and the same in all of them is tested in a few records.
fn quick_fields<T: StateMachine>(
    specimen: &Specimen,
    may_abridge: &AtomicBool,
) -> Result<Vec<FieldHash>, String> {
    let initial = Specimen::new(&T::default())?.fields::<T>(None);
    let initial: BTreeMap<_, _> = initial.iter().map(|it| (it.path, it.hash)).collect();
    let (mut fields, mut open) = (specimen.fields::<T>(None), BTreeMap::new());
    for field in fields.iter_mut().filter(|it| it.is_default.is_none()) {
        match initial.get(&field.path) {
            Some(hash) if *hash == field.hash => {}
            Some(_) => field.is_default = Some(false),
            None => drop(open.insert(field.path, field)),
        }
    }
    let short = (!open.is_empty()).then(|| abridge::<T>(specimen, may_abridge));
    // An untested field could be dropped with its data, so the whole state settles any that the copy lacks.
    for specimen in short.flatten().iter().chain([specimen]) {
        if open.is_empty() {
            break;
        }
        for tested in specimen.fields::<T>(Some(&|path| open.contains_key(&path))) {
            if let Some(field) = open.remove(&tested.path) {
                field.is_default = tested.is_default;
            }
        }
    }
    Ok(fields)
}

/// A `Deserialize` that follows references between records may panic if some are missing. That must neither recur nor end the process.
fn abridge<T: StateMachine>(specimen: &Specimen, may_abridge: &AtomicBool) -> Option<Specimen> {
    if cfg!(panic = "abort") || !may_abridge.load(Relaxed) {
        return None;
    }
    specimen.abridged::<T>().unwrap_or_else(|_| {
        may_abridge.store(false, Relaxed);
        tracing::info!(
            "the state cannot be decoded with only some of its records, so each digest decodes the whole state to test a field"
        );
        None
    })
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
    may_abridge: Arc<AtomicBool>,
    lines: LineBudget,
}

impl<I: Id> Digests<I> {
    pub(super) fn new(client: Client<I>) -> Self {
        Self {
            client,
            running: Vec::new(),
            newest: (0, false),
            is_always_thorough: false,
            may_abridge: Arc::new(true.into()),
            lines: LineBudget::default(),
        }
    }

    pub(super) fn effort(&self, is_thorough: bool) -> Effort {
        match is_thorough || self.is_always_thorough {
            true => Effort::Thorough,
            false => Effort::Quick(Arc::clone(&self.may_abridge)),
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
            let capture = capture(index, state, self.effort(is_thorough));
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
