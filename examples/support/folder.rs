//! Temporary directories.

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{env, fs, io, process};

/// A folder in memory, if at least 1 GiB is free there. Logs and votes are synced all the time, and a busy disk can take
/// seconds for that. Files written by a killed process survive in either case.
static PLACE: LazyLock<PathBuf> = LazyLock::new(|| {
    let memory = Path::new("/dev/shm");
    if cfg!(not(target_os = "linux")) || !memory.is_dir() {
        return env::temp_dir();
    }
    let sizes = Command::new("df").arg("-Pk").arg(memory).output();
    let sizes = sizes.map_or_else(|_| Vec::new(), |output| output.stdout);
    let sizes = String::from_utf8_lossy(&sizes);
    let free = sizes
        .lines()
        .last()
        .and_then(|line| line.split_whitespace().nth(3));
    if free.and_then(|free| free.parse().ok()) < Some(1_u64 << 20) {
        return env::temp_dir();
    }
    remove_abandoned(memory);
    memory.to_owned()
});

/// Removes the folders of test runs that were killed.
fn remove_abandoned(place: &Path) {
    // Without /proc, every running test would look as if it had been killed.
    if !Path::new("/proc/self").exists() {
        return;
    }
    for entry in place.read_dir().into_iter().flatten().flatten() {
        let name = entry.file_name();
        let process = name
            .to_str()
            .and_then(|name| name.strip_prefix("streamraft-test-")?.split('-').next());
        if process.is_some_and(|process| !Path::new("/proc").join(process).exists()) {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

/// A new, empty folder that is removed when this value is dropped.
#[derive(Debug)]
pub struct Folder(PathBuf);

impl Folder {
    /// Creates a folder for a test, in memory if possible, or panics.
    pub fn new() -> Self {
        let place = PLACE.canonicalize().expect("a place for temporary files");
        Self::inside(place, "test").expect("a folder for tests")
    }

    /// Creates the folder `streamraft-NAME-PROCESS-NUMBER` in `place`.
    pub fn inside(place: impl AsRef<Path>, name: &str) -> io::Result<Self> {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let own = format!("streamraft-{name}-{}-{number}", process::id());
        let path = place.as_ref().join(own);
        match fs::create_dir(&path) {
            Ok(()) => Ok(Self(path)),
            // A killed process with the same id has left it.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Self::inside(place, name),
            Err(error) => Err(io::Error::other(format!("{}: {error}", path.display()))),
        }
    }
}

impl Default for Folder {
    fn default() -> Self {
        Self::new()
    }
}

impl Deref for Folder {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.0
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}
