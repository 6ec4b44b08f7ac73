//! Recognizes the log of another node without opening it. Opening takes its lock and can change its files, and that node may be running.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use super::tables::VERSION;
use super::{DiskLog, commit_file};

const CHUNK: u64 = 1 << 20;

impl DiskLog {
    /// Whether the log has ever held an entry or a snapshot. A node without a cluster has neither, unless it was restored from a backup.
    #[expect(clippy::disallowed_methods, reason = "runs before the node starts")]
    pub(crate) fn was_used(folder: &Path) -> bool {
        let mut files = fs::read_dir(folder).into_iter().flatten().flatten();
        // A journal is all zeros until its first entries, and is never erased.
        let mut start = [0; 4];
        let read = File::open(folder.join("journal")).and_then(|mut it| it.read_exact(&mut start));
        read.is_ok() && start != [0; 4]
            || folder.join(commit_file::NAME).exists()
            || files.any(|it| it.file_name().to_string_lossy().starts_with("snapshot-"))
    }

    /// Whether the directory holds a log of this node of this cluster. It searches the database for the record of its owner.
    #[expect(clippy::disallowed_methods, reason = "runs before the node starts")]
    pub(crate) fn is_owned_by(folder: &Path, node_id: &str, cluster: &str) -> io::Result<bool> {
        let owner = postcard::to_vec(&(VERSION, cluster, node_id));
        let owner = owner.map_err(io::Error::other)?;
        let (file, mut bytes) = (File::open(folder.join("log"))?, Vec::new());
        while (&file).take(CHUNK).read_to_end(&mut bytes)? > 0 {
            if bytes.windows(owner.len()).any(|it| it == owner) {
                return Ok(true);
            }
            bytes.drain(..bytes.len().saturating_sub(owner.len()));
        }
        Ok(false)
    }
}
