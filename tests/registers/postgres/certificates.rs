//! TLS, compared with `psql`.

use std::fs;
use std::path::Path;
use std::process::Command;

use example_support::reserved_port::ReservedPort;
use streamraft::Register;
use streamraft::register::open;
use support::folder::Folder;
use support::postgres::Server;
use support::{PATIENCE, until_async};
use tokio_postgres::Client;

use super::{assert_cure, count, listen_on, run, session};
use crate::servers::installed;

const ISSUER: Option<&str> = Some("was not issued by");
const NAME: Option<&str> = Some("a name that is in the certificate");
const UNFIT: Option<&str> = Some("a new certificate");
const EXPIRED: Option<&str> = Some("renew");

/// The server's certificate, the host, `sslmode`, `sslrootcert`, and a part of the error.
const CASES: &[(&str, &str, &str, &str, Option<&str>)] = &[
    ("modern", "localhost", "verify-full", "root", None),
    ("modern", "127.0.0.1", "verify-ca", "root", None),
    ("modern", "127.0.0.1", "verify-full", "root", NAME),
    ("modern", "localhost", "require", "other_root", ISSUER),
    ("own", "localhost", "require", "", None),
    ("own", "127.0.0.1", "verify-ca", "own", None),
    ("own", "localhost", "verify-full", "own", None),
    ("own", "127.0.0.1", "verify-full", "own", NAME),
    ("own", "localhost", "verify-ca", "root", ISSUER),
    ("own", "localhost", "verify-ca", "own_v1", ISSUER),
    ("own_v1", "localhost", "verify-full", "own_v1", None),
    ("plain", "localhost", "disable", "", Some("sslmode=require")),
    ("plain", "localhost", "allow", "", None),
    ("plain", "localhost", "prefer", "", None),
    ("plain", "localhost", "require", "", None),
    ("plain", "127.0.0.1", "require", "root", None),
    ("plain", "127.0.0.1", "verify-ca", "root", None),
    ("plain", "localhost", "verify-full", "root", None),
    ("plain", "127.0.0.1", "verify-full", "root", NAME),
    (
        "plain",
        "localhost",
        "verify-full",
        "",
        Some("sslrootcert=/"),
    ),
    ("plain", "localhost", "require", "other_root", ISSUER),
    ("plain", "localhost", "verify-ca", "plain", ISSUER),
    ("by_middle", "localhost", "verify-full", "root", None),
    ("by_middle", "localhost", "verify-ca", "middle", ISSUER),
    ("alone", "localhost", "verify-full", "bundle", None),
    ("alone", "localhost", "verify-ca", "root", ISSUER),
    ("number", "127.0.0.1", "verify-full", "root", None),
    ("number", "localhost", "verify-full", "root", NAME),
    ("other_name", "localhost", "verify-full", "root", NAME),
    ("expired", "localhost", "require", "", None),
    ("expired", "localhost", "verify-ca", "root", EXPIRED),
    ("by_old_root", "localhost", "verify-ca", "old_root", EXPIRED),
    ("by_number", "localhost", "verify-ca", "root", UNFIT),
    ("for_clients", "localhost", "verify-ca", "root", UNFIT),
    ("for_signing", "localhost", "verify-ca", "root", UNFIT),
    ("by_narrow", "localhost", "verify-ca", "root", UNFIT),
];

/// Changes settings of the running server.
async fn set(admin: &Client, settings: &[(&str, &str)]) {
    for (name, value) in settings {
        run(admin, &format!("alter system set {name} = '{value}'")).await;
    }
    run(admin, "select pg_reload_conf()").await;
    for (name, value) in settings {
        let row = format!("current_setting('{name}') it where it = '{value}'");
        until_async(PATIENCE, async || count(admin, &row).await == 1).await;
    }
}

async fn present(admin: &Client, name: &str) {
    let (file, key) = (format!("../{name}.crt"), format!("../{name}.key"));
    set(admin, &[("ssl_cert_file", &file), ("ssl_key_file", &key)]).await;
}

async fn compare(server: &Server, address: &str, cure: Option<&str>) {
    let mut psql = server.command("psql");
    let psql = psql.args(["-Xwc", "", address]).output().unwrap();
    assert_eq!(psql.status.success(), cure.is_none(), "{address}: {psql:?}");
    match cure {
        Some(cure) => assert_cure(address, cure).await,
        None => drop(
            open(address, "orders")
                .unwrap()
                .read()
                .await
                .expect(address),
        ),
    }
}

fn create_certificates(server: &Server) {
    let mut script = Command::new("sh");
    script.args(["-c", include_str!("certificates.sh")]);
    let made = script.current_dir(&*server.folder).output().unwrap();
    assert!(made.status.success(), "{made:?}");
}

