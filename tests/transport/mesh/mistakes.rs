//! Three bare nodes on real sockets, with one deployment mistake per row. A warning must name its true cause.
//!
//! This prints the warnings of each row: `cargo test --test transport mistakes:: -- --include-ignored --nocapture`.

use std::process::Command;
use std::{env, fs, thread};

use futures::future;
use streamraft::transport::MeshTls;
use support::folder::Folder;
use support::traces::listen;
use tokio::io::AsyncReadExt;
use tokio::time::sleep;
use tracing::{Instrument, Level};

use crate::mesh::certs::{Ca, name};
use crate::mesh::net::*;

const REFUSED: &str = "nothing listens at its address";
const MALFORMED: &str = "for 0s: its address is malformed";
const LOOPBACK: &str = "for 0s: |this node listens only on loopback";
const OTHER_SECRET: &str = "the peer has a different secret|peer=3";
const OTHER_CA: &str = "rejects the peer's certificate|this node's CA|peer=3";
const OTHER_PROGRAM: &str = "the port belongs to another program|peer=3";

/// The mistake, the parts of the warning about it, and the change to the nodes. A row without a warning is a control.
type Row = (&'static str, &'static str, fn(&mut [Host; 3]));

#[rustfmt::skip]
const ROWS: &[Row] = &[
    ("no mistake", "", |_| {}),
    ("no mistake, with certificates", "", |all| certify(all, |ca| ca.tls(3))),
    ("restart of 12 s", "", |[.., c]| c.runs = &[(0, 5), (12, FOREVER)]),
    ("one node can only dial out", "", |[.., c]| c.listen = "127.0.0.1:0".into()),
    ("not started", REFUSED, |[.., c]| c.runs = &[]),
    ("goes down for good", REFUSED, |[.., c]| c.runs = &[(0, 5)]),
    ("wrong port", REFUSED, |all| each(all, |it| it.listen = it.listen.replace(":7", ":8"))),
    ("two nodes can only dial out", REFUSED, |all| each(&mut all[1..], |it| it.listen = "0.0.0.0:0".into())),
    ("listens on loopback", LOOPBACK, |all| each(all, |it| it.move_to("10.9.0.1"))),
    ("own name is 127.0.1.1", LOOPBACK, |all| each(all, |it| { it.move_to("peer.test"); it.listen = it.addr.replace("peer", "own"); })),
    ("packets are dropped", "cannot be reached|timed out|firewall|peer=3", |[.., c]| c.program = Program::Drops),
    ("unknown name", "its host name does not resolve", |all| each(all, |it| it.move_to("nowhere.test"))),
    ("no port", MALFORMED, |all| each(all, |it| it.addr = format!("127.0.0.{}", it.id))),
    ("URL", MALFORMED, |all| each(all, |it| it.addr.insert_str(0, "http://"))),
    ("HTTP server", OTHER_PROGRAM, |[.., c]| c.program = Program::Http),
    ("HTTP server, with certificates", OTHER_PROGRAM, |all| { certify(all, |ca| ca.tls(3)); all[2].program = Program::Http; }),
    ("HTTP server, without a secret", OTHER_PROGRAM, |all| { each(all, |it| it.secret = "none".into()); all[2].program = Program::Http; }),
    ("swapped addresses", "answers at|peer=3", |[_, b, c]| std::mem::swap(&mut b.addr, &mut c.addr)),
    ("wrong secret", OTHER_SECRET, |[.., c]| c.secret = "y".repeat(32)),
    ("secret on one side", "the peer has no secret|peer=3", |[.., c]| c.secret = "none".into()),
    ("other cluster", "belongs to cluster \"bills\"|peer=3", |[.., c]| c.cluster = "bills"),
    ("duplicate id", "two nodes have the same id", |[.., c]| c.id = 2),
    ("different lists", "peer list", |[.., c]| c.voters = &[2, 3]),
    ("other CA", OTHER_CA, |all| certify(all, |_| Ca::new().tls(3))),
    ("expired certificate", "certificate expired|peer=3", |all| certify(all, |ca| ca.bad(3)[0].1.unchecked(&ca.pem()))),
    ("refused, then a wrong secret", OTHER_SECRET, |[.., c]| (c.secret, c.runs) = ("y".repeat(32), &[(25, FOREVER)])),
    ("refused, then another CA", OTHER_CA, |all| { certify(all, |_| Ca::new().tls(3)); all[2].runs = &[(25, FOREVER)]; }),
];

/// Longer than a row runs, in seconds.
const FOREVER: u64 = 99;

/// The program that listens on a host's port.
#[derive(PartialEq)]
enum Program {
    Node,
    Http,
    Drops,
}

struct Host {
    id: u64,
    addr: String,
    listen: String,
    cluster: &'static str,
    voters: &'static [u64],
    secret: String,
    tls: Option<MeshTls>,
    /// Seconds down, then seconds up.
    runs: &'static [(u64, u64)],
    program: Program,
}

fn each(hosts: &mut [Host], change: fn(&mut Host)) {
    hosts.iter_mut().for_each(change);
}

fn certify([a, b, c]: &mut [Host; 3], third: fn(&Ca) -> MeshTls) {
    let ca = Ca::new();
    [a.tls, b.tls, c.tls] = [ca.tls(1), ca.tls(2), third(&ca)].map(Some);
}

