//! A crowd of callers cannot fill the thread of their node with the encoding of their commands.

use std::cell::Cell;
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Instant;

use futures::FutureExt;
use futures::future::{BoxFuture, Either, join_all, select, try_join_all};
use serde::{Deserialize, Serialize, Serializer};
use streamraft::raft::LogLimits;
use streamraft::replicated::{ReplicatedHandle, RequestError, StateMachine};

use super::three;
use crate::ms;
use crate::node::Group;

thread_local! {
    /// How many commands this thread has begun to encode.
    static ENCODED: Cell<u64> = const { Cell::new(0) };
}

#[derive(Clone, Copy, Default)]
enum Cost {
    #[default]
    Low,
    Slow,
    Error,
    Panic,
}

/// A command that counts its first serialization. The copies that are decoded from it do not count.
#[derive(Deserialize)]
#[serde(from = "()")]
struct Counted(Cell<Option<Cost>>);

impl From<()> for Counted {
    fn from((): ()) -> Self {
        Self(Cell::new(None))
    }
}

impl Serialize for Counted {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let cost = self.0.take();
        ENCODED.set(ENCODED.get() + u64::from(cost.is_some()));
        match cost.unwrap_or_default() {
            Cost::Low => {}
            Cost::Slow => std::thread::sleep(ms(5)),
            fault => {
                self.0.set(Some(fault));
                assert!(matches!(fault, Cost::Error), "the test wants it");
                return Err(serde::ser::Error::custom("the test wants it"));
            }
        }
        to.serialize_unit()
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Count(u64);

impl StateMachine for Count {
    type Command = Counted;
    type Answer = u64;

    fn apply(&mut self, _: Counted, _: u32) -> u64 {
        self.0 += 1;
        self.0
    }
}

type Write<'a> = BoxFuture<'a, Result<u64, RequestError>>;

/// Polls each write once, without a break for the node.
fn burst(count: &ReplicatedHandle<Count>, cost: Cost, len: usize) -> Vec<Write<'_>> {
    let begin = |_| {
        let mut write = count.write(Counted(Cell::new(Some(cost)))).boxed();
        let first = write.poll_unpin(&mut Context::from_waker(Waker::noop()));
        assert!(first.is_pending());
        write
    };
    (0..len).map(begin).collect()
}

#[tokio::test(start_paused = true)]
async fn no_poll_encodes_more_than_a_few_commands_of_a_burst_and_their_order_holds() {
    let mut group = Group::new(1, LogLimits::default());
    let (count, applying) = group.nodes.get_mut(&1).unwrap().replicate::<Count>();
    let mut applying = Box::pin(applying);
    // Without tokio's budget, only the crate's own limit makes the task yield.
    let applying = tokio::spawn(tokio::task::unconstrained(poll_fn(move |cx| {
        let (before, poll) = (ENCODED.get(), applying.poll_unpin(cx));
        assert!(ENCODED.get() - before <= 64);
        poll
    })));
    let mut writes = burst(&count, Cost::Low, 10_000);
    assert_eq!(ENCODED.get(), 128);
    // The callers that give up cost nothing more, and the parked ones delay nobody.
    writes.drain(1_000..9_000);
    let last = writes.pop().unwrap();
    assert_eq!(group.until(last).await, Ok(2_000));
    assert_eq!(try_join_all(writes).await, Ok(Vec::from_iter(1..2_000)));
    assert_eq!(ENCODED.get(), 2_000);
    assert!(!applying.is_finished());

    let _write = burst(&count, Cost::Low, 1);
    assert_eq!(ENCODED.get(), 2_001, "callers encode again after a burst");
}

#[tokio::test]
async fn callers_with_slow_commands_leave_half_of_the_time_to_their_node() {
    let mut group = Group::new(1, LogLimits::default());
    let (count, _applying) = group.nodes.get_mut(&1).unwrap().replicate::<Count>();
    let (count, began) = (count.with_timeout(ms(600_000)), Instant::now());
    let _writes = burst(&count, Cost::Slow, 100);
    let (encoded, took) = (u128::from(ENCODED.get()), began.elapsed());
    assert!(encoded <= 2 + took.as_millis() / 10, "{encoded}, {took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_command_of_a_burst_that_cannot_be_encoded_fails_only_its_own_caller() {
    let (mut group, _, [_, count, _]) = three::<Count>(LogLimits::default()).await;
    let first = burst(&count, Cost::Low, 128);
    let [invalid, panicking, last] =
        [Cost::Error, Cost::Panic, Cost::Low].map(|cost| burst(&count, cost, 1).remove(0));
    assert_eq!(group.until(last).await, Ok(129));
    assert!(matches!(invalid.await, Err(RequestError::Invalid(_))));
    // The caller gets the panic, unless the encoding has turned it into an error.
    let panicked = AssertUnwindSafe(panicking).catch_unwind().await;
    assert!(matches!(
        panicked,
        Err(_) | Ok(Err(RequestError::Invalid(_)))
    ));
    assert!(try_join_all(first).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_stopping_node_answers_accepted_writes_that_are_not_encoded_yet() {
    let (mut group, [_, follower, _], [_, count, _]) = three::<Count>(LogLimits::default()).await;
    let writes = burst(&count, Cost::Low, 300);
    group.nodes.get_mut(&follower).unwrap().stop();
    let late = count.write(Counted(Cell::new(Some(Cost::Low))));
    assert_eq!(late.now_or_never(), Some(Err(RequestError::Stopped)));
    assert_eq!(ENCODED.get(), 128);
    let answers = group.until(try_join_all(writes)).await;
    assert_eq!(answers, Ok(Vec::from_iter(1..=300)));
}

#[tokio::test(start_paused = true)]
async fn a_write_that_times_out_before_it_is_encoded_is_never_applied() {
    let mut group = Group::new(1, LogLimits::default());
    let (count, applying) = group.nodes.get_mut(&1).unwrap().replicate::<Count>();
    let mut writes = pin!(join_all(burst(&count, Cost::Low, 200)));
    for result in group.until(&mut writes).await {
        assert!(matches!(result, Err(RequestError::Unavailable(_))));
    }
    tokio::spawn(applying);
    let next = burst(&count, Cost::Low, 1).remove(0);
    assert_eq!(group.until(next).await, Ok(1));
    assert_eq!(ENCODED.get(), 129);
}

/// Deferred commands are encoded only when the future that applies the log is polled again, and all later writes wait for them.
#[tokio::test(start_paused = true)]
async fn a_backlog_of_slow_commands_does_not_keep_deferred_writes_from_being_encoded() {
    #[derive(Default, Serialize, Deserialize)]
    struct Slow;
    impl StateMachine for Slow {
        type Command = ();
        type Answer = ();
        fn apply(&mut self, (): (), _: u32) {
            tokio::time::advance(ms(10)).now_or_never();
        }
    }
    let mut group = Group::new(1, LogLimits::default());
    let (slow, applying) = group.nodes.get_mut(&1).unwrap().replicate::<Slow>();
    let mut applying = pin!(applying);
    let first = select(Box::pin(slow.write(())), &mut applying);
    assert!(matches!(
        group.until(first).await,
        Either::Left((Ok(()), _))
    ));
    let mut writes = pin!(try_join_all((0..20).map(|_| slow.write(()))));
    assert!(futures::poll!(&mut writes).is_pending());
    group.run(ms(10)).await;
    for _ in 0..3 {
        let began = tokio::time::Instant::now();
        assert!(futures::poll!(&mut applying).is_pending());
        assert_eq!(began.elapsed(), ms(10));
    }
}
