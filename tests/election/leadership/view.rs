//! The view of a node's leadership: it never starts too early or lasts too long, and its loss wakes everyone who waits for it.

use std::cell::{Cell, RefCell};
use std::future::{Future, Ready, pending, ready};
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{Either, select};
use futures::stream::FusedStream;
use futures::{FutureExt, SinkExt, StreamExt, stream};
use futures_test::task::{AwokenCount, new_count_waker};
use streamraft::{Command, Config, Inbound, Leadership, MsgRouter, NodeType, TinyRaft, Token};
use tokio::sync::mpsc;

use crate::cluster::ms;

/// A cluster of one, which needs no responses.
pub(crate) fn alone() -> TinyRaft<u64> {
    let config = Config::with_id(1, [1]).expect("good settings");
    let config = config.election_timeout(ms(100)).heartbeat_interval(ms(10));
    TinyRaft::new(config).expect("good settings")
}

/// The nodes of a cluster whose first node leads, as its only voter or after an election.
pub(crate) async fn cluster(ids: std::ops::RangeInclusive<u64>) -> Vec<TinyRaft<u64>> {
    let node = |id| {
        let config = Config::with_id(id, ids.clone()).expect("good settings");
        let config = config.election_timeout(ms(100)).heartbeat_interval(ms(10));
        TinyRaft::new(config.bootstrap().leader_priority(9 - id)).expect("good settings")
    };
    let mut nodes: Vec<_> = ids.clone().map(node).collect();
    drive_all(&mut nodes, ms(500)).await;
    // On the real clock, a loaded machine can need longer.
    for _ in 0..600 {
        if nodes[0].is_leader() {
            return nodes;
        }
        drive_all(&mut nodes, ms(100)).await;
    }
    panic!("the first node does not lead");
}

/// Drives the nodes for this long, and delivers their messages.
pub(crate) async fn drive_all(nodes: &mut [TinyRaft<u64>], time: Duration) {
    let end = tokio::time::Instant::now() + time;
    loop {
        for index in 0..nodes.len() {
            for output in drain(&mut nodes[index]) {
                let from = *nodes[index].node_id();
                if let MsgRouter::ToNode(to, message) = output
                    && let Some(node) = nodes.iter_mut().find(|node| *node.node_id() == to)
                {
                    node.on_receive(from, message);
                }
            }
        }
        if tokio::time::Instant::now() >= end {
            return;
        }
        tokio::time::sleep(ms(1)).await;
    }
}

/// Takes all output that is ready.
pub(crate) fn drain(node: &mut TinyRaft<u64>) -> Vec<MsgRouter<u64>> {
    std::iter::from_fn(|| node.next().now_or_never().flatten()).collect()
}

/// Drives the node for this long.
pub(crate) async fn drive(node: &mut TinyRaft<u64>, time: Duration) {
    let _ = tokio::time::timeout(time, node.for_each(|_| async {})).await;
}

#[tokio::test(start_paused = true)]
async fn leadership_is_visible_only_after_the_owner_polls_again() {
    let mut node = alone();
    let leadership = node.leadership();
    let first = node.next().now_or_never().flatten();
    assert!(
        matches!(first, Some(MsgRouter::ToSelf(state)) if state.node_type() == NodeType::Leader)
    );
    assert!(
        !leadership.is_leader(),
        "its owner may be saving that state at this moment"
    );
    assert!(
        !node.leadership().is_leader(),
        "nor by a view that is made now"
    );
    drain(&mut node);
    assert!(leadership.is_leader());
    assert_eq!(leadership.token().map(Token::get), Some(1));
    assert_eq!(
        node.leadership().token(),
        leadership.token(),
        "and by a view that is made now"
    );
}

#[tokio::test(start_paused = true)]
async fn a_view_follows_the_lease_as_it_is_prolonged() {
    let mut nodes = cluster(1..=2).await;
    let leadership = nodes[0].leadership();
    let first = leadership.lease().expect("it leads");
    drive_all(&mut nodes, ms(500)).await;
    let later = leadership.lease().expect("it still leads");
    assert!(later >= first + ms(480), "prolonged by every heartbeat");
    assert_eq!(Some(later), nodes[0].state().lease());
}

