//! The job of a leader that has a state machine.

use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use streamraft::raft::{LogLimits, Raft};
use tokio::time::{Instant, sleep, timeout};

use crate::ms;
use crate::node::{Group, config};

fn count(count: &mut u64, _: &[u8]) -> &'static str {
    *count += 1;
    ""
}

/// A cluster that has restarted after it acknowledged 500 commands.
async fn restarted(nodes: u64) -> Group {
    let mut group = Group::new(nodes, LogLimits::default());
    let node = group.nodes.get_mut(&1).unwrap();
    tokio::spawn(node.state_machine(0, count).1);
    group.run(ms(200)).await;
    let client = group.client(1);
    let mut session = group.until(client.session()).await.unwrap();
    for _ in 0..500 {
        group.until(client.run(&session.request(""))).await.unwrap();
    }
    let nodes = group.nodes.into_iter().map(|(id, node)| {
        let config = config(id, nodes).leader_priority(u64::from(id == 1));
        let node = Raft::new(config, LogLimits::default(), node.into_store());
        (id, node.unwrap())
    });
    Group {
        nodes: nodes.collect(),
        ..Group::default()
    }
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_job_starts_as_soon_as_all_earlier_commands_are_applied() {
    for nodes in [1, 3] {
        let mut group = restarted(nodes).await;
        let node = group.nodes.get_mut(&1).unwrap();
        let (state, applying) = node.state_machine(0, count);
        let leadership = node.leadership();
        let replay = Instant::now() + ms(3_001);
        tokio::spawn(async move {
            sleep(replay - Instant::now()).await;
            applying.await;
        });
        let seen = || (*state.borrow(), Instant::now());
        let each = async {
            let mut first = None;
            let job = leadership.each(async |_| _ = first.get_or_insert_with(seen));
            let _ = timeout(Duration::from_secs(5), job).await;
            first
        };
        let run = leadership.run(|_| async { seen() });
        let elected = async {
            leadership.elected().await;
            Some(seen())
        };
        let terms = leadership.terms();
        let gated = terms.flat_map(|term| term.gate(stream::repeat_with(seen)));
        let mut gated = gated.map(|(_, item)| item);
        let meanwhile = async {
            sleep(ms(3_000)).await;
            assert!(leadership.is_leader(), "only the jobs wait");
        };
        let all = async { tokio::join!(each, run, elected, gated.next(), meanwhile) };
        let (each, run, elected, gated, ()) = group.until(all).await;
        assert_eq!([each, run, elected, gated], [Some((500, replay)); 4]);
    }
}

/// Such a job may be what polls the stream.
#[tokio::test(start_paused = true)]
async fn a_job_does_not_wait_for_a_plain_stream_of_entries() {
    let mut group = restarted(1).await;
    let node = group.nodes.get_mut(&1).unwrap();
    let _replaced = node.state_machine(0, count);
    let (mut applied, leadership) = (node.applied(0), node.leadership());
    let entry = group.until(leadership.run(|_| applied.next())).await;
    assert!(entry.flatten().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_gated_consumer_commits_its_last_item_during_a_handover() {
    let mut group = restarted(3).await;
    let (node, limits) = (group.nodes.remove(&1).unwrap(), LogLimits::default());
    let config = config(1, 3).leader_priority(1).drain_timeout(ms(20_000));
    let mut node = Raft::new(config, limits, node.into_store()).unwrap();
    let (state, applying) = node.state_machine(0, count);
    tokio::spawn(applying);
    let (leadership, client) = (node.leadership(), node.client());
    group.nodes.insert(1, node);
    let terms = leadership.terms();
    let mut items = terms.flat_map(|term| term.gate(stream::repeat("")));
    let (term, command) = group.until(items.next()).await.unwrap();
    let mut session = group.until(client.session()).await.unwrap();

    group.nodes.get_mut(&1).unwrap().stop();
    group.run(ms(3_000)).await;
    let request = session.request(command);
    group.until(client.run(&request)).await.unwrap();
    assert!(term.is_ending() && leadership.token() == Some(term.token()));
    assert_eq!(*state.borrow(), 501);

    drop(term);
    assert!(items.next().now_or_never().is_none());
    group.run(ms(500)).await;
    assert!(
        group
            .nodes
            .range(2..)
            .any(|it| it.1.state().lease().is_some())
    );
}
