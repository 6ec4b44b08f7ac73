//! The HTTP interface of a node, byte by byte.

use std::io::Write;
use std::net::TcpStream;

use serde_json::json;

use super::node::{Node, run, texts};
use support::folder::Folder;
use support::until;

/// The start of a request that writes a key.
const PUT: &str = "PUT /kv/k HTTP/1.1\r\nhost: x\r\n";

fn put(path: &str, headers: &str, body: &str) -> String {
    let len = body.len();
    format!("PUT {path} HTTP/1.1\r\nhost: x\r\ncontent-length: {len}\r\n{headers}\r\n{body}")
}

fn get(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nhost: x\r\n\r\n")
}

/// Runs a client command against the node at this address. Returns its status, output and errors.
fn run_at(at: &str, arguments: &[&str]) -> (Option<i32>, String, String) {
    let told = run(&[arguments, &["--at", at]].concat());
    let (out, errors) = texts(&told);
    (told.status.code(), out, errors)
}

#[test]
fn bad_http_requests_get_an_error_and_write_nothing() {
    let folder = Folder::new();
    let options = ["--max-value", "1000", "--request-timeout", "500ms"];
    let node = Node::alone(&folder, &options);
    let (long, chunk) = ("k".repeat(513), "v".repeat(1001));
    let chunked = format!("{PUT}transfer-encoding: chunked\r\n\r\n3e9\r\n{chunk}\r\n0\r\n\r\n");
    let error = |error: &str| json!({ "error": error });
    let too_large =
        |size: Option<u64>| json!({ "error": "too_large", "size": size, "limit": 1000 });
    let cases = [
        (put(&format!("/kv/{long}"), "", "v"), 400, error("bad_key")),
        (put("/kv/%ff", "", "v"), 400, error("bad_key")),
        (put("/kv/k", "", &chunk), 413, too_large(Some(1001))),
        (chunked, 413, too_large(None)),
        // The value is refused before it is sent.
        (
            format!("{PUT}content-length: 9999999999\r\n\r\n"),
            413,
            too_large(Some(9_999_999_999)),
        ),
        // The rest of the body never arrives.
        (
            format!("{PUT}content-length: 9\r\n\r\nv"),
            408,
            error("slow_body"),
        ),
        (put("/kv/k/k", "", "v"), 404, error("no_such_path")),
        (put("/kv/", "", "v"), 404, error("no_such_path")),
        (put("/session", "", ""), 405, error("bad_method")),
        (
            "DELETE /session/x HTTP/1.1\r\nhost: x\r\n\r\n".to_owned(),
            404,
            error("no_such_path"),
        ),
        (
            put("/kv/k", "session: 999\r\nserial: 1\r\n", "v"),
            410,
            error("session_expired"),
        ),
        (
            put("/kv/k", "if-match: *\r\n", "v"),
            412,
            json!({ "error": "precondition", "index": null }),
        ),
        (get("/kv/k"), 404, error("not_found")),
        // The HTTP library answers input that is not valid HTTP.
        (put("/kv/k", "x-broken: \u{1}\r\n", "v"), 400, json!({})),
        (get(&"/p".repeat(35_000)), 414, json!({})),
        ("no HTTP at all\r\n\r\n".to_owned(), 400, json!({})),
    ];
    for (request, status, told) in cases {
        let answer = node.ask(&request);
        let start: String = request.chars().take(100).collect();
        assert_eq!(answer.status, status, "{start:?}: {answer:?}");
        for (field, value) in told.as_object().into_iter().flatten() {
            assert_eq!(answer.json()[field], *value, "{start:?}: {answer:?}");
        }
    }
    let longest = put(&format!("/kv/{}", &long[1..]), "", &chunk[1..]);
    assert_eq!(node.ask(&longest).status, 200);
    let gone = node.ask(&get("/kv/k?stale"));
    assert_eq!(
        gone.status, 404,
        "none of the mistakes has written: {gone:?}"
    );
    node.end();
}

#[test]
fn an_invalid_header_is_named_in_the_error() {
    let folder = Folder::new();
    let node = Node::alone(&folder, &[]);
    for (headers, named) in [
        ("if-match: W/x\r\n", "if-match"),
        ("if-match: 1\r\nif-match: 2\r\n", "if-match"),
        ("if-match: *\r\nif-none-match: *\r\n", "if-match"),
        ("if-none-match: 7\r\n", "if-none-match"),
        ("session: 1\r\n", "session"),
        ("session: one\r\nserial: 1\r\n", "session"),
        ("serial: 1\r\n", "serial"),
        ("session: 1\r\nserial: 0\r\n", "serial"),
        ("session: 1\r\nserial: -1\r\n", "serial"),
        ("session: 1\r\nserial: 2\r\nsettled: 2\r\n", "serial"),
        ("session: 1\r\nserial: 18446744073709551616\r\n", "serial"),
        ("settled: 2\r\n", "settled"),
    ] {
        let answer = node.ask(&put("/kv/k", headers, "v"));
        let body = answer.json();
        assert_eq!(
            (answer.status, &body["error"]),
            (400, &json!("bad_header")),
            "{headers:?}"
        );
        assert_eq!(body["header"], named, "{headers:?}");
    }
    assert_eq!(node.ask(&get("/kv/k")).status, 404);
}

