//! Connects a state machine with the [`Survey`] of its node, which switches to new rules and compares the replicas.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::client::Client;
use super::feed::Feeder;
use super::history::{Digest, Finding, History, Standing};
use super::replication::{MachineView, Replication, Survey};
use super::session::Sessions;
#[cfg(feature = "serde")]
use crate::diagnostics::rate_limit::FaultLog;
use crate::types::id::Id;

/// How long a node waits before it repeats a digest that has failed.
const RETRY: Duration = Duration::from_secs(5);

/// Shared by a node and its clients. A change wakes nobody: the node looks at each heartbeat, and before it takes requests.
#[derive(Debug, Default)]
pub(super) struct SharedRules {
    allowed: AtomicU32,
    in_force: AtomicU32,
    /// The term in which the node takes requests.
    term: AtomicU64,
    cluster_id: AtomicU32,
    skips_digests: AtomicBool,
    is_doubted: AtomicBool,
    /// The requested digest must be thorough.
    is_thorough: AtomicBool,
    digest: watch::Sender<Option<Arc<Digest>>>,
    /// The entry whose digest has failed, or 0.
    failed: AtomicU64,
    /// The states that were too deeply nested for a digest. The channel only serves as a cell.
    #[cfg(feature = "serde")]
    too_deep: watch::Sender<FaultLog>,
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
                if self.rules.too_deep.send_if_modified(|log| log.record(now)) {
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
        self.rules.digest.send_replace(Some(Arc::new(digest)));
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

    /// Sets whether this node's state is [compared](crate::guide::replicated_state#replicas-that-differ) with that of the
    /// other replicas. The default is `true`.
    pub fn compare_states(&self, compares: bool) {
        self.rules.skips_digests.store(!compares, SeqCst);
    }
}

/// Drives the survey of a node.
#[derive(Debug)]
pub(super) struct Surveyor<I> {
    pub(super) survey: Survey<I>,
    shared: Arc<SharedRules>,
    newest: u32,
    /// The state machine is that of a typed state.
    pub(super) is_typed: bool,
    /// The node has started without a log or a vote, and has not joined a cluster yet.
    pub(super) is_new: bool,
    /// The entry for which the state machine was asked for a digest, or 0 while the leader wants none.
    requested: u64,
    /// When to repeat that request, whose digest has failed.
    retry_at: Option<Instant>,
    pub(super) history: History,
    /// This run has been judged. Until then, its standing can be that of another release.
    is_judged: bool,
}

impl<I: Id> Surveyor<I> {
    /// For a new state machine, which knows the rules up to `newest`.
    pub(super) fn new(client: &Client<I>, newest: u32) -> Self {
        let shared = Arc::clone(&client.rules);
        shared.digest.send_replace(None);
        Self {
            survey: Survey::new(),
            shared,
            newest,
            is_typed: false,
            is_new: false,
            requested: 0,
            retry_at: None,
            history: History::default(),
            is_judged: false,
        }
    }

    /// A node that joins a cluster replays its history through an `apply` that nothing has checked. A founder has no history to change.
    #[cold]
    fn note_joining(&mut self, log: &Replication<I>) {
        let hard_state = log.state().hard_state();
        if hard_state.membership().is_founded() {
            self.is_new = false;
            if !(hard_state.membership()).has_vote(log.election().node_id(), hard_state.disk()) {
                self.history.standing = self.history.standing.max(Standing::Unconfirmed);
            }
        }
    }

    /// Returns whether the requests of clients must wait.
    ///
    /// A node allows no rules until it `is_checked`: if its replay is then refused, new rules would rule out the rollback.
    pub(super) fn update(
        &mut self,
        now: Instant,
        log: &mut Replication<I>,
        applied: u64,
        is_checked: bool,
        feeder: Option<&mut Feeder>,
    ) -> bool {
        self.shared.term.store(log.state().term(), SeqCst);
        let cluster_id = log.state().hard_state().membership().cluster_id;
        self.shared.cluster_id.store(cluster_id, SeqCst);
        if self.is_new {
            self.note_joining(log);
        }
        let digest = self.shared.digest.borrow();
        let machine = MachineView {
            applied,
            newest: self.newest,
            allowed: if is_checked {
                self.shared.allowed.load(SeqCst)
            } else {
                0
            },
            in_force: self.shared.in_force.load(SeqCst),
            compares: !self.shared.skips_digests.load(SeqCst),
            is_typed: self.is_typed,
            is_unconfirmed: self.history.standing == Standing::Unconfirmed,
            digest: digest.as_ref(),
            failed: self.shared.failed.load(SeqCst),
        };
        let must_wait = self.survey.update(now, log, &machine);
        let (index, verdict) = (self.survey.compared(), self.survey.verdict());
        if let Some(digest) = machine.digest.filter(|it| self.survey.has_judged(it)) {
            let awaits_rules = machine.newest > machine.in_force;
            self.history.judge(digest, verdict, awaits_rules);
            self.is_judged |= verdict.is_decided();
        }
        // No comparison would ever clear a node that is left alone, or that was restarted under a leader that judges nobody.
        let is_stranded = verdict.finding == Finding::Never && !self.is_judged;
        let is_alone = match log.state().voters() {
            [voter] => {
                voter == log.election().node_id() || self.history.standing != Standing::Unconfirmed
            }
            voters => voters.is_empty(),
        };
        if !machine.compares || is_alone || is_stranded {
            self.history.standing = Standing::Trusted;
        }
        let is_doubted = self.history.standing != Standing::Trusted;
        if self.shared.is_doubted.load(SeqCst) != is_doubted {
            self.shared.is_doubted.store(is_doubted, SeqCst);
        }
        // An idle cluster compares the same entry again and again, so no new request would come.
        if machine.failed != 0 && *self.retry_at.get_or_insert(now + RETRY) <= now {
            self.shared.failed.store(0, SeqCst);
            self.retry_at = None;
            if machine.failed == self.requested {
                self.requested = 0;
            }
        }
        let is_thorough = self.survey.is_thorough();
        if is_thorough && !self.shared.is_thorough.load(SeqCst) {
            self.requested = 0;
        }
        if let Some(feeder) = feeder
            && machine.compares
            && std::mem::replace(&mut self.requested, index) != index
            && index != 0
        {
            self.shared.is_thorough.store(is_thorough, SeqCst);
            feeder.compare_at(index);
        }
        must_wait
    }
}
