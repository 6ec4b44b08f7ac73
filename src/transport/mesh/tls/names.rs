//! The names in a certificate, and the form that an id has there.
//!
//! Absent here: whether a certificate is trusted.

use std::fmt;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tokio_rustls::rustls::pki_types::{CertificateDer, DnsName};
use tokio_rustls::rustls::{CertificateError, Error};
use webpki::EndEntityCert;

use super::expiry::Expiry;
use super::refusal::ForeignCertificate;
use super::verify::TrustedCa;

/// The subject alternative names of a certificate that can be ids: DNS names and URIs, each as OpenSSL writes it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::transport::mesh) struct CertificateNames {
    names: Vec<String>,
    /// When the certificate expires, if that is known.
    pub(super) expiry: Option<Expiry>,
}

impl CertificateNames {
    /// Reads the first certificate of a chain. Without the CA, it is unknown which intermediates matter, so their dates are ignored.
    pub(super) fn of(chain: &[CertificateDer<'_>], ca: Option<&TrustedCa>) -> Result<Self, Error> {
        let certificate = chain.first().ok_or(Error::NoCertificatesPresented)?;
        let certificate = EndEntityCert::try_from(certificate)
            .map_err(|_| Error::InvalidCertificate(CertificateError::BadEncoding))?;
        let dns = certificate.valid_dns_names().map(dns);
        let uris = certificate
            .valid_uri_names()
            .map(|name| format!("URI:{name}"));
        let names = dns.chain(uris).collect();
        let expiry = Expiry::of(chain, ca);
        Ok(Self { names, expiry })
    }

    /// Checks that one of the names is exactly this id. `A` and `a` are the same DNS name, but two nodes.
    pub(super) fn check(&self, id: &str) -> Result<(), ForeignCertificate> {
        if self.names.contains(&dns(id)) || self.names.contains(&uri(id)) {
            return Ok(());
        }
        Err(ForeignCertificate {
            names: self.clone(),
            id: id.to_owned(),
        })
    }
}

impl fmt::Display for CertificateNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.names {
            [] => f.write_str("nobody (it has no subject alternative name of type DNS or URI, or only invalid ones, such as a DNS name with a port)"),
            names => f.write_str(&names.join(", ")),
        }
    }
}

/// The form of an id among the names of a certificate.
pub(super) fn alt_name(id: &str) -> String {
    match DnsName::try_from(id) {
        Ok(_) => dns(id),
        Err(_) => uri(id),
    }
}

fn dns(id: &str) -> String {
    format!("DNS:{id}")
}

fn uri(id: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    format!("URI:streamraft:{}", utf8_percent_encode(id, ESCAPED))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, SanType};

    use super::*;

    fn names(alt_names: Vec<SanType>) -> CertificateNames {
        let mut params = CertificateParams::default();
        params.subject_alt_names = alt_names;
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        CertificateNames::of(&[certificate.into()], None).unwrap()
    }

    fn dns_name(name: &str) -> SanType {
        SanType::DnsName(name.try_into().unwrap())
    }

    fn uri_name(name: &str) -> SanType {
        SanType::URI(name.try_into().unwrap())
    }

    #[test]
    fn a_certificate_must_contain_the_exact_id() {
        let names = names(vec![
            dns_name("a"),
            dns_name("*.b.c"),
            uri_name("c"),
            uri_name("streamraft:7"),
            uri_name("streamraft:Stra%C3%9Fe"),
            uri_name("streamraft:10.0.0.2%3A7000"),
        ]);
        for id in ["a", "7", "Straße", "10.0.0.2:7000"] {
            assert_eq!(names.check(id), Ok(()), "{id}");
        }
        for id in [
            "A",
            "a.",
            "aa",
            "x.b.c",
            "c",
            "streamraft:7",
            "77",
            "strasse",
            "",
        ] {
            let foreign = names.check(id).unwrap_err();
            assert_eq!(foreign.id, id);
        }
    }

    #[test]
    fn the_common_name_does_not_count_as_an_id() {
        let mut params = CertificateParams::default();
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, "a");
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let names = CertificateNames::of(&[certificate.into()], None).unwrap();
        assert!(names.check("a").unwrap_err().to_string().contains("nobody"));
    }

    #[test]
    fn every_id_round_trips_through_its_alternative_name() {
        for id in [
            "a",
            "orders-2",
            "A",
            "7",
            "10.0.0.2",
            "[::1]:7000",
            "Straße",
            "%41",
            "a/b?c#d",
            "*",
        ] {
            let alt_name = alt_name(id);
            let name = match alt_name.split_once(':').unwrap() {
                ("DNS", name) => dns_name(name),
                (_, name) => uri_name(name),
            };
            let names = names(vec![name]);
            assert_eq!(names.names, [alt_name]);
            assert_eq!(names.check(id), Ok(()), "{id}");
        }
    }

    #[test]
    fn reading_names_from_an_invalid_certificate_fails() {
        let nothing = CertificateDer::from(vec![1, 2, 3]);
        assert!(CertificateNames::of(&[nothing], None).is_err());
    }
}
