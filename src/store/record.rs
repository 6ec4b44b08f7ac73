//! The format of a vote file.
//!
//! | bytes | content |
//! |---|---|
//! | 10 | `streamraft` |
//! | 1 | the format version, now 1 |
//! | 4 | the length of the body, big-endian |
//! | 4 | CRC-32 (IEEE) of the version, the length and the body, big-endian |
//! | the rest | the body, serialized by postcard: cluster, node id, hard state |
//!
//! The header is the same in every version. Otherwise a file from a newer release would look damaged.

use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::FileStoreError;
use crate::types::id::Id;
use crate::types::state::HardState;
use crate::types::state::stored::{self, StoredState};

const MAGIC: [u8; 10] = *b"streamraft";
const VERSION: u8 = 1;
/// The length of the header: magic, version, length and checksum.
const HEADER_LEN: usize = MAGIC.len() + 1 + 4 + 4;

/// Returns the content of the vote file. `None`: the id type cannot be serialized.
pub(super) fn encode<I: Serialize>(
    cluster: &str,
    node_id: &I,
    state: &HardState<I>,
) -> Option<Vec<u8>> {
    let body = postcard::to_vec(&(cluster, node_id, state)).ok()?;
    let len = u32::try_from(body.len()).ok()?.to_be_bytes();
    let sum = checksum(VERSION, len, &body).to_be_bytes();
    Some([&MAGIC[..], &[VERSION], &len, &sum, &body].concat())
}

/// Returns the state in a vote file that belongs to this node of this cluster. `path` is for the errors.
pub(super) fn decode<I: Id + DeserializeOwned>(
    bytes: &[u8],
    path: &Path,
    cluster: &str,
    node_id: &I,
) -> Result<StoredState<I>, FileStoreError> {
    let body = checked_body(bytes, path)?;
    // The cluster is read first. If the file belongs to another cluster, its ids may have another type.
    let (found, rest) = postcard::take_from_bytes::<&str>(body)
        .map_err(|_| corrupt(path, "the body does not start with a cluster name"))?;
    if found != cluster {
        return Err(FileStoreError::ForeignCluster {
            path: path.to_owned(),
            found: found.to_owned(),
            expected: cluster.to_owned(),
        });
    }
    let owned = postcard::take_from_bytes::<I>(rest).ok();
    let owned = owned.and_then(|(owner, state)| Some((owner, stored::read(state, cluster)?)));
    let Some((owner, stored)) = owned else {
        return Err(corrupt(
            path,
            "the checksum matches, but the node ids are of a different type",
        ));
    };
    if owner != *node_id {
        return Err(FileStoreError::ForeignNode {
            path: path.to_owned(),
            found: format!("{owner:?}"),
            expected: format!("{node_id:?}"),
        });
    }
    if !stored.state.is_possible() {
        return Err(corrupt(path, "the stored membership is invalid"));
    }
    Ok(stored)
}

fn corrupt(path: &Path, reason: &'static str) -> FileStoreError {
    let path = path.to_owned();
    FileStoreError::Corrupt { path, reason }
}

/// Returns the body, after checking the header.
fn checked_body<'a>(bytes: &'a [u8], path: &Path) -> Result<&'a [u8], FileStoreError> {
    let torn = |need| FileStoreError::Torn {
        path: path.to_owned(),
        have: bytes.len(),
        need,
    };
    if !bytes.is_empty() && bytes.iter().all(|byte| *byte == 0) {
        return Err(corrupt(
            path,
            "it contains only zeros, which can happen if power is lost before the disk has written the data",
        ));
    }
    let magic = bytes.len().min(MAGIC.len());
    if bytes.get(..magic) != MAGIC.get(..magic) {
        return Err(FileStoreError::NotARecord {
            path: path.to_owned(),
        });
    }
    let rest = bytes.get(MAGIC.len()..).unwrap_or_default();
    let Some((&[version, a, b, c, d, sum @ ..], body)) = rest.split_first_chunk::<{ 1 + 4 + 4 }>()
    else {
        return Err(torn(HEADER_LEN));
    };
    let len = usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap_or(usize::MAX);
    if body.len() < len {
        return Err(torn(HEADER_LEN.saturating_add(len)));
    }
    if body.len() > len {
        return Err(corrupt(path, "there are trailing bytes after the record"));
    }
    if checksum(version, [a, b, c, d], body) != u32::from_be_bytes(sum) {
        return Err(corrupt(path, "checksum mismatch"));
    }
    // The checksum is checked first. Otherwise a damaged version byte would send the operator looking for a newer release.
    if version == VERSION {
        Ok(body)
    } else {
        Err(FileStoreError::Version {
            path: path.to_owned(),
            found: version,
        })
    }
}

fn checksum(version: u8, len: [u8; 4], body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&[version]);
    hasher.update(&len);
    hasher.update(body);
    hasher.finalize()
}
