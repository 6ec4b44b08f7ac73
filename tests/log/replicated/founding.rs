//! Nodes without data, or with old data, do not pass for the cluster. `operate/mishaps.rs` has the slips under load.

use std::fs;

use futures::StreamExt;
use streamraft::ReplicaConfig;
use streamraft::raft::{LogLimits, MemoryLog, Raft};
use streamraft::replicated::{Replicated, RequestError};
use support::folder::Folder;
use tokio::time::timeout;

use super::nodes::Running;
use super::{Bank, deposit, pad, restart, three};
use crate::ms;
use crate::node::Troubled;

#[tokio::test]
async fn a_single_node_needs_the_permission_only_while_it_has_no_data() {
    if !support::program::in_own_process(256) {
        return;
    }
    let folder = Folder::new();
    let with = |date: &str| ReplicaConfig::new("bank", [""; 0], &*folder).new_cluster(date);
    let refusal = |config| Replicated::<Bank>::new(config).unwrap_err().to_string();
    for date in ["", "2020-01-01", "2999-01-01"] {
        let error = refusal(with(date));
        assert!(
            error.contains("check that its volumes are mounted"),
            "{error}"
        );
    }
    assert!(refusal(with("yes")).contains("is not a date"));
    assert!(refusal(with("always").listen("7000")).starts_with("peers: not set, but listen is"));
    assert_eq!(fs::read_dir(&*folder).unwrap().count(), 0);

    let error = refusal(with(""));
    let (_, today) = error.split_once("restart with new_cluster = ").unwrap();
    for (total, date) in [(1, today), (2, "")] {
        let node = Running::start(&with(date));
        assert_eq!(node.bank.write(deposit(1)).await, Ok(total));
        node.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_byte_level_log_from_a_replicas_settings_needs_the_permission_only_while_it_is_empty() {
    let (folder, mut store) = (Folder::new(), MemoryLog::new());
    for (date, leads) in [
        ("", false),
        ("2020-01-01", false),
        ("always", true),
        ("", true),
    ] {
        let (log, _guard) = support::traces::listen(tracing::Level::WARN);
        let config = ReplicaConfig::new("bank", ["a=127.0.0.1:0"], &*folder).id("a");
        let (config, ..) = config.new_cluster(date).parts().unwrap();
        let mut raft = Raft::new(config, LogLimits::default(), store).unwrap();
        let _ = timeout(ms(60_000), (&mut raft).for_each(async |_| {})).await;
        assert_eq!(raft.log().commit() > 0, leads, "{date:?}");
        assert_eq!(raft.leadership().is_leader(), leads, "{date:?}");
        let advice = log.count("restart with new_cluster = ");
        assert_eq!(advice > 0, !leads, "{:#?}", log.lines());
        store = raft.into_store();
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_disk_serves_no_stale_read_until_it_has_caught_up_even_after_a_restart() {
    let (mut group, [_, id, _], [bank, ..]) =
        three::<Bank>(LogLimits::default().message(1_000)).await;
    for command in [deposit(1), pad(5_000), deposit(1)] {
        group.until(bank.write(command)).await.unwrap();
    }
    // The node gets the history up to the large command.
    group.mtu = Some((id, 2_000));
    let mut store = Troubled::default();
    for _ in 0..2 {
        let new = restart::<Bank>(&mut group, id, store);
        let read = group.until(new.read_stale(Bank::total)).await;
        assert!(
            matches!(read, Err(RequestError::Unavailable(_))),
            "{read:?}"
        );
        assert!(group.nodes[&id].log().commit() >= 3);
        store = group.nodes.remove(&id).unwrap().into_store();
    }
    group.mtu = None;
    let new = restart::<Bank>(&mut group, id, store);
    assert_eq!(group.until(new.read_stale(Bank::total)).await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn changes_end_on_a_removed_node_and_continue_on_the_others() {
    let (mut group, [leader, stays, _], banks) = three::<Bank>(LogLimits::default()).await;
    let mut streams = banks.each_ref().map(|it| it.changes(Bank::total));
    for stream in &mut streams {
        assert_eq!(group.until(stream.next()).await, Some(0));
    }
    let [_, staying, removed] = &mut streams;
    group
        .nodes
        .get_mut(&leader)
        .unwrap()
        .set_nodes([leader, stays])
        .unwrap();
    assert_eq!(group.until(removed.next()).await, None);
    group.run(ms(500)).await;
    group.until(banks[0].write(deposit(1))).await.unwrap();
    assert_eq!(group.until(staying.next()).await, Some(1));
}
