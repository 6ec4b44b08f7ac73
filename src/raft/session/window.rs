//! Flow control for a session: which of its requests may be sent, so that the state machine has room for their answers.
//!
//! The state machine discards answers only from the oldest request onwards. If later requests filled the session, the oldest one
//! could never run, and nothing would ever be discarded. So each request leaves room for all earlier ones.

use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::{SessionError, SessionLimits, SessionRequest};
use crate::raft::error::ClientError;
use crate::runtime::flag::Flag;

/// Requests stop waiting once their session has made no progress for this long.
const PATIENCE: Duration = Duration::from_secs(2);

/// The unsettled requests of a session. The session and its requests share it.
pub(super) struct Window(AssertUnwindSafe<watch::Sender<Slots>>);

#[derive(Default)]
struct Slots {
    /// By serial number. The first slot belongs to a request that still exists.
    slots: BTreeMap<u64, Slot>,
    waiting: BTreeMap<u64, Arc<Notify>>,
    /// The attempts in flight, by serial number and by the order of their beginning.
    attempts: BTreeMap<(u64, u64), Arc<Polling>>,
    last_attempt: u64,
    /// The size of the latest answer, which is the estimate for unknown answers.
    answer_len: u64,
    /// Counts the events that show that the program is still working on its requests.
    progress: u64,
    /// Waiting is useless until the oldest request is dropped, so requests are sent at once.
    is_stalled: bool,
}

#[derive(Default)]
struct Slot {
    is_dropped: bool,
    answer_len: Option<u64>,
    /// The value of `settled` with which the state machine had no room for this request.
    refused_at: Option<u64>,
}

/// Tells whether the program still polls an attempt. One that is parked will never free its slot, so nobody must wait for it.
#[derive(Default)]
struct Polling {
    /// Raised when the attempt is woken, and lowered when it is polled.
    is_due: Arc<Flag>,
    polls: AtomicU64,
}

/// An attempt that has begun.
#[derive(Clone, Copy)]
struct Turn {
    id: u64,
    /// The value of `settled` to send.
    settled: u64,
}

impl Slots {
    /// The serial number up to which all requests were dropped.
    fn settled(&self) -> u64 {
        let oldest = self.slots.keys().next();
        oldest.map_or(0, |serial| serial.saturating_sub(1))
    }

    /// The requests that the state machine is expected to have room for. `Raft::state_machine` always has the default limits.
    fn admitted(&self) -> impl Iterator<Item = u64> {
        let (limits, settled) = (SessionLimits::default(), self.settled());
        let mut bytes = 0;
        let slots = self.slots.iter().zip(0..limits.answers);
        slots
            .take_while(move |((_, slot), _)| {
                let has_room = bytes < limits.answer_bytes;
                bytes += slot.answer_len.unwrap_or(self.answer_len);
                has_room
            })
            .filter(move |((_, slot), _)| slot.refused_at != Some(settled))
            .map(|((serial, _), _)| *serial)
    }

    /// Begins an attempt if it is this request's turn.
    fn begin(&mut self, serial: u64, polling: &Arc<Polling>) -> Option<Turn> {
        if self.may_wait(serial) && !self.admitted().any(|it| it == serial) {
            return None;
        }
        self.slots.entry(serial).or_default();
        self.last_attempt += 1;
        let (id, settled) = (self.last_attempt, self.settled());
        self.attempts.insert((serial, id), Arc::clone(polling));
        Some(Turn { id, settled })
    }

    /// Whether waiting can help this request. An answered request needs no more room.
    fn may_wait(&self, serial: u64) -> bool {
        let slot = self.slots.get(&serial);
        !self.is_stalled && slot.is_some_and(|slot| slot.answer_len.is_none())
    }

    fn end(&mut self, serial: u64, Turn { id, settled }: Turn, outcome: Outcome) {
        self.attempts.remove(&(serial, id));
        let Some(slot) = self.slots.get_mut(&serial) else {
            return;
        };
        match outcome {
            _ if slot.answer_len.is_some() => {}
            Outcome::Answered(len) => {
                (slot.answer_len, self.answer_len) = (Some(len), len);
                self.progress += 1;
            }
            Outcome::NoRoom => slot.refused_at = Some(settled),
            Outcome::Unknown => self.progress += 1,
            Outcome::Rejected => {}
        }
    }

    /// Returns a value that stays the same for as long as the program neglects the requests before `serial`. `None`: one of them waits
    /// for the cluster.
    fn neglect(&self, serial: u64) -> Option<(u64, u64)> {
        let earlier = self.attempts.range(..(serial, 0));
        let polls = earlier.map(|(_, it)| {
            let polls = it.polls.load(Ordering::Relaxed);
            it.is_due.is_raised().then_some(polls)
        });
        Some((self.progress, polls.sum::<Option<u64>>()?))
    }

    /// Stops all waiting if the [neglect](Self::neglect) has lasted since `before`. Returns whether this call did.
    fn stall(&mut self, serial: u64, before: Option<(u64, u64)>) -> bool {
        let stalls = !self.is_stalled && before.is_some() && self.neglect(serial) == before;
        self.is_stalled |= stalls;
        stalls
    }

    fn release(&mut self, serial: u64) {
        if self.slots.keys().next() == Some(&serial) {
            self.progress += 1;
            self.is_stalled = false;
        }
        self.waiting.remove(&serial);
        match self.slots.get_mut(&serial) {
            // The answer takes room until all earlier requests are dropped too.
            Some(slot) if slot.answer_len.is_some() => slot.is_dropped = true,
            _ => drop(self.slots.remove(&serial)),
        }
        while let Some(first) = self.slots.first_entry()
            && first.get().is_dropped
        {
            first.remove();
        }
    }

