//! Identifies the program that a node runs, so that nodes can tell whether two runs have the same code.

use std::env::consts::{ARCH, OS};
use std::fs::{self, File};
use std::hash::{BuildHasher, DefaultHasher, Hash, Hasher, RandomState};
use std::io::{self, Read, Seek, SeekFrom};
use std::sync::OnceLock;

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
    static FILE: OnceLock<u64> = OnceLock::new();
    let hash = || hash_file(of.default as usize).unwrap_or_else(|_| RandomState::new().hash_one(0));
    let mut hasher = DefaultHasher::new();
    (FILE.get_or_init(hash), of.id).hash(&mut hasher);
    hasher.finish().max(1)
}

/// Opens the file that holds the code at this address. That is not the process's executable if the service is a shared library, or
/// has started through the dynamic loader.
#[expect(
    clippy::disallowed_methods,
    reason = "runs once, before the first node starts"
)]
fn open_code(address: usize) -> io::Result<File> {
    let executable = std::env::current_exe()?;
    if cfg!(not(target_os = "linux")) {
        return File::open(executable);
    }
    let maps = fs::read("/proc/self/maps")?;
    let maps = String::from_utf8_lossy(&maps);
    let path = mapped_path(&maps, address).ok_or(io::ErrorKind::NotFound)?;
    // This link still leads to the running file after a deployment has replaced it. Both paths then end in " (deleted)".
    File::open(if executable.to_string_lossy() == path {
        "/proc/self/exe"
    } else {
        path
    })
}

/// A line of `maps` has a range of addresses, four more fields, and a path.
fn mapped_path(maps: &str, address: usize) -> Option<&str> {
    maps.lines().find_map(|line| {
        let (start, end) = line.split_once(' ')?.0.split_once('-')?;
        let [start, end] = [start, end].map(|it| usize::from_str_radix(it, 16).ok());
        (start?..end?)
            .contains(&address)
            .then(|| line.get(line.find('/')?..))?
    })
}

fn hash_file(address: usize) -> io::Result<u64> {
    let mut file = open_code(address)?;
    let (len, mut ends) = (file.metadata()?.len(), Vec::new());
    for start in [0, len.saturating_sub(END_LEN)] {
        file.seek(SeekFrom::Start(start))?;
        (&file).take(END_LEN).read_to_end(&mut ends)?;
    }
    let mut hasher = DefaultHasher::new();
    (len, ends).hash(&mut hasher);
    Ok(hasher.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_belongs_to_the_file_that_is_mapped_there() {
        let maps = "1000-2000 r-xp 00000000 fe:00 17      /lib/ld.so\n\
                    2000-3000 r-xp 00001000 fe:00 18      /srv/my bank.so (deleted)\n\
                    3000-4000 r-xp 00000000 00:00 0 \n";
        let found = [0x1fff, 0x2000, 0x3000, 0x4000].map(|it| mapped_path(maps, it));
        assert_eq!(
            found,
            [
                Some("/lib/ld.so"),
                Some("/srv/my bank.so (deleted)"),
                None,
                None
            ]
        );
    }
}
