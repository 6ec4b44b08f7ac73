//! The file of a Unix socket: created, taken over from a process that has died, and removed.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::os::unix::net::{UnixDatagram, UnixListener};
use std::path::{Path, PathBuf};

/// Removes the file when it is dropped, unless another file has taken its place.
#[derive(Debug)]
pub(super) struct SocketFile {
    /// Absolute, because the process may change its working directory.
    path: PathBuf,
    /// Device and inode. No other file has them while the listener is open.
    inode: (u64, u64),
}

/// Binds a listener. Replaces a socket file that no process listens on, but no other file.
#[expect(clippy::disallowed_methods, reason = "only when listening or closing")]
pub(super) fn bind(path: &Path) -> io::Result<(UnixListener, SocketFile)> {
    let listener = match UnixListener::bind(path) {
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            check_abandoned(path)?;
            fs::remove_file(path)?;
            UnixListener::bind(path)?
        }
        bound => bound?,
    };
    listener.set_nonblocking(true)?;
    let file = SocketFile {
        path: std::path::absolute(path)?,
        inode: inode(path)?,
    };
    Ok((listener, file))
}

/// An error unless the file is a socket that no process listens on.
#[expect(clippy::disallowed_methods, reason = "only when listening or closing")]
fn check_abandoned(path: &Path) -> io::Result<()> {
    let in_use = |why| Err(io::Error::new(ErrorKind::AddrInUse, why));
    if !fs::symlink_metadata(path)?.file_type().is_socket() {
        return in_use("there is a file at this path that is not a socket");
    }
    // A stream socket would open a connection to a running listener, or wait if its queue is full. A datagram socket
    // does neither: a running listener has the wrong type for it, and a dead one refuses it.
    match UnixDatagram::unbound()?.connect(path) {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(()),
        _ => in_use("another process is listening there"),
    }
}

#[expect(clippy::disallowed_methods, reason = "only when listening or closing")]
fn inode(path: &Path) -> io::Result<(u64, u64)> {
    let file = fs::symlink_metadata(path)?;
    Ok((file.dev(), file.ino()))
}

impl Drop for SocketFile {
    #[expect(clippy::disallowed_methods, reason = "only when listening or closing")]
    fn drop(&mut self) {
        if inode(&self.path).is_ok_and(|inode| inode == self.inode)
            && let Err(error) = fs::remove_file(&self.path)
        {
            tracing::warn!(path = %self.path.display(), %error, "cannot remove the socket file");
        }
    }
}
