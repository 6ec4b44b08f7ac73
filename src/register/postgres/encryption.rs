//! Connects tokio-postgres to rustls, and computes the channel binding as libpq does.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use ring::digest::{Algorithm, SHA256, SHA384, SHA512, digest};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::Socket;
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};
use tokio_rustls::rustls::client::ResolvesClientCert;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{ClientConfig, ProtocolVersion, SignatureScheme};
use tokio_rustls::{TlsConnector, client};
use x509_cert::Certificate;
use x509_cert::der::asn1::ContextSpecific;
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::oid::db::rfc5912 as oid;
use x509_cert::der::{Decode, SliceReader, TagNumber};
use x509_cert::spki::AlgorithmIdentifierOwned;

#[derive(Clone)]
pub(super) struct Encryption {
    pub(super) client: ClientConfig,
    /// `channel_binding=require`
    pub(super) needs_binding: bool,
    /// `ssl_min_protocol_version=TLSv1.3`
    pub(super) needs_tls13: bool,
}

/// The client's certificate, if it has one, and whether the server has asked for it.
#[derive(Debug)]
pub(super) struct Identity {
    resolver: Arc<dyn ResolvesClientCert>,
    was_presented: AtomicBool,
}

impl Identity {
    pub(super) fn watch(client: &mut ClientConfig) -> Arc<Self> {
        let this = Arc::new(Self {
            resolver: Arc::clone(&client.client_auth_cert_resolver),
            was_presented: false.into(),
        });
        client.client_auth_cert_resolver = this.clone();
        this
    }

    pub(super) fn was_presented(&self) -> bool {
        self.was_presented.load(Relaxed)
    }
}

impl ResolvesClientCert for Identity {
    fn resolve(&self, roots: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let key = self.resolver.resolve(roots, schemes)?;
        self.was_presented.store(true, Relaxed);
        Some(key)
    }

    fn has_certs(&self) -> bool {
        self.resolver.has_certs()
    }
}

impl MakeTlsConnect<Socket> for Encryption {
    type Stream = Stream;
    type TlsConnect = Handshake;
    type Error = Infallible;

    fn make_tls_connect(&mut self, host: &str) -> Result<Handshake, Infallible> {
        Ok(Handshake(self.clone(), host.to_owned()))
    }
}

/// A handshake with this host. The name is parsed late, because tokio-postgres also prepares one for a Unix socket.
pub(super) struct Handshake(Encryption, String);

impl TlsConnect<Socket> for Handshake {
    type Stream = Stream;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Stream>>;

    fn connect(self, socket: Socket) -> Self::Future {
        let Self(encryption, host) = self;
        Box::pin(async move {
            let host = ServerName::try_from(host).map_err(io::Error::other)?;
            let connector = TlsConnector::from(Arc::new(encryption.client));
            let tls = connector.connect(host, socket).await?;
            let (_, session) = tls.get_ref();
            if encryption.needs_tls13
                && session.protocol_version() == Some(ProtocolVersion::TLSv1_2)
            {
                return Err(io::Error::other(
                    "the server offers no TLS 1.3: raise its ssl_max_protocol_version, or allow TLSv1.2",
                ));
            }
            let certificate = session.peer_certificates().and_then(<[_]>::first);
            let binding =
                certificate.and_then(|it| Some(digest(hash_of(it)?, it).as_ref().to_vec()));
            if encryption.needs_binding && binding.is_none() {
                return Err(io::Error::other(
                    "the signature of the server's certificate allows no channel binding: sign the certificate with RSA or ECDSA, and \
                     SHA-256, SHA-384 or SHA-512",
                ));
            }
            Ok(Stream { tls, binding })
        })
    }
}

/// The hash function of a certificate's signature, with SHA-256 in place of MD5 and SHA-1 (RFC 5929, section 4.1).
fn hash_of(certificate: &[u8]) -> Option<&'static Algorithm> {
    const ECDSA_WITH_SHA_1: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.4.1");

    let certificate = Certificate::from_der(certificate).ok()?;
    let signature = certificate.signature_algorithm();
    let mut name = signature.oid;
    if name == oid::ID_RSASSA_PSS {
        // The first parameter is the hash function. It is left out for SHA-1.
        let mut parameters = SliceReader::new(signature.parameters.as_ref()?.value()).ok()?;
        let hash = ContextSpecific::<AlgorithmIdentifierOwned>::decode_explicit(
            &mut parameters,
            TagNumber(0),
        );
        name = hash.ok()?.map_or(oid::ID_SHA_1, |it| it.value.oid);
    }
    match name {
        oid::MD_5_WITH_RSA_ENCRYPTION
        | oid::ID_SHA_1
        | oid::SHA_1_WITH_RSA_ENCRYPTION
        | ECDSA_WITH_SHA_1
        | oid::ID_SHA_256
        | oid::SHA_256_WITH_RSA_ENCRYPTION
        | oid::ECDSA_WITH_SHA_256 => Some(&SHA256),
        oid::ID_SHA_384 | oid::SHA_384_WITH_RSA_ENCRYPTION | oid::ECDSA_WITH_SHA_384 => {
            Some(&SHA384)
        }
        oid::ID_SHA_512 | oid::SHA_512_WITH_RSA_ENCRYPTION | oid::ECDSA_WITH_SHA_512 => {
            Some(&SHA512)
        }
        _ => None,
    }
}

pub(super) struct Stream {
    tls: client::TlsStream<Socket>,
    binding: Option<Vec<u8>>,
}

impl TlsStream for Stream {
    fn channel_binding(&self) -> ChannelBinding {
        let binding = self.binding.clone();
        binding.map_or_else(ChannelBinding::none, ChannelBinding::tls_server_end_point)
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.tls).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_shutdown(cx)
    }
}
