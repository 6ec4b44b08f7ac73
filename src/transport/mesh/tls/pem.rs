//! Certificates and keys in PEM format, and where they came from.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use tokio_rustls::rustls::pki_types::pem::{Error, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::transport::mesh::error::MeshBuildError;

/// The CA, the certificate or the key of a node. `Display` names the part, and its file if it has one.
pub(super) struct Pem {
    part: &'static str,
    path: Option<PathBuf>,
    bytes: Vec<u8>,
}

impl Pem {
    pub(super) fn new(part: &'static str, bytes: &[u8]) -> Self {
        Self {
            part,
            path: None,
            bytes: tidy(bytes),
        }
    }

    #[expect(clippy::disallowed_methods, reason = "runs before the node starts")]
    pub(super) fn read(part: &'static str, path: &Path) -> Result<Self, MeshBuildError> {
        let path = path.to_owned();
        match fs::read(&path) {
            Ok(bytes) => Ok(Self {
                part,
                path: Some(path),
                bytes: tidy(&bytes),
            }),
            Err(source) => Err(MeshBuildError::Read { part, path, source }),
        }
    }

    /// All certificates in it. An error if there is none.
    pub(super) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, MeshBuildError> {
        let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.bytes).collect();
        match all {
            Ok(all) if all.is_empty() => Err(self.wrong("a certificate", &Error::NoItemsFound)),
            Ok(all) => Ok(all),
            Err(error) => Err(self.wrong("a certificate", &error)),
        }
    }

    pub(super) fn key(&self) -> Result<PrivateKeyDer<'static>, MeshBuildError> {
        PrivateKeyDer::from_pem_slice(&self.bytes)
            .map_err(|error| self.wrong("an unencrypted private key", &error))
    }

    fn wrong(&self, expected: &'static str, error: &Error) -> MeshBuildError {
        // Only the labels, because the rest may be a key, which must not get into a log.
        let labels = String::from_utf8_lossy(&self.bytes);
        let labels = labels.lines().filter_map(|line| {
            let label = line.trim().strip_prefix("-----BEGIN ")?;
            label.strip_suffix("-----").map(str::to_owned)
        });
        MeshBuildError::Pem {
            part: self.to_string(),
            expected,
            found: labels.take(SHOWN).collect(),
            problem: match error {
                Error::MissingSectionEnd { .. } => "it ends inside a section",
                Error::Base64Decode(_) => "a section is not base64",
                Error::IllegalSectionStart { .. } => "a BEGIN line is malformed",
                _ => "there is none",
            },
        }
    }
}

/// PEM text as the standard wants it. Editors save it as UTF-16, with a byte-order mark or indented, and two files that are joined
/// may have no line end between them.
fn tidy(bytes: &[u8]) -> Vec<u8> {
    let (text, ..) = encoding_rs::UTF_8.decode(bytes);
    // Each of the joined files may have its own byte-order mark.
    let text = text.replace('\u{feff}', "");
    let text = text.replace(BEGIN, &format!("\n{BEGIN}"));
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    lines
        .flat_map(|line| [line, "\n"])
        .collect::<String>()
        .into()
}

const BEGIN: &str = "-----BEGIN ";

/// How many labels of PEM sections an error shows.
const SHOWN: usize = 4;

impl fmt::Display for Pem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.part)?;
        match &self.path {
            Some(path) => write!(f, " {}", path.display()),
            None => Ok(()),
        }
    }
}
