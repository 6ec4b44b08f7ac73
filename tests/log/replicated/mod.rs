//! Typed state that any node writes and reads: on virtual time here, and with real sockets and disks in the modules.

mod abandoned;
mod admin;
mod any_value;
mod backup_files;
mod backups;
mod bulk;
mod bursts;
mod callbacks;
mod clients;
mod copies;
mod crowds;
#[cfg(unix)] // Windows locks the files of an open log
mod deleted_files;
mod drains;
mod fenced;
mod forwarding;
mod founding;
mod guards;
mod history;
mod nodes;
mod operate;
mod past;
mod readiness;
mod restarts;
mod samples;
mod sessions;
mod slow_nodes;
mod stand_in;
mod stuck_follower;
mod testing;
mod twins;
mod upgrades;
mod watchers;

#[rustfmt::skip] // It begins with the reference's recipe, word for word.
mod expiry;
#[rustfmt::skip] // It begins with the guide's programs, word for word.
mod guide;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use futures::{FutureExt, StreamExt};
use serde::{Deserialize, Serialize};
use streamraft::MsgRouter;
use streamraft::raft::{LogLimits, Raft, RaftMessage};
use streamraft::replicated::{Queryable, ReplicatedHandle, RequestError, StateMachine};
use tokio::time::Instant;

use crate::ms;
use crate::node::{Group, Troubled, config};

#[derive(Debug, Default, Serialize, Deserialize)]
struct Bank {
    accounts: BTreeMap<String, u64>,
    notes: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    Deposit {
        to: String,
        amount: u64,
    },
    Note(String),
    /// Takes room in the log, and changes nothing.
    Pad(String),
    Sleep(Duration),
    Panic,
}

impl Bank {
    fn total(&self) -> u64 {
        self.accounts.values().sum()
    }
}

impl StateMachine for Bank {
    type Command = Command;
    type Answer = u64;

    fn apply(&mut self, command: Command, _: u32) -> u64 {
        match command {
            Command::Deposit { to, amount } => *self.accounts.entry(to).or_default() += amount,
            Command::Note(note) => self.notes.push(note),
            Command::Pad(_) => {}
            Command::Sleep(time) => std::thread::sleep(time),
            Command::Panic => panic!("the test wants it"),
        }
        self.total()
    }
}

impl Queryable for Bank {
    type Query = String;
    type Reply = Option<u64>;

    fn query(&self, account: String) -> Option<u64> {
        self.accounts.get(&account).copied()
    }
}

fn deposit(amount: u64) -> Command {
    let to = "alice".to_owned();
    Command::Deposit { to, amount }
}

fn pad(len: usize) -> Command {
    Command::Pad("x".repeat(len))
}

/// Gives a new state machine to a node.
fn start<T: StateMachine>(group: &mut Group, id: u64) -> ReplicatedHandle<T> {
    let (handle, applying) = group.nodes.get_mut(&id).unwrap().replicate();
    tokio::spawn(applying);
    handle
}

/// Three nodes that have caught up, with their ids and handles. The leader comes first.
async fn three<T: StateMachine>(limits: LogLimits) -> (Group, [u64; 3], [ReplicatedHandle<T>; 3]) {
    let mut group = Group::new(3, limits);
    let mut nodes = [1, 2, 3].map(|id| (id, start::<T>(&mut group, id)));
    let caught_up = try_join_all(nodes.iter().map(|(_, handle)| handle.caught_up()));
    group.until(caught_up).await.unwrap();
    nodes.sort_by_key(|(id, _)| Some(*id) != group.leader());
    (
        group,
        nodes.each_ref().map(|(id, _)| *id),
        nodes.map(|(_, handle)| handle),
    )
}

/// Limits under which a node that lags needs a snapshot.
fn short_log() -> LogLimits {
    LogLimits::default().trailing(0).cache(0)
}

/// Restarts a node from its store, with this type of state.
fn restart<T: StateMachine>(group: &mut Group, id: u64, store: Troubled) -> ReplicatedHandle<T> {
    let node = Raft::new(config(id, 3), short_log(), store).unwrap();
    group.nodes.insert(id, node);
    start(group, id)
}