#[tokio::test(start_paused = true)]
async fn leadership_ends_with_the_lease_though_nobody_polls_the_node() {
    let mut nodes = cluster(1..=2).await;
    let leadership = nodes[0].leadership();
    let token = leadership.token().expect("it leads");
    let end = leadership.lease().expect("it leads");
    let lost = tokio::time::timeout(ms(1_000), leadership.lost(token)).await;
    assert!(lost.is_ok(), "lost() does not need the node to be polled");
    let late = tokio::time::Instant::now().into_std() - end;
    assert!(
        late <= ms(1),
        "a timer's resolution after the lease's end: {late:?}"
    );
    assert!(!leadership.is_leader());
    // The node is polled again and wins another election, and the waiting task is woken.
    let again = leadership.clone();
    let again = async move { tokio::time::timeout(ms(1_000), again.elected()).await };
    let ((), again) = tokio::join!(drive_all(&mut nodes, ms(100)), again);
    let again = again.expect("it leads again");
    assert!(again > token, "{again:?}");
    assert!(nodes[0].is_leader());
}

/// A blocked thread goes on after its run was dropped. A fence must be able to tell it from the next run.
#[tokio::test(start_paused = true)]
async fn no_two_runs_of_a_job_get_the_same_token() {
    let mut nodes = cluster(1..=3).await;
    let leadership = nodes[0].leadership();
    let tokens = RefCell::new(Vec::new());
    let mut job = pin!(leadership.each(async |mut term| {
        tokens.borrow_mut().push(term.token());
        while term.tick(ms(1)).await {
            // Nothing stops this, as in `spawn_blocking`.
            let _ = tokio::spawn(tokio::time::sleep(ms(5_000))).await;
        }
    }));
    for runs in 1..=5 {
        let next = drive_all(&mut nodes, ms(200));
        assert!(matches!(
            select(&mut job, pin!(next)).await,
            Either::Right(_)
        ));
        assert!(nodes[0].is_leader());
        assert_eq!(tokens.borrow().len(), runs);
        // The process pauses for longer than a lease, and nobody takes over.
        tokio::time::advance(ms(70)).await;
    }
    let tokens = tokens.borrow();
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
}

/// Jobs that run as long as the node leads, in both forms.
fn jobs(leadership: &Leadership<u64>) -> [Pin<Box<dyn Future<Output = ()>>>; 2] {
    let (run, view) = (leadership.clone(), leadership.clone());
    let lost = async move { view.lost(view.token().expect("it leads")).await };
    let run = async move { assert_eq!(run.run(|_| pending::<()>()).await, None) };
    let mut jobs: [Pin<Box<dyn Future<Output = ()>>>; 2] = [Box::pin(run), Box::pin(lost)];
    assert!(are_running(&mut jobs));
    jobs
}

fn are_running(jobs: &mut [Pin<Box<dyn Future<Output = ()>>>]) -> bool {
    let ended = jobs.iter_mut().filter_map(FutureExt::now_or_never).count();
    assert!(ended == 0 || ended == jobs.len());
    ended == 0
}

/// A blocked executor or a long synchronous call must not end the jobs of a single replica.
#[tokio::test(start_paused = true)]
async fn the_only_voter_leads_although_nobody_polls_it() {
    let mut node = alone();
    let leadership = node.leadership();
    drive(&mut node, ms(50)).await;
    let token = leadership.token().expect("it leads");
    let mut jobs = jobs(&leadership);
    for _ in 0..10 {
        tokio::time::advance(ms(100)).await;
        assert!(are_running(&mut jobs) && node.is_leader());
        let lease = leadership.lease().expect("it leads");
        assert!(lease > tokio::time::Instant::now().into_std());
    }
    drive(&mut node, ms(50)).await;
    assert!(are_running(&mut jobs));
    assert_eq!(leadership.token(), Some(token));
    node.resign();
    assert!(!are_running(&mut jobs));
}

