//! A state that the log keeps equal on all nodes, with its sessions and snapshots.

use std::any::Any;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::task::Poll;

use bytes::Bytes;
use futures_core::Stream;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{oneshot, watch};

use super::applied::{Applied, AppliedStream};
use super::client::Client;
use super::entry::Entry;
use super::error::CompactError;
use super::node::Raft;
use super::session::{SessionLimits, SessionProposal, Sessions};
use super::store::LogStore;
use crate::diagnostics::rate_limit::LineBudget;
use crate::encoding::snapshot;
use crate::runtime::clock::now;
use crate::types::id::Id;

/// A snapshot is made when the entries after the last one take this many bytes, or as many as that snapshot.
const MIN_BYTES: usize = 1 << 20;

/// How many bytes an entry counts for in addition to its data.
const OVERHEAD: usize = 64;

const PANICKED: &str =
    "the command panicked: restart all nodes with a release that handles it without panicking";

impl<S: LogStore<I>, I: Id> Raft<S, I> {
    /// Replicates `state` across all nodes, by applying each committed command to it exactly once and in the same
    /// order.
    ///
    /// Returns a receiver for reading the state, and a future that applies the log. Spawn the future, or poll it
    /// alongside the node. Clients modify the state by calling [`Client::run`] with a request from a
    /// [`Session`](super::Session).
    ///
    /// ```
    /// # use streamraft::Config;
    /// # use streamraft::raft::{LogLimits, MemoryLog, Raft};
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # use futures::StreamExt;
    /// # let mut raft = Raft::new(Config::with_id(1, [1])?, LogLimits::default(), MemoryLog::new())?;
    /// let (sum, applying) = raft.state_machine(0, |sum: &mut u64, command| {
    ///     *sum += command.len() as u64;
    ///     sum.to_string() // the answer for the client
    /// });
    /// tokio::spawn(applying);
    /// # let client = raft.client();
    /// # tokio::spawn(async move { while raft.next().await.is_some() {} });
    /// # while client.read().await.is_err() { tokio::time::sleep(std::time::Duration::from_millis(1)).await }
    /// let mut session = client.session().await?;
    /// assert_eq!(client.run(&session.request("four")).await?, "4");
    /// assert_eq!(*sum.borrow(), 4);
    /// # Ok(()) }
    /// ```
    ///
    /// - **`run` must be deterministic.** It receives the state and a command's data, and returns the answer. If a
    ///   command needs the time or random numbers, include them in its data.
    /// - **Every proposal must belong to a session.** [`Client::propose`] refuses any other data. If the log already
    ///   holds such an entry, the entry is skipped with a warning. The default [`SessionLimits`] apply.
    /// - **The leader's [jobs](crate::Leadership::each) start on an up-to-date state,** because they wait until every
    ///   command that was committed before their leadership has been applied.
    /// - **A slow command occupies one thread, and locks the state.** Clients wait for it without blocking, but `borrow` on
    ///   the receiver blocks its thread. If commands can take as long as the lease, borrow the state in `spawn_blocking`.
    /// - **Snapshots are automatic.** The state is encoded with serde and postcard whenever the log has grown by the
    ///   size of the last snapshot, or by 1 MiB if that is more. Encoding blocks the future, so use
    ///   [`applied`](Self::applied) if the state exceeds a few tens of megabytes.
    /// - **Snapshots store fields and variants by position.** You can rename them, and append variants. A node refuses a
    ///   snapshot, and names the cause, if a stored field or variant has moved, a field was added or removed, or an integer
    ///   has gained or lost its sign. It cannot detect every other edit.
    /// - **`Replicated` cannot open the log of such a state machine,** because it uses other formats.
    /// - **A state that postcard does not restore unchanged** is stored with its field names instead, for example while it has a
    ///   `serde_json::Value` or a field that `skip_serializing_if` omits. Each snapshot chooses its format, so an edit of such a type must
    ///   also follow [the rules for typed state](crate::reference::stored_values#change-the-types). A release that lacks one of the stored
    ///   fields refuses such a snapshot, even if the field has its default.
    /// - **If neither format restores the same state,** the type is assumed to normalize values when it loads them, and is stored by
    ///   position. But the snapshot fails if postcard cannot decode the state, serde has skipped a field, or the type reads other fields
    ///   or variants than it writes. The node logs the cause and keeps its log, or stops if this is the initial state.
    /// - **Untagged variants with the same content count as the same state,** such as two structs with equal fields, or `5_u8` and
    ///   `5_u64`. They are restored as the first variant that fits, so give them a tag.
    /// - **Each snapshot is decoded as a check.** If postcard misreads your type, your `Deserialize` sees the
    ///   misread data, so let it return an error instead of panicking.
    /// - **To be able to change the state's type later,** start with an enum that has one variant, and add a variant
    ///   for each new version. A state of any other type cannot be turned into an enum later.
    /// - **The node stops if the future ends first,** which happens if an entry or a snapshot is unreadable, `run`
    ///   panics, or the future is dropped. The error names the entry.
    /// - **The replicas are [compared](crate::guide::operations#replicas-that-differ).** To change the effect of a command, use
    ///   [`state_machine_with_rules`](Self::state_machine_with_rules).
    pub fn state_machine<T, A, F>(
        &mut self,
        state: T,
        mut run: F,
    ) -> (
        watch::Receiver<T>,
        impl Future<Output = ()> + use<S, I, T, A, F>,
    )
    where
        T: Serialize + DeserializeOwned,
        A: Into<Bytes>,
        F: FnMut(&mut T, &[u8]) -> A,
    {
        self.state_machine_with_rules(state, 0, move |state, _, command| run(state, command))
    }

