//! Real processes that use `Replicated::from_env`, under load through kills, pauses, a rolling update and a change of the peer list.
//!
//! The processes are this test program, which runs one of the two ignored tests.

mod load;
mod releases;

use std::process::Command;

use axum::http::StatusCode;
use serde::de::DeserializeOwned;
use serde_json::Value as Json;
use streamraft::replicated::RemoteClient;
use support::program::own_test;
use tokio::task::LocalSet;

use super::asking::{Asker, Heard};
use super::nodes::{Node, Nodes};
use super::{HEALING, field, status, until};
use crate::linear::order::Order;
use load::{Load, Target};
use releases::{New, Old, Release, serve};

const OLD: &str = "old_release";
const NEW: &str = "new_release";

const PEERS_SECRET: &str = "peers-peers-peers-peers-peers-peers";
const CLIENT_SECRET: &str = "client-client-client-client-client";

/// The callers of a `Load` use only lower values.
const UNUSED: u64 = 1 << 60;

async fn serve_if_child<T: Release>() {
    match std::env::var_os("BANK_DATA_DIR") {
        Some(_) => serve::<T>().await,
        None => println!("skipped: only another test can start this node"),
    }
}

#[tokio::test]
#[ignore = "a child process of the other tests"]
async fn old_release() {
    serve_if_child::<Old>().await;
}

#[tokio::test]
#[ignore = "a child process of the other tests"]
async fn new_release() {
    serve_if_child::<New>().await;
}

/// The command for a node that has no peers and no secrets yet.
fn alone(node: &Node, release: &str) -> Command {
    let mut command = own_test(module_path!(), release);
    command.env("BANK_DATA_DIR", &node.data);
    command.env("BANK_NEW_CLUSTER", "always");
    command.env("BANK_CLIENT_LISTEN", node.clients.to_string());
    command.env("HTTP", node.http.to_string());
    command
}

/// The command for a member of a cluster of the first `size` nodes. Node 1 reads the secret of the clients from a file.
fn member(nodes: &Nodes, id: u64, size: usize, release: &str) -> Command {
    let node = &nodes.nodes[id as usize - 1];
    let peers = nodes.nodes[..size].iter();
    let peers = Vec::from_iter(peers.map(|peer| format!("n{}={}", peer.id, peer.mesh)));
    let mut command = alone(node, release);
    command.env("BANK_ID", format!("n{id}"));
    command.env("BANK_PEERS", peers.join(","));
    command.env("BANK_LISTEN", node.mesh.to_string());
    command.env("BANK_PEERS_SECRET", PEERS_SECRET);
    if id == 1 {
        let file = node.data.with_extension("secret");
        std::fs::write(&file, format!("{CLIENT_SECRET}\n")).unwrap();
        command.env("BANK_CLIENT_SECRET_FILE", file);
    } else {
        command.env("BANK_CLIENT_SECRET", CLIENT_SECRET);
    }
    command
}

fn client<T: Release>(nodes: &[Node]) -> RemoteClient<T> {
    let addresses = nodes.iter().map(|node| node.clients.to_string());
    let client = RemoteClient::new("bank", addresses, CLIENT_SECRET).unwrap();
    client.with_timeout(HEALING)
}

/// Starts the first three nodes with the old release, and one HTTP caller for each node and two remote callers.
fn start(nodes: &mut Nodes) -> Load {
    for id in 1..=3 {
        let command = member(nodes, id, 3, OLD);
        nodes.node(id).run(command).unwrap();
    }
    let client = client(&nodes.nodes);
    let http = nodes.nodes.iter().map(|node| Target::Http(node.http));
    Load::start(http.chain([client.clone(), client].map(Target::Remote)))
}

/// Replaces the process of a node gracefully.
async fn restart(nodes: &mut Nodes, id: u64, command: Command) {
    nodes.node(id).terminate().await;
    nodes.node(id).run(command).unwrap();
}

async fn leader(nodes: &Nodes) -> u64 {
    let find = async || {
        for node in &nodes.nodes {
            let status = status(&Asker::new(), node.http).await;
            if status.is_some_and(|status| status["is_leader"] == true) {
                return Some(node.id);
            }
        }
        None
    };
    until("a leader", find).await
}

async fn get<T: DeserializeOwned>(node: &Node, path: &str) -> T {
    let asker = Asker::with_timeout(HEALING);
    let answer = async || match asker.get(node.http, path).await {
        Heard::Answer(StatusCode::OK, _, body) => Some(serde_json::from_slice(&body).unwrap()),
        _ => None,
    };
    until(path, answer).await
}

/// Waits until all nodes report this value in their status.
async fn until_all_report(nodes: &Nodes, name: &str, value: u64) {
    for node in &nodes.nodes {
        let is_reported = async || {
            let status: Json = get(node, "/status").await;
            (field(&status, name) == Some(value)).then_some(())
        };
        until(&format!("{name} = {value}"), is_reported).await;
    }
}

/// Checks every node's deposits against the answers, its fees, and its log.
async fn check(nodes: &mut Nodes, order: &Order, fees: u64) {
    for node in &nodes.nodes {
        let state: New = get(node, "/state").await;
        order.check(&state.deposits);
        assert_eq!(state.fees, fees, "node {}", node.id);
        let output = node.output();
        let error = output.lines().find(|line| line.contains(" ERROR "));
        assert_eq!(error, None, "node {}", node.id);
    }
    nodes.is_well = true;
}