#[tokio::test(start_paused = true)]
async fn a_former_sole_voter_leads_until_its_lease_ends() {
    for voters in 2..=3 {
        let mut nodes = cluster(1..=1).await;
        let leadership = nodes[0].leadership();
        drive_all(&mut nodes, ms(5)).await;
        let mut jobs = jobs(&leadership);
        for id in 2..=voters {
            let config = Config::join(id);
            let config = config.election_timeout(ms(100)).heartbeat_interval(ms(10));
            nodes.push(TinyRaft::new(config).expect("good settings"));
        }
        tokio::time::advance(ms(1_000)).await;
        nodes[0].set_nodes(1..=voters).expect("allowed");
        for _ in 0..100 {
            drive_all(&mut nodes, ms(1)).await;
            assert!(are_running(&mut jobs), "it was the only voter until now");
        }
        assert_eq!(nodes[0].state().voters().len() as u64, voters);
        tokio::time::advance(ms(100)).await;
        assert!(!are_running(&mut jobs), "another one may lead");
        assert!(!nodes[0].is_leader());
    }
}

/// The last heartbeat of a blocked node is older than a lease when the second voter comes.
#[tokio::test(start_paused = true)]
async fn a_sole_voter_that_pauses_still_leads_when_a_second_joins() {
    let mut nodes = cluster(1..=1).await;
    let mut jobs = jobs(&nodes[0].leadership());
    nodes.push(TinyRaft::new(Config::join(2)).expect("good settings"));
    nodes[0].set_nodes(1..=2).expect("allowed");
    while nodes[0].state().voters().len() == 1 {
        for (from, to) in [(1, 2), (2, 1)] {
            tokio::time::advance(ms(60)).await;
            for output in drain(&mut nodes[from - 1]) {
                if let MsgRouter::ToNode(_, message) = output {
                    nodes[to - 1].on_receive(from as u64, message);
                }
            }
        }
    }
    assert!(are_running(&mut jobs) && nodes[0].is_leader());
    tokio::time::advance(ms(60)).await;
    assert!(!are_running(&mut jobs) && !nodes[0].is_leader());
}

/// The node's owner stalls as soon as the new membership comes out. Its messages may be on their way.
#[tokio::test(start_paused = true)]
async fn a_view_knows_a_second_voter_before_the_state_reports_it() {
    let mut nodes = cluster(1..=1).await;
    let leadership = nodes[0].leadership();
    drive_all(&mut nodes, ms(5)).await;
    assert!(leadership.is_leader());
    let config = Config::join(2);
    nodes.push(TinyRaft::new(config).expect("good settings"));
    nodes[0].set_nodes(1..=2).expect("allowed");
    loop {
        match nodes[0].next().await.expect("nobody stops it") {
            MsgRouter::ToSelf(state) if state.voters().len() == 2 => break,
            MsgRouter::ToSelf(_) => {}
            MsgRouter::ToNode(_, message) => nodes[1].on_receive(1, message),
            _ => unreachable!("a node has two kinds of output"),
        }
        for output in drain(&mut nodes[1]) {
            if let MsgRouter::ToNode(_, message) = output {
                nodes[0].on_receive(2, message);
            }
        }
    }
    assert!(leadership.is_leader());
    tokio::time::advance(ms(100)).await;
    assert!(!leadership.is_leader());
}

#[tokio::test(start_paused = true)]
async fn a_view_shows_a_loss_before_the_state_is_polled() {
    type Loss = fn(&mut TinyRaft<u64>);
    let losses: [Loss; 3] = [TinyRaft::resign, TinyRaft::stop, |node| {
        node.send(Inbound::FromSelf(Command::Resign))
            .now_or_never()
            .expect("ready")
            .expect("allowed");
    }];
    for lose in losses {
        let mut node = alone();
        let leadership = node.leadership();
        drive(&mut node, ms(20)).await;
        let token = leadership.token().expect("it leads");
        lose(&mut node);
        assert!(!leadership.is_leader());
        assert!(leadership.lost(token).now_or_never().is_some());
    }
    let node = {
        let mut node = alone();
        drive(&mut node, ms(20)).await;
        node
    };
    let leadership = node.leadership();
    assert!(leadership.is_leader());
    drop(node);
    assert!(!leadership.is_leader(), "a node that is gone does not lead");
}

