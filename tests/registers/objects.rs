//! An object in `MinIO`, Azurite and s3rver. A stand-in plays Google Cloud, and shows the errors of an overloaded S3.

mod http;
mod settings;
mod throttling;
mod versions;

use streamraft::Register;
use streamraft::register::{Opened, check, open};
use support::objects::{Cloud, Store};

use crate::servers::{Kind, Server};
use crate::{connect, leaders, names, rules, schedules, untidy};

// The addresses contain all credentials. Otherwise the clients would ask the machine's metadata server for its
// identity.
const S3: &str = "region=eu-1&access_key_id=a&secret_access_key=hidden";
const GOOGLE: &str = r#"service_account_key={"private_key":"","private_key_id":"","client_email":"","disable_oauth":true}"#;

fn address(store: &Store, place: &str) -> String {
    format!("S3://{place}?endpoint={}&{S3}", store.url)
}

/// A stand-in for each cloud that can limit its writes, and the address of its bucket.
pub(crate) fn stand_ins() -> [(Store, String); 2] {
    let (s3, google) = (Store::start(Cloud::S3), Store::start(Cloud::Google));
    let in_s3 = address(&s3, "bucket");
    let in_google = format!("gs://bucket?{GOOGLE}&base_url={}", google.url);
    [(s3, in_s3), (google, in_google)]
}

#[tokio::test]
async fn an_object_in_minio_is_a_register() {
    let mut server = Server::start(Kind::Minio);
    a_refused_write_does_not_harm_the_next_request(&server).await;
    rules::the_check_passes(&server).await;
    rules::an_old_version_writes_nothing_after_a_deletion(&server).await;
    rules::a_late_answer_is_no_conflict(&server).await;
    leaders::the_log_names_a_server_that_hangs(&server).await;
    leaders::only_the_end_of_its_process_frees_the_place_of_a_leader(&server.address("led")).await;
    schedules::a_crash_skips_no_time_and_repeats_at_most_the_last(&server.address("timed")).await;
    names::a_silent_address_does_not_block_the_next(&server.address("named"), server.socket())
        .await;
    only_the_credentials_in_a_file_may_change(&server).await;
    untidy::a_name_that_is_in_use_is_kept(&server.address("")).await;
    untidy::all_spellings_share_one_leader(&server.address("tidy")).await;
    settings::the_variables_of_aws_work(&server);
    rules::a_confirmed_write_survives_a_crash(&mut server).await;
    an_error_has_a_cure_and_one_text(&mut server).await;
    settings::certificates_are_checked_as_the_settings_say(&mut server);
}

#[tokio::test]
async fn a_blob_in_azurite_is_a_register() {
    let mut server = Server::start(Kind::Azurite);
    rules::the_check_passes(&server).await;
    rules::an_old_version_writes_nothing_after_a_deletion(&server).await;
    rules::a_late_answer_is_no_conflict(&server).await;
    leaders::the_log_names_a_server_that_hangs(&server).await;
    leaders::only_the_end_of_its_process_frees_the_place_of_a_leader(&server.address("led")).await;
    schedules::a_crash_skips_no_time_and_repeats_at_most_the_last(&server.address("timed")).await;
    a_lease_on_the_blob_is_no_conflict(&server).await;
    settings::the_variables_of_azure_work(&server);
    rules::a_confirmed_write_survives_a_crash(&mut server).await;
    an_error_has_a_cure_and_one_text(&mut server).await;
}

async fn only_the_credentials_in_a_file_may_change(server: &Server) {
    let (file, address) = (server.folder.join("address"), server.address("rotated"));
    let write = |address: &str| std::fs::write(&file, format!("{address}\n")).unwrap();
    write(&address.replace("hidden-secret", "expired"));
    let register = Opened::from_file(&file, "orders").unwrap();
    register.read().await.expect_err("a wrong key");
    write(&address);
    let version = register.swap(None, vec![1]).await.unwrap();
    for (old, new) in [("rotated", "other"), ("us-east-1", "eu-west-1")] {
        write(&address.replace(old, new));
        let error = register.swap(None, vec![2]).await.unwrap_err().to_string();
        assert!(error.contains("other than the credentials"), "{error}");
    }
    write("");
    assert_eq!(register.read().await.unwrap().map(|it| it.version), version);
}

async fn a_refused_write_does_not_harm_the_next_request(server: &Server) {
    let (register, _) = rules::create(server, "refused").await;
    let refused = async || {
        for _ in 0..30 {
            assert_eq!(register.swap(None, vec![1]).await.unwrap(), None);
        }
    };
    tokio::join!(refused(), refused());
}

