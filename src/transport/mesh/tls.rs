//! TLS for the connections of a mesh. Each side shows a certificate, and each checks whose it is.
//!
//! Absent here: what is said on the connections.
#![expect(clippy::disallowed_types, reason = "connections share certificates")]

mod expiry;
mod names;
mod pem;
mod refusal;
mod renewal;
mod verify;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::server::{Acceptor, NoServerSessionStorage};
use tokio_rustls::rustls::{ClientConfig, ServerConfig};
use tokio_rustls::{LazyConfigAcceptor, TlsConnector};

pub(super) use refusal::{ForeignCertificate, explain_refusal};

use super::error::MeshBuildError;
use super::handshake::HandshakeError;
use super::pending::Progress;
use super::sockets::Io;
use crate::diagnostics::rate_limit::LineBudget;
use crate::runtime::clock::now;
use expiry::Expiry;
use names::CertificateNames;
use pem::Pem;
use renewal::Renewal;
use verify::TrustedCa;

/// A certificate with fewer days left is traced as a warning.
const EXPIRES_SOON: u64 = 14;

/// Mutual TLS for a [`Mesh`](crate::transport::Mesh): a node's certificate and key, and the CA of its cluster.
///
/// All connections are encrypted. Each side proves that it belongs to the cluster, and that it is the node that it
/// claims to be.
///
/// ```no_run
/// use streamraft::NodeId;
/// use streamraft::transport::{Mesh, MeshTls};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let tls = MeshTls::from_pem_files("tls/ca.pem", "tls/a.pem", "tls/a.key")?;
/// let mesh = Mesh::builder("orders", NodeId::new("a")?)
///     .listen("[::]:7000")
///     .peer(NodeId::new("b")?, "b.internal:7000")
///     .tls(tls)
///     .build()?;
/// # drop(mesh);
/// # Ok(()) }
/// ```
///
/// # What is checked
/// - **The certificate of each side**, at every handshake. The CA must have signed it, directly or through the
///   intermediates in its file. It must be valid according to the system clock. If it restricts its extended key usage,
///   it must allow both client and server authentication, because every node plays both roles.
/// - **The id in the certificate.** One of the subject alternative names must be exactly the peer's id, in the form
///   that [`alt_name`](Self::alt_name) returns. Wildcards, the common name and the peer's address are ignored. The
///   dialing node verifies the id that it dialed before it sends anything, and both nodes verify the id in the hello.
/// - **The node's own certificate.** [`from_pem_files`](Self::from_pem_files) checks that the key matches the
///   certificate, and that the certificate is valid and signed by the CA. Building the mesh checks that the certificate
///   is for the node's id.
///
/// A certificate that expires within 14 days is logged once at `WARN`. The mesh checks its own certificate when it is
/// built, and the certificates of both sides at every handshake. A certificate also expires with any intermediate that it
/// needs to reach the CA. The dates in the CA's own file are never checked.
///
/// Refused connections are counted in [`MeshStats`](crate::transport::MeshStats) and logged with the reason.
/// [`handshake_timeout`](crate::transport::MeshBuilder::handshake_timeout) and
/// [`max_pending`](crate::transport::MeshBuilder::max_pending) also apply to the TLS handshake.
///
/// # What is not checked
/// - **The cluster.** A certificate for `a` is valid for node `a` in every cluster with the same CA. Use a CA for this
///   cluster only.
/// - **Revocation.** A stolen key works until its certificate expires, or until the nodes get another CA.
/// - **Open connections.** A connection stays open when its certificate expires.
///
/// # Protocol
/// The mesh uses TLS 1.3 through rustls with ring, and sends no id in plain text. [`from_configs`](Self::from_configs)
/// can change both. 0-RTT is always disabled, because an attacker could replay early data. Session resumption is always
/// disabled, so that every connection verifies both certificates.
#[derive(Clone)]
pub struct MeshTls {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    /// `None`: the caller's own settings, whose certificate is not known here.
    own: Option<OwnCertificate>,
    /// `None`: the caller's own settings, whose CA is not known here.
    ca: Option<Arc<TrustedCa>>,
    /// The files to read again for each new connection.
    files: Option<Arc<[PathBuf; 3]>>,
}

