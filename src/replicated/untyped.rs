//! [`UntypedHandle`]: the requests of a handle and of the node's servers, as far as they do not depend on the type of the state.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryFutureExt;
use futures_util::future::{self, Either};
use tokio::sync::{OwnedRwLockReadGuard, Semaphore, oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::encoder::Encoder;
use super::state::StateType;
use super::state_lock::StateLock;
use super::stored::Stored;
use super::{Admin, RequestError};
use crate::leadership::work::binding::{Binding, Fence, Refusal};
use crate::leadership::{Token, reports};
use crate::raft::relay::{Activity, Proposal, ReadRequest, Ticket, WriteRequest, WriteResult};
use crate::runtime::clock::now;
use crate::runtime::request_queue::Sender;

pub(super) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// Adding it to an instant cannot overflow.
pub(super) const MAX_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// How long a write waits before it reports the end of its term. By then the job has been dropped, so it does not count as failed, and
/// a loop that retries every error does not spin.
const REFUSAL_PAUSE: Duration = Duration::from_millis(100);

/// The cause of a timeout if [`was_parked`] holds.
pub(super) const PARKED: &str =
    "this call was not polled in time, as happens under `buffered` while the loop's body waits";

/// The locked state. Never hold it across an `.await`.
pub(super) type StateGuard = OwnedRwLockReadGuard<Stored>;

pub(super) struct UntypedHandle {
    pub(super) shared: Arc<Shared>,
    pub(super) timeout: Duration,
    pub(super) fence: Fence,
    /// Reaches this node and its peers. Only the handle of a `Replicated` has it.
    pub(super) admin: Option<Arc<Admin>>,
}

pub(super) struct Shared {
    pub(super) state_type: &'static StateType,
    /// An asynchronous lock, so that a slow command does not block the threads of the readers.
    pub(super) stored: Arc<StateLock<Stored>>,
    /// Identifies the node, whose jobs' writes are bound to their terms.
    pub(super) leadership: Arc<reports::Shared>,
    pub(super) encoder: Encoder,
    pub(super) writes: Sender<WriteRequest>,
    pub(super) reads: Sender<ReadRequest>,
    pub(super) caught_up: watch::Receiver<bool>,
    pub(super) activity: watch::Receiver<Activity>,
    /// Whether a rollout may go on to the next node.
    pub(super) clearance: Arc<AtomicBool>,
    /// Holds the active rules, and changes with the state.
    pub(super) changed: watch::Receiver<u32>,
    /// Each backup is an encoded copy of the state, so they take turns.
    pub(super) backups: Arc<Semaphore>,
    pub(super) max_command: usize,
    /// The last entry of the snapshot that the node had at its start, or 0. `None`: its log was empty.
    pub(super) restored_index: Option<u64>,
    /// At its start, the node was a member that had no vote yet.
    pub(super) was_catching_up: bool,
    /// Turns `true` at the end of the replay. It closes before that if the node ends first.
    pub(super) replay: watch::Receiver<bool>,
}

impl Clone for UntypedHandle {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
            timeout: self.timeout,
            fence: self.fence.inherit(&self.shared.leadership),
            admin: self.admin.clone(),
        }
    }
}

impl UntypedHandle {
    pub(super) fn new(shared: Shared) -> Self {
        Self {
            fence: Fence::new(&shared.leadership),
            shared: Arc::new(shared),
            timeout: DEFAULT_TIMEOUT,
            admin: None,
        }
    }

    /// The token of the term to which a write is bound, if it is made here and now.
    pub(super) fn token(&self) -> Result<Option<Token>, Refusal> {
        self.fence.token(&self.shared.leadership)
    }

    pub(super) async fn caught_up(&self) -> Result<(), RequestError> {
        let mut caught_up = self.shared.caught_up.clone();
        let waited = caught_up.wait_for(|is_caught_up| *is_caught_up).await;
        waited.map(drop).map_err(|_| RequestError::Stopped)
    }

    pub(super) fn ended(&self) -> impl Future<Output = ()> + Send + Sync + use<> {
        let mut caught_up = self.shared.caught_up.clone();
        async move { while caught_up.changed().await.is_ok() {} }
    }

