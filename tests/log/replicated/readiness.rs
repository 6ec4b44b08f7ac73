//! A node is ready exactly while requests to it can succeed, apart from a failover.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::join_all;
use streamraft::raft::{LogLimits, LogStoreError, Raft, RaftMessage};
use streamraft::replicated::{ReplicatedHandle, RequestError, StateMachine};
use streamraft::{Config, Message};

use super::{Bank, Command, deposit, pad, restart, short_log, start, three};
use crate::ms;
use crate::node::{Group, SlowLink, Troubled, config};

fn set_nodes(group: &mut Group, leader: u64, nodes: &[u64]) {
    let leader = group.nodes.get_mut(&leader).unwrap();
    leader.set_nodes(nodes.iter().copied()).unwrap();
}

/// A disk's id comes from the seed and the wall clock. With its old seed, a node that restarts at once could get the same id.
fn replace_disk(group: &mut Group, id: u64, empty: Troubled) -> ReplicatedHandle<Bank> {
    let node = Raft::new(config(id, 3).seed(100 + id), short_log(), empty).unwrap();
    group.nodes.insert(id, node);
    start(group, id)
}

/// Runs the nodes for 50 ms, in which `arrives` can drop or change the leader's election messages to `id`. That node is deaf afterwards.
async fn run_filtered(
    group: &mut Group,
    [leader, id]: [u64; 2],
    arrives: impl Fn(&mut Message<u64>) -> bool,
) {
    group.deaf = Some(id);
    for _ in 0..50 {
        let mut messages = Vec::new();
        let collect = poll_fn(|cx| {
            group.poll_while(cx, |to, message| {
                messages.extend((to == id).then(|| message.clone()));
                true
            })
        });
        tokio::time::timeout(ms(1), collect).await.unwrap_err();
        for mut message in messages {
            if let RaftMessage::Election(message) = &mut message
                && !arrives(message)
            {
                continue;
            }
            group
                .nodes
                .get_mut(&id)
                .unwrap()
                .on_receive(leader, message);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_failover_keeps_nodes_ready_but_a_partition_does_not() {
    let (mut group, [leader, ..], [cut_off, others @ ..]) =
        three::<Bank>(LogLimits::default()).await;
    group.deaf = Some(leader);
    for step in 1..=100 {
        group.run(ms(50)).await;
        assert!(others.iter().all(ReplicatedHandle::is_ready), "step {step}");
        assert!(step > 70 || cut_off.is_ready(), "step {step}");
    }
    assert_ne!(group.leader(), Some(leader));
    assert!(!cut_off.is_ready() && cut_off.is_caught_up());
    group.deaf = None;
    group.run(ms(500)).await;
    assert!(cut_off.is_ready());
    assert_eq!(group.until(cut_off.write(deposit(1))).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_not_polled_is_not_ready() {
    let (_group, _, banks) = three::<Bank>(LogLimits::default()).await;
    assert!(banks.iter().all(ReplicatedHandle::is_ready));
    tokio::time::sleep(ms(5_000)).await;
    assert!(banks.iter().all(|bank| !bank.is_ready()));
}

#[tokio::test(start_paused = true)]
async fn a_removed_node_is_not_caught_up_and_refuses_requests() {
    let (traced, _guard) = support::traces::listen(tracing::Level::WARN);
    let (mut group, [leader, other, _], [stays, _, removed]) =
        three::<Bank>(LogLimits::default()).await;
    group
        .nodes
        .get_mut(&leader)
        .unwrap()
        .set_nodes([leader, other])
        .unwrap();
    group.run(ms(500)).await;
    assert!(!removed.is_caught_up() && !removed.is_ready() && stays.is_ready());
    let refused = Err(RequestError::Stopped);
    assert_eq!(group.until(removed.write(deposit(1))).await, refused);
    assert_eq!(group.until(removed.read(Bank::total)).await, refused);
    assert_eq!(traced.count("before it could answer all requests"), 0);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_learns_of_its_removal_ends_its_pending_requests() {
    let (traced, _guard) = support::traces::listen(tracing::Level::WARN);
    let (mut group, [leader, other, id], [stays, _, removed]) =
        three::<Bank>(LogLimits::default()).await;
    group.until(removed.write(deposit(1))).await.unwrap();
    // The node sends a full window of writes, and hears nothing about them. The other writes are still queued.
    group.deaf = Some(id);
    let writes = (0..1_100).map(|_| removed.clone());
    let writes = join_all(writes.map(|it| tokio::spawn(async move { it.write(deposit(1)).await })));
    // Likewise, the node asks the leader about its first reads, and the others are still queued.
    let mut reads = [(); 20].map(|()| Box::pin(removed.read(Bank::total)));
    for read in &mut reads {
        assert!(futures::poll!(read).is_pending());
        group.run(ms(1)).await;
    }
    group
        .nodes
        .get_mut(&leader)
        .unwrap()
        .set_nodes([leader, other])
        .unwrap();
    while group.nodes[&leader].state().voters().contains(&id) {
        group.run(ms(10)).await;
    }
    group.deaf = None;
    let began = tokio::time::Instant::now();
    let errors = group.until(writes).await.into_iter();
    let errors = errors.map(|it| it.unwrap().unwrap_err());
    let unknown = errors.filter(RequestError::may_have_been_applied).count();
    for read in reads {
        assert_eq!(group.until(read).await, Err(RequestError::Stopped));
    }
    assert_ne!(traced.count("before it could answer all requests"), 0);
    assert!(began.elapsed() < ms(1_000));
    assert_eq!(unknown, 1_024);

    group
        .nodes
        .get_mut(&leader)
        .unwrap()
        .set_nodes([leader, other, id])
        .unwrap();
    group.run(ms(2_000)).await;
    assert_eq!(group.until(stays.read(Bank::total)).await, Ok(1_025));
    assert_eq!(group.until(removed.write(deposit(1))).await, Ok(1_026));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_removed_before_it_has_caught_up_ends_its_pending_requests() {
    let (mut group, [leader, other, id], _banks) = three::<Bank>(LogLimits::default()).await;
    let store = group.nodes.remove(&id).unwrap().into_store();
    group
        .nodes
        .get_mut(&leader)
        .unwrap()
        .set_nodes([leader, other])
        .unwrap();
    group.run(ms(500)).await;
    let removed = restart::<Bank>(&mut group, id, store);
    let requests = futures::future::join(removed.write(deposit(1)), removed.read(Bank::total));
    let refused = || Err(RequestError::Stopped);
    assert_eq!(group.until(requests).await, (refused(), refused()));

    // A node that starts outside the cluster may be about to join it.
    group.run(ms(100)).await;
    let store = group.nodes.remove(&id).unwrap().into_store();
    let joining = restart::<Bank>(&mut group, id, store);
    let write = tokio::spawn(async move { joining.write(deposit(1)).await });
    group.run(ms(1_000)).await;
    group
        .nodes
        .get_mut(&leader)
        .unwrap()
        .set_nodes([leader, other, id])
        .unwrap();
    assert_eq!(group.until(write).await.unwrap(), Ok(1));
}

#[tokio::test(start_paused = true)]
async fn a_removed_learner_ends_its_first_write_and_takes_writes_when_it_is_back() {
    let (mut group, ids @ [leader, other, id], _banks) = three::<Bank>(LogLimits::default()).await;
    group.starved = Some(id);
    let bank = replace_disk(&mut group, id, Troubled::default()).with_timeout(ms(3_000));
    let error = group.until(bank.read(Bank::total)).await.unwrap_err();
    assert_eq!(group.nodes[&id].state().learners(), [id]);
    assert!(error.to_string().contains("has fallen behind"), "{error}");

    // The node is removed while it opens its session.
    let mut write = pin!(bank.write(deposit(1)));
    assert!(futures::poll!(&mut write).is_pending());
    group.run(ms(10)).await;
    set_nodes(&mut group, leader, &[leader, other]);
    assert_eq!(group.until(write).await, Err(RequestError::Stopped));

    group.starved = None;
    set_nodes(&mut group, leader, &ids);
    group.run(ms(500)).await;
    assert_eq!(group.until(bank.write(deposit(1))).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn a_removed_node_answers_the_writes_that_it_knows_to_be_committed() {
    let mut group = Group::new(2, LogLimits::default());
    let _leader = start::<Bank>(&mut group, 1);
    let (bank, applying) = group.nodes.get_mut(&2).unwrap().replicate::<Bank>();
    tokio::spawn(paced(applying, true));
    group.until(bank.write(deposit(1))).await.unwrap();
    let mut write = pin!(bank.write(deposit(1)));
    assert!(futures::poll!(&mut write).is_pending());
    group.run(ms(10)).await;
    set_nodes(&mut group, 1, &[1]);
    group.run(ms(100)).await;
    assert_eq!(group.nodes[&2].state().voters(), [1]);
    assert!(futures::poll!(&mut write).is_pending());
    assert_eq!(group.until(write).await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn writes_that_a_removal_has_ended_do_not_delay_later_ones() {
    let (mut group, ids @ [leader, other, id], [stays, _, bank]) =
        three::<Bank>(LogLimits::default()).await;
    group.until(bank.write(deposit(1))).await.unwrap();
    group.starved = Some(id);
    // These writes exceed the bytes that a node may have in flight.
    let mut writes = join_all((0..5).map(|_| bank.write(pad(900_000))));
    group
        .until(tokio::time::timeout(ms(5), &mut writes))
        .await
        .unwrap_err();
    set_nodes(&mut group, leader, &[leader, other]);
    assert!(group.until(writes).await.iter().all(Result::is_err));
    set_nodes(&mut group, leader, &ids);
    group.run(ms(5)).await;
    tokio::spawn(async move { bank.write(deposit(1)).await });
    group.run(ms(5)).await;
    assert_eq!(group.until(stays.read(Bank::total)).await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn a_starting_node_keeps_its_requests_through_a_removal_if_the_target_lists_it() {
    let (mut group, ids @ [leader, other, id], _banks) = three::<Bank>(LogLimits::default()).await;
    let store = group.nodes.remove(&id).unwrap().into_store();
    let bank = restart::<Bank>(&mut group, id, store);
    let write = tokio::spawn(async move { bank.write(deposit(1)).await });
    group.starved = Some(id);
    set_nodes(&mut group, leader, &[leader, other]);
    // The protocol allows a target with a node that is not a learner yet.
    run_filtered(&mut group, [leader, id], |message| {
        if let Some(membership) = &mut message.membership {
            Arc::make_mut(membership).target = vec![1, 2, 3];
        }
        true
    })
    .await;
    assert!(!group.nodes[&id].state().voters().contains(&id));
    (group.starved, group.deaf) = (None, None);
    set_nodes(&mut group, leader, &ids);
    assert_eq!(group.until(write).await.unwrap(), Ok(1));
}

#[tokio::test(start_paused = true)]
async fn a_founder_that_misses_the_end_of_the_founding_is_not_ready_and_notices_its_removal() {
    let mut group = Group::new(3, LogLimits::default());
    let [leader, _other, bank] = [1, 2, 3].map(|id| start::<Bank>(&mut group, id));
    run_filtered(&mut group, [1, 3], |it| it.membership_version.number <= 1).await;
    assert!(leader.is_ready() && bank.is_caught_up());
    assert!(!bank.is_ready());
    let impatient = bank.with_timeout(ms(20));
    let error = group.until(impatient.read(Bank::total)).await.unwrap_err();
    assert!(error.to_string().contains("has fallen behind"), "{error}");

    set_nodes(&mut group, 1, &[1, 2]);
    group.run(ms(500)).await;
    group.deaf = None;
    assert_eq!(
        group.until(bank.read(Bank::total)).await,
        Err(RequestError::Stopped)
    );
}

#[tokio::test(start_paused = true)]
async fn a_removal_is_logged_only_when_it_would_survive_the_loss_of_the_leader() {
    let (traced, _guard) = support::traces::listen(tracing::Level::INFO);
    let (mut group, [leader, other, id], _banks) = three::<Bank>(LogLimits::default()).await;
    group.nodes.remove(&id);
    group.nodes[&other].store().trouble.borrow_mut().flush_time = ms(20);
    set_nodes(&mut group, leader, &[leader, other]);
    let logged = async {
        while traced.count("is no longer a voter") == 0 {
            tokio::time::sleep(ms(1)).await;
        }
    };
    group.until(logged).await;
    let other = &group.nodes[&other];
    assert!(other.log().is_saved() && !other.state().voters().contains(&id));
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn another_node_may_go_as_soon_as_a_node_with_a_new_disk_is_ready() {
    for (flush_time, next) in [(0, 0), (0, 1), (30, 0), (30, 1), (300, 1)] {
        let (mut group, ids, _banks) = three::<Bank>(LogLimits::default()).await;
        let trouble = Troubled::default().trouble;
        trouble.borrow_mut().flush_time = ms(flush_time);
        let bank = replace_disk(&mut group, ids[2], Troubled::after_crash(&trouble));
        let ready = async {
            while !bank.is_ready() {
                tokio::time::sleep(ms(1)).await;
            }
        };
        group.until(ready).await;
        assert!(group.nodes[&ids[2]].log().is_saved());
        group.nodes.remove(&ids[next]);
        // The vote must be on the disk too.
        let bank = restart::<Bank>(&mut group, ids[2], Troubled::after_crash(&trouble));
        assert_eq!(group.until(bank.write(deposit(1))).await, Ok(1));
    }
}

#[tokio::test(start_paused = true)]
async fn another_node_may_restart_as_soon_as_a_node_that_removes_dead_voters_is_ready() {
    // The last list also has a node that never starts.
    for list in [&[1, 2, 3][..], &[1, 2, 3, 6]] {
        let mut group = Group::new(5, LogLimits::default());
        let banks = [1, 2, 3, 4, 5].map(|id| start::<Bank>(&mut group, id));
        group.until(banks[0].write(deposit(1))).await.unwrap();
        group.nodes.retain(|id, _| *id <= 3);
        group.run(ms(1_000)).await;
        let leader = group.leader().unwrap();
        let (id, next) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        for node in group.nodes.values() {
            node.store().trouble.borrow_mut().flush_time = ms(30);
        }
        let store = group.nodes.remove(&id).unwrap().into_store();
        group
            .nodes
            .insert(id, Raft::new(config(id, 5), short_log(), store).unwrap());
        let bank = start::<Bank>(&mut group, id);
        set_nodes(&mut group, id, list);
        let ready = async {
            while !bank.is_ready() {
                assert!(
                    banks[leader as usize - 1].is_ready(),
                    "running nodes keep serving"
                );
                tokio::time::sleep(ms(1)).await;
            }
        };
        group.until(ready).await;
        group.nodes.remove(&next);
        assert_eq!(group.until(bank.write(deposit(1))).await, Ok(2));
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_with_an_edited_list_is_ready_once_the_new_node_votes_or_is_gone() {
    for is_gone in [false, true] {
        let (mut group, [leader, id, dead], [bank, ..]) = three::<Bank>(short_log()).await;
        group.until(bank.write(deposit(1))).await.unwrap();
        group.nodes.remove(&dead);
        let listed = |me| {
            Config::with_id(me, [leader, id, 4])
                .unwrap()
                .seed(me)
                .election_timeout(ms(150))
                .heartbeat_interval(ms(40))
        };
        let launch = |group: &mut Group, me, store| {
            let node = Raft::new(listed(me), short_log(), store).unwrap();
            group.nodes.insert(me, node);
            start::<Bank>(group, me)
        };
        launch(&mut group, 4, Troubled::default());
        group.starved = Some(4);
        let store = group.nodes.remove(&id).unwrap().into_store();
        let edited = launch(&mut group, id, store);
        group.run(ms(15_000)).await;
        assert_eq!(group.nodes[&id].state().learners(), [4]);
        assert!(edited.is_caught_up() && !edited.is_ready() && bank.is_ready());
        if is_gone {
            group.nodes.remove(&4);
            let node = group.nodes.get_mut(&id).unwrap();
            node.on_receive(4, RaftMessage::Election(Message::disconnected(false)));
        }
        group.starved = None;
        group.run(ms(3_000)).await;
        assert!(edited.is_ready());
        assert_eq!(group.nodes[&id].state().voters().contains(&4), !is_gone);
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_disk_waits_for_a_lagging_voter_but_not_for_an_absent_node_and_says_so() {
    let (traced, _guard) = support::traces::listen(tracing::Level::WARN);
    let (mut group, [leader, lagging, id], [bank, ..]) = three::<Bank>(LogLimits::default()).await;
    let node = group.nodes.get_mut(&leader).unwrap();
    node.set_nodes([1, 2, 3, 4]).unwrap();
    group.starved = Some(lagging);
    group.until(bank.write(deposit(1))).await.unwrap();
    let bank = replace_disk(&mut group, id, Troubled::default()).with_timeout(ms(6_000));
    let error = group.until(bank.read(Bank::total)).await.unwrap_err();
    assert!(error.to_string().contains("has a new disk"), "{error}");
    assert_ne!(traced.count("repeats after that, two processes"), 0);
    let cause = format!("[{lagging}] must catch up");
    assert_eq!(traced.count(&cause), 1, "{:#?}", traced.lines());

    // Without a leader, the new disk is not the first problem to solve.
    group.deaf = Some(id);
    let error = group.until(bank.read(Bank::total)).await.unwrap_err();
    assert!(error.to_string().contains("its peers are up"), "{error}");

    (group.starved, group.deaf) = (None, None);
    group.run(ms(1_000)).await;
    assert!(bank.is_ready());
    assert_eq!(group.until(bank.read(Bank::total)).await, Ok(1));
}

/// Writes `len` bytes every 100 ms for `steps` steps, and returns whether `watched` was ready after each.
async fn readiness_under_load(
    group: &mut Group,
    [leader, watched]: [&ReplicatedHandle<Bank>; 2],
    len: usize,
    steps: usize,
) -> Vec<bool> {
    let mut seen = Vec::new();
    for _ in 0..steps {
        let note = Command::Note("x".repeat(len));
        group.until(leader.write(note)).await.unwrap();
        group.run(ms(100)).await;
        assert!(leader.is_ready());
        seen.push(watched.is_ready());
    }
    seen
}

/// Checks that the node was ready for the first 4 s and never after `step`, and that a request to it names the cause.
async fn assert_behind(
    group: &mut Group,
    node: &ReplicatedHandle<Bank>,
    seen: &[bool],
    step: usize,
    cause: &str,
) {
    assert!(
        seen[..38].iter().all(|it| *it) && !seen[step..].contains(&true),
        "{seen:?}"
    );
    let impatient = node.with_timeout(ms(1_000));
    let error = group.until(impatient.read(Bank::total)).await.unwrap_err();
    assert!(error.to_string().contains(cause), "{error}");
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_follower_behind_a_slow_link_is_not_ready_until_it_has_caught_up() {
    // With a short log, the follower is sent snapshots instead of entries.
    for limits in [LogLimits::default(), short_log()] {
        let (mut group, [_, id, _], [leader, follower, _]) = three::<Bank>(limits).await;
        group.slow = Some(SlowLink::new(id, 20));
        let seen = readiness_under_load(&mut group, [&leader, &follower], 20_000, 150).await;
        assert_behind(&mut group, &follower, &seen, 80, "link to the leader").await;
        group.slow = None;
        group.run(ms(5_000)).await;
        assert!(follower.is_ready());
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_follower_with_a_full_disk_is_not_ready_once_it_falls_behind() {
    let limits = LogLimits::default()
        .proposal(32 << 10)
        .message(32 << 10)
        .window(64 << 10)
        .uncommitted(64 << 10);
    let (mut group, [_, id, _], [leader, follower, _]) = three::<Bank>(limits).await;
    let trouble = group.nodes[&id].store().trouble.clone();
    trouble.borrow_mut().fails = Some(LogStoreError::Full);
    let seen = readiness_under_load(&mut group, [&leader, &follower], 20_000, 100).await;
    assert_behind(&mut group, &follower, &seen, 60, "its disk is full").await;
    trouble.borrow_mut().fails = None;
    group.run(ms(5_000)).await;
    assert!(follower.is_ready());
}

/// Each command takes so long that it ends its batch, and with it the poll of the future that applies the log.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct OnePerPoll;

impl StateMachine for OnePerPoll {
    type Command = ();
    type Answer = ();

    fn apply(&mut self, (): (), _: u32) {
        tokio::time::advance(ms(5)).now_or_never();
    }
}

async fn paced(applying: impl Future<Output = ()>, is_slow: bool) {
    let mut applying = pin!(applying);
    if !is_slow {
        return applying.await;
    }
    while futures::poll!(&mut applying).is_pending() {
        tokio::time::sleep(ms(400)).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_slow_state_machine_makes_a_follower_unready_but_not_the_leader() {
    for slow_id in [1, 2] {
        let mut group = Group::new(3, LogLimits::default());
        let handles = [1, 2, 3].map(|id| {
            let (handle, applying) = group.nodes.get_mut(&id).unwrap().replicate::<OnePerPoll>();
            tokio::spawn(paced(applying, id == slow_id));
            handle
        });
        let (slow, fast) = (&handles[slow_id as usize - 1], &handles[2]);
        group.until(slow.caught_up()).await.unwrap();
        assert_eq!(group.leader(), Some(1));
        for step in 0..150 {
            group.until(fast.write(())).await.unwrap();
            group.run(ms(100)).await;
            if !(30..60).contains(&step) {
                assert_eq!(slow.is_ready(), step < 30 || slow_id == 1, "step {step}");
            }
        }
        let impatient = slow.with_timeout(ms(2_000));
        let error = group.until(impatient.read(|_| ())).await.unwrap_err();
        assert!(error.to_string().contains("more slowly than"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_leader_stops_at_once_after_its_reads_have_timed_out() {
    let (mut group, [_, id, _], [_, bank, _]) = three::<Bank>(LogLimits::default()).await;
    group.nodes.retain(|it, _| *it == id);
    for _ in 0..10 {
        let error = group
            .until(bank.with_timeout(ms(3_000)).read(Bank::total))
            .await
            .unwrap_err();
        assert!(
            error.to_string().contains("cannot reach a majority"),
            "{error}"
        );
    }
    let began = tokio::time::Instant::now();
    group.nodes.get_mut(&id).unwrap().stop();
    group.until(bank.ended()).await;
    assert_eq!(began.elapsed(), ms(0));
}
