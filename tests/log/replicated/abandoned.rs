//! Writes whose callers have given up after the node had sent them.

use futures::future::{Either, join_all, select};
use streamraft::raft::{LogLimits, RaftMessage};
use streamraft::replicated::ReplicatedHandle;
use tokio::time::Instant;

use super::{Bank, Command, deposit, lose, pad, start, three};
use crate::ms;
use crate::node::Group;

/// Returns a node that has applied one deposit. It applies nothing more until the returned future is polled.
async fn stuck(is_leader: bool) -> (Group, u64, ReplicatedHandle<Bank>, impl Future<Output = ()>) {
    let (mut group, id) = (
        Group::new(3, LogLimits::default()),
        if is_leader { 1 } else { 2 },
    );
    for other in (1..=3).filter(|it| *it != id) {
        start::<Bank>(&mut group, other);
    }
    let (bank, applying) = group.nodes.get_mut(&id).unwrap().replicate::<Bank>();
    let mut applying = Box::pin(applying);
    let first = select(Box::pin(bank.write(deposit(1))), &mut applying);
    assert!(matches!(group.until(first).await, Either::Left((Ok(_), _))));
    assert_eq!(group.leader(), Some(1));
    (group, id, bank, applying)
}

/// Lets each caller give up twelve times. Returns how many of the writes were sent.
async fn rush(
    group: &mut Group,
    bank: &ReplicatedHandle<Bank>,
    callers: usize,
    command: fn() -> Command,
) -> usize {
    let (bank, mut errors) = (bank.with_timeout(ms(200)), Vec::new());
    for _ in 0..12 {
        let writes = join_all((0..callers).map(|_| bank.write(command())));
        errors.extend(
            group
                .until(writes)
                .await
                .into_iter()
                .map(Result::unwrap_err),
        );
    }
    errors
        .iter()
        .filter(|it| it.may_have_been_applied())
        .count()
}

#[tokio::test(start_paused = true)]
async fn abandoned_writes_keep_their_slots_until_they_are_applied() {
    for is_leader in [true, false] {
        let (mut group, _, bank, applying) = stuck(is_leader).await;
        assert_eq!(rush(&mut group, &bank, 100, || deposit(1)).await, 1_024);
        tokio::spawn(applying);
        let began = Instant::now();
        assert_eq!(group.until(bank.write(deposit(1))).await, Ok(1_026));
        assert_eq!(began.elapsed(), ms(0));
    }
}

#[tokio::test(start_paused = true)]
async fn abandoned_writes_count_in_bytes_and_delay_no_stop() {
    let (log, _guard) = support::traces::listen(tracing::Level::WARN);
    for is_leader in [true, false] {
        let (mut group, id, bank, _applying) = stuck(is_leader).await;
        assert_eq!(rush(&mut group, &bank, 1, || pad(512 << 10)).await, 8);
        let began = Instant::now();
        group.nodes.get_mut(&id).unwrap().stop();
        group.until(bank.ended()).await;
        assert!(began.elapsed() < ms(500), "{:?}", began.elapsed());
    }
    assert_eq!(log.count("before it could answer all writes"), 0);
}

#[tokio::test(start_paused = true)]
async fn lost_abandoned_writes_free_their_slots_and_are_never_repeated() {
    for does_leader_crash in [false, true] {
        let (mut group, [leader, ..], [_, bank, _]) = three::<Bank>(LogLimits::default()).await;
        group.until(bank.write(deposit(1))).await.unwrap();
        group.deaf = Some(leader);
        let hasty = bank.with_timeout(ms(10));
        let results = group
            .until(join_all((0..1_024).map(|_| hasty.write(deposit(1)))))
            .await;
        assert!(
            results
                .into_iter()
                .all(|it| it.unwrap_err().may_have_been_applied())
        );
        group.deaf = None;
        group
            .nodes
            .retain(|id, _| !does_leader_crash || *id != leader);
        let write = bank.with_timeout(ms(1_000));
        assert_eq!(group.until(write.write(deposit(1))).await, Ok(2));
        group.run(ms(5_000)).await;
        assert_eq!(group.until(bank.read(Bank::total)).await, Ok(2));
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_abandoned_write_does_not_hold_up_the_window_of_its_session() {
    let (mut group, _, [_, bank, _]) = three::<Bank>(LogLimits::default()).await;
    group.until(bank.write(deposit(1))).await.unwrap();
    let (mut write, began) = (Box::pin(bank.write(deposit(1))), Instant::now());
    lose(&mut group, &mut write, |_, it| {
        matches!(it, RaftMessage::Forward(_))
    })
    .await;
    drop(write);
    let results = group
        .until(join_all((0..1_100).map(|_| bank.write(deposit(1)))))
        .await;
    assert_eq!(results.last(), Some(&Ok(1_101)));
    // The write keeps its slot for at least this long.
    assert!(began.elapsed() < ms(250), "{:?}", began.elapsed());
}
