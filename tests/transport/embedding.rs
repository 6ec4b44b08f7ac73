//! A node in its owner's loop: calls that wait for it, the end of its input, jobs that finish, and what its log blames.

use std::cell::Cell;
use std::pin::pin;
use std::time::Duration;
use std::{io, panic, thread};

use futures::channel::{mpsc, oneshot};
use futures::future::{join, pending, select_all};
use futures::prelude::*;
use streamraft::codec::{FrameCodec, MessageCodec, Wire};
use streamraft::raft::{ClientError, CompactError, LogLimits, MemoryLog, Raft};
use streamraft::store::MemoryStore;
use streamraft::transport::{Adapter, MemoryNetwork, Router};
use streamraft::{Command, Config, Error, Leadership, Node, NodeHandle, StopOn, TinyRaft};
use support::traces::listen;
use tokio::time::{Instant, advance, sleep, timeout};
use tokio_util::codec::Framed;
use tracing::Level;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

fn alone() -> Config<u64> {
    Config::with_id(1, [1]).unwrap()
}

fn of_three(id: u64) -> Config<u64> {
    Config::with_id(id, 1..=3).unwrap().seed(id)
}

async fn run_for(time: Duration, node: &mut (impl Stream + Unpin)) {
    let _ = timeout(time, node.count()).await;
}

/// Returns the output of a call that must take 10 to 11 s.
async fn given_up<T>(call: impl Future<Output = T>) -> T {
    let began = Instant::now();
    let output = timeout(11 * SECOND + MS, call).await.expect("no answer");
    assert!(began.elapsed() >= 10 * SECOND, "{:?}", began.elapsed());
    output
}

#[tokio::test(start_paused = true)]
async fn the_loop_gets_a_verdict_at_once_and_a_handle_gives_up_without_effect() {
    let (log, _guard) = listen(Level::WARN);
    let mut node = TinyRaft::new(alone()).unwrap().stop_on(pending::<()>());
    let handle = node.handle();
    // Before the first poll, and after it. A hundred calls exceed the queue's capacity.
    for _ in 0..2 {
        let calls = future::join_all((0..100).map(|_| handle.send(Command::Stop)));
        assert_eq!(given_up(calls).await, vec![Err(Error::NotPolled); 100]);
        run_for(SECOND, &mut node).await;
        assert!(node.get_ref().is_leader());
    }
    assert!(log.count("its node is not being polled") > 0);
    let transfer = node.command(Command::Transfer(1));
    assert_eq!(transfer, Err(Error::TransferToSelf));
    assert_eq!(node.command(Command::Stop), Ok(()));
    timeout(SECOND, node.by_ref().count()).await.unwrap();
    assert_eq!(node.command(Command::Resign), Err(Error::Stopped));
}

#[tokio::test(start_paused = true)]
async fn a_client_gives_up_and_says_whether_its_request_may_still_take_effect() {
    let mut node = Raft::new(alone(), LogLimits::default(), MemoryLog::<u64>::new()).unwrap();
    let client = node.client();
    run_for(SECOND, &mut node).await;
    let last = node.log().last();
    let not_polled = Err(ClientError::NotPolled);
    assert_eq!(given_up(client.propose("lost")).await, not_polled);
    assert_eq!(given_up(client.bulk().propose("lost")).await, not_polled);
    assert_eq!(given_up(client.read()).await, not_polled);
    let compacted = given_up(client.compact(last.index, "state")).await;
    assert_eq!(compacted, Err(CompactError::NotPolled));
    run_for(SECOND, &mut node).await;
    assert_eq!(node.log().last(), last);

    // The state machine takes nothing, so the call waits for as long as the node is polled.
    let _applied = node.applied(0);
    let mut call = pin!(client.propose("received"));
    tokio::select! {
        outcome = &mut call => panic!("{outcome:?}"),
        () = run_for(60 * SECOND + 500 * MS, &mut node) => {}
    }
    let unknown = Err(ClientError::Unknown { leader: None });
    assert_eq!(given_up(call).await, unknown);
}

