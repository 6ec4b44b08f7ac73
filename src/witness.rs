//! A third vote for two replicas, stored in something they already have: a database row, or an object in a store.
//!
//! The witness has no process. A node that needs its vote acts for it, by compare-and-swap on the register. So two replicas
//! survive the loss of either one, without a third machine.

pub(crate) mod voter;

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use futures_core::{FusedStream, Stream};
use futures_sink::Sink;
use pin_project::pin_project;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::config::Config;
use crate::diagnostics::rate_limit::FaultLog;
use crate::register::Register;
use crate::register::probe::{self, BoxError, Probe};
use crate::runtime::clock::{Alarm, now, seed};
use crate::types::id::{Id, NodeId};
use crate::types::id_check::{check_id, check_state};
use crate::types::message::Message;
use crate::types::unreadable::reason;
use voter::{Action, Content, Outcome, Voter};

/// The first byte of a register: its format version. The cluster's name follows in every version.
const FORM: u8 = 1;

const LOST: &str = "the stored value was deleted or rolled back, so the witness cannot vote until both replicas are running";

/// The result of an operation on a register: the current version and the outcome.
type Done<I> = Result<(Option<String>, Outcome<I>), BoxError>;

type Operation<I> = probe::Operation<(Option<String>, Outcome<I>)>;

/// Starts an operation, with the last known version of the register.
type Operate<I> = Box<dyn Fn(Option<String>, Action<I>) -> Operation<I> + Send>;

/// A transport for a node with a witness.
///
/// A witness is a third vote for a two-replica cluster. It has no process: its vote is stored in a [`Register`].
/// This wrapper turns messages for the witness into operations on that register, and passes all other messages
/// through.
///
/// Set [`Config::witness`] on both nodes as well. While both replicas are running, each reads the register once a
/// minute. While one is down, the other writes to the register about twice per lease.
///
/// - **Register outages.** The replicas keep working without the register as long as both are running. If one fails
///   during the outage, there is no leader until the register or that replica is back.
/// - **Broken compare-and-swap.** A register that ignores the conditions on a write never grants a lease. The node
///   detects this and logs it at `ERROR`.
/// - **Latency.** `lease_duration` should be at least four times the register's longest response time.
/// - **Errors.** Register errors are counted in [`failures`](Self::failures). The first, second, fourth, eighth and
///   so on are logged at `WARN`, and then at least one every 15 minutes. That count restarts after 15 minutes
///   without an error.
/// - **Wakeups.** The register, the timer and the transport wake the task that last polled this stream.
/// - **Cancel safety.** `next()` and `send()` are cancel safe.
///
#[cfg_attr(feature = "tcp", doc = include_str!(concat!(env!("OUT_DIR"), "/src/witness.md")))]
#[pin_project]
#[must_use = "a transport does nothing unless it is polled"]
pub struct Witnessed<T, I = NodeId> {
    #[pin]
    transport: T,
    // `None`: the node has no witness.
    witness: Option<Witness<I>>,
}

/// A node's access to its witness.
struct Witness<I> {
    id: I,
    voter: Voter<I>,
    operate: Operate<I>,
    probe: Probe,
    /// The running operation, with its number and start time.
    running: Option<(u64, Instant, Operation<I>)>,
    /// The last known version of the register.
    version: Option<String>,
    failures: u64,
    failure_log: FaultLog,
    lease: Duration,
    /// The operations that were too slow for this lease.
    slow: FaultLog,
    alarm: Alarm,
}

impl<T, I: Id + Serialize + DeserializeOwned> Witnessed<T, I> {
    /// Wraps the transport of the node that is configured by `config`. If `config` has no witness, all messages pass
    /// through unchanged.
    pub fn new<R: Register>(transport: T, config: &Config<I>, register: R) -> Self {
        let witness = config.get_witness().cloned();
        Self {
            transport,
            witness: witness.map(|id| Witness::new(id, config, register)),
        }
    }
}

impl<I: Id + Serialize + DeserializeOwned> Witness<I> {
    fn new<R: Register>(id: I, config: &Config<I>, register: R) -> Self {
        let cluster = config.get_cluster().to_owned();
        let register = Arc::new(register);
        #[expect(clippy::cast_possible_truncation, reason = "any bits will do")]
        let seed = seed() as u32;
        Self {
            voter: Voter::new(config, id.clone(), seed, now()),
            id,
            // For a witness, an empty value is as good as none.
            probe: Probe::new(Arc::clone(&register), Vec::new),
            operate: Box::new(move |version, action| {
                Box::pin(operate(
                    Arc::clone(&register),
                    cluster.clone(),
                    version,
                    action,
                ))
            }),
            running: None,
            version: None,
            failures: 0,
            failure_log: FaultLog::default(),
            lease: config.get_lease_duration(),
            slow: FaultLog::default(),
            alarm: Alarm::default(),
        }
    }
}

