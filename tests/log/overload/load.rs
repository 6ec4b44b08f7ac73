//! Many concurrent requests of one session, and slow commands.

use std::pin::pin;
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use streamraft::raft::{
    Client, ClientError, LeaderFinder, LogLimits, Session, SessionError, SessionRequest,
};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::ms;
use crate::node::Group;

/// A leader that counts commands, and gives answers of this length.
async fn counter(answer_len: usize) -> (Group, Client<u64>, Session, watch::Receiver<u64>) {
    let mut group = Group::new(3, LogLimits::default());
    let node = group.nodes.get_mut(&1).unwrap();
    let (count, applying) = node.state_machine(0, move |count: &mut u64, _| {
        *count += 1;
        vec![0; answer_len]
    });
    tokio::spawn(applying);
    group.run(ms(100)).await;
    let client = group.client(1);
    let session = group.until(client.session()).await.unwrap();
    (group, client, session, count)
}

fn requests(session: &mut Session, count: usize) -> Vec<SessionRequest> {
    (0..count).map(|_| session.request("")).collect()
}

#[tokio::test(start_paused = true)]
async fn concurrent_requests_wait_their_turn_whatever_the_size_of_their_answers() {
    for answer_len in [0, 1_300, 20_000] {
        for is_remote in [false, true] {
            let (mut group, client, mut session, count) = counter(answer_len).await;
            let exchange = async |_, request: Bytes| Ok(client.serve(request, |_| "").await);
            let handlers = requests(&mut session, 200)
                .into_iter()
                .map(async |request| {
                    let mut leader = LeaderFinder::new([1]).unwrap();
                    match is_remote {
                        true => leader.run(&request, exchange).await.err(),
                        false => client.run(&request).await.err(),
                    }
                });
            let began = Instant::now();
            let errors = group.until(join_all(handlers)).await;
            assert_eq!(errors.into_iter().flatten().next(), None, "{answer_len}");
            assert_eq!((*count.borrow(), began.elapsed()), (200, ms(0)));
        }
    }
}

/// If later requests filled the session, the oldest one could never run, and no answer could be settled.
#[tokio::test(start_paused = true)]
async fn later_requests_leave_room_for_earlier_ones_even_during_an_outage() {
    let (mut group, client, mut session, count) = counter(0).await;
    let newest_first = requests(&mut session, 200).into_iter().rev();
    let handlers = newest_first.map(async |request| {
        let mut leader = LeaderFinder::new([1]).unwrap();
        let began = Instant::now();
        let exchange = async |_, request: Bytes| {
            sleep(Duration::from_secs(20).saturating_sub(began.elapsed())).await;
            Ok(client.serve(request, |_| "").await)
        };
        leader.run(&request, exchange).await.err()
    });
    let errors = group.until(join_all(handlers)).await;
    assert_eq!(errors.into_iter().flatten().next(), None);
    assert_eq!(*count.borrow(), 200);
}

#[tokio::test(start_paused = true)]
async fn held_answers_are_kept_and_make_further_requests_fail_after_one_short_wait() {
    let (mut group, client, mut session, count) = counter(1).await;
    let mut held = requests(&mut session, 100);
    let began = Instant::now();
    for request in held.iter().chain(&held) {
        let error = group.until(client.run(request)).await.err();
        let not_run = ClientError::Session(SessionError::NotRun);
        assert_eq!(error, (request.serial() > 64).then_some(not_run));
    }
    assert!(began.elapsed() < Duration::from_secs(5));

    for request in held.drain(..) {
        group.until(client.run(&request)).await.unwrap();
    }
    assert_eq!(*count.borrow(), 100);
}

#[tokio::test(start_paused = true)]
async fn requests_that_are_cancelled_or_never_sent_block_no_others() {
    let (mut group, client, mut session, count) = counter(0).await;
    let mut held = requests(&mut session, 100);
    let last = held.pop().unwrap();
    assert!(timeout(ms(0), client.run(&held[0])).await.is_err());
    group.until(client.run(&last)).await.unwrap();
    assert_eq!(*count.borrow(), 2);
}

#[test]
fn sessions_and_requests_keep_their_auto_traits() {
    use std::panic::{RefUnwindSafe, UnwindSafe};
    fn check<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>() {}
    check::<(Session, SessionRequest)>();
}

/// Blocked clients would occupy all threads of the runtime, and the leader would lose its lease.
#[tokio::test]
async fn a_client_does_not_block_its_thread_while_another_command_runs() {
    static IS_RUNNING: Notify = Notify::const_new();
    let mut group = Group::new(1, LogLimits::default());
    let node = group.nodes.get_mut(&1).unwrap();
    let (finish, finished) = mpsc::channel();
    let (_, applying) = node.state_machine((), move |(), command| {
        if command == b"slow" {
            IS_RUNNING.notify_one();
            if finished.recv_timeout(support::PATIENCE).is_err() {
                return "the client was blocked";
            }
        }
        "done"
    });
    let machine = std::thread::spawn(|| futures::executor::block_on(applying));
    let client = group.client(1);
    while group.until(client.read()).await.is_err() {
        group.run(ms(5)).await;
    }
    let mut session = group.until(client.session()).await.unwrap();
    let [fast, slow] = ["fast", "slow"].map(|command| session.request(command));
    let (mut fast, mut slow) = (pin!(client.run(&fast)), pin!(client.run(&slow)));
    assert!(futures::poll!(&mut fast).is_pending() && futures::poll!(&mut slow).is_pending());
    group.until(IS_RUNNING.notified()).await;
    assert_eq!(group.until(fast).await, Ok("done".into()));
    finish.send(()).unwrap();
    assert_eq!(group.until(slow).await, Ok("done".into()));
    drop(group);
    machine.join().unwrap();
}