/// The certificate that a node shows to its peers.
#[derive(Clone, Debug)]
struct OwnCertificate {
    /// The certificate and its file, for errors.
    part: String,
    names: CertificateNames,
}

impl MeshTls {
    /// Loads three files in PEM format:
    /// - `ca`: the certificate of the CA. The file can have several certificates while one CA replaces another.
    /// - `certificate`: the node's certificate, followed by its intermediates if it has any.
    /// - `key`: the node's private key, as PKCS#8, SEC1 or PKCS#1, not encrypted.
    ///
    /// The files are read only once. To pick up renewed files, use [`follow_pem_files`](Self::follow_pem_files) instead, or load
    /// them again and call [`Mesh::set_tls`](crate::transport::Mesh::set_tls).
    ///
    /// # Errors
    /// Returns a [`MeshBuildError`] that names the file, what it contains, and the fix.
    pub fn from_pem_files(
        ca: impl AsRef<Path>,
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
    ) -> Result<Self, MeshBuildError> {
        let ca = Pem::read("the CA", ca.as_ref())?;
        let certificate = Pem::read("the certificate", certificate.as_ref())?;
        let key = Pem::read("the key", key.as_ref())?;
        Self::from_parts(&ca, &certificate, &key)
    }

    /// Loads the CA, the certificate and the key from PEM data in memory, in the same format as
    /// [`from_pem_files`](Self::from_pem_files).
    ///
    /// # Errors
    /// Returns a [`MeshBuildError`] that names the invalid part, what it contains, and the fix.
    pub fn from_pem(ca: &[u8], certificate: &[u8], key: &[u8]) -> Result<Self, MeshBuildError> {
        let ca = Pem::new("the CA", ca);
        let certificate = Pem::new("the certificate", certificate);
        Self::from_parts(&ca, &certificate, &Pem::new("the key", key))
    }

    /// Like [`from_pem_files`](Self::from_pem_files), but the mesh reads the files again for each new connection. To renew the
    /// certificate or change the CA, replace the files. This needs no access to the mesh, so it also works under `forward`.
    ///
    /// The mesh uses the new files as soon as they are valid, the key matches, and the certificate is for this node. Until then, it
    /// keeps the last good ones, and logs the first error. Established connections are unaffected, and
    /// [`Mesh::certificate_expires_in`](crate::transport::Mesh::certificate_expires_in) shows the new certificate within a minute.
    ///
    /// The task that polls the mesh reads the files, so keep them on a local disk or in a mounted Secret.
    ///
    /// # Errors
    /// Fails as `from_pem_files` does if the files are not valid now.
    #[doc(alias = "renewing", alias = "reload")]
    pub fn follow_pem_files(
        ca: impl AsRef<Path>,
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
    ) -> Result<Self, MeshBuildError> {
        let first = Self::from_pem_files(&ca, &certificate, &key)?;
        // The program may change its working directory later.
        let absolute = |file: &Path| std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
        let files = [ca.as_ref(), certificate.as_ref(), key.as_ref()].map(absolute);
        let files = Some(Arc::new(files));
        Ok(Self { files, ..first })
    }

    /// Checks that the certificate is for this name, if the certificate is known.
    fn check_name(&self, name: &str) -> Result<(), MeshBuildError> {
        let Some(own) = &self.own else {
            return Ok(());
        };
        let foreign = |ForeignCertificate { names, id }| MeshBuildError::ForeignId {
            part: own.part.clone(),
            names: names.to_string(),
            id,
        };
        own.names.check(name).map_err(foreign)
    }