impl<T, I> Witnessed<T, I> {
    /// A transport without a witness.
    #[cfg(all(feature = "tcp", feature = "register-election"))]
    pub(crate) const fn without(transport: T) -> Self {
        Self {
            transport,
            witness: None,
        }
    }

    /// Returns a reference to the inner transport.
    pub fn get_ref(&self) -> &T {
        &self.transport
    }

    /// Returns a mutable reference to the inner transport.
    pub fn get_mut(&mut self) -> &mut T {
        &mut self.transport
    }

    /// Returns the number of register operations that have failed, or have found that the witness lost its vote.
    ///
    /// An operation that gets no response fails after `election_timeout`, and is counted when the next operation
    /// starts.
    #[must_use]
    pub fn failures(&self) -> u64 {
        self.witness.as_ref().map_or(0, |witness| witness.failures)
    }

    /// The id of the witness. No connection leads to it.
    #[cfg(all(feature = "tcp", feature = "register-election"))]
    pub(crate) fn witness(&self) -> Option<&I> {
        self.witness.as_ref().map(|witness| &witness.id)
    }
}

async fn operate<R: Register, I: Id + Serialize + DeserializeOwned>(
    register: Arc<R>,
    cluster: String,
    version: Option<String>,
    action: Action<I>,
) -> Done<I> {
    match action {
        Action::Read => {
            let Some(found) = register.read().await.map_err(Into::into)? else {
                return Ok((None, Outcome::Read(None)));
            };
            if found.value.is_empty() {
                // The register was created empty in advance, and no witness has voted yet.
                return Ok((Some(found.version), Outcome::Read(None)));
            }
            let content = decode(&cluster, &found.value)?;
            Ok((Some(found.version), Outcome::Read(Some(content))))
        }
        Action::Swap(content) => {
            let value = encode(&cluster, &content)?;
            let swapped = register
                .swap(version.clone(), value)
                .await
                .map_err(Into::into)?;
            Ok(match swapped {
                Some(version) => (Some(version), Outcome::Swapped),
                None => (version, Outcome::Conflict),
            })
        }
    }
}

fn encode<I>(cluster: &str, content: &Content<I>) -> Result<Vec<u8>, BoxError>
where
    I: Id + Serialize + DeserializeOwned,
{
    check_state(&content.hard_state)?;
    if let Some((leader, _)) = &content.promised {
        check_id(leader)?;
    }
    Ok(postcard::serialize_with_flavor(
        &(cluster, content),
        vec![FORM],
    )?)
}

fn decode<I: Id + DeserializeOwned>(cluster: &str, value: &[u8]) -> Result<Content<I>, BoxError> {
    let head = postcard::take_from_bytes::<(u8, &str)>(value);
    // Any long text parses as a newer form of another cluster, and may hold a password, which the error below would quote.
    let head = head.ok().map(|(head, _)| head);
    let Some((form @ FORM.., found)) =
        head.filter(|(form, found)| *form == FORM || *found == cluster)
    else {
        return Err("the register contains a value that was not written by a witness: give the witness its own register".into());
    };
    if found != cluster {
        let error = format!(
            "the register belongs to cluster {found:?}, but this node belongs to cluster {cluster:?}: give each cluster its own \
             register"
        );
        return Err(error.into());
    }
    if form > FORM {
        let error = format!(
            "a newer release wrote the register in format version {form}: upgrade this replica to that release or a later one"
        );
        return Err(error.into());
    }
    let (_, _, content): (u8, &str, Content<I>) =
        postcard::from_bytes(value).map_err(|error| reason(&error))?;
    Ok(content)
}

