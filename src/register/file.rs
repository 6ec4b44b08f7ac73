//! A register in a file: a first line with the version, and the value after it.

mod attempt;

use std::fs;
use std::io::{self, ErrorKind};
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::sync::watch;

use super::{Register, RegisterError, Versioned};
use crate::runtime::blocking::{Worker, pause};
use crate::store::files::{is_in_use, with_suffix};
use attempt::{Attempt, End};

/// How the first line begins, before the version. The digit is the format version.
const HEAD: &[u8] = b"streamraft register 1 ";

/// The pause between two attempts to write.
const PAUSE: Duration = Duration::from_millis(5);

/// A write fails after this many attempts in a row have found the file locked. They take at least 2 s.
const ATTEMPTS: u32 = 400;

/// How often a read is repeated while the file is [in use](is_in_use).
const READ_RETRIES: u32 = 100;

/// A register in a file.
#[derive(Debug)]
pub(super) struct File {
    pub(super) path: PathBuf,
    reads: Lane,
    writes: Lane,
    /// How many attempts in a row have found the file locked. Those of dropped writes count, so that a caller with a short time-out
    /// gets the error, too.
    locked: Arc<AtomicU32>,
}

impl File {
    /// A register in the file at this path. Creates no file: only a write does. Starts two threads, because disks block.
    pub(super) fn new(path: impl AsRef<Path>) -> Result<Self, RegisterError> {
        let path = path.as_ref();
        if path.file_name().is_none() || path.is_dir() {
            let text = format!("{} is a directory: append a file name", path.display());
            return Err(RegisterError::new(text));
        }
        // A later change of the working directory has no effect.
        let path = std::path::absolute(path).map_err(|error| failed(path, &error))?;
        let lane = || Lane::start().map_err(|error| failed(&path, &error));
        Ok(Self {
            reads: lane()?,
            writes: lane()?,
            locked: Arc::default(),
            path,
        })
    }
}

impl Register for File {
    type Error = RegisterError;

    async fn read(&self) -> Result<Option<Versioned>, RegisterError> {
        let path = self.path.clone();
        let found = self.reads.run(move || read_patiently(&path)).await;
        found.map_err(|error| failed(&self.path, &error))
    }

    async fn swap(
        &self,
        before: Option<String>,
        value: Vec<u8>,
    ) -> Result<Option<String>, RegisterError> {
        // Each attempt is a task of its own, so a dropped write makes no further one.
        loop {
            let (path, before, value) = (self.path.clone(), before.clone(), value.clone());
            let locked = Arc::clone(&self.locked);
            let attempt = move || attempt(&path, before.as_deref(), &value, &locked);
            let end = self.writes.run(attempt).await;
            match end.map_err(|error| failed(&self.path, &error))? {
                End::Written(version) => return Ok(Some(version)),
                End::Conflict => return Ok(None),
                End::Cancelled | End::Locked => {}
            }
        }
    }
}

/// A thread that takes one operation at a time. The others wait in their futures, so dropped ones never pile up.
#[derive(Debug)]
struct Lane {
    worker: Worker,
    /// A semaphore would hand the turn to a future that may be parked, which would block all others. A panic only ends the turn.
    is_busy: AssertUnwindSafe<watch::Sender<bool>>,
}

/// Frees its lane when it is dropped.
struct Turn(watch::Sender<bool>);

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.send_replace(false);
    }
}

impl Lane {
    fn start() -> io::Result<Self> {
        Ok(Self {
            worker: Worker::start("register")?,
            is_busy: AssertUnwindSafe(watch::Sender::new(false)),
        })
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (mut changes, claim) = (self.is_busy.subscribe(), |it: &mut bool| {
            !std::mem::replace(it, true)
        });
        while !self.is_busy.send_if_modified(claim) {
            // This lane holds the sender.
            let _ = changes.changed().await;
        }
        let turn = Turn(self.is_busy.clone());
        let answer = self.worker.run(move || {
            let _turn = turn;
            work()
        });
        let ended = |_| {
            Err(io::Error::other(
                "its I/O thread has exited: restart the process",
            ))
        };
        answer.await.unwrap_or_else(ended)
    }
}

fn failed(path: &Path, error: &io::Error) -> RegisterError {
    let folder = path.parent().unwrap_or(path);
    let remedy = match error.kind() {
        ErrorKind::NotFound => format!(": create the directory {}", folder.display()),
        ErrorKind::PermissionDenied => format!(
            ": give this user write access to the directory {} and its files",
            folder.display()
        ),
        _ => String::new(),
    };
    RegisterError::about(
        "the register ",
        format!("{}: {error}{remedy}", path.display()),
    )
}

