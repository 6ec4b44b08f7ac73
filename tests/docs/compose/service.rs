use futures::{executor::block_on, prelude::*};
use std::{env, error::Error, fs, io, thread, time::Duration};
use streamraft::transport::{Adapter, Mesh};
use streamraft::{Command, Config, NodeId, Replica, TinyRaft, store::FileStore};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().init();
    let var = |name| env::var(name).map_err(|error| format!("{name}: {error}"));
    let (me, nodes) = (NodeId::new(var("ME")?.trim())?, var("NODES")?);
    let nodes = nodes.split(|c: char| c.is_whitespace() || ",\"'".contains(c));
    let nodes = nodes.filter(|node| !node.is_empty()).map(NodeId::new);
    let nodes: Vec<_> = nodes.collect::<Result<_, _>>()?;
    let listen = var("LISTEN").unwrap_or(me.to_string());
    let path = var("SECRET_FILE")?;
    let secret = fs::read_to_string(&path).map_err(|error| format!("{path}: {error}"))?;
    let file = format!("{me}.vote").replace([':', '/'], "-");
    let (store, saved) = FileStore::open(file, me.clone(), "orders")?;
    let config = Config::new(&me, &nodes)?.cluster("orders");
    let config = config.restore(saved);
    let node = TinyRaft::new(config)?.durable(store);
    let job = node.leadership().each(async move |mut term| {
        while term.tick(Duration::from_secs(1)).await {
            println!("began with token {}", term.token());
            tokio::time::sleep(Duration::from_secs(2)).await; // your work
            println!("finished with token {}", term.token());
        }
    });
    let node = node.stop_on(Replica::stop_signal());
    let peers = nodes.iter().map(|id| (id.clone(), id.as_str())); // each id is also an address
    let mesh = Mesh::builder("orders", me).listen(listen.trim());
    let mesh = mesh.peers(peers).secret(secret).build()?;
    let handle = node.handle(); // for example, for an HTTP endpoint
    thread::spawn(move || {
        for line in io::stdin().lines().map_while(Result::ok) {
            match line.trim().parse().map(Command::Transfer) {
                Ok(command) => println!("answer: {:?}", block_on(handle.send(command))),
                Err(error) => println!("{error}"),
            }
        }
    });
    let (to_peers, from_peers) = Adapter::new(&node, mesh).split();
    let (to_node, from_node) = node.split();
    let (outgoing, incoming) = (from_node.forward(to_peers), from_peers.forward(to_node));
    tokio::try_join!(outgoing, incoming, job.map(Ok))?;
    Ok(())
}
// end of the snippet

use std::process::Stdio;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Instant;

use support::PATIENCE;
use support::folder::Folder;
use support::harness::Harness;
use support::process::{Output, Process};
use support::program::own_test;
use support::reserved_port::ReservedPort;

const TEST: &str = "three_processes_survive_rejected_commands_and_faults_and_drain_on_sigterm";

fn name(port: &ReservedPort) -> String {
    format!("localhost:{}", port.address().port())
}

/// The command that runs the program as one of three nodes. Its secret consists of `digit`, in the format of `openssl rand -hex 32`.
fn node_command(
    ports: &[ReservedPort; 3],
    folder: &Folder,
    node: usize,
    digit: &str,
) -> std::process::Command {
    let file = format!("{node}.secret");
    fs::write(folder.join(&file), digit.repeat(64) + "\n").expect("a directory");
    let nodes = ports.each_ref().map(name);
    let mut command = own_test(module_path!(), TEST);
    let list = format!("\"{}\"\n\t'{}', {},\r\n", nodes[0], nodes[1], nodes[2]);
    command.envs([("ME", &nodes[node]), ("NODES", &list)]);
    command.env("LISTEN", ports[node].address().to_string());
    command.envs([("SECRET_FILE", &*file), ("STREAMRAFT_TEST_NODE", "yes")]);
    command.current_dir(&**folder).stdin(Stdio::piped());
    command
}

