//! Variables and settings of object stores, as people write them.

use std::time::{Duration, Instant};
use std::{env, fs, thread};

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};
use streamraft::Register;
use streamraft::register::open;
use support::closed_port::ClosedPort;
use support::folder::Folder;
use support::http::{Response, serve};
use support::program::own_test;

use super::{GOOGLE, S3};
use crate::kubernetes::PATIENCE;
use crate::servers::{AZURE_ACCOUNT, AZURE_KEY, Server};

/// A shared access signature for Azurite's account, which allows to read and write until the year 2999.
const SAS: &str = "sv=2019-12-12&ss=b&srt=o&sp=rw&se=2999-01-01T00:00:00Z&sig=UMaRJetTcTffIDh584Jrn%2F8LH4UvWgP71E2uPTMuafg%3D";

#[tokio::test]
#[ignore = "`read` runs it in a process of its own"]
async fn reader() {
    let Ok(address) = env::var("ORDERS_REGISTER") else {
        return;
    };
    tracing_subscriber::fmt().init();
    let opened = open(&address, "orders");
    if let (Ok(new), Ok(bundle)) = (env::var("RENEWED_CA"), env::var("AWS_CA_BUNDLE")) {
        fs::copy(new, bundle).unwrap();
    }
    match opened {
        Ok(register) => match register.read().await {
            Ok(_) => println!("read from {}", register.server().unwrap()),
            Err(error) => println!("{error}"),
        },
        Err(error) => println!("{error}"),
    }
}

