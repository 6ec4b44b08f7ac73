//! Computes the digests by which the leader compares the replicas, while commands continue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll};

use tokio::sync::oneshot;

use super::{Machine, Task};
use crate::agreement::{Checkpoint, Digest, Field};
use crate::diagnostics::rate_limit::LineBudget;
use crate::encoding::document::{Decoder, FieldHash, Specimen, caught};
use crate::raft::Client;
use crate::replicated::capture::Capture;
use crate::replicated::executable;
use crate::replicated::state::{State, StateType};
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

impl<I: Id + Send + Sync + 'static> Machine<I> {
    /// Begins the digest of the state after the entry at `index`. A snapshot that is due, or nearly, uses the same encoded state.
    pub(super) async fn compare(&mut self, index: u64) -> Result<(), String> {
        let is_due = self.report_batch(self.applied.index()).await?;
        // An early snapshot must not replace the log from which a rollback would start, before a changed `apply` has had its first
        // verdict. In an idle cluster, a comparison covers no new command, so it does not count.
        let has_compared = self.has_compared_new_command;
        let effort = if self.is_stopping() {
            // The pause would delay the last writes and the handover. The node makes its digest after those.
            tracing::debug!(
                entry = index,
                "this node is stopping, so it skips a comparison"
            );
            None
        } else {
            self.digests.admit(index)
        };
        let is_wanted =
            is_due || has_compared && self.check.is_none() && self.snapshots.is_nearly_due();
        self.has_compared_new_command |= effort.is_some() && self.last_command > self.replayed;
        if effort.is_some() {
            self.trade_for_digest().await;
        }
        if is_due && !matches!(effort, Some(Effort::Quick(_))) {
            self.take_snapshot().await;
        }
        let Some(effort) = effort else {
            return Ok(());
        };
        self.digests.is_of_twin = self.has_working_twin();
        let stored = self.stored.shared().read().await;
        if is_wanted && matches!(effort, Effort::Quick(_)) {
            let ((made, awaited), of) = (oneshot::channel(), self.state_type);
            self.snapshots.begin(&stored, move |specimen| {
                // The node may have ended.
                let _ = made.send(caught(|| digest(of, index, specimen, effort)));
            });
            let failed = |_| Err("it cannot be encoded for a snapshot".to_owned());
            self.digests
                .add(async move { awaited.await.unwrap_or_else(failed) });
        } else {
            let capture = Capture::of(&stored, move |it| capture(index, it, effort));
            self.digests.add(async { capture.finish().await.result });
        }
        Ok(())
    }

    /// Drives the digests. Returns the index of one that must be repeated now.
    ///
    /// An abstention lets unchecked nodes serve, so a digest that was lost with the twin must not cause one. If further entries have
    /// been applied, the next comparison takes its place.
    pub(super) fn poll_digests(&mut self, cx: &mut Context<'_>) -> Option<u64> {
        let failed = self.digests.poll(cx)?;
        if self.digests.is_of_twin && !self.has_working_twin() {
            return (failed == self.applied.index()).then_some(failed);
        }
        self.client.abstain(failed);
        None
    }

    fn has_working_twin(&self) -> bool {
        self.twin.as_ref().is_some_and(|it| !it.has_failed())
    }
}

/// Begins the digest of the state after the entry at `index`.
pub(super) fn capture(index: u64, state: &dyn State, effort: Effort) -> Capture<Digest> {
    let of = state.state_type();
    Capture::new(state, Specimen::new, move |it| {
        digest(of, index, &it, effort)
    })
}

fn digest(
    of: &StateType,
    index: u64,
    specimen: &Specimen,
    effort: Effort,
) -> Result<Digest, String> {
    let (fields, has_fingerprint) = match effort {
        Effort::Quick(may_abridge) => (quick_fields(of, specimen, &may_abridge)?, false),
        Effort::Thorough => (specimen.fields(of.decoder, Some(&|_| true)), true),
        Effort::Against(it) if it.complete == specimen.complete()? => (Vec::new(), false),
        Effort::Against(it) if it.fields.is_empty() => (Vec::new(), true),
        Effort::Against(it) => {
            let is_new = |path| it.fields.get(path as u32).is_none();
            (specimen.fields(of.decoder, Some(&is_new)), false)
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
        complete: specimen.complete()?,
        fingerprint: has_fingerprint
            .then(|| specimen.fingerprint(of.decoder))
            .transpose()?,
        fields: fields.iter().map(shorten).collect(),
        executable: executable::id(of),
    })
}

