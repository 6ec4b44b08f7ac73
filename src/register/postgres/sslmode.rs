//! The options `sslmode`, `sslrootcert`, `sslcert` and `sslkey`, with their meaning in `psql`.

use std::path::Path;
use std::sync::Arc;

use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{CertificateError, ClientConfig, Error, RootCertStore};

use super::certificate::{Translated, only_key};
use super::settings::plain;
use crate::register::tls;
use crate::runtime::crypto::verifier::{Chain, Trust, verifier};

/// A value of `sslmode`.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Mode {
    Disable,
    Prefer,
    /// `no-verify` of node-postgres: like `Require`, but the environment adds no CA.
    NoVerify,
    Require,
    VerifyCa,
    VerifyFull,
}

impl Mode {
    pub(super) const NAMES: &str = "disable, prefer, require, verify-ca or verify-full";

    /// Also reads the values of the option `ssl`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        Some(match &*plain(text) {
            "disable" | "false" | "no" | "off" | "0" => Self::Disable,
            "allow" | "prefer" => Self::Prefer,
            "noverify" => Self::NoVerify,
            "require" => Self::Require,
            "verifyca" => Self::VerifyCa,
            "verifyfull" | "true" | "yes" | "on" | "1" => Self::VerifyFull,
            _ => return None,
        })
    }
}

/// Which checks a server's certificate must pass.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Check {
    #[default]
    Nothing,
    Issuer,
    IssuerAndName,
}

/// The checks, and the paths of files in PEM format.
#[derive(Default)]
pub(super) struct Tls {
    pub(super) check: Check,
    /// `None`: the CAs of the system count.
    pub(super) roots: Option<String>,
    pub(super) certificate: Option<String>,
    pub(super) key: Option<String>,
    /// `sslnegotiation=direct`
    pub(super) is_direct: bool,
}

impl Tls {
    pub(super) fn client(&self) -> Result<ClientConfig, String> {
        let mut client = tls::client(RootCertStore::empty()).map_err(|error| error.to_string())?;
        let provider = client.crypto_provider().clone();
        let path = self.roots.as_deref();
        let trusted = Trusted {
            check: self.check,
            roots: match self.check {
                Check::Nothing => RootCertStore::empty(),
                _ => tls::roots(path.map(Path::new)).map_err(|error| error.to_string())?,
            },
            named: path
                .map(|path| certificates("sslrootcert", path))
                .transpose()?,
        };
        client
            .dangerous()
            .set_certificate_verifier(verifier(trusted));
        if self.is_direct {
            // The server refuses a direct handshake that does not name its protocol.
            client.alpn_protocols = vec![b"postgresql".to_vec()];
        }
        if let Some(certificate) = &self.certificate {
            let identity = identity(certificate, self.key.as_deref(), &provider)?;
            client.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity));
        } else if self.key.is_some() {
            return Err("sslkey needs its certificate: add &sslcert=/path/user.crt".to_owned());
        }
        Ok(client)
    }
}

/// All certificates in a file, at least one.
#[expect(clippy::disallowed_methods, reason = "a small credentials file")]
fn certificates(option: &str, path: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let bytes = std::fs::read(path).map_err(|error| format!("{option}={path}: {error}"))?;
    let found = Vec::from_iter(CertificateDer::pem_slice_iter(&bytes).flatten());
    match found.is_empty() {
        true => Err(format!(
            "{option}={path} contains no certificate: specify a file in PEM format"
        )),
        false => Ok(found),
    }
}

/// The client's certificate and its key, which may be in the same file.
fn identity(
    certificate: &str,
    key: Option<&str>,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, String> {
    let chain = certificates("sslcert", certificate)?;
    let path = key.unwrap_or(certificate);
    let secret = PrivateKeyDer::from_pem_file(path).map_err(|error| match (key, error) {
        (None, _) => format!("sslcert={path} needs its key: add &sslkey=/path/user.key. If it is the server's CA, write sslrootcert instead"),
        (_, pem::Error::Io(error)) => format!("sslkey={path}: {error}"),
        _ => format!("sslkey={path} contains no unencrypted key in PEM format: convert it with `openssl pkey`"),
    })?;
    match CertifiedKey::from_der(chain.iter().map(only_key).collect(), secret, provider) {
        Ok(matching) => Ok(CertifiedKey::new(chain, matching.key)),
        Err(Error::InconsistentKeys(_)) => Err(format!(
            "sslkey={path} does not match sslcert={certificate}: specify the key of that certificate"
        )),
        Err(error) => Err(format!("sslkey={path}: {error}")),
    }
}

#[derive(Debug)]
struct Trusted {
    check: Check,
    roots: RootCertStore,
    /// The content of `sslrootcert`. Only these CAs may issue certificates of the older forms.
    named: Option<Vec<CertificateDer<'static>>>,
}

impl Trust for Trusted {
    fn verify(&self, chain: &Chain<'_>, name: &ServerName<'_>) -> Result<(), Error> {
        if self.check == Check::Nothing {
            return Ok(());
        }
        let verified = self.verify_in_any_form(chain, name);
        verified.map_err(|error| self.explain(error))
    }

    fn for_signatures<'a>(certificate: &CertificateDer<'a>) -> CertificateDer<'a> {
        only_key(certificate)
    }
}

impl Trusted {
    fn verify_in_any_form(&self, chain: &Chain<'_>, name: &ServerName<'_>) -> Result<(), Error> {
        let verify_name = |parsed: &ParsedCertificate<'_>| match self.check {
            Check::IssuerAndName => verify_server_name(parsed, name),
            _ => Ok(()),
        };
        let issued = chain.verify_issuer(&self.roots);
        let verified = issued.and_then(|parsed| verify_name(&parsed));
        if verified.is_err()
            && let Some(named) = &self.named
            && let Some(translated) = Translated::new(chain.certificate, name)
        {
            return verify_name(&translated.verify(named, chain)?);
        }
        verified
    }

    /// The cause and the remedy. Some texts of rustls hold the current time, so they would never repeat.
    fn explain(&self, error: Error) -> Error {
        use CertificateError as E;
        let Error::InvalidCertificate(cause) = error else {
            return error;
        };
        let text = match cause {
            E::Expired | E::ExpiredContext { .. } => {
                "the server's certificate or one of its CAs has expired: renew it"
            }
            E::NotValidYet | E::NotValidYetContext { .. } => {
                "the server's certificate is not valid yet: check the clocks"
            }
            E::NotValidForName | E::NotValidForNameContext { .. } => &format!(
                "{cause}: use a name that is in the certificate, or sslmode=verify-ca with a file in sslrootcert"
            ),
            _ if self.named.is_none() => &format!(
                "the system does not trust the server's certificate ({cause}): add a file with its CA, or with the \
                 certificate itself if it is self-signed, to the address: &sslrootcert=/path/ca.pem"
            ),
            E::UnknownIssuer
            | E::BadSignature
            | E::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
                "the server's certificate was not issued by a valid root CA in sslrootcert: put its whole CA chain \
                 into that file, or the certificate itself if it is self-signed"
            }
            _ => &format!(
                "the server's certificate was rejected ({cause}): give the server a new certificate"
            ),
        };
        Error::General(text.to_owned())
    }
}