#[tokio::test(start_paused = true)]
async fn neither_a_slow_start_nor_a_frozen_process_fails_a_call() {
    let (log, _guard) = listen(Level::WARN);
    let mut node = TinyRaft::new(alone()).unwrap().stop_on(pending::<()>());
    let call = |handle: NodeHandle<Command<u64>>| {
        tokio::spawn(async move { handle.send(Command::SetFit(true)).await })
    };
    let early = call(node.handle());
    sleep(600 * SECOND).await;
    run_for(SECOND, &mut node).await;
    assert_eq!(early.await.unwrap(), Ok(()));
    assert_eq!(log.count("has not polled yet"), 1);

    let frozen = call(node.handle());
    sleep(MS).await;
    advance(600 * SECOND).await;
    sleep(MS).await;
    run_for(SECOND, &mut node).await;
    assert_eq!(frozen.await.unwrap(), Ok(()));
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_call_gives_up_whichever_runtime_is_blocked_or_lacks_timers() {
    use futures::executor::block_on;
    let stop = async |handle: NodeHandle<Command<u64>>| handle.send(Command::Stop).await;
    let new = || tokio::runtime::Builder::new_current_thread();
    let home = new().enable_time().build().unwrap();
    let mut node = TinyRaft::new(alone()).unwrap().stop_on(pending::<()>());
    home.block_on(async { run_for(MS, &mut node).await });
    let [outside, untimed, timed, blocking] = [(); 4].map(|()| stop(node.handle()));
    let (timed_runtime, began) = (new().enable_time().build(), std::time::Instant::now());
    let callers = [
        thread::spawn(move || block_on(outside)),
        thread::spawn(move || new().build().unwrap().block_on(untimed)),
        thread::spawn(move || timed_runtime.unwrap().block_on(timed)),
        thread::spawn(move || home.block_on(async { block_on(blocking) })),
    ];
    while !callers.iter().all(thread::JoinHandle::is_finished) {
        assert!(began.elapsed() < 2 * support::PATIENCE);
        thread::sleep(10 * MS);
    }
    assert!(began.elapsed() >= 10 * SECOND);
    let answers = callers.map(|it| it.join().unwrap());
    assert_eq!(answers, [const { Err(Error::NotPolled) }; 4]);
}

#[test]
fn a_call_without_timers_provokes_no_panic_before_the_first_poll() {
    thread_local!(static PANICS: Cell<u32> = const { Cell::new(0) });
    let previous = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        PANICS.set(PANICS.get() + 1);
        previous(info);
    }));
    let mut node = TinyRaft::new(alone()).unwrap().stop_on(pending::<()>());
    let handle = node.handle();
    let mut call = pin!(handle.send(Command::Stop));
    let new = tokio::runtime::Builder::new_current_thread;
    let early = async { futures::poll!(&mut call) };
    assert!(new().build().unwrap().block_on(early).is_pending());
    let home = new().enable_time().build().unwrap();
    let answer = home.block_on(join(call, node.by_ref().count())).0;
    assert_eq!((answer, PANICS.get()), (Ok(()), 0));
}

