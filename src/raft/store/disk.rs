//! A log in a directory: a redb database for the entries and the hard state, and one file per snapshot.
//!
//! Disks block, so threads of the store do the work (`disk/database.rs`). This module polls them.

mod closer;
mod commit_file;
mod database;
mod error;
mod file_watch;
mod flush_count;
mod folder;
mod full_disk;
mod journal;
#[cfg(feature = "replicated")]
mod owner;
mod reserve;
mod snapshots;
mod tables;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::{fs, io};

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio::sync::oneshot::error::RecvError;
use tokio::sync::{mpsc, oneshot};

use closer::Closer;
use commit_file::CommitWriter;
use database::{LogDatabase, LogWriter, Opened};
pub use error::DiskLogError;
use full_disk::BlockedWrite;
use snapshots::InstalledSnapshot;

use super::{LogStore, LogStoreError, Recovered, SavedCommit, Snapshot, SnapshotPart, Write};
use crate::raft::entry::Batch;
use crate::runtime::blocking::{self, Answer, Worker};
use crate::store::file_lock::InUse;
use crate::types::id::{Id, NodeId};
use crate::types::message::LogPosition;
use crate::types::state::HardState;

/// A [`LogStore`] backed by a directory on disk.
///
/// ```
/// use std::future::poll_fn;
///
/// use streamraft::NodeId;
/// use streamraft::raft::{Batch, DiskLog, LogStore};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let folder = std::env::temp_dir().join(format!("streamraft-disk-{}", std::process::id()));
/// # std::fs::create_dir_all(&folder)?;
/// let me: NodeId = "a".parse()?;
/// let mut store = DiskLog::open(&folder, &me, "orders")?;
/// store.append(&Batch::of_proposals(1, 7, ["hello"]).ok_or("no entries")?);
/// poll_fn(|cx| store.poll_flush(cx)).await?; // from now on, the entry is durable
/// drop(store);
///
/// let mut store = DiskLog::open(&folder, &me, "orders")?;
/// assert_eq!(store.recovered().last, 1);
/// let batch = poll_fn(|cx| store.poll_read(cx, 1, 1024)).await?;
/// assert_eq!(batch.entries().next().unwrap().data, "hello");
/// # drop(store);
/// # std::fs::remove_dir_all(&folder)?;
/// # Ok(()) }
/// ```
///
/// - **Flushes.** A flush takes one sync regardless of how many writes it contains, plus one more if it contains
///   snapshot parts. Writes that arrive during a flush wait for the next one.
/// - **Files.** `log` is a [redb](https://www.redb.org) database. `journal` holds small flushes until a larger one
///   moves them into the database. `snapshot-<term>-<index>-<checksum>` is the installed snapshot, and `snapshot.part`
///   an incomplete one. `flushed` counts the durable flushes, `reserve` sets space aside for recovering from a full
///   disk, and `lock` is locked while the store is in use. A node with a typed state also keeps its
///   commit index and a digest in `commit`, which is ignored if it is missing or damaged. A `Replicated` adds `members` and `operator`.
/// - **Corruption.** Opening the store verifies every page and every entry. It fails if a file is truncated, modified
///   or missing, or if the directory belongs to another node or cluster. Snapshots are verified when they are read.
/// - **Upgrades.** A log written by an earlier release is converted to the current format, in one transaction, when it
///   is opened.
/// - **Blocking.** Opening reads the whole log from the disk, on the calling thread. Dropping the
///   store waits up to 10 s for the disk.
/// - **Full disk.** A flush fails with [`LogStoreError::Full`] but keeps its writes. The next flush retries them, using
///   the space of a discarded snapshot or of the reserve. Reads may have to wait in the meantime.
/// - **Open files.** If the process runs out of file descriptors, flushes log a warning and wait for one.
/// - **Disk usage.** The space of purged entries is reused for new ones, but the file `log` may not shrink.
/// - **Cancel safety.** A flush continues in the background if its future is dropped. The next flush waits for it.
///
/// The file system must support locks, which some network file systems do not. A power loss can undo a flush if the
/// disk acknowledges a sync before the data is durable, and on platforms that cannot sync directories (Windows). The
/// store cannot detect that its directory was restored from an older copy.
///
#[doc = include_str!(concat!(env!("OUT_DIR"), "/src/raft/store/disk.md"))]
#[derive(Debug)]
pub struct DiskLog<I = NodeId> {
    /// The first field, so that the store counts as dropped while `closer` waits for the disk.
    _in_use: InUse,
    database: Arc<LogDatabase>,
    recovered: Recovered<I>,
    /// The writes since the last flush began. The node bounds their size.
    writes: Vec<Write<I>>,
    /// The number of writes so far, and how many of them were flushed.
    written: u64,
    flushed: u64,
    /// How many writes the requested flush must include.
    goal: Option<u64>,
    /// `None` while a flush uses it, and after a flush has failed.
    writer: Option<LogWriter<I>>,
    flush: Option<FlushTask<I>>,
    blocked_writes: mpsc::Receiver<BlockedWrite>,
    /// Continues a flush that waits because the disk is full.
    retry: Option<oneshot::Sender<()>>,
    room_left: Option<u64>,
    installed: Option<Arc<InstalledSnapshot>>,
    /// The flushed entries that are not in the database yet.
    journaled: Vec<Batch>,
    read: PendingRead<Batch>,
    snapshot_read: PendingRead<Bytes>,
    /// The threads for flushes and for reads.
    flusher: Worker,
    reader: Worker,
    /// The last field, so that it holds the last reference to the database. The directory stays locked until the commit index is written.
    closer: Closer<(Option<CommitWriter>, Arc<LogDatabase>)>,
}

