//! Runs the examples of other transports as a user does: as processes whose exit status shows the result. NATS runs
//! with a real server if one is installed. `examples/nats/run` installs it, this test does not.

/// The examples have their own unit tests. As a target with `test = true`, cargo would not build them as programs.
#[expect(dead_code, reason = "the program runs as a process")]
#[path = "../../examples/transports/quic.rs"]
mod quic;
#[expect(dead_code, reason = "the program runs as a process")]
#[path = "../../examples/transports/websocket.rs"]
mod websocket;

use std::net::{Ipv4Addr, TcpStream};
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use support::process::Process;
use support::reserved_port::ReservedPort;

/// The time limit of a process. None takes that long, even on a busy machine.
const PATIENCE: Duration = Duration::from_secs(300);

/// A process and all lines of both its outputs.
struct Run {
    child: Process,
    lines: Receiver<String>,
    said: Vec<String>,
    until: Instant,
}

impl Run {
    fn start(command: &mut Command) -> Self {
        let command = command
            .env_remove("RUST_LOG")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = Process::start(command);
        Self {
            lines: child.lines(),
            child,
            said: Vec::new(),
            until: Instant::now() + PATIENCE,
        }
    }

    /// The next line, or `None` at the end of the output.
    fn line(&mut self) -> Option<&str> {
        let left = self.until.saturating_duration_since(Instant::now());
        match self.lines.recv_timeout(left) {
            Ok(line) => {
                self.said.push(line);
                self.said.last().map(String::as_str)
            }
            Err(RecvTimeoutError::Disconnected) => None,
            Err(RecvTimeoutError::Timeout) => panic!("too slow:\n{}", self.said.join("\n")),
        }
    }

    /// Waits for a line that contains this text.
    fn says(&mut self, text: &str) {
        while let Some(line) = self.line() {
            if line.contains(text) {
                return;
            }
        }
        panic!("it never said {text:?}:\n{}", self.said.join("\n"));
    }

    fn end(&mut self) -> ExitStatus {
        while self.line().is_some() {}
        self.child.wait().expect("it has ended")
    }

    /// Checks that the process ends with success and has printed all of these texts in this order.
    fn succeeds(mut self, texts: &[&str]) {
        let status = self.end();
        let said = self.said.join("\n");
        assert!(status.success(), "{status}\n{said}");
        let mut lines = self.said.iter();
        for text in texts {
            assert!(
                lines.any(|line| line.contains(text)),
                "{text:?} is not there, or not in its place:\n{said}"
            );
        }
    }
}

/// The summary table at the end: every event happened, and a leader was known after each.
const SUMMARY: [&str; 8] = [
    "until known",
    "first election ",
    " dropped ",
    " back ",
    " dropped ",
    " back ",
    " hangs ",
    " resumes ",
];

#[test]
fn websocket() {
    let refusals = [
        "a node of another cluster dials b",
        "b  the transport reported an error: refused a connection: the peer belongs to cluster \"bills\"",
    ];
    Run::start(&mut Command::new(support::program::of_example("websocket")))
        .succeeds(&[&refusals[..], &SUMMARY].concat());
}

#[test]
fn quic() {
    let refusals = [
        "somebody dials b with a certificate for another cluster",
        "refused: closed by peer: this certificate belongs to no peer",
        "somebody dials b with a certificate for node a by another authority",
        "refused: aborted by peer: the cryptographic handshake failed",
    ];
    Run::start(&mut Command::new(support::program::of_example("quic")))
        .succeeds(&[&refusals[..], &SUMMARY].concat());
}

#[test]
fn the_nats_example_survives_a_server_restart() {
    if server().is_none() {
        return;
    }
    let script = support::root().join("examples/nats/run");
    let mut command = Command::new(script);
    let mut run = Run::start(command.env("NATS_EXAMPLE", support::program::of_example("nats")));
    run.says("Start a NATS server on port ");
    let asked = run.said.last().and_then(|line| line.rsplit(' ').next());
    let port: u16 = asked.and_then(|port| port.parse().ok()).expect("a port");
    let happened = [
        "round trip: median ",
        "answer: d is disconnected",
        "c tries to speak as b",
        "refused: nats: Permissions Violation for Publish to \"raft.orders.a.b\"",
        "Stop the NATS server now.",
        "Start the NATS server again.",
    ];
    run.succeeds(&[&happened[..], &SUMMARY, &["server restarted "]].concat());
    let left = TcpStream::connect((Ipv4Addr::LOCALHOST, port));
    assert!(left.is_err(), "its server still runs");
}

#[test]
fn nats_nodes_without_a_server_report_it_and_keep_trying() {
    let program = support::program::of_example("nats");
    let port = ReservedPort::new().expect("a free port");
    let url = format!("nats://{}", port.address());
    let mut command = Command::new(program);
    let mut nodes = Run::start(command.args(["--url", &url]).env_remove("NATS_PASSWORD"));
    let mut silent = vec!["a", "b", "c"];
    while !silent.is_empty() {
        let line = nodes.line().expect("all of them say it").to_owned();
        silent.retain(|id| !line.contains(&format!("{id}  cannot reach {url} (still trying): ")));
    }
    let Some(server) = server() else { return };
    // Leaves time for more failed tries, which must not be reported again.
    thread::sleep(Duration::from_millis(300));
    let mut command = Command::new(server);
    let port = port.address().port().to_string();
    let mut server = Run::start(command.args(["-a", "127.0.0.1", "-p", &port]));
    server.says("Server is ready");
    nodes.says("a  is connected to");
    let told = nodes
        .said
        .iter()
        .filter(|line| line.contains("a  cannot reach"));
    assert_eq!(told.count(), 1, "{}", nodes.said.join("\n"));
    nodes.succeeds(&SUMMARY);
}

/// The path of the NATS server on this machine.
fn server() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    // Debian installs it in `/usr/sbin`, which is not in every `PATH`.
    let folders = std::env::split_paths(&path).chain([PathBuf::from("/usr/sbin")]);
    let found = folders
        .map(|folder| folder.join("nats-server"))
        .find(|it| it.is_file());
    if found.is_none() {
        support::skip("nats-server", "`apt-get install nats-server` installs it");
    }
    found
}