/// The index of a process, what it has done, and the token of its job.
type Event = (usize, &'static str, u64);

struct Cluster {
    ports: [ReservedPort; 3],
    folder: Folder,
    sender: Sender<Event>,
    events: Receiver<Event>,
    /// Per process, the token of the round that has begun and not finished.
    rounds: [Option<u64>; 3],
    deadline: Instant,
}

impl Cluster {
    fn address(&self, node: usize) -> String {
        name(&self.ports[node])
    }

    fn start(&self, node: usize) -> Process {
        let mut command = node_command(&self.ports, &self.folder, node, "1");
        let mut process = Process::start(command.stdout(Stdio::piped()));
        let sender = self.sender.clone();
        process.watch(move |output| {
            let event = match output {
                Output::Out(line) if line.contains("answer: Err") => Some(("rejected", 0)),
                Output::Out(line) => ["began", "finished"].into_iter().find_map(|word| {
                    let (_, token) = line.split_once(&format!("{word} with token "))?;
                    Some((word, token.parse().expect("a token")))
                }),
                Output::Err(_) => None,
                Output::Closed => Some(("exited", 0)),
            };
            if let Some((word, token)) = event {
                let _ = sender.send((node, word, token));
            }
        });
        process
    }

    /// Waits for this word, and returns its process and its number.
    fn next(&mut self, wanted: &str, is_right: impl Fn(usize, u64) -> bool) -> (usize, u64) {
        loop {
            let time = self.deadline.saturating_duration_since(Instant::now());
            let (node, word, number) = self.events.recv_timeout(time).expect(wanted);
            match word {
                "began" => self.rounds[node] = Some(number),
                "finished" => self.rounds[node] = None,
                _ => {}
            }
            if word == wanted && is_right(node, number) {
                return (node, number);
            }
        }
    }

    fn successor(&mut self, (leader, token): (usize, u64)) -> (usize, u64) {
        self.next("began", |node, new| node != leader && new > token)
    }
}

#[test]
fn three_processes_survive_rejected_commands_and_faults_and_drain_on_sigterm() {
    if env::var("STREAMRAFT_TEST_NODE").is_ok() {
        return main().expect("the node runs");
    }
    let (sender, events) = channel();
    let mut cluster = Cluster {
        ports: [(); 3].map(|()| ReservedPort::new().expect("a free port")),
        folder: Folder::new(),
        sender,
        events,
        rounds: [None; 3],
        deadline: Instant::now() + 3 * PATIENCE,
    };
    let mut processes = [0, 1, 2].map(|node| cluster.start(node));
    let mut leader = cluster.next("began", |_, _| true);

    // Every node rejects a transfer to itself, whether it leads or not.
    for (node, process) in processes.iter_mut().enumerate() {
        process.tell(&cluster.address(node));
        cluster.next("rejected", |it, _| it == node);
    }

    // Each successor needs the vote of a node that has rejected a command.
    processes[leader.0].signal("STOP");
    let frozen = leader.0;
    leader = cluster.successor(leader);
    processes[frozen].signal("CONT");
    processes[leader.0].signal("KILL");
    let killed = leader.0;
    processes[killed].wait().expect("it was killed");
    cluster.next("exited", |node, _| node == killed);
    cluster.rounds[killed] = None;
    leader = cluster.successor(leader);
    processes[killed] = cluster.start(killed);

    // A round takes longer than a lease and than the pause between rounds, so the signal always finds one that needs a drain.
    // On an overloaded host, the leader can lose its lease during the drain. The next leader then gets the signal.
    let mut has_drained = false;
    while !has_drained {
        let stopped = leader.0;
        processes[stopped].signal("TERM");
        cluster.next("exited", |node, _| node == stopped);
        assert!(processes[stopped].wait().expect("it exits").success());
        has_drained = cluster.rounds[stopped].take().is_none();
        processes[stopped] = cluster.start(stopped);
        leader = cluster.next("began", |_, token| token > leader.1);
    }
}

#[test]
fn a_node_with_another_secret_stays_outside_and_logs_why() {
    let ports = [(); 3].map(|()| ReservedPort::new().expect("a free port"));
    let (folder, mut harness) = (Folder::new(), Harness::default());
    let command = |node, digit| node_command(&ports, &folder, node, digit);
    let token = |text: &str| text.split_once("began with token ")?.1.parse::<u64>().ok();
    let mut processes = [0, 1, 2].map(|node| harness.start(&mut command(node, "1")));
    let (mut alive, mut leader, mut newest) = (vec![0, 1, 2], 0, 0);
    while alive.len() > 1 {
        (leader, newest) = harness.find("a job with a higher token", |line| {
            let new = token(&line.text)?;
            (alive.contains(&line.by) && new > newest).then_some((line.by, new))
        });
        processes[leader].kill().expect("the process exists");
        processes[leader].wait();
        alive.retain(|node| *node != leader);
    }

    // The node returns with its id and its vote, so only the secret keeps it from forming a majority with the survivor.
    let mut outsider = harness.start(&mut command(leader, "2"));
    let mut missing = vec![
        "the peer has a different secret than this node",
        "no leader",
    ];
    harness.find("the warnings", |line| {
        if line.by == outsider.number {
            assert_eq!(token(&line.text), None, "the outsider runs the job");
            missing.retain(|warning| !line.text.contains(warning));
        }
        missing.is_empty().then_some(())
    });
    outsider.kill().expect("the process exists");
    outsider.wait();

    let _member = harness.start(&mut command(leader, "1"));
    harness.find("a job, once the secret is right", |line| {
        token(&line.text).filter(|new| *new > newest)
    });
}

#[test]
fn an_unset_environment_variable_is_named() {
    let names = ["ME", "NODES", "SECRET_FILE"];
    super::processes::assert_names_unset_variables(module_path!(), TEST, &names);
}
