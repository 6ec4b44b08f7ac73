//! A store in a file. Every save replaces the whole file.
//!
//! Writing blocks, so the store has a thread for it.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;

use super::file_lock::{FileLock, InUse};
use super::files::{open_patiently, sync_directory, with_suffix};
use super::{FileStoreError, VoteStore, record};
use crate::runtime::blocking::{Answer, Worker};
use crate::types::id::{Id, NodeId};
use crate::types::id_check::{StateCheck, check_id, check_state};
use crate::types::state::HardState;

/// A [`VoteStore`] backed by a file.
///
/// ```
/// use futures::StreamExt;
/// use streamraft::{Config, TinyRaft};
/// use streamraft::store::FileStore;
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let folder = std::env::temp_dir().join(format!("streamraft-doc-{}", std::process::id()));
/// # std::fs::create_dir_all(&folder)?;
/// # let path = folder.join("a.vote");
/// let config = Config::new("a", ["a"])?.cluster("orders");
/// let (store, saved) = FileStore::open(&path, config.node_id().clone(), config.get_cluster())?;
/// let mut node = TinyRaft::new(config.restore(saved))?.durable(store);
/// node.next().await; // a state comes out as soon as it is in the file
/// # drop(node);
/// # let (_, saved) = FileStore::<streamraft::NodeId>::open(&path, "a".parse()?, "orders")?;
/// # assert!(saved.is_some());
/// # std::fs::remove_dir_all(&folder)?;
/// # Ok(()) }
/// ```
///
/// - **Crash safety.** A crash at any point leaves either the old state or the new one. A save writes a temporary file
///   (`<file>.tmp`), syncs it, renames it, and syncs the directory. A temporary file left by an earlier crash is
///   ignored.
/// - **Corruption.** [`open`](Self::open) rejects a file that is damaged, belongs to another node, cluster or program,
///   or was written by a newer release. Only a missing file means that the node has never voted.
/// - **Upgrades.** `open` reads a file written by an earlier release and rewrites it in the current format.
/// - **Locking.** The store locks `<file>.lock` until it is dropped and its last write has finished. Do not delete the
///   lock file. On network file systems that do not support locks, `open` fails.
/// - **NFS.** With the mount option `nolock` or `local_lock=all`, locking succeeds but does not exclude processes on
///   other machines, so two processes with the same id could both vote. Use a local disk, or mount without these
///   options.
/// - **Misuse.** A node that was not restored from its file could vote twice. The store therefore rejects a state with
///   an older term, a different vote in the same term, or a different disk id ([`FileStoreError::NotRestored`]).
/// - **Open files.** If the process runs out of file descriptors, a save logs a warning and waits for one.
/// - **Cost.** A save takes two syncs. Saving a state that is already in the file does no I/O.
/// - **Cancel safety.** A dropped save either completes in the background or has no effect. The next save waits for it,
///   so an older state never overwrites a newer one.
///
/// A power loss can roll the file back to an older state in two cases: if the disk acknowledges a sync before the data
/// is durable, and on platforms that cannot sync directories (Windows).
#[derive(Debug)]
pub struct FileStore<I = NodeId> {
    _in_use: InUse,
    file: Arc<VoteFile>,
    cluster: String,
    node_id: I,
    check_ids: StateCheck<I>,
    /// The last state that is known to be in the file.
    saved: Option<HardState<I>>,
    /// The last write failed, so the file may have a newer state than `saved`.
    is_in_doubt: bool,
    write: Option<RunningWrite<I>>,
    worker: Worker,
}

/// A write on the store's thread.
#[derive(Debug)]
struct RunningWrite<I> {
    state: HardState<I>,
    answer: Answer<Result<(), FileStoreError>>,
}

