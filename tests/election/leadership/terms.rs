//! The stream of terms yields each token once, holds a handover until its consumer is done, and reports what it cannot enforce.

use std::pin::pin;
use std::task::Context;
use std::time::Duration;

use futures::prelude::*;
use futures::stream::FusedStream;
use futures_test::task::new_count_waker;
use streamraft::{ManualLeadership, Term};
use support::traces::{Log, listen};
use tokio::time::{sleep, timeout};
use tracing::Level;

use crate::cluster::ms;
use crate::leadership::gate::during;
use crate::leadership::view::drive_all;
use crate::leadership::work::draining;

const SECOND: Duration = Duration::from_secs(1);

const UNFINISHED: &str = "the job had not finished when its term ended";

/// Checks that there is exactly one new line, and that it contains all these words.
#[track_caller]
fn assert_one_line(log: &Log, words: &[&str]) {
    let lines = log.take();
    let is_right = matches!(&lines[..], [line] if words.iter().all(|it| line.contains(it)));
    assert!(is_right, "{words:?} in {lines:#?}");
}

#[tokio::test(start_paused = true)]
async fn each_token_is_yielded_once_and_the_stream_ends_with_the_node() {
    let manual = ManualLeadership::new();
    let mut terms = manual.leadership().terms();
    for _ in 0..3 {
        let [old, new] = [(); 2].map(|()| {
            let (waker, wakes) = new_count_waker();
            let polled = terms.poll_next_unpin(&mut Context::from_waker(&waker));
            assert!(polled.is_pending());
            wakes
        });
        manual.grant();
        let token = manual.grant();
        assert_eq!((old.get(), new.get()), (0, 1));
        assert_eq!(terms.next().await.unwrap().token(), token);
        assert!(timeout(SECOND, terms.next()).await.is_err());
    }
    assert!(!terms.is_terminated());
    drop(manual);
    assert!(terms.next().await.is_none() && terms.is_terminated());
    assert!(terms.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_handover_waits_for_the_last_term_and_for_the_next_poll_or_a_drop() {
    for last_step in ["term", "poll", "drop"] {
        let (manual, (log, _listening)) = (ManualLeadership::new(), listen(Level::WARN));
        manual.grant();
        let mut terms = manual.leadership().terms();
        let mut term = terms.next().await;
        let mut handover = pin!(manual.hand_over(20 * SECOND));
        assert!(timeout(SECOND, &mut handover).await.is_err());
        let late = manual.leadership().terms().next().now_or_never();
        assert!(late.is_none(), "a term that is ending is skipped");
        match last_step {
            "term" => assert!(terms.next().now_or_never().is_none()),
            _ => term = None,
        }
        assert!(timeout(SECOND, &mut handover).await.is_err(), "{last_step}");
        match last_step {
            "term" => drop(term),
            "poll" => assert!(terms.next().now_or_never().is_none()),
            _ => drop(terms),
        }
        assert_eq!(timeout(SECOND, handover).await, Ok(true), "{last_step}");
        assert_eq!(log.lines(), [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_handover_brings_a_new_term() {
    let mut nodes = draining(20 * SECOND).await;
    let terms = nodes[0].leadership().terms();
    let ended = terms.then(async |mut term| {
        term.ending().await;
        term.token()
    });
    let mut ended = pin!(ended);
    assert!(ended.next().now_or_never().is_none());
    nodes[0].transfer(3).unwrap();
    drive_all(&mut nodes[..2], ms(1)).await;
    let first = ended.next().now_or_never().flatten().expect("a drain");
    tokio::select! {
        () = drive_all(&mut nodes[..2], 2 * SECOND) => {}
        _ = ended.next() => unreachable!("the second term does not end"),
    }
    nodes[0].resign();
    drive_all(&mut nodes[..2], ms(1)).await;
    assert!(ended.next().now_or_never().flatten() > Some(first));
}

#[tokio::test(start_paused = true)]
async fn without_a_drain_timeout_a_handover_warns_once_whatever_holds_it_up() {
    for holder in ["an item", "only the stream", "only a term"] {
        let mut nodes = draining(Duration::ZERO).await;
        let (log, _listening) = listen(Level::WARN);
        let mut terms = Some(nodes[0].leadership().named("orders").terms());
        let mut term = terms.as_mut().unwrap().next().await;
        let mut items = term.as_ref().map(|it| it.gate(stream::repeat(())));
        match holder {
            "an item" => term = items.as_mut().unwrap().next().await.map(|it| it.0),
            "only the stream" => (term, items) = (None, None),
            _ => (terms, items) = (None, None),
        }
        nodes[0].resign();
        drive_all(&mut nodes, ms(100)).await;
        drop((term, items));
        assert!(terms.is_none_or(|mut it| it.next().now_or_never().is_none()));
        assert_one_line(&log, &[UNFINISHED, "`drain_timeout` is zero", "orders"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_term_that_is_kept_is_reported_as_soon_as_its_lease_ends() {
    let (manual, (log, _listening)) = (ManualLeadership::new(), listen(Level::WARN));
    let mut kept = Vec::new();
    let consumer = manual.leadership().terms().for_each(|term| {
        kept.push(term);
        future::ready(())
    });
    let script = async {
        manual.grant();
        sleep(SECOND).await;
        assert!(!manual.hand_over(5 * SECOND).await);
        sleep(SECOND).await;
        assert_one_line(&log, &[UNFINISHED, "the drain timeout of 5s", file!()]);

        manual.grant();
        sleep(SECOND).await;
        manual.revoke();
        sleep(SECOND).await;
        assert_one_line(&log, &[UNFINISHED, "without a handover"]);
    };
    during(consumer, script).await;
    drop(kept);
    assert_eq!(log.lines(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn an_input_that_ends_early_is_reported_when_its_last_item_is_done() {
    let (manual, (log, _listening)) = (ManualLeadership::new(), listen(Level::WARN));
    manual.grant();
    let terms = manual.leadership().terms();
    let items = terms.flat_map(|term| term.gate(stream::iter([SECOND, 3 * SECOND])));
    let work = async |(_term, time): (Term, _)| sleep(time).await;
    let mut consumer = pin!(items.for_each_concurrent(8, work));
    assert!(timeout(2 * SECOND, &mut consumer).await.is_err());
    assert_eq!(log.lines(), [""; 0]);
    assert!(timeout(60 * SECOND, &mut consumer).await.is_err());
    assert_one_line(&log, &["the job has returned"]);
}

#[tokio::test(start_paused = true)]
async fn a_manual_leadership_reports_a_dropped_stream_once_for_each_token() {
    let (manual, (log, _listening)) = (ManualLeadership::new(), listen(Level::WARN));
    for _ in 0..2 {
        manual.grant();
        for _ in 0..3 {
            let term = manual.leadership().named("orders").terms().next().await;
            drop(term);
        }
        assert_one_line(&log, &["the stream of terms was dropped", "orders"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_manual_leadership_reports_a_wait_only_if_no_job_follows() {
    for has_job in [true, false] {
        let (manual, (log, _listening)) = (ManualLeadership::new(), listen(Level::WARN));
        manual.grant();
        drop(manual.leadership().terms().next().await);
        if has_job {
            tokio::spawn(manual.leadership().each(async |mut it| it.ending().await));
        }
        sleep(10 * SECOND).await;
        assert!(manual.hand_over(SECOND).await);
        match has_job {
            true => assert_eq!(log.take(), [""; 0]),
            false => assert_one_line(&log, &["the stream of terms was dropped", file!()]),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_round_timeout_that_nobody_enforces_is_reported_once() {
    let (manual, (log, _listening)) = (ManualLeadership::new(), listen(Level::WARN));
    manual.grant();
    let terms = manual.leadership().terms();
    let mut items = terms.flat_map(|term| term.gate(stream::repeat(())));
    for _ in 0..3 {
        items.next().await.unwrap().0.set_round_timeout(SECOND);
    }
    assert_one_line(&log, &["`set_round_timeout` has no effect"]);
}

#[tokio::test]
async fn the_next_term_waits_for_the_blocking_work_of_the_previous_one() {
    let manual = ManualLeadership::new();
    manual.grant();
    let mut terms = manual.leadership().terms();
    let (finish, finished) = std::sync::mpsc::channel::<()>();
    let term = terms.next().await.unwrap();
    drop(term.spawn_blocking(move |_| finished.recv()));
    let token = manual.grant();
    assert!(terms.next().now_or_never().is_none());
    drop(finish);
    let next = timeout(support::PATIENCE, terms.next()).await;
    assert_eq!(next.unwrap().unwrap().token(), token);
}