    /// Removes the waiting requests whose turn has come, oldest first.
    fn take_due(&mut self) -> Vec<Arc<Notify>> {
        if self.waiting.is_empty() {
            return Vec::new();
        }
        let admitted: Vec<u64> = self.admitted().collect();
        let due = admitted.iter().filter_map(|it| self.waiting.remove(it));
        due.collect()
    }
}

impl Window {
    pub(super) fn new() -> Self {
        Self(AssertUnwindSafe(watch::Sender::default()))
    }

    /// Adds a request. Returns its ticket, and the serial number up to which all requests were dropped.
    pub(super) fn insert(&self, serial: u64) -> (Ticket, u64) {
        let settled = self.update(|slots| {
            slots.slots.insert(serial, Slot::default());
            slots.settled()
        });
        let window = Self(AssertUnwindSafe(self.0.clone()));
        (Ticket { window, serial }, settled)
    }

    fn update<T: Default>(&self, change: impl FnOnce(&mut Slots) -> T) -> T {
        let (mut result, mut due) = (T::default(), Vec::new());
        self.0.send_if_modified(|slots| {
            (result, due) = (change(slots), slots.take_due());
            false
        });
        // Waking a task can drop it, and with it a request, so the slots must no longer be locked.
        due.iter().for_each(|turn| turn.notify_waiters());
        result
    }
}

impl fmt::Debug for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Window").finish_non_exhaustive()
    }
}

/// A request's place in its window, until the request and all its clones are dropped.
#[derive(Debug)]
pub(super) struct Ticket {
    window: Window,
    serial: u64,
}

impl Ticket {
    /// Waits for the request's turn and begins an attempt.
    async fn turn(&self, polling: &Arc<Polling>) -> Turn {
        let (window, serial) = (&self.window, self.serial);
        loop {
            let mut wait = None;
            let turn = window.update(|slots| {
                // Outside a runtime, a timer would panic.
                slots.is_stalled |= Handle::try_current().is_err();
                let turn = slots.begin(serial, polling);
                if turn.is_none() {
                    let has_room = Arc::clone(slots.waiting.entry(serial).or_default());
                    wait = Some((has_room.notified_owned(), slots.neglect(serial)));
                }
                turn
            });
            if let Some(turn) = turn {
                return turn;
            }
            if let Some((has_room, neglect)) = wait
                && timeout(PATIENCE, has_room).await.is_err()
                && window.update(|slots| slots.stall(serial, neglect))
            {
                tracing::warn!(
                    serial,
                    "a session is full of requests that the program holds but does not run or does not poll, so further commands may \
                     fail: drop each request once you have its answer, and use another session for calls inside a `buffered` loop"
                );
            }
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.window.update(|slots| slots.release(self.serial));
    }
}

#[derive(Clone, Copy)]
enum Outcome {
    /// The command has run, and its answer has this size.
    Answered(u64),
    /// The session was full, but has room once earlier requests are dropped.
    NoRoom,
    /// The attempt was cancelled or found no leader, so the program probably tries again.
    Unknown,
    Rejected,
}

/// One transmission of a request.
pub(in crate::raft) struct Attempt<'a> {
    request: &'a SessionRequest,
    turn: Turn,
    polling: Arc<Polling>,
    outcome: Outcome,
}

impl<'a> Attempt<'a> {
    /// Waits for the request's turn. A request that no [`Session`](super::Session) has created does not wait.
    pub(in crate::raft) async fn begin(request: &'a SessionRequest) -> Self {
        let polling = Arc::default();
        let turn = match &request.ticket {
            Some(ticket) => ticket.turn(&polling).await,
            None => Turn {
                id: 0,
                settled: request.settled(),
            },
        };
        Self {
            request,
            turn,
            polling,
            outcome: Outcome::Unknown,
        }
    }

    /// The bytes to propose. They settle all requests that were dropped before this attempt.
    pub(in crate::raft) fn proposal(&self) -> Bytes {
        self.request.settling(self.turn.settled)
    }

    /// Awaits the transmission, and lets the session see whether the program keeps polling it.
    pub(in crate::raft) async fn watch<T>(&self, transmission: impl Future<Output = T>) -> T {
        let (mut transmission, polling) = (pin!(transmission), &self.polling);
        let waker = Waker::from(Arc::clone(&polling.is_due));
        poll_fn(|cx| {
            polling.is_due.take(cx);
            polling.polls.fetch_add(1, Ordering::Relaxed);
            transmission.as_mut().poll(&mut Context::from_waker(&waker))
        })
        .await
    }

    /// Ends the attempt. Returns `false` if the request should wait for another turn.
    pub(in crate::raft) fn finish<I>(mut self, result: &Result<Bytes, ClientError<I>>) -> bool {
        let may_get_room = || {
            let ticket = self.request.ticket.as_ref();
            let has_earlier = self.turn.settled + 1 < self.request.serial();
            has_earlier && ticket.is_some_and(|it| it.window.0.borrow().may_wait(it.serial))
        };
        self.outcome = match result {
            Ok(answer) => Outcome::Answered(answer.len() as u64),
            Err(ClientError::Session(SessionError::NotRun)) if may_get_room() => Outcome::NoRoom,
            Err(ClientError::Session(_) | ClientError::TooLarge { .. }) => Outcome::Rejected,
            Err(_) => Outcome::Unknown,
        };
        !matches!(self.outcome, Outcome::NoRoom)
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if let Some(Ticket { window, serial }) = self.request.ticket.as_deref() {
            window.update(|slots| slots.end(*serial, self.turn, self.outcome));
        }
    }
}
