//! The expiry of a certificate that intermediate CAs have issued.

use std::time::SystemTime;

use rcgen::KeyPair;
use streamraft::transport::MeshTls;
use support::folder::Folder;
use support::traces::listen;
use tracing::Level;

use crate::mesh::certs::{Ca, Issued, dns};
use crate::mesh::net::*;
use crate::mesh::tls::secure;

const DAY: u64 = 24 * 60 * 60;

/// Half a day after that many days, so that the count of whole days does not change during a test.
fn in_days(days: u64) -> SystemTime {
    SystemTime::now() + Duration::from_secs(days * DAY + DAY / 2)
}

fn key() -> KeyPair {
    KeyPair::generate().unwrap()
}

/// A certificate that lasts 90 days, followed by `chain`.
fn issue(issuer: &Ca, id: u64, chain: &[&Ca]) -> Issued {
    let issued = issuer.issue([dns(id)], |it| it.not_after = in_days(90).into());
    issued.with_chain(chain)
}

fn days_left(mesh: &Mesh<u64>) -> u64 {
    mesh.certificate_expires_in().unwrap().as_secs() / DAY
}

#[tokio::test]
async fn the_expiry_is_the_earliest_among_the_certificates_that_peers_need() {
    let (root, other_root, team_key, top_key) = (Ca::new(), Ca::new(), key(), key());
    let team = |issuer: &Ca, days| issuer.intermediate("team", &team_key, in_days(days));
    let (short, renewed, long) = (team(&root, 5), team(&root, 30), team(&root, 200));
    let cross_signed = [team(&other_root, 2), team(&other_root, 200)];
    let top = root.intermediate("top", &top_key, in_days(3));
    let below_top = team(&top, 200);
    let unused = root.intermediate("unused", &key(), in_days(1));
    let expired = root.intermediate(
        "team",
        &team_key,
        SystemTime::UNIX_EPOCH + Duration::from_secs(10_000 * DAY),
    );

    #[rustfmt::skip]
    let cases: [(&str, &Ca, &[&Ca], u64); 12] = [
        ("the intermediate expires first", &root, &[&short], 5),
        ("the node's certificate expires first", &root, &[&long], 90),
        ("the upper intermediate expires first", &root, &[&below_top, &top], 3),
        ("the chain is out of order", &root, &[&top, &below_top], 3),
        ("the root is appended", &root, &[&short, &root], 5),
        ("peers ignore the dates of the CA that they trust", &top, &[&below_top, &top], 90),
        ("an unused CA is appended", &root, &[&unused, &renewed], 30),
        ("the renewed intermediate comes last", &root, &[&short, &renewed], 30),
        ("the renewed intermediate comes first", &root, &[&renewed, &short], 30),
        ("an expired intermediate is left over", &root, &[&expired, &renewed], 30),
        ("an untrusted cross-signature expires first", &root, &[&cross_signed[0], &renewed], 30),
        ("an untrusted cross-signature expires last", &root, &[&cross_signed[1], &short], 5),
    ];
    let (log, _guard) = listen(Level::WARN);
    for (case, trusted, chain, days) in cases {
        let tls = issue(&short, 1, chain).tls(&trusted.pem());
        assert_eq!(days_left(&secure(1, tls).build().unwrap()), days, "{case}");
        let warnings = log.count("the certificate expires soon, because an intermediate CA");
        assert_eq!(warnings, usize::from(days < 14), "{case}");
        assert_eq!(log.count("expires soon"), warnings, "{case}");
        log.take();
    }

    let Issued { certificate, key } = issue(&short, 1, &[&expired]);
    let loaded = MeshTls::from_pem(
        root.pem().as_bytes(),
        certificate.as_bytes(),
        key.as_bytes(),
    );
    let error = loaded.unwrap_err().to_string();
    assert!(error.contains("intermediate CA"), "{error}");
}

/// Node 1 trusts its intermediate CA directly, so only its peer can know that the certificate of that CA matters.
#[tokio::test]
async fn a_peer_warns_of_an_expiring_intermediate_that_it_needs() {
    let (root, (log, _guard)) = (Ca::new(), listen(Level::WARN));
    let team = root.intermediate("team", &key(), in_days(5));
    let first = issue(&team, 1, &[&team]).tls(&(root.pem() + &team.pem()));
    let unused = root.intermediate("unused", &key(), in_days(1));
    let second = issue(&root, 2, &[&unused]).tls(&root.pem());
    let mut net = Net::of([secure(1, first), secure(2, second)]);
    net.until("a connection", Net::all_connected).await;
    let warning = "the certificate of node-1 expires soon, because an intermediate CA";
    let counts = [warning, "expires soon"].map(|text| log.count(text));
    assert_eq!(counts, [1, 1], "{:#?}", log.lines());
}

#[tokio::test(start_paused = true)]
async fn the_expiry_follows_a_renewal_of_only_the_intermediate() {
    let (folder, root, team_key) = (Folder::new(), Ca::new(), key());
    let team = |days| root.intermediate("team", &team_key, in_days(days));
    let issued = issue(&team(5), 1, &[]);
    let [ca, certificate, key] = ["ca", "crt", "key"].map(|name| folder.join(name));
    let renew = |days| std::fs::write(&certificate, issued.certificate.clone() + &team(days).pem());
    std::fs::write(&ca, root.pem()).unwrap();
    std::fs::write(&key, &issued.key).unwrap();
    renew(5).unwrap();
    let tls = MeshTls::follow_pem_files(ca, &certificate, key).unwrap();
    let mesh = secure(1, tls).build().unwrap();
    assert_eq!(days_left(&mesh), 5);
    for (days, expected) in [(30, 30), (200, 90), (7, 7)] {
        renew(days).unwrap();
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(days_left(&mesh), expected);
    }
}