/// Polls the nodes and the request until a matching message is sent. That message is lost.
async fn lose(
    group: &mut Group,
    request: &mut (impl Future + Unpin),
    is_lost: impl Fn(u64, &RaftMessage<u64>) -> bool,
) {
    poll_fn(|cx| {
        assert!(request.poll_unpin(cx).is_pending());
        group.poll_while(cx, |to, message| !is_lost(to, message))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn every_node_takes_writes_and_its_reads_see_the_writes_of_the_others() {
    let (mut group, _, banks) = three::<Bank>(LogLimits::default()).await;
    let began = Instant::now();
    for (round, bank) in (1..=9).zip(banks.iter().cycle()) {
        assert_eq!(group.until(bank.write(deposit(1))).await, Ok(round));
        for reader in &banks {
            assert_eq!(group.until(reader.read(Bank::total)).await, Ok(round));
        }
    }
    assert_eq!(began.elapsed(), ms(0), "nothing waits for a heartbeat");
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn more_callers_than_fit_into_a_node_wait_their_turn() {
    let (mut group, _, [_, bank, _]) = three::<Bank>(LogLimits::default()).await;
    let writes = join_all((0..3_000).map(|_| bank.write(deposit(1))));
    let reads = try_join_all((0..3_000).map(|_| bank.read(Bank::total)));
    let (answers, reads) = group.until(futures::future::join(writes, reads)).await;
    let mut answers: Vec<u64> = answers.into_iter().map(Result::unwrap).collect();
    answers.sort_unstable();
    assert_eq!(answers, Vec::from_iter(1..=3_000));
    assert_eq!(reads.map(|all| all.len()), Ok(3_000));
}

#[tokio::test(start_paused = true)]
async fn a_lost_request_and_a_lost_response_are_repeated() {
    let (mut group, _, [_, bank, _]) = three::<Bank>(LogLimits::default()).await;
    group.until(bank.write(deposit(1))).await.unwrap();
    let mut write = pin!(bank.write(deposit(1)));
    lose(&mut group, &mut write, |_, it| {
        matches!(it, RaftMessage::Forward(_))
    })
    .await;
    assert_eq!(group.until(write).await, Ok(2));
    let mut read = pin!(bank.read(Bank::total));
    lose(&mut group, &mut read, |_, it| {
        matches!(it, RaftMessage::ReadIndexResponse(_))
    })
    .await;
    assert_eq!(group.until(read).await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn a_write_that_a_crashed_leader_has_committed_is_applied_once() {
    let (mut group, [leader, follower, _], [at_leader, bank, _]) =
        three::<Bank>(LogLimits::default()).await;
    group.until(bank.write(deposit(1))).await.unwrap();
    group.deaf = Some(follower);
    let mut write = pin!(bank.write(deposit(1)));
    assert!(futures::poll!(&mut write).is_pending());
    assert_eq!(
        group
            .until(
                at_leader
                    .changes(Bank::total)
                    .skip_while(|it| std::future::ready(*it < 2))
                    .next()
            )
            .await,
        Some(2)
    );
    group.nodes.remove(&leader);
    group.deaf = None;
    assert_eq!(group.until(write).await, Ok(2));
    assert_eq!(group.until(bank.write(deposit(1))).await, Ok(3));
}

#[tokio::test(start_paused = true)]
async fn a_write_whose_entry_a_snapshot_has_replaced_still_gets_its_answer() {
    let (mut group, [leader, follower, _], [at_leader, bank, _]) = three::<Bank>(short_log()).await;
    group.until(bank.write(deposit(1))).await.unwrap();
    group.deaf = Some(follower);
    let mut write = pin!(bank.write(deposit(1)));
    assert!(futures::poll!(&mut write).is_pending());
    group.run(ms(1_000)).await;
    let written = group.nodes[&leader].log().commit();
    for _ in 0..4 {
        group.until(at_leader.write(pad(600_000))).await.unwrap();
        group.run(ms(200)).await;
    }
    assert_eq!(group.until(at_leader.write(deposit(10))).await, Ok(12));
    assert!(group.nodes[&leader].log().purged().index > written);
    group.deaf = None;
    assert_eq!(group.until(write).await, Ok(2));
    assert_eq!(group.until(bank.read(Bank::total)).await, Ok(12));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_cut_off_serves_no_stale_read() {
    let (mut group, ids, banks) = three::<Bank>(LogLimits::default()).await;
    for (round, cut) in (1..).zip([0, 1, 2]) {
        group.deaf = Some(ids[cut]);
        let held = group.nodes.remove(&ids[cut]).unwrap();
        assert_eq!(
            group.until(banks[(cut + 1) % 3].write(deposit(1))).await,
            Ok(round)
        );
        group.nodes.insert(ids[cut], held);
        let read = group
            .until(banks[cut].with_timeout(ms(2_000)).read(Bank::total))
            .await;
        assert!(
            matches!(read, Err(RequestError::Unavailable(_))),
            "{read:?}"
        );
        group.deaf = None;
        assert_eq!(group.until(banks[cut].read(Bank::total)).await, Ok(round));
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_was_replaced_during_a_pause_names_no_read_index() {
    let (mut group, [leader, follower, _], [_, bank, _]) =
        three::<Bank>(LogLimits::default()).await;
    let (mut read, request) = (pin!(bank.read(Bank::total)), std::cell::Cell::new(None));
    lose(&mut group, &mut read, |_, message| {
        request.set(Some(message.clone()));
        matches!(message, RaftMessage::Forward(_))
    })
    .await;
    let mut paused = group.nodes.remove(&leader).unwrap();
    group.until(bank.write(deposit(1))).await.unwrap();
    paused.on_receive(follower, request.take().unwrap());
    let mut outputs = Vec::new();
    while let Some(Some(output)) = paused.next().now_or_never() {
        outputs.push(output.unwrap());
    }
    let is_index = |it: &_| matches!(it, MsgRouter::ToNode(_, RaftMessage::ReadIndexResponse(_)));
    assert!(!outputs.iter().any(is_index), "{outputs:?}");
    assert_eq!(group.until(read).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn an_error_says_whether_the_command_may_have_been_applied() {
    let (mut group, [_, second, third], [bank, ..]) = three::<Bank>(LogLimits::default()).await;
    group.until(bank.write(deposit(1))).await.unwrap();
    let gone = [second, third].map(|id| (id, group.nodes.remove(&id).unwrap()));
    let sent = group.until(bank.write(deposit(10))).await.unwrap_err();
    assert!(sent.may_have_been_applied(), "{sent}");
    let unsent = group.until(bank.write(deposit(100))).await.unwrap_err();
    assert!(!unsent.may_have_been_applied(), "{unsent}");
    group.nodes.extend(gone);
    let total = group.until(bank.write(deposit(0))).await.unwrap();
    assert!(total == 1 || total == 11, "{total}");

    let large = group.until(bank.write(pad(1 << 20))).await.unwrap_err();
    assert!(
        large
            .to_string()
            .contains("had no effect: the command takes 1048"),
        "{large}"
    );
    assert_eq!(group.until(bank.write(pad(1_048_000))).await, Ok(total));
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_session_was_evicted_opens_another_one() {
    let (mut group, [leader, ..], [_, bank, _]) = three::<Bank>(LogLimits::default()).await;
    group.until(bank.write(deposit(1))).await.unwrap();
    let (mut write, mut copy) = (pin!(bank.write(deposit(1))), None);
    poll_fn(|cx| {
        assert!(write.poll_unpin(cx).is_pending());
        group.poll_while(cx, |_, message| {
            copy = copy
                .take()
                .or_else(|| matches!(message, RaftMessage::Forward(_)).then(|| message.clone()));
            copy.is_none()
        })
    })
    .await;
    // Opens as many sessions as the table holds, in the name of that follower.
    let Some(RaftMessage::Forward(mut forward)) = copy else {
        unreachable!()
    };
    let open = |nonce: u64| [&[0xfe][..], &nonce.to_le_bytes()].concat().into();
    forward.proposals = (0..4_096).map(open).collect();
    let from = (1..=3).find(|id| *id != leader).unwrap();
    group
        .nodes
        .get_mut(&leader)
        .unwrap()
        .on_receive(from, RaftMessage::Forward(forward));
    assert_eq!(group.until(write).await, Ok(2));
    assert_eq!(group.until(bank.write(deposit(1))).await, Ok(3));
}

#[tokio::test(start_paused = true)]
async fn a_stopping_node_answers_the_writes_that_it_has_accepted() {
    for stopping in [0, 1] {
        let (mut group, ids, banks) = three::<Bank>(LogLimits::default()).await;
        for node in group.nodes.values() {
            node.store().trouble.borrow_mut().flush_time = ms(30);
        }
        let bank = &banks[stopping];
        let mut writes = pin!(try_join_all((0..20).map(|_| bank.write(deposit(1)))));
        assert!(futures::poll!(&mut writes).is_pending());
        group.nodes.get_mut(&ids[stopping]).unwrap().stop();
        assert!(!bank.is_caught_up(), "it is no longer ready");
        assert_eq!(bank.write(deposit(100)).await, Err(RequestError::Stopped));
        assert_eq!(group.until(writes).await.map(|all| all.len()), Ok(20));
        group.until(bank.ended()).await;
        assert_eq!(group.until(banks[2].read(Bank::total)).await, Ok(20));
    }
}

/// A disk that is slower than the election timeout can leave the cluster without a leader for longer than a stopping node waits.
#[tokio::test(start_paused = true)]
async fn a_rolling_restart_fails_no_accepted_write() {
    for (flush_time, first) in [1, 30, 100].into_iter().zip([0, 1, 2]) {
        let (mut group, ids, mut banks) = three::<Bank>(LogLimits::default()).await;
        for node in group.nodes.values() {
            node.store().trouble.borrow_mut().flush_time = ms(flush_time);
        }
        for (round, at) in (1..=3).zip((0..3).cycle().skip(first)) {
            let bank = banks[at].clone();
            group.until(bank.caught_up()).await.unwrap();
            // Without a coop budget, the first poll hands all writes to the node.
            let writes = try_join_all((0..25).map(|_| bank.write(deposit(1))));
            let mut writes = pin!(tokio::task::unconstrained(writes));
            assert!(futures::poll!(&mut writes).is_pending());
            group.nodes.get_mut(&ids[at]).unwrap().stop();
            let answers = group.until(writes).await.unwrap();
            assert_eq!(answers.into_iter().max(), Some(round * 25));
            group.until(bank.ended()).await;
            let store = group.stores.remove(&ids[at]).unwrap();
            banks[at] = restart(&mut group, ids[at], store);
        }
        assert_eq!(group.until(banks[0].read(Bank::total)).await, Ok(75));
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_quorum_stops_after_five_seconds_and_says_what_it_left() {
    let (log, _guard) = support::traces::listen(tracing::Level::WARN);
    let (mut group, [leader, follower, third], [_, bank, _]) =
        three::<Bank>(LogLimits::default()).await;
    group.until(bank.write(deposit(1))).await.unwrap();
    group.nodes.retain(|id, _| ![leader, third].contains(id));
    let mut write = pin!(bank.write(deposit(1)));
    assert!(futures::poll!(&mut write).is_pending());
    let began = Instant::now();
    group.nodes.get_mut(&follower).unwrap().stop();
    assert!(
        group
            .until(write)
            .await
            .unwrap_err()
            .may_have_been_applied()
    );
    assert!((ms(5_000)..ms(6_000)).contains(&began.elapsed()));
    assert_eq!(log.count("before it could answer all writes"), 1);
}

#[tokio::test(start_paused = true)]
async fn changes_start_with_the_current_value_skip_equal_ones_and_end_with_the_node() {
    let (mut group, [_, follower, _], [bank, ..]) = three::<Bank>(short_log()).await;
    group.until(bank.write(deposit(5))).await.unwrap();
    let store = group.nodes.remove(&follower).unwrap().into_store();
    group.until(bank.write(deposit(1))).await.unwrap();
    let restarted = restart::<Bank>(&mut group, follower, store);
    assert!(!restarted.is_caught_up());
    let mut totals = restarted.changes(Bank::total);
    assert_eq!(group.until(totals.next()).await, Some(6));
    assert!(restarted.is_caught_up());
    group.until(restarted.write(pad(1))).await.unwrap();
    assert_eq!(totals.next().now_or_never(), None);
    group.until(bank.write(deposit(1))).await.unwrap();
    assert_eq!(group.until(totals.next()).await, Some(7));
    group.nodes.remove(&follower);
    assert_eq!(totals.next().await, None);
}

#[tokio::test(start_paused = true)]
async fn a_raw_proposal_is_refused_and_cannot_stop_the_cluster() {
    let (mut group, [leader, ..], [bank, ..]) = three::<Bank>(LogLimits::default()).await;
    let client = group.client(leader);
    let error = group.until(client.propose("x = 1")).await.unwrap_err();
    assert!(error.to_string().contains("ReplicatedHandle"), "{error}");
    assert!(group.until(client.session()).await.is_err());
    assert!(group.until(client.bulk().propose("x = 1")).await.is_err());
    assert_eq!(group.until(bank.write(deposit(1))).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn a_command_that_panics_stops_the_node_and_nobody_reads_the_state() {
    let mut group = Group::new(1, LogLimits::default());
    let bank = start::<Bank>(&mut group, 1);
    let error = group.until(bank.write(Command::Panic)).await.unwrap_err();
    assert!(error.may_have_been_applied());
    assert!(
        group.failures[0]
            .1
            .to_string()
            .contains("the command panicked")
    );
    assert_eq!(bank.read(Bank::total).await, Err(RequestError::Stopped));
}