    /// The names in the peer's certificate. The caller's own settings of rustls may have accepted a peer without one.
    fn peer_names(&self, chain: Option<&[CertificateDer<'_>]>) -> io::Result<CertificateNames> {
        CertificateNames::of(chain.unwrap_or_default(), self.ca.as_deref())
            .map_err(io::Error::other)
    }

    fn from_parts(ca: &Pem, certificate: &Pem, key: &Pem) -> Result<Self, MeshBuildError> {
        let trusted_ca = TrustedCa::new(ca)?;
        let chain = trusted_ca.in_order(certificate.certificates()?, key);
        // Before the chain is verified, so that an intermediate that expires between the two steps is refused instead of overlooked.
        let names = CertificateNames::of(&chain, Some(&trusted_ca));
        let (server, client) = trusted_ca.configs(&chain, certificate, key)?;
        let own = OwnCertificate {
            part: certificate.to_string(),
            names: names.unwrap_or_default(),
        };
        Ok(Self {
            own: Some(own),
            ca: Some(Arc::new(trusted_ca)),
            ..Self::from_configs(server, client)
        })
    }

    /// Uses custom rustls configurations, for example for a hardware key, revocation lists, or another crypto provider.
    ///
    /// The configurations determine which certificates are trusted. These rules always apply:
    /// - A peer is refused if it has no certificate, or if its certificate is for another id.
    /// - 0-RTT and session resumption are disabled.
    /// - The server name passed to rustls is the id of the dialed peer, or `0.0.0.0` if the id is neither a DNS name
    ///   nor an IP address. Turn off `enable_sni` in the client configuration, or a DNS name is sent in plain text.
    ///
    /// The mesh does not check that the certificate is for this node. If it is for another node, all peers refuse this
    /// node's connections. The mesh warns only when a peer's own certificate expires soon, not when its intermediates do.
    #[must_use]
    pub fn from_configs(mut server: ServerConfig, mut client: ClientConfig) -> Self {
        server.max_early_data_size = 0;
        server.send_tls13_tickets = 0;
        server.session_storage = Arc::new(NoServerSessionStorage {});
        client.enable_early_data = false;
        client.resumption = Resumption::disabled();
        Self {
            server: Arc::new(server),
            client: Arc::new(client),
            own: None,
            ca: None,
            files: None,
        }
    }

    /// Returns the subject alternative name for an id, in OpenSSL's notation.
    ///
    /// An id that is a DNS name becomes `DNS:id`. Any other id becomes a URI with the scheme `streamraft`, in which all
    /// bytes except unreserved characters are percent-encoded. The URI form is also accepted for DNS names.
    ///
    /// ```
    /// use streamraft::transport::MeshTls;
    ///
    /// assert_eq!(MeshTls::alt_name("a"), "DNS:a");
    /// assert_eq!(MeshTls::alt_name("7"), "URI:streamraft:7");
    /// assert_eq!(MeshTls::alt_name("10.0.0.2:7000"), "URI:streamraft:10.0.0.2%3A7000");
    /// ```
    #[must_use]
    pub fn alt_name(id: &str) -> String {
        names::alt_name(id)
    }
}

impl fmt::Debug for MeshTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MeshTls")
            .field("own", &self.own)
            .finish_non_exhaustive()
    }
}

/// Encrypts connections, and checks whose certificate the peer shows.
#[derive(Clone)]
pub(super) struct Authenticator<I> {
    tls: MeshTls,
    /// `None`: the mesh does not follow its files.
    renewal: Option<Arc<Renewal>>,
    /// The form of an id in certificates.
    name: Arc<dyn Fn(&I) -> String + Send + Sync>,
    /// The certificates that expire soon, and were traced.
    expiring: Arc<Mutex<BTreeMap<String, ExpiryLog>>>,
}

/// The warnings about one node's certificate.
#[derive(Debug, Default)]
struct ExpiryLog {
    logged: Option<Expiry>,
    /// Two processes with the same id can present two certificates in turn.
    lines: LineBudget,
}

impl<I> Authenticator<I> {
    pub(super) fn new(tls: MeshTls, me: &I, name: Arc<dyn Fn(&I) -> String + Send + Sync>) -> Self {
        Self {
            renewal: Renewal::of(&tls, name(me)),
            tls,
            name,
            expiring: Arc::default(),
        }
    }

    /// An authenticator with another certificate and the same form of ids.
    pub(super) fn with_tls(&self, tls: MeshTls, me: &I) -> Self {
        Self {
            expiring: Arc::clone(&self.expiring),
            ..Self::new(tls, me, Arc::clone(&self.name))
        }
    }

