//! The [`Client`]: the rest of a program uses it to propose, to read and to store snapshots.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use tokio::sync::oneshot;
#[cfg(feature = "codec")]
use tokio::sync::watch;
use tokio::task::yield_now;

use super::entry::unique_id;
use super::error::{ClientError, CompactError};
use super::rules::SharedRules;
#[cfg(feature = "codec")]
use super::session::Sessions;
use super::session::{Session, SessionProposal};
use crate::runtime::request_queue::{self, Permit, Receiver, Sender, Unanswered};
use crate::types::id::{Id, NodeId};

/// How many reads and snapshots are kept for the node even if their callers give up.
const MAX_REQUESTS: usize = 1_024;

/// How many bytes of a snapshot are checked before other tasks get their turn.
const CHECKED_AT_ONCE: usize = 4 << 20;

/// How many bytes a proposal counts for in addition to its data.
const OVERHEAD: usize = 64;

/// A client's request to its node.
#[derive(Debug)]
pub(super) enum ClientRequest<I> {
    Propose {
        data: Bytes,
        reply: oneshot::Sender<Result<u64, ClientError<I>>>,
    },
    /// A proposal that others may overtake.
    Bulk(Box<Self>),
    Read(oneshot::Sender<Result<u64, ClientError<I>>>),
    Compact {
        index: u64,
        data: Bytes,
        checksum: u32,
        reply: oneshot::Sender<Result<(), CompactError>>,
    },
}

/// A request that the node has taken from its queue. A proposal keeps its share of
/// [`LogLimits::uncommitted`](super::LogLimits::uncommitted) until it is applied.
pub(super) type Admitted<I> = (ClientRequest<I>, Permit<ClientRequest<I>>);

impl<I> ClientRequest<I> {
    /// Whether this is a proposal whose caller no longer waits.
    pub(super) fn is_abandoned(&self) -> bool {
        matches!(self, Self::Propose { reply, .. } if reply.is_closed())
    }
}

/// A handle for proposing entries to a node and reading from it.
///
/// A client is cheap to clone, and can be used from any task or thread.
///
/// - **Backpressure.** [`propose`](Self::propose) waits while the pending proposals of all the node's clients exceed
///   [`LogLimits::uncommitted`](super::LogLimits::uncommitted). A proposal counts as its size plus 64 bytes, from the
///   call until it is applied. Proposals also wait during a leadership transfer.
/// - **Completion.** [`propose`](Self::propose) and [`read`](Self::read) return once the node's state machine has
///   applied the entry, which it signals by polling its [`AppliedStream`](super::AppliedStream) for the next one. If
///   the node has no such stream, they return once the entry is committed.
/// - **Retries.** If you propose a command again after [`ClientError::Unknown`], it may run twice. Use a [`Session`] to
///   prevent that, and a [`LeaderFinder`](super::LeaderFinder) to choose which node to ask.
/// - **Order.** Proposals enter the log in the order in which their futures were first polled, except for [bulk](Self::bulk)
///   ones. A future that is no longer polled delays neither the node nor other callers.
/// - **Polling.** A call fails once nobody has polled the node for 10 s, so spawn it instead of awaiting it in the node's own loop.
///   The error is [`ClientError::NotPolled`], or [`ClientError::Unknown`] for a proposal that the node has already received.
///   Before the node's first poll, only calls from the task that has created the node fail, and others log a warning.
/// - **Cancel safety.** A proposal whose future is dropped may still be committed. A dropped read has no effect.
pub struct Client<I = NodeId> {
    /// These three share one queue, in which each has its own capacity.
    requests: Sender<ClientRequest<I>>,
    proposals: Sender<ClientRequest<I>>,
    bulk_proposals: Sender<ClientRequest<I>>,
    is_bulk: bool,
    pub(super) wants_snapshot: Arc<AtomicBool>,
    /// Whether the node's state machine applies only proposals of sessions.
    needs_sessions: Arc<AtomicBool>,
    max_proposal: usize,
    pub(super) rules: Arc<SharedRules>,
    /// The sessions of the newest [`Raft::state_machine`](super::Raft::state_machine).
    #[cfg(feature = "codec")]
    pub(super) sessions: watch::Sender<watch::Receiver<Sessions>>,
}

