use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};

use support::process::Process;
use support::until;

use super::*;

/// Sends a request. Returns the head and the body of the answer.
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
    (head.to_owned(), body.to_owned())
}

#[test]
fn a_service_reports_health_and_finishes_its_round_and_its_requests_on_sigterm() {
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
        let (head, body) = ask(web.address(), &format!("GET {path}"));
        let status = head.lines().next().unwrap_or_default();
        assert_eq!((status, &*body), ("HTTP/1.1 200 OK", expected), "{path}");
    }
    let (_, metrics) = ask(web.address(), "GET /metrics");
    let bucket = "streamraft_leaderless_seconds_bucket{service=\"orders\",le=\"60\"} 1";
    assert!(metrics.contains(bucket), "{metrics}");
    assert!(
        metrics.contains("\nstreamraft_promise_seconds{service=\"orders\"} 0.5\n"),
        "{metrics}"
    );
    // The server asks for the body, so the request is under way.
    let mut slow = TcpStream::connect(web.address()).expect("it listens");
    let head = "PUT /fit HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 4\r\n\r\n";
    slow.write_all(head.as_bytes()).expect("it listens");
    slow.read_exact(&mut [0]).expect("an answer");
    process.signal("TERM");
    assert!(
        lines
            .next()
            .expect("the end of it")
            .ends_with("round 1 ends")
    );
    until(|| web.connect().is_err());
    slow.write_all(b"true").expect("the connection is open");
    let answer = std::io::read_to_string(slow).expect("an answer");
    assert!(answer.contains("200 OK"), "{answer}");
    assert_eq!(lines.next(), None, "no other round begins");
    assert!(process.wait().expect("it has ended").success());
}

#[test]
fn a_pod_with_an_ipv6_address_redirects_to_a_valid_url() {
    let folder = Folder::new();
    let ports = [(); 4].map(|()| ReservedPort::new().expect("a free port"));
    let [a, b, webs @ ..] = ports.each_ref().map(ReservedPort::address);
    let _pods = [("a", webs[0]), ("b", webs[1])].map(|(id, web)| {
        let mut command = Command::new(support::program::of_example("service"));
        command
            .env("ORDERS_PEERS", format!("a={a},b={b}"))
            .env("ORDERS_DATA_DIR", &*folder)
            .env("ORDERS_ID", id)
            .env("HTTP", web.to_string())
            .envs([("POD_IP", "::1"), ("ORDERS_SERVICE", "http://::1:8080")]);
        Process::start(command.stdout(Stdio::null()).stderr(Stdio::null()))
    });
    let head = until(|| {
        let open = ports[2..].iter().filter(|web| web.connect().is_ok());
        let mut heads = open.map(|web| ask(web.address(), "GET /leader").0);
        heads.find(|head| head.contains("location"))
    });
    assert!(head.contains("http://[::1]:8080/leader"), "{head}");
}
