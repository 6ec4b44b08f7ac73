//! Three bare nodes on real sockets, with one deployment mistake per row. A warning must name its true cause.
//!
//! This prints the warnings of each row: `cargo test --test transport mistakes:: -- --include-ignored --nocapture`.

use std::thread;

use futures::future;
use streamraft::transport::MeshTls;
use support::traces::listen;
use tokio::io::{AsyncReadExt, copy_bidirectional};
use tokio::time::sleep;
use tracing::{Instrument, Level};

use crate::mesh::certs::{Ca, name};
use crate::mesh::namespace::is_isolated;
use crate::mesh::net::*;

const REFUSED: &str = "nothing listens at its address";
const MALFORMED: &str = "for 0s: its address is malformed";
const LOOPBACK: &str = "for 0s: |this node listens only on loopback";
const ONLY_IPV4: &str = "this node listens only on IPv4|listen on [::]";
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
    ("late start behind sidecars", "", |all| { each(all, Host::add_sidecar); all[2].runs = &[(2, FOREVER)]; }),
    ("not started", REFUSED, |[.., c]| c.runs = &[]),
    ("goes down for good", REFUSED, |[.., c]| c.runs = &[(0, 5)]),
    ("wrong port", REFUSED, |all| each(all, |it| it.listen = it.listen.replace(":7", ":8"))),
    ("two nodes can only dial out", REFUSED, |all| each(&mut all[1..], |it| it.listen = "0.0.0.0:0".into())),
    ("listens on loopback", LOOPBACK, |all| each(all, |it| it.move_to("10.9.0.1"))),
    ("own name is 127.0.1.1", LOOPBACK, |all| each(all, |it| { it.move_to("peer.test"); it.listen = it.addr.replace("peer", "own"); })),
    ("peers have only IPv6", ONLY_IPV4, |all| each(all, |it| { it.listen = it.addr.replace("127.0.0.1", "0.0.0.0"); it.move_to("six.test"); })),
    ("packets are dropped", "cannot be reached|timed out|the peer runs|firewall|peer=3", |[.., c]| c.program = Program::Drops),
    ("not started, and no route to its other address", REFUSED, |[.., c]| { c.move_to("dual.test"); c.runs = &[]; }),
    ("not started, and its other address drops packets", REFUSED, |[.., c]| { c.move_to("two.test"); c.listen = c.listen.replace(".1:", ".2:"); c.program = Program::Drops; }),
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
    /// A proxy at `addr` forwards to `listen`.
    has_sidecar: bool,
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
            has_sidecar: false,
        }
    }

    fn move_to(&mut self, host: &str) {
        self.addr = self.addr.replace("127.0.0.1", host);
    }

    fn add_sidecar(&mut self) {
        self.move_to("10.9.0.1");
        self.has_sidecar = true;
    }

    fn start_sidecar(&self) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(self.addr.parse().unwrap()).unwrap();
        let (listener, node) = (
            socket.listen(16).unwrap(),
            self.listen.parse::<SocketAddr>().unwrap(),
        );
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                tokio::spawn(async move {
                    copy_bidirectional(&mut client, &mut TcpStream::connect(node).await?).await
                });
            }
        });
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
    let proxied = all.iter().filter(|it| it.has_sidecar);
    proxied.for_each(Host::start_sidecar);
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

/// A second address, host names of its own, and no DNS. There is no route to `fd00::1`.
const SETUP: &str = "ip addr add 10.9.0.1/32 dev lo
    printf '%s %s.test\\n' 127.0.1.1 own 10.9.0.1 peer ::1 six 127.0.0.1 dual fd00::1 dual 127.0.0.1 two 127.0.0.2 two > hosts
    mount --bind hosts /etc/hosts; export RESOLV_MULTI=on
    if [ -e /etc/nsswitch.conf ]; then echo 'hosts: files' > nsswitch; mount --bind nsswitch /etc/nsswitch.conf; fi";

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_warning_names_the_cause_of_each_mistake() {
    if !is_isolated(SETUP) {
        return;
    }
    let start =
        |(number, &row)| thread::spawn(move || (!is_explained(number, row)).then_some(row.0));
    let threads: Vec<_> = (0..).zip(ROWS).map(start).collect();
    let missed = threads.into_iter().filter_map(|it| it.join().unwrap());
    assert_eq!(missed.collect::<Vec<_>>(), [""; 0]);
}
