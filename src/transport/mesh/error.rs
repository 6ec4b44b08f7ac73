//! The errors of a running mesh ([`MeshError`]), and of one that cannot be built ([`MeshBuildError`]).

#[cfg(feature = "tls")]
use std::path::PathBuf;
use std::time::Duration;
use std::{error, fmt, io};

#[cfg(feature = "tls")]
use tokio_rustls::rustls;

use super::addr::PeerAddr;
#[cfg(feature = "tls")]
use super::tls;
use crate::codec::CodecError;
use crate::types::error::debug_as_display;
use crate::types::id::NodeId;

/// A problem that a [`Mesh`](crate::transport::Mesh) reports. The mesh ends after [`Duplicate`](Self::Duplicate), and
/// continues after all others.
///
/// [`NotSent`](Self::NotSent) requires a fix in the program. The mesh recovers from the others by itself, and
/// reports them only with [`report_transient`](crate::transport::MeshBuilder::report_transient).
#[non_exhaustive]
pub enum MeshError<I = NodeId> {
    /// The peer closed the connection, for example because it is stopping.
    Closed {
        /// The peer.
        peer: I,
    },
    /// The connection was dropped because nothing arrived for the idle timeout. A live peer sends at least three frames
    /// in that time.
    Silent {
        /// The peer.
        peer: I,
        /// The idle timeout.
        idle_timeout: Duration,
    },
    /// The connection failed, ended in the middle of a frame, or delivered a malformed frame.
    Broken {
        /// The peer.
        peer: I,
        /// The reason.
        source: CodecError,
    },
    /// A message could not be encoded and was dropped, most likely because it exceeds this node's frame limit. The
    /// connection stays open.
    NotSent {
        /// The peer that the message was for.
        peer: I,
        /// What is wrong with the message.
        source: CodecError,
    },
    /// The listener cannot accept connections, most likely because the process has run out of file descriptors. The
    /// mesh retries after a delay, and reports this error only once until it accepts a connection again. Established
    /// connections are unaffected.
    Listen {
        /// The address of the listener, if it is known.
        address: Option<PeerAddr>,
        /// The error from the listener.
        source: io::Error,
    },
    /// A peer is connected to another live process that has this node's id and belongs to the same cluster, as after a copy of this
    /// node's directory. This node lacks the votes and writes that the other one has acknowledged, so its mesh has ended.
    Duplicate {
        /// The peer that has refused this node.
        peer: I,
    },
}

impl<I> MeshError<I> {
    /// Returns `true` if the mesh recovers from this error by itself, by redialing the peer or retrying its listener.
    /// Returns `false` only for [`NotSent`](Self::NotSent) and [`Duplicate`](Self::Duplicate).
    #[must_use]
    pub fn is_transient(&self) -> bool {
        !matches!(self, Self::NotSent { .. } | Self::Duplicate { .. })
    }

    /// Returns the peer whose connection was lost, or `None` if this error is not a lost connection.
    #[must_use]
    pub fn lost(&self) -> Option<&I> {
        match self {
            Self::Closed { peer } | Self::Silent { peer, .. } | Self::Broken { peer, .. } => {
                Some(peer)
            }
            Self::NotSent { .. } | Self::Listen { .. } | Self::Duplicate { .. } => None,
        }
    }
}

impl<I: fmt::Debug> fmt::Display for MeshError<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Closed { peer } => write!(f, "{peer:?} has closed its connection"),
            Self::Silent { peer, idle_timeout } => write!(
                f,
                "lost the connection with {peer:?}: nothing arrived for {idle_timeout:?}"
            ),
            Self::Broken { peer, source } => {
                write!(f, "lost the connection with {peer:?}: {source}")
            }
            Self::NotSent { peer, source } => {
                write!(f, "dropped a message to {peer:?}: {source}")
            }
            Self::Duplicate { peer } => write!(
                f,
                "this node is shut out, because {peer:?} is connected to another live process with this node's id: keep that \
                 process, and do not restart this one before you have moved its data aside, because it lacks what the other has acknowledged"
            ),
            Self::Listen { address, source } => {
                f.write_str("cannot accept connections")?;
                if let Some(address) = address {
                    write!(f, " on {address}")?;
                }
                write!(f, " (trying again after a pause): {source}")
            }
        }
    }
}

impl<I: fmt::Debug> error::Error for MeshError<I> {}

debug_as_display!(MeshError<I: fmt::Debug>);

