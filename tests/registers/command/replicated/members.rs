//! `streamraft members`: the cluster changes while it serves.

use serde_json::Value;

use super::service::{PEERS_SECRET, Service, member};
use super::{count_notes, under_load};

/// Starts a node whose list has only itself and `b`, and adds it.
fn add(service: &mut Service, id: &'static str) {
    service.start(id, &[("BANK_PEERS", &service.list(&["b", id]))]);
    let line = format!("$S members add ' {} ' --wait 120s", service.list(&[id]));
    (service.shell).expect(&service.in_pod(&line), 0, "is a voter");
}

fn remove(service: &mut Service, id: &str) {
    let line = service.in_pod(&format!("$S members remove {id} --wait 120s"));
    for _ in 0..2 {
        service.shell.expect(&line, 0, "can be stopped");
    }
    service.kill(id);
}

fn ids(status: &Value) -> String {
    let members = status["members"].as_array().unwrap().iter();
    members.map(|it| it["id"].as_str().unwrap()).collect()
}

#[test]
fn a_cluster_grows_replaces_a_dead_node_and_shrinks_under_writes_and_restarts_with_its_old_lists() {
    let (mut service, _) = Service::founded();
    let client = service.client_of(&["a", "b", "c", "d", "e", "f"]);
    let ((), acknowledged) = under_load(&client, |_| {
        add(&mut service, "d");
        add(&mut service, "e");
        service.await_status("leading", |it| ids(it) == "abcde");
        service.kill("c");
        add(&mut service, "f");
        remove(&mut service, "c");
        service.eventually(&service.in_pod("$S transfer b"), 0, "b leads");
        remove(&mut service, "b");
        remove(&mut service, "d");
    });
    assert_eq!(count_notes(&service), acknowledged);
    for id in ["a", "e", "f"] {
        let log = service.shell.read(&format!("{id}.log"));
        assert_eq!(log.matches("the program has started").count(), 1, "{log}");
        service.kill(id);
    }

    // None of the three lists names another member.
    service.start("a", &[]);
    for id in ["e", "f"] {
        service.start(id, &[("BANK_PEERS", &service.list(&["b", id]))]);
    }
    let status = service.await_status("leading", |it| ids(it) == "aef");
    let list = service.list(&["a", "e", "f"]);
    assert_eq!(status["peers"], list);
    assert!(
        member(&status, "e")["state_bytes"].as_u64() > Some(0),
        "{status:#}"
    );
    for key in ["log_bytes", "free_bytes"] {
        assert!(member(&status, "e")[key].as_u64() > Some(0), "{status:#}");
    }
    assert_eq!(count_notes(&service), acknowledged);
    let one = service.list(&["f"]);
    let line = format!("$S status --name bank --peers {one} --peers-secret {PEERS_SECRET}");
    let table = service.eventually(&line, 0, "The peer list of a, e, f is outdated");
    assert!(table.contains(&list), "{table}");
    service.eventually(&service.in_pod("$S transfer e"), 0, "e leads");
    service.eventually(&service.in_pod("$S backup nightly"), 0, "checksum");

    service.kill("a");
    service.start("a", &[("BANK_PEERS", &list)]);
    service.await_status("leading", |it| {
        member(it, "a")["outdated_list"] == false && ids(it) == "aef"
    });
}

#[test]
fn a_change_that_cannot_work_is_refused_with_its_reason() {
    let (mut service, _) = Service::founded();
    service.start(
        "d",
        &[
            ("BANK_PEERS", &service.list(&["d"])),
            ("BANK_NEW_CLUSTER", "always"),
        ],
    );
    let own = format!("BANK_PEERS={} $S status", service.list(&["d"]));
    service.eventually(&service.in_pod(&own), 0, "The only node");
    service.kill("c");
    service.await_status("node_silent", |it| member(it, "a")["unreachable"][0] == "c");
    for (arguments, reason) in [
        (
            format!("add {}", service.list(&["d"])),
            "belongs to another cluster",
        ),
        (
            format!("add {} --wait 200ms", service.list(&["e"])),
            "the new node must run",
        ),
        (
            format!(
                "add {} --wait 200ms",
                service.list(&["a"]).replace("a=", "e=")
            ),
            "correct the peer list",
        ),
        ("add e".to_owned(), "expected HOST:PORT"),
        ("add e=0.0.0.0:7000".to_owned(), "wildcard"),
        ("remove x".to_owned(), "\"x\" is not a member"),
        ("remove b".to_owned(), "no majority of the remaining nodes"),
    ] {
        let line = service.in_pod(&format!("$S members {arguments}"));
        let output = service.eventually(&line, 1, reason);
        assert!(output.contains("had no effect"), "{output}");
    }
    service.await_status("node_silent", |it| ids(it) == "abc");
    remove(&mut service, "c");
    service.await_status("not_redundant", |it| ids(it) == "ab");
}
