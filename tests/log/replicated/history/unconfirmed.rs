//! A state that nobody has confirmed serves nothing and outvotes nobody, and a healthy service does not notice that.

use futures::future::{join, join3};
use futures::{FutureExt, StreamExt};
use serde::{Deserialize, Serialize};
use streamraft::Config;
use streamraft::agreement::Note;
use streamraft::raft::{Raft, RaftMessage};
use streamraft::replicated::{ReplicatedHandle, RequestError, StateMachine};
use support::traces::listen;
use tracing::Level;

use super::new_disks::{becomes_ready, new_disk};
use super::{Lenient, Orders, Strict, crash, order, refuse, run_with, stop};
use crate::ms;
use crate::node::{Group, Troubled, config};
use crate::replicated::{restart, short_log, start, three};

/// Another executable with the behavior of `Lenient`, as from another compiler.
type Rebuilt = Orders<0, 1, true>;

/// Runs the nodes for a second, during which no comparison takes place.
async fn run_uncompared(group: &mut Group) {
    let lose_question = |_, message: &mut RaftMessage<u64>| {
        let is_question = match message {
            RaftMessage::Note(it) => matches!(Note::decode(&it.data), Some(Note::Question(_))),
            RaftMessage::AppendEntries(it) => {
                it.header.term == 0 && it.entries.iter().all(|it| it.term() == 1)
            }
            _ => false,
        };
        if is_question {
            *message = RaftMessage::Unknown;
        }
    };
    run_with(group, ms(1_000), lose_question).await;
}

/// Starts a node that waits to be added.
fn joiner<T: StateMachine>(group: &mut Group, id: u64) -> ReplicatedHandle<T> {
    let config = Config::join(id).election_timeout(ms(150));
    let config = config.heartbeat_interval(ms(40)).seed(id);
    let node = Raft::new(config, short_log(), Troubled::default()).unwrap();
    group.nodes.insert(id, node);
    start(group, id)
}

#[tokio::test(start_paused = true)]
async fn a_changed_apply_answers_no_request_on_a_new_disk_or_after_a_crash() {
    for has_new_disk in [true, false] {
        let (mut group, [_, id, _], [orders, ..]) = three::<Lenient>(short_log()).await;
        order(&mut group, &orders).await;
        group.run(ms(300)).await;
        let store = crash(&mut group, id);
        let strict = match has_new_disk {
            true => new_disk::<Strict>(&mut group, id, 100),
            false => restart::<Strict>(&mut group, id, store),
        };
        let mut counts = strict.changes(Strict::count);
        let requests = join3(
            strict.write(50),
            strict.read(|_| ()),
            strict.read_stale(|_| ()),
        );
        let mut requests = Box::pin(requests);
        assert!((&mut requests).now_or_never().is_none());
        run_uncompared(&mut group).await;
        assert!(strict.is_caught_up() && (&mut requests).now_or_never().is_none());
        assert!(counts.next().now_or_never().is_none());
        let results: [_; 3] = group.until(requests).await.into();
        let is_refused = |it| matches!(it, &Err(RequestError::Unavailable(_)));
        assert!(results.iter().all(is_refused), "{results:?}");
        assert_eq!(group.until(orders.read(Lenient::count)).await, Ok(20));

        let store = stop(&mut group, id).await;
        let back = restart::<Lenient>(&mut group, id, store);
        assert!(becomes_ready(&mut group, &back, 8).await);
    }
}

#[tokio::test(start_paused = true)]
async fn the_executable_of_a_trusted_member_serves_before_any_comparison() {
    let (mut group, [_, id, _], [orders, ..]) = three::<Lenient>(short_log()).await;
    order(&mut group, &orders).await;
    let node = new_disk::<Lenient>(&mut group, id, 100);
    let requests = join(node.write(50), node.read(Lenient::count));
    let (served, ()) = join(
        tokio::time::timeout(ms(999), requests),
        run_uncompared(&mut group),
    )
    .await;
    assert!(matches!(served, Ok((Ok(()), Ok(20 | 21)))), "{served:?}");
    assert!(!node.is_ready());
}

