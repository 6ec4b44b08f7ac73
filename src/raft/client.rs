//! The [`Client`]: the rest of a program uses it to propose, to read and to store snapshots.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
#[cfg(feature = "codec")]
use tokio::sync::watch;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::yield_now;

use super::entry::unique_id;
use super::error::{ClientError, CompactError};
use super::rules::SharedRules;
use super::session::Session;
#[cfg(feature = "codec")]
use super::session::Sessions;
use crate::id::{Id, NodeId};

/// How many requests can wait until the node is polled. Further requests wait in their clients.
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
        /// The proposal's share of [`LogLimits::uncommitted`](super::LogLimits::uncommitted), held until it is applied.
        permit: OwnedSemaphorePermit,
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

impl<I> ClientRequest<I> {
    /// Whether this is a proposal whose caller no longer waits.
    pub(super) fn is_abandoned(&self) -> bool {
        matches!(self, Self::Propose { reply, .. } if reply.is_closed())
    }
}

/// Proposes to a node and reads from it. Cheap to clone, and usable from any task or thread.
///
/// - **Back-pressure.** [`propose`](Self::propose) waits while the proposals of all clients of the node exceed
///   [`LogLimits::uncommitted`](super::LogLimits::uncommitted). A proposal counts from the call until it is applied,
///   with its size plus 64 bytes. While leadership is handed over, proposals wait, too.
/// - **Applied.** [`propose`](Self::propose) and [`read`](Self::read) return when the node's state machine has applied
///   the entry: it has asked its [`AppliedStream`](super::AppliedStream) for the next one. Without such a stream, they
///   return when the entry is committed.
/// - **Retries.** After [`ClientError::Unknown`], the command may run twice if it is proposed again. A [`Session`]
///   prevents that. A [`LeaderFinder`](super::LeaderFinder) selects the node to ask.
/// - **Cancel safety.** A proposal whose future is dropped may still be committed. A dropped read has no effect.
pub struct Client<I = NodeId> {
    requests: mpsc::Sender<ClientRequest<I>>,
    permits: Arc<Semaphore>,
    bulk_permits: Arc<Semaphore>,
    pub(super) wants_snapshot: Arc<AtomicBool>,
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
            permits: Arc::clone(&self.permits),
            bulk_permits: Arc::clone(&self.bulk_permits),
            wants_snapshot: Arc::clone(&self.wants_snapshot),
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
    pub(super) fn new(
        max_bytes: u64,
        max_proposal: usize,
    ) -> (Self, mpsc::Receiver<ClientRequest<I>>) {
        let (requests, receiver) = mpsc::channel(MAX_REQUESTS);
        let min_permits = max_proposal.saturating_add(OVERHEAD);
        let permits = usize::try_from(max_bytes).unwrap_or(usize::MAX);
        let permits = permits.max(min_permits).min(Semaphore::MAX_PERMITS);
        let client = Self {
            requests,
            permits: Arc::new(Semaphore::new(permits)),
            bulk_permits: Arc::new(Semaphore::new(permits)),
            wants_snapshot: Arc::default(),
            max_proposal,
            rules: Arc::default(),
            #[cfg(feature = "codec")]
            sessions: watch::Sender::new(watch::channel(Sessions::default()).1),
        };
        (client, receiver)
    }

    /// A client for imports and large values, which does not delay the other clients.
    ///
    /// Its proposals wait outside the log until the disks have time for them. Any other proposal may overtake them, even a later one of
    /// this client. All bulk clients of a node share a [`LogLimits::uncommitted`](super::LogLimits::uncommitted) of their own.
    #[must_use]
    pub fn bulk(&self) -> Self {
        Self {
            permits: Arc::clone(&self.bulk_permits),
            ..self.clone()
        }
    }

    /// Proposes an entry and waits until it is committed and applied. Returns its index in the log.
    ///
    /// # Errors
    /// After [`ClientError::Unknown`], the entry may still be committed. After any other error, it never will be.
    pub async fn propose(&self, data: impl Into<Bytes>) -> Result<u64, ClientError<I>> {
        let data = data.into();
        let (len, max) = (data.len(), self.max_proposal);
        if len > max {
            return Err(ClientError::TooLarge { len, max });
        }
        let permits = u32::try_from(len + OVERHEAD).unwrap_or(u32::MAX);
        let permit = Arc::clone(&self.permits).acquire_many_owned(permits).await;
        let permit = permit.map_err(|_| ClientError::Stopped)?;
        let (reply, response) = oneshot::channel();
        let mut request = ClientRequest::Propose {
            data,
            permit,
            reply,
        };
        if Arc::ptr_eq(&self.permits, &self.bulk_permits) {
            request = ClientRequest::Bulk(Box::new(request));
        }
        self.send(request).await?;
        // The node was dropped with the request. It may have sent the entry to others.
        let response = response.await;
        response.unwrap_or(Err(ClientError::Unknown { leader: None }))
    }

    /// Opens a [`Session`] with an entry in the log. The session can be used at every node of the cluster.
    ///
    /// # Errors
    /// The errors of [`propose`](Self::propose). Trying again is always safe: an unused session is evicted when others
    /// need its place.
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

    /// Waits until the state machine of this node, the leader, has applied everything that was committed before the
    /// call.
    ///
    /// After that, the state machine can answer a linearizable read. Returns an index up to which everything is applied. With a
    /// valid lease, the leader answers by itself. Otherwise it needs one round of messages to a majority.
    ///
    /// # Errors
    /// [`ClientError::NotLeader`], even if leadership is lost only during the call; [`ClientError::NotApplied`];
    /// [`ClientError::AheadOfLog`]; [`ClientError::Stopped`].
    pub async fn read(&self) -> Result<u64, ClientError<I>> {
        let (reply, response) = oneshot::channel();
        self.send(ClientRequest::Read(reply)).await?;
        response.await.map_err(|_| ClientError::Stopped)?
    }

    /// Stores a snapshot and purges the entries that it replaces, except for
    /// [`LogLimits::trailing`](super::LogLimits::trailing). Works on every node, leader or not.
    ///
    /// `data` is the state after the entry at `index`. The node writes it in parts, and proposals and reads continue
    /// meanwhile.
    ///
    /// # Errors
    /// [`CompactError`]. The log is unchanged.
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
        let (reply, response) = oneshot::channel();
        let request = ClientRequest::Compact {
            index,
            data,
            checksum: checksum.finalize(),
            reply,
        };
        let sent = self.send(request).await;
        sent.map_err(|_| CompactError::Stopped)?;
        response.await.map_err(|_| CompactError::Stopped)?
    }

    /// Whether the disk is nearly full, so that the state machine should [`compact`](Self::compact) before its usual time.
    ///
    /// Ask after each applied entry. The answer is true at most once per `leadership_timeout`.
    #[must_use]
    pub fn wants_snapshot(&self) -> bool {
        let flag = &self.wants_snapshot;
        flag.load(Ordering::Relaxed) && flag.swap(false, Ordering::Relaxed)
    }

    async fn send(&self, request: ClientRequest<I>) -> Result<(), ClientError<I>> {
        let sent = self.requests.send(request).await;
        sent.map_err(|_| ClientError::Stopped)
    }
}
