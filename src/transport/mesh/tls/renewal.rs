//! Certificates whose files are replaced while the node runs, as cert-manager and Vault do.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::MeshTls;
use crate::runtime::clock::now;
use crate::runtime::credentials::{self, LastGood};

/// The files with the CA, the certificate and the key.
pub(super) struct Renewal {
    files: Arc<[PathBuf; 3]>,
    /// The name that a renewed certificate must have.
    name: String,
    /// The last valid content, and the settings that it gave.
    last: LastGood<([Vec<u8>; 3], MeshTls)>,
    read_at: Mutex<Instant>,
}

impl Renewal {
    /// `None`: these settings do not follow their files.
    pub(super) fn of(tls: &MeshTls, name: String) -> Option<Arc<Self>> {
        // The files may have changed since `tls` was loaded, so the first connection loads them again.
        let contents = Default::default();
        Some(Arc::new(Self {
            files: tls.files.clone()?,
            name,
            last: LastGood::new(
                (contents, tls.clone()),
                "new connections still use the previous certificate",
            ),
            read_at: Mutex::new(now()),
        }))
    }

    /// The newest content that is valid and names the same node. Files are replaced one by one, so for a moment the key may not match.
    pub(super) fn current(&self) -> MeshTls {
        *self.read_at() = now();
        let [ca, certificate, key] = &*self.files;
        // After an error, the next connection tries again, because a certificate that is not valid yet becomes so without any change.
        let (_, tls) = self.last.reload(|last| {
            let read = credentials::read;
            let contents = [read(ca)?, read(certificate)?, read(key)?];
            if contents == last.0 {
                return Ok(last);
            }
            let loaded = MeshTls::from_pem_files(ca, certificate, key);
            let checked = loaded.and_then(|tls| tls.check_name(&self.name).map(|()| tls));
            Ok((contents, checked.map_err(|error| error.to_string())?))
        });
        tls
    }

    /// The content of at most a minute ago. Without new connections, an alert on the expiry date would otherwise never clear.
    pub(super) fn recent(&self) -> MeshTls {
        if now() < *self.read_at() + Duration::from_secs(60) {
            return self.last.get().1;
        }
        self.current()
    }

    fn read_at(&self) -> MutexGuard<'_, Instant> {
        self.read_at.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
