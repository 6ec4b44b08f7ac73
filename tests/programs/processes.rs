//! The example `node` as real processes over real sockets and files: killed, paused, restarted, stopped and
//! reconfigured. These tests check that the parts work together. The rules are checked elsewhere, on virtual time.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use support::closed_port::ClosedPort;
use support::fleet::Fleet;
use support::folder::Folder;
use support::reserved_port::ReservedPort;

const QUICK: &[&str] = &[
    "--election-timeout",
    "500ms",
    "--heartbeat-interval",
    "50ms",
];

/// For tests in which no silence matters: a busy machine must not be mistaken for a dead leader.
const CALM: &[&str] = &["--election-timeout", "60s", "--heartbeat-interval", "100ms"];

fn without<'a>(ids: &[&'a str], id: &str) -> Vec<&'a str> {
    ids.iter().copied().filter(|other| *other != id).collect()
}

#[test]
fn a_reserved_port_accepts_connections_only_while_its_node_listens() {
    let port = ReservedPort::new().unwrap();
    for _ in 0..3 {
        // Linux refuses the connection, and macOS drops it. A child of another test holds the last listener until its `exec`.
        let failed = support::until(|| port.connect().err()).kind();
        assert!(
            [ErrorKind::ConnectionRefused, ErrorKind::TimedOut].contains(&failed),
            "{failed}"
        );
        let listener = TcpListener::bind(port.address()).unwrap();
        TcpStream::connect(port.address()).unwrap();
        let taken = TcpListener::bind(port.address()).unwrap_err();
        assert_eq!(taken.kind(), ErrorKind::AddrInUse);
        drop(listener);
    }
}

#[test]
fn a_closed_port_refuses_connections() {
    let port = ClosedPort::take();
    let refused = TcpStream::connect(port.address()).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
}

#[test]
fn a_killed_leader_is_replaced_in_a_higher_term() {
    let all = ["a", "b", "c"];
    let mut fleet = Fleet::start(&all, QUICK);
    let (first, term, _) = fleet.leader(&all, 0);
    for id in all {
        let lines = fleet.lines(id);
        assert!(!lines[0].says_the_same(&lines[1]), "{id}: {lines:?}");
    }

    let killed = Instant::now();
    fleet.kill(&first);
    let (second, _, known) = fleet.leader(&without(&all, &first), term);

    assert_ne!(first, second);
    println!("{second} took over from {first} after {:?}", known - killed);
    fleet.check();
}

#[test]
fn a_leader_suspended_past_its_lease_has_none_on_resume() {
    let all = ["a", "b", "c"];
    let mut fleet = Fleet::start(&all, QUICK);
    let (first, term, _) = fleet.leader(&all, 0);

    fleet.signal(&first, "STOP");
    let (_, newer, _) = fleet.leader(&without(&all, &first), term);
    let said_before = fleet.lines(&first).len();
    fleet.signal(&first, "CONT");

    // A resumed leader must not act on a lease that ran out during its pause (thesis 6.4.1).
    let woken = fleet.until("the first word of the stopped leader", |fleet| {
        fleet.lines(&first).get(said_before).cloned()
    });
    assert_eq!(woken.get("lease"), "-", "{woken:?}");
    let (second, ..) = fleet.leader(&all, newer - 1);
    println!("{first} follows {second}");
    fleet.check();
}

#[test]
fn a_leader_hands_over_and_exits_successfully_on_sigterm() {
    let all = ["a", "b", "c"];
    let mut fleet = Fleet::start(&all, CALM);
    let (first, term, _) = fleet.leader(&all, 0);

    let asked = Instant::now();
    fleet.signal(&first, "TERM");
    let rest = without(&all, &first);
    let (second, _, known) = fleet.leader(&rest, term);
    let took = known - asked;
    println!("{second} took over from {first} after {took:?}");
    // The others did not have to detect a silent leader, which takes a minute.
    assert!(took < Duration::from_secs(30), "{took:?}");
    assert!(fleet.end_of(&first).success());
    assert!(!fleet.last(&first).is_leader());

    // Ctrl-C. Without a quorum there is no successor, but the node must still end.
    fleet.signal(&second, "INT");
    assert!(fleet.end_of(&second).success());
    assert!(!fleet.last(&second).is_leader());
    fleet.check();
}

