//! "Consume a stream": a source that fails, and a consumer that goes away.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::prelude::*;
use streamraft::{Id, Leadership, Term};
use tokio::time::sleep;

use super::cluster::{MINUTE, SECOND, Setup};

const DROPPED: &str = "the stream of terms was dropped";

fn orders() -> impl Stream<Item = u32> + Send + Unpin {
    let delay = |order| sleep(SECOND / 10).map(move |()| order);
    stream::iter(0..).then(delay).boxed()
}

/// Consumes the orders of all terms, and ends at the one with this number.
async fn consume<I: Id>(view: Leadership<I>, bad_order: u32, panics: bool) -> io::Result<()> {
    let mut orders = view.terms().flat_map(|term| term.gate(orders()));
    while let Some((_term, order)) = orders.next().await {
        if order == bad_order {
            assert!(!panics, "a bad order");
            return Err(io::Error::other("a bad order"));
        }
    }
    Ok(())
}

pub(super) async fn a_source_that_fails_on_one_node_loses_no_item<I: Id>(setup: Setup<I>) {
    let cluster = setup.start().await;
    let shipped = Arc::new(Mutex::new(Vec::new()));
    for (node, view) in cluster.views() {
        let (shipped, is_broken) = (Arc::clone(&shipped), node == cluster.first);
        tokio::spawn(view.try_each_boxed(move |term| {
            // A subscription begins after the last order that was shipped.
            let (shipped, next) = (Arc::clone(&shipped), shipped.lock().unwrap().len());
            let source = stream::iter(next..20).map(move |order| match order {
                10.. if is_broken => Err("no route".into()),
                _ => Ok(order),
            });
            let orders = term.try_gate(source.chain(stream::pending()));
            orders.try_for_each(move |(_term, order)| {
                shipped.lock().unwrap().push(order);
                future::ok(())
            })
        }));
    }
    sleep(6 * SECOND + setup.move_delay).await;
    let count = if setup.moves_jobs { 20 } else { 10 };
    assert_eq!(*shipped.lock().unwrap(), Vec::from_iter(0..count));
    cluster.assert_warnings(&["no route"; 3]);
}

pub(super) async fn a_consumer_that_ends_beside_another_job_hands_over_with_a_peer_list<I: Id>(
    setup: Setup<I>,
) {
    let cluster = setup.start().await;
    let view = cluster.first_view();
    tokio::spawn(view.named("other").each(async |mut it| it.ending().await));
    assert!(consume(view, 3, false).await.is_err());
    sleep(5 * SECOND).await;
    assert_eq!(cluster.has_moved(), setup.counts_dead_jobs);
}