/// A flush on its thread.
#[derive(Debug)]
struct FlushTask<I> {
    /// The number of writes up to its end.
    written: u64,
    installs_snapshot: bool,
    answer: Answer<Result<LogWriter<I>, DiskLogError>>,
}

/// The position of a read and its maximum size.
type Range = (u64, usize);

/// The result of a read, once its thread has it.
type ReadAnswer<T> = Answer<Result<T, DiskLogError>>;

/// A read on its thread. A cancelled read has no range.
#[derive(Debug)]
struct PendingRead<T>(Option<(Option<Range>, ReadAnswer<T>)>);

impl<I: Id + Serialize + DeserializeOwned> DiskLog<I> {
    /// Opens, locks and verifies a node's log directory. If the directory is empty, a new log is created in it.
    ///
    /// This function blocks the calling thread, and does not need a runtime. The directory must already exist. It is
    /// never created, because a node whose volume is not mounted would then look like a new node.
    ///
    /// If this process has dropped a store of the same directory, the call waits up to 10 s for that store to close. If the
    /// directory is still in use, the call fails at once.
    ///
    /// # Errors
    /// The error names the file and the fix. A failure loses no intact data, but it can change the files: the database rewrites
    /// its header in `log` before the owner is checked, and it discards a damaged newest commit before the damage is reported. To
    /// examine a damaged log, copy the directory before you open it.
    pub fn open(
        folder: impl AsRef<Path>,
        node_id: &I,
        cluster: &str,
    ) -> Result<Self, DiskLogError> {
        Self::new(database::open(folder.as_ref(), node_id, cluster)?)
    }
}

impl<I> DiskLog<I> {
    fn new(opened: Opened<I>) -> Result<Self, DiskLogError> {
        let folder = &opened.database.folder;
        let not_started = |error| DiskLogError::io(&folder.path, "starting a thread", error);
        let check = opened.writer.files.idle_check();
        let flusher = Worker::with_check("log-flush", file_watch::PERIOD, check);
        Ok(Self {
            _in_use: folder.lock.in_use(),
            flusher: flusher.map_err(not_started)?,
            reader: Worker::start("log-read").map_err(not_started)?,
            installed: opened.writer.installed.clone(),
            closer: Closer::new((None, Arc::clone(&opened.database))),
            database: opened.database,
            recovered: opened.recovered,
            writes: Vec::new(),
            written: 0,
            flushed: 0,
            goal: None,
            writer: Some(opened.writer),
            flush: None,
            blocked_writes: opened.blocked_writes,
            retry: None,
            room_left: None,
            journaled: Vec::new(),
            read: PendingRead(None),
            snapshot_read: PendingRead(None),
        })
    }

