//! Replicas and programs with client-go on one Lease, on a real API server.

use std::fs;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use support::{PATIENCE, until_async};
use tokio::time::sleep;

use crate::kubernetes::create;
use crate::leaders::{Running, WORKS};
use crate::servers::{Kind, Server};

fn spec(server: &Server, name: &str) -> Value {
    let spec = server.kubectl(&format!("get lease {name} -o jsonpath={{.spec}}"));
    serde_json::from_str(&spec).unwrap()
}

fn set_holder(server: &Server, name: &str, holder: &str) {
    let patch = json!({ "spec": { "holderIdentity": holder } });
    server.kubectl(&format!("patch lease {name} --type merge -p {patch}"));
}

/// The test plays the other program, with the most absurd fields that the API server accepts.
pub(crate) async fn a_replica_waits_for_a_holder_and_releases_the_lease(server: &Server) {
    let held = json!({
        "holderIdentity": "go\nERROR", "acquireTime": "2020-01-01T00:00:00.000000Z",
        "leaseDurationSeconds": i32::MAX, "leaseTransitions": i32::MAX,
    });
    create(server, "moved", &held);
    let [mut replica, first] = ["moved", "new"].map(|it| Running::start(&server.address(it)));
    replica.says(r#""go\nERROR" holds the Lease"#).await;
    replica.has_not_worked();
    assert_eq!(spec(server, "moved"), held);
    first.says("the register had no value").await;
    let holder = spec(server, "new")["holderIdentity"].take();
    assert!(holder.as_str().is_some_and(|it| !it.is_empty()));

    set_holder(server, "moved", "");
    replica.says(WORKS).await;
    assert_eq!(spec(server, "moved")["leaseDurationSeconds"], 15);

    replica.process.signal("TERM");
    replica.process.wait();
    let released = spec(server, "moved");
    assert_eq!(released["holderIdentity"], "");
    assert_eq!(released["leaseDurationSeconds"], 1);
}

#[tokio::test]
#[ignore = "takes three minutes; tests/evidence runs it"]
async fn a_service_moves_from_client_go_and_back() {
    let server = Server::start(Kind::Kubernetes);
    tokio::join!(both_wait_for_each_other(&server), edits_by_hand(&server));
}

async fn both_wait_for_each_other(server: &Server) {
    // More than either side waits for a silent holder.
    let long = Duration::from_secs(21);
    let log = server.folder.join("client-go");
    let go_says = |text| fs::read_to_string(&log).unwrap().contains(text);
    let go_leads = async || go_says("uccessfully acquired lease");
    let mut go = server.client_go("orders", &log);
    server.kubectl("wait lease/orders --for create --timeout 120s");
    // In the second round, the Lease has a record.
    for signal in ["TERM", "STOP"] {
        let replica = Running::start(&server.address("orders"));
        replica.says("holds the Lease").await;
        sleep(long).await;
        replica.has_not_worked();
        assert!(go_leads().await && !go_says("leaderelection lost"));

        drop(go);
        let began = Instant::now();
        replica.says(WORKS).await;
        println!(
            "a replica leads {:?} after client-go was killed",
            began.elapsed()
        );
        go = server.client_go("orders", &log);
        until_async(PATIENCE, async || go_says("to acquire leader")).await;
        sleep(long).await;
        assert!(!go_leads().await);

        replica.process.signal(signal);
        let began = Instant::now();
        until_async(PATIENCE, go_leads).await;
        println!("client-go leads {:?} after SIG{signal}", began.elapsed());
        if signal == "STOP" {
            let before = replica.log().len();
            replica.process.signal("CONT");
            let news = || replica.log().split_off(before);
            until_async(PATIENCE, async || news().contains("holds the")).await;
            assert!(!news().contains(WORKS), "{}", replica.log());
        }
    }
}

async fn edits_by_hand(server: &Server) {
    crate::leaders::prepare(&server.address("edited")).await;
    let promise = [("ORDERS_PROMISE", "15s".to_owned())];
    let replica = Running::with_variables(&server.address("edited"), &promise);
    replica.says(WORKS).await;
    let shows = async |text| {
        sleep(Duration::from_secs(2)).await;
        server.kubectl("get lease edited -o yaml").contains(text)
    };
    server.kubectl("annotate lease edited streamraft/value-");
    replica.says("annotation was removed or replaced").await;
    until_async(PATIENCE, async || shows("streamraft/value").await).await;
    set_holder(server, "edited", "");
    until_async(PATIENCE, async || shows("Identity: orders").await).await;
    assert!(!replica.log().contains("no longer"), "{}", replica.log());

    set_holder(server, "edited", "early");
    replica.says("no longer leads").await;
    replica.says(r#""early" holds the Lease"#).await;
}
