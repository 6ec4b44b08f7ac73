//! The example `kv` as real processes: its demonstration of kills, and its errors for mistakes on the command line and
//! over HTTP.

mod http;
pub(crate) mod node;

use std::io::{BufRead, BufReader};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};

use node::{Node, PROGRAM, run, serve, texts};
use support::folder::Folder;
use support::process::Process;
use support::reserved_port::ReservedPort;
use support::sample;

#[test]
fn no_acknowledged_write_is_lost_when_nodes_are_killed() {
    let place = Folder::new();
    // The program ends by itself if something takes too long.
    let told = Command::new(&*PROGRAM)
        .env("TMPDIR", &*place)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let (out, errors) = texts(&told);
    println!("{out}");
    assert!(told.status.success(), "{out}\n{errors}");
    for event in [
        "kill -9 of node 1,",
        "kill -9 of node 2,",
        "kill -9 of node 3,",
        "kill -9 of all three",
        "1 has all of them, each made once",
        "2 has all of them, each made once",
        "3 has all of them, each made once",
    ] {
        assert!(out.contains(event), "{event}:\n{out}");
    }
}

/// `tests/data/README.md` describes the archives.
#[test]
fn a_store_of_an_earlier_release_has_all_its_keys() {
    let without_rules = [
        ("0f01ebe", "bin-old", 0),
        ("3335a9c", "bin", 0),
        ("591148c", "591148c", 0),
    ];
    let later = support::releases::since("aa73668");
    let with_rules = later.iter().map(|it| (it.as_str(), it.as_str(), 1));
    for (commit, name, rules) in without_rules.into_iter().chain(with_rules) {
        let folder = Folder::new();
        sample::unpack(commit, &folder);
        for node in 1..=3 {
            let data = folder.join(format!("kv-{node}"));
            std::fs::rename(data, folder.join(node.to_string())).unwrap();
        }
        let nodes = Node::three(&folder);
        let leader = &nodes[Node::leader_of(&nodes)];
        let value = |key: &str| {
            let answer = leader.ask(&format!("GET /kv/{key} HTTP/1.1\r\nhost: x\r\n\r\n"));
            assert_eq!(answer.status, 200, "{commit}, {key}: {answer:?}");
            answer.body
        };
        for key in 0..60 {
            let expected = format!("value {key} of {name}").repeat(3);
            assert_eq!(value(&format!("key-{key:02}")), expected, "{commit}");
        }
        assert_eq!(value("probe"), "x");
        // These nodes allow no new rules, so the rules in force come from the stored log.
        let status = leader.ask("GET /status HTTP/1.1\r\nhost: x\r\n\r\n");
        assert_eq!(status.json()["rules"], rules, "{commit}");
    }
}

#[test]
fn a_node_without_a_majority_says_so_with_the_time_of_day() {
    let (folder, port) = (Folder::new(), ReservedPort::new().unwrap());
    let other = port.address();
    let mut command = serve("1", "127.0.0.1:0", "127.0.0.1:0", &folder);
    command.args(["--peer", &format!("2={other},{other}")]);
    command.env_remove("RUST_LOG").env("NO_COLOR", "1");
    command.stderr(Stdio::piped());
    let mut node = Node::start(command);
    let mut lines = BufReader::new(node.child.stderr.take().unwrap()).lines();
    let line = lines.find_map(|line| line.ok().filter(|line| line.contains("no leader for")));
    let line = line.expect("it goes on");
    assert!(line.contains("no answer from 2"), "{line}");
    let (date, _) = line.split_once('T').unwrap();
    assert_eq!(date.split('-').count(), 3, "{line}");
}

