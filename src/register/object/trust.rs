//! Which certificates of an object store are trusted.

use std::path::{Path, PathBuf};

use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{CertificateError, ClientConfig, Error, RootCertStore};

use super::settings::Settings;
use crate::register::{RegisterError, tls};
use crate::runtime::credentials::{self, LastGood};
use crate::runtime::crypto::verifier::{Chain, Trust, verifier};
use crate::runtime::parse_bool;

/// The file that `AWS_CA_BUNDLE` names.
pub(super) struct Bundle {
    path: PathBuf,
    /// Empty until the file has held a certificate.
    pem: LastGood<Vec<u8>>,
}

impl Bundle {
    pub(super) fn new(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            pem: LastGood::new(Vec::new(), "keeping the previous CAs of the object store"),
        }
    }

    /// The newest content that holds a certificate.
    pub(super) fn current(&self) -> Vec<u8> {
        self.pem.reload(|last| match credentials::read(&self.path) {
            Ok(pem) if pem == last || certificates(&pem).is_some() => Ok(pem),
            // `config` warns that the setting is ignored.
            _ if last.is_empty() => Ok(last),
            Ok(_) => Err(format!("{} contains no certificate", self.path.display())),
            Err(error) => Err(error),
        })
    }
}

/// Trusts the CAs of the system, of the settings and of the `bundle`. An endpoint without TLS (`is_plain`) needs none.
pub(super) fn config(
    settings: &Settings,
    bundle: &[u8],
    is_plain: bool,
) -> Result<ClientConfig, RegisterError> {
    let is_on = |key| settings.option(key, "write true or false", parse_bool) == Some(true);
    let file = |_: &str| certificates(bundle);
    let text = |text: &str| certificates(text.as_bytes());
    let bundle = settings.option("ca_bundle", "specify a readable file in PEM format", file);
    let proxy = settings.option("proxy_ca_certificate", "write it in PEM format", text);
    let named: Vec<_> = bundle.into_iter().chain(proxy).flatten().collect();
    let accepts_all = is_on("allow_invalid_certificates");
    let alone = |text: &str| parse_bool(text).filter(|is_on| !is_on || !named.is_empty());
    let remedy = "write true, and put your own CAs in AWS_CA_BUNDLE";
    let is_alone = settings.option("disable_system_certificates", remedy, alone) == Some(true);
    let mut roots = match tls::roots(None) {
        Ok(roots) if !is_alone => roots,
        Err(error) if named.is_empty() && !accepts_all && !is_plain => return Err(error),
        _ => RootCertStore::empty(),
    };
    roots.add_parsable_certificates(named.iter().cloned());
    if named.is_empty() && !accepts_all {
        return tls::client(roots);
    }
    let mut config = tls::client(RootCertStore::empty())?;
    let trusted = Trusted {
        roots,
        named,
        accepts_all,
    };
    config
        .dangerous()
        .set_certificate_verifier(verifier(trusted));
    Ok(config)
}

fn certificates(pem: &[u8]) -> Option<Vec<CertificateDer<'static>>> {
    let found: Vec<_> = CertificateDer::pem_slice_iter(pem).flatten().collect();
    (!found.is_empty()).then_some(found)
}

#[derive(Debug)]
struct Trusted {
    roots: RootCertStore,
    /// The certificates in the settings.
    named: Vec<CertificateDer<'static>>,
    accepts_all: bool,
}

impl Trust for Trusted {
    fn verify(&self, chain: &Chain<'_>, name: &ServerName<'_>) -> Result<(), Error> {
        if self.accepts_all {
            return Ok(());
        }
        let parsed = match chain.verify_issuer(&self.roots) {
            // `openssl req -x509` marks a self-signed certificate as a CA. rustls refuses that for a server, after checking the
            // dates. The user has named this very certificate, so it counts.
            Err(Error::InvalidCertificate(CertificateError::Other(_)))
                if self.named.contains(chain.certificate) =>
            {
                ParsedCertificate::try_from(chain.certificate)?
            }
            verified => verified?,
        };
        verify_server_name(&parsed, name)
    }
}