    /// Returns the absolute path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.database.folder.path
    }

    fn write(&mut self, write: Write<I>) {
        self.written += 1;
        self.writes.push(write);
    }
}

impl<I: Id + Serialize> DiskLog<I> {
    fn begin_flush(&mut self) -> Result<FlushTask<I>, DiskLogError> {
        if Handle::try_current().is_err() {
            let path = self.path().to_owned();
            return Err(DiskLogError::NoRuntime { path });
        }
        let Some(mut writer) = self.writer.take() else {
            let path = self.path().to_owned();
            return Err(DiskLogError::Failed { path });
        };
        let writes = std::mem::take(&mut self.writes);
        let installs_snapshot = installs_snapshot(&writes);
        let database = Arc::clone(&self.database);
        let answer = self.flusher.run(move || {
            writer.flush(&database, &writes)?;
            Ok(writer)
        });
        Ok(FlushTask {
            written: self.written,
            installs_snapshot,
            answer,
        })
    }

    /// Waits until the running flush has ended, or reports that it must wait.
    #[expect(clippy::disallowed_methods, reason = "at startup or on a disk thread")]
    fn poll_running_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), DiskLogError>> {
        let Some(flush) = &mut self.flush else {
            return Poll::Ready(Ok(()));
        };
        if let Some(retry) = self.retry.take() {
            // If the flush has ended meanwhile, its task says so below.
            let _ = retry.send(());
        }
        if let Poll::Ready(Some(blocked)) = self.blocked_writes.poll_recv(cx) {
            self.retry = Some(blocked.retry);
            return Poll::Ready(Err(blocked.error));
        }
        let answer = ready!(Pin::new(&mut flush.answer).poll(cx));
        let written = flush.written;
        self.flush = None;
        let mut writer = result_of(answer, &self.database)?;
        let replaced = std::mem::replace(&mut self.installed, writer.installed.clone());
        if let Some(unused) = writer.unused.take() {
            // Removing a file of gigabytes takes longer than a flush. If it fails, the next start removes the file.
            let _ = blocking::run("log-remove", || {
                drop(replaced);
                fs::remove_file(unused)
            });
        }
        let journaled = &writer.journal.batches;
        if journaled.is_empty() {
            self.journaled.clear();
        }
        let new = journaled.get(self.journaled.len()..).unwrap_or_default();
        self.journaled.extend_from_slice(new);
        self.room_left = writer.room_left;
        self.writer = Some(writer);
        self.flushed = written;
        Poll::Ready(Ok(()))
    }

    fn poll_goal(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), DiskLogError>> {
        let goal = *self.goal.get_or_insert(self.written);
        loop {
            ready!(self.poll_running_flush(cx))?;
            if self.flushed >= goal {
                return Poll::Ready(Ok(()));
            }
            self.flush = Some(self.begin_flush()?);
        }
    }
}

fn installs_snapshot<I>(writes: &[Write<I>]) -> bool {
    let installs = |write: &Write<I>| matches!(write, Write::InstallSnapshot(_));
    writes.iter().any(installs)
}

/// The result of blocking work. A panic becomes an error.
fn result_of<T>(
    answer: Result<Result<T, DiskLogError>, RecvError>,
    database: &LogDatabase,
) -> Result<T, DiskLogError> {
    answer.unwrap_or_else(|error| {
        let (path, error) = (&database.folder.path, io::Error::other(error));
        Err(DiskLogError::io(path, "working in the background", error))
    })
}

