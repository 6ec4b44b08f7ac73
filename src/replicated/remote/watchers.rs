//! Holds the polls of [`RemoteClient::changes`](super::RemoteClient::changes) until their replies change.
//!
//! One loop runs the watched queries after each change of the state. If each poll did that by itself, every write would wake all of
//! them, on the thread that also serves the clients' writes.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select};
use tokio::sync::{Semaphore, SemaphorePermit, mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout};

use super::feeds::{Feeds, Outcome, Watcher};
use super::query_threads::QueryThreads;
use super::reply_budget::{NO_ROOM, ReplyBudget, Room};
use super::server::QueryFn;
use super::{KEEPALIVE_INTERVAL, MAX_RESPONSE, MAX_WATCHED_QUERY, Tag, WATCH_WAIT, check_len};
use crate::diagnostics::notices::Notices;
use crate::replicated::RequestError;
use crate::replicated::untyped::{StateGuard, UntypedHandle};
use crate::runtime::clock::now;

/// After this long, the loop releases the state before it runs a further query, so that a write waits for few of them.
const SLICE: Duration = Duration::from_millis(1);

/// Watched queries take at most this fraction of the time, which leaves the rest to writes. They may run ahead by `BURST`, so that
/// an occasional change is passed on without a pause.
const TIME_SHARE: u32 = 4;
const BURST: Duration = Duration::from_millis(40);

/// A longer pause after a slow query would make the node look dead to its other watchers.
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// How many polls can wait for the loop to take them.
const MAX_ARRIVALS: usize = 256;

/// The polls that one node holds.
pub(super) struct Watchers {
    arrivals: mpsc::Sender<Watcher>,
    max: usize,
    places: Semaphore,
    /// A poll has found no place since the loop has last logged that.
    has_refused: AtomicBool,
    /// Whether the loop is running queries.
    is_running: AtomicBool,
}

/// The parts of the server that the loop uses.
pub(super) struct Source<'a> {
    pub(super) handle: &'a UntypedHandle,
    pub(super) queries: &'a OnceLock<QueryFn>,
    pub(super) threads: &'a QueryThreads,
    pub(super) budget: &'a Arc<ReplyBudget>,
}

impl Watchers {
    /// Also returns the queue for [`run`](Self::run).
    pub(super) fn new(max: usize) -> (Self, mpsc::Receiver<Watcher>) {
        let (arrivals, queue) = mpsc::channel(MAX_ARRIVALS);
        let watchers = Self {
            arrivals,
            max,
            places: Semaphore::new(max),
            has_refused: AtomicBool::new(false),
            is_running: AtomicBool::new(false),
        };
        (watchers, queue)
    }

    fn full(&self) -> String {
        format!(
            "the node already has {} watchers: raise its limit of open files, or spread the watchers over more nodes",
            self.max
        )
    }

    /// Waits for a reply whose tag is not `seen`. `None`: there was none within [`WATCH_WAIT`].
    pub(super) async fn poll(
        &self,
        handle: &UntypedHandle,
        query: Bytes,
        seen: Option<Tag>,
        sends_keepalives: &AtomicBool,
    ) -> Result<Option<Bytes>, RequestError> {
        let query = check_len("watched query", query, MAX_WATCHED_QUERY)?;
        let _place = self.take_place()?;
        // A node without a majority stays silent here, so its watchers leave.
        handle.confirm(handle.deadline()).await?;
        let (mut outcome, mut wait) = (self.enter(query, seen).await?, WATCH_WAIT);
        loop {
            if let Ok(outcome) = timeout(wait, &mut outcome).await {
                return outcome.unwrap_or(Err(RequestError::Stopped)).map(Some);
            }
            // The loop keeps no reply, so a query that is slower than the wait would otherwise never find its watcher.
            if !self.is_running.load(Relaxed) {
                return Ok(None);
            }
            sends_keepalives.store(true, Relaxed);
            wait = KEEPALIVE_INTERVAL;
        }
    }

    /// Waits for the reply after `last`, which this node has sent in the same poll. That needs no confirmation, because the node's state
    /// never goes back.
    pub(super) async fn next_change(&self, query: Bytes, last: &[u8]) -> Option<Bytes> {
        let (_place, seen) = (
            self.take_place().ok()?,
            Tag::from_le_bytes(*last.last_chunk()?),
        );
        self.enter(query, Some(seen)).await.ok()?.await.ok()?.ok()
    }