    /// Waits while the state is unconfirmed or differs from that of a majority, and locks it. `None`: it will never be readable.
    pub(super) async fn agreed_state(
        &self,
        changed: &mut watch::Receiver<u32>,
    ) -> Option<StateGuard> {
        let mut activity = self.shared.activity.clone();
        let is_agreed = |it: &Activity| !it.is_outvoted && !it.is_unconfirmed;
        let agreed = activity.wait_for(|it| is_agreed(it) || it.has_left);
        agreed
            .map_ok(|it| is_agreed(&it))
            .await
            .ok()
            .filter(|it| *it)?;
        changed.mark_unchanged();
        Some(self.shared.stored.read().await).filter(|it| !it.is_broken)
    }

    /// Waits until the state changes. `None`: it never will.
    pub(super) async fn await_change(&self, changed: &mut watch::Receiver<u32>) -> Option<()> {
        // No further entry reaches a removed node, so its last value would pass for the current one forever.
        let mut activity = self.shared.activity.clone();
        let left = pin!(activity.wait_for(|it| it.has_left).map_ok(drop));
        match future::select(pin!(changed.changed()), left).await {
            Either::Left((changed, _)) => changed.ok(),
            Either::Right((Ok(()), _)) => None,
            Either::Right((Err(_), changed)) => changed.await.ok(),
        }
    }

    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    pub(super) fn check_len(&self, command: &[u8]) -> Result<(), RequestError> {
        check_len(command, self.shared.max_command)
    }

    /// Passes a proposal to the node, and waits until this node has applied it.
    pub(super) async fn submit(
        &self,
        proposal: Proposal,
        deadline: Instant,
    ) -> Result<WriteResult, RequestError> {
        self.check_member()?;
        let (ticket, (reply, result)) = (Ticket::default(), oneshot::channel());
        let request = WriteRequest {
            proposal,
            ticket: ticket.clone(),
            reply,
        };
        let _deposit = self.shared.writes.send(request, 1);
        self.await_result(&ticket, result, deadline).await
    }

    /// Submits a command that the [`Encoder`] encodes later.
    pub(super) async fn submit_unencoded(
        &self,
        encode: Box<dyn FnOnce() -> Result<Bytes, RequestError> + Send>,
        binding: Option<Box<Binding>>,
        deadline: Instant,
    ) -> Result<WriteResult, RequestError> {
        self.check_member()?;
        let (ticket, (reply, result)) = (Ticket::default(), oneshot::channel());
        let (_deposit, place) = self.shared.writes.reserve(1);
        let (is_refused, (caller, mut encoded)) = (place.is_void(), oneshot::channel());
        let request_ticket = ticket.clone();
        let job = move || {
            if reply.is_closed() || place.is_void() {
                return;
            }
            // A panic belongs to the caller, and must not stop the node.
            let encoded = catch_unwind(AssertUnwindSafe(encode));
            let command = encoded.as_ref().ok().and_then(|it| it.clone().ok());
            // This precedes the reply and its drop, either of which wakes the caller.
            let _ = caller.send(encoded);
            if let Some(command) = command {
                place.fill(WriteRequest {
                    proposal: Proposal::Command(command, binding),
                    ticket: request_ticket,
                    reply,
                });
            }
        };
        // Dropping the job drops the reply, so a stopping node refuses the write at once.
        let _job = (!is_refused).then(|| self.shared.encoder.defer(job));
        let result = self.await_result(&ticket, result, deadline).await;
        match encoded.try_recv() {
            Ok(Ok(command)) => command.and(result),
            Ok(Err(panic)) => resume_unwind(panic),
            Err(_) => result.and(Err(RequestError::Stopped)),
        }
    }

    async fn await_result(
        &self,
        ticket: &Ticket,
        result: oneshot::Receiver<WriteResult>,
        deadline: Instant,
    ) -> Result<WriteResult, RequestError> {
        match timeout_at(deadline, result).await.map(Result::ok) {
            Ok(Some(result)) => Ok(result),
            Ok(None) if ticket.cancel() => Err(RequestError::Stopped),
            Ok(None) => Err(RequestError::Unknown(
                "the node stopped or was removed before it had the answer".to_owned(),
            )),
            Err(_) if ticket.cancel() => {
                Err(RequestError::Unavailable(self.explain_timeout(deadline)))
            }
            Err(_) => Err(RequestError::Unknown(self.explain_timeout(deadline))),
        }
    }

    /// Waits until this node's state includes everything that is committed now, and locks it.
    pub(super) async fn confirmed_state(&self) -> Result<StateGuard, RequestError> {
        let deadline = self.deadline();
        self.confirm(deadline).await?;
        let stored = self.lock_state(deadline).await?;
        self.await_confirmation(stored, deadline).await
    }