/// Reads a register in a process that has only these variables, separated by `|`. Returns all that it prints.
pub(super) fn read(address: &str, variables: &str) -> String {
    // A request to any other machine, such as a metadata server, ends at this closed port.
    let closed = ClosedPort::take();
    let output = own_test(module_path!(), "reader")
        .env_clear()
        .env("ALL_PROXY", format!("http://{}", closed.address()))
        .env("NO_PROXY", "127.0.0.1")
        .env("ORDERS_REGISTER", address)
        .envs(variables.split('|').filter_map(|it| it.split_once('=')))
        .output()
        .unwrap();
    assert!(output.status.success(), "{address} {variables}: {output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[track_caller]
pub(super) fn expect(address: &str, variables: &str, part: &str) {
    let said = read(address, variables);
    let is_clean = !said.contains("hidden") && !said.contains("panicked");
    assert!(
        said.contains(part) && is_clean,
        "{address} {variables}: {said}"
    );
}

#[test]
fn a_setting_that_fits_no_request_is_named() {
    let (closed, folder) = (ClosedPort::take(), Folder::new());
    let (host, file) = (closed.address(), folder.join("token"));
    fs::write(&file, "hidden\n").unwrap();
    let s3 = "AWS_ACCESS_KEY_ID=a|AWS_SECRET_ACCESS_KEY=hidden|AWS_ENDPOINT_URL=http://HERE";
    let role = "AWS_ENDPOINT_URL=http://HERE|AWS_METADATA_ENDPOINT=http://HERE";
    let pod = &format!("{role}|AWS_CONTAINER_CREDENTIALS_FULL_URI=http://HERE");
    let azure =
        "AZURE_STORAGE_ACCOUNT_NAME=a|AZURE_ENDPOINT=http://HERE|AZURE_MSI_ENDPOINT=http://HERE";
    let app = &format!(
        "{azure}|AZURE_CLIENT_ID=a|AZURE_CLIENT_SECRET=hidden|AZURE_AUTHORITY_HOST=http://HERE"
    );
    let token = &format!("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE={}", file.display());
    let google = &format!("gs://b?{GOOGLE}");
    for (address, others, wrong) in [
        ("s3://b", s3, "AWS_ENDPOINT_URL=HERE"),
        ("s3://b", s3, "AWS_ENDPOINT_URL=me:hidden@HERE"),
        ("s3://b", s3, "AWS_ENDPOINT_URL=http://HERE/a b"),
        ("s3://b", s3, "AWS_ENDPOINT_URL_S3=http://HERE00"),
        ("s3://b", s3, "AWS_ACCESS_KEY_ID=a\nb"),
        ("s3://b", s3, "AWS_SESSION_TOKEN=hidden\nhidden"),
        ("s3://b", role, "AWS_REGION=EU (Frankfurt)"),
        ("s3://b", role, "AWS_METADATA_ENDPOINT=HERE"),
        ("s3://b", pod, token),
        ("az://b", azure, "AZURE_ENDPOINT=HERE"),
        ("az://b", azure, "AZURE_STORAGE_TOKEN=hidden\nhidden"),
        ("az://b", azure, "IDENTITY_ENDPOINT=HERE"),
        ("az://b", azure, "IDENTITY_HEADER=hidden\n"),
        ("az://b", app, "AZURE_TENANT_ID=<your tenant>"),
        ("az://b", "", "AZURE_STORAGE_CONNECTION_STRING=hidden"),
        ("az://b?use_emulator=1", "", "AZURITE_BLOB_STORAGE_URL=HERE"),
        (google, "", "GOOGLE_BASE_URL=HERE"),
    ] {
        let variables = format!("{others}|{wrong}").replace("HERE", &host.to_string());
        expect(address, &variables, wrong.split('=').next().unwrap());
    }
    let address = format!("s3://b?{S3}&endpoint={host}");
    expect(&address, "", &format!("write http://{host}"));
    let address = format!("s3://`b`?{S3}&endpoint=http://{host}");
    expect(&address, "", "a bucket name may contain");
    expect("az://b", "", "set AZURE_STORAGE_ACCOUNT");
}

#[test]
fn a_broken_credential_from_a_server_is_an_error() {
    // One response has the fields of all three clouds.
    const CREDENTIAL: &str = r#"{
        "access_token": "hidden\n", "expires_on": "32000000000", "expires_in": 3600,
        "AccessKeyId": "a", "SecretAccessKey": "hidden", "Token": "hidden\n",
        "Expiration": "2999-01-01T00:00:00Z"
    }"#;
    let url = serve(|request| Response {
        status: 200,
        body: match request.path.ends_with("/api/token") || request.path.ends_with("credentials/") {
            true => "role".to_owned(),
            false => CREDENTIAL.to_owned(),
        },
        ..Response::default()
    });
    let host = url.trim_start_matches("http://");
    let variables = format!("GCE_METADATA_HOST={host}|GCE_METADATA_IP={host}");
    for address in [
        format!("az://b?account_name=a&endpoint={url}&msi_endpoint={url}"),
        format!("s3://b?endpoint={url}&metadata_endpoint={url}"),
        format!("gs://b?base_url={url}"),
    ] {
        let said = read(&address, &variables);
        let has_remedy = said.contains("for spaces and line breaks");
        assert!(has_remedy && !said.contains("hidden"), "{address}: {said}");
    }
}

#[test]
fn an_option_of_the_client_takes_effect_or_is_reported() {
    let closed = ClosedPort::take();
    let address = format!("s3://b?{S3}&endpoint=http://{}", closed.address());
    let proxy = serve(|request| Response {
        status: 500,
        body: format!("<Code>{}</Code>", request.headers["user-agent"]),
        ..Response::default()
    });
    let proxied = format!("{address}&proxy_url={proxy}&user_agent=Shop");
    expect(&proxied, "", "Shop");
    expect(&proxied, "AWS_PROXY_EXCLUDES=127.0.0.1", "refused");
    for ignored in [
        "AWS_TIMEOUT=30",
        "AWS_HTTP2_ONLY=true",
        "AWS_ALLOW_HTTP=false",
        "AWS_ALLOW_INVALID_CERTIFICATES=maybe",
        "AWS_CA_BUNDLE=/no/file",
    ] {
        let (name, value) = ignored.split_once('=').unwrap();
        expect(&address, ignored, &format!("{name}={value:?} is ignored"));
    }
}

pub(super) fn the_variables_of_aws_work(minio: &Server) {
    let (socket, closed) = (minio.socket(), ClosedPort::take());
    let user =
        "AWS_ACCESS_KEY_ID=tester\r\n|AWS_SECRET_ACCESS_KEY= hidden-secret|AWS_SESSION_TOKEN=";
    let closed = closed.address();
    for variables in [
        format!("AWS_ENDPOINT_URL=\"http://{socket}/\"\r"),
        format!("AWS_ENDPOINT_URL={closed}|AWS_ENDPOINT_URL_S3=http://{socket}"),
        format!("AWS_ENDPOINT_URL=http://{socket}|AWS_METADATA_ENDPOINT={closed}"),
    ] {
        let variables = format!("{user}|{variables}");
        expect("s3://votes", &variables, &format!("read from {socket}"));
    }
}

pub(super) fn the_variables_of_azure_work(azurite: &Server) {
    let socket = azurite.socket();
    let (url, works) = (
        format!("http://{socket}/{AZURE_ACCOUNT}"),
        format!("read from {socket}"),
    );
    let account =
        format!("AZURE_STORAGE_ACCOUNT={AZURE_ACCOUNT}|AZURE_STORAGE_SERVICE_ENDPOINT={url}");
    let emulator = format!("AZURITE_BLOB_STORAGE_URL=http://{socket}");
    let string = "AZURE_STORAGE_CONNECTION_STRING";
    for variables in [
        format!("{account}|AZURE_STORAGE_KEY={AZURE_KEY}"),
        format!("{account}|AZURE_STORAGE_SAS_TOKEN='?{SAS}'"),
        format!(
            "{string}=\"AccountName={AZURE_ACCOUNT}; accountkey={AZURE_KEY};BlobEndpoint={url}/;\"\r"
        ),
        format!("{string}=BlobEndpoint={url};SharedAccessSignature={SAS}"),
        format!("{string}=UseDevelopmentStorage=true|{emulator}"),
        format!("AZURE_STORAGE_USE_EMULATOR=yes|{emulator}"),
        // The program keeps its own data in another account.
        format!("AZURE_STORAGE_USE_EMULATOR=yes|{emulator}|{string}=AccountName=b;AccountKey=YQ=="),
    ] {
        expect("az://votes", &variables, &works);
    }
    let address = format!("az://votes?account_name={AZURE_ACCOUNT}&endpoint={url}");
    expect(&address, &format!("AZURE_STORAGE_KEY={AZURE_KEY}"), &works);
}

/// Gives `MinIO` a certificate of a private CA, then its own one as `openssl req -x509` makes it, then two that nobody may trust.
pub(super) fn certificates_are_checked_as_the_settings_say(minio: &mut Server) {
    let address = minio.address("orders").replace("http:", "https:");
    let certs = minio.folder.join("certs");
    let bundle = format!("AWS_CA_BUNDLE={}", certs.join("ca").display());
    let key = KeyPair::generate().unwrap();
    for (has_ca, name, year, result) in [
        (true, "127.0.0.1", 2999, "read from"),
        (false, "127.0.0.1", 2999, "read from"),
        (false, "other", 2999, "not valid for name"),
        (false, "127.0.0.1", 2000, "certificate expired\n"),
    ] {
        let mut leaf = CertificateParams::new([name.to_owned()]).unwrap();
        leaf.not_after = date_time_ymd(year, 1, 1);
        let mut ca = leaf.clone();
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let root = ca.self_signed(&key).unwrap().pem();
        let leaf = leaf.signed_by(&key, &Issuer::new(ca, &key)).unwrap().pem();
        fs::write(certs.join("ca"), &root).unwrap();
        fs::write(certs.join("public.crt"), if has_ca { leaf } else { root }).unwrap();
        fs::write(certs.join("private.key"), key.serialize_pem()).unwrap();
        minio.launch();
        let (began, unchecked) = (
            Instant::now(),
            format!("{address}&allow_invalid_certificates=yes"),
        );
        loop {
            let said = read(&unchecked, "");
            if said.contains("read from") {
                break;
            }
            assert!(
                began.elapsed() < PATIENCE && !said.contains("certificate"),
                "{said}"
            );
            thread::sleep(Duration::from_millis(200));
        }
        expect(&address, "", "invalid peer certificate");
        expect(&address, &bundle, result);
        // The CA arrives only after the register was opened.
        let (late, ca) = (certs.join("late"), certs.join("ca"));
        fs::write(&late, "").unwrap();
        let renewed = format!(
            "AWS_CA_BUNDLE={}|RENEWED_CA={}",
            late.display(),
            ca.display()
        );
        expect(&address, &renewed, result);
        // The file is only half written when the register reads it again.
        fs::write(&ca, "-----BEGIN CERT").unwrap();
        let said = read(&address, &renewed);
        assert!(
            said.contains(result) && said.contains("previous CAs"),
            "{said}"
        );
    }
}
