//! A pod whose service account changes.

use rcgen::{CertificateParams, KeyPair};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;

use super::*;

/// Refuses a request over TLS, and returns its token.
async fn refuse(listener: &TcpListener, tls: &TlsAcceptor) -> String {
    let (stream, _) = listener.accept().await.unwrap();
    let mut stream = BufReader::new(tls.accept(stream).await.unwrap());
    let mut token = String::new();
    loop {
        let mut line = String::new();
        stream.read_line(&mut line).await.unwrap();
        if let Some(given) = line.strip_prefix("authorization: Bearer ") {
            given.trim().clone_into(&mut token);
        }
        if line.trim().is_empty() {
            break;
        }
    }
    let answer = b"HTTP/1.1 401 _\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
    stream.write_all(answer).await.unwrap();
    stream.shutdown().await.unwrap();
    token
}

/// Writes a new CA into the account, and returns a server that uses it.
fn new_ca(account: &Path) -> TlsAcceptor {
    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    let certificate = certificate.self_signed(&key).unwrap();
    fs::write(account.join("ca.crt"), certificate.pem()).unwrap();
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let tls = ServerConfig::builder_with_provider(crate::runtime::crypto::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key)
        .unwrap();
    TlsAcceptor::from(Arc::new(tls))
}

#[tokio::test]
async fn a_pod_reads_a_new_ca_and_a_new_token_and_keeps_the_last_good_ones() {
    let account = crate::test_folder::Folder::new();
    let mut tls = new_ca(&account);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    let lease = Kubernetes::at(&url, Some(&account), "shop", "orders").unwrap();
    for token in ["first", "new CA", "no CA"] {
        match token {
            "new CA" => tls = new_ca(&account),
            "no CA" => fs::write(account.join(CA), "").unwrap(),
            _ => {}
        }
        fs::write(account.join("token"), format!("{token}\n")).unwrap();
        let (read, given) = tokio::join!(lease.read(), refuse(&listener, &tls));
        assert_eq!(given, token);
        let error = read.unwrap_err().to_string();
        assert!(error.contains("check the service account"), "{error}");
    }
    fs::remove_file(account.join("token")).unwrap();
    let read = async {
        let error = lease.read().await.unwrap_err().to_string();
        assert!(error.contains("401"), "{error}");
    };
    assert_eq!(tokio::join!(read, refuse(&listener, &tls)).1, "no CA");
}
