//! [`RemoteClient::changes`]: a stream of a query's replies, made of one long poll after the other.
//!
//! Each poll is a linearizable read that begins after the previous reply has arrived, so the stream never goes back, whichever node
//! serves it. Only the consumer's demand starts a poll, and a poll has at most a few small replies, so nothing piles up in a node.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_core::Stream;
use futures_util::stream;
use tokio::time::{Instant, sleep};

use super::call::{Call, Shared};
use super::{MAX_WATCHED_QUERY, RemoteClient, Request, Tag, WATCH_WAIT, check_len};
use crate::replicated::untyped::{timed_out, was_parked};
use crate::replicated::{Queryable, RequestError, answer, document};

/// The pause after an error, so that a consumer that only logs errors does not spin.
const ERROR_PAUSE: Duration = Duration::from_secs(1);

/// A consumer that is busy for longer gets one reply per poll. Further ones would be outdated, and the node would run its query in vain.
const MAX_CONSUMER_PAUSE: Duration = Duration::from_millis(1);

impl<T: Queryable> RemoteClient<T> {
    /// Returns a stream of the replies to a query: first the current one, and then each one that differs from the previous one.
    ///
    /// ```no_run
    /// # use streamraft::replicated::{Queryable, RemoteClient, StateMachine};
    /// # #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// # struct Counter(u64);
    /// # impl StateMachine for Counter {
    /// #     type Command = u64;
    /// #     type Answer = ();
    /// #     fn apply(&mut self, amount: u64, _: u32) { self.0 += amount }
    /// # }
    /// # impl Queryable for Counter {
    /// #     type Query = ();
    /// #     type Reply = u64;
    /// #     fn query(&self, (): ()) -> u64 { self.0 }
    /// # }
    /// use futures::StreamExt;
    ///
    /// # async fn run(counter: RemoteClient<Counter>) {
    /// let mut totals = counter.changes(());
    /// while let Some(total) = totals.next().await {
    ///     match total {
    ///         Ok(total) => println!("the total is {total}"),
    ///         Err(error) => println!("the last total may be outdated: {error}"),
    ///     }
    /// }
    /// # }
    /// ```
    ///
    /// - **Order.** The first reply includes every write that had completed before the first poll. No reply comes from an older state
    ///   than the previous one, even on another node, unless the cluster itself has lost writes in a restore or a recovery. A
    ///   node whose state [differs](crate::guide::operations#replicas-that-differ) serves it until the next comparison.
    /// - **Skipped values.** Changes that follow each other quickly, or happen while the consumer is busy, can be merged. So the stream
    ///   is [not an event log](crate::replicated::ReplicatedHandle::changes).
    /// - **Failures.** The stream stays at one node, and moves to the next address within 3 s if that node is frozen or has lost its
    ///   majority. If no node serves it for the client's [timeout](Self::with_timeout) plus 2 s, it yields an error. A query that
    ///   all nodes refuse yields an error at once.
    /// - **No end.** After an error, the stream pauses for a second and tries again. It yields the next reply even if that has not
    ///   changed, so the consumer learns that it is up to date again. Drop the stream to stop it.
    /// - **Cancel safety.** Dropping the future of `next` loses no change.
    ///
    /// Each stream has a connection of its own. See [the cost of watchers](Self#watchers).
    #[expect(clippy::needless_pass_by_value, reason = "as in `read`")]
    pub fn changes(
        &self,
        query: T::Query,
    ) -> impl Stream<Item = Result<T::Reply, RequestError>> + Send + Unpin + use<T>
    where
        T::Reply: Clone + PartialEq,
    {
        let invalid =
            |error| RequestError::Invalid(format!("the query cannot be encoded: {error}"));
        let query = document::encode(&query).map_err(invalid);
        let watcher = Watcher {
            shared: Arc::new(self.shared.detached()),
            timeout: self.timeout,
            query: query.and_then(|it| check_len("watched query", it, MAX_WATCHED_QUERY)),
            seen: None,
            replied_at: None,
            has_failed: false,
        };
        Box::pin(stream::unfold(
            (watcher, None),
            |(mut watcher, last)| async move {
                // Equal replies can differ in their bytes, as those with a `HashMap` do.
                let reply = loop {
                    let reply = watcher.next::<T>().await;
                    if !reply.as_ref().is_ok_and(|it| Some(it) == last.as_ref()) {
                        break reply;
                    }
                };
                let last: Option<T::Reply> = reply.as_ref().ok().cloned();
                Some((reply, (watcher, last)))
            },
        ))
    }
}

struct Watcher {
    /// Not the client's own, so that a waiting poll takes no lane, and a node that has no room for watchers keeps getting the writes.
    shared: Arc<Shared>,
    timeout: Duration,
    query: Result<Bytes, RequestError>,
    /// The tag of the last reply.
    seen: Option<Tag>,
    replied_at: Option<Instant>,
    has_failed: bool,
}

impl Watcher {
    async fn next<T: Queryable>(&mut self) -> Result<T::Reply, RequestError> {
        if self.has_failed {
            self.seen = None;
            sleep(ERROR_PAUSE).await;
        }
        let reply = self.next_bytes().await;
        let reply =
            reply.and_then(|it| answer::decode(&it).map_err(RequestError::UnreadableAnswer));
        self.has_failed = reply.is_err();
        reply
    }

    /// Polls until a node has a reply with another tag.
    async fn next_bytes(&mut self) -> Result<Bytes, RequestError> {
        // A healthy node holds a poll, both before a failure and after the move to it.
        let limit = self.timeout + 2 * WATCH_WAIT;
        let (mut deadline, mut was_late) = (Instant::now() + limit, false);
        let mut refusals = 0;
        let keeps_up = (self.replied_at.take()).is_some_and(|it| it.elapsed() < MAX_CONSUMER_PAUSE);
        loop {
            let (query, seen) = (self.query.clone()?, self.seen);
            let call = Call::begin(Arc::clone(&self.shared), self.timeout, deadline);
            let request = match keeps_up {
                true => Request::Follow { query, seen },
                false => Request::Watch { query, seen },
            };
            match call.read(request).await {
                Ok(mut reply) if reply.len() >= size_of::<Tag>() => {
                    let mut tag = reply.split_off(reply.len() - size_of::<Tag>());
                    (self.seen, self.replied_at) = (Some(tag.get_u64_le()), Some(Instant::now()));
                    return Ok(reply);
                }
                Ok(_) if seen.is_some() => (was_late, refusals) = (false, 0),
                Ok(_) if Instant::now() + 2 * WATCH_WAIT < deadline => continue,
                Ok(_) => {
                    let cause = "the node was busy with other queries";
                    return Err(timed_out(self.timeout, deadline, cause));
                }
                // The consumer was busy, which says nothing about the nodes.
                Err(RequestError::Unavailable(_)) if was_parked(deadline) && !was_late => {
                    was_late = true;
                }
                // During an update, the next node may run a release that knows the query.
                Err(error @ RequestError::Invalid(_)) => {
                    self.shared.leave_node();
                    refusals += 1;
                    if refusals >= self.shared.addresses.len() {
                        return Err(error);
                    }
                }
                Err(error) => return Err(error),
            }
            deadline = Instant::now() + limit;
        }
    }
}