    /// Replicates a state like [`state_machine`](Self::state_machine), but lets commands change their effect from one
    /// release to the next.
    ///
    /// `run` also receives the version of the active [rules](crate::guide::replicated_state#change-the-rules), and must
    /// support every version from 0 to `newest`. Once all members have called [`Client::allow_rules`], the version
    /// increases at the same entry on all of them. A node that does not support the active rules stops.
    pub fn state_machine_with_rules<T, A, F>(
        &mut self,
        state: T,
        newest: u32,
        run: F,
    ) -> (
        watch::Receiver<T>,
        impl Future<Output = ()> + use<S, I, T, A, F>,
    )
    where
        T: Serialize + DeserializeOwned,
        A: Into<Bytes>,
        F: FnMut(&mut T, u32, &[u8]) -> A,
    {
        let limits = SessionLimits::default().rules(newest);
        let (state, view) = watch::channel(state);
        let answers = watch::Sender::new(Sessions::new(limits));
        let client = self.client();
        client.sessions.send_replace(answers.subscribe());
        let mut machine = StateMachine {
            client,
            sessions: Sessions::new(limits),
            answers,
            state,
            run,
            new_bytes: 0,
            snapshot_len: 0,
            stray_lines: LineBudget::default(),
            snapshot_lines: LineBudget::default(),
            compacting: None,
            panic: None,
        };
        let applied = self.applied_with_rules(0, newest);
        let (failure, failed) = oneshot::channel();
        self.watch_state_machine(failed);
        self.client().require_sessions(true);
        let applying = async move {
            if let Err(reason) = machine.apply_all(applied).await {
                // The node may have ended.
                let _ = failure.send(reason);
            }
            if let Some(panic) = machine.panic {
                resume_unwind(panic);
            }
        };
        (view, applying)
    }
}

type Compacting = Pin<Box<dyn Future<Output = Result<(), CompactError>> + Send>>;

struct StateMachine<I, T, F> {
    client: Client<I>,
    sessions: Sessions,
    /// A copy of the sessions, in which clients look up their answers. It is never locked while a command runs. Otherwise, the clients
    /// of a slow command would block all threads of the runtime, and the leader would lose its lease.
    answers: watch::Sender<Sessions>,
    state: watch::Sender<T>,
    run: F,
    /// The size of the entries after the last snapshot.
    new_bytes: usize,
    snapshot_len: usize,
    /// Any node can propose stray entries, or keep asking for a snapshot that fails.
    stray_lines: LineBudget,
    snapshot_lines: LineBudget,
    compacting: Option<Compacting>,
    /// A panic of `run`. It continues when the node has the reason.
    panic: Option<Box<dyn Any + Send>>,
}