    fn current(&self) -> Cow<'_, MeshTls> {
        let renewed = self.renewal.as_ref().map(|it| Cow::Owned(it.current()));
        renewed.unwrap_or(Cow::Borrowed(&self.tls))
    }

    /// Like [`current`](Self::current), but reads the files at most once a minute, because metrics ask all the time.
    fn recent(&self) -> Cow<'_, MeshTls> {
        let renewed = self.renewal.as_ref().map(|it| Cow::Owned(it.recent()));
        renewed.unwrap_or(Cow::Borrowed(&self.tls))
    }

    /// Traces each certificate that expires soon, once. After it has expired, peers refuse new connections of its node,
    /// and a restarted cluster elects no leader.
    fn warn_if_expiring(&self, whose: &str, certificate: &CertificateNames) {
        let Some(expiry) = certificate.expiry else {
            return;
        };
        let days = expiry.left().as_secs() / (24 * 60 * 60);
        if days >= EXPIRES_SOON {
            return;
        }
        let expiring = self.expiring.lock();
        let mut expiring = expiring.unwrap_or_else(PoisonError::into_inner);
        let log = expiring.entry(whose.to_owned()).or_default();
        if log.logged != Some(expiry) && log.lines.take(now()).is_ok() {
            log.logged = Some(expiry);
            let fix = match expiry.is_of_intermediate {
                true => ", because an intermediate CA in its chain does: renew that CA",
                false => ": create a new one",
            };
            tracing::warn!(
                days,
                "{whose} expires soon{fix}, and replace the files of a replica or call Mesh::set_tls; with MeshTls::follow_pem_files, replacing the files is enough"
            );
        }
    }

    /// How long peers will still accept this node's certificate.
    pub(super) fn own_expires_in(&self) -> Option<Duration> {
        Some(self.recent().own.as_ref()?.names.expiry?.left())
    }

    /// Checks that this node's certificate is for its id, if the certificate is known.
    pub(super) fn check_own(&self, id: &I) -> Result<(), MeshBuildError> {
        if let Some(own) = &self.tls.own {
            self.warn_if_expiring(&own.part, &own.names);
        }
        self.tls.check_name(&(self.name)(id))
    }

    /// Encrypts a connection that this node has dialled, and checks that the dialled peer answers.
    pub(super) async fn dial(
        &self,
        io: Box<dyn Io>,
        peer: &I,
    ) -> Result<(Box<dyn Io>, CertificateNames), HandshakeError> {
        let id = (self.name)(peer);
        let server = ServerName::try_from(id.clone());
        let server = server.unwrap_or_else(|_| ServerName::from(Ipv4Addr::UNSPECIFIED));
        let tls = self.current();
        let connector = TlsConnector::from(Arc::clone(&tls.client));
        let stream = connector.connect(server, io).await?;
        let names = tls.peer_names(stream.get_ref().1.peer_certificates())?;
        names.check(&id)?;
        Ok((Box::new(stream), names))
    }

    /// Encrypts a connection that a peer has dialled. Its hello will say which peer that is.
    pub(super) async fn accept(
        &self,
        io: Box<dyn Io>,
        progress: &Progress,
    ) -> Result<(Box<dyn Io>, CertificateNames), HandshakeError> {
        let begun = LazyConfigAcceptor::new(Acceptor::default(), io).await?;
        progress.set_spoken();
        let tls = self.current();
        let stream = begun.into_stream(Arc::clone(&tls.server)).await?;
        let names = tls.peer_names(stream.get_ref().1.peer_certificates())?;
        Ok((Box::new(stream), names))
    }

    /// Checks that a certificate is for the id that the peer claims.
    pub(super) fn check(
        &self,
        certificate: &CertificateNames,
        claimed: &I,
    ) -> Result<(), ForeignCertificate> {
        let id = (self.name)(claimed);
        certificate.check(&id)?;
        self.warn_if_expiring(&format!("the certificate of {id}"), certificate);
        if let Some(own) = &self.recent().own {
            self.warn_if_expiring(&own.part, &own.names);
        }
        Ok(())
    }
}

impl<I> fmt::Debug for Authenticator<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.tls.fmt(f)
    }
}
