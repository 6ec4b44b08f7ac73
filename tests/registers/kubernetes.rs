//! A Lease in Kubernetes, on a real API server. A stand-in shows the errors of an overloaded one.

use std::process::Stdio;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use streamraft::register::open;
use streamraft::{Register, Replica};
use support::folder::Folder;
use support::kubernetes::{Api, Fault};
use support::program::own_test;
use support::sample::sample;
use tokio::time::sleep;

use crate::servers::{Guarded, Kind, Server, installed};
use crate::{client_go, leaders, names, refusal, rules, schedules, untidy};

/// The limit of every wait. Nothing takes that long, even on a busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);

pub(crate) const LEASE: &str = "/apis/coordination.k8s.io/v1/namespaces/shop/leases/orders";

pub(crate) fn address(api: &Api) -> String {
    format!("{}/shop/orders", api.url.replace("http:", "kubernetes:"))
}

/// Runs `kubectl` against the stand-in, and returns its output.
pub(crate) fn kubectl(api: &Api, folder: &Folder, arguments: &[&str]) -> String {
    // `kubectl` gets only this server, and none of this machine's settings and caches.
    let settings = folder.join("kubeconfig");
    let clusters = json!([{ "name": "a", "cluster": { "server": api.url } }]);
    let contexts = json!([{ "name": "a", "context": { "cluster": "a", "namespace": "shop" } }]);
    let config = json!({ "current-context": "a", "clusters": clusters, "contexts": contexts });
    std::fs::write(&settings, config.to_string()).unwrap();
    let mut command = installed("kubectl");
    command.env("HOME", folder.join("home"));
    command.current_dir(support::root());
    command.arg("--kubeconfig").arg(settings).args(arguments);
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    assert!(
        output.status.success(),
        "{arguments:?}: {}",
        text(&output.stderr)
    );
    text(&output.stdout)
}

#[tokio::test]
async fn a_lease_is_a_register() {
    if std::env::var_os("ORDERS_REGISTER").is_some() {
        let replica = Replica::from_env("ORDERS").unwrap();
        let ended = replica.run(std::future::pending::<()>(), Replica::stop_signal());
        return ended.await.unwrap();
    }
    let mut server = Server::start(Kind::Kubernetes);
    rules::the_check_passes(&server).await;
    rules::an_old_version_writes_nothing_after_a_deletion(&server).await;
    rules::a_late_answer_is_no_conflict(&server).await;
    leaders::the_log_names_a_server_that_hangs(&server).await;
    leaders::only_the_end_of_its_process_frees_the_place_of_a_leader(&server.address("led")).await;
    untidy::a_name_that_is_in_use_is_kept(&server.address("untidy")).await;
    names::a_silent_address_does_not_block_the_next(&server.address("named"), server.socket())
        .await;
    schedules::a_crash_skips_no_time_and_repeats_at_most_the_last(&server.address("timed")).await;
    a_value_need_not_be_text(&server).await;
    kubectl_shows_the_leader_and_a_blank_lease_has_no_value(&server).await;
    a_foreign_lease_and_missing_rights_have_a_cure(&server).await;
    client_go::a_replica_waits_for_a_holder_and_releases_the_lease(&server).await;
    replicas_share_a_lease_that_names_the_leader(&server).await;
    rules::a_confirmed_write_survives_a_crash(&mut server).await;
}

/// Creates a Lease from a manifest.
pub(crate) fn create(server: &Server, name: &str, spec: &Value) {
    let lease = json!({
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": { "name": name, "labels": { "app": "shop" } },
        "spec": spec,
    });
    std::fs::write(server.folder.join("lease.json"), lease.to_string()).unwrap();
    server.kubectl("create --validate=false -f lease.json");
}

async fn a_value_need_not_be_text(server: &Server) {
    let register = open(&server.address("witness"), "orders").unwrap();
    let version = register.swap(None, vec![0, 255]).await.unwrap();
    let found = register.read().await.unwrap().unwrap();
    assert_eq!((Some(found.version), found.value), (version, vec![0, 255]));
}

async fn kubectl_shows_the_leader_and_a_blank_lease_has_no_value(server: &Server) {
    create(server, "orders", &json!({}));
    let register = open(&server.address("orders"), "orders").unwrap();
    assert_eq!(register.read().await.unwrap(), None, "a leader may run");

    let swapped = register.swap(None, sample("store/record.json")).await;
    swapped.unwrap().expect("no value");
    assert_eq!(register.swap(None, vec![1]).await.unwrap(), None);
    let shown = server.kubectl("get lease orders");
    assert!(shown.contains("orders-1.0a1b2c3d"), "{shown}");
    let lease = server.kubectl("get lease orders -o yaml");
    for part in [
        "app: shop",
        "leaseDurationSeconds: 30",
        "leaseTransitions: 1",
        "renewTime: ",
    ] {
        assert!(lease.contains(part), "{part}: {lease}");
    }
}

