//! Which certificates are trusted, and rustls's settings for it.
//!
//! Absent here: ids. Each connection checks afterwards whose certificate it is.

use std::sync::Arc;

use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{ClientConfig, Error, RootCertStore, ServerConfig};

use super::pem::Pem;
use crate::runtime::crypto::verifier::{Chain, Trust, verifier};
use crate::transport::mesh::error::MeshBuildError;

/// Trusts the certificates that a CA has signed, and no others.
pub(super) struct TrustedCa {
    ca: String,
    provider: Arc<CryptoProvider>,
    clients: Arc<dyn ClientCertVerifier>,
    roots: Arc<RootCertStore>,
}

impl TrustedCa {
    pub(super) fn new(ca: &Pem) -> Result<Self, MeshBuildError> {
        let provider = crate::runtime::crypto::provider();
        let broken = |source| MeshBuildError::Ca {
            part: ca.to_string(),
            source,
        };
        let mut roots = RootCertStore::empty();
        for certificate in ca.certificates()? {
            roots.add(certificate).map_err(broken)?;
        }
        let roots = Arc::new(roots);
        let clients =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
                .build()
                .map_err(|error| broken(Error::General(error.to_string())))?;
        Ok(Self {
            ca: ca.to_string(),
            provider,
            clients,
            roots,
        })
    }

    /// The same certificates, with the node's own first: the one that this key belongs to.
    pub(super) fn in_order(
        &self,
        mut chain: Vec<CertificateDer<'static>>,
        key: &Pem,
    ) -> Vec<CertificateDer<'static>> {
        let load = |key| self.provider.key_provider.load_private_key(key).ok();
        let Some(public) = key.key().ok().and_then(load).and_then(|key| {
            let public = key.public_key()?;
            Some(public.to_vec())
        }) else {
            return chain;
        };
        let belongs = |certificate: &CertificateDer<'_>| {
            let parsed = ParsedCertificate::try_from(certificate);
            parsed.is_ok_and(|parsed| *parsed.subject_public_key_info() == *public)
        };
        if let Some(own) = chain.iter().position(belongs) {
            chain.swap(0, own);
        }
        chain
    }

    /// rustls's settings for a node with this certificate. An error if its peers would refuse it now.
    pub(super) fn configs(
        &self,
        chain: &[CertificateDer<'static>],
        certificate: &Pem,
        key: &Pem,
    ) -> Result<(ServerConfig, ClientConfig), MeshBuildError> {
        self.check(chain, UnixTime::now())
            .map_err(|source| MeshBuildError::Certificate {
                part: certificate.to_string(),
                ca: self.ca.clone(),
                source,
            })?;
        let secret = key.key()?;
        let wrong = |source| MeshBuildError::Key {
            part: key.to_string(),
            certificate: certificate.to_string(),
            source,
        };
        let server = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&TLS13])
            .map_err(wrong)?
            .with_client_cert_verifier(Arc::clone(&self.clients))
            .with_single_cert(chain.to_vec(), secret.clone_key())
            .map_err(wrong)?;
        let servers = verifier(AnyName(Arc::clone(&self.roots)));
        let mut client = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&TLS13])
            .map_err(wrong)?
            .dangerous()
            .with_custom_certificate_verifier(servers)
            .with_client_auth_cert(chain.to_vec(), secret)
            .map_err(wrong)?;
        // The server name is sent in clear text, and would tell an eavesdropper who is dialled.
        client.enable_sni = false;
        Ok((server, client))
    }

    /// Checks that peers accept the certificate at this time, as a client's and as a server's.
    pub(super) fn check(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Result<(), Error> {
        let Some((certificate, intermediates)) = chain.split_first() else {
            return Err(Error::NoCertificatesPresented);
        };
        let chain = Chain {
            certificate,
            intermediates,
            now,
            algorithms: self.provider.signature_verification_algorithms,
        };
        chain.verify_issuer(&self.roots)?;
        self.clients
            .verify_client_cert(certificate, intermediates, now)
            .map(drop)
    }
}

/// Verifies the certificate of a server as rustls does, except for its name. rustls can compare only ids that are DNS
/// names. So the connection itself checks the name after the handshake, for clients and servers.
#[derive(Debug)]
struct AnyName(Arc<RootCertStore>);

impl Trust for AnyName {
    fn verify(&self, chain: &Chain<'_>, _name: &ServerName<'_>) -> Result<(), Error> {
        chain.verify_issuer(&self.0).map(drop)
    }
}
