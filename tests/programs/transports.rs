//! Runs the examples of other transports as a user does: as processes whose exit status shows the result. NATS runs
//! with a real server if one is installed. `examples/nats/run` installs it, this test does not.

/// The unit test of this example waits for seconds on the real clock, so it belongs on the second level.
#[expect(dead_code, reason = "the program runs as a process")]
#[path = "../../examples/transports/quic.rs"]
mod quic;

use std::net::{Ipv4Addr, TcpStream};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use support::harness::{Child, Harness};
use support::reserved_port::ReservedPort;

/// A process with a harness of its own, so that a wait for its output fails as soon as the process exits.
struct Run {
    child: Child,
    harness: Harness,
}

impl Run {
    fn start(command: &mut Command) -> Self {
        let harness = Harness::default();
        let child = harness.start(command.env_remove("RUST_LOG").stdin(Stdio::null()));
        Self { child, harness }
    }

    /// Waits for a line that contains this text, and returns the rest of that line.
    fn says(&mut self, text: &str) -> String {
        self.harness
            .find(text, |line| Some(line.text.split_once(text)?.1.to_owned()))
    }

    /// Checks that the process ends with success and has printed all of these texts in this order.
    fn succeeds(mut self, texts: &[&str]) {
        let (status, output) = self.child.finish();
        assert!(status.success(), "{status}");
        let mut lines = output.lines();
        for text in texts {
            let is_next = lines.any(|line| line.contains(text));
            assert!(is_next, "{text:?} is not there, or not in its place");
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
    let port = run.says("Start a NATS server on port ");
    let port: u16 = port.parse().expect("a port");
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
    nodes.harness.find("a report of each node", |line| {
        silent.retain(|id| {
            !line
                .text
                .contains(&format!("{id}  cannot reach {url} (still trying): "))
        });
        silent.is_empty().then_some(())
    });
    let Some(server) = server() else { return };
    // Leaves time for more failed tries, which must not be reported again.
    thread::sleep(Duration::from_millis(300));
    let mut command = Command::new(server);
    let port = port.address().port().to_string();
    let mut server = Run::start(command.args(["-a", "127.0.0.1", "-p", &port]));
    server.says("Server is ready");
    nodes.says("a  is connected to");
    let output = nodes.child.output();
    let (before, _) = output.split_once("a  is connected to").expect("just seen");
    assert_eq!(before.matches("a  cannot reach").count(), 1);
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
