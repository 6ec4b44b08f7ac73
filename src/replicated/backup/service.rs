//! The name of the service that has written a backup. Services often run the same program and share a backup directory, so nothing
//! else tells their files apart.
//!
//! The name is the label of the backup's sessions: the index of the backup's last entry as a little-endian `u64`, and then the name.
//! A cluster that 0.1.14 has restored keeps that label, and passes it on in its own backups. Their other index shows that it is stale.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use super::{HEADER_LEN, parse_header};
use crate::raft::Sessions;
use crate::replicated::stored::read_sessions;

/// Records the name in the sessions of a backup that ends at the entry `index`.
pub(super) fn label(sessions: &mut Sessions, index: u64, service: &str) {
    sessions.set_label([&index.to_le_bytes(), service.as_bytes()].concat().into());
}

/// Removes the label, and returns the name. `None`: the backup names no service.
pub(super) fn take_name(sessions: &mut Sessions, index: u64) -> Option<String> {
    let label = sessions.take_label()?;
    let name = label.strip_prefix(&index.to_le_bytes())?;
    Some(String::from_utf8_lossy(name).into_owned())
}

/// Fails if the file is a backup of another service. Returns the last entry of any other backup, and otherwise 0. It reads only the
/// beginning, because the state may be large.
#[expect(clippy::disallowed_methods, reason = "runs on a thread of its own")]
pub(super) fn check_replaceable(file: &Path, service: Option<&str>) -> io::Result<u64> {
    let mut index = 0;
    let mut read_name = || -> io::Result<Option<String>> {
        // Opening a pipe would block.
        if !fs::metadata(file)?.is_file() {
            return Ok(None);
        }
        let (mut file, mut header) = (File::open(file)?, [0; HEADER_LEN]);
        file.read_exact(&mut header)?;
        let Some(position) = parse_header(&header) else {
            return Ok(None);
        };
        let sessions = read_sessions(&mut file)?;
        index = position.index;
        Ok(sessions.and_then(|mut it| take_name(&mut it, index)))
    };
    match read_name() {
        Ok(Some(other)) if Some(&*other) != service => Err(io::Error::new(
            io::ErrorKind::AlreadyExists,
            format!("it is a backup of the service {other:?}: give each service its own file"),
        )),
        Ok(_) => Ok(index),
        Err(error) => match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof => Ok(0),
            kind => Err(io::Error::new(
                kind,
                format!(
                    "the existing file cannot be read, and may belong to another service: {error}: move it away"
                ),
            )),
        },
    }
}