impl<I: Id + Serialize + DeserializeOwned> FileStore<I> {
    /// Opens and locks the vote file of the given node and cluster.
    ///
    /// Returns the store and the saved state, which you must pass to [`Config::restore`](crate::Config::restore). The
    /// state is `None` if the file does not exist yet.
    ///
    /// This function blocks while it reads the file and syncs the directory. It does not need a runtime. The directory
    /// must already exist, because a node whose volume is not mounted would otherwise appear never to have voted.
    ///
    /// If this process has dropped a store of the same file, the call waits up to 10 s for that store's last write. If the
    /// file is still in use, the call fails at once.
    ///
    /// # Errors
    /// Returns any [`FileStoreError`] except `NotRestored` and `NoRuntime`, which only a save returns. The vote file is
    /// left unchanged.
    pub fn open(
        path: impl AsRef<Path>,
        node_id: I,
        cluster: impl Into<String>,
    ) -> Result<(Self, Option<HardState<I>>), FileStoreError> {
        let path = path.as_ref();
        check_id(&node_id).map_err(|reason| FileStoreError::UnusableId {
            path: path.to_owned(),
            reason,
        })?;
        let file = VoteFile::open(path)?;
        let cluster = cluster.into();
        let mut saved = None;
        if let Some(bytes) = file.read()? {
            let stored = record::decode(&bytes, &file.path, &cluster, &node_id)?;
            if stored.is_outdated {
                file.write(&file.encode(&cluster, &node_id, &stored.state)?)?;
                tracing::info!(path = %file.path.display(), "upgraded the vote file from the format of an earlier release");
            }
            saved = Some(stored.state);
        }
        // Start the thread now, so that a later vote cannot fail because no thread can be spawned.
        let worker = Worker::start("vote-file");
        let store = Self {
            worker: worker.map_err(|error| file.error("starting the writer thread", error))?,
            _in_use: file.lock.in_use(),
            file: Arc::new(file),
            cluster,
            node_id,
            check_ids: check_state,
            saved: saved.clone(),
            is_in_doubt: false,
            write: None,
        };
        Ok((store, saved))
    }
}

impl<I> FileStore<I> {
    /// Returns the absolute path of the vote file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.file.path
    }

    /// Waits until no write is running.
    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), FileStoreError>> {
        let Some(write) = &mut self.write else {
            return Poll::Ready(Ok(()));
        };
        let answer = ready!(Pin::new(&mut write.answer).poll(cx));
        // There is no answer if the thread has panicked.
        let result = answer.unwrap_or_else(|error| {
            let error = io::Error::other(error);
            Err(self.file.error("writing in the background", error))
        });
        self.is_in_doubt = result.is_err();
        if let Some(write) = self.write.take()
            && result.is_ok()
        {
            self.saved = Some(write.state);
        }
        Poll::Ready(result)
    }
}

impl<I: Id + Serialize> FileStore<I> {
    fn start_write(&self, state: &HardState<I>) -> Result<RunningWrite<I>, FileStoreError> {
        let path = || self.file.path.clone();
        if let Some(saved) = self.saved.as_ref().filter(|saved| forgets(saved, state)) {
            return Err(FileStoreError::NotRestored {
                path: path(),
                held: saved.term,
                given: state.term,
            });
        }
        (self.check_ids)(state).map_err(|reason| FileStoreError::UnusableId {
            path: path(),
            reason,
        })?;
        let bytes = self.file.encode(&self.cluster, &self.node_id, state)?;
        Handle::try_current().map_err(|_| FileStoreError::NoRuntime { path: path() })?;
        let file = Arc::clone(&self.file);
        Ok(RunningWrite {
            state: state.clone(),
            answer: self.worker.run(move || file.write(&bytes)),
        })
    }
}

impl<I: Id + Serialize> VoteStore<I> for FileStore<I> {
    type Error = FileStoreError;

    fn poll_save(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        state: &HardState<I>,
    ) -> Poll<Result<(), FileStoreError>> {
        loop {
            ready!(self.poll_write(cx))?;
            if !self.is_in_doubt && self.saved.as_ref() == Some(state) {
                return Poll::Ready(Ok(()));
            }
            self.write = Some(self.start_write(state)?);
        }
    }
}

