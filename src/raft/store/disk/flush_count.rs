//! The number of flushes that were reported as durable, in a file of its own.
//!
//! A flush is one sync. If the node crashes during the sync, the database returns to the previous flush. That is correct, since
//! nobody was told about the later one. But damage to the newest pages looks the same, and then a durable flush would be lost
//! silently. This file tells the two cases apart. It is written after each sync and is not synced itself. So the number is
//! never too high, and only a loss of power can make it too low.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};

use super::error::DiskLogError;
use super::folder::LogFolder;
use super::full_disk::FullDiskWaiter;
use crate::store::files::private;

/// The number and its CRC-32, little-endian. They fit into one sector, which is written as a whole.
const LEN: usize = 8 + 4;

#[derive(Debug)]
pub(super) struct FlushCount {
    file: File,
}

fn encode(flushes: u64) -> [u8; LEN] {
    let count = flushes.to_le_bytes();
    let mut bytes = [0; LEN];
    let checksum = crc32fast::hash(&count).to_le_bytes();
    for (to, from) in bytes.iter_mut().zip(count.iter().chain(&checksum)) {
        *to = *from;
    }
    bytes
}

fn decode(bytes: &[u8]) -> Option<u64> {
    let (count, _) = bytes.split_first_chunk()?;
    let flushes = u64::from_le_bytes(*count);
    (encode(flushes) == bytes).then_some(flushes)
}

impl FlushCount {
    /// The stored number. `None` if there is no file.
    #[expect(clippy::disallowed_methods, reason = "at startup or on a disk thread")]
    pub(super) fn read(folder: &LogFolder) -> Result<Option<u64>, DiskLogError> {
        let path = &folder.flushed;
        let mut bytes = Vec::new();
        match File::open(path).and_then(|file| file.take(64).read_to_end(&mut bytes)) {
            Ok(_) => decode(&bytes).map(Some).ok_or_else(|| {
                DiskLogError::damaged(path, "the flush count or its checksum is invalid")
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(DiskLogError::io(path, "reading the file", error)),
        }
    }

    /// Creates the file of a new log, with the number 0.
    #[expect(clippy::disallowed_methods, reason = "at startup or on a disk thread")]
    pub(super) fn create(folder: &LogFolder) -> Result<(), DiskLogError> {
        let create = || -> io::Result<()> {
            let mut file = private().truncate(true).open(&folder.flushed)?;
            file.write_all(&encode(0))?;
            file.sync_all()
        };
        create().map_err(|error| DiskLogError::io(&folder.flushed, "creating the file", error))
    }

    #[expect(clippy::disallowed_methods, reason = "at startup or on a disk thread")]
    pub(super) fn open(folder: &LogFolder) -> Result<Self, DiskLogError> {
        let file = OpenOptions::new().write(true).open(&folder.flushed);
        let file =
            file.map_err(|error| DiskLogError::io(&folder.flushed, "opening the file", error))?;
        Ok(Self { file })
    }

    pub(super) fn write(
        &mut self,
        folder: &LogFolder,
        waiter: &FullDiskWaiter,
        flushes: u64,
    ) -> Result<(), DiskLogError> {
        let write = || {
            self.file.seek(SeekFrom::Start(0))?;
            self.file.write_all(&encode(flushes))
        };
        waiter
            .write(write)
            .map_err(|error| DiskLogError::io(&folder.flushed, "writing to the file", error))
    }
}
