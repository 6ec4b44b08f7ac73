//! Certificates whose files are replaced while the node runs, as cert-manager and Vault do.

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::MeshTls;
use crate::runtime::clock::now;

/// The files with the CA, the certificate and the key.
pub(super) struct Renewal {
    files: [PathBuf; 3],
    /// The name that a renewed certificate must have.
    name: String,
    last: Mutex<Loaded>,
}

struct Loaded {
    /// The last valid content, and the settings that it gave.
    contents: [Vec<u8>; 3],
    tls: MeshTls,
    /// The log has said that a newer content is not valid.
    has_warned: bool,
    read_at: Instant,
}

impl Renewal {
    pub(super) fn new(files: [PathBuf; 3], name: String, tls: MeshTls) -> Self {
        // The files may have changed since `tls` was loaded, so the first connection loads them again.
        let contents = Default::default();
        Self {
            files: files.map(|file| std::path::absolute(&file).unwrap_or(file)),
            name,
            last: Mutex::new(Loaded {
                contents,
                tls,
                has_warned: false,
                read_at: now(),
            }),
        }
    }

    /// The newest content that is valid and names the same node. Files are replaced one by one, so for a moment the key may not match.
    #[expect(clippy::disallowed_methods, reason = "a small credentials file")]
    pub(super) fn current(&self) -> MeshTls {
        let contents = (self.files.each_ref()).map(|it| std::fs::read(it).unwrap_or_default());
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        last.read_at = now();
        if last.contents != contents {
            let [ca, certificate, key] = &self.files;
            let loaded = MeshTls::from_pem_files(ca, certificate, key);
            match loaded.and_then(|tls| tls.check_name(&self.name).map(|()| tls)) {
                Ok(tls) => (last.contents, last.tls, last.has_warned) = (contents, tls, false),
                // The next connection tries again, because a certificate that is not valid yet becomes so without any change.
                Err(_) if last.has_warned => {}
                Err(error) => {
                    last.has_warned = true;
                    tracing::warn!("new connections still use the previous certificate: {error}");
                }
            }
        }
        last.tls.clone()
    }

    /// The content of at most a minute ago. Without new connections, an alert on the expiry date would otherwise never clear.
    pub(super) fn recent(&self) -> MeshTls {
        let last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if now() < last.read_at + Duration::from_secs(60) {
            return last.tls.clone();
        }
        drop(last);
        self.current()
    }
}
