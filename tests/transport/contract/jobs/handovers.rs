//! "Run work on the leader": how work ends with its leadership.

use std::future::pending;

use futures::prelude::*;
use streamraft::{Id, Term};
use tokio::time::{advance, sleep};

use super::cluster::{Cluster, MINUTE, Record, SECOND, Setup};

const CANCELLED: &str = "the job was cancelled before it finished";

/// Hands over without stopping a node, after the jobs have run for a while.
async fn hand_over<I: Id>(cluster: &Cluster<I>) {
    sleep(SECOND).await;
    cluster.members[cluster.first].set_fit(false);
}

pub(super) async fn a_handover_waits_for_the_round_in_progress<I: Id>(setup: Setup<I>) {
    let (cluster, record) = (setup.with_handles().start().await, Record::new());
    for (node, view) in cluster.views() {
        let record = record.clone();
        tokio::spawn(view.each(async move |mut term| {
            while term.tick(MINUTE).await {
                sleep(8 * SECOND).await;
                record.add(node, term.token());
            }
        }));
    }
    hand_over(&cluster).await;
    sleep(20 * SECOND).await;
    let rounds = Vec::from_iter(record.runs().iter().map(|it| it.node == cluster.first));
    if setup.drain_timeout.is_zero() {
        assert_eq!(rounds, [false]);
        return cluster.assert_warnings(&[CANCELLED]);
    }
    assert_eq!((rounds, record.pauses()), (vec![true, false], vec![8]));
    cluster.assert_warnings(&[]);
}

pub(super) async fn a_leader_that_keeps_stalling_hands_over_after_its_round<I: Id>(
    setup: Setup<I>,
) {
    let (cluster, record) = (setup.start().await, Record::new());
    let (view, rounds) = (cluster.first_view(), record.clone());
    let token = view.token();
    tokio::spawn(view.each(async move |mut term| {
        while term.tick(MINUTE).await {
            sleep(15 * SECOND).await;
            rounds.add(0, term.token());
        }
    }));
    // The first stall lengthens the lease, which without a store grows to a second at most.
    for millis in [340].into_iter().chain([650; 7]) {
        sleep(SECOND / 2).await;
        advance(SECOND / 1_000 * millis).await;
    }
    let lines = cluster
        .log
        .count("this node keeps stalling, so it hands over to");
    assert_eq!(
        lines,
        usize::from(setup.leaves_stalling_host),
        "{:#?}",
        cluster.log.lines()
    );
    if setup.leaves_stalling_host {
        assert!(!cluster.has_moved());
        sleep(7 * SECOND).await;
        assert!(cluster.has_moved());
        let rounds = Vec::from_iter(record.runs().iter().map(|it| Some(it.token)));
        assert_eq!(rounds, [token]);
    }
}

pub(super) async fn a_handover_waits_for_the_items_of_a_gate<I: Id>(setup: Setup<I>) {
    let cluster = setup.with_handles().start().await;
    let (view, record) = (cluster.first_view(), Record::new());
    let (terms, done) = (view.terms(), record.clone());
    let work = move |(term, ()): (Term<I>, ())| {
        let (view, done) = (view.clone(), done.clone());
        sleep(8 * SECOND).map(move |()| {
            if view.token() == Some(term.token()) {
                done.add(0, term.token());
            }
        })
    };
    let items = terms.flat_map(|term| term.gate(stream::repeat(())));
    tokio::spawn(items.for_each_concurrent(4, work));
    hand_over(&cluster).await;
    sleep(9 * SECOND).await;
    assert!(cluster.has_moved());
    if setup.drain_timeout.is_zero() {
        assert_eq!(record.events().len(), 0);
        return cluster.assert_warnings(&["the job had not finished when its term ended"]);
    }
    assert_eq!(record.events().len(), 4);
    cluster.assert_warnings(&[]);
}

pub(super) async fn a_handover_cancels_a_job_after_the_drain_timeout<I: Id>(setup: Setup<I>) {
    let cluster = setup.with_handles().start().await;
    tokio::spawn(cluster.first_view().each(async |_term| pending().await));
    hand_over(&cluster).await;
    sleep(setup.drain_timeout.saturating_sub(SECOND)).await;
    assert!(!cluster.has_moved());
    sleep(3 * SECOND).await;
    assert!(cluster.has_moved());
    assert_eq!(cluster.log.count(CANCELLED), 1);
    let is_named = cluster.log.count("the drain timeout of 20s has elapsed") == 1;
    assert_eq!(is_named, !setup.drain_timeout.is_zero());
}

pub(super) async fn a_handover_does_not_wait_for_work_without_a_term<I: Id>(setup: Setup<I>) {
    let cluster = setup.with_handles().start().await;
    let view = cluster.first_view();
    tokio::spawn(view.try_each_boxed(|_| pending()));
    let once = tokio::spawn(async move { view.run(|_| pending::<()>()).await });
    hand_over(&cluster).await;
    assert!(!once.is_finished());
    sleep(2 * SECOND).await;
    assert!(cluster.has_moved() && once.is_finished());
    cluster.assert_warnings(&[match setup.drain_timeout.is_zero() {
        true => CANCELLED,
        false => "the job has dropped its `Term`",
    }]);
}

pub(super) async fn a_lost_lease_cancels_the_job_and_blames_no_setting<I: Id>(setup: Setup<I>) {
    for setup in [setup.without_drain(), setup] {
        let (cluster, record) = (setup.start().await, Record::new());
        for (node, view) in cluster.views() {
            let record = record.clone();
            tokio::spawn(view.each(async move |term| {
                record.add(node, term.token());
                pending::<()>().await;
            }));
        }
        sleep(SECOND).await;
        // The whole process is frozen.
        advance(MINUTE).await;
        sleep(MINUTE).await;
        let lines = cluster.log.lines();
        let lost = format!("{CANCELLED}: the lease has ended without a handover");
        assert_eq!(cluster.log.count(&lost), 1, "{lines:#?}");
        assert_eq!(cluster.log.count("drain"), 0, "{lines:#?}");
        assert_eq!(record.runs().len(), 2, "{lines:#?}");
        cluster
            .members
            .iter()
            .for_each(|it| it.running.task.abort());
    }
}

pub(super) async fn a_handover_without_a_drain_timeout_names_that_setting<I: Id>(setup: Setup<I>) {
    let cluster = setup.without_drain().with_handles().start().await;
    tokio::spawn(cluster.first_view().each(async |_term| pending().await));
    hand_over(&cluster).await;
    sleep(2 * SECOND).await;
    assert!(cluster.has_moved());
    cluster.assert_warnings(&["`drain_timeout` is zero"]);
}
