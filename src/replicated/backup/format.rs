//! The bytes of a backup. Numbers are little-endian.
//!
//! | bytes | meaning |
//! |---|---|
//! | 8 | [`MAGIC`] |
//! | 8, 8 | the term and the index of the last entry in the snapshot |
//! | 8 | [`VERSION`] |
//! | 8 | the size of the file |
//! | 8 | the time, in seconds since 1970 |
//! | 4, 4, 8, 8, 8 | the fields of [`Lineage`] |
//! | 1, that many | the name of the service |
//! | 4 | the CRC-32 of all earlier bytes |
//! | any number | the [snapshot](crate::replicated::stored) |
//! | 4 | the CRC-32 of all earlier bytes |
//!
//! In format 1, the snapshot follows the index, and the label of its sessions is that index again, followed by the service's name. Both
//! formats begin alike, because a release that cannot find the index would replace a later backup.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::{BufMut, Bytes};

use super::lineage::{Label, Lineage};
use crate::raft::Sessions;
use crate::replicated::stored;
use crate::runtime::clock::date_token;
use crate::types::message::LogPosition;
use crate::types::state::TOKENS_PER_SECOND;

const MAGIC: [u8; 8] = *b"SRBACKP1";
/// Its last byte is the format version.
const VERSION: [u8; 8] = *b"SRHEADR2";

/// Where the snapshot begins in format 1.
const POSITION_END: usize = 3 * 8;
const NAME_START: usize = POSITION_END + 3 * 8 + 32 + 1;
const CHECKSUM_LEN: usize = size_of::<u32>();
pub(super) const MAX_HEADER_LEN: usize = NAME_START + u8::MAX as usize + CHECKSUM_LEN;

/// The CRC-32 of any bytes that end with their own CRC-32.
const RESIDUE: u32 = 0x2144_DF1C;

/// A description of a [backup](crate::replicated::ReplicatedHandle::backup).
///
/// ```no_run
/// use streamraft::replicated::BackupInfo;
///
/// let backup = BackupInfo::read("/backups/bank")?;
/// println!("{:?} up to entry {}, {} bytes", backup.service, backup.index, backup.size);
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupInfo {
    /// The [name](crate::ReplicaConfig::new) of the service. `None` if the node was no [`Replicated`](crate::replicated::Replicated), or ran
    /// a release before 0.2.
    pub service: Option<String>,
    /// When the backup was taken, to the second, by the node's clock. `None` if the node ran 0.2 or earlier.
    pub time: Option<SystemTime>,
    /// The index of the last log entry that the backup includes.
    pub index: u64,
    /// The size of the file in bytes.
    pub size: u64,
    /// Whether it is a [stale backup](crate::replicated::ReplicatedHandle::backup_stale). `None` if the node ran 0.3 or earlier.
    pub is_stale: Option<bool>,
    /// The [rules](crate::guide::replicated_state#change-the-rules) that were active. A release needs at least these to restore the backup.
    pub rules: u32,
    pub(super) label: Label,
    pub(super) term: u64,
    pub(super) lineage: Lineage,
    /// Where the snapshot begins.
    start: usize,
}

impl BackupInfo {
    /// Reads a backup of this or any earlier release, and verifies its length and its checksum. It does not decode the state, so it
    /// needs neither the state's type nor much memory. It blocks while it reads the whole file.
    ///
    /// # Errors
    /// Fails if the file cannot be read. The kind is [`InvalidData`](ErrorKind::InvalidData) if the file is damaged, is no backup, or
    /// was written by a newer release.
    pub fn read(file: impl AsRef<Path>) -> io::Result<Self> {
        let file = file.as_ref();
        let read = || Self::from_reader(open(file)?);
        read().map_err(|error| {
            let message = format!("cannot read the backup {}: {error}", file.display());
            io::Error::new(error.kind(), message)
        })
    }

    /// Like [`read`](Self::read), for a backup that is no regular file, such as standard input.
    ///
    /// # Errors
    /// Fails like [`read`](Self::read).
    pub fn from_reader(from: impl Read) -> io::Result<Self> {
        let checksum = Checksum::default();
        let mut from = BufReader::with_capacity(1 << 16, Summed { from, checksum });
        let mut info = Self::from_start(&mut from)?;
        if info.start != POSITION_END && take(&mut from).map_err(truncated)? == stored::MAGIC {
            info.label = Label::decode(info.read_sessions(&mut from)?.as_deref());
            info.is_stale = info.label.is_stale;
        }
        io::copy(&mut from, &mut io::sink())?;
        let checksum = from.into_inner().checksum;
        if info.start == POSITION_END {
            info.size = checksum.len;
        }
        checksum.verify(&info).map(|()| info)
    }

    /// Reads only the beginning of a backup. That lacks the rules and the label, or in format 1 the size.
    pub(super) fn from_start(mut from: impl BufRead) -> io::Result<Self> {
        let mut info = Self::parse(&mut from).map_err(truncated)?;
        if info.start == POSITION_END {
            let label = info.read_sessions(&mut from)?.unwrap_or_default();
            // A cluster that 0.1.14 has restored passes the label on in its own backups. Their other index shows that it is stale.
            let name = label.strip_prefix(&info.index.to_le_bytes());
            info.service = name.map(|it| String::from_utf8_lossy(it).into_owned());
        }
        Ok(info)
    }

    /// Reads on after the snapshot's magic, takes the rules, and returns the label.
    fn read_sessions(&mut self, from: &mut impl Read) -> io::Result<Option<Vec<u8>>> {
        let read = take::<8>(from).and_then(|_| Sessions::read_label(from));
        let (rules, label) = read.map_err(truncated)?;
        self.rules = rules;
        Ok(label)
    }