/// Stops the leader by ending its input. Returns whether its job has finished, and for how long no job ran.
async fn end_input<N>(new: fn(u64) -> (Leadership<u64>, N), drain: Duration) -> (bool, Duration)
where
    N: Node<Id = u64, Message: Wire, Failure: std::fmt::Debug> + Unpin,
{
    let network = MemoryNetwork::new();
    network.set_delay(MS);
    let (has_finished, left_at) = (&Cell::new(false), &Cell::new(None));
    let (mut nodes, mut runs) = (Vec::new(), Vec::new());
    for id in 1..=3 {
        let ((view, node), (end, ended)) = (new(id), oneshot::channel::<()>());
        let job = view.each(async move |mut term| {
            let _leaves = OnDrop(|| left_at.set(Some(Instant::now())));
            term.ending().await;
            sleep(drain).await;
            has_finished.set(true);
        });
        let node = StopOn::new(node, pending::<()>());
        let (to_peers, from_peers) = Adapter::new(&node, network.connect(id)).split();
        let (to_node, from_node) = node.split();
        let input = from_peers.take_until(ended).forward(to_node);
        runs.push(join(job, join(from_node.forward(to_peers), input)));
        nodes.push((view, end));
    }
    let story = async {
        sleep(5 * SECOND).await;
        nodes.retain(|it| !it.0.is_leader());
        select_all(nodes.iter().map(|it| it.0.elected().boxed())).await;
        let left_at = left_at.get().expect("the old job is still running");
        (has_finished.get(), left_at.elapsed())
    };
    tokio::select! {
        _ = future::join_all(runs) => unreachable!(),
        outcome = story => outcome,
    }
}

struct OnDrop<F: Fn()>(F);

impl<F: Fn()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0();
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_input_has_ended_drains_within_its_lease_and_hands_over() {
    let plain = |id| {
        let node = TinyRaft::new(of_three(id)).unwrap();
        (node.leadership(), node)
    };
    let with_log = |id| {
        let node = Raft::new(of_three(id), LogLimits::default(), MemoryLog::<u64>::new()).unwrap();
        (node.leadership(), node)
    };
    for (drain, fits) in [(300 * MS, true), (2 * SECOND, false)] {
        for (has_finished, gap) in [
            end_input(plain, drain).await,
            end_input(with_log, drain).await,
        ] {
            assert_eq!(has_finished, fits, "{drain:?}");
            assert!(gap < 10 * MS, "{drain:?}: {gap:?}");
        }
    }
}

/// How a consumer of `terms()` treats its term.
#[derive(Clone, Copy, Debug)]
enum Work {
    Waits,
    Finishes,
    FinishesInItsSecondTerm,
    ExhaustsItsInput,
    StopsEarly,
    LosesItsSource,
    Ticks,
    ChecksItsTerm,
    IsDroppedBetweenTerms,
    Panics,
}