impl<I, T, A, F> StateMachine<I, T, F>
where
    I: Id,
    T: Serialize + DeserializeOwned,
    A: Into<Bytes>,
    F: FnMut(&mut T, u32, &[u8]) -> A,
{
    async fn apply_all(&mut self, mut applied: AppliedStream) -> Result<(), String> {
        self.snapshot()?;
        let mut snapshot = Vec::new();
        while let Some(item) = self.next(&mut applied).await {
            match item {
                Applied::Entry(entry) => {
                    let result = self.apply(&entry);
                    result.map_err(|error| format!("entry {}: {error}", entry.index))?;
                    self.compact_if_due(entry.index);
                }
                Applied::Compare(index) => self.client.report_state(index, &*self.state.borrow()),
                Applied::Snapshot(part) => {
                    if part.offset == 0 {
                        snapshot.clear();
                    }
                    snapshot.extend_from_slice(&part.data);
                    if part.end() == part.snapshot.len {
                        let index = part.snapshot.position.index;
                        let restored = self.restore(&std::mem::take(&mut snapshot));
                        restored.map_err(|error| format!("snapshot at entry {index}: {error}"))?;
                    }
                }
            }
            self.client.report_rules(&self.sessions);
        }
        Ok(())
    }

    fn apply(&mut self, entry: &Entry) -> Result<(), String> {
        self.new_bytes += entry.data.len() + OVERHEAD;
        // Stopping here would stop every node, again after each restart.
        if SessionProposal::is_stray(&entry.data) {
            if self.stray_lines.take(now()).is_ok() {
                tracing::warn!(
                    entry = entry.index,
                    len = entry.data.len(),
                    "skipped an entry that no session has created: create each command with `Session::request`"
                );
            }
            return Ok(());
        }
        let rules = self.sessions.rules();
        let (state, run) = (&self.state, &mut self.run);
        let run = |command: Bytes| {
            let mut answer = Bytes::new();
            state.send_modify(|state| answer = run(state, rules, &command).into());
            answer
        };
        let answer = match catch_unwind(AssertUnwindSafe(|| self.sessions.apply(entry, run))) {
            Ok(answer) => answer.map_err(|error| error.to_string())?,
            Err(panic) => {
                // If the node shares the task, the panic ends it before it can name the entry.
                tracing::error!("entry {}: {PANICKED}", entry.index);
                self.panic = Some(panic);
                return Err(PANICKED.to_owned());
            }
        };
        self.answers.send_modify(|copy| {
            // The original has accepted the same entry.
            let _ = copy.apply(entry, |_| answer.unwrap_or_default());
        });
        Ok(())
    }

    /// The next item. Meanwhile, a snapshot can be written.
    async fn next(&mut self, applied: &mut AppliedStream) -> Option<Applied> {
        poll_fn(|cx| {
            if let Some(compacting) = &mut self.compacting
                && let Poll::Ready(result) = compacting.as_mut().poll(cx)
            {
                self.compacting = None;
                if let Err(error) = result {
                    tracing::debug!("no snapshot was stored: {error}");
                }
            }
            Pin::new(&mut *applied).poll_next(cx)
        })
        .await
    }

    fn compact_if_due(&mut self, index: u64) {
        let is_due = self.new_bytes >= self.snapshot_len.max(MIN_BYTES);
        if self.compacting.is_some() || !(is_due || self.client.wants_snapshot()) {
            return;
        }
        self.new_bytes = 0;
        let snapshot = match self.snapshot() {
            Ok(snapshot) => Bytes::from(snapshot),
            // The log still has everything, for a release with another type.
            Err(reason) => {
                if self.snapshot_lines.take(now()).is_ok() {
                    tracing::error!(
                        "failed to take a snapshot, so the log keeps growing: {reason}"
                    );
                }
                return;
            }
        };
        self.snapshot_len = snapshot.len();
        let client = self.client.clone();
        self.compacting = Some(Box::pin(
            async move { client.compact(index, snapshot).await },
        ));
    }

    fn snapshot(&self) -> Result<Vec<u8>, String> {
        snapshot::encode(&*self.state.borrow(), &self.sessions.encode())
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        let limits = self.sessions.limits();
        let sessions = |bytes: &[u8]| Sessions::decode(limits, bytes).map_err(|it| it.to_string());
        let (state, sessions) = snapshot::decode(snapshot, sessions)?;
        self.answers.send_replace(sessions.clone());
        self.sessions = sessions;
        self.state.send_replace(state);
        (self.new_bytes, self.snapshot_len) = (0, snapshot.len());
        Ok(())
    }
}