#[tokio::test(start_paused = true)]
async fn another_build_replaces_all_disks_or_crashed_nodes_and_fails_no_request() {
    for has_new_disk in [true, false] {
        let (mut group, ids, [orders, ..]) = three::<Lenient>(short_log()).await;
        order(&mut group, &orders).await;
        for (id, count) in ids.into_iter().zip(21..) {
            let store = crash(&mut group, id);
            let node = match has_new_disk {
                true => new_disk::<Rebuilt>(&mut group, id, 100 + id),
                false => restart::<Rebuilt>(&mut group, id, store),
            };
            group.until(node.write(50)).await.unwrap();
            assert_eq!(group.until(node.read(Rebuilt::count)).await, Ok(count));
            assert!(becomes_ready(&mut group, &node, 2).await);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn two_new_nodes_do_not_outvote_a_single_node_and_the_log_names_it() {
    let (mut group, (log, _guard)) = (Group::new(1, short_log()), listen(Level::ERROR));
    let orders = start::<Lenient>(&mut group, 1);
    order(&mut group, &orders).await;
    let new = [2, 3].map(|id| joiner::<Strict>(&mut group, id));
    group.nodes.get_mut(&1).unwrap().set_nodes(1..=3).unwrap();
    group.run(ms(12_000)).await;
    assert_eq!(group.until(orders.read(Lenient::count)).await, Ok(20));
    assert!(orders.is_ready() && !new.iter().any(ReplicatedHandle::is_ready));
    assert_eq!(log.count("none of them is confirmed: keep [1]"), 1);
}

#[tokio::test(start_paused = true)]
async fn a_grown_cluster_that_loses_its_first_node_before_a_comparison_goes_on_only_with_its_executable()
 {
    async fn grow<T: StateMachine>() -> bool {
        let mut group = Group::new(1, short_log());
        let orders = start::<Lenient>(&mut group, 1);
        order(&mut group, &orders).await;
        let [second, _third] = [2, 3].map(|id| joiner::<T>(&mut group, id));
        group.nodes.get_mut(&1).unwrap().set_nodes(1..=3).unwrap();
        run_uncompared(&mut group).await;
        assert_eq!(group.nodes[&2].state().voters().len(), 3);
        crash(&mut group, 1);
        // The job of an unconfirmed leader must not begin.
        let mut terms =
            futures::stream::select_all([2, 3].map(|id| group.nodes[&id].leadership().terms()));
        let is_ready = becomes_ready(&mut group, &second, 12).await;
        group.run(ms(1_000)).await;
        assert!(group.leader().is_some());
        assert_eq!(terms.next().now_or_never().is_some(), is_ready);
        is_ready
    }

    assert!(grow::<Lenient>().await);
    assert!(!grow::<Strict>().await);
}

#[tokio::test(start_paused = true)]
async fn a_fix_starts_after_a_crash_of_all_nodes_even_if_one_stays_down() {
    for count in [3, 2] {
        let (mut group, ids, [orders, ..]) = three::<Lenient>(short_log()).await;
        order(&mut group, &orders).await;
        group.run(ms(300)).await;
        let stores = ids.map(|id| (id, crash(&mut group, id)));
        let (log, _guard) = listen(Level::WARN);
        let restarted = stores.into_iter().take(count);
        let nodes =
            Vec::from_iter(restarted.map(|(id, store)| restart::<Rebuilt>(&mut group, id, store)));
        for node in &nodes {
            assert!(becomes_ready(&mut group, node, 3).await);
            assert_eq!(group.until(node.read(Rebuilt::count)).await, Ok(20));
        }
        assert_eq!(log.count("serves that state unchecked") > 0, count == 2);
        assert_eq!(
            log.count("no member was confirmed"),
            usize::from(count == 3)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_that_have_started_unchecked_yield_to_a_confirmed_one_that_returns() {
    let (mut group, ids, [orders, ..]) = three::<Lenient>(short_log()).await;
    order(&mut group, &orders).await;
    group.run(ms(300)).await;
    let [first, second, third] = ids.map(|id| crash(&mut group, id));
    let strict = restart::<Strict>(&mut group, ids[0], first);
    restart::<Strict>(&mut group, ids[1], second);
    assert!(becomes_ready(&mut group, &strict, 3).await);
    group.run(ms(12_000)).await;
    let old = restart::<Lenient>(&mut group, ids[2], third);
    group.run(ms(12_000)).await;
    assert_eq!(group.until(old.read(Lenient::count)).await, Ok(20));
    assert!(!strict.is_ready());
}

#[tokio::test(start_paused = true)]
async fn replicas_that_all_differ_take_their_fix_one_at_a_time() {
    let (mut group, ids, [orders, ..]) = three::<Orders<5>>(short_log()).await;
    start::<Orders<6>>(&mut group, ids[1]);
    start::<Orders<7>>(&mut group, ids[2]);
    order(&mut group, &orders).await;
    group.run(ms(7_000)).await;
    for id in ids {
        let store = stop(&mut group, id).await;
        let fixed = restart::<Lenient>(&mut group, id, store);
        assert!(becomes_ready(&mut group, &fixed, 12).await, "{id}");
    }
}

/// `Lenient`, but the largest order fails it.
#[derive(Default, Serialize, Deserialize)]
#[serde(transparent)]
struct Fragile(Lenient);

impl StateMachine for Fragile {
    type Command = u64;
    type Answer = ();

    fn apply(&mut self, amount: u64, rules: u32) {
        if amount == u64::MAX {
            std::panic::resume_unwind(Box::new(()));
        }
        self.0.apply(amount, rules);
    }
}

#[tokio::test(start_paused = true)]
async fn a_release_that_has_run_again_after_a_panic_leaves_a_digest_that_refuses_a_wrong_fix() {
    let (mut group, ids, [orders, ..]) = three::<Fragile>(short_log()).await;
    order(&mut group, &orders).await;
    group.until(orders.write(u64::MAX)).await.unwrap_err();
    let end = async |group: &mut Group| {
        group.run(ms(2_000)).await;
        ids.map(|id| {
            (
                id,
                group.stores.remove(&id).unwrap_or_else(|| crash(group, id)),
            )
        })
    };
    for (id, store) in end(&mut group).await {
        restart::<Fragile>(&mut group, id, store);
    }
    let mut fixed = Vec::new();
    for (id, store) in end(&mut group).await {
        fixed.push((id, refuse::<Strict>(&mut group, id, store).await));
    }
    let fixed = Vec::from_iter(
        fixed
            .into_iter()
            .map(|(id, store)| restart::<Lenient>(&mut group, id, store)),
    );
    assert_eq!(group.until(fixed[0].read(Lenient::count)).await, Ok(21));
}

#[tokio::test(start_paused = true)]
async fn a_comparison_ends_when_all_have_answered_however_long_the_timeouts_are() {
    let mut group = Group::default();
    let boot = |group: &mut Group, id, seed| {
        let config = config(id, 3).election_timeout(ms(10_000)).seed(seed);
        let node = Raft::new(config, short_log(), Troubled::default()).unwrap();
        group.nodes.insert(id, node);
        start::<Lenient>(group, id)
    };
    let [orders, ..] = [1, 2, 3].map(|id| boot(&mut group, id, id));
    assert!(becomes_ready(&mut group, &orders, 120).await);
    order(&mut group, &orders).await;
    let id = if group.leader() == Some(3) { 2 } else { 3 };
    let node = boot(&mut group, id, 100);
    // The leader takes its time to replace a voter whose disk is lost.
    while !node.is_caught_up() {
        group.run(ms(20)).await;
    }
    assert!(becomes_ready(&mut group, &node, 2).await);
}
