//! The digest or snapshot at a stop delays neither the handover nor, for long, the stop.

use streamraft::raft::{LogLimits, LogStoreError, Raft};
use support::traces::listen;
use tokio::time::Instant;
use tracing::Level;

use super::passes::{CAPTURES, Counted};
use super::{Lenient, Strict, crash, order, start_alone, stop};
use crate::ms;
use crate::node::{Group, config};
use crate::replicated::{short_log, start, three};

const UNCHECKED: &str = "applies the newest commands unchecked";

#[tokio::test(start_paused = true)]
async fn a_leader_hands_over_before_it_waits_for_its_state_machine_and_gives_up_on_it() {
    for stops in [1, 2] {
        let (mut group, [id, ..], [_, orders, _]) = three::<Lenient>(short_log()).await;
        let mut node = Raft::new(config(id, 3), short_log(), crash(&mut group, id)).unwrap();
        let mut applying = Box::pin(node.replicate::<Lenient>().1);
        group.nodes.insert(id, node);
        let prepare = async {
            order(&mut group, &orders).await;
            while let Some(leader) = group.leader().filter(|it| *it != id) {
                let _ = group.nodes.get_mut(&leader).unwrap().transfer(id);
                group.run(ms(500)).await;
            }
        };
        tokio::select! {
            () = &mut applying => unreachable!(),
            () = prepare => {}
        }

        // The state machine is not polled any more, as if a command hung.
        let ((log, _guard), began) = (listen(Level::INFO), Instant::now());
        group.nodes.get_mut(&id).unwrap().stop();
        group.run(ms(10)).await;
        assert!(group.leader().is_some_and(|it| it != id) && group.nodes.contains_key(&id));
        if stops == 2 {
            group.nodes.get_mut(&id).unwrap().stop();
        }
        while group.nodes.contains_key(&id) {
            group.run(ms(10)).await;
        }
        assert!(began.elapsed() <= ms(if stops == 1 { 2_020 } else { 20 }));
        assert_eq!((log.count(UNCHECKED), group.failures.len()), (1, 0));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_stop_succeeds_if_the_last_snapshot_fails_or_hangs() {
    for hangs in [false, true] {
        let mut group = Group::new(1, short_log());
        let orders = start::<Lenient>(&mut group, 1);
        order(&mut group, &orders).await;
        let (trouble, (log, _guard)) =
            (group.nodes[&1].store().trouble.clone(), listen(Level::WARN));
        trouble.borrow_mut().flush_time = ms(10);
        let sabotage = async {
            // By then, the node has closed its session.
            tokio::time::sleep(ms(15)).await;
            let mut trouble = trouble.borrow_mut();
            match hangs {
                true => trouble.stalls = true,
                false => trouble.fails = Some(LogStoreError::Broken),
            }
        };
        let began = Instant::now();
        tokio::join!(stop(&mut group, 1), sabotage);
        assert!(began.elapsed() < ms(10_100));
        assert_eq!(began.elapsed() >= ms(10_000), hangs);
        assert_eq!(
            (log.count(UNCHECKED), group.failures.len()),
            (1, 0),
            "{:?}",
            log.lines()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_stop_just_after_a_slow_start_stores_its_snapshot() {
    for seconds in [3, 15] {
        let mut group = Group::new(1, LogLimits::default());
        let (orders, applying) = group.nodes.get_mut(&1).unwrap().replicate::<Lenient>();
        for _ in 0..seconds * 10 {
            group.run(ms(100)).await;
        }
        tokio::spawn(applying);
        for amount in (0..20).rev() {
            group.until(orders.write(amount)).await.unwrap();
        }
        let (log, _guard) = listen(Level::INFO);
        let store = stop(&mut group, 1).await;
        assert_eq!(log.count(UNCHECKED), 0, "{:?}", log.lines());
        let strict = start_alone::<Strict>(&mut group, store);
        assert_eq!(group.until(strict.read(Strict::count)).await, Ok(20));
    }
}

#[tokio::test(start_paused = true)]
async fn a_stopping_node_answers_its_writes_before_it_passes_over_its_state() {
    let (mut group, [_, id, _], [orders, ..]) = three::<Lenient>(short_log()).await;
    order(&mut group, &orders).await;
    let (late, applying) = group.nodes.get_mut(&id).unwrap().replicate::<Counted>();
    // A comparison and a write wait for the state machine.
    group.run(ms(7_000)).await;
    let mut write = Box::pin(late.write(7));
    assert!(futures::poll!(&mut write).is_pending());
    group.run(ms(100)).await;
    group.nodes.get_mut(&id).unwrap().stop();
    tokio::spawn(applying);
    assert_eq!((group.until(write).await, CAPTURES.get()), (Ok(()), 0));
    group.until(late.ended()).await;
    assert_eq!(CAPTURES.get(), 1, "the stop still takes its digest");
}

#[tokio::test(start_paused = true)]
async fn a_stopped_node_does_not_pause_between_the_parts_of_its_snapshot() {
    let mut times = Vec::new();
    // The second snapshot has two parts.
    for amount in [7, 30_000] {
        let mut group = Group::new(1, LogLimits::default());
        let orders = start::<Counted>(&mut group, 1);
        order(&mut group, &orders).await;
        group.until(orders.write(amount)).await.unwrap();
        group.nodes[&1].store().trouble.borrow_mut().flush_time = ms(100);
        let began = Instant::now();
        stop(&mut group, 1).await;
        times.push(began.elapsed());
    }
    assert_eq!(
        (times[1] - times[0] + ms(50)).as_millis() / 100,
        1,
        "{times:?}"
    );
}