#[test]
fn nodes_join_leave_and_lead_on_command() {
    let mut fleet = Fleet::start(&["a", "b", "c"], CALM);
    let (first, term, _) = fleet.leader(&["a", "b", "c"], 0);
    fleet.join("d");
    assert_eq!(fleet.last("d").role, "learner");

    let all = ["a", "b", "c", "d"];
    fleet.tell(&first, "nodes a b c d");
    arrived(&mut fleet, &all, "a,b,c,d");
    let (first, term, _) = fleet.leader(&all, term - 1);
    fleet.tell(&first, "transfer d");
    let (_, term, _) = fleet.leader(&all, term);

    // Any node accepts the request and forwards it to the leader.
    let (teller, leaver) = ("a", "c");
    fleet.tell(teller, "nodes a b d");
    let rest = without(&all, leaver);
    arrived(&mut fleet, &rest, "a,b,d");
    fleet.until("the leaver's being told", |fleet| {
        (fleet.last(leaver).role == "learner").then_some(())
    });

    fleet.tell(leaver, "stop");
    assert!(fleet.end_of(leaver).success());
    fleet.leader(&rest, term - 1);
    fleet.check();
}

#[test]
fn a_node_without_peers_joins_when_the_leader_gets_its_address() {
    let mut fleet = Fleet::start(&["a", "b", "c"], CALM);
    let (leader, term, _) = fleet.leader(&["a", "b", "c"], 0);
    fleet.join_unacquainted("d");

    // The first address is wrong. No other node can tell the leader the right one.
    fleet.tell(&leader, "nodes a b c d=127.0.0.1:1");
    fleet.until("the wish", |fleet| {
        (fleet.last(&leader).get("waiting_for") == "d").then_some(())
    });
    let right = format!("nodes a b c d=localhost:{}", fleet.address("d").port());
    fleet.tell(&leader, &right);
    let all = ["a", "b", "c", "d"];
    arrived(&mut fleet, &all, "a,b,c,d");
    fleet.leader(&all, term - 1);
    fleet.check();
}

/// Waits until all of these report this node list and no further change is pending.
fn arrived(fleet: &mut Fleet, ids: &[&str], nodes: &str) {
    fleet.until(&format!("nodes={nodes}"), |fleet| {
        let mut lines = ids.iter().map(|id| fleet.last(id));
        lines
            .all(|line| line.get("nodes") == nodes && line.get("target") == "-")
            .then_some(())
    });
}

#[test]
fn invalid_commands_on_stdin_are_reported_and_ignored() {
    let mut fleet = Fleet::start(&["a"], CALM);
    let (_, term, _) = fleet.leader(&["a"], 0);
    let mistakes = [
        ("lead", "\"lead\" is not a command. The commands are"),
        (
            "transfer b",
            "transfer: b is not a voter, so it cannot lead",
        ),
        ("transfer a", "transfer: this node is already the leader"),
        (
            "nodes",
            "nodes: the list is empty: a cluster needs at least one voter",
        ),
        (
            "nodes a a",
            "nodes: a is listed twice: each node must be listed once",
        ),
        (
            "nodes a b=nowhere",
            "\"nowhere\" is not of the form HOST:PORT",
        ),
        ("priority high", "priority: invalid digit found in string"),
    ];
    for (line, told) in mistakes {
        fleet.tell("a", line);
        fleet.until(told, |fleet| {
            fleet
                .errors("a")
                .iter()
                .any(|error| error == told)
                .then_some(())
        });
    }
    let said = fleet.lines("a").len();
    fleet.tell("a", "state");
    fleet.hang_up("a");
    let state = fleet.until("the state", |fleet| fleet.lines("a").get(said).cloned());
    assert!(state.is_leader() && state.term() == term, "{state:?}");
    assert!(fleet.runs("a"));
    fleet.signal("a", "TERM");
    assert!(fleet.end_of("a").success());
}

