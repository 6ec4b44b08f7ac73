//! Certificates that `psql` accepts and rustls does not. The manual of Postgres makes three such forms: version 1, a server that is its
//! own CA, and a host that stands only in the common name.
//!
//! Such a certificate is translated into today's form, so that rustls still checks the chain, the dates, the purpose, the constraints and
//! the name. The issuer's signature is checked against the original.

use std::net::IpAddr;

use tokio_rustls::rustls::client::verify_server_cert_signed_by_trust_anchor;
use tokio_rustls::rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, ServerName,
    SignatureVerificationAlgorithm, UnixTime,
};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{Error, RootCertStore};
use x509_cert::der::asn1::{Ia5String, OctetString};
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, KeyUsage, SubjectAltName};
use x509_cert::{Certificate, TbsCertificate, Version};

use crate::runtime::crypto::verifier::Chain;

/// A certificate from which rustls can read the same public key. It serves nothing else.
pub(super) fn only_key(original: &CertificateDer<'_>) -> CertificateDer<'static> {
    let bare = Certificate::from_der(original).and_then(|mut certificate| {
        certificate.tbs_certificate.version = Version::V3;
        certificate.tbs_certificate.extensions = None;
        certificate.to_der()
    });
    bare.unwrap_or_else(|_| original.to_vec()).into()
}

/// A server's certificate in today's form.
#[derive(Debug)]
pub(super) struct Translated {
    certificate: CertificateDer<'static>,
    /// The part of the translation that a signature would cover.
    body: Vec<u8>,
    /// The part of the original that the issuer has signed.
    signed: Vec<u8>,
}

impl Translated {
    /// `None`: the certificate is malformed, or its key is not meant for a server.
    pub(super) fn new(original: &CertificateDer<'_>, host: &ServerName<'_>) -> Option<Self> {
        let mut certificate = Certificate::from_der(original).ok()?;
        let body = &mut certificate.tbs_certificate;
        let signed = body.to_der().ok()?;
        if let Some((_, usage)) = body.get::<KeyUsage>().ok()?
            && !(usage.digital_signature() || usage.key_encipherment() || usage.key_agreement())
        {
            return None;
        }
        let names = names(body, host)?;
        let mut extensions = body.extensions.take().unwrap_or_default();
        extensions.retain(|it| ![BasicConstraints::OID, SubjectAltName::OID].contains(&it.extn_id));
        extensions.push(Extension {
            extn_id: SubjectAltName::OID,
            critical: false,
            extn_value: OctetString::new(names.to_der().ok()?).ok()?,
        });
        (body.version, body.extensions) = (Version::V3, Some(extensions));
        Some(Self {
            body: body.to_der().ok()?,
            certificate: certificate.to_der().ok()?.into(),
            signed,
        })
    }

    /// Checks all but the name. As in `psql`, the chain must end at a root in `named`, and may lead through its other certificates.
    pub(super) fn verify(
        &self,
        named: &[CertificateDer<'_>],
        chain: &Chain<'_>,
    ) -> Result<ParsedCertificate<'_>, Error> {
        let (now, algorithms) = (chain.now, chain.algorithms.all);
        let (mut roots, mut intermediates) = (RootCertStore::empty(), chain.intermediates.to_vec());
        for certificate in named {
            match Certificate::from_der(certificate).map(|it| it.tbs_certificate) {
                Ok(body) if body.subject != body.issuer && is_ca(&body) => {
                    intermediates.push(certificate.clone());
                }
                Ok(body) if self.may_end_at(&body, now) => drop(roots.add(certificate.clone())),
                _ => {}
            }
        }
        let algorithms = Vec::from_iter(algorithms.iter().map(|it| OnOriginal(*it, self)));
        let algorithms = Vec::from_iter(
            algorithms
                .iter()
                .map(|it| it as &dyn SignatureVerificationAlgorithm),
        );
        let parsed = ParsedCertificate::try_from(&self.certificate)?;
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &roots,
            &intermediates,
            now,
            &algorithms,
        )?;
        Ok(parsed)
    }

    /// rustls trusts any root that it gets. `psql` needs one that is self-signed and valid, and a CA or the server's own certificate.
    fn may_end_at(&self, root: &TbsCertificate, now: UnixTime) -> bool {
        let [from, to] = [root.validity.not_before, root.validity.not_after]
            .map(|it| it.to_unix_duration().as_secs());
        root.subject == root.issuer
            && (from..=to).contains(&now.as_secs())
            && (is_ca(root)
                || root.version == Version::V1
                || root.to_der().is_ok_and(|it| it == self.signed))
    }
}

fn is_ca(body: &TbsCertificate) -> bool {
    matches!(body.get::<BasicConstraints>(), Ok(Some((_, constraints))) if constraints.ca)
}

/// The alternative names. As in `psql`, the first common name counts only if there is no alternative name of the host's kind.
fn names(body: &TbsCertificate, host: &ServerName<'_>) -> Option<Vec<GeneralName>> {
    let names = body.get::<SubjectAltName>().ok()?;
    let mut names = names.map(|(_, names)| names.0).unwrap_or_default();
    let is_number = matches!(host, ServerName::IpAddress(_));
    let has_kind = names.iter().any(|name| match name {
        GeneralName::IpAddress(_) => is_number,
        GeneralName::DnsName(_) => !is_number,
        _ => false,
    });
    let mut attributes = body.subject.0.iter().flat_map(|part| part.0.iter());
    if !has_kind
        && let Some(common) = attributes.find(|it| it.oid == COMMON_NAME)
        && let Ok(common) = Ia5String::new(common.value.value())
    {
        names.push(match common.as_str().parse::<IpAddr>() {
            Ok(number) => number.into(),
            Err(_) => GeneralName::DnsName(common),
        });
    }
    Some(names)
}

/// An algorithm that checks the original when it is asked about the translation. Other certificates of the chain pass through unchanged.
#[derive(Debug)]
struct OnOriginal<'a>(&'a dyn SignatureVerificationAlgorithm, &'a Translated);

impl SignatureVerificationAlgorithm for OnOriginal<'_> {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let Self(algorithm, translated) = self;
        let message = if message == translated.body {
            &translated.signed
        } else {
            message
        };
        algorithm.verify_signature(key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0.signature_alg_id()
    }
}
