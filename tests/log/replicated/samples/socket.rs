//! Both ends of a client's connection as 0.1.4 opens it: TLS 1.3 with raw keys, and then a proof of the secret in each direction.
//!
//! It shares no code with the library, so that a change of the handshake fails the tests.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::rustls::client::AlwaysResolvesClientRawPublicKeys;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::crypto::ring::{self, cipher_suite};
use tokio_rustls::rustls::crypto::tls13::OkmBlock;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::AlwaysResolvesServerRawPublicKeys;
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{
    ClientConfig, ConnectionCommon, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    SignatureScheme,
};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use crate::replicated::nodes::CLIENT_SECRET;

/// The name of a client's service, which follows each of its requests. The stored requests lack it.
pub(super) const SERVICE: &[u8] = b"\x04bank";

pub(crate) struct Socket(TlsStream<TcpStream>);

impl Socket {
    /// Connects to a node as a client.
    pub(crate) async fn dial(node: SocketAddr) -> Self {
        let config = ClientConfig::builder_with_provider(provider().into())
            .with_protocol_versions(&[&TLS13])
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AnyKey))
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(key())));
        let tcp = TcpStream::connect(node).await.unwrap();
        let tls = TlsConnector::from(Arc::new(config)).connect(node.ip().into(), tcp);
        let tls = tls.await.unwrap();
        let [own, expected] = proofs(tls.get_ref().1);
        let mut this = Self(tls.into());
        this.write(&own).await;
        assert_eq!(this.read(expected.len()).await, expected);
        this
    }

    /// Accepts a client as a node.
    pub(crate) async fn accept(listener: &TcpListener) -> Self {
        let config = ServerConfig::builder_with_provider(provider().into())
            .with_protocol_versions(&[&TLS13])
            .unwrap()
            .with_client_cert_verifier(Arc::new(AnyKey))
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(key())));
        let (tcp, _) = listener.accept().await.unwrap();
        let tls = TlsAcceptor::from(Arc::new(config)).accept(tcp);
        let tls = tls.await.unwrap();
        let [expected, own] = proofs(tls.get_ref().1);
        let mut this = Self(tls.into());
        assert_eq!(this.read(expected.len()).await, expected);
        this.write(&own).await;
        this
    }

    pub(crate) async fn send(&mut self, message: &[u8]) {
        let len = u32::try_from(message.len()).unwrap().to_be_bytes();
        self.write(&[&len, message].concat()).await;
    }

    /// Sends a request for the service `bank`.
    pub(crate) async fn send_request(&mut self, request: &[u8]) {
        self.send(&[request, SERVICE].concat()).await;
    }

    pub(crate) async fn receive(&mut self) -> Vec<u8> {
        self.try_receive().await.expect("an open connection")
    }

    /// Returns `None` if the other side has closed the connection. Skips keepalives, which are empty frames.
    pub(crate) async fn try_receive(&mut self) -> Option<Vec<u8>> {
        let mut len = 0;
        while len == 0 {
            len = self.0.read_u32().await.ok()?;
        }
        Some(self.read(len as usize).await)
    }

    pub(crate) async fn write(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).await.unwrap();
        self.0.flush().await.unwrap();
    }

    async fn read(&mut self, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        self.0.read_exact(&mut bytes).await.unwrap();
        bytes
    }
}

/// What the client sends and what the node sends: the number of proofs, and an HMAC of the role and the TLS session.
fn proofs<T>(tls: &ConnectionCommon<T>) -> [Vec<u8>; 2] {
    let binding = tls.export_keying_material([0; 32], b"EXPORTER-Channel-Binding", None);
    let (binding, secret) = (binding.unwrap(), OkmBlock::new(CLIENT_SECRET.as_bytes()));
    let sha256 = cipher_suite::TLS13_AES_128_GCM_SHA256.tls13().unwrap();
    ["dialling", "accepting"].map(|role| {
        let text = [b"streamraft secret: ", role.as_bytes(), &binding].concat();
        [
            &[1],
            sha256.hkdf_provider.hmac_sign(&secret, &text).as_ref(),
        ]
        .concat()
    })
}

#[expect(deprecated, reason = "the library uses ring, too")]
fn provider() -> CryptoProvider {
    ring::default_provider()
}

fn key() -> Arc<CertifiedKey> {
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    let secret = PrivatePkcs8KeyDer::from(pair.serialize_der());
    let keys = provider().key_provider;
    let key = keys.load_private_key(secret.into()).unwrap();
    let public = key.public_key().unwrap().to_vec();
    Arc::new(CertifiedKey::new(vec![public.into()], key))
}

/// The keys are random. The proof of the secret identifies the other side.
#[derive(Debug)]
struct AnyKey;

macro_rules! any_signature {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            unreachable!("only TLS 1.3 is offered")
        }

        fn verify_tls13_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Ok(HandshakeSignatureValid::assertion())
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

    any_signature!();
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

    any_signature!();
}
