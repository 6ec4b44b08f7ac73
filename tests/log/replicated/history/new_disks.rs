//! A node that joins with an empty log is ready only when a majority has its state.

use streamraft::Config;
use streamraft::raft::{LogStore, Raft, SavedCommit};
use streamraft::replicated::{ReplicatedHandle, StateMachine};
use support::traces::listen;
use tokio::time::Instant;
use tracing::Level;

use super::{Lenient, Orders, Strict, crash, order, stop};
use crate::ms;
use crate::node::{Group, Troubled, config};
use crate::replicated::{restart, short_log, start, three};

/// Each disk needs another `seed`, or it could get the id of the previous one.
pub(super) fn new_disk<T: StateMachine>(
    group: &mut Group,
    id: u64,
    seed: u64,
) -> ReplicatedHandle<T> {
    let node = Raft::new(config(id, 3).seed(seed), short_log(), Troubled::default()).unwrap();
    group.nodes.insert(id, node);
    start(group, id)
}

/// Whether the node is ready at any time within these seconds.
pub(super) async fn becomes_ready<T: StateMachine>(
    group: &mut Group,
    node: &ReplicatedHandle<T>,
    seconds: u64,
) -> bool {
    let end = Instant::now() + ms(seconds * 1_000);
    while !node.is_ready() && Instant::now() < end {
        group.run(ms(20)).await;
    }
    node.is_ready()
}

#[tokio::test(start_paused = true)]
async fn a_new_disk_asks_for_a_comparison_and_is_soon_ready_even_in_an_idle_or_empty_cluster() {
    for is_empty in [false, true] {
        let (mut group, ids, [orders, ..]) = three::<Lenient>(short_log()).await;
        if !is_empty {
            order(&mut group, &orders).await;
        }
        for id in ids {
            stop(&mut group, id).await;
            let node = new_disk::<Lenient>(&mut group, id, 100 + id);
            assert!(becomes_ready(&mut group, &node, 2).await, "{id}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_of_several_new_nodes_is_ready_before_the_others_start() {
    let mut group = Group::new(1, short_log());
    let orders = start::<Lenient>(&mut group, 1);
    order(&mut group, &orders).await;
    let joining = Config::join(2).election_timeout(ms(150));
    let joining = joining.heartbeat_interval(ms(40)).seed(2);
    let joining = Raft::new(joining, short_log(), Troubled::default()).unwrap();
    group.nodes.insert(2, joining);
    let second = start::<Lenient>(&mut group, 2);
    group.nodes.get_mut(&1).unwrap().set_nodes(1..=5).unwrap();
    assert!(becomes_ready(&mut group, &second, 10).await);
}

#[tokio::test(start_paused = true)]
async fn a_changed_apply_on_a_new_disk_is_never_ready() {
    let (mut group, [_, id, _], [orders, ..]) = three::<Lenient>(short_log()).await;
    order(&mut group, &orders).await;
    let strict = new_disk::<Strict>(&mut group, id, 100);
    assert!(!becomes_ready(&mut group, &strict, 8).await);
    let store = stop(&mut group, id).await;
    let back = restart::<Lenient>(&mut group, id, store);
    assert!(becomes_ready(&mut group, &back, 8).await);
    assert_eq!(group.until(back.read(Lenient::count)).await, Ok(20));
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn new_rules_and_restarts_do_not_make_it_ready_and_it_says_why() {
    let (log, _guard) = listen(Level::WARN);
    let (mut group, [_, id, _], [orders, ..]) = three::<Lenient>(short_log()).await;
    order(&mut group, &orders).await;
    let strict = new_disk::<Orders<10, 2>>(&mut group, id, 100);
    assert!(!becomes_ready(&mut group, &strict, 32).await);
    assert_eq!(
        log.count("not ready, because it has started with an empty log"),
        1
    );
    let store = crash(&mut group, id);
    let strict = restart::<Orders<10, 2>>(&mut group, id, store);
    assert!(!becomes_ready(&mut group, &strict, 2).await);

    // The way out that the warning names.
    let mut store = stop(&mut group, id).await;
    store.save_commit(SavedCommit::default());
    let trusted = restart::<Orders<10, 2>>(&mut group, id, store);
    assert!(becomes_ready(&mut group, &trusted, 2).await);
}

#[tokio::test(start_paused = true)]
async fn a_new_disk_is_ready_under_a_leader_that_compares_nothing() {
    let (mut group, [leader, id, _], [orders, ..]) = three::<Lenient>(short_log()).await;
    order(&mut group, &orders).await;
    group.client(leader).compare_states(false);
    let node = new_disk::<Lenient>(&mut group, id, 100);
    group.run(ms(7_000)).await;
    assert!(node.is_ready());
}
