//! [`BackupWriter`]: stores a backup as it arrives, and decides which files it may replace.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "runs on threads of its own"
)]

use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, Once};

use bytes::Bytes;

use super::format::{self, MAX_HEADER_LEN, damaged};
use super::part::{self, Part, Removal};
use super::{BackupInfo, Freshness, directory_of};
use crate::store::files::sync_directory;

/// How often a backup that is in memory is written, if its part keeps disappearing.
const ATTEMPTS: u32 = 10;

/// Linux follows no longer chain of symbolic links either.
const MAX_LINKS: usize = 40;

/// Writes a backup in constant memory. Every method blocks. A file is unchanged unless the whole backup is verified.
///
/// | kind of an error | cause |
/// |---|---|
/// | `AlreadyExists` | The backup may not replace the file. |
/// | `InvalidData` | The bytes are not a whole backup. |
/// | `Interrupted` | The temporary file was [taken](Part::replace), so begin again. |
pub(crate) struct BackupWriter {
    pub(crate) file: PathBuf,
    pub(crate) freshness: Freshness,
    /// The backup that the file held before the node was asked for its state.
    before: Option<BackupInfo>,
    cleanup: Once,
    /// Replaces the file. Only one attempt gets it, because nothing can be taken back from a pipe.
    output: Option<Mutex<Option<Output>>>,
}

type Output = Box<dyn Write + Send>;

impl BackupWriter {
    /// Call it before you ask the node for its state. Otherwise a concurrent backup of that cluster would look like a loss of data.
    pub(crate) fn new(file: &Path, freshness: Freshness) -> io::Result<Self> {
        let open = || {
            if fs::metadata(file).is_ok_and(|it| !it.is_file() && !it.is_dir()) {
                let pipe = File::options().write(true).open(file)?;
                return Ok(Self::to(file, freshness, Some(Box::new(pipe))));
            }
            // A link may lead to a file that does not exist yet.
            let follow = |link: &PathBuf| Some(directory_of(link).join(fs::read_link(link).ok()?));
            let chain = std::iter::successors(Some(file.to_owned()), follow);
            let file = chain.take(MAX_LINKS + 1).last().unwrap_or_default();
            let mut writer = Self::to(&file, freshness, None);
            writer.before = existing(&file, freshness)?;
            Ok(writer)
        };
        open().map_err(|error| unwritten(file, &error))
    }

    /// With an `output`, the `file` is only its name in errors.
    pub(crate) fn to(file: &Path, freshness: Freshness, output: Option<Output>) -> Self {
        Self {
            file: file.to_owned(),
            freshness,
            before: None,
            cleanup: Once::new(),
            output: output.map(|it| Mutex::new(Some(it))),
        }
    }

    /// Whether another attempt can follow one that has failed.
    pub(crate) fn can_retry(&self) -> bool {
        (self.output.iter()).all(|it| it.lock().is_ok_and(|it| it.is_some()))
    }

    /// The name for the temporary file of one attempt.
    pub(crate) fn name_part(&self) -> Removal {
        Removal::new(directory_of(&self.file))
    }

    /// Copies and verifies a backup. A file is replaced atomically and durably. Returns what it then holds, which can be a later backup
    /// of the same cluster that has finished first.
    pub(crate) fn write(&self, mut from: impl Read, part: Removal) -> io::Result<BackupInfo> {
        let write = || {
            let mut start = Vec::new();
            (&mut from)
                .take(MAX_HEADER_LEN as u64)
                .read_to_end(&mut start)?;
            let header = BackupInfo::from_header(&start)?.ok_or_else(damaged)?;
            let from = start.chain(from).take(header.size.saturating_add(1));
            let Some(output) = &self.output else {
                return self.replace(&header, from, part);
            };
            let to = output.lock().ok().and_then(|mut it| it.take());
            let mut to = to.ok_or(ErrorKind::BrokenPipe)?;
            let info = BackupInfo::from_reader(Tee(from, |it: &[u8]| to.write_all(it)))?;
            to.flush().map(|()| info)
        };
        write().map_err(|error| unwritten(&self.file, &error))
    }