#[tokio::test]
async fn an_error_never_looks_like_a_conflict() {
    let api = Api::start();
    let register = open(&address(&api), "orders").unwrap();
    for status in [401, 429, 500, 504] {
        api.fail(Fault::Refused(status));
        register.swap(None, vec![1]).await.expect_err("refused");
        assert_eq!(register.read().await.unwrap(), None);
    }
    // The write took effect, although the answer was an error. So the same write now finds another version.
    api.fail(Fault::Done(500));
    register.swap(None, vec![1]).await.expect_err("no answer");
    assert_eq!(register.swap(None, vec![1]).await.unwrap(), None);
    assert_eq!(register.read().await.unwrap().unwrap().value, [1]);
}

#[tokio::test]
async fn an_overloaded_server_gets_its_pause_but_not_forever() {
    let api = Api::start();
    let register = open(&address(&api), "orders").unwrap();
    let (began, pause) = (Instant::now(), Duration::from_secs(5));
    api.fail(Fault::Overloaded(u64::MAX));
    register.swap(None, vec![1]).await.expect_err("refused");
    match register.read().await {
        Ok(_) => assert!(began.elapsed() >= pause),
        Err(error) => assert!(error.to_string().contains("429"), "{error}"),
    }
    tokio::time::pause();
    tokio::time::advance(pause).await;
    tokio::time::resume();
    assert_eq!(register.read().await.unwrap(), None);
}

#[tokio::test]
async fn only_a_verb_that_was_never_allowed_asks_for_a_role() {
    let api = Api::start();
    let register = open(&address(&api), "orders").unwrap();
    register.read().await.unwrap();
    for cure in ["give the service account", "may be starting"] {
        api.fail(Fault::Refused(403));
        let error = register.swap(None, vec![1]).await.unwrap_err().to_string();
        assert!(error.contains(cure), "{error}");
        register.swap(None, vec![1]).await.unwrap();
    }
}

/// A witness reads in this way. Only replicas share a Lease with other programs.
async fn a_foreign_lease_and_missing_rights_have_a_cure(server: &Server) {
    create(server, "foreign", &json!({ "holderIdentity": "other" }));
    let error = refusal(&server.address("foreign")).await;
    assert!(error.contains("choose another name"), "{error}");

    let elsewhere = server.address("orders").replace("votes", "default");
    let register = open(&elsewhere, "orders").unwrap();
    let error = register.swap(None, vec![1]).await.unwrap_err().to_string();
    assert!(error.contains("get, create and update"), "{error}");
}

/// Waits until the Lease's record meets this condition. Returns the number of the replica that the Lease names.
async fn leader(server: &Server, holds: impl Fn(&Value) -> bool) -> usize {
    let began = Instant::now();
    loop {
        let lease = server.kubectl("get lease shared -o json");
        let lease: Value = serde_json::from_str(&lease).unwrap();
        let record = lease["metadata"]["annotations"]["streamraft/value"].as_str();
        let record: Value = record.map_or(Value::Null, |text| serde_json::from_str(text).unwrap());
        // The id of a replica begins with its ORDERS_ID.
        let holder = lease["spec"]["holderIdentity"].as_str().unwrap_or_default();
        if let Some(number) = holder.get(1..2)
            && holds(&record)
        {
            assert_eq!(record["leader"]["id"], holder);
            return number.parse().unwrap();
        }
        assert!(began.elapsed() < PATIENCE, "{lease}");
        sleep(Duration::from_millis(500)).await;
    }
}

async fn replicas_share_a_lease_that_names_the_leader(server: &Server) {
    leaders::prepare(&server.address("shared")).await;
    let start = |number| {
        Guarded::start(
            own_test(module_path!(), "a_lease_is_a_register")
                .env("ORDERS_REGISTER", server.address("shared"))
                .env("ORDERS_ID", format!("r{number}"))
                .stdout(Stdio::null()),
        )
    };
    let mut replicas: Vec<_> = (0..3).map(start).collect();
    // From then on, the others may take over at once.
    let first = leader(server, |record| {
        record["members"]
            .as_array()
            .is_some_and(|members| members.len() == 2)
    })
    .await;
    replicas.remove(first);
    let killed = Instant::now();
    let name = format!("r{first}.");
    let next = leader(server, |record| {
        let leader = record["leader"]["id"].as_str();
        leader.is_some_and(|leader| !leader.starts_with(&name))
    });
    println!(
        "{} leads {:?} after {name} was killed",
        next.await,
        killed.elapsed()
    );
}