/// A field that may hold its default can be removed without a refusal, so a counter must not look like one. The initial state settles
/// that for the fields that it has. A field of records that is short, not empty and the same in all of them is tested in a few records.
fn quick_fields(
    of: &StateType,
    specimen: &Specimen,
    may_abridge: &AtomicBool,
) -> Result<Vec<FieldHash>, String> {
    let initial = Specimen::new(&*(of.default)())?.fields(of.decoder, None);
    let initial: BTreeMap<_, _> = initial.iter().map(|it| (it.path, it.hash)).collect();
    let (mut fields, mut open) = (specimen.fields(of.decoder, None), BTreeMap::new());
    for field in fields.iter_mut().filter(|it| it.is_default.is_none()) {
        match initial.get(&field.path) {
            Some(hash) if *hash == field.hash => {}
            Some(_) => field.is_default = Some(false),
            None => drop(open.insert(field.path, field)),
        }
    }
    let short = (!open.is_empty()).then(|| abridge(of.decoder, specimen, may_abridge));
    // An untested field could be dropped with its data, so the whole state settles any that the copy lacks.
    for specimen in short.flatten().iter().chain([specimen]) {
        if open.is_empty() {
            break;
        }
        for tested in specimen.fields(of.decoder, Some(&|path| open.contains_key(&path))) {
            if let Some(field) = open.remove(&tested.path) {
                field.is_default = tested.is_default;
            }
        }
    }
    Ok(fields)
}

/// A `Deserialize` that follows references between records may panic if some are missing. That must neither recur nor end the process.
fn abridge(
    decoder: Decoder<'_>,
    specimen: &Specimen,
    may_abridge: &AtomicBool,
) -> Option<Specimen> {
    if cfg!(panic = "abort") || !may_abridge.load(Relaxed) {
        return None;
    }
    specimen.abridged(decoder).unwrap_or_else(|_| {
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
    running: Vec<(Request, Task<Result<Digest, String>>)>,
    /// The digest that began last. A node keeps only one digest, so an older one that ends later must not replace it.
    newest: Request,
    is_of_twin: bool,
    /// Its entry and complete hash, from its report until a majority has confirmed it.
    pub(super) reported: Option<(u64, u64)>,
    may_abridge: Arc<AtomicBool>,
    lines: LineBudget,
}

impl<I: Id> Digests<I> {
    pub(super) fn new(client: Client<I>) -> Self {
        Self {
            client,
            running: Vec::new(),
            newest: (0, false),
            is_of_twin: false,
            reported: None,
            may_abridge: Arc::new(true.into()),
            lines: LineBudget::default(),
        }
    }

    pub(super) fn effort(&self, is_thorough: bool) -> Effort {
        match is_thorough {
            true => Effort::Thorough,
            false => Effort::Quick(Arc::clone(&self.may_abridge)),
        }
    }

    /// Returns the effort for the digest after the entry at `index`, if that digest is to be [added](Self::add).
    fn admit(&mut self, index: u64) -> Option<Effort> {
        let is_thorough = self.client.wants_thorough_digest();
        if (self.running.iter()).any(|(it, _)| it.0 == index && it.1 >= is_thorough) {
            return None;
        }
        if self.running.len() < MAX_RUNNING {
            (self.newest, self.reported) = ((index, is_thorough), None);
            return Some(self.effort(is_thorough));
        }
        if self.lines.take(now()).is_ok() {
            tracing::warn!(
                entry = index,
                "this node skips a comparison of the replicas, because it is still computing {MAX_RUNNING} earlier digests"
            );
        }
        None
    }

    fn add(&mut self, task: impl Future<Output = Result<Digest, String>> + Send + 'static) {
        self.running.push((self.newest, Box::pin(task)));
    }

    /// Reports the newest digest when it is finished, or returns its index if it has failed.
    fn poll(&mut self, cx: &mut Context<'_>) -> Option<u64> {
        let mut failed = None;
        self.running.retain_mut(|(request, task)| {
            let Poll::Ready(result) = task.as_mut().poll(cx) else {
                return true;
            };
            if let Err(reason) = &result
                && self.lines.take(now()).is_ok()
            {
                tracing::warn!(entry = request.0, "the state cannot be compared: {reason}");
            }
            match result {
                _ if *request != self.newest => {}
                Ok(digest) => {
                    self.reported = Some((digest.index, digest.complete));
                    self.client.report_digest(digest);
                }
                Err(_) => failed = Some(request.0),
            }
            false
        });
        failed
    }
}