/// Whether a node in this state has forgotten the saved vote (paper figure 2).
fn forgets<I: Id>(saved: &HardState<I>, state: &HardState<I>) -> bool {
    if saved.disk() != state.disk() && !saved.lacks_disk() {
        // The disk id may only change when a node leaves a cluster that has lost all its disks. The node then continues
        // as if its own disk had been replaced, but keeps its term.
        let is_new = state.membership.cluster_id == 0 && saved.membership.is_founded();
        return !is_new || state.term < saved.term;
    }
    if !saved.membership.is_founded() && state.membership.is_founded() {
        // The node has joined a cluster. It has not voted in that cluster's terms.
        return false;
    }
    let has_voted = saved.voted_for.is_some();
    state.term < saved.term
        || (state.term == saved.term && has_voted && state.voted_for != saved.voted_for)
}

/// A vote file, locked for this process.
#[derive(Debug)]
struct VoteFile {
    path: PathBuf,
    temp: PathBuf,
    folder: PathBuf,
    /// The lock is on a file of its own, since every save replaces the vote file. A running write shares it: the next store on
    /// this file must not start before that write has finished.
    lock: FileLock,
}

impl VoteFile {
    fn open(path: &Path) -> Result<Self, FileStoreError> {
        let failed = |doing, source| FileStoreError::Io {
            path: path.to_owned(),
            doing,
            source,
        };
        let file = absolute(path).map_err(|error| failed("resolving the path", error))?;
        let lock = FileLock::acquire(&with_suffix(&file, ".lock"));
        let lock = lock.map_err(|error| failed("locking the lock file", error))?;
        let lock = lock.ok_or_else(|| FileStoreError::Locked {
            path: path.to_owned(),
        })?;
        Ok(Self {
            temp: with_suffix(&file, ".tmp"),
            folder: file.parent().unwrap_or(&file).to_owned(),
            path: file,
            lock,
        })
    }

    #[expect(clippy::disallowed_methods, reason = "at startup or on a disk thread")]
    fn read(&self) -> Result<Option<Vec<u8>>, FileStoreError> {
        let bytes = match fs::read(&self.path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            // Windows reports a directory as "access denied", which would suggest the wrong fix.
            Err(_) if cfg!(windows) && self.path.is_dir() => {
                return Err(self.error("reading the file", ErrorKind::IsADirectory.into()));
            }
            Err(error) => return Err(self.error("reading the file", error)),
        };
        // The last process may have been killed after it renamed the file and before it synced the directory. The node acts on
        // this state from now on, so a power loss must not undo the rename.
        self.sync_folder()?;
        Ok(Some(bytes))
    }

    fn encode<I: Serialize>(
        &self,
        cluster: &str,
        node_id: &I,
        state: &HardState<I>,
    ) -> Result<Vec<u8>, FileStoreError> {
        record::encode(cluster, node_id, state).ok_or_else(|| FileStoreError::NotWritable {
            path: self.path.clone(),
        })
    }

    #[expect(clippy::disallowed_methods, reason = "at startup or on a disk thread")]
    fn write(&self, bytes: &[u8]) -> Result<(), FileStoreError> {
        let write_temp = || {
            let mut temp = open_patiently(&self.temp, File::create)?;
            temp.write_all(bytes)?;
            temp.sync_all()
        };
        write_temp().map_err(|error| self.error("writing the temporary file", error))?;
        fs::rename(&self.temp, &self.path)
            .map_err(|error| self.error("renaming the temporary file", error))?;
        self.sync_folder()
    }

    fn sync_folder(&self) -> Result<(), FileStoreError> {
        sync_directory(&self.folder).map_err(|error| self.error("syncing the directory", error))
    }

    fn error(&self, doing: &'static str, source: io::Error) -> FileStoreError {
        FileStoreError::Io {
            path: self.path.clone(),
            doing,
            source,
        }
    }
}

/// The absolute path of a file, without symbolic links. So two names of one file have the same lock, and a later change of the
/// working directory has no effect.
#[expect(clippy::disallowed_methods, reason = "at startup or on a disk thread")]
fn absolute(path: &Path) -> io::Result<PathBuf> {
    match fs::canonicalize(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let name = path.file_name().ok_or(ErrorKind::IsADirectory)?;
            let folder = match path.parent() {
                Some(folder) if folder != Path::new("") => folder,
                _ => Path::new("."),
            };
            Ok(fs::canonicalize(folder)?.join(name))
        }
        found => found,
    }
}
