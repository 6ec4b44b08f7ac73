//! Connects a state machine with the [`Agreement`](crate::agreement::Agreement) of its node, which switches to new rules and compares the replicas.
#![expect(clippy::disallowed_types, reason = "clients share it with their node")]

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::time::Instant;

use super::client::Client;
use super::feed::Feeder;
use super::links::Links;
use super::replication::Replication;
use super::session::Sessions;
use crate::agreement::{Digest, Machine, Review, Standing};
#[cfg(feature = "serde")]
use crate::diagnostics::rate_limit::FaultLog;
use crate::types::id::Id;

/// Shared by a node and its clients. A change does not wake the node, which looks at each heartbeat, and before it takes requests.
#[derive(Debug, Default)]
pub(super) struct SharedRules {
    /// The newest rules that the state machine knows.
    newest: AtomicU32,
    allowed: AtomicU32,
    in_force: AtomicU32,
    /// The term in which the node takes requests.
    term: AtomicU64,
    cluster_id: AtomicU32,
    skips_digests: AtomicBool,
    is_doubted: AtomicBool,
    /// With the state machine that waits for its next change.
    review: Mutex<(Review, Option<Waker>)>,
    /// The requested digest must be thorough.
    is_thorough: AtomicBool,
    digest: Mutex<Option<Arc<Digest>>>,
    /// The entry whose digest has failed, or 0.
    failed: AtomicU64,
    /// The states that were too deeply nested for a digest.
    #[cfg(feature = "serde")]
    too_deep: Mutex<FaultLog>,
}

impl SharedRules {
    /// See [`Membership::cluster_id`](crate::Membership::cluster_id).
    pub(super) fn cluster_id(&self) -> u32 {
        self.cluster_id.load(SeqCst)
    }

    /// The term that goes into the id of a new session. `None` under rules 0.
    pub(super) fn term_of_ids(&self) -> Option<u64> {
        (self.in_force.load(SeqCst) > 0).then(|| self.term.load(SeqCst))
    }
}

impl<I: Id> Client<I> {
    /// Allows the cluster to activate [rules](crate::guide::replicated_state#change-the-rules) up to the given version,
    /// as far as this node supports them. The value is 0 every time the node starts.
    ///
    /// Once all members allow new rules, the leader activates them. **From then on, releases that do not support these
    /// rules can no longer run.**
    pub fn allow_rules(&self, rules: u32) {
        self.rules.allowed.store(rules, SeqCst);
    }

    /// Reports which rules are active. A loop over [`applied_with_rules`](super::Raft::applied_with_rules) must call
    /// this before taking each item.
    pub fn report_rules(&self, sessions: &Sessions) {
        self.rules.in_force.store(sessions.rules(), SeqCst);
    }

    /// Responds to [`Applied::Compare`](super::Applied::Compare) with the state after the entry at `index`.
    ///
    /// This call traverses the whole state. If the state is large, pass a copy on another thread, or pass a checksum
    /// that you maintain incrementally. The order of the elements in maps, sets and lists is ignored.
    #[cfg(feature = "serde")]
    pub fn report_state(&self, index: u64, state: &impl serde::Serialize) {
        match crate::encoding::digest::digest(state) {
            // Any digest would differ from that of a replica whose release has no limit.
            0 if crate::encoding::digest::is_too_deep(state) => {
                let now = crate::runtime::clock::now();
                if lock(&self.rules.too_deep).record(now) {
                    let limit = crate::encoding::digest::MAX_LEVELS;
                    tracing::warn!(
                        "the state is not compared with other replicas while it has more than {limit} levels of nesting"
                    );
                }
            }
            hash => self.report_digest(Digest::exact(index, hash)),
        }
    }

    #[cfg(feature = "serde")]
    pub(crate) fn report_digest(&self, digest: Digest) {
        *lock(&self.rules.digest) = Some(Arc::new(digest));
    }

    /// Whether the requested digest must be thorough.
    #[cfg(feature = "replicated")]
    pub(crate) fn wants_thorough_digest(&self) -> bool {
        self.rules.is_thorough.load(SeqCst)
    }

    /// Reports that the digest for the entry at `index` has failed. The node asks for it again, and meanwhile is not compared.
    #[cfg(feature = "replicated")]
    pub(crate) fn abstain(&self, index: u64) {
        self.rules.failed.store(index, SeqCst);
    }

    /// Whether the comparisons doubt this node's state.
    #[cfg(feature = "replicated")]
    pub(crate) fn is_doubted(&self) -> bool {
        self.rules.is_doubted.load(SeqCst)
    }

    /// Calls `waker` at the next change of the result.
    #[cfg(feature = "replicated")]
    pub(crate) fn review(&self, waker: &Waker) -> Review {
        let mut review = lock(&self.rules.review);
        review.1 = Some(waker.clone());
        review.0
    }

    /// Sets whether this node's state is [compared](crate::guide::operations#replicas-that-differ) with that of the
    /// other replicas. The default is `true`.
    pub fn compare_states(&self, compares: bool) {
        self.rules.skips_digests.store(!compares, SeqCst);
    }
}

impl SharedRules {
    /// A new state machine begins, which knows the rules up to `newest`.
    pub(super) fn reset(&self, newest: u32) {
        self.newest.store(newest, SeqCst);
        *lock(&self.digest) = None;
    }

    /// Shows the state machine's reports to the node's agreement, and passes its requests on. Returns whether clients must wait.
    ///
    /// A node allows no rules until it `is_checked`: if its replay is then refused, new rules would rule out the rollback.
    pub(super) fn exchange<I: Id>(
        &self,
        now: Instant,
        (log, links): (&mut Replication<I>, &mut Links<I>),
        (applied, is_checked): (u64, bool),
        feeder: Option<&mut Feeder>,
    ) -> bool {
        self.term.store(log.state().term(), SeqCst);
        let cluster_id = log.state().hard_state().membership().cluster_id;
        self.cluster_id.store(cluster_id, SeqCst);
        let digest = lock(&self.digest);
        let machine = Machine {
            applied,
            is_checked,
            newest: self.newest.load(SeqCst),
            allowed: u32::from(is_checked) * self.allowed.load(SeqCst),
            in_force: self.in_force.load(SeqCst),
            compares: !self.skips_digests.load(SeqCst),
            digest: digest.as_ref(),
            failed: self.failed.load(SeqCst),
        };
        let (wants, must_wait) = links.update(now, log, &machine);
        let is_doubted =
            (links.agreement.iter()).any(|it| it.history.standing != Standing::Trusted);
        if self.is_doubted.load(SeqCst) != is_doubted {
            self.is_doubted.store(is_doubted, SeqCst);
        }
        let mut review = lock(&self.review);
        if std::mem::replace(&mut review.0, wants.review) != wants.review {
            review.1.take().into_iter().for_each(Waker::wake);
        }
        if wants.forgets_failure {
            self.failed.store(0, SeqCst);
        }
        if let (Some(subject), Some(feeder)) = (wants.digest, feeder) {
            self.is_thorough.store(subject.is_thorough, SeqCst);
            feeder.compare_at(subject.index);
        }
        must_wait
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
