//! The cryptography of all TLS connections.

#[cfg(any(feature = "tls", feature = "postgres", feature = "object-store"))]
pub(crate) mod verifier;

use std::sync::Arc;

use tokio_rustls::rustls::crypto::{CryptoProvider, ring};

/// The algorithms of ring, whichever default provider the program has installed.
#[expect(
    clippy::allow_attributes,
    reason = "only rustls 0.23.48 and later warn"
)]
#[allow(
    deprecated,
    reason = "ring lacks post-quantum algorithms, but is much lighter to build than aws-lc"
)]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