async fn consume(view: Leadership<u64>, node: NodeHandle<Command<u64>>, work: Work) {
    let mut terms = view.terms();
    let mut term = terms.next().await.unwrap();
    let items = || stream::iter(0..3);
    match work {
        Work::Waits => {
            assert_eq!(Some(term.token()), view.token());
            sleep(2 * SECOND).await;
        }
        Work::Finishes | Work::ExhaustsItsInput => drop(term.gate(items()).count().await),
        Work::FinishesInItsSecondTerm => {
            node.send(Command::Transfer(2)).await.unwrap();
            term.gate(stream::pending::<()>()).count().await;
            drop(term);
            drop(terms.next().await.unwrap());
        }
        Work::StopsEarly => drop(term.gate(items()).next().await),
        Work::LosesItsSource => {
            let source = stream::iter([Ok(()), Err(io::Error::other("reset"))]);
            term.try_gate(source).count().await;
        }
        Work::Ticks => assert!(term.tick(SECOND).await),
        Work::ChecksItsTerm => assert!(!term.is_ending()),
        Work::IsDroppedBetweenTerms => drop(timeout(SECOND, terms.next()).await),
        Work::Panics => panic!("a bug in the job"),
    }
    if matches!(work, Work::Finishes | Work::FinishesInItsSecondTerm) {
        terms.finish();
        assert!(terms.next().await.is_none());
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_job_that_says_it_has_finished_leaves_its_node_fit_and_any_other_end_does_not() {
    use Work::*;
    let finished = [Waits, Finishes, FinishesInItsSecondTerm].map(|it| (it, true));
    let dead = [
        ExhaustsItsInput,
        StopsEarly,
        LosesItsSource,
        Ticks,
        ChecksItsTerm,
        IsDroppedBetweenTerms,
        Panics,
    ];
    for (work, stays) in finished.into_iter().chain(dead.map(|it| (it, false))) {
        let (log, _guard) = listen(Level::WARN);
        let (network, mut tasks) = (MemoryNetwork::new(), tokio::task::JoinSet::new());
        let views = [1, 2, 3].map(|id| {
            let node = TinyRaft::new(of_three(id).leader_priority((id == 1).into())).unwrap();
            let (view, node) = (node.leadership(), node.stop_on(pending::<()>()));
            if id == 1 {
                tasks.spawn(consume(view.clone(), node.handle(), work));
            }
            let (to_peers, from_peers) = Adapter::new(&node, network.connect(id)).split();
            let (to_node, from_node) = node.split();
            tasks.spawn(join(from_node.forward(to_peers), from_peers.forward(to_node)).map(drop));
            view
        });
        drop(
            timeout(120 * SECOND, tasks.join_next())
                .await
                .expect("the job ends"),
        );
        sleep(70 * SECOND).await;
        assert_eq!(views[0].is_leader(), stays, "{work:?}");
        let is_quiet = matches!(work, Finishes | FinishesInItsSecondTerm);
        assert_eq!(log.lines().is_empty(), is_quiet, "{work:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_stops_causes_no_warning_but_a_broken_connection_does() {
    use tokio::io::AsyncWriteExt;
    for (last_bytes, warnings) in [(&[][..], 0), (&[0, 0, 0, 9, 16], 1)] {
        let (log, _guard) = listen(Level::WARN);
        let (here, mut there) = tokio::io::duplex(4096);
        let socket = Framed::new(here, FrameCodec::new(MessageCodec::new()));
        let transport =
            Router::from_connections(stream::iter([(2, socket)]).chain(stream::pending()));
        let node = TinyRaft::new(alone()).unwrap();
        there.write_all(last_bytes).await.unwrap();
        there.shutdown().await.unwrap();
        run_for(SECOND, &mut Adapter::new(&node, transport)).await;
        assert_eq!(log.lines().len(), warnings, "{:?}", log.lines());
    }
}

#[tokio::test(start_paused = true)]
async fn the_followers_name_the_long_lease_of_a_leader_that_has_restarted() {
    let (log, _guard) = listen(Level::WARN);
    let (network, disks) = (MemoryNetwork::new(), [(); 3].map(|()| MemoryStore::new()));
    let start = |id: u64| {
        let disk = disks[id as usize - 1].clone();
        let config = of_three(id).restore(disk.saved());
        let node = TinyRaft::new(config).unwrap().durable(disk);
        let (view, (stall, mut stalls)) = (node.leadership(), mpsc::unbounded());
        let (node, mut peers) = (node.stop_on(pending::<()>()), network.connect(id));
        let task = tokio::spawn(async move {
            let (to_peers, from_peers) = Adapter::new(&node, &mut peers).split();
            let (to_node, from_node) = node.split();
            let mut run = pin!(join(
                from_node.forward(to_peers),
                from_peers.forward(to_node)
            ));
            loop {
                tokio::select! {
                    biased;
                    Some(time) = stalls.next() => sleep(time).await,
                    _ = &mut run => return,
                }
            }
        });
        (view, stall, task)
    };
    let nodes = [1, 2, 3].map(start);
    sleep(5 * SECOND).await;
    for _ in 0..3 {
        (nodes.iter()).for_each(|it| it.1.unbounded_send(SECOND).unwrap());
        sleep(4 * SECOND).await;
    }
    let leader = nodes.iter().position(|it| it.0.is_leader()).unwrap();
    nodes[leader].2.abort();
    sleep(100 * MS).await;
    let _restarted = start(leader as u64 + 1);
    sleep(2 * SECOND).await;
    let lines = log.count("delays had extended its lease");
    assert_eq!(lines, 2, "{:#?}", log.lines());
}
