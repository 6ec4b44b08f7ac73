//! [`BackupWriter`]: stores a backup as it arrives, and decides which files it may replace.

use std::io::{self, BufReader, ErrorKind};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::format::{self, Checksum, MAX_HEADER_LEN, damaged};
use super::part::{self, Part};
use super::{BackupInfo, Freshness, directory_of};
use crate::store::files::sync_directory;

/// How often a backup that is in memory is written, if its part keeps disappearing.
const ATTEMPTS: u32 = 10;

/// Writes a backup to a file, in constant memory. Every method blocks. The file is unchanged until [`finish`](Self::finish) succeeds.
///
/// | kind of an error | cause |
/// |---|---|
/// | `AlreadyExists` | The backup may not replace the file. |
/// | `InvalidData` | The bytes are not a whole backup. |
/// | `Interrupted` | The temporary file was [taken](Part::replace), so begin again. |
#[derive(Debug)]
pub(crate) struct BackupWriter {
    target: Target,
    checksum: Checksum,
    /// The first bytes, until they make a header.
    header: Vec<u8>,
    accepted: Option<(BackupInfo, Part)>,
}

#[derive(Clone, Debug)]
struct Target {
    file: PathBuf,
    freshness: Freshness,
    /// The backup that the file held before the node was asked for its state.
    before: Option<BackupInfo>,
}

impl BackupWriter {
    /// Call it before you ask the node for its state. Otherwise a concurrent backup of that cluster would look like a loss of data.
    pub(crate) fn new(file: &Path, freshness: Freshness) -> io::Result<Self> {
        let before = existing(file, freshness).map_err(|error| unwritten(file, &error))?;
        Ok(Self::to(Target {
            file: file.to_owned(),
            freshness,
            before,
        }))
    }

    fn to(target: Target) -> Self {
        Self {
            target,
            checksum: Checksum::default(),
            header: Vec::new(),
            accepted: None,
        }
    }

    /// The backup that is being written, once its header has arrived.
    pub(crate) fn info(&self) -> Option<&BackupInfo> {
        self.accepted.as_ref().map(|(info, _)| info)
    }

    /// Takes the next bytes. Drop the writer after an error.
    pub(crate) fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        (self.append(chunk)).map_err(|error| unwritten(&self.target.file, &error))
    }

    fn append(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.checksum.update(chunk);
        if self.info().is_some_and(|it| self.checksum.len > it.size) {
            return Err(damaged());
        }
        if let Some((_, part)) = &mut self.accepted {
            return part.write(chunk);
        }
        let earlier = self.header.len();
        self.header.extend(chunk.iter().take(MAX_HEADER_LEN));
        let Some(info) = BackupInfo::from_header(&self.header)? else {
            return Ok(());
        };
        if let Some(before) = &self.target.before {
            check_founding(&info, before)?;
            check_order(&info, before)?;
        }
        let mut part = Part::create(directory_of(&self.target.file))?;
        self.header.truncate(earlier);
        part.write(&self.header)?;
        part.write(chunk)?;
        self.accepted = Some((info, part));
        Ok(())
    }

    /// Verifies the backup, and replaces the file atomically and durably. Returns what the file then holds, which can be a later backup
    /// of the same cluster that has finished first.
    pub(crate) fn finish(mut self) -> io::Result<BackupInfo> {
        (self.replace()).map_err(|error| unwritten(&self.target.file, &error))
    }

    fn replace(&mut self) -> io::Result<BackupInfo> {
        let (mut info, part) = self.accepted.take().ok_or_else(damaged)?;
        self.checksum.verify(&info)?;
        let (file, freshness) = (&self.target.file, self.target.freshness);
        // The file may have been created or replaced meanwhile.
        part.replace(file, || {
            let Some(found) = existing(file, freshness)? else {
                return Ok(true);
            };
            check_founding(&info, &found)?;
            match check_order(&info, &found) {
                Err(_) if info.lineage.cluster_id == found.lineage.cluster_id => {
                    info = found;
                    Ok(false)
                }
                checked => checked.map(|()| true),
            }
        })?;
        sync_directory(directory_of(file))?;
        // An abandoned part may hold newer data than a stale backup.
        if freshness == Freshness::Confirmed {
            part::remove_abandoned(directory_of(file));
        }
        Ok(info)
    }

    /// Writes and finishes a backup that is in memory.
    pub(super) fn store(self, pieces: &[Bytes]) -> io::Result<BackupInfo> {
        let attempt = || {
            let mut writer = Self::to(self.target.clone());
            pieces.iter().try_for_each(|it| writer.write(it))?;
            writer.finish()
        };
        for _ in 1..ATTEMPTS {
            match attempt() {
                Err(error) if error.kind() == ErrorKind::Interrupted => tracing::info!(
                    file = ?self.target.file,
                    "the temporary file of a backup was removed: writing it again"
                ),
                result => return result,
            }
        }
        attempt()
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