async fn a_lease_on_the_blob_is_no_conflict(server: &Server) {
    let (register, version) = rules::create(server, "leased").await;
    let lease = "votes/leased?comp=lease";
    let forever = ("x-ms-lease-duration", "-1");
    server.ask("PUT", lease, &[("x-ms-lease-action", "acquire"), forever]);
    let error = register.swap(version.clone(), vec![1]).await.unwrap_err();
    assert!(error.to_string().contains("break the lease"), "{error}");
    server.ask("PUT", lease, &[("x-ms-lease-action", "break")]);
    assert!(register.swap(version, vec![1]).await.unwrap().is_some());
}

/// A replica takes another text for another cause, and logs it.
async fn an_error_has_a_cure_and_one_text(server: &mut Server) {
    let (_, version) = rules::create(server, "failing").await;
    let fails = async |address: &str, cure: &str| {
        let register = open(address, "orders").unwrap();
        let error = register.read().await.unwrap_err().to_string();
        for before in [None, version.clone()] {
            let again = register.swap(before, vec![1]).await.unwrap_err();
            assert_eq!(again.to_string(), error);
        }
        assert!(error.contains(cure) && !error.contains("hidden"), "{error}");
    };
    let address = server.address("failing");
    fails(&address.replace("votes", "notes"), "create the bucket").await;
    fails(
        &address.replace("_key=", "_key=AAAA"),
        "check the credentials",
    )
    .await;
    fails(&address.replace("http:", "https:"), "write http://").await;
    server.freeze();
    fails(&format!("{address}&timeout=50ms"), "timed out").await;
    server.crash();
    fails(&address, "check that the server is running").await;
    fails(&address, &server.socket().to_string()).await;
}

#[tokio::test]
async fn a_store_without_conditions_has_no_leader_and_fails_the_check() {
    let server = Server::start(Kind::S3rver);
    leaders::nobody_leads_without_conditions(&server).await;
    let registers = connect(&server.address("orders"));
    for (writers, rule) in [
        (1, "a swap without a version must write nothing"),
        (2, "exactly one of several concurrent writers must create"),
    ] {
        let checked = check(&registers[..writers], async || server.delete("orders")).await;
        let error = checked.unwrap_err().to_string();
        assert!(error.contains(rule), "{error}");
        server.delete("orders");
    }
}

/// The stand-in for S3 answers a write to a deleted object as Amazon does, and `MinIO` does not.
#[tokio::test]
async fn an_object_at_amazon_or_google_is_a_register() {
    for (cloud, address) in [
        (Cloud::S3, format!("s3://bucket/some/orders?{S3}&endpoint=")),
        (Cloud::Google, format!("gs://bucket?{GOOGLE}&base_url=")),
    ] {
        let store = Store::start(cloud);
        let registers = connect(&(address + &store.url));
        let checked = check(&registers[..3], async || store.clear()).await;
        checked.unwrap_or_else(|error| panic!("{cloud:?}: {error}"));
        let server = registers[0].server().unwrap();
        assert_eq!(format!("http://{server}"), store.url);
    }
}

#[tokio::test]
async fn an_error_never_looks_like_a_conflict_or_a_missing_value() {
    let store = Store::start(Cloud::S3);
    let register = open(&address(&store, "bucket"), "orders").unwrap();
    // From now on, the register knows the store, and a swap is a single request.
    register.swap(None, vec![0]).await.unwrap();
    store.clear();
    for (status, code) in [
        (403, "AccessDenied"),
        (409, "ConditionalRequestConflict"),
        (500, "InternalError"),
        (503, "SlowDown"),
        (504, "GatewayTimeout"),
    ] {
        let old = " \"0\"".to_owned();
        store.fail(status, code);
        register.read().await.expect_err(code);
        for before in [None, Some(old)] {
            store.fail(status, code);
            let error = register
                .swap(before, vec![1])
                .await
                .expect_err(code)
                .to_string();
            assert!(
                error.contains(code) && !error.contains("hidden") && !error.contains('\n'),
                "{error}"
            );
        }
    }
    assert_eq!(register.read().await.unwrap(), None, "nothing was written");
    store.fail(403, "AccessDenied");
    let error = register.read().await.unwrap_err().to_string();
    assert!(error.contains("s3:ListBucket"), "{error}");
}