#[test]
fn a_stranger_loses_only_its_own_connection() {
    let all = ["a", "b", "c"];
    let mut fleet = Fleet::start(&all, CALM);
    let (leader, term, _) = fleet.leader(&all, 0);

    let mut stranger = TcpStream::connect(fleet.address(&leader)).unwrap();
    stranger
        .set_read_timeout(Some(Duration::from_secs(20)))
        .unwrap();
    stranger.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
    // The stranger gets a hello, and then the end of the connection or a reset, because its bytes were not read.
    let _ = stranger.read_to_end(&mut Vec::new());
    fleet.until("the refusal", |fleet| {
        let mut told = fleet.errors(&leader).iter();
        told.any(|error| error.contains("refused a connection: expected a hello"))
            .then_some(())
    });
    fleet.leader(&all, term - 1);
    fleet.check();
}

/// Creates certificates for these nodes with the example `certs`.
fn certificates(folder: &Folder, ids: &[&str]) {
    let made = std::process::Command::new(support::program::of_example("certs"))
        .args(["--out", folder.to_str().unwrap()])
        .args(ids)
        .output()
        .unwrap();
    assert!(made.status.success(), "{made:?}");
}

#[test]
fn nodes_with_certificates_elect_a_leader_and_refuse_strangers() {
    let all = ["a", "b", "c"];
    let folder = Folder::new();
    certificates(&folder, &all);
    let mut fleet = Fleet::start(
        &all,
        &[QUICK, &["--tls", folder.to_str().unwrap()]].concat(),
    );
    let (leader, term, _) = fleet.leader(&all, 0);

    // One stranger connects without TLS, another with a certificate of another CA.
    let mut stranger = TcpStream::connect(fleet.address(&leader)).unwrap();
    stranger
        .set_read_timeout(Some(Duration::from_secs(20)))
        .unwrap();
    stranger.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
    let mut answer = Vec::new();
    let _ = stranger.read_to_end(&mut answer);
    assert!(!answer.windows(6).any(|bytes| bytes == b"orders"));
    fleet.until("the refusal", |fleet| {
        let mut told = fleet.errors(&leader).iter();
        told.any(|error| error.contains("refused a connection"))
            .then_some(())
    });
    fleet.leader(&all, term - 1);

    fleet.kill(&leader);
    let rest = without(&all, &leader);
    let (_, newer, _) = fleet.leader(&rest, term);
    assert!(newer > term);
    fleet.check();
}

#[test]
fn a_node_without_its_certificate_does_not_start_and_says_what_is_missing() {
    let folder = Folder::new();
    certificates(&folder, &["b"]);
    let why = format!(
        "cannot read the certificate {}",
        folder.join("a.pem").display()
    );
    refused("a", &["--tls", folder.to_str().unwrap()], &why);
}

#[test]
fn a_fully_killed_cluster_restarts_in_a_higher_term() {
    let all = ["a", "b", "c"];
    let folder = Folder::new();
    let mut fleet = Fleet::start(
        &all,
        &[QUICK, &["--data", folder.to_str().unwrap()]].concat(),
    );
    let (_, mut term, _) = fleet.leader(&all, 0);
    // The first time, all nodes know the leader. Later, they are killed as soon as one leads, before all others know
    // it.
    for _ in 0..3 {
        for id in all {
            fleet.kill(id);
        }
        fleet.start_again(&all);
        for id in all {
            let begun = &fleet.lines(id)[0];
            assert!(!begun.is_leader() && begun.term() >= 1, "{id}: {begun:?}");
        }
        let newer = fleet.until("a leader in a higher term", |fleet| {
            let mut lines = all.iter().map(|id| fleet.last(id));
            let line = lines.find(|line| line.is_leader() && line.term() > term)?;
            Some(line.term())
        });
        println!("term {newer} after term {term}");
        term = newer;
    }
    fleet.leader(&all, term - 1);
    fleet.check();
}