#[tokio::test]
async fn direct_tls_works_and_the_cas_of_the_system_rule_out_plain_text() {
    // The user `postgres` may have no access to the build directory.
    let (copy, initdb) = (Folder::new(), installed("initdb"));
    let prefix = Path::new(initdb.get_program()).ancestors().nth(2).unwrap();
    let mut command = Command::new("cp");
    command
        .arg("-a")
        .args(["bin", "lib", "share"].map(|it| prefix.join(it)));
    assert!(command.arg(&*copy).status().unwrap().success());
    let reserved = ReservedPort::new().unwrap();
    let server = Server::with_programs(copy.join("bin"), &listen_on(&reserved));
    let address = format!("postgres://test@{}/postgres", reserved.address());
    for mode in ["", "&sslmode=prefer"] {
        let address = format!("{address}?sslrootcert=system{mode}");
        assert_cure(&address, "does not support TLS").await;
    }

    let admin = session(&address).await;
    create_certificates(&server);
    server.take_folder();
    present(&admin, "plain").await;
    set(&admin, &[("ssl", "on")]).await;
    let direct = format!("{address}?sslnegotiation=direct");
    compare(&server, &format!("{direct}&sslmode=require"), None).await;
    let error = open(&direct, "orders").unwrap_err().to_string();
    assert!(error.contains("sslmode=require"), "{error}");

    // The system's `psql` may be too old for these options.
    let folder = server.folder.display();
    compare(&server, &format!("{address}?require_auth=!gss"), None).await;
    let socket = format!(
        "host={folder} port={} user=test dbname=postgres",
        reserved.address().port()
    );
    for mode in ["require", "verify-full sslrootcert=/missing"] {
        compare(&server, &format!("{socket} sslmode={mode}"), None).await;
    }
    let uncertified = Some("without a client certificate");
    let anonymous = format!("{address}?sslcertmode=require");
    let certified = format!("{anonymous}&sslcert={folder}/client.crt&sslkey={folder}/client.key");
    compare(&server, &certified, uncertified).await;
    set(&admin, &[("ssl_ca_file", "../root.crt")]).await;
    compare(&server, &certified, None).await;
    compare(&server, &anonymous, uncertified).await;
    compare(
        &server,
        &format!("{certified}&sslmode=disable"),
        uncertified,
    )
    .await;
}

#[tokio::test]
async fn tls_checks_what_psql_checks() {
    let reserved = ReservedPort::new().unwrap();
    let port = reserved.address().port();
    let server = Server::require(&format!("-c listen_addresses=127.0.0.1 -p {port}"));
    let admin = session(&format!("postgres://test@127.0.0.1:{port}/postgres")).await;
    create_certificates(&server);
    let rules = "hostssl all test all trust\nhostssl all holder all cert";
    fs::write(server.folder.join("data/pg_hba.conf"), rules).unwrap();
    server.take_folder();
    set(&admin, &[("ssl", "on")]).await;

    let folder = server.folder.display();
    for &(certificate, host, mode, roots, cure) in CASES {
        present(&admin, certificate).await;
        let mut address = format!(
            "postgres://test:secret@{host}:{port}/postgres?application_name={certificate}&sslmode={mode}"
        );
        if !roots.is_empty() {
            address += &format!("&sslrootcert={folder}/{roots}.crt");
        }
        compare(&server, &address, cure).await;
    }

    // The system does not trust this CA, so a check of any kind fails.
    present(&admin, "modern").await;
    let system = format!("postgres://test@localhost:{port}/postgres?sslrootcert=system");
    assert_cure(&system, "the system does not trust").await;

    // A client's certificate stands in for the password.
    present(&admin, "plain").await;
    run(&admin, "create user holder superuser").await;
    set(&admin, &[("ssl_ca_file", "../root.crt")]).await;
    let holder = format!(
        "postgres://holder@localhost:{port}/postgres?sslmode=verify-full&sslrootcert={folder}/root.crt"
    );
    let with =
        |file, key| format!("{holder}&sslcert={folder}/{file}.crt&sslkey={folder}/{key}.key");
    for version in ["TLSv1.3", "TLSv1.2"] {
        set(&admin, &[("ssl_max_protocol_version", version)]).await;
        compare(&server, &with("client", "client"), None).await;
        compare(&server, &holder, Some("sslcert=")).await;
        compare(&server, &with("number", "number"), Some("sslcert=")).await;
    }
    let error = open(&with("client", "number"), "orders").unwrap_err();
    assert!(error.to_string().contains("does not match"), "{error}");

    // A renewed certificate needs no restart.
    let register = open(&with("own_v1", "own_v1"), "orders").unwrap();
    assert_eq!(register.server(), Some(&*format!("localhost:{port}")));
    register.read().await.expect_err("an unknown issuer");
    for kind in ["crt", "key"] {
        let file = |name| format!("{folder}/{name}.{kind}");
        fs::rename(file("client"), file("own_v1")).unwrap();
    }
    register.read().await.unwrap();

    let (log, _guard) = support::traces::listen(tracing::Level::WARN);
    fs::remove_file(format!("{folder}/own_v1.key")).unwrap();
    register.close_idle_connections();
    register
        .read()
        .await
        .expect("the renewed files still count");
    assert_eq!(log.count("own_v1.key: No such file"), 1);
}
