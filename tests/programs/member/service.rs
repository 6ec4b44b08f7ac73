use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};

use super::*;

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // Both calls fail only if the process has already ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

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
    let child = Command::new(support::program::of_example("service"))
        .env("ORDERS_PEERS", format!("a={}", peers.address()))
        .env("ORDERS_DATA_DIR", &*folder)
        .env("ORDERS_ID", "a")
        .env("HTTP", web.address().to_string())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("a program");
    let mut process = Process(child);
    let stdout = process.0.stdout.take().expect("piped");
    let mut lines = BufReader::new(stdout).lines().map_while(Result::ok);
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
    let id = process.0.id().to_string();
    let sent = Command::new("kill").args(["-TERM", &id]).status();
    assert!(sent.expect("kill").success());
    assert!(
        lines
            .next()
            .expect("the end of it")
            .ends_with("round 1 ends")
    );
    assert_eq!(lines.next(), None, "no other round begins");
    assert!(process.0.wait().expect("it has ended").success());
}
