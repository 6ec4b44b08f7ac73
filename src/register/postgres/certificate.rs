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
use x509_cert::der::asn1::{Any, Ia5String, OctetString};
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::{self, Decode, Encode, TagNumber, Tagged};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, KeyUsage, SubjectAltName};
use x509_cert::{Certificate, TbsCertificate, Version};

use crate::runtime::crypto::verifier::Chain;

/// A certificate from which rustls can read the same public key. It serves nothing else.
pub(super) fn only_key(original: &CertificateDer<'_>) -> CertificateDer<'static> {
    let bare = rewrite(original, &[]).map(|(_, certificate)| certificate);
    bare.unwrap_or_else(|_| original.to_vec()).into()
}

/// The part of a certificate that its issuer has signed. x509-cert would encode some dates differently from the original.
fn signed_part(certificate: &[u8]) -> Option<Vec<u8>> {
    let parts = Vec::<Any>::from_der(certificate).ok()?;
    parts.first()?.to_der().ok()
}

/// Gives a certificate version 3 and these extensions, and returns its body and the whole. x509-cert cannot edit a certificate.
fn rewrite(original: &[u8], extensions: &[Extension]) -> der::Result<(Vec<u8>, Vec<u8>)> {
    let [version_tag, extensions_tag] =
        [0, 3].map(|number| TagNumber(number).context_specific(true));
    let mut parts = Vec::<Any>::from_der(original)?;
    let body = parts.first_mut().ok_or(der::ErrorKind::Failed)?;
    let mut fields: Vec<Any> = body.decode_as()?;
    fields.retain(|it| ![version_tag, extensions_tag].contains(&it.tag()));
    fields.insert(0, Any::new(version_tag, Version::V3.to_der()?)?);
    if !extensions.is_empty() {
        fields.push(Any::new(extensions_tag, extensions.to_vec().to_der()?)?);
    }
    *body = Any::encode_from(&fields)?;
    Ok((body.to_der()?, parts.to_der()?))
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
        let certificate = Certificate::from_der(original).ok()?;
        let body = certificate.tbs_certificate();
        if let Some((_, usage)) = body.get_extension::<KeyUsage>().ok()?
            && !(usage.digital_signature() || usage.key_encipherment() || usage.key_agreement())
        {
            return None;
        }
        let names = names(body, host)?;
        let mut extensions = body.extensions().cloned().unwrap_or_default();
        extensions.retain(|it| ![BasicConstraints::OID, SubjectAltName::OID].contains(&it.extn_id));
        extensions.push(Extension {
            extn_id: SubjectAltName::OID,
            critical: false,
            extn_value: OctetString::new(names.to_der().ok()?).ok()?,
        });
        let (body, certificate) = rewrite(original, &extensions).ok()?;
        Some(Self {
            certificate: certificate.into(),
            body,
            signed: signed_part(original)?,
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
            match Certificate::from_der(certificate).map(|it| it.tbs_certificate().clone()) {
                Ok(body) if body.subject() != body.issuer() && is_ca(&body) => {
                    intermediates.push(certificate.clone());
                }
                Ok(body) if self.may_end_at(certificate, &body, now) => {
                    drop(roots.add(certificate.clone()));
                }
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
    fn may_end_at(&self, encoded: &[u8], root: &TbsCertificate, now: UnixTime) -> bool {
        let [from, to] = [root.validity().not_before, root.validity().not_after]
            .map(|it| it.to_unix_duration().as_secs());
        root.subject() == root.issuer()
            && (from..=to).contains(&now.as_secs())
            && (is_ca(root)
                || root.version() == Version::V1
                || signed_part(encoded).is_some_and(|it| it == self.signed))
    }
}

fn is_ca(body: &TbsCertificate) -> bool {
    matches!(body.get_extension::<BasicConstraints>(), Ok(Some((_, constraints))) if constraints.ca)
}

/// The alternative names. As in `psql`, the first common name counts only if there is no alternative name of the host's kind.
fn names(body: &TbsCertificate, host: &ServerName<'_>) -> Option<Vec<GeneralName>> {
    let names = body.get_extension::<SubjectAltName>().ok()?;
    let mut names = names.map(|(_, names)| names.0).unwrap_or_default();
    let is_number = matches!(host, ServerName::IpAddress(_));
    let has_kind = names.iter().any(|name| match name {
        GeneralName::IpAddress(_) => is_number,
        GeneralName::DnsName(_) => !is_number,
        _ => false,
    });
    let mut attributes = body.subject().iter();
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio_rustls::rustls::pki_types::pem::PemObject;

    use super::*;
    use crate::runtime::crypto::provider;

    #[test]
    fn a_signature_holds_if_dates_before_2050_have_four_digit_years() {
        // A self-signed CA for `localhost`, valid in 2027. RFC 5280 forbids its form of dates, but OpenSSL accepts it.
        let pem = include_bytes!("certificate/long_dates.pem");
        let named = [CertificateDer::from_pem_slice(pem).unwrap()];
        let chain = Chain {
            certificate: &named[0],
            intermediates: &[],
            now: UnixTime::since_unix_epoch(Duration::from_secs(1_810_000_000)),
            algorithms: provider().signature_verification_algorithms,
        };
        let host = ServerName::try_from("localhost").unwrap();
        let translated = Translated::new(chain.certificate, &host).unwrap();
        assert_eq!(translated.verify(&named, &chain).err(), None);
    }
}
