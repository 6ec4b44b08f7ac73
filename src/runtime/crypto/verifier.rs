//! Verifies a TLS server by a custom rule for its certificate. The signatures of the handshake are verified as rustls does.

use std::fmt::Debug;
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::verify_server_cert_signed_by_trust_anchor;
use tokio_rustls::rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

/// Decides which certificates a client trusts.
pub(crate) trait Trust: Debug + Send + Sync + 'static {
    /// Checks the certificates of the server that was dialled by this name.
    fn verify(&self, chain: &Chain<'_>, name: &ServerName<'_>) -> Result<(), Error>;

    /// The form of a certificate from which rustls reads the server's public key.
    fn for_signatures<'a>(certificate: &CertificateDer<'a>) -> CertificateDer<'a> {
        certificate.clone()
    }
}

/// The certificates that a server presents, with the time and the algorithms by which they are judged.
pub(crate) struct Chain<'a> {
    pub(crate) certificate: &'a CertificateDer<'a>,
    pub(crate) intermediates: &'a [CertificateDer<'a>],
    pub(crate) now: UnixTime,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

impl<'a> Chain<'a> {
    /// Checks that one of these CAs has issued the certificate, for any name.
    pub(crate) fn verify_issuer(
        &self,
        roots: &RootCertStore,
    ) -> Result<ParsedCertificate<'a>, Error> {
        let parsed = ParsedCertificate::try_from(self.certificate)?;
        let (intermediates, all) = (self.intermediates, self.algorithms.all);
        verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, self.now, all)?;
        Ok(parsed)
    }
}

/// A verifier for rustls that accepts the servers that `trust` accepts.
pub(crate) fn verifier(trust: impl Trust) -> Arc<dyn ServerCertVerifier> {
    let algorithms = super::provider().signature_verification_algorithms;
    Arc::new(Verifier { trust, algorithms })
}

#[derive(Debug)]
struct Verifier<T> {
    trust: T,
    algorithms: WebPkiSupportedAlgorithms,
}

impl<T: Trust> ServerCertVerifier for Verifier<T> {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain = Chain {
            certificate,
            intermediates,
            now,
            algorithms: self.algorithms,
        };
        self.trust.verify(&chain, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let certificate = T::for_signatures(certificate);
        verify_tls12_signature(message, &certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let certificate = T::for_signatures(certificate);
        verify_tls13_signature(message, &certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