/// A [`Mesh`](crate::transport::Mesh) cannot be built, or its certificate cannot be used.
///
/// The fields `part` and `ca` name a certificate or key together with its file, such as `the CA tls/ca.pem`.
#[non_exhaustive]
pub enum MeshBuildError {
    /// The mesh cannot listen on the address.
    Bind {
        /// The address.
        address: PeerAddr,
        /// The error of the operating system.
        source: io::Error,
    },
    /// This node's [`Hello`](crate::codec::Hello) cannot be sent, because the cluster name, the id and the service
    /// address together exceed 1 KiB.
    Hello {
        /// The reason.
        source: CodecError,
    },
    /// The id of this node or of a peer does not [read back equal](crate::Id#stored-and-sent-ids).
    UnusableId {
        /// The id, its type and the fix.
        reason: String,
    },
    /// A setting is out of its range.
    Setting {
        /// The setting.
        name: &'static str,
        /// The value that was given.
        value: String,
        /// The requirement that the value violates.
        rule: &'static str,
    },
    /// Two nodes in the list of peers have the same address, so one of them could not be reached.
    SharedAddress {
        /// The address.
        address: PeerAddr,
        /// The ids of the two nodes.
        ids: [String; 2],
    },
    /// The file of the CA, the certificate or the key cannot be read.
    #[cfg(feature = "tls")]
    Read {
        /// "the CA", "the certificate" or "the key".
        part: &'static str,
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The CA, the certificate or the key is missing or malformed in its PEM data.
    #[cfg(feature = "tls")]
    Pem {
        /// The CA, the certificate or the key.
        part: String,
        /// What it must contain.
        expected: &'static str,
        /// What it contains instead: the labels of its PEM sections, such as `PUBLIC KEY`, at most four.
        found: Vec<String>,
        /// The reason.
        problem: &'static str,
    },
    /// The CA certificate cannot be used to verify other certificates.
    #[cfg(feature = "tls")]
    Ca {
        /// The certificate of the CA.
        part: String,
        /// The reason.
        source: rustls::Error,
    },
    /// Peers would reject this node's certificate.
    #[cfg(feature = "tls")]
    Certificate {
        /// The node's certificate.
        part: String,
        /// The certificate of the CA.
        ca: String,
        /// The reason.
        source: rustls::Error,
    },
    /// The key does not match the certificate, or is of an unsupported type.
    #[cfg(feature = "tls")]
    Key {
        /// The key.
        part: String,
        /// The node's certificate.
        certificate: String,
        /// The reason.
        source: rustls::Error,
    },
    /// The certificate belongs to another node.
    #[cfg(feature = "tls")]
    ForeignId {
        /// The certificate.
        part: String,
        /// The nodes that it is for: its subject alternative names, as OpenSSL writes them.
        names: String,
        /// This node's id.
        id: String,
    },
    /// [`Mesh::set_tls`](crate::transport::Mesh::set_tls) was called on a mesh without TLS. Its peers expect none.
    #[cfg(feature = "tls")]
    PlainText,
}

impl fmt::Display for MeshBuildError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bind { address, source } => {
                write!(
                    f,
                    "cannot listen on {address}: {source}{}",
                    bind_hint(address, source)
                )
            }
            Self::Hello {
                source: CodecError::FrameTooLong { len, max },
            } => write!(
                f,
                "the hello of this node has {len} bytes, and at most {max} are allowed: shorten the cluster name, the \
                 node id or the service address"
            ),
            Self::Hello { source } => write!(f, "the hello of this node: {source}"),
            Self::UnusableId { reason } => f.write_str(reason),
            Self::Setting { name, value, rule } => {
                write!(f, "{name} is {value}: it must be {rule}")
            }
            Self::SharedAddress {
                address,
                ids: [first, second],
            } => write!(
                f,
                "peers: {first} and {second} have the same address {address}: give each node the address at which it listens"
            ),
            #[cfg(feature = "tls")]
            Self::Read { part, path, source } => {
                write!(f, "cannot read {part} {}: {source}", path.display())
            }
            #[cfg(feature = "tls")]
            Self::Pem {
                part,
                expected,
                found,
                problem,
            } => {
                write!(f, "{part} must contain {expected} in PEM: {problem}")?;
                match &**found {
                    [] => f.write_str(" (found no -----BEGIN ...----- line)"),
                    found => write!(f, " (found {})", found.join(", ")),
                }
            }
            #[cfg(feature = "tls")]
            Self::Ca { part, source } => write!(
                f,
                "{part} cannot be used as a CA: {source} (use the certificate that signed the nodes' certificates)"
            ),
            #[cfg(feature = "tls")]
            Self::Certificate { part, ca, source } => {
                write!(f, "{part} would be refused by its peers: ")?;
                tls::explain_refusal(source, ca, f)
            }
            #[cfg(feature = "tls")]
            Self::Key {
                part,
                certificate,
                source,
            } => write!(
                f,
                "{part} does not match {certificate}: {source} (use the key that was created with the certificate)"
            ),
            #[cfg(feature = "tls")]
            Self::ForeignId { part, names, id } => write!(
                f,
                "{part} is for {names}, but this node is {id:?}: create one with {} among its subject alternative names",
                tls::MeshTls::alt_name(id)
            ),
            #[cfg(feature = "tls")]
            Self::PlainText => f.write_str(
                "this mesh was built without TLS: build it with MeshBuilder::tls, on all nodes",
            ),
        }
    }
}

/// The likely cause of a listener's error. An address that does not resolve has its remedy in the error itself.
fn bind_hint(address: &PeerAddr, error: &io::Error) -> &'static str {
    match (error.kind(), address.as_unix_path()) {
        (io::ErrorKind::AddrInUse | io::ErrorKind::AddrNotAvailable, _) => {
            " (in use by another process, or not an address of this machine?)"
        }
        (io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied, Some(_)) => {
            " (the directory must exist and be writable)"
        }
        (io::ErrorKind::PermissionDenied, None) => " (a reserved port, such as one below 1024?)",
        _ => "",
    }
}

impl error::Error for MeshBuildError {}

debug_as_display!(MeshBuildError);
