//! Runs a program of the guide as three processes, and kills and freezes their leaders.

use std::env;
use std::error::Error;
use std::net::SocketAddr;
use std::time::Instant;

use support::PATIENCE;
use support::folder::Folder;
use support::harness::{Child, Harness, Printed};
use support::prerequisites::skips_under_wine;
use support::program::own_test;
use support::reserved_port::ReservedPort;

/// The address of this process, and those of all three.
pub(super) fn addresses() -> (SocketAddr, Vec<SocketAddr>) {
    let [me, nodes] = ["ME", "NODES"].map(|name| env::var(name).expect("the test sets it"));
    let parse = |text: &str| text.parse().expect("an address");
    (parse(&me), nodes.split(',').map(parse).collect())
}

#[derive(Clone, Copy, PartialEq)]
enum Role {
    Unknown,
    /// It holds a lease, or has logged that it leads.
    Leader,
    /// It has answered a heartbeat.
    Follower,
}

/// The three processes, and the roles that they have printed.
struct Roles {
    roles: [Role; 3],
    processes: [Child; 3],
    harness: Harness,
}

impl Roles {
    /// Reads lines until `find` returns a node.
    fn wait_for(&mut self, find: impl Fn([Role; 3]) -> Option<usize>) -> usize {
        let deadline = Instant::now() + PATIENCE;
        loop {
            if let Some(node) = find(self.roles) {
                return node;
            }
            let Printed { by, text: line, .. } = self.harness.next("the roles", deadline);
            let Some(node) = self.processes.iter().position(|it| it.number == by) else {
                continue;
            };
            if line.contains("lease: Some") || line.contains("this node leads") {
                self.roles[node] = Role::Leader;
            } else if line.contains("HeartbeatResponse") || line.contains(" leads") {
                self.roles[node] = Role::Follower;
            } else if line.contains("lease: None") || line.contains("stepped down") {
                self.roles[node] = Role::Unknown;
            }
        }
    }

    /// Waits for a leader with two followers.
    fn stable_leader(&mut self) -> usize {
        self.wait_for(|roles| {
            let followers = roles.iter().filter(|role| **role == Role::Follower).count();
            (0..3).find(|node| roles[*node] == Role::Leader && followers == 2)
        })
    }
}

/// Starts the calling test again as three processes that run `program`. Each victim must be replaced, and then follow
/// its successor. With `--nocapture`, prints how long each failover took.
pub(super) fn fail_over(module: &str, test: &str, program: fn() -> Result<(), Box<dyn Error>>) {
    if env::var("STREAMRAFT_TEST_NODE").is_ok() {
        return program().expect("the node runs");
    }
    let ports = [(); 3].map(|()| ReservedPort::new().expect("a free port"));
    let nodes = ports.each_ref().map(|port| port.address().to_string());
    let (folder, harness) = (Folder::new(), Harness::default());
    let start = |harness: &Harness, node: usize| {
        let mut command = own_test(module, test);
        command.envs([("ME", &nodes[node]), ("NODES", &nodes.join(","))]);
        command.env("STREAMRAFT_TEST_NODE", "yes");
        harness.start(command.current_dir(&*folder))
    };
    let mut roles = Roles {
        roles: [Role::Unknown; 3],
        processes: [0, 1, 2].map(|node| start(&harness, node)),
        harness,
    };
    // Only Unix can freeze a process.
    for signal in ["KILL", if cfg!(unix) { "STOP" } else { "KILL" }] {
        let victim = roles.stable_leader();
        let since = Instant::now();
        match signal {
            "KILL" => roles.processes[victim].kill().expect("the process exists"),
            _ => roles.processes[victim].signal(signal),
        }
        roles.wait_for(|roles| (0..3).find(|node| *node != victim && roles[*node] == Role::Leader));
        println!("{test}: {signal}: a new leader after {:?}", since.elapsed());
        if signal == "STOP" {
            roles.processes[victim].signal("CONT");
        } else if skips_under_wine("a killed process can keep its port, so it is not restarted") {
            return;
        } else {
            roles.processes[victim].wait();
            roles.processes[victim] = start(&roles.harness, victim);
        }
    }
    roles.stable_leader();
}

/// Runs the program of this test without each of its environment variables in turn. Its error must name that variable.
pub(super) fn assert_names_unset_variables(module: &str, test: &str, names: &[&str]) {
    let harness = Harness::default();
    for unset in names {
        let mut command = own_test(module, test);
        command.envs(names.iter().map(|name| (name, "127.0.0.1:0")));
        command.env("STREAMRAFT_TEST_NODE", "yes").env_remove(unset);
        let (status, output) = harness.start(&mut command).finish();
        let error = format!("{unset}: environment variable not found");
        assert!(!status.success() && output.contains(&error), "{output}");
    }
}
