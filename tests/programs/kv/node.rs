//! The example `kv`, and nodes that run it as processes.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::LazyLock;
use std::sync::mpsc::Receiver;

use serde_json::Value;

use support::folder::Folder;
use support::process::Process;
use support::reserved_port::ReservedPort;
use support::{PATIENCE, until};

pub(crate) static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| support::program::of_example("kv"));

/// A node of the example as a process. It is killed when dropped.
pub(crate) struct Node {
    pub(crate) child: Process,
    pub(crate) http: SocketAddr,
    /// The node's output after its first line.
    lines: Receiver<String>,
}

impl Node {
    pub(crate) fn start(mut command: Command) -> Self {
        let mut child = Process::start(command.stdin(Stdio::null()).stdout(Stdio::piped()));
        // A test that pipes standard error reads it apart.
        let errors = child.stderr.take();
        let lines = child.lines();
        child.stderr = errors;
        let first = lines
            .recv_timeout(PATIENCE)
            .expect("it says where it serves");
        let http = first
            .split(" http=")
            .nth(1)
            .and_then(|rest| rest.split(' ').next());
        let http = http.and_then(|http| http.parse().ok());
        let http = http.unwrap_or_else(|| panic!("{first}"));
        Self { child, http, lines }
    }

    /// A cluster of one node. It leads when this returns.
    pub(crate) fn alone(folder: &Folder, options: &[&str]) -> Self {
        let mut command = serve("1", "127.0.0.1:0", "127.0.0.1:0", folder);
        command.args(options);
        let node = Self::start(command);
        until(|| node.leads());
        node
    }

    /// Three nodes, with their data in the folders `1`, `2` and `3`.
    pub(crate) fn three(folder: &Folder) -> Vec<Self> {
        let reserved = [(); 6].map(|()| ReservedPort::new().unwrap());
        let ports = reserved.each_ref().map(|port| port.address().to_string());
        let start = |at: usize| {
            let id = (at + 1).to_string();
            let data = folder.join(&id);
            fs::create_dir_all(&data).unwrap();
            let mut command = serve(&id, &ports[at], &ports[at + 3], &data);
            for peer in (0..3).filter(|peer| *peer != at) {
                let addresses = format!("{}={},{}", peer + 1, ports[peer], ports[peer + 3]);
                command.args(["--peer", &addresses]);
            }
            Self::start(command)
        };
        (0..3).map(start).collect()
    }

    fn leads(&self) -> bool {
        let status = self.ask("GET /status HTTP/1.1\r\nhost: x\r\n\r\n").json();
        // A leader knows all committed entries only after it has committed an entry of its own.
        status["role"] == "leader"
            && status["last_term"] == status["term"]
            && status["commit"] == status["last"]
    }

    /// The index of the leader, once all nodes know it.
    pub(crate) fn leader_of(nodes: &[Self]) -> usize {
        until(|| {
            let leader = nodes.iter().position(Self::leads)?;
            let known = nodes.iter().map(|node| {
                let status = node.ask("GET /status HTTP/1.1\r\nhost: x\r\n\r\n").json();
                status["leader"].clone()
            });
            let known: Vec<_> = known.collect();
            known
                .windows(2)
                .all(|two| two[0] == two[1])
                .then_some(leader)
        })
    }

    /// Sends a request over a new connection.
    pub(crate) fn ask(&self, request: &str) -> Answer {
        let mut stream = TcpStream::connect(self.http).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        Answer::read(&mut BufReader::new(stream))
    }

    /// Tells the node to stop, as a service manager does. Returns its last line.
    pub(crate) fn end(mut self) -> String {
        self.child.signal("TERM");
        let status = until(|| self.child.try_wait().unwrap());
        assert!(status.success(), "{status}");
        self.lines.iter().last().unwrap_or_default()
    }
}

#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    head: Vec<String>,
    pub(crate) body: String,
}

impl Answer {
    fn read(from: &mut impl BufRead) -> Self {
        let mut head = Vec::new();
        loop {
            let mut line = String::new();
            from.read_line(&mut line).unwrap();
            let line = line.trim_end();
            if line.is_empty() {
                break;
            }
            head.push(line.to_owned());
        }
        let status = head.first().and_then(|line| line.split(' ').nth(1));
        let status = status.and_then(|status| status.parse().ok());
        let mut answer = Self {
            status: status.unwrap_or_else(|| panic!("{head:?}")),
            head,
            body: String::new(),
        };
        let len = answer.header("content-length").parse().unwrap_or(0);
        from.take(len).read_to_string(&mut answer.body).unwrap();
        answer
    }

    pub(crate) fn header(&self, name: &str) -> &str {
        let mut lines = self.head.iter().filter_map(|line| line.split_once(": "));
        lines
            .find(|(found, _)| *found == name)
            .map_or("", |(_, value)| value)
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_default()
    }
}

pub(crate) fn serve(id: &str, listen: &str, http: &str, data: &Path) -> Command {
    let mut command = Command::new(&*PROGRAM);
    command.args(["serve", "--id", id, "--listen", listen, "--http", http]);
    command.arg("--data").arg(data);
    command
}

pub(crate) fn run(arguments: &[&str]) -> Output {
    let mut command = Command::new(&*PROGRAM);
    command.args(arguments).stdin(Stdio::null());
    command.output().unwrap()
}

pub(crate) fn texts(told: &Output) -> (String, String) {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    (text(&told.stdout), text(&told.stderr))
}
