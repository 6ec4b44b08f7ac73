//! A state that the log keeps equal on all nodes, with its sessions and snapshots.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use bytes::Bytes;
use futures_core::Stream;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{oneshot, watch};

use super::applied::{Applied, AppliedStream};
use super::client::Client;
use super::error::CompactError;
use super::node::Raft;
use super::session::{SessionLimits, Sessions};
use super::store::LogStore;
use crate::id::Id;

/// The first byte of a snapshot: its format.
const FORMAT: u8 = 1;

/// A snapshot is made when the entries after the last one take this many bytes, or as many as that snapshot.
const MIN_BYTES: usize = 1 << 20;

/// How many bytes an entry counts for in addition to its data.
const OVERHEAD: usize = 64;

impl<S: LogStore<I>, I: Id> Raft<S, I> {
    /// Keeps `state` equal on all nodes: applies each committed command to it, exactly once and in the same order.
    ///
    /// Returns a view of the state, and a future that applies the log. Spawn the future, or poll it beside the node. Clients change the
    /// state with [`Client::run`], in a [`Session`](super::Session).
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
    /// - **`run` must give the same result on all nodes.** It gets the state and the data of a command, and returns the answer. Put the
    ///   time and random numbers into the command.
    /// - **All proposals belong to sessions.** [`SessionLimits`] have their defaults.
    /// - **Snapshots** are made and restored for you, by serde and postcard, whenever the log has grown by their size or 1 MiB. Encoding
    ///   keeps the future busy, so use [`applied`](Self::applied) for more than some ten megabytes.
    /// - **To change the type of the state later,** begin with an enum that has one variant, and add one for each version. No other type
    ///   can become an enum.
    /// - **The node ends** if the future ends first: because an entry or a snapshot is unreadable, `run` has panicked, or the future was
    ///   dropped.
    pub fn state_machine<T, A, F>(
        &mut self,
        state: T,
        run: F,
    ) -> (
        watch::Receiver<T>,
        impl Future<Output = ()> + use<S, I, T, A, F>,
    )
    where
        T: Serialize + DeserializeOwned,
        A: Into<Bytes>,
        F: FnMut(&mut T, &[u8]) -> A,
    {
        let (state, view) = watch::channel(state);
        let (sessions, answers) = watch::channel(Sessions::default());
        let client = self.client();
        client.sessions.send_replace(answers);
        let machine = StateMachine {
            client,
            sessions,
            state,
            run,
            new_bytes: 0,
            snapshot_len: 0,
            compacting: None,
        };
        let applied = self.applied(0);
        let (failure, failed) = oneshot::channel();
        self.watch_state_machine(failed);
        let applying = async move {
            if let Err(reason) = machine.apply_all(applied).await {
                // The node may have ended.
                let _ = failure.send(reason);
            }
        };
        (view, applying)
    }
}

type Compacting = Pin<Box<dyn Future<Output = Result<(), CompactError>> + Send>>;

struct StateMachine<I, T, F> {
    client: Client<I>,
    sessions: watch::Sender<Sessions>,
    state: watch::Sender<T>,
    run: F,
    /// The size of the entries after the last snapshot.
    new_bytes: usize,
    snapshot_len: usize,
    compacting: Option<Compacting>,
}

impl<I, T, A, F> StateMachine<I, T, F>
where
    I: Id,
    T: Serialize + DeserializeOwned,
    A: Into<Bytes>,
    F: FnMut(&mut T, &[u8]) -> A,
{
    async fn apply_all(mut self, mut applied: AppliedStream) -> Result<(), String> {
        self.snapshot()?;
        let mut snapshot = Vec::new();
        while let Some(item) = self.next(&mut applied).await {
            match item {
                Applied::Entry(entry) => {
                    let (state, run) = (&self.state, &mut self.run);
                    let run = |command: Bytes| {
                        let mut answer = Bytes::new();
                        state.send_modify(|state| answer = run(state, &command).into());
                        answer
                    };
                    let mut result = Ok(None);
                    self.sessions
                        .send_modify(|sessions| result = sessions.apply(&entry, run));
                    result.map_err(|error| format!("entry {}: {error}", entry.index))?;
                    self.new_bytes += entry.data.len() + OVERHEAD;
                    self.compact_if_due(entry.index);
                }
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
        }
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
            Ok(snapshot) => snapshot,
            // The log still has everything, for a release with another type.
            Err(reason) => return tracing::error!("no snapshot, so the log grows: {reason}"),
        };
        self.snapshot_len = snapshot.len();
        let client = self.client.clone();
        self.compacting = Some(Box::pin(
            async move { client.compact(index, snapshot).await },
        ));
    }

    /// The state and the sessions as bytes. They replace the log, so this checks that they can be restored. Serde can write some types
    /// that postcard cannot read, such as those with `skip_serializing_if`.
    fn snapshot(&self) -> Result<Vec<u8>, String> {
        let sessions = self.sessions.borrow().encode();
        let parts = (&*self.state.borrow(), sessions);
        let snapshot = postcard::to_extend(&parts, vec![FORMAT]);
        let snapshot = snapshot.map_err(|error| format!("the state cannot be encoded: {error}"))?;
        let restored = decode::<T>(&snapshot);
        restored.map_err(|error| format!("postcard cannot restore the state's type: {error}"))?;
        Ok(snapshot)
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        let (state, sessions) = decode(snapshot)?;
        self.sessions.send_replace(sessions);
        self.state.send_replace(state);
        (self.new_bytes, self.snapshot_len) = (0, snapshot.len());
        Ok(())
    }
}

fn decode<T: DeserializeOwned>(snapshot: &[u8]) -> Result<(T, Sessions), String> {
    let Some((&FORMAT, content)) = snapshot.split_first() else {
        return Err("another program or a newer release wrote it".to_owned());
    };
    let (state, sessions): (T, Bytes) =
        postcard::from_bytes(content).map_err(|error| error.to_string())?;
    let sessions = Sessions::decode(SessionLimits::default(), &sessions);
    Ok((state, sessions.map_err(|error| error.to_string())?))
}
