//! TLS to the servers of registers.

use std::fs;
use std::path::Path;

use rustls_native_certs::load_native_certs;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use super::RegisterError;

/// The CAs in this PEM file, or else those of the system.
#[expect(clippy::disallowed_methods, reason = "a small credentials file")]
pub(super) fn roots(path: Option<&Path>) -> Result<RootCertStore, RegisterError> {
    let (found, place) = match path {
        Some(path) => {
            let unreadable = |error| {
                let text = format!("the certificates in {}: {error}", path.display());
                RegisterError::new(text)
            };
            let bytes = fs::read(path).map_err(unreadable)?;
            let found = CertificateDer::pem_slice_iter(&bytes).flatten().collect();
            (found, path.display().to_string())
        }
        None => (load_native_certs().certs, "the system".to_owned()),
    };
    let mut roots = RootCertStore::empty();
    if roots.add_parsable_certificates(found).0 == 0 {
        let text = format!(
            "there is no CA certificate in {place}: install the package `ca-certificates`, or specify a file in PEM \
             format"
        );
        return Err(RegisterError::new(text));
    }
    Ok(roots)
}

/// Trusts servers that have a certificate of these CAs for their name.
pub(super) fn client(roots: RootCertStore) -> Result<ClientConfig, RegisterError> {
    let config = ClientConfig::builder_with_provider(crate::runtime::crypto::provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| RegisterError::new(format!("TLS: {error}")))?;
    Ok(config.with_root_certificates(roots).with_no_client_auth())
}
