//! The example `bank`, as a single node behind HTTP.

use std::process::Command;

use axum::http::StatusCode;

use super::asking::{Asker, Heard};
use super::nodes::{Node, Nodes};
use super::{HEALING, until};

/// Starts the example as a single node, and waits until it is ready.
async fn start(node: &mut Node, asker: &Asker) {
    let mut command = Command::new(support::program::of_example("bank"));
    command.env("BANK_DATA_DIR", &node.data);
    command.env("BANK_NEW_CLUSTER", "always");
    command.env("HTTP", node.http.to_string());
    node.run(command).unwrap();
    let is_ready = async || match asker.get(node.http, "/ready").await {
        Heard::Answer(StatusCode::OK, ..) => Some(()),
        _ => None,
    };
    until("the readiness of the bank", is_ready).await;
}

fn text(heard: Heard) -> String {
    let Heard::Answer(status, _, body) = heard else {
        panic!("{heard:?}")
    };
    let body = String::from_utf8_lossy(&body);
    format!("{} {}", status.as_u16(), body.trim_end())
}

#[tokio::test]
async fn the_bank_needs_only_a_directory_and_keeps_its_accounts_through_a_kill() {
    let (mut nodes, asker) = (Nodes::new(1).unwrap(), Asker::with_timeout(HEALING));
    let node = nodes.node(1);
    start(node, &asker).await;
    for (path, expected) in [
        ("/deposit/alice/100", "200 100"),
        ("/transfer/alice/bob/30", "200 30"),
        ("/transfer/alice/bob/71", "409 insufficient funds"),
    ] {
        assert_eq!(text(asker.post(node.http, path).await), expected, "{path}");
    }
    node.kill();
    start(node, &asker).await;
    for (path, expected) in [("/balance/alice", "200 70"), ("/balance/bob", "200 30")] {
        assert_eq!(text(asker.get(node.http, path).await), expected, "{path}");
    }
    node.terminate().await;
    nodes.is_well = true;
}
