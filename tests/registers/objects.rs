//! An object in MinIO, Azurite and s3rver. A stand-in plays Google Cloud, and shows the errors of an overloaded S3.

use streamraft::Register;
use streamraft::register::{check, open};
use support::objects::{Cloud, Store};

use crate::servers::{Kind, Server};
use crate::{connect, refusal, rules};

// The addresses contain all credentials. Otherwise the clients would ask the machine's metadata server for its
// identity.
const S3: &str = "region=eu-1&access_key_id=a&secret_access_key=hidden";
const GOOGLE: &str = r#"service_account_key={"private_key":"","private_key_id":"","client_email":"","disable_oauth":true}"#;

fn address(store: &Store, place: &str) -> String {
    format!("S3://{place}?endpoint={}&{S3}", store.url)
}

#[tokio::test]
async fn an_object_in_minio_is_a_register() {
    let mut server = Server::start(Kind::Minio);
    rules::a_late_answer_is_no_conflict(&server).await;
    rules::a_confirmed_write_survives_a_crash(&mut server).await;
}

#[tokio::test]
async fn a_blob_in_azurite_is_a_register() {
    let mut server = Server::start(Kind::Azurite);
    rules::the_check_passes(&server).await;
    rules::an_old_version_writes_nothing_after_a_deletion(&server).await;
    rules::a_late_answer_is_no_conflict(&server).await;
    rules::a_confirmed_write_survives_a_crash(&mut server).await;
}

#[tokio::test]
async fn the_check_names_the_rule_that_a_store_without_conditions_breaks() {
    let server = Server::start(Kind::S3rver);
    let registers = connect(&server.address("orders"));
    let checked = check(&registers, async || server.delete("orders")).await;
    let error = checked.unwrap_err().to_string();
    assert!(error.contains("a broken rule: only one of"), "{error}");
}

/// The stand-in for S3 answers a write to a deleted object as Amazon does, and MinIO does not.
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
    for (status, code) in [
        (403, "AccessDenied"),
        (409, "ConditionalRequestConflict"),
        (429, "TooManyRequests"),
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
    let error = refusal(&address(&store, "bucked/orders")).await;
    assert!(error.contains("create the bucket"), "{error}");
}
