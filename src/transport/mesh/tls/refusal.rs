//! Why a certificate is refused: a peer's, or the node's own by its peers.

use std::fmt;

use tokio_rustls::rustls::{self, CertificateError};

use super::names::CertificateNames;
use crate::transport::mesh::handshake::HandshakeError;

/// Writes why peers would refuse a certificate, and what to do.
pub(in crate::transport::mesh) fn explain_refusal(
    error: &rustls::Error,
    ca: &str,
    f: &mut fmt::Formatter<'_>,
) -> fmt::Result {
    use CertificateError as E;
    let rustls::Error::InvalidCertificate(problem) = error else {
        return write!(f, "{error} (create another one)");
    };
    match problem {
        E::Expired | E::ExpiredContext { .. } => {
            f.write_str("it has expired, or its intermediate CA has (create a new one, or set the clock)")
        }
        E::NotValidYet | E::NotValidYetContext { .. } => {
            f.write_str("it is not valid yet (wait, or set the clock)")
        }
        E::UnknownIssuer | E::BadSignature => write!(
            f,
            "it was not signed by {ca} (have it signed by that CA, or specify the CA that signed it)"
        ),
        E::InvalidPurpose | E::InvalidPurposeContext { .. } => {
            f.write_str("it is for another purpose (create one for both client and server)")
        }
        // `openssl x509 -req` makes it if nobody asks for extensions. rustls has no kind of error for it.
        E::Other(_) if format!("{problem:?}").contains("UnsupportedCertVersion") => f.write_str(
            "it is an X.509 version 1 certificate, which cannot contain an id (sign it with `openssl x509 -req \
             -extfile FILE ..`, where FILE has the line subjectAltName=DNS:ID)",
        ),
        _ => write!(f, "{problem:?} (create another one)"),
    }
}

/// A peer's certificate is not for the id that was dialled or claimed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::transport::mesh) struct ForeignCertificate {
    pub(super) names: CertificateNames,
    pub(super) id: String,
}

impl fmt::Display for ForeignCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the certificate is for {}, not for {:?}",
            self.names, self.id
        )
    }
}

impl From<ForeignCertificate> for HandshakeError {
    fn from(foreign: ForeignCertificate) -> Self {
        Self::ForeignCertificate(foreign)
    }
}
