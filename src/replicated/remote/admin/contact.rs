//! The file that tells operators how to reach a node without a peer list.
//!
//! Such a node listens on a random port, and usually has no secret. It then makes one up, so that it admits exactly those who can read
//! its files. The first line of the file is the address, and the second one is that secret, if there is one.

use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use ring::rand::{SystemRandom, generate};

use crate::runtime::blocking;

const FILE: &str = "operator";

/// Returns `None` if the system has no random numbers.
pub(in crate::replicated) fn random_secret() -> Option<String> {
    let bytes = generate::<[u8; 32]>(&SystemRandom::new()).ok()?.expose();
    Some(bytes.map(|it| format!("{it:02x}")).concat())
}

/// Writes the file into the node's directory. The node can run without it, so a failure is only logged.
pub(in crate::replicated) fn publish(
    directory: &Path,
    mut address: SocketAddr,
    secret: Option<&str>,
) {
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    let (file, secret) = (directory.join(FILE), secret.unwrap_or_default());
    if let Err(error) = write(&file, &format!("{address}\n{secret}")) {
        tracing::warn!(
            "operators will not find this node, because it cannot write {file:?}: {error}"
        );
    }
}

#[expect(clippy::disallowed_methods, reason = "runs before the node starts")]
fn write(file: &Path, text: &str) -> io::Result<()> {
    // An existing file would keep its mode.
    let _ = fs::remove_file(file);
    let mut options = File::options();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let mut file = options.write(true).create_new(true).open(file)?;
    file.write_all(text.as_bytes())
}

/// Returns the address and the secret. A node writes new ones at each start.
#[expect(clippy::disallowed_methods, reason = "runs on a thread of its own")]
pub(super) async fn read(directory: &Path) -> Result<(String, Option<String>), String> {
    let file = directory.join(FILE);
    let read = async {
        let file = file.clone();
        let text = blocking::run("admin", move || fs::read_to_string(file))?;
        text.await.map_err(io::Error::other)?
    };
    let text = read.await.map_err(|error| {
        format!(
            "cannot read {file:?}: {error}: without a peer list, run this as the user of a node that has started with streamraft 0.3 \
             or later"
        )
    })?;
    let mut lines = text.lines().map(str::to_owned);
    Ok((lines.next().unwrap_or_default(), lines.next()))
}