impl<I> Clone for Client<I> {
    fn clone(&self) -> Self {
        Self {
            requests: self.requests.clone(),
            proposals: self.proposals.clone(),
            bulk_proposals: self.bulk_proposals.clone(),
            is_bulk: self.is_bulk,
            wants_snapshot: Arc::clone(&self.wants_snapshot),
            needs_sessions: Arc::clone(&self.needs_sessions),
            max_proposal: self.max_proposal,
            rules: Arc::clone(&self.rules),
            #[cfg(feature = "codec")]
            sessions: self.sessions.clone(),
        }
    }
}

impl<I> fmt::Debug for Client<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").finish_non_exhaustive()
    }
}

impl<I: Id> Client<I> {
    /// A client, and the receiver of its requests. All proposals together can have `max_bytes`, and each one
    /// `max_proposal`.
    pub(super) fn new(max_bytes: u64, max_proposal: usize) -> (Self, Receiver<ClientRequest<I>>) {
        let (requests, receiver) = request_queue::channel(MAX_REQUESTS);
        let max_bytes = usize::try_from(max_bytes).unwrap_or(usize::MAX);
        let max_bytes = max_bytes.max(max_proposal.saturating_add(OVERHEAD));
        let client = Self {
            proposals: requests.with_own_capacity(max_bytes),
            bulk_proposals: requests.with_own_capacity(max_bytes),
            requests,
            is_bulk: false,
            wants_snapshot: Arc::default(),
            needs_sessions: Arc::default(),
            max_proposal,
            rules: Arc::default(),
            #[cfg(feature = "codec")]
            sessions: watch::Sender::new(watch::channel(Sessions::default()).1),
        };
        (client, receiver)
    }

    /// Returns a client for imports and large values that does not delay other clients.
    ///
    /// Its proposals are queued outside the log until the disks have capacity for them. Any other proposal may overtake
    /// them, even a later one from the same client. All bulk clients of a node share a separate budget of
    /// [`LogLimits::uncommitted`](super::LogLimits::uncommitted) bytes.
    #[must_use]
    pub fn bulk(&self) -> Self {
        Self {
            is_bulk: true,
            ..self.clone()
        }
    }

    /// Proposes an entry and waits until it is committed and applied. Returns its index in the log.
    ///
    /// # Errors
    /// After [`ClientError::Unknown`], the entry may still be committed. After any other error, it will never be
    /// committed. A node with `Raft::state_machine` returns [`ClientError::Session`] for data that does not come from a
    /// [`Session`].
    pub async fn propose(&self, data: impl Into<Bytes>) -> Result<u64, ClientError<I>> {
        let data = data.into();
        let (len, max) = (data.len(), self.max_proposal);
        if len > max {
            return Err(ClientError::TooLarge { len, max });
        }
        if self.needs_sessions.load(Ordering::Relaxed) {
            SessionProposal::check(&data)?;
        }
        let (reply, mut response) = oneshot::channel();
        let request = ClientRequest::Propose { data, reply };
        let deposit = if self.is_bulk {
            let request = ClientRequest::Bulk(Box::new(request));
            self.bulk_proposals.send(request, len + OVERHEAD)
        } else {
            self.proposals.send(request, len + OVERHEAD)
        };
        match deposit.answer(&mut response).await {
            Ok(outcome) => outcome,
            Err(Unanswered::Withdrawn) => Err(ClientError::NotPolled),
            Err(Unanswered::Dropped) if !deposit.is_admitted() => Err(ClientError::Stopped),
            // The node may have sent the entry to others.
            Err(_) => Err(ClientError::Unknown { leader: None }),
        }
    }

