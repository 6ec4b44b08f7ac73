//! Nodes without a store that were started with different lists: the log is short and true, and its advice works.

use futures::prelude::*;
use streamraft::transport::MemoryNetwork;
use streamraft::{Config, TinyRaft};
use support::traces::listen;
use tokio::time::timeout;
use tracing::Level;

use super::status_log::assert_count;
use super::world::ms;

type Node = streamraft::Over<TinyRaft<u64>, streamraft::transport::MemoryTransport<u64>>;

fn start(network: &MemoryNetwork<u64>, id: u64, list: &[u64]) -> Node {
    let config = Config::with_id(id, list.to_vec()).unwrap().seed(id);
    TinyRaft::new(config).unwrap().over(network.connect(id))
}

async fn run(nodes: &mut [Node], seconds: u64) {
    let _ = timeout(ms(seconds * 1_000), stream::select_all(nodes).count()).await;
}

#[tokio::test(start_paused = true)]
async fn both_remedies_for_a_mistyped_voter_work() {
    for stops_all in [true, false] {
        let ((log, _guard), network) = (listen(Level::INFO), MemoryNetwork::new());
        let mut nodes = Vec::from([1, 2].map(|id| start(&network, id, &[1, 2, 33])));
        run(&mut nodes, 10).await;
        nodes.push(start(&network, 3, &[1, 2, 3]));
        for (index, id) in [(0, 1), (1, 2)] {
            run(&mut nodes, 10).await;
            nodes[index] = start(&network, id, &[1, 2, 3]);
        }
        run(&mut nodes, 10).await;
        assert_eq!(nodes[0].get_ref().state().voters(), [1, 2, 33]);
        assert_count(&log, "voters are [1, 2, 33], but the list has [1, 2, 3]", 3);
        assert_count(&log, "if the voters are right, correct only", 3);
        let reminders = log.count("this node is not a member");
        assert!(reminders > 0);
        assert_count(&log, "stop all nodes together", 3 + reminders);
        for untrue in [
            "add it to the peer list",
            "has caught up",
            "was removed from",
        ] {
            assert_count(&log, untrue, 0);
        }

        if stops_all {
            nodes = Vec::from([1, 2, 3].map(|id| start(&network, id, &[1, 2, 3])));
        } else {
            nodes[0].get_mut().set_nodes([1, 2, 3]).unwrap();
            run(&mut nodes, 10).await;
            assert_count(
                &log,
                "3 is now a voter: it is in the list and has caught up",
                3,
            );
            nodes[0] = start(&network, 1, &[1, 2, 44]);
        }
        log.take();
        run(&mut nodes, 10).await;
        assert_count(&log, "was removed from", 0);
        assert_count(&log, "peer list differs", 0);
        for state in nodes.iter().map(|node| node.get_ref().state()) {
            assert!(state.voters() == [1, 2, 3] && state.leader().is_some());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_list_that_lacks_the_leader_does_not_flood_the_log() {
    let ((log, _guard), network) = (listen(Level::WARN), MemoryNetwork::new());
    let mut nodes = [1, 2, 3].map(|id| start(&network, id, &[1, 2, 3]));
    run(&mut nodes, 10).await;
    let follower = nodes
        .iter_mut()
        .find(|it| !it.get_ref().is_leader())
        .unwrap();
    let id = *follower.get_ref().node_id();
    *follower = start(&network, id, &[id]);
    run(&mut nodes, 60).await;
    let lines = log.count("the wrong peer list");
    assert!((1..=12).contains(&lines), "{lines}");
}
