//! A log filter such as `RUST_LOG=streamraft::outage_log=warn` matches the same lines in every release, wherever their code has moved.

use std::time::Duration;

use futures::{SinkExt, StreamExt};
use streamraft::{Command, Config, Inbound, TinyRaft};
use support::traces::listen;
use tracing::Level;

#[tokio::test(start_paused = true)]
async fn the_lines_of_a_node_have_the_targets_of_earlier_releases() {
    let (log, _guard) = listen(Level::INFO);
    let mut node = TinyRaft::new(Config::with_id(1_u64, [1, 2, 3]).unwrap()).unwrap();
    let _ = node.send(Inbound::FromSelf(Command::Transfer(2))).await;
    let _ = tokio::time::timeout(Duration::from_secs(20), node.by_ref().count()).await;
    for line in [
        "streamraft::sink_state: the node rejected a command",
        "streamraft::outage_log: no leader for",
    ] {
        assert!(log.count(line) > 0, "{line}: {:#?}", log.lines());
    }
}