/// Writes more than 1 MiB, so that later starts read a snapshot of the old release that has deposits.
async fn cause_snapshots(nodes: &Nodes) {
    let client = client::<Old>(&nodes.nodes);
    for value in [UNUSED, UNUSED + 1] {
        let mut deposit = Old::deposit(value);
        deposit.memo = "x".repeat(1 << 19);
        client.write(deposit).await.unwrap();
    }
}

async fn deposit_with_fee(nodes: &[Node], value: u64, fee: u64) {
    let mut deposit = New::deposit(value);
    deposit.fee = fee;
    client::<New>(nodes).write(deposit).await.unwrap();
}

/// Kills and pauses the leader and a follower. The other nodes must acknowledge writes meanwhile.
async fn kill_and_pause(nodes: &mut Nodes, load: &mut Load) {
    for (is_leader, is_kill) in [(true, true), (true, false), (false, true), (false, false)] {
        let leader = leader(nodes).await;
        let id = if is_leader { leader } else { leader % 3 + 1 };
        match is_kill {
            true => nodes.node(id).kill(),
            false => nodes.node(id).signal("STOP"),
        }
        load.progress(5, &[id]).await;
        match is_kill {
            true => nodes.revive().unwrap(),
            false => nodes.node(id).signal("CONT"),
        }
        load.progress(5, &[]).await;
    }
    nodes.nodes.iter_mut().for_each(Node::kill);
    nodes.revive().unwrap();
    load.progress(5, &[]).await;
}

#[tokio::test]
async fn no_acknowledged_write_is_lost_or_doubled_through_kills_pauses_and_a_rolling_update() {
    let test = async {
        let mut nodes = Nodes::new(3).unwrap();
        let mut load = start(&mut nodes);
        load.progress(5, &[]).await;
        cause_snapshots(&nodes).await;
        kill_and_pause(&mut nodes, &mut load).await;

        for id in 1..=3 {
            let mut command = member(&nodes, id, 3, NEW);
            command.envs((id == 3).then_some(("BANK_ALLOW_RULES", "1")));
            restart(&mut nodes, id, command).await;
            load.progress(5, &[]).await;
        }
        // Node 3 holds the new rules back, so this fee is not charged. The client knows only the node that has its secret in a file.
        deposit_with_fee(&nodes.nodes[..1], UNUSED + 2, 100).await;
        until_all_report(&nodes, "rules", 1).await;

        let command = member(&nodes, 3, 3, NEW);
        restart(&mut nodes, 3, command).await;
        until_all_report(&nodes, "rules", 2).await;
        deposit_with_fee(&nodes.nodes, UNUSED + 3, 7).await;
        load.progress(5, &[]).await;
        check(&mut nodes, &load.finish().await, 7).await;
    };
    LocalSet::new().run_until(test).await;
}

#[tokio::test]
async fn a_fourth_node_joins_under_load_through_a_new_peer_list() {
    let test = async {
        let mut nodes = Nodes::new(4).unwrap();
        let mut load = start(&mut nodes);
        load.progress(5, &[4]).await;
        let command = member(&nodes, 4, 4, OLD);
        nodes.node(4).run(command).unwrap();
        for id in 1..=3 {
            let command = member(&nodes, id, 4, OLD);
            restart(&mut nodes, id, command).await;
            load.progress(5, &[4]).await;
        }
        until_all_report(&nodes, "voters", 4).await;
        // Three of four nodes are a majority only if the new node counts.
        nodes.node(1).kill();
        load.progress(5, &[1]).await;
        nodes.revive().unwrap();
        check(&mut nodes, &load.finish().await, 0).await;
    };
    LocalSet::new().run_until(test).await;
}

#[tokio::test]
async fn a_node_with_an_invalid_variable_exits_and_names_it() {
    let secret = ("BANK_CLIENT_SECRET", CLIENT_SECRET);
    let file = ("BANK_CLIENT_SECRET_FILE", "no-such-file");
    let cases = [
        (vec![], "BANK_CLIENT_SECRET", "not set"),
        (vec![secret, file], secret.0, "remove one of the two"),
        (vec![secret, ("BANK_PEERS", ",")], "BANK_PEERS", "is empty"),
        (vec![file], file.0, "cannot read the file"),
        (vec![(secret.0, "hunter2")], secret.0, "too short"),
        (
            vec![secret, ("BANK_ALLOW_RULES", "0")],
            "BANK_ALLOW_RULES",
            "a number from 1",
        ),
    ];
    let mut nodes = Nodes::new(cases.len() as u64).unwrap();
    for (node, (variables, name, problem)) in nodes.nodes.iter_mut().zip(cases) {
        let mut command = alone(node, NEW);
        command.envs(variables);
        node.run(command).unwrap();
        assert!(!node.exited().await.success(), "{name}");
        let output = node.output();
        assert!(output.contains(name) && output.contains(problem), "{name}");
        assert!(!output.contains(CLIENT_SECRET) && !output.contains("hunter2"));
    }
    nodes.is_well = true;
}