#[test]
fn an_interrupted_story_stops_its_nodes_and_removes_its_folder() {
    let place = Folder::new();
    let mut story = Process::start(
        Command::new(&*PROGRAM)
            .env("TMPDIR", &*place)
            .arg("story")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped()),
    );
    let out = story.stdout.take().unwrap();
    let mut lines = BufReader::new(out).lines().map_while(Result::ok);
    lines.find(|line| line.contains("clients write")).unwrap();
    let folder = place.join(format!("streamraft-kv-{}-0", story.id()));
    assert!(folder.is_dir());
    story.signal("INT");
    let errors = std::io::read_to_string(story.stderr.take().unwrap()).unwrap();
    assert_eq!(story.wait().unwrap().code(), Some(1), "{errors}");
    assert!(errors.ends_with("kv: interrupted\n"), "{errors}");
    assert!(!folder.exists());
    // Each node has logged its HTTP address. None of them may answer any more.
    let addresses = errors
        .split(" http=")
        .skip(1)
        .map(|rest| rest.split(' ').next());
    let addresses: Vec<_> = addresses.flatten().collect();
    assert_eq!(addresses.len(), 3, "{errors}");
    for address in addresses {
        assert!(TcpStream::connect(address).is_err(), "{address}");
    }
}

#[test]
fn the_program_names_bad_arguments_and_exits_with_status_2() {
    let serve = [
        "serve",
        "--id",
        "1",
        "--listen",
        "127.0.0.1:0",
        "--http",
        "127.0.0.1:0",
        "--data",
        ".",
    ];
    let with = |more: &[&'static str]| [&serve, more].concat();
    let cases = [
        (vec!["lead"], "unrecognized subcommand 'lead'"),
        (vec!["serve"], "--id <NUMBER>"),
        (vec!["put", "key"], "<VALUE>"),
        (
            vec!["get", "key", "--timeout", "soon"],
            "'--timeout <DURATION>'",
        ),
        (
            vec!["get", "key", "--at", "127.0.0.1:1,nowhere"],
            "\"nowhere\" is not of the form HOST:PORT",
        ),
        (
            vec!["put", "key", "value", "--if-index", "1", "--if-missing"],
            "cannot be used with '--if-missing'",
        ),
        (
            with(&["--peer", "2"]),
            "'2' for '--peer <ID=HOST:PORT,HOST:PORT>': it is not of the form",
        ),
        (
            with(&["--peer", "x=a:1,b:2"]),
            "the id \"x\": invalid digit",
        ),
        (
            with(&["--peer", "2=a:1,b"]),
            "\"b\" is not of the form HOST:PORT",
        ),
        (
            with(&["--election-timeout", "1"]),
            "'--election-timeout <DURATION>'",
        ),
        (
            with(&["--snapshot-after", "0"]),
            "'--snapshot-after <ENTRIES>'",
        ),
        (with(&["--max-value", "999999999"]), "'--max-value <BYTES>'"),
        (
            with(&["--max-connections", "0"]),
            "'--max-connections <COUNT>'",
        ),
    ];
    for (arguments, named) in cases {
        let told = run(&arguments);
        let (out, errors) = texts(&told);
        assert_eq!(told.status.code(), Some(2), "{arguments:?}: {errors}");
        assert!(errors.contains(named), "{arguments:?}: {errors}");
        assert_eq!(out, "");
    }
}

#[test]
fn a_node_that_cannot_start_exits_with_status_1_and_says_why() {
    let folder = Folder::new();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = taken.local_addr().unwrap().to_string();
    let missing = folder.join("missing");
    let (data, missing) = (folder.to_str().unwrap(), missing.to_str().unwrap());
    let free = "127.0.0.1:0";
    let serve = |http, data, more: &[&'static str]| {
        let first = [
            "serve", "--id", "1", "--listen", free, "--http", http, "--data", data,
        ];
        run(&[&first, more].concat())
    };
    let cases = [
        (serve(free, missing, &[]), format!("kv: {missing}")),
        (
            serve(&taken, data, &[]),
            format!("kv: cannot listen on {taken}: "),
        ),
        (
            serve(free, data, &["--heartbeat-interval", "2s"]),
            "kv: heartbeat_interval: 2s: ".to_owned(),
        ),
        (
            serve(free, data, &["--peer", "1=127.0.0.1:1,127.0.0.1:2"]),
            "kv: nodes: ".to_owned(),
        ),
    ];
    for (told, why) in cases {
        let (out, errors) = texts(&told);
        assert_eq!(told.status.code(), Some(1), "{why}: {errors}");
        assert!(errors.starts_with(&why), "{why}: {errors}");
        assert_eq!(out, "");
    }
    assert!(!Path::new(missing).exists());
}