    fn take_place(&self) -> Result<SemaphorePermit<'_>, RequestError> {
        self.places.try_acquire().map_err(|_| {
            self.has_refused.store(true, Relaxed);
            RequestError::Unavailable(self.full())
        })
    }

    /// Hands a poll to the loop.
    async fn enter(
        &self,
        query: Bytes,
        seen: Option<Tag>,
    ) -> Result<oneshot::Receiver<Outcome>, RequestError> {
        let (reply, outcome) = oneshot::channel();
        let sent = self.arrivals.send(Watcher { query, seen, reply }).await;
        sent.map(|()| outcome).map_err(|_| RequestError::Stopped)
    }

    /// Runs the watched queries until the state machine has ended. If the future is dropped, all polls fail at once.
    pub(super) async fn run(&self, mut queue: mpsc::Receiver<Watcher>, source: Source<'_>) {
        let mut changed = source.handle.shared.changed.clone();
        let (mut feeds, mut notices) = (Feeds::default(), Notices::<()>::default());
        let (mut swept_at, mut paid_until) = (Instant::now(), Instant::now());
        loop {
            let mut arrivals = Vec::new();
            if feeds.is_empty() {
                arrivals.extend(queue.recv().await);
            } else if !feeds.has_due() {
                match select(pin!(queue.recv()), pin!(changed.changed())).await {
                    Either::Left((watcher, _)) => arrivals.extend(watcher),
                    Either::Right((Ok(()), _)) => {}
                    Either::Right((Err(_), _)) => return,
                }
            }
            arrivals.extend(std::iter::from_fn(|| queue.try_recv().ok()));
            changed.mark_unchanged();
            let spent = self.run_slice(&mut feeds, arrivals, &source).await;
            let ended_at = Instant::now();
            if ended_at >= swept_at + WATCH_WAIT {
                swept_at = ended_at;
                feeds.sweep();
                notices.expire(now());
                if self.has_refused.swap(false, Relaxed) {
                    notices.warn_of("refused a watcher", &self.full(), now());
                }
            }
            paid_until = (paid_until.max(ended_at - spent) + spent * TIME_SHARE)
                .min(ended_at + BURST + MAX_PAUSE);
            if paid_until > ended_at + BURST {
                sleep_until(paid_until - BURST).await;
            }
        }
    }

    /// Takes in the new polls, and runs some of the due queries. Returns for how long those have locked the state.
    async fn run_slice(
        &self,
        feeds: &mut Feeds,
        arrivals: Vec<Watcher>,
        source: &Source<'_>,
    ) -> Duration {
        let (handle, turn) = (source.handle, source.threads.turn().await);
        let stored = handle.lock_state(handle.deadline()).await;
        let stored = match stored.and_then(|it| handle.check_watchable().map(|()| it)) {
            Ok(stored) => stored,
            Err(error) => {
                let polls = feeds.drain().chain(arrivals.into_iter().map(|it| it.reply));
                send_all(polls, &Err(error));
                return Duration::ZERO;
            }
        };
        feeds.advance(stored.position.index, arrivals);
        let Some((first, &answer)) = feeds.next_due().zip(source.queries.get()) else {
            return Duration::ZERO;
        };
        let (mut taken, budget) = (std::mem::take(feeds), Arc::clone(source.budget));
        let run = move || {
            let spent = run_queries(&mut taken, first, stored, answer, &budget);
            (taken, spent)
        };
        self.is_running.store(true, Relaxed);
        let spent;
        (*feeds, spent) = source.threads.run(turn, run).await.unwrap_or_default();
        self.is_running.store(false, Relaxed);
        spent
    }
}

/// Runs `first`, and further due queries for one [`SLICE`]. Returns for how long they have locked the state.
fn run_queries(
    feeds: &mut Feeds,
    first: Bytes,
    stored: StateGuard,
    answer: QueryFn,
    budget: &ReplyBudget,
) -> Duration {
    let (began, mut next, mut deliveries) = (now(), Some(first), Vec::new());
    while let Some(query) = next {
        let reply = catch_unwind(AssertUnwindSafe(|| answer(&*stored.state, &query)));
        let reply = reply.unwrap_or_else(|_| Err("the query panicked".to_owned()));
        let reply = reply.map_err(RequestError::Invalid);
        let reply = reply.and_then(|it| check_len("reply", it, MAX_RESPONSE));
        let (tag, polls) = feeds.complete(&query, reply.as_deref().ok());
        if !polls.is_empty() {
            let outcome = reply.and_then(|it| admit(&query, it, tag.unwrap_or_default(), budget));
            deliveries.push((polls, outcome));
        }
        next = (now() < began + SLICE).then(|| feeds.next_due()).flatten();
    }
    drop(stored);
    let spent = now() - began;
    for (polls, outcome) in deliveries {
        send_all(polls, &outcome);
    }
    spent
}

/// Appends the tag. All watchers share the one copy, which holds its room until the last of them has received it.
fn admit(query: &[u8], reply: Bytes, tag: Tag, budget: &ReplyBudget) -> Outcome {
    struct Admitted(Vec<u8>, #[expect(dead_code, reason = "only dropped")] Room);

    impl AsRef<[u8]> for Admitted {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }

    let room = budget.admit(crc32fast::hash(query), reply.len(), Room::default());
    let room = room.ok_or_else(|| RequestError::Unavailable(NO_ROOM.to_owned()))?;
    let mut reply = Vec::from(reply);
    reply.reserve_exact(size_of::<Tag>());
    reply.extend(tag.to_le_bytes());
    Ok(Bytes::from_owner(Admitted(reply, room)))
}

fn send_all(polls: impl IntoIterator<Item = oneshot::Sender<Outcome>>, outcome: &Outcome) {
    for poll in polls {
        // The client may have left.
        let _ = poll.send(outcome.clone());
    }
}
