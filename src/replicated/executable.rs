//! Identifies the program that a node runs, so that nodes can tell whether two runs have the same code.

use std::env::consts::{ARCH, OS};
use std::fs::File;
use std::hash::{BuildHasher, DefaultHasher, Hash, Hasher, RandomState};
use std::io::{self, Read, Seek, SeekFrom};
use std::sync::LazyLock;

use super::state::StateType;
use crate::agreement::Release;

/// How much of each end of the file is read. The headers there have the linker's build id and the sizes of all sections.
const END_LEN: u64 = 64 << 10;

pub(super) fn release(of: &StateType) -> Release {
    let library = if cfg!(target_env = "musl") {
        "musl"
    } else {
        ""
    };
    Release {
        executable: id(of),
        platform: crc32fast::hash([ARCH, OS, library].concat().as_bytes()),
        rules: of.rules,
    }
}

/// Equal in two processes only if they run the same executable with the same type of state. It is never 0.
pub(super) fn id(of: &StateType) -> u64 {
    // A program that cannot read its own file counts as another one at each start.
    static FILE: LazyLock<u64> =
        LazyLock::new(|| hash_file().unwrap_or_else(|_| RandomState::new().hash_one(0)));
    let mut hasher = DefaultHasher::new();
    (*FILE, of.id).hash(&mut hasher);
    hasher.finish().max(1)
}

#[expect(
    clippy::disallowed_methods,
    reason = "runs once, before the first node starts"
)]
fn hash_file() -> io::Result<u64> {
    // On Linux, this link still leads to the running file after a deployment has replaced it.
    let mut file =
        File::open("/proc/self/exe").or_else(|_| File::open(std::env::current_exe()?))?;
    let (len, mut ends) = (file.metadata()?.len(), Vec::new());
    for start in [0, len.saturating_sub(END_LEN)] {
        file.seek(SeekFrom::Start(start))?;
        (&file).take(END_LEN).read_to_end(&mut ends)?;
    }
    let mut hasher = DefaultHasher::new();
    (len, ends).hash(&mut hasher);
    Ok(hasher.finish())
}