    /// Opens a [`Session`] by committing an entry to the log. The session can be used with any node of the cluster.
    ///
    /// # Errors
    /// Returns the same errors as [`propose`](Self::propose). Retrying is always safe, because an unused session is
    /// evicted when its slot is needed.
    pub async fn session(&self) -> Result<Session, ClientError<I>> {
        loop {
            let term = self.rules.term_of_ids();
            let index = self.propose(Session::open()).await?;
            // If the rules or the term have changed meanwhile, the id is unknown.
            if term == self.rules.term_of_ids() {
                let id = term.map_or(index, |term| unique_id(term, index));
                return Ok(Session::opened(id, self.rules.cluster_id()));
            }
        }
    }

    /// Waits until this leader's state machine has applied everything that was committed before the call.
    ///
    /// The state machine can then serve a linearizable read. Returns an index up to which all entries have been
    /// applied. A leader with a valid lease does not contact other nodes. Otherwise the call takes one round trip to a
    /// majority.
    ///
    /// # Errors
    /// Returns [`ClientError::NotLeader`] if this node is not the leader or loses leadership during the call. It can
    /// also return [`ClientError::NotApplied`], [`ClientError::AheadOfLog`], [`ClientError::NotPolled`] or
    /// [`ClientError::Stopped`].
    pub async fn read(&self) -> Result<u64, ClientError<I>> {
        let (reply, mut response) = oneshot::channel();
        let deposit = self.requests.send(ClientRequest::Read(reply), 1);
        match deposit.answer(&mut response).await {
            Ok(outcome) => outcome,
            Err(Unanswered::Dropped) => Err(ClientError::Stopped),
            Err(_) => Err(ClientError::NotPolled),
        }
    }

    /// Stores a snapshot and purges the entries that it replaces, except for
    /// [`LogLimits::trailing`](super::LogLimits::trailing). This works on any node, not only the leader.
    ///
    /// `data` is the state after applying the entry at `index`. The node writes it in parts, so proposals and reads
    /// continue in the meantime.
    ///
    /// # Errors
    /// Returns a [`CompactError`] if the snapshot was not stored.
    pub async fn compact(&self, index: u64, data: impl Into<Bytes>) -> Result<(), CompactError> {
        let data = data.into();
        let mut checksum = crc32fast::Hasher::new();
        let (first, rest) = data.split_at(data.len().min(CHECKED_AT_ONCE));
        checksum.update(first);
        for part in rest.chunks(CHECKED_AT_ONCE) {
            // A checksum of 1 GB takes a tenth of a second. Other tasks of this thread run meanwhile.
            yield_now().await;
            checksum.update(part);
        }
        let (reply, mut response) = oneshot::channel();
        let request = ClientRequest::Compact {
            index,
            data,
            checksum: checksum.finalize(),
            reply,
        };
        let deposit = self.requests.send(request, 1);
        match deposit.answer(&mut response).await {
            Ok(outcome) => outcome,
            Err(Unanswered::Dropped) => Err(CompactError::Stopped),
            Err(_) => Err(CompactError::NotPolled),
        }
    }

    /// Returns `true` if the disk is nearly full, in which case the state machine should [`compact`](Self::compact) the
    /// log earlier than usual.
    ///
    /// Call this after each applied entry. It returns `true` at most once per `leadership_timeout`.
    #[must_use]
    pub fn wants_snapshot(&self) -> bool {
        let flag = &self.wants_snapshot;
        flag.load(Ordering::Relaxed) && flag.swap(false, Ordering::Relaxed)
    }

    /// Sets whether all clients of this node refuse proposals that do not come from a session.
    pub(super) fn require_sessions(&self, requires: bool) {
        self.needs_sessions.store(requires, Ordering::Relaxed);
    }
}
