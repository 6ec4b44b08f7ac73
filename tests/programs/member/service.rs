use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};

use support::process::Process;

use super::*;

/// Sends a request. Returns the status line and the body of the answer.
fn ask(at: SocketAddr, request: &str) -> (String, String) {
    let mut socket = TcpStream::connect(at).expect("it listens");
    socket.set_read_timeout(Some(PATIENCE)).expect("a socket");
    write!(
        socket,
        "{request} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n"
    )
    .expect("it listens");
    let mut answer = String::new();
    socket.read_to_string(&mut answer).expect("an answer");
    let (head, body) = answer.split_once("\r\n\r\n").expect("HTTP");
    let status = head.lines().next().unwrap_or_default();
    (status.to_owned(), body.to_owned())
}

#[test]
fn a_service_reports_health_and_finishes_its_round_on_sigterm() {
    let folder = Folder::new();
    let [peers, web] = [(); 2].map(|()| ReservedPort::new().expect("a free port"));
    let mut command = Command::new(support::program::of_example("service"));
    command
        .env("ORDERS_PEERS", format!("a={}", peers.address()))
        .env("ORDERS_DATA_DIR", &*folder)
        .env("ORDERS_ID", "a")
        .env("HTTP", web.address().to_string())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    let mut process = Process::start(&mut command);
    let mut lines = process.lines().into_iter();
    assert!(lines.next().expect("a round").ends_with("round 1 begins"));

    for (path, expected) in [
        ("/healthz", ""),
        ("/readyz", "ready\n"),
        ("/leader", "this replica does the job\n"),
    ] {
        let (status, body) = ask(web.address(), &format!("GET {path}"));
        assert_eq!((&*status, &*body), ("HTTP/1.1 200 OK", expected), "{path}");
    }
    let (_, metrics) = ask(web.address(), "GET /metrics");
    let bucket = "streamraft_leaderless_seconds_bucket{le=\"60\"} 1";
    assert!(metrics.contains(bucket), "{metrics}");
    assert!(
        metrics.contains("\nstreamraft_promise_seconds 0.5\n"),
        "{metrics}"
    );
    process.signal("TERM");
    assert!(
        lines
            .next()
            .expect("the end of it")
            .ends_with("round 1 ends")
    );
    assert_eq!(lines.next(), None, "no other round begins");
    assert!(process.wait().expect("it has ended").success());
}