impl<I: Id> Witness<I> {
    /// Ready: an answer to the node.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Message<I>> {
        loop {
            if let Poll::Ready(error) = self.probe.poll(cx) {
                match self.probe.broken_rule() {
                    Some(rule) => {
                        tracing::error!(witness = ?self.id, "witness register: {rule}");
                    }
                    None => self.on_failure(&error),
                }
            }
            // A vote alone grants no lease, so it need not wait for the probe. The probe runs concurrently with the
            // next write, and does not delay a takeover.
            if (self.probe.has_passed() || !self.voter.gives_lease())
                && let Some(answer) = self.voter.poll_answer()
            {
                return Poll::Ready(answer);
            }
            if let Some((number, action)) = self.voter.poll_action() {
                let operation = match self.probe.broken_rule() {
                    Some(rule) => Box::pin(async move { Err(rule.into()) }),
                    None => (self.operate)(self.version.clone(), action),
                };
                let began = now();
                if let Some((_, before, _)) = self.running.replace((number, began, operation)) {
                    let waited = began.duration_since(before);
                    self.on_failure(&format!("no response after {waited:?}").into());
                }
            }
            let now = now();
            if let Some((number, began, operation)) = &mut self.running
                && let Poll::Ready(done) = operation.as_mut().poll(cx)
            {
                let (number, took) = (*number, now.duration_since(*began));
                self.running = None;
                self.check_speed(took);
                let outcome = done.unwrap_or_else(|error| {
                    self.on_failure(&error);
                    (None, Outcome::Unknown)
                });
                match outcome.1 {
                    Outcome::Swapped => self.probe.on_value(self.version.as_deref()),
                    Outcome::Read(Some(_)) => self.probe.on_value(None),
                    _ => {}
                }
                self.version = outcome.0;
                self.voter.handle(now, number, outcome.1);
                if self.voter.has_lost_its_vote() {
                    self.on_failure(&LOST.into());
                }
                continue;
            }
            let due = self.voter.poll_timeout();
            if due <= now {
                self.voter.handle_timeout(now);
                continue;
            }
            ready!(self.alarm.poll(due, cx));
        }
    }

    /// A lease must last for four operations. Otherwise there are gaps in it while one replica is unreachable.
    fn check_speed(&mut self, took: Duration) {
        if took <= self.lease / 4 {
            return;
        }
        if let Some(slow) = self.slow.record_repeat(now()) {
            tracing::warn!(
                witness = ?self.id, ?took, lease_duration = ?self.lease, slow,
                "the witness register is slow: set `lease_duration` to at least four times its longest response time"
            );
        }
    }

    fn on_failure(&mut self, error: &BoxError) {
        self.failures += 1;
        let failures = self.failures;
        if self
            .failure_log
            .caused_by(error)
            .record_repeat(now())
            .is_some()
        {
            tracing::warn!(witness = ?self.id, failures, "witness register: {error}");
        }
    }
}

impl<T, I, R> Stream for Witnessed<T, I>
where
    I: Id,
    T: Stream<Item = Result<(I, Message<I>), R>>,
{
    type Item = T::Item;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T::Item>> {
        let this = self.project();
        if let Some(witness) = this.witness {
            witness.alarm.register(cx);
            if let Poll::Ready(answer) = witness.poll(cx) {
                return Poll::Ready(Some(Ok((witness.id.clone(), answer))));
            }
        }
        this.transport.poll_next(cx)
    }
}

impl<T, I, R> FusedStream for Witnessed<T, I>
where
    I: Id,
    T: FusedStream<Item = Result<(I, Message<I>), R>>,
{
    /// Returns `true` if the inner transport's stream has ended.
    fn is_terminated(&self) -> bool {
        self.transport.is_terminated()
    }
}

impl<T, I> Sink<(I, Message<I>)> for Witnessed<T, I>
where
    I: Id,
    T: Sink<(I, Message<I>)>,
{
    type Error = T::Error;

    fn poll_ready(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), T::Error>> {
        self.project().transport.poll_ready(cx)
    }

    fn start_send(self: Pin<&mut Self>, (to, message): (I, Message<I>)) -> Result<(), T::Error> {
        let this = self.project();
        match this.witness {
            Some(witness) if witness.id == to => {
                witness.voter.receive(now(), message);
                witness.alarm.wake();
                Ok(())
            }
            _ => this.transport.start_send((to, message)),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), T::Error>> {
        self.project().transport.poll_flush(cx)
    }

    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), T::Error>> {
        self.project().transport.poll_close(cx)
    }
}

impl<T: fmt::Debug, I: fmt::Debug> fmt::Debug for Witnessed<T, I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Witnessed")
            .field("transport", &self.transport)
            .field("witness", &self.witness.as_ref().map(|witness| &witness.id))
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_in_the_register_is_not_quoted() {
        let value = "password=hunter2\n".repeat(20);
        let error = decode::<u8>("orders", value.as_bytes()).err().unwrap();
        assert!(!error.to_string().contains("hunter2"), "{error}");
    }
}
