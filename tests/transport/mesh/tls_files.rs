//! Certificates and keys that cannot be loaded. Each error names the file, its content, and the remedy.

use rcgen::{CertificateParams, KeyPair};
use streamraft::transport::{MeshBuildError, MeshTls};

use crate::mesh::certs::Ca;
use crate::mesh::tls::secure;
use support::folder::Folder;

/// The three TLS files of a node.
struct Files(Folder);

impl Files {
    fn new() -> Self {
        Self(Folder::new())
    }

    fn read(&self) -> Result<MeshTls, MeshBuildError> {
        let [ca, certificate, key] = ["ca.pem", "a.pem", "a.key"].map(|name| self.0.join(name));
        MeshTls::from_pem_files(ca, certificate, key)
    }

    fn load(&self, ca: &str, certificate: &str, key: &str) -> Result<MeshTls, MeshBuildError> {
        for (name, content) in [("ca.pem", ca), ("a.pem", certificate), ("a.key", key)] {
            std::fs::write(self.0.join(name), content).unwrap();
        }
        self.read()
    }

    /// Checks that the error contains all of these parts, and nothing of the key.
    fn assert_tells(&self, [ca, certificate, key]: [&str; 3], parts: &[&str]) {
        let error = self.load(ca, certificate, key).unwrap_err().to_string();
        for part in parts {
            assert!(error.contains(part), "{part}: {error}");
        }
        for line in key.lines().filter(|line| !line.starts_with("---")) {
            assert!(!error.contains(line), "{error}");
        }
    }
}

const NO_DER: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";

#[test]
fn an_error_names_a_missing_or_invalid_tls_file() {
    let files = Files::new();
    let ca = Ca::new();
    let good = ca.node(1);
    let (ca, certificate, key) = (&*ca.pem(), &*good.certificate, &*good.key);
    files.load(ca, certificate, key).unwrap();

    let encrypted = &key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
    let cut = &certificate[..certificate.len() / 2];
    let no_pem = "found no -----BEGIN";
    let cases: [([&str; 3], &[&str]); 9] = [
        ([ca, "", key], &["a.pem", "a certificate", no_pem]),
        ([ca, "hello", key], &["a.pem", "a certificate", no_pem]),
        (
            [ca, key, key],
            &["a.pem", "a certificate", "found PRIVATE KEY"],
        ),
        ([ca, cut, key], &["a.pem", "ends inside a section"]),
        ([ca, NO_DER, key], &["a.pem", "refused by its peers"]),
        (
            [ca, certificate, certificate],
            &["a.key", "private key", "found CERTIFICATE"],
        ),
        (
            [ca, certificate, encrypted],
            &["a.key", "found ENCRYPTED PRIVATE KEY"],
        ),
        (
            [key, certificate, key],
            &["ca.pem", "a certificate", "found PRIVATE KEY"],
        ),
        (
            [NO_DER, certificate, key],
            &["ca.pem", "cannot be used as a CA"],
        ),
    ];
    for (contents, parts) in cases {
        files.assert_tells(contents, parts);
    }

    for (name, part) in [
        ("a.key", "the key"),
        ("a.pem", "the certificate"),
        ("ca.pem", "the CA"),
    ] {
        std::fs::remove_file(files.0.join(name)).unwrap();
        let error = files.read().unwrap_err();
        assert!(matches!(error, MeshBuildError::Read { part: found, .. } if found == part));
        assert!(error.to_string().contains(name), "{error}");
    }
}

/// Files as editors save them, and as shells concatenate them.
#[test]
fn pem_files_are_read_as_people_save_them() {
    let files = Files::new();
    let (ca, old_ca) = (Ca::new(), Ca::new());
    let good = ca.node(1);
    let (certificate, key) = (&*good.certificate, &*good.key);
    let utf16 = |text: &str| -> Vec<u8> {
        let units = text.encode_utf16().flat_map(u16::to_le_bytes);
        [0xff, 0xfe].into_iter().chain(units).collect()
    };
    let joined = format!("{}{}", old_ca.pem().trim_end(), ca.pem());
    let indented = certificate.replace('\n', "\r\n    ");
    for (ca, certificate) in [
        (ca.pem(), format!("\u{feff}{certificate}")),
        // The node's own certificate comes last.
        (ca.pem(), format!("{}{certificate}", old_ca.pem())),
        (joined, indented),
    ] {
        files.load(&ca, &certificate, key).unwrap();
    }
    MeshTls::from_pem(&utf16(&ca.pem()), &utf16(certificate), &utf16(key)).unwrap();
}