#[test]
fn a_session_write_is_applied_once_even_after_a_kill() {
    let folder = Folder::new();
    let options = ["--snapshot-after", "5", "--trailing", "0"];
    let mut node = Node::alone(&folder, &options);
    let opened = node.ask("POST /session HTTP/1.1\r\nhost: x\r\n\r\n");
    let session = opened.json()["session"].as_u64().unwrap();
    let put = |serial: u64, value: &str| {
        let headers = format!("session: {session}\r\nserial: {serial}\r\n");
        put("/kv/k", &headers, value)
    };
    let mut index = 0;
    for serial in 1..=12 {
        let first = node.ask(&put(serial, "a"));
        assert_eq!(first.status, 200, "{first:?}");
        index = first.json()["index"].as_u64().unwrap();
        let again = node.ask(&put(serial, "b"));
        assert_eq!(again.json(), first.json(), "what was answered before");
    }
    assert_eq!(node.ask(&put(11, "c")).json()["error"], "session_settled");
    let status = node.ask(&get("/status")).json();
    assert!(status["snapshot"].as_u64().unwrap() > session, "{status}");

    node.child.kill().unwrap();
    node.child.wait().unwrap();
    node = Node::alone(&folder, &options);
    assert_eq!(node.ask(&put(12, "d")).json()["index"], index);
    let read = node.ask(&get("/kv/k"));
    assert_eq!((read.body.as_str(), read.header("kv-version")), ("a", "12"));
    assert_eq!(read.header("etag"), format!("\"{index}\""));

    let close = format!("DELETE /session/{session} HTTP/1.1\r\nhost: x\r\n\r\n");
    for _ in 0..2 {
        let closed = node.ask(&close);
        assert_eq!(
            (closed.status, closed.json()["session"].as_u64()),
            (200, Some(session))
        );
    }
    assert_eq!(node.ask(&put(13, "e")).json()["error"], "session_expired");
    assert_eq!(node.ask(&get("/kv/k")).body, "a");
}

/// Two clients use all connections, request more than their sockets can hold, and never read. Each of them is
/// disconnected.
#[test]
fn clients_that_never_read_do_not_lock_others_out() {
    let folder = Folder::new();
    let options = ["--max-connections=2", "--request-timeout=6s"];
    let node = Node::alone(&folder, &options);
    // On an overloaded host, the write can exceed this short request timeout.
    until(
        || match node.ask(&put("/kv/long", "", &"x".repeat(1 << 20))) {
            written if written.status == 200 => Ok(()),
            written => Err(format!("{written:?}")),
        },
    );
    let mut deaf = Vec::new();
    for _ in 0..2 {
        let mut client = TcpStream::connect(node.http).unwrap();
        client
            .write_all(get("/kv/long").repeat(24).as_bytes())
            .unwrap();
        deaf.push(client);
    }
    assert_eq!(node.ask(&get("/kv/none")).status, 404);
}

#[test]
fn a_leader_that_removes_itself_can_be_killed_when_the_command_returns() {
    let folder = Folder::new();
    let mut nodes = Node::three(&folder);
    while nodes.len() > 1 {
        let leader = nodes.remove(Node::leader_of(&nodes));
        let id = leader.ask(&get("/status")).json()["id"].to_string();
        let arguments = ["members", "remove", &id, "--timeout=120s"];
        let (code, _, errors) = run_at(&leader.http.to_string(), &arguments);
        assert_eq!((code, &*errors), (Some(0), ""));
    }
    let (code, _, errors) = run_at(
        &nodes[0].http.to_string(),
        &["put", "key", "value", "--timeout=120s"],
    );
    assert_eq!(code, Some(0), "{errors}");
}

/// `tests/programs/kv/day` tests the other commands, with several nodes.
#[test]
fn operator_commands_report_what_they_did() {
    let folder = Folder::new();
    let node = Node::alone(&folder, &[]);
    let at = node.http.to_string();
    let run = |arguments: &[&str]| run_at(&at, arguments);
    run(&["put", "key", "value"]);
    let (code, out, errors) = run(&["members"]);
    assert_eq!(
        (code, &*out),
        (Some(0), "voters [1], learners []\n"),
        "{errors}"
    );
    let (code, _, errors) = run(&["members", "remove", "2"]);
    assert_eq!(
        (code, &*errors),
        (Some(1), "kv: 2 is not one of the members [1]\n")
    );
    let (code, _, errors) = run(&["members", "remove", "1"]);
    assert_eq!(code, Some(1));
    assert!(errors.contains("bad_members"), "{errors}");
    let (code, _, errors) = run(&["recover", "1"]);
    assert_eq!(code, Some(1));
    assert!(errors.contains("the majority is not lost"), "{errors}");
    let backup = folder.join("backup");
    let backup = backup.to_str().unwrap();
    let (code, out, errors) = run(&["backup", backup]);
    assert_eq!(code, Some(0), "{errors}");
    assert!(out.contains("bytes in "), "{out}");
    let (code, _, errors) = run(&["restore", backup]);
    assert_eq!(code, Some(1));
    assert!(errors.contains("the cluster is not empty"), "{errors}");
    run(&["delete", "key"]);
    assert_eq!(run(&["restore", backup]).1, "1 keys written\n");
    assert_eq!(run(&["get", "key"]).1, "value\n");
}