#[test]
fn a_second_process_on_the_same_data_is_refused_and_harms_nothing() {
    let folder = Folder::new();
    let options = [CALM, &["--data", folder.to_str().unwrap()]].concat();
    let mut fleet = Fleet::start(&["a"], &options);
    let (_, term, _) = fleet.leader(&["a"], 0);
    let file = folder.join("a.vote");
    let vote = fs::read(&file).unwrap();

    let named = format!("vote file {}: ", file.display());
    refused("a", &options, &(named + "the file is locked by another"));

    assert_eq!(fs::read(&file).unwrap(), vote);
    assert!(fleet.runs("a"));
    assert_eq!(fleet.last("a").term(), term);

    // The lock disappears with the process, however it ends.
    fleet.kill("a");
    fleet.start_again(&["a"]);
    assert_eq!(fleet.lines("a")[0].term(), term);
    fleet.check();
}

#[test]
fn a_foreign_or_damaged_vote_file_is_refused() {
    let folder = Folder::new();
    let options = [CALM, &["--data", folder.to_str().unwrap()]].concat();
    let mut fleet = Fleet::start(&["a"], &options);
    fleet.leader(&["a"], 0);
    fleet.signal("a", "TERM");
    assert!(fleet.end_of("a").success());

    let path = |id: &str| folder.join(format!("{id}.vote"));
    let file = |id: &str| format!("vote file {}: ", path(id).display());
    let vote = fs::read(path("a")).unwrap();
    fs::write(path("b"), &vote).unwrap();
    refused(
        "b",
        &options,
        &(file("b") + "the file belongs to node a, but"),
    );
    let other = [&options[..], &["--cluster", "other"]].concat();
    refused(
        "a",
        &other,
        &(file("a") + "the file belongs to cluster \"\""),
    );
    fs::write(path("c"), &vote[..vote.len() - 1]).unwrap();
    let torn = format!(
        "{}the file is truncated ({} bytes, expected",
        file("c"),
        vote.len() - 1
    );
    refused("c", &options, &torn);
    fs::write(path("d"), "a shopping list").unwrap();
    refused(
        "d",
        &options,
        &(file("d") + "the file is not a streamraft vote file"),
    );

    let missing = folder.join("missing");
    let elsewhere = [CALM, &["--data", missing.to_str().unwrap()]].concat();
    let named = format!("vote file {}/a.vote: ", missing.display());
    refused("a", &elsewhere, &(named + "resolving the path: "));
    assert!(!missing.exists());
    refused("../a", &options, "no file can be named \"../a.vote\"");
    assert_eq!(fs::read(path("a")).unwrap(), vote);
}

/// Starts a node that must refuse to run: it exits with status 1 and one message with this start, and never shows a
/// state.
fn refused(id: &str, options: &[&str], why: &str) {
    let mut fleet = Fleet::launch(&[id], options);
    assert_eq!(fleet.end_of(id).code(), Some(1), "{why}");
    assert!(fleet.lines(id).is_empty(), "{why}");
    let [error] = fleet.errors(id) else {
        panic!("{why}: {:?}", fleet.errors(id));
    };
    assert!(error.starts_with(&format!("node: {why}")), "{error}");
}

#[test]
fn a_node_that_cannot_save_its_vote_exits_without_leading() {
    let folder = Folder::new();
    // A folder at the path of the store's temporary file prevents saving, even for root.
    fs::create_dir(folder.join("a.vote.tmp")).unwrap();
    let mut fleet = Fleet::launch(
        &["a"],
        &[CALM, &["--data", folder.to_str().unwrap()]].concat(),
    );

    assert_eq!(fleet.end_of("a").code(), Some(1));
    assert!(fleet.lines("a").iter().all(|line| line.term() == 0));
    let told = format!("node: vote file {}: ", folder.join("a.vote").display());
    let error = fleet.errors("a").last().unwrap();
    assert!(error.starts_with(&told), "{error}");
}