    /// Parses the header in the first [`MAX_HEADER_LEN`] bytes. `None`: the backup is in format 1, which has none.
    pub(super) fn from_header(bytes: &[u8]) -> io::Result<Option<Self>> {
        let info = Self::parse(bytes).map_err(truncated)?;
        Ok(Some(info).filter(|it| it.start != POSITION_END))
    }

    /// In format 1, it stops after the snapshot's magic.
    fn parse(from: impl Read) -> io::Result<Self> {
        let checksum = Checksum::default();
        let from = &mut Summed { from, checksum };
        for expected in MAGIC {
            if take(from)? != [expected] {
                return Err(io::Error::new(ErrorKind::InvalidData, "it is not a backup"));
            }
        }
        let number = |from: &mut _| take(from).map(u64::from_le_bytes);
        let mut info = Self {
            term: number(from)?,
            index: number(from)?,
            service: None,
            time: None,
            size: 0,
            is_stale: None,
            rules: 0,
            label: Label::default(),
            lineage: Lineage::default(),
            start: POSITION_END,
        };
        match take(from)? {
            stored::MAGIC => return Ok(info),
            VERSION => {}
            other if other.starts_with(b"SRHEADR") => {
                let problem = "a newer release wrote it: use that release";
                return Err(io::Error::new(ErrorKind::InvalidData, problem));
            }
            _ => return Err(damaged()),
        }
        info.size = number(from)?;
        info.time = UNIX_EPOCH.checked_add(Duration::from_secs(number(from)?));
        info.lineage = Lineage {
            founding: u32::from_le_bytes(take(from)?),
            cluster_id: u32::from_le_bytes(take(from)?),
            first_term: number(from)?,
            purged_term: number(from)?,
            restored_term: number(from)?,
        };
        let mut name = vec![0; u8::from_le_bytes(take(from)?).into()];
        from.read_exact(&mut name)?;
        take::<CHECKSUM_LEN>(from)?;
        if !from.checksum.is_valid() {
            return Err(damaged());
        }
        info.start = NAME_START + name.len() + CHECKSUM_LEN;
        info.service = (!name.is_empty()).then(|| String::from_utf8_lossy(&name).into_owned());
        Ok(info)
    }

    pub(super) fn position(&self) -> LogPosition {
        LogPosition::new(self.term, self.index)
    }

    /// The snapshot in the verified bytes of this backup.
    pub(super) fn snapshot<'a>(&self, bytes: &'a [u8]) -> &'a [u8] {
        let end = bytes.len().saturating_sub(CHECKSUM_LEN);
        bytes.get(self.start..end).unwrap_or_default()
    }
}

/// Returns the header, the snapshot and the checksum.
pub(super) fn encode(
    service: &str,
    position: LogPosition,
    lineage: Lineage,
    snapshot: Bytes,
) -> [Bytes; 3] {
    // The settings allow no longer name.
    let name_len = u8::try_from(service.len()).unwrap_or(u8::MAX);
    let size = NAME_START + usize::from(name_len) + snapshot.len() + 2 * CHECKSUM_LEN;
    let mut header = MAGIC.to_vec();
    header.put_u64_le(position.term);
    header.put_u64_le(position.index);
    header.put_slice(&VERSION);
    header.put_u64_le(size as u64);
    header.put_u64_le(date_token() / TOKENS_PER_SECOND);
    header.put_u32_le(lineage.founding);
    header.put_u32_le(lineage.cluster_id);
    header.put_u64_le(lineage.first_term);
    header.put_u64_le(lineage.purged_term);
    header.put_u64_le(lineage.restored_term);
    header.put_u8(name_len);
    header.extend(service.bytes().take(name_len.into()));
    header.put_u32_le(crc32fast::hash(&header));
    let mut checksum = crc32fast::Hasher::new();
    checksum.update(&header);
    checksum.update(&snapshot);
    let checksum = Bytes::copy_from_slice(&checksum.finalize().to_le_bytes());
    [header.into(), snapshot, checksum]
}

#[expect(clippy::disallowed_methods, reason = "its callers may block")]
pub(super) fn open(file: &Path) -> io::Result<File> {
    // Opening a pipe would block.
    if !fs::metadata(file)?.is_file() {
        let problem = "it is not a regular file";
        return Err(io::Error::new(ErrorKind::InvalidData, problem));
    }
    File::open(file)
}

fn take<const N: usize>(from: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes).map(|()| bytes)
}

fn truncated(error: io::Error) -> io::Error {
    match error.kind() {
        ErrorKind::UnexpectedEof => damaged(),
        _ => error,
    }
}

pub(super) fn damaged() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "it is truncated or damaged")
}

/// The length and the checksum of the bytes so far.
#[derive(Debug, Default)]
struct Checksum {
    hasher: crc32fast::Hasher,
    len: u64,
}

impl Checksum {
    fn update(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
        self.len += bytes.len() as u64;
    }

    fn is_valid(&self) -> bool {
        self.hasher.clone().finalize() == RESIDUE
    }

    /// Fails unless the bytes are this whole backup.
    fn verify(&self, info: &BackupInfo) -> io::Result<()> {
        let is_whole = self.len == info.size && self.is_valid();
        is_whole.then_some(()).ok_or_else(damaged)
    }
}

struct Summed<R> {
    from: R,
    checksum: Checksum,
}

impl<R: Read> Read for Summed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.from.read(buffer)?;
        self.checksum.update(buffer.get(..len).unwrap_or_default());
        Ok(len)
    }
}