    fn replace(&self, head: &BackupInfo, from: impl Read, part: Removal) -> io::Result<BackupInfo> {
        let (file, directory) = (&self.file, directory_of(&self.file));
        // The header does not tell whether the cluster was restored, so only the check at the end finds that.
        if let Some(before) = &self.before {
            check_founding(head, before)?;
            check_order(head, before)?;
        }
        // This backup needs their room, but an abandoned part may hold newer data than a stale backup. Without shared locks, two
        // backups that cleaned up at each attempt could keep taking each other's parts.
        if self.freshness == Freshness::Confirmed {
            self.cleanup.call_once(|| part::remove_abandoned(directory));
        }
        let mut part = Part::create(part)?;
        // Readers repeat a call that fails with `Interrupted`, so that error must bypass them.
        let mut written = Ok(());
        let info = BackupInfo::from_reader(Tee(from, |it: &[u8]| {
            written = part.write(it);
            written.as_ref().copied().map_err(|_| damaged())
        }));
        let mut info = written.and(info)?;
        // The file may have been created or replaced meanwhile.
        part.replace(file, || {
            let Some(found) = existing(file, self.freshness)? else {
                return Ok(true);
            };
            check_founding(&info, &found)?;
            match check_order(&info, &found) {
                Err(_) if info.lineage.cluster_id == found.lineage.cluster_id => {
                    info = BackupInfo::from_reader(format::open(file)?)?;
                    Ok(false)
                }
                checked => checked.map(|()| true),
            }
        })?;
        match sync_directory(directory) {
            // A shared directory may allow this process to write files, but not to list them.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                tracing::warn!(
                    ?file,
                    "the directory cannot be synced, so a loss of power can still undo this backup: {error}"
                );
                Ok(info)
            }
            synced => synced.map(|()| info),
        }
    }

    /// Writes a backup that is in memory.
    pub(super) fn store(&self, pieces: &[Bytes; 3]) -> io::Result<BackupInfo> {
        let [header, snapshot, checksum] = pieces.each_ref().map(|it| &it[..]);
        let attempt = || self.write(header.chain(snapshot).chain(checksum), self.name_part());
        for _ in 1..ATTEMPTS {
            match attempt() {
                Err(error) if error.kind() == ErrorKind::Interrupted => tracing::info!(
                    file = ?self.file,
                    "the temporary file of a backup was removed: writing it again"
                ),
                result => return result,
            }
        }
        attempt()
    }
}

/// Passes everything that is read to a function.
struct Tee<R, F>(R, F);

impl<R: Read, F: FnMut(&[u8]) -> io::Result<()>> Read for Tee<R, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.0.read(buffer)?;
        self.1(buffer.get(..len).unwrap_or_default()).map(|()| len)
    }
}

/// Returns the backup in a file, unless it holds no data. Fails if no backup may replace the file.
fn existing(file: &Path, freshness: Freshness) -> io::Result<Option<BackupInfo>> {
    let read = || {
        let file = format::open(file)?;
        let size = file.metadata()?.len();
        if size == 0 {
            return Ok(None);
        }
        if freshness == Freshness::Stale {
            return Err(refusal(
                "the file exists, and may be newer than a stale backup: choose another name",
            ));
        }
        let mut info = BackupInfo::from_start(BufReader::new(file))?;
        info.size = size;
        Ok(Some(info))
    };
    read().or_else(|error| match error.kind() {
        ErrorKind::NotFound => Ok(None),
        ErrorKind::AlreadyExists => Err(error),
        ErrorKind::InvalidData => Err(refusal(format!(
            "the existing file is kept, because {error}: move it aside, or choose another name"
        ))),
        kind => Err(io::Error::new(
            kind,
            format!(
                "the existing file cannot be read, and may belong to another service: {error}: move it aside"
            ),
        )),
    })
}

fn check_founding(new: &BackupInfo, old: &BackupInfo) -> io::Result<()> {
    match &old.service {
        Some(other) if old.service != new.service => Err(refusal(format!(
            "it is a backup of the service {other:?}: give each service its own file"
        ))),
        // A backup without entries holds no data.
        _ if old.index == 0 || new.shares_founding(old) => Ok(()),
        _ => Err(refusal(
            "the file holds a backup of a cluster that was founded separately, so this cluster may have lost data: check that its \
             volumes are mounted, restore that backup, or move it aside",
        )),
    }
}

fn check_order(new: &BackupInfo, old: &BackupInfo) -> io::Result<()> {
    if old.index > 0 && new.has_branched_before(old) {
        return Err(refusal(format!(
            "the file holds a later backup, up to entry {}, with entries that this cluster lacks because it was restored from \
             another backup: move the file aside, or restore it",
            old.index
        )));
    }
    // A cluster that was restored, or recovered, has higher terms than the one that it has replaced.
    if old.index <= new.index && old.term <= new.term {
        return Ok(());
    }
    Err(refusal(format!(
        "the file holds a later backup, up to entry {} of term {}, but this cluster is at entry {} of term {}, so it may have lost \
         data: restore that backup, or move it aside",
        old.index, old.term, new.index, new.term
    )))
}

fn refusal(problem: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::AlreadyExists, problem.into())
}

fn unwritten(file: &Path, error: &io::Error) -> io::Error {
    let message = format!("cannot write the backup {}: {error}", file.display());
    io::Error::new(error.kind(), message)
}

#[cfg(test)]
mod tests;
