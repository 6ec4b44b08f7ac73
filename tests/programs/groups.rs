//! The first program of the guide's chapter about groups. It runs as three processes, configured by environment
//! variables.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::process::Stdio;
use std::sync::mpsc::{Receiver, channel};

use support::PATIENCE;
use support::folder::Folder;
use support::process::{Output, Process};
use support::program::own_test;
use support::reserved_port::ReservedPort;

/// Set in the processes that run the program.
const NODE: &str = "STREAMRAFT_TEST_NODE";

/// The program, word for word as in the guide.
mod shown {
    use futures::TryStreamExt;
    use streamraft::groups::Groups;
    use streamraft::{Message, ReplicaConfig};

    #[tokio::main]
    pub(super) async fn main() -> Result<(), Box<dyn std::error::Error>> {
        let (config, mesh, _folder) = ReplicaConfig::from_env("ORDERS")?.parts()?;
        let mut groups = Groups::new(&config)?;
        for shard in 0..100 {
            groups.insert(shard, config.clone())?;
        }
        let mesh = mesh.carrying::<(u64, Message)>().build()?; // messages with the key of their group
        let mut states = groups.over(mesh);
        while let Some((shard, state)) = states.try_next().await? {
            println!("shard {shard}: {}", state.node_type()); // save its hard state before you take the next one
        }
        Ok(())
    }
}

/// A shard, the process that reports, and whether it leads that shard.
type Told = (u32, &'static str, bool);

/// For each shard, the processes whose latest report says that they lead it. Lines from different processes arrive in any
/// order, so a deposed leader's late line must not replace its successor's.
type Leaders = BTreeMap<u32, BTreeSet<&'static str>>;

/// Waits until each shard has a leader other than `dead`.
fn wait(told: &Receiver<Told>, leaders: &mut Leaders, dead: &str) {
    let has_leader = |ids: &BTreeSet<&str>| ids.iter().any(|id| *id != dead);
    while !(0..100).all(|shard| leaders.get(&shard).is_some_and(has_leader)) {
        let Ok((shard, id, leads)) = told.recv_timeout(PATIENCE) else {
            panic!("a shard has no leader other than {dead:?}: {leaders:?}");
        };
        let ids = leaders.entry(shard).or_default();
        if leads {
            ids.insert(id);
        } else {
            ids.remove(id);
        }
    }
}

#[test]
fn groups_start_from_the_variables_of_any_service_and_replace_a_dead_node() {
    if env::var_os(NODE).is_some() {
        return shown::main().expect("good settings");
    }
    let ports = ["a", "b", "c"].map(|id| (id, ReservedPort::new().expect("a free port")));
    let peers = ports
        .each_ref()
        .map(|(id, port)| format!("{id}={}", port.address()));
    let (folder, (sender, told)) = (Folder::new(), channel());
    let name = "groups_start_from_the_variables_of_any_service_and_replace_a_dead_node";
    let start = |id: &'static str| {
        let mut command = own_test(module_path!(), name);
        command
            .envs([
                ("ORDERS_ID", id),
                ("ORDERS_PEERS", &peers.join(",")),
                (NODE, "yes"),
            ])
            .env("ORDERS_DATA_DIR", &*folder);
        let mut process = Process::start(command.stdout(Stdio::piped()));
        let sender = sender.clone();
        process.watch(move |output| {
            if let Output::Out(line) = output
                && let Some((_, rest)) = line.split_once("shard ")
                && let Some((shard, state)) = rest.split_once(": ")
            {
                let shard = shard.parse().expect("a number");
                let _ = sender.send((shard, id, state == "leader"));
            }
        });
        (id, process)
    };
    let mut nodes = BTreeMap::from(ports.each_ref().map(|(id, _)| start(id)));
    let mut led = Leaders::new();
    wait(&told, &mut led, "");
    let dead = *led[&7].first().expect("a leader");
    nodes.remove(dead);
    wait(&told, &mut led, dead);
}

#[test]
fn the_program_in_the_guide_is_the_one_tested_here() {
    let here = include_str!("groups.rs");
    let program = here.split("\nmod shown {\n").nth(1);
    let program = program.and_then(|rest| rest.split("\n}\n").next());
    let lines = program.expect("the module").lines();
    let lines: Vec<_> = lines
        .map(|line| line.strip_prefix("    ").unwrap_or(line))
        .collect();
    let program = lines.join("\n").replace("pub(super) ", "");
    assert!(
        include_str!("../../src/groups.md").contains(&program),
        "{program}"
    );
}
