//! `streamraft status` explains each reason for having no leader.

use std::fs;
use std::net::TcpListener;

use support::postgres::Server;

use super::{Shell, address, sql, until};
use crate::servers::{self, Kind};

const KEEP: &str = "--keep sleep 600";

#[test]
fn a_running_service_is_shown_without_its_secrets() {
    let shell = Shell::with_file();
    let _replicas = ["a", "b"].map(|id| shell.start(id, "--cron '@every 1s' true"));
    let status = shell.await_status("leading", |it| {
        it["standbys"][0]["answers"] == true && it["schedules"][0]["last_success"].is_string()
    });
    assert_eq!(status["token"].as_str().unwrap().len(), 20);
    assert_eq!(status["lifetime_seconds"], 2);
    // The address names the value, so the name of the service may be left out.
    let (_, table) = shell.run("$S status --register ./job");
    for row in [
        "service    job",
        "leader  ",
        "token  ",
        "last success ended   2",
    ] {
        assert!(table.contains(row), "{table}");
    }
    let stored = shell.read("job");
    let (_, secrets) = stored.split_once("\"words\":\"").unwrap();
    let secret = secrets.split([' ', '"']).nth(2).unwrap();
    assert!(!format!("{status}{table}").contains(secret));
}

#[test]
fn a_failed_a_hung_and_a_removed_schedule_are_shown() {
    let shell = Shell::with_file();
    let script = "if [ -e hang ]; then sleep 600; fi; [ ! -e fail ]";
    let replica = shell.start(
        "a",
        &format!("--max-attempts 1 --cron '@every 1s' -- sh -c '{script}'"),
    );
    let await_schedule = |holds: fn(&serde_json::Value) -> bool| {
        shell.await_status("leading", |it| holds(&it["schedules"][0]));
    };
    let await_text = |text| until(|| shell.run("$S status --name job").1.contains(text));
    await_schedule(|it| it["succeeded_since_watermark"] == true);
    shell.run(": > fail");
    await_schedule(|it| it["succeeded_since_watermark"] == false);
    await_text("later than the last success");
    shell.run(": > hang");
    await_schedule(|it| it["overdue_since"].is_string());
    await_text("overdue since");
    drop(replica);
    let _replica = shell.start("a", KEEP);
    await_schedule(|it| it["unknown_to_leader"] == true && it["next_due"].is_null());
    await_text("The leader does not have this schedule");
}

/// `tests/data/README.md` describes the archive.
#[test]
fn the_stored_schedule_of_an_earlier_release_is_shown() {
    let shell = Shell::with_file();
    support::sample::unpack("0d6ee5b", &shell.folder);
    let line = "$S status --register ./jobs/schedule --json";
    let status: serde_json::Value = serde_json::from_str(&shell.run(line).1).unwrap();
    let schedule = &status["schedules"][0];
    assert_eq!(schedule["last_success"], "2026-12-27T15:57:00Z");
    assert_eq!(schedule["next_due"], "2026-12-27T15:58:00Z");
    assert_eq!(schedule["unfinished_attempts"], 0);
}

#[test]
fn a_service_without_a_leader_is_explained() {
    let shell = Shell::with_file();
    shell.expect("$S status", 2, "--name");
    shell.await_status("no_value", |_| true);
    let waiting = shell.start("a", &format!("--lifetime 1h {KEEP}"));
    shell.await_status("unknown_leader", |it| it["lifetime_seconds"] == 3600);
    drop(waiting);

    let file = shell.folder.join("job");
    fs::remove_file(&file).unwrap();
    let killed = shell.start("a", KEEP);
    shell.await_status("leading", |_| true);
    drop(killed);
    shell.await_status("leader_silent", |it| it["leader"]["answers"] == false);
    let edited = shell.read("job").replace("\"free\":false", "\"free\":true");
    fs::write(&file, edited).unwrap();
    shell.await_status("unknown_leader", |_| true);

    shell.expect("$S run --name job true", 0, "");
    shell.await_status("free", |_| true);
    let text = shell.expect("$S status --name job", 1, "one-shot job has completed");
    assert!(!text.contains("Start one"), "{text}");
    shell.expect(
        "$S status --name other --register ./job",
        3,
        "register_error",
    );
}

#[test]
fn a_register_that_does_not_answer_is_explained() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let socket = silent.local_addr().unwrap();
    let shell = Shell::new(&format!("postgres://user:hunter2@{socket}/db"));
    let text = shell.expect("$S status --name job --wait 200ms", 3, "register_silent");
    drop(silent);
    let error = shell.expect("$S status --name job", 3, "register_error");
    assert!(!(text + &error).contains("hunter2"));
}

#[test]
fn a_copy_of_the_register_is_recognized() {
    let (original, copy) = (Shell::with_file(), Shell::with_file());
    let _leader = original.start("a", KEEP);
    original.await_status("leading", |_| true);
    fs::write(copy.folder.join("job"), original.read("job")).unwrap();
    copy.await_status("copied_register", |_| true);
}

#[test]
fn a_leader_that_cannot_write_or_replace_its_standby_is_explained() {
    let server = Server::require("");
    sql(
        &server,
        "create role jobs login; grant create on schema public to jobs",
    );
    let shell = Shell::new(&address(&server, "jobs"));
    let arguments = format!("--lifetime 5s {KEEP}");
    let _leader = shell.start("a", &arguments);
    shell.await_status("leading", |_| true);
    sql(&server, "revoke update on streamraft_registers from jobs");
    shell.await_status("leader_cannot_write", |_| true);
    sql(&server, "grant update on streamraft_registers to jobs");
    shell.await_status("leading", |_| true);

    // This standby dials the leader, but nobody can dial it.
    let closed = support::closed_port::ClosedPort::take();
    let hidden = format!(
        "--listen 127.0.0.1:0 --address {} {arguments}",
        closed.address()
    );
    let _standby = shell.start("b", &hidden);
    shell.await_status("standby_silent", |it| it["standbys"][0]["answers"] == false);
}

#[test]
fn another_holder_of_a_lease_is_named() {
    let server = servers::Server::start(Kind::Kubernetes);
    let shell = Shell::new(&server.address("job"));
    crate::kubernetes::create(&server, "job", &serde_json::json!({}));
    shell.expect("$S status --name job", 1, "no_value");
    shell.expect("$S check --name job", 0, "there is no value yet");
    shell.expect("$S init --name job --confirm-stopped", 0, "now has");
    shell.expect("$S status --name job", 1, "free");
    server.kubectl(r#"patch lease job --type merge -p {"spec":{"holderIdentity":"go-1"}}"#);
    shell.expect("$S status --name job", 1, "\"go-1\" holds the Lease");
    shell.await_status("foreign_holder", |_| true);
}