/// `openssl x509 -req` creates such a certificate if no extensions are requested.
#[test]
fn a_certificate_of_version_1_gets_the_command_that_makes_a_good_one() {
    let files = [
        "-----BEGIN CERTIFICATE-----\n\
         MIIBejCCASGgAwIBAgIUEu8QoSkovLeU3FsSErorr5SpGegwCgYIKoZIzj0EAwIw\n\
         EjEQMA4GA1UEAwwHdGVzdC1jYTAgFw0yNjEyMjIwNTI1NTdaGA8yMTI2MTEyODA1\n\
         MjU1N1owEjEQMA4GA1UEAwwHdGVzdC1jYTBZMBMGByqGSM49AgEGCCqGSM49AwEH\n\
         A0IABC4SIDOhwlLHmGhgobZ6qT0OP5gSsrs6o1MULUppiB5wF7WrIb0ntFuAIPqM\n\
         8Twsw52XVhoTz0gbFkGo5Gyhq3CjUzBRMB0GA1UdDgQWBBTuXZK+qFInu3v+UlQM\n\
         TrP5ypv2tjAfBgNVHSMEGDAWgBTuXZK+qFInu3v+UlQMTrP5ypv2tjAPBgNVHRMB\n\
         Af8EBTADAQH/MAoGCCqGSM49BAMCA0cAMEQCIB8cSLJfZAvBq44k/0DVWZ/6kUkg\n\
         ozQnVNoSyvNjr/sDAiB2fNIAY+1qzejP1319/69UfnVfcsqMhB9mR4P2chl/bw==\n\
         -----END CERTIFICATE-----",
        "-----BEGIN CERTIFICATE-----\n\
         MIIBGzCBwQIUHpi2vkAHP68YCWvFf2OGfNSyY9UwCgYIKoZIzj0EAwIwEjEQMA4G\n\
         A1UEAwwHdGVzdC1jYTAgFw0yNjEyMjIwNTI1NTdaGA8yMTI2MTEyODA1MjU1N1ow\n\
         DDEKMAgGA1UEAwwBYTBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABIuv/RxBARlL\n\
         qqJkhS859dlRc49hW6hoppJJHzFZNudJFGs+mR9bX8wUpM+zvirRQVQIi5kN7kha\n\
         WClV4mE0EkswCgYIKoZIzj0EAwIDSQAwRgIhAJLU9B37PB592siBCq5Dv6OHDV4E\n\
         D4I071qk+20mG3/hAiEA2T7R44TkGA1Efi0qVMeSFLpugEbgGtus3pKFk9SFW+k=\n\
         -----END CERTIFICATE-----",
        &Ca::new().node(1).key,
    ];
    Files::new().assert_tells(files, &["a.pem", "-extfile", "subjectAltName"]);
}

#[test]
fn a_certificate_that_peers_would_refuse_is_rejected_on_load() {
    let files = Files::new();
    let (ca, other) = (Ca::new(), Ca::new());
    let good = ca.node(1);
    let (trusted, foreign) = (&*ca.pem(), &*other.pem());
    let (certificate, key) = (&*good.certificate, &*good.key);
    let unsigned = [
        "not signed by the CA",
        "ca.pem",
        "specify the CA that signed it",
    ];
    files.assert_tells([foreign, certificate, key], &unsigned);
    // The same error for a CA with another name.
    let mut params = CertificateParams::default();
    params
        .distinguished_name
        .push(rcgen::DnType::CommonName, "another");
    let another = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
    files.assert_tells([&another.pem(), certificate, key], &unsigned);
    let not_its_key = ["a.key", "does not match", "a.pem"];
    files.assert_tells([trusted, certificate, &other.node(1).key], &not_its_key);

    let says: [&[&str]; 3] = [
        &["a.pem", "expired", "create a new one, or set the clock"],
        &["a.pem", "not valid yet", "wait, or set the clock"],
        &["a.pem", "another purpose", "both client and server"],
    ];
    for ((_, bad), parts) in ca.bad(1).into_iter().zip(says) {
        files.assert_tells([trusted, &bad.certificate, &bad.key], parts);
    }
}

#[test]
fn build_rejects_a_certificate_of_another_node() {
    let error = secure(2, Ca::new().tls(1)).build().unwrap_err();
    assert!(matches!(error, MeshBuildError::ForeignId { .. }));
    for part in ["DNS:node-1", "\"node-2\"", "DNS:node-2"] {
        assert!(error.to_string().contains(part), "{error}");
    }
}