#[test]
fn client_commands_report_what_they_did() {
    let folder = Folder::new();
    let node = Node::alone(&folder, &[]);
    let at = node.http.to_string();
    let run = |arguments: &[&str]| run_at(&at, arguments);
    let (code, out, _) = run(&["put", "a/b %", "hello"]);
    assert_eq!(code, Some(0));
    let index = out.trim_end().strip_prefix("written by entry ").unwrap();
    assert_eq!(run(&["get", "a/b %"]).1, "hello\n");
    assert_eq!(run(&["get", "a/b %", "--stale"]).1, "hello\n");
    assert_eq!(
        run(&["put", "a/b %", "again", "--if-index", index]).0,
        Some(0)
    );
    let (code, out, errors) = run(&["put", "a/b %", "no", "--if-index", index]);
    assert_eq!((code, &*out), (Some(1), ""));
    assert!(errors.contains("\"error\":\"precondition\""), "{errors}");
    assert_eq!(run(&["put", "a/b %", "no", "--if-missing"]).0, Some(1));
    assert_eq!(run(&["get", "a/b %"]).1, "again\n");
    assert!(run(&["delete", "a/b %"]).1.starts_with("removed by entry "));
    assert!(
        run(&["delete", "a/b %"])
            .1
            .starts_with("nothing removed by entry ")
    );
    let (code, _, errors) = run(&["get", "a/b %"]);
    assert_eq!(code, Some(1));
    assert!(errors.contains("not_found"), "{errors}");
    assert!(run(&["status"]).1.contains("\"role\":\"leader\""));
    node.end();
    let (code, _, errors) = run(&["get", "k", "--timeout", "2s"]);
    assert_eq!(code, Some(1));
    assert!(errors.contains("no node answered in time"), "{errors}");
}

#[test]
fn a_follower_redirects_to_the_leader_or_answers_no_leader() {
    let folder = Folder::new();
    let mut nodes = Node::three(&folder);
    let (put, get) = (&put("/kv/k%20k", "", "v"), &get("/kv/k%20k"));
    let leader = Node::leader_of(&nodes);
    assert_eq!(nodes[leader].ask(put).status, 200);
    for (at, node) in nodes.iter().enumerate().filter(|(at, _)| *at != leader) {
        for request in [put, get] {
            let told = node.ask(request);
            assert_eq!(
                (told.status, &told.json()["error"]),
                (307, &json!("not_leader"))
            );
            assert_eq!(told.json()["leader"], leader + 1);
            let location = format!("http://{}/kv/k%20k", nodes[leader].http);
            assert_eq!(told.header("location"), location, "{at}");
        }
    }

    // A leader that is told to stop transfers leadership, so the others continue at once.
    let last = nodes.remove(leader).end();
    assert!(
        last.contains("s follower term="),
        "it leads no more: {last}"
    );
    let leader = Node::leader_of(&nodes);
    assert_eq!(nodes[leader].ask(get).body, "v");

    // A single node of three knows no leader, but can still return its own data.
    let stale = &get.replace("k%20k", "k%20k?stale");
    let mut killed = nodes.remove(leader);
    until(|| nodes[0].ask(stale).body == "v");
    killed.child.kill().unwrap();
    killed.child.wait().unwrap();
    let alone = &nodes[0];
    let told = until(|| {
        let told = alone.ask(put);
        (told.status == 503).then_some(told)
    });
    assert_eq!(
        (&told.json()["error"], told.header("retry-after")),
        (&json!("no_leader"), "1")
    );
    assert_eq!(alone.ask(get).json()["error"], "no_leader");
    assert_eq!(alone.ask(stale).body, "v");
}

#[test]
fn under_rules_1_a_restored_cluster_refuses_old_tags_and_sessions() {
    let mut earlier: Option<[String; 2]> = None;
    for _ in 0..2 {
        let folder = Folder::new();
        let node = Node::alone(&folder, &["--rules", "1"]);
        let write = |headers: &str| node.ask(&put("/kv/k", headers, "v"));
        let opened = node.ask("POST /session HTTP/1.1\r\nhost: x\r\n\r\n").json();
        let session = format!("session: {}\r\nserial: 1\r\n", opened["session"]);
        let tag = format!("if-match: {}\r\n", write(&session).header("etag"));
        if let Some(old) = earlier {
            assert_eq!(old.map(|headers| write(&headers).status), [410, 412]);
        }
        assert_eq!(write(&tag).status, 200);
        earlier = Some([session, tag]);
    }
}