    /// Waits until this node's state includes everything that is committed now.
    pub(super) async fn confirm(&self, deadline: Instant) -> Result<(), RequestError> {
        self.check_member()?;
        let (reply, confirmed) = oneshot::channel();
        let _deposit = self.shared.reads.send(reply, 1);
        let confirmed = timeout_at(deadline, confirmed).await;
        let confirmed =
            confirmed.map_err(|_| RequestError::Unavailable(self.explain_timeout(deadline)))?;
        confirmed.map_err(|_| RequestError::Stopped)
    }

    /// Waits until this node has loaded a state, and locks it. Until then, the state is the `Default`, which would pass for an empty one.
    pub(super) async fn local_state(
        &self,
        must_catch_up: bool,
    ) -> Result<StateGuard, RequestError> {
        let (deadline, mut changed) = (self.deadline(), self.shared.changed.clone());
        let cause = "this node is still replaying its log, or is not being polled";
        let mut replay = self.shared.replay.clone();
        let replayed = async { replay.wait_for(|it| *it).await.is_ok() };
        let replayed = timeout_at(deadline, replayed).await;
        if !replayed.map_err(|_| timed_out(self.timeout, deadline, cause))? {
            return Err(RequestError::Stopped);
        }
        loop {
            // Before a cluster's first write, only the leader can confirm that the `Default` is the real state.
            let has_caught_up = *self.shared.caught_up.borrow();
            let stored = self.lock_state(deadline).await?;
            let is_loaded = |index: u64| stored.position.index >= index.max(1);
            if has_caught_up || !must_catch_up && self.shared.restored_index.is_some_and(is_loaded)
            {
                return Ok(stored);
            }
            drop(stored);
            let cause = "this node has not caught up with a leader, and its disk has no complete state: it may be new or empty";
            let changed = pin!(changed.changed().map_err(|_| RequestError::Stopped));
            let caught_up = pin!(self.caught_up());
            let woken = timeout_at(deadline, future::select(changed, caught_up)).await;
            let woken = woken.map_err(|_| timed_out(self.timeout, deadline, cause))?;
            woken.factor_first().0?;
        }
    }

    pub(super) async fn lock_state(&self, deadline: Instant) -> Result<StateGuard, RequestError> {
        match timeout_at(deadline, self.shared.stored.read()).await {
            Ok(stored) if stored.is_broken => Err(RequestError::Stopped),
            Ok(stored) => Ok(stored),
            Err(_) => Err(timed_out(
                self.timeout,
                deadline,
                "slow commands or reads kept the state locked",
            )),
        }
    }

    fn explain_timeout(&self, deadline: Instant) -> String {
        let began = (deadline - self.timeout).into_std();
        let cause = match self.shared.activity.borrow().obstacle(began, now()) {
            Some(cause) => cause,
            None if *self.shared.caught_up.borrow() => {
                "this node cannot reach a majority of its cluster, or is overloaded"
            }
            None => "this node has not caught up since its start: check that its peers are up",
        };
        format!("no result within {:?}, because {cause}", self.timeout)
    }
}

pub(super) async fn refuse(refusal: Refusal, deadline: Instant) -> RequestError {
    match refusal {
        Refusal::TermEnded => {
            sleep_until(deadline.min(Instant::now() + REFUSAL_PAUSE)).await;
            RequestError::TermEnded
        }
        Refusal::OtherNode => RequestError::Invalid(
            "`during` got a term of another node, which this node's log cannot enforce: put the token into the command, and \
             compare it in `apply`"
                .to_owned(),
        ),
    }
}

/// Whether a call has noticed its deadline so late that nobody can have been polling it.
pub(super) fn was_parked(deadline: Instant) -> bool {
    deadline.elapsed() > Duration::from_millis(100)
}

/// The error of a call that has waited for a resource until its deadline. It can take a resource only while it is polled.
pub(super) fn timed_out(timeout: Duration, deadline: Instant, cause: &str) -> RequestError {
    let cause = if was_parked(deadline) { PARKED } else { cause };
    RequestError::Unavailable(format!("no result within {timeout:?}, because {cause}"))
}

pub(super) fn check_len(command: &[u8], max: usize) -> Result<(), RequestError> {
    let len = command.len();
    if len <= max {
        return Ok(());
    }
    Err(RequestError::Invalid(format!(
        "the command takes {len} bytes, but the limit is {max} bytes: split it into several commands"
    )))
}