#[tokio::test(start_paused = true)]
async fn an_outdated_leader_state_shows_no_leadership() {
    let mut node = alone();
    let leadership = node.leadership();
    let first = node.next().now_or_never().flatten();
    assert!(
        matches!(first, Some(MsgRouter::ToSelf(state)) if state.node_type() == NodeType::Leader)
    );
    node.resign();
    drain(&mut node);
    assert!(!leadership.is_leader());
    assert_eq!(leadership.state().node_type(), NodeType::Follower);
}

#[tokio::test(start_paused = true)]
async fn a_view_yields_the_current_state_first_and_then_the_latest() {
    let mut node = alone();
    let mut states = node.leadership();
    let first = states.next().await.expect("the current state");
    assert_eq!(first.node_type(), NodeType::Follower);
    assert!(states.next().now_or_never().is_none());
    drive(&mut node, ms(20)).await;
    node.resign();
    drive(&mut node, ms(1)).await;
    let latest = states.next().await.expect("the latest state");
    assert_eq!(
        latest.node_type(),
        NodeType::Follower,
        "what lay between is not queued"
    );
    assert_eq!(latest.term(), 1);
    drop(node);
    assert!(states.next().await.is_none());
    assert!(states.next().await.is_none(), "and stays ended");
}

#[tokio::test(start_paused = true)]
async fn changed_misses_no_state_after_being_dropped() {
    let mut node = alone();
    let mut view = node.leadership();
    assert!(view.changed().now_or_never().is_none(), "nothing new yet");
    drive(&mut node, ms(5)).await;
    let state = view.changed().await.expect("the node lives");
    assert_eq!(state.node_type(), NodeType::Leader);
}

#[tokio::test(start_paused = true)]
async fn run_drops_its_work_when_leadership_ends() {
    struct NotesDrop<'a>(&'a Cell<bool>);
    impl Drop for NotesDrop<'_> {
        fn drop(&mut self) {
            self.0.set(true);
        }
    }
    let mut node = alone();
    let leadership = node.leadership();
    let dropped = Cell::new(false);
    let work = leadership.run(|token| {
        let guard = NotesDrop(&dropped);
        async move {
            assert_eq!(token.get(), 1);
            let _guard = guard;
            pending::<()>().await;
        }
    });
    let leads_a_while = async {
        drive(&mut node, ms(300)).await;
        node.resign();
        drive(&mut node, ms(1)).await;
    };
    let (ended, ()) = tokio::join!(work, leads_a_while);
    assert_eq!(ended, None);
    assert!(dropped.get());
    drive(&mut node, ms(300)).await;
    assert_eq!(
        leadership.run(|token| async move { token.get() }).await,
        Some(2),
        "a later leadership"
    );
}

#[test]
fn leadership_views_and_their_futures_are_send() {
    fn goes_anywhere<T: Clone + Send + Sync + Unpin + 'static>() {}
    goes_anywhere::<Leadership<u64>>();
    fn is_send<T: Send>(_: T) {}
    let node = alone();
    let leadership = node.leadership();
    is_send(leadership.clone().elected());
    is_send(leadership.elected());
}

// --- the contracts: wakes, ends, drops, cancelled awaits ---