fn read_patiently(path: &Path) -> io::Result<Option<Versioned>> {
    for _ in 0..READ_RETRIES {
        match read(path) {
            Err(error) if is_in_use(&error) => {
                tracing::debug!(?path, "retrying a read of the register: {error}");
                pause(PAUSE);
            }
            found => return found,
        }
    }
    read(path)
}

#[expect(clippy::disallowed_methods, reason = "runs on the register's thread")]
fn read(path: &Path) -> io::Result<Option<Versioned>> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            // A directory that is not mounted says nothing about the value.
            fs::metadata(path.parent().unwrap_or(path))?;
            return Ok(None);
        }
        bytes => bytes?,
    };
    // Not even a line end says that nobody leads.
    if bytes.trim_ascii().is_empty() {
        return Ok(None);
    }
    Ok(Some(decode(&bytes)))
}

fn decode(bytes: &[u8]) -> Versioned {
    if let Some(rest) = bytes.strip_prefix(HEAD)
        && let Some(end) = rest.iter().position(|byte| *byte == b'\n')
        && let Some((version, value)) = rest.split_at_checked(end)
    {
        return Versioned {
            version: String::from_utf8_lossy(version).into_owned(),
            value: value.get(1..).unwrap_or_default().to_vec(),
        };
    }
    // Something else wrote the value. Whoever reads it may know it.
    Versioned {
        version: format!("{bytes:02x?}"),
        value: bytes.to_vec(),
    }
}

/// Makes one attempt to write. If another one is needed, pauses or gives up.
fn attempt(path: &Path, before: Option<&str>, value: &[u8], locked: &AtomicU32) -> io::Result<End> {
    let end = match Attempt::new(path, before, value).run() {
        // On Windows, nothing can fail after the rename, so this attempt has not changed the value.
        Err(error) if is_in_use(&error) && locked.load(Ordering::Relaxed) < ATTEMPTS => {
            tracing::debug!(?path, "retrying a write to the register: {error}");
            End::Locked
        }
        end => end?,
    };
    if end != End::Locked {
        locked.store(0, Ordering::Relaxed);
    } else if locked.fetch_add(1, Ordering::Relaxed) >= ATTEMPTS {
        return Err(io::Error::other(format!(
            "another process keeps {} locked, probably a paused replica: resume or terminate that process",
            with_suffix(path, ".lock").display()
        )));
    }
    if matches!(end, End::Cancelled | End::Locked) {
        pause(PAUSE);
    }
    Ok(end)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn racing_writers_get_no_error_and_lose_no_write() {
        let folder = crate::test_folder::Folder::new();
        let files = [(); 3].map(|()| File::new(folder.join("orders")).unwrap());
        files[0].swap(None, vec![0]).await.unwrap().unwrap();
        let increment = async |file: &File| {
            let mut written = 0;
            while written < 20 {
                let found = file.read().await.unwrap().unwrap();
                let swap = file.swap(Some(found.version), vec![found.value[0] + 1]);
                written += u8::from(swap.await.unwrap().is_some());
            }
        };
        futures::future::join_all(files.iter().map(increment)).await;
        assert_eq!(files[0].read().await.unwrap().unwrap().value, [60]);
    }

    #[cfg(windows)]
    #[tokio::test]
    async fn a_file_that_stays_in_use_gives_an_error_until_it_is_closed() {
        use std::os::windows::fs::OpenOptionsExt;

        let folder = crate::test_folder::Folder::new();
        let file = File::new(folder.join("orders")).unwrap();
        let version = file.swap(None, vec![0]).await.unwrap();
        let mut options = fs::File::options();
        let exclusive = options.read(true).share_mode(0).open(&file.path).unwrap();
        file.read().await.unwrap_err();
        let error = file.swap(version.clone(), vec![1]).await.unwrap_err();
        assert!(error.to_string().contains("os error 32"), "{error}");
        drop(exclusive);
        assert!(file.swap(version, vec![1]).await.unwrap().is_some());
    }

    #[tokio::test]
    async fn a_write_that_hangs_delays_no_read_and_dropped_writes_are_gone() {
        let name = format!("streamraft-{}", crate::register::new_version());
        let file = File::new(std::env::temp_dir().join(name)).unwrap();
        let (resume, resumed) = std::sync::mpsc::channel::<()>();
        let hangs = file.writes.run(move || Ok(resumed.recv()));
        assert!(hangs.now_or_never().is_none());
        for _ in 0..100 {
            assert!(file.swap(None, vec![1]).now_or_never().is_none());
        }
        assert_eq!(file.read().await.unwrap(), None);
        drop(resume);
        file.writes.run(|| Ok(())).await.unwrap();
        assert_eq!(file.read().await.unwrap(), None);
    }
}