impl<T: Send + 'static> PendingRead<T> {
    /// Its data may be outdated.
    fn cancel(&mut self) {
        if let Some((range, _)) = &mut self.0 {
            *range = None;
        }
    }

    /// Continues the pending read if it is for the same range. Otherwise begins a new one after it.
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        range: Range,
        reader: &Worker,
        database: &Arc<LogDatabase>,
        read: impl FnOnce(&LogDatabase) -> Result<T, DiskLogError> + Send + 'static,
    ) -> Poll<Result<T, LogStoreError>> {
        if let Some((pending, answer)) = &mut self.0
            && *pending != Some(range)
        {
            let _ = ready!(Pin::new(answer).poll(cx));
            self.0 = None;
        }
        let (_, answer) = self.0.get_or_insert_with(|| {
            let database = Arc::clone(database);
            (Some(range), reader.run(move || read(&database)))
        });
        let answer = ready!(Pin::new(answer).poll(cx));
        self.0 = None;
        Poll::Ready(result_of(answer, database).map_err(LogStoreError::from))
    }
}

impl<I: Id + Serialize> LogStore<I> for DiskLog<I> {
    fn recovered(&mut self) -> Recovered<I> {
        std::mem::take(&mut self.recovered)
    }

    fn save(&mut self, hard_state: &HardState<I>) {
        self.write(Write::Save(hard_state.clone()));
    }

    fn save_commit(&mut self, commit: SavedCommit) {
        match self.closer.get_mut() {
            Some((Some(writer), _)) => writer.save(commit),
            Some((writer, database)) => {
                *writer = CommitWriter::start(&database.folder.path, commit);
            }
            None => {}
        }
    }

    fn append(&mut self, batch: &Batch) {
        self.write(Write::Append(batch.clone()));
    }

    fn truncate(&mut self, last: u64) {
        self.read.cancel();
        self.write(Write::Truncate(last));
    }

    fn purge(&mut self, position: LogPosition) {
        self.write(Write::Purge(position));
    }

    fn write_snapshot(&mut self, part: &SnapshotPart) {
        // The new snapshot discards an incomplete one. A flush that waits for room must not wait for that write.
        if part.offset == 0
            && self.retry.is_some()
            && self.flush.as_ref().is_some_and(|it| !it.installs_snapshot)
            && !installs_snapshot(&self.writes)
        {
            self.writes
                .retain(|write| !matches!(write, Write::WriteSnapshot(_)));
            self.database.waiter.discard_part();
        }
        self.write(Write::WriteSnapshot(part.clone()));
    }

    fn install_snapshot(&mut self, snapshot: &Snapshot) {
        self.snapshot_read.cancel();
        self.write(Write::InstallSnapshot(*snapshot));
    }

    fn reset(&mut self, position: LogPosition) {
        self.read.cancel();
        self.write(Write::Reset(position));
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), LogStoreError>> {
        let result = ready!(self.poll_goal(cx));
        self.goal = None;
        Poll::Ready(result.map_err(LogStoreError::from))
    }

    fn room_left(&self) -> Option<u64> {
        self.room_left
    }

    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        first: u64,
        max_bytes: usize,
    ) -> Poll<Result<Batch, LogStoreError>> {
        let at = self.journaled.partition_point(|batch| batch.last() < first);
        let journaled = self.journaled.get(at);
        let journaled = journaled.filter(|batch| batch.first() <= first);
        if let Some(batch) = journaled.and_then(|batch| batch.from(first)) {
            return Poll::Ready(Ok(batch.at_most(max_bytes)));
        }
        let range = (first, max_bytes);
        let read = move |database: &LogDatabase| database.read(first, max_bytes);
        self.read
            .poll(cx, range, &self.reader, &self.database, read)
    }

    fn poll_read_snapshot(
        &mut self,
        cx: &mut Context<'_>,
        offset: u64,
        max_bytes: usize,
    ) -> Poll<Result<Bytes, LogStoreError>> {
        let range = (offset, max_bytes);
        let installed = self.installed.clone();
        let read = move |database: &LogDatabase| match installed {
            Some(installed) => database.read_snapshot(&installed, offset, max_bytes),
            None => {
                let path = &database.folder.path;
                Err(DiskLogError::damaged(path, "there is no snapshot"))
            }
        };
        self.snapshot_read
            .poll(cx, range, &self.reader, &self.database, read)
    }
}
