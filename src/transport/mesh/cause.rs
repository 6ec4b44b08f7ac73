//! Why a dial has failed, and what the operator can do. Each cause has a row in `src/reference/troubleshooting.md`.

use std::io::{self, ErrorKind};

use super::handshake::HandshakeError;
use crate::codec::CodecError;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Malformed,
    Unresolved,
    Refused,
    Network,
    Handshake,
    #[cfg(feature = "tls")]
    PeerCertificate,
    #[cfg(feature = "tls")]
    OwnCertificate,
    /// Someone answers with other settings. The error names them, and `Notices` logs the first warning.
    Mismatch,
}

impl Cause {
    /// Classifies an error of a socket, or of the TLS on it.
    pub(super) fn of_io(error: &io::Error) -> Self {
        #[cfg(feature = "tls")]
        if let Some(error) = super::key::tls_error(error) {
            return Self::of_tls(error);
        }
        match error.kind() {
            // A Unix socket without a listener has no file.
            ErrorKind::ConnectionRefused | ErrorKind::NotFound => Self::Refused,
            ErrorKind::ConnectionReset
            | ErrorKind::ConnectionAborted
            | ErrorKind::BrokenPipe
            | ErrorKind::UnexpectedEof => Self::Handshake,
            _ => Self::Network,
        }
    }

    #[cfg(feature = "tls")]
    fn of_tls(error: &tokio_rustls::rustls::Error) -> Self {
        use tokio_rustls::rustls::{AlertDescription as Alert, Error};
        match error {
            Error::InvalidCertificate(_) | Error::NoCertificatesPresented => Self::PeerCertificate,
            Error::AlertReceived(
                Alert::BadCertificate
                | Alert::CertificateExpired
                | Alert::CertificateRequired
                | Alert::CertificateRevoked
                | Alert::CertificateUnknown
                | Alert::DecryptError
                | Alert::UnknownCA
                | Alert::UnsupportedCertificate,
            ) => Self::OwnCertificate,
            _ => Self::Handshake,
        }
    }

    pub(super) fn of_handshake(error: &HandshakeError) -> Self {
        match error {
            _ if error.needs_owner() || error.peer_has_tls().is_some() => Self::Mismatch,
            HandshakeError::ConnectTimedOut => Self::Network,
            HandshakeError::Hello(CodecError::Io(error)) => Self::of_io(error),
            _ => Self::Handshake,
        }
    }

    /// Whether a healthy peer can cause this while it restarts. In Kubernetes, even its name is gone for that time.
    pub(super) fn may_be_restart(self) -> bool {
        matches!(
            self,
            Self::Unresolved | Self::Refused | Self::Network | Self::Handshake
        )
    }

    /// Whether something has accepted the connection at the peer's address.
    pub(super) fn is_port_open(self) -> bool {
        !matches!(
            self,
            Self::Malformed | Self::Unresolved | Self::Refused | Self::Network
        )
    }

    /// The cause in words, and the remedy.
    pub(super) fn texts(self) -> (&'static str, &'static str) {
        match self {
            Self::Malformed => (
                "its address is malformed",
                "write it as HOST:PORT, without a scheme, quotes or spaces",
            ),
            Self::Unresolved => (
                "its host name does not resolve",
                "correct the name, or check DNS",
            ),
            Self::Refused => (
                "nothing listens at its address",
                "start the peer, or compare this address with the one on which it listens",
            ),
            Self::Network => (
                "its address cannot be reached",
                "check that the peer runs, and check its address, the route and the firewalls",
            ),
            Self::Handshake => (
                "its port is open, but no node answers",
                "check that the peer runs and what it logs, and whether it is stalled or the port belongs to another program",
            ),
            #[cfg(feature = "tls")]
            Self::PeerCertificate => (
                "this node rejects the peer's certificate",
                "give the peer a current certificate from this node's CA, and check this node's clock",
            ),
            #[cfg(feature = "tls")]
            Self::OwnCertificate => (
                "the peer rejects this node's certificate",
                "give this node a current certificate from the peer's CA, and check the peer's clock",
            ),
            Self::Mismatch => (
                "the handshake still fails",
                "compare the settings of the two nodes, and check that the peer runs behind this port",
            ),
        }
    }
}
