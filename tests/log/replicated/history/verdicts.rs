//! A replica whose state differs from that of a majority serves nothing until it agrees again.

use futures::{FutureExt, StreamExt};
use streamraft::replicated::{ReplicatedHandle, RequestError, StateMachine};
use support::folder::Folder;
use support::traces::listen;
use tracing::Level;

use super::{Lenient, Orders, Strict, crash, order, stop};
use crate::ms;
use crate::node::Group;
use crate::replicated::{restart, short_log, start, three};

async fn assert_serves_nothing<T: StateMachine<Command = u64>>(
    group: &mut Group,
    node: &ReplicatedHandle<T>,
) {
    let results = [
        group.until(node.write(50)).await.map(drop),
        group.until(node.read(|_| ())).await,
        group.until(node.read_stale(|_| ())).await,
    ];
    for result in results {
        assert!(
            matches!(&result, Err(RequestError::Unavailable(it)) if it.contains("differs")),
            "{result:?}"
        );
    }
    assert!(!node.is_ready());
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_replica_that_differs_serves_nothing_but_votes_until_its_rollback() {
    for role in [0, 1] {
        let (mut group, ids, [.., orders]) = three::<Lenient>(short_log()).await;
        let (id, wrong) = (ids[role], start::<Strict>(&mut group, ids[role]));
        order(&mut group, &orders).await;
        let mut counts = wrong.changes(Strict::count);
        assert_eq!(group.until(counts.next()).await, Some(10));
        group.run(ms(7_000)).await;
        assert_serves_nothing(&mut group, &wrong).await;
        assert_ne!(group.leader(), Some(id));
        group.until(orders.write(50)).await.unwrap();
        assert_eq!(counts.next().now_or_never(), None);

        // It stays out through a restart, and the cluster needs its vote meanwhile.
        let (third, store) = (ids[1 - role], stop(&mut group, id).await);
        let (wrong, away) = (
            restart::<Strict>(&mut group, id, store),
            crash(&mut group, third),
        );
        assert_serves_nothing(&mut group, &wrong).await;
        group.until(orders.write(50)).await.unwrap();
        let folder = Folder::new();
        group.run(ms(100)).await;
        wrong.backup(folder.join("refused")).await.unwrap_err();
        wrong.backup_stale(folder.join("stale")).await.unwrap();

        restart::<Lenient>(&mut group, third, away);
        let store = stop(&mut group, id).await;
        let back = restart::<Lenient>(&mut group, id, store);
        let mut counts = back.changes(Lenient::count);
        assert_eq!(group.until(counts.next()).await, Some(22));
        assert!(back.is_ready());
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn while_new_rules_wait_a_replica_that_differs_serves_but_stores_nothing_that_blocks_its_rollback()
 {
    let (mut group, [_, id, _], [orders, ..]) = three::<Lenient>(short_log()).await;
    let new = start::<Orders<10, 2>>(&mut group, id);
    order(&mut group, &orders).await;
    group.run(ms(7_000)).await;
    assert!(new.is_ready());
    // These commands are enough for a snapshot.
    let writes = futures::future::try_join_all((0..12_000).map(|_| orders.write(1)));
    group.until(writes).await.unwrap();
    group.run(ms(100)).await;
    let ((log, _guard), snapshot) = (listen(Level::WARN), |id| {
        group.nodes[&id].log().snapshot().unwrap().position.index
    });
    assert!(snapshot(id) < 20 && snapshot(group.leader().unwrap()) > 20);
    let store = stop(&mut group, id).await;
    assert_eq!(log.count("no majority has the same state"), 1);
    let back = restart::<Lenient>(&mut group, id, store);
    assert_eq!(group.until(back.read(Lenient::count)).await, Ok(12_020));
}

#[tokio::test(start_paused = true)]
async fn under_a_leader_that_judges_nobody_a_restart_clears_a_replica() {
    let (mut group, [first, id, third], [a, _, c]) = three::<Lenient>(short_log()).await;
    let wrong = start::<Strict>(&mut group, id);
    order(&mut group, &a).await;
    group.run(ms(7_000)).await;
    for peer in [first, third] {
        group
            .nodes
            .get_mut(&peer)
            .unwrap()
            .client()
            .compare_states(false);
    }
    group.run(ms(7_000)).await;
    assert_serves_nothing(&mut group, &wrong).await;

    let store = stop(&mut group, id).await;
    let back = restart::<Lenient>(&mut group, id, store);
    group.until(c.write(50)).await.unwrap();
    group.run(ms(2_000)).await;
    assert_eq!(group.until(back.read(Lenient::count)).await, Ok(21));
}