impl Host {
    /// The namespace is private, so the ports can be fixed.
    fn new(row: u64, id: u64) -> Self {
        let addr = format!("127.0.0.1:{}", 7_000 + 10 * row + id);
        Self {
            id,
            listen: addr.clone(),
            addr,
            cluster: CLUSTER,
            voters: &[1, 2, 3],
            secret: "x".repeat(32),
            tls: None,
            runs: &[(0, FOREVER)],
            program: Program::Node,
        }
    }

    fn move_to(&mut self, host: &str) {
        self.addr = self.addr.replace("127.0.0.1", host);
    }

    async fn run(&self, all: &[Self]) {
        if self.program != Program::Node {
            return self.occupy_port().await;
        }
        for &(down, up) in self.runs {
            sleep(Duration::from_secs(down)).await;
            let config = Config::with_id(self.id, self.voters.to_vec()).unwrap();
            let node = TinyRaft::new(config.cluster(self.cluster)).unwrap();
            let mesh = Mesh::builder(self.cluster, self.id).listen(&*self.listen);
            let mesh = mesh.peers((1..).zip(all.iter().map(|it| &*it.addr)));
            let mesh = match self.tls.clone() {
                Some(tls) => mesh.tls_named(tls, name),
                None => mesh.secret(&self.secret),
            };
            let _ = timeout(
                Duration::from_secs(up),
                node.over(mesh.build().unwrap()).count(),
            )
            .await;
        }
    }

    async fn occupy_port(&self) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(self.listen.parse().unwrap()).unwrap();
        if self.program == Program::Drops {
            let _listener = socket.listen(0).unwrap();
            let _fills_the_backlog = TcpStream::connect(&self.listen).await;
            return future::pending().await;
        }
        let listener = socket.listen(16).unwrap();
        while let Ok((mut client, _)) = listener.accept().await {
            let _ = client.read(&mut [0; 4096]).await;
            let _ = client.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
        }
    }
}

/// Runs a row for 30 s, prints its warnings, and judges them.
#[tokio::main(flavor = "current_thread")]
async fn is_explained(number: u64, (mistake, parts, change): Row) -> bool {
    support::clock::ignore_stalls();
    let (log, _guard) = listen(Level::INFO);
    let mut all = [1, 2, 3].map(|id| Host::new(number, id));
    change(&mut all);
    let runs = all
        .iter()
        .zip(1..)
        .map(|(it, n)| it.run(&all).instrument(tracing::warn_span!("host", n)));
    let _ = timeout(Duration::from_secs(30), future::join_all(runs)).await;
    let mut warnings = log.lines();
    warnings.retain(|line| !line.contains(" INFO "));
    println!("\n=== {mistake}\n{}", warnings.join("\n"));
    if parts.is_empty() {
        return log.count(" leads") > 0 && !warnings.iter().any(|line| line.contains("peer="));
    }
    let is_true = |line: &String| parts.split('|').all(|part| line.contains(part));
    let blames_wrongly = |line: &String| {
        let mut culprits = ["secret", "certificate", "loopback", "firewall"].into_iter();
        // A node without a secret cannot tell which of the two its peer uses.
        !is_true(line)
            && !line.contains("the peer uses TLS")
            && culprits.any(|it| line.contains(it) && !parts.contains(it))
    };
    warnings.iter().any(is_true) && !warnings.iter().any(blames_wrongly)
}

/// Runs the test again in namespaces with a second address, their own host names, and no DNS. Returns `true` there.
fn is_isolated(test: &str) -> bool {
    const INSIDE: &str = "STREAMRAFT_TEST_MISTAKES";
    const SETUP: &str = "ip link set lo up; ip addr add 10.9.0.1/32 dev lo; mount --bind hosts /etc/hosts
        if [ -e /etc/nsswitch.conf ]; then mount --bind nsswitch /etc/nsswitch.conf; fi; exec \"$0\" \"$@\"";
    if env::var_os(INSIDE).is_some() {
        return true;
    }
    if support::can_unshare("-rnm ip link set lo up") {
        let (folder, own) = (
            Folder::new(),
            support::program::own_test(module_path!(), test),
        );
        fs::write(
            folder.join("hosts"),
            "127.0.1.1 own.test\n10.9.0.1 peer.test\n",
        )
        .unwrap();
        fs::write(folder.join("nsswitch"), "hosts: files\n").unwrap();
        let mut command = Command::new("unshare");
        command
            .args(["-rnm", "sh", "-ec", SETUP])
            .arg(own.get_program())
            .args(own.get_args());
        let output = command
            .env(INSIDE, "1")
            .current_dir(&*folder)
            .output()
            .unwrap();
        let [stdout, stderr] =
            [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
        println!("{stdout}");
        assert!(stdout.contains("ok. 1 passed"), "{stderr}");
    }
    false
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_warning_names_the_cause_of_each_mistake() {
    if !is_isolated("a_warning_names_the_cause_of_each_mistake") {
        return;
    }
    let start =
        |(number, &row)| thread::spawn(move || (!is_explained(number, row)).then_some(row.0));
    let threads: Vec<_> = (0..).zip(ROWS).map(start).collect();
    let missed = threads.into_iter().filter_map(|it| it.join().unwrap());
    assert_eq!(missed.collect::<Vec<_>>(), [""; 0]);
}