pub(super) async fn a_consumer_that_ends_is_reported_once<I: Id>(setup: Setup<I>) {
    for setup in [setup.single(), setup.pinned()] {
        let cluster = setup.start().await;
        let _other_job = cluster.idle_job();
        let view = cluster.first_view().named("orders");
        let token = view.token();
        for warnings in [1, 0] {
            assert!(consume(view.clone(), 3, false).await.is_err());
            sleep(2 * SECOND).await;
            assert_eq!(cluster.log.count(r#"job="orders""#), warnings);
            cluster.assert_warnings(&vec![DROPPED; warnings]);
        }
        // This one fails before it has polled its stream, as when it cannot connect.
        drop(view.named("invoices").terms());
        sleep(5 * SECOND).await;
        cluster.assert_warnings(&["invoices"]);
        assert_eq!(view.token(), token);
        cluster
            .members
            .iter()
            .for_each(|it| it.running.task.abort());
    }
}

pub(super) async fn a_consumer_that_panics_hands_over<I: Id>(setup: Setup<I>) {
    let cluster = setup.start().await;
    let consumer = tokio::spawn(consume(cluster.first_view(), 3, true));
    assert!(consumer.await.unwrap_err().is_panic());
    sleep(2 * SECOND).await;
    assert_eq!(cluster.has_moved(), setup.moves_jobs);
    cluster.assert_warnings(&["a panic has dropped the stream of terms"]);
}

/// A known limit: a share moves only when its job asks for a new token.
pub(super) async fn a_consumer_that_panics_on_a_share_is_reported_and_moves_nothing<I: Id>(
    setup: Setup<I>,
) {
    let cluster = setup.start().await;
    let consumer = tokio::spawn(consume(cluster.first_view(), 3, true));
    assert!(consumer.await.unwrap_err().is_panic());
    sleep(10 * SECOND).await;
    assert!(!cluster.has_moved());
    cluster.assert_warnings(&["a panic has dropped the stream of terms"]);
}

pub(super) async fn a_follower_whose_consumer_has_panicked_does_not_take_over<I: Id>(
    setup: Setup<I>,
) {
    let cluster = setup.with_handles().start().await;
    for (_, view) in cluster.views().filter(|(node, _)| *node != cluster.first) {
        let terms = view.terms();
        let consumer = tokio::spawn(async move { panic!("no connection for {terms:?}") });
        assert!(consumer.await.is_err());
    }
    sleep(2 * SECOND).await;
    cluster.members[cluster.first].set_fit(false);
    sleep(10 * SECOND).await;
    assert_eq!(cluster.has_moved(), !setup.moves_jobs);
}

pub(super) async fn a_consumer_that_ends_with_its_node_is_not_reported<I: Id>(setup: Setup<I>) {
    for shutdown in ["stop first", "stop later", "abort"] {
        let mut cluster = setup.start().await;
        let mut consumer = Box::pin(consume(cluster.first_view(), u32::MAX, false));
        assert!(tokio::time::timeout(SECOND, &mut consumer).await.is_err());
        let leader = &mut cluster.members[cluster.first];
        match shutdown {
            "stop first" => {
                leader.stop();
                sleep(SECOND / 100).await;
                drop(consumer);
            }
            "stop later" => {
                drop(consumer);
                sleep(SECOND / 10).await;
                leader.stop();
            }
            _ => {
                drop(consumer);
                leader.running.task.abort();
            }
        }
        sleep(2 * SECOND).await;
        assert_eq!(cluster.log.count(DROPPED), 0, "{shutdown}");
        cluster
            .members
            .iter()
            .for_each(|it| it.running.task.abort());
    }
}

pub(super) async fn a_term_that_outlives_its_stream_is_reported_when_it_is_dropped<I: Id>(
    setup: Setup<I>,
) {
    let cluster = setup.start().await;
    let view = cluster.first_view();
    let term = view.terms().next().await.unwrap();
    for (_, view) in cluster.views().filter(|(node, _)| *node != cluster.first) {
        drop(view.terms());
    }
    sleep(MINUTE).await;
    cluster.assert_warnings(&[]);
    let token = term.token();
    drop(term);
    sleep(MINUTE).await;
    cluster.assert_warnings(&[DROPPED]);
    assert_eq!(view.token(), Some(token));
}

pub(super) async fn a_consumer_that_ended_on_a_follower_is_reported_in_each_leadership<I: Id>(
    setup: Setup<I>,
) {
    let cluster = setup.with_handles().start().await;
    for (_, view) in cluster.views().filter(|(node, _)| *node != cluster.first) {
        let consumer = consume(view.named("orders"), u32::MAX, false);
        assert!(tokio::time::timeout(SECOND, consumer).await.is_err());
    }
    sleep(10 * SECOND).await;
    cluster.assert_warnings(&[]);
    cluster.members[cluster.first].set_fit(false);
    sleep(20 * SECOND).await;
    cluster.assert_warnings(&[DROPPED]);

    // The retry of another job begins a new leadership on the same node.
    let (_, view) = cluster.views().find(|it| it.1.is_leader()).unwrap();
    let retry = async || {
        let token = view.token();
        let job = view.try_each(async |mut term| {
            if Some(term.token()) == token {
                return Err("no route".into());
            }
            term.ending().await;
            Ok(())
        });
        assert!(tokio::time::timeout(5 * SECOND, job).await.is_err());
    };
    retry().await;
    cluster.assert_warnings(&["no route", DROPPED]);
    tokio::spawn(consume(view.named("orders"), u32::MAX, false));
    retry().await;
    assert_eq!(cluster.log.count(DROPPED), 0, "the consumer is back");
}

pub(super) async fn a_wait_for_a_term_before_a_job_is_not_reported<I: Id>(setup: Setup<I>) {
    for keeps_term in [false, true] {
        let cluster = setup.start().await;
        let view = cluster.first_view();
        let term = view.terms().next().await.filter(|_| keeps_term);
        sleep(3 * SECOND).await;
        tokio::spawn(view.named("orders").each(async |mut it| it.ending().await));
        sleep(SECOND).await;
        drop(term);
        sleep(10 * SECOND).await;
        cluster.assert_warnings(&[]);
        cluster
            .members
            .iter()
            .for_each(|it| it.running.task.abort());
    }
}

/// Has another job fail once, which begins a new leadership on the same node.
fn start_job_with_one_error<I: Id>(view: &Leadership<I>, delay: Duration) {
    let mut has_failed = false;
    tokio::spawn(view.try_each(async move |mut term| {
        if !std::mem::replace(&mut has_failed, true) {
            let _ = tokio::time::timeout(delay, term.ending()).await;
            return Err("no route".into());
        }
        term.ending().await;
        Ok(())
    }));
}

pub(super) async fn another_job_does_not_hide_a_consumer_that_ends_in_its_first_term<I: Id>(
    setup: Setup<I>,
) {
    for bad_order in [0, 20] {
        let cluster = setup.pinned().start().await;
        let view = cluster.first_view();
        start_job_with_one_error(&view, 5 * SECOND);
        assert!(consume(view, bad_order, false).await.is_err());
        sleep(10 * SECOND).await;
        cluster.assert_warnings(&[DROPPED, "no route", DROPPED]);
        cluster
            .members
            .iter()
            .for_each(|it| it.running.task.abort());
    }
}

pub(super) async fn a_later_job_does_not_hide_a_consumer_that_fails_at_once<I: Id>(
    setup: Setup<I>,
) {
    let cluster = setup.pinned().start().await;
    let _other_job = cluster.idle_job();
    let view = cluster.first_view();
    assert!(consume(view.clone(), 0, false).await.is_err());
    sleep(2 * SECOND).await;
    // On a share, a job without a name would count as the consumer's replacement.
    start_job_with_one_error(&view.named("mail"), SECOND);
    sleep(5 * SECOND).await;
    cluster.assert_warnings(&[DROPPED, "no route", DROPPED]);
}

pub(super) async fn a_consumer_that_was_replaced_early_is_reported_only_once<I: Id>(
    setup: Setup<I>,
) {
    let cluster = setup.start().await;
    let view = cluster.first_view();
    start_job_with_one_error(&view, 5 * SECOND);
    let [old, _new] = [(); 2].map(|()| tokio::spawn(consume(view.clone(), u32::MAX, false)));
    sleep(2 * SECOND).await;
    old.abort();
    sleep(10 * SECOND).await;
    let counts = [DROPPED, "no route"].map(|it| cluster.log.count(it));
    assert_eq!(counts, [1, 1]);
}

pub(super) async fn a_wait_that_times_out_before_a_job_is_not_reported<I: Id>(setup: Setup<I>) {
    let cluster = setup.with_handles().start().await;
    for (_, view) in cluster.views().filter(|(node, _)| *node != cluster.first) {
        let wait = tokio::time::timeout(SECOND, view.terms().into_future());
        assert!(wait.await.is_err());
        tokio::spawn(view.named("orders").each(async |mut it| it.ending().await));
    }
    cluster.members[cluster.first].set_fit(false);
    sleep(20 * SECOND).await;
    assert!(cluster.has_moved());
    cluster.assert_warnings(&[]);
}

pub(super) async fn an_input_that_ends_is_reported_once<I: Id>(setup: Setup<I>) {
    let cluster = setup.pinned().start().await;
    let _other_job = cluster.idle_job();
    let terms = cluster.first_view().terms();
    let consumer = terms.flat_map(|term| term.gate(orders().take(3))).count();
    assert!(tokio::time::timeout(5 * SECOND, consumer).await.is_err());
    sleep(5 * SECOND).await;
    cluster.assert_warnings(&["the job has returned"]);
    assert!(!cluster.has_moved());
}

pub(super) async fn an_item_that_hangs_among_others_times_out<I: Id>(setup: Setup<I>) {
    let cluster = setup.start().await;
    tokio::spawn(cluster.first_view().each(async |term| {
        let ship = async |(mut term, order): (Term<I>, u32)| {
            // Neither a later limit nor the end of another item may replace the earliest limit.
            term.set_round_timeout(if order == 3 { 3 * SECOND } else { MINUTE });
            sleep(if order == 3 { MINUTE } else { SECOND / 2 }).await;
            drop(term);
        };
        term.gate(orders()).for_each_concurrent(8, ship).await;
    }));
    sleep(3 * SECOND).await;
    cluster.assert_warnings(&[]);
    sleep(SECOND).await;
    cluster.assert_warnings(&["longer than its timeout of 3s failures"]);
}

pub(super) async fn a_limit_on_the_term_of_a_waiting_gate_is_explained<I: Id>(setup: Setup<I>) {
    let cluster = setup.start().await;
    tokio::spawn(cluster.first_view().each(async |mut term| {
        term.set_round_timeout(3 * SECOND);
        let idle = orders().take(2).chain(stream::pending());
        term.gate(idle).count().await;
    }));
    sleep(4 * SECOND).await;
    cluster.assert_warnings(&["its gate waits for items: call `set_round_timeout` on each item"]);
}