/// Polls once for each of two tasks, and returns the counts of their wakes.
fn poll_by_two<T>(mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> [AwokenCount; 2] {
    [new_count_waker(), new_count_waker()].map(|(waker, wakes)| {
        assert!(poll(&mut Context::from_waker(&waker)).is_pending());
        wakes
    })
}

/// Checks that only the second task was woken, which polled last.
fn assert_woken(what: &str, [first, second]: &[AwokenCount; 2]) {
    assert_eq!(first.get(), 0, "{what}");
    assert!(second.get() > 0, "{what}");
}

#[tokio::test(start_paused = true)]
async fn gained_leadership_wakes_the_task_that_polled_last() {
    let mut node = alone();
    let leadership = node.leadership();
    let mut lead = pin!(leadership.elected());
    let mut run = pin!(leadership.run(|_| pending::<()>()));
    let mut states = leadership.clone();
    assert!(states.next().now_or_never().is_some());
    let mut view = leadership.clone();
    let mut changed = pin!(view.changed());
    let waiting = [
        ("lead", poll_by_two(|cx| lead.as_mut().poll(cx))),
        ("run", poll_by_two(|cx| run.as_mut().poll(cx))),
        ("stream", poll_by_two(|cx| states.poll_next_unpin(cx))),
        ("changed", poll_by_two(|cx| changed.as_mut().poll(cx))),
    ];
    drain(&mut node);
    for (what, wakes) in &waiting {
        assert_woken(what, wakes);
    }
    assert!(lead.now_or_never().is_some() && changed.now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn lost_leadership_wakes_the_task_that_polled_last() {
    for by_time in [false, true] {
        let mut nodes = cluster(1..=2).await;
        let leadership = nodes[0].leadership();
        let token = leadership.token().expect("it leads");
        let mut lost = pin!(leadership.lost(token));
        let mut run = pin!(leadership.run(|_| pending::<()>()));
        let waiting = [
            ("lost", poll_by_two(|cx| lost.as_mut().poll(cx))),
            ("run", poll_by_two(|cx| run.as_mut().poll(cx))),
        ];
        if by_time {
            tokio::time::sleep(ms(120)).await; // nobody polls the node
        } else {
            nodes[0].resign();
        }
        for (what, wakes) in &waiting {
            assert_woken(what, wakes);
        }
        assert_eq!(lost.now_or_never(), Some(()));
        assert_eq!(run.now_or_never(), Some(None));
    }
}

#[tokio::test(start_paused = true)]
async fn a_dropped_node_wakes_its_streams_and_ends_them() {
    let node = alone();
    let mut states = node.leadership();
    assert!(states.next().now_or_never().is_some());
    let wakes = poll_by_two(|cx| states.poll_next_unpin(cx));
    assert!(!states.is_terminated());
    drop(node);
    assert_woken("stream", &wakes);
    for _ in 0..3 {
        assert_eq!(states.next().now_or_never(), Some(None));
        assert!(states.is_terminated());
    }
    // A caller can cancel the wait for an election that never comes. Work does not wait for it.
    assert_eq!(states.elected().now_or_never(), None);
    assert_eq!(states.run(|_| ready(())).now_or_never(), Some(None));
    assert_eq!(states.changed().now_or_never(), Some(None));
}

#[tokio::test(start_paused = true)]
async fn a_dropped_run_drops_what_it_owns() {
    let mut node = alone();
    let leadership = node.leadership();
    // Neither the work nor the closure that creates it runs before the node leads.
    let never = leadership.run(|_| -> Ready<()> { panic!("it does not lead") });
    assert_eq!(never.now_or_never(), None);

    drain(&mut node);
    let (owned, mut receiver) = mpsc::channel::<()>(1);
    let work = leadership.run(|_| async move { owned.closed().await });
    assert_eq!(work.now_or_never(), None);
    assert_eq!(receiver.recv().now_or_never(), Some(None));
    assert!(leadership.is_leader(), "the node is not touched");
}

/// A task that has used up its tokio budget sees every timer as pending, even an expired one.
#[tokio::test(start_paused = true)]
async fn leadership_ends_on_time_in_a_task_without_budget() {
    let nodes = cluster(1..=2).await;
    let leadership = nodes[0].leadership();
    let term = leadership.terms().next().await.expect("it leads");
    let mut gated = term.gate(stream::repeat(7)).map(|(_, item)| item);
    assert_eq!(gated.next().await, Some(7));
    let mut work = pin!(leadership.run(|_| pending::<()>()));
    assert_eq!(work.as_mut().now_or_never(), None);
    tokio::time::advance(ms(100)).await;
    let (tx, mut rx) = mpsc::unbounded_channel();
    (0..10_000).for_each(|at| tx.send(at).expect("the receiver is there"));

    let (item, ended) = std::future::poll_fn(|cx| {
        while rx.poll_recv(cx).is_ready() {}
        Poll::Ready((gated.poll_next_unpin(cx), work.poll_unpin(cx)))
    })
    .await;

    assert!(!rx.is_empty(), "the budget is spent");
    assert_eq!((item, ended), (Poll::Ready(None), Poll::Ready(None)));
}
