//! TLS 1.3 with raw public keys (RFC 7250): no certificate, no name and no date.
//!
//! Absent here: whose keys count.

use std::any::Any;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use ring::digest::{SHA256, digest};
use ring::rand::{SystemRandom, generate};
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use tokio_rustls::rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::server::{Acceptor, AlwaysResolvesServerRawPublicKeys};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{
    ClientConfig, CommonState, ConnectionCommon, DigitallySignedStruct, DistinguishedName, Error,
    InvalidMessage, NamedGroup, PeerIncompatible, ServerConfig, SignatureScheme,
};
use tokio_rustls::{LazyConfigAcceptor, TlsConnector, client, server};

use super::pending::Progress;
use super::sockets::Io;
use crate::runtime::crypto::provider;

/// The bytes before the secret of an Ed25519 key in PKCS #8 (RFC 8410).
const ED25519: [u8; 16] = *b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// A random key that never leaves this process.
#[derive(Clone)]
pub(super) struct Key {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    #[cfg_attr(
        not(all(feature = "file", feature = "register-election")),
        expect(dead_code)
    )]
    pub(super) fingerprint: u128,
}

/// A connection after its TLS handshake.
pub(super) struct Encrypted {
    pub(super) io: Box<dyn Io>,
    /// The fingerprint of the key that the peer has signed with.
    #[cfg_attr(
        not(all(feature = "file", feature = "register-election")),
        expect(dead_code)
    )]
    pub(super) fingerprint: Option<u128>,
    /// A value that only the two ends of this TLS session know.
    pub(super) binding: [u8; 32],
}

impl Key {
    pub(super) fn new() -> Result<Self, Error> {
        let secret = generate::<[u8; 32]>(&SystemRandom::new());
        let secret = secret.map_err(|_| Error::FailedToGetRandomBytes)?.expose();
        let secret = PrivatePkcs8KeyDer::from([&ED25519[..], &secret].concat());
        let provider = provider();
        let key = provider.key_provider.load_private_key(secret.into())?;
        let public = key.public_key().map(|public| public.to_vec());
        let public = public.ok_or_else(|| Error::General("the key has no public part".into()))?;
        let fingerprint = fingerprint(&public);
        let own = Arc::new(CertifiedKey::new(vec![public.into()], key));
        let any_key = Arc::new(AnyKey(provider.signature_verification_algorithms));
        let resolver = AlwaysResolvesServerRawPublicKeys::new(Arc::clone(&own));
        let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(Arc::<AnyKey>::clone(&any_key))
            .with_cert_resolver(Arc::new(resolver));
        server.send_tls13_tickets = 0;
        // If it is offered, rustls chooses P-384, which takes ring several times as long as the rest of the handshake. X25519 is as strong
        // as these keys, and every release accepts it.
        let mut provider = Arc::unwrap_or_clone(provider);
        (provider.kx_groups).retain(|group| group.name() == NamedGroup::X25519);
        let mut client = ClientConfig::builder_with_provider(provider.into())
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(any_key)
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(own)));
        client.resumption = Resumption::disabled();
        Ok(Self {
            server: Arc::new(server),
            client: Arc::new(client),
            fingerprint,
        })
    }

    /// Encrypts a connection that this node has dialled.
    pub(super) async fn dial(&self, io: Box<dyn Io>) -> io::Result<Encrypted> {
        let nameless = ServerName::from(Ipv4Addr::UNSPECIFIED);
        let connector = TlsConnector::from(Arc::clone(&self.client));
        let stream = connector.connect(nameless, io).await?;
        Ok(Encrypted {
            fingerprint: peer_fingerprint(stream.get_ref().1),
            binding: binding(stream.get_ref().1)?,
            io: Box::new(stream),
        })
    }

    /// Encrypts a connection that this node has accepted.
    pub(super) async fn accept(
        &self,
        io: Box<dyn Io>,
        progress: &Progress,
    ) -> io::Result<Encrypted> {
        let begun = LazyConfigAcceptor::new(Acceptor::default(), io).await?;
        progress.set_spoken();
        let stream = begun.into_stream(Arc::clone(&self.server)).await?;
        Ok(Encrypted {
            fingerprint: peer_fingerprint(stream.get_ref().1),
            binding: binding(stream.get_ref().1)?,
            io: Box::new(stream),
        })
    }
}

/// The last 128 bits of the SHA-256 of a public key.
fn fingerprint(public: &[u8]) -> u128 {
    let hash = digest(&SHA256, public);
    let bytes = hash.as_ref().iter();
    bytes.fold(0, |bits, byte| bits << 8 | u128::from(*byte))
}

fn peer_fingerprint(tls: &CommonState) -> Option<u128> {
    Some(fingerprint(tls.peer_certificates()?.first()?))
}

/// The channel binding `tls-exporter` (RFC 9266).
fn binding<T>(tls: &ConnectionCommon<T>) -> io::Result<[u8; 32]> {
    let exported = tls.export_keying_material([0; 32], b"EXPORTER-Channel-Binding", None);
    exported.map_err(io::Error::other)
}

/// The error of rustls. `None`: the connection failed below TLS.
pub(super) fn tls_error(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// Whether the peer has answered without TLS.
pub(super) fn is_plain_text(error: &io::Error) -> bool {
    tls_error(error) == Some(&InvalidMessage::InvalidContentType.into())
}

/// The connection that TLS encrypts. `None` for a connection without TLS.
pub(super) fn below(io: &dyn Io) -> Option<&dyn Io> {
    let io: &dyn Any = io;
    let dialled = io.downcast_ref::<client::TlsStream<Box<dyn Io>>>();
    let accepted = io.downcast_ref::<server::TlsStream<Box<dyn Io>>>();
    let dialled = dialled.map(|stream| stream.get_ref().0);
    let below = dialled.or(accepted.map(|stream| stream.get_ref().0));
    below.map(|io| &**io)
}

/// The connection that TLS encrypts, if this node has accepted it.
pub(super) fn below_accepted(io: &mut dyn Io) -> Option<&mut Box<dyn Io>> {
    let io: &mut dyn Any = io;
    let stream = io.downcast_mut::<server::TlsStream<Box<dyn Io>>>()?;
    Some(stream.get_mut().0)
}

/// Lets a peer show any key, and checks that the peer can sign with it.
#[derive(Debug)]
struct AnyKey(WebPkiSupportedAlgorithms);

/// The methods that the verifiers of clients and servers have in common.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            key: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature_with_raw_key(message, &key.as_ref().into(), signed, &self.0)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for AnyKey {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    verify_signatures!();
}

impl ClientCertVerifier for AnyKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    verify_signatures!();
}
