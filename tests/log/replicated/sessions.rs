//! The session in which a node numbers its own writes: who closes it, and what happens to the writes in flight when it is gone.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use streamraft::raft::{
    Batch, LogLimits, Raft, RaftMessage, Session, SessionLimits, SessionRequest, Sessions,
};
use streamraft::replicated::{ReplicatedHandle, RequestError};
use tokio::task::unconstrained;

use super::forwarding::{deliver, forwarded};
use super::{Bank, deposit, pad, short_log, start, three};
use crate::ms;
use crate::node::{Group, Troubled, config};

/// The first bytes of the entries that open a session, close one, and activate rules.
const OPEN: u8 = 0xfe;
const CLOSE: u8 = 0xfa;
const RULES: u8 = 0xfc;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum ClientKind {
    Closes,
    Vanishes,
}

/// The id of the session that is opened by the entry at this position.
fn session_id(term: u64, index: u64) -> u64 {
    let rules = [&[RULES][..], &1_u64.to_le_bytes()].concat();
    let batch = Batch::of_proposals(index, term, [rules]).unwrap();
    let entry = batch.entries().next().unwrap();
    let mut sessions = Sessions::new(SessionLimits::default().rules(1));
    sessions.apply(&entry, |_| unreachable!()).unwrap();
    sessions.id_of(&entry)
}

fn with_proposals(message: &RaftMessage<u64>, proposals: Vec<Bytes>) -> RaftMessage<u64> {
    let RaftMessage::Forward(mut forward) = message.clone() else {
        unreachable!()
    };
    forward.proposals = proposals;
    RaftMessage::Forward(forward)
}

/// Deposits 1 twice through a follower. Returns the message that has forwarded the second deposit, and its proposal.
async fn sample(group: &mut Group, bank: &ReplicatedHandle<Bank>) -> (RaftMessage<u64>, Bytes) {
    group.until(bank.write(deposit(1))).await.unwrap();
    let mut write = pin!(bank.write(deposit(1)));
    let message = forwarded(group, &mut write).await;
    group.until(write).await.unwrap();
    let RaftMessage::Forward(forward) = &message else {
        unreachable!()
    };
    let proposal = forward.proposals[0].clone();
    (message, proposal)
}

fn session_of(proposal: &[u8]) -> u64 {
    u64::from_le_bytes(proposal[1..9].try_into().unwrap())
}

/// Forwards what the follower `via` would forward for remote clients that deposit 1 each. Real clients need sockets, and so real time.
/// Returns the new total.
pub(super) async fn run_clients(
    group: &mut Group,
    via: u64,
    bank: &ReplicatedHandle<Bank>,
    count: u64,
    kind: ClientKind,
) -> u64 {
    let (message, proposal) = sample(group, bank).await;
    let before = group.until(bank.read(Bank::total)).await.unwrap();
    let (leader, command) = (
        group.leader().unwrap(),
        &proposal[SessionRequest::OVERHEAD..],
    );
    let (last, mut proposals) = (group.nodes[&leader].log().last(), Vec::<Bytes>::new());
    for _ in 0..count {
        let index = last.index + 1 + proposals.len() as u64;
        let mut session = Session::new(session_id(last.term, index));
        proposals.push([&[OPEN][..], &index.to_le_bytes()].concat().into());
        proposals.push(session.request(command).proposal().clone());
        proposals.extend((kind == ClientKind::Closes).then(|| session.close()));
    }
    deliver(group, via, leader, &with_proposals(&message, proposals));
    group.run(ms(100)).await;
    let total = group.until(bank.read(Bank::total)).await.unwrap();
    assert_eq!(total, before + count);
    total
}

/// The sessions that the committed entries of this node have closed.
fn closed(group: &Group, id: u64) -> Vec<u64> {
    let mut sessions = Vec::new();
    let log = group.nodes[&id].log();
    let end = log.for_each_committed(0, |_, data| {
        sessions.extend((data[0] == CLOSE).then(|| session_of(data)));
    });
    assert_eq!(end, log.commit());
    sessions
}

/// Deposits 1 in each of `count` concurrent writes, and checks that they are applied once and in order.
async fn burst(group: &mut Group, bank: &ReplicatedHandle<Bank>, count: u64) {
    let before = group.until(bank.read(Bank::total)).await.unwrap();
    let writes = unconstrained(try_join_all((0..count).map(|_| bank.write(deposit(1)))));
    let answers = group.until(writes).await.unwrap();
    assert!(
        answers.iter().copied().eq(before + 1..=before + count),
        "{answers:?}"
    );
}

pub(super) async fn make_leader(group: &mut Group, id: u64) {
    if let Some(leader) = group.leader().filter(|it| *it != id) {
        group.nodes.get_mut(&leader).unwrap().transfer(id).unwrap();
        group.run(ms(500)).await;
    }
    assert_eq!(group.leader(), Some(id));
}

/// Starts one of three nodes, with slow timers that make long waits cheap.
fn start_slow(
    group: &mut Group,
    id: u64,
    limits: LogLimits,
    store: Troubled,
) -> ReplicatedHandle<Bank> {
    let config = config(id, 3).election_timeout(ms(10_000));
    let node = Raft::new(config.heartbeat_interval(ms(3_000)), limits, store);
    group.nodes.insert(id, node.unwrap());
    start(group, id).with_timeout(Duration::MAX)
}

/// Three nodes with slow timers, and their handles. Node 1 leads.
async fn slow_three(limits: LogLimits) -> (Group, [ReplicatedHandle<Bank>; 3]) {
    let mut group = Group::default();
    let banks = [1, 2, 3].map(|id| start_slow(&mut group, id, limits, Troubled::default()));
    let caught_up = try_join_all(banks.iter().map(ReplicatedHandle::caught_up));
    group.until(caught_up).await.unwrap();
    make_leader(&mut group, 1).await;
    (group, banks)
}

async fn run_minutes(group: &mut Group, minutes: u32) {
    for _ in 0..2 * minutes {
        group.run(Duration::from_secs(30)).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_sweep_waits_until_an_unreachable_member_has_caught_up() {
    for is_writing in [true, false] {
        let (mut group, [_, bank, at_leader]) = slow_three(short_log()).await;
        burst(&mut group, &bank, 10).await;
        // The new leader has not seen the session in use.
        make_leader(&mut group, 3).await;
        // The first sweep finds the session used, and the second one would find it idle.
        run_minutes(&mut group, 11).await;
        group.deaf = Some(2);
        run_minutes(&mut group, 10).await;
        for _ in 0..4 {
            group.until(at_leader.write(pad(600_000))).await.unwrap();
            group.run(ms(200)).await;
        }
        let commit = group.nodes[&3].log().commit();
        group.deaf = None;
        if is_writing {
            assert_eq!(group.until(bank.write(deposit(1))).await, Ok(11));
        } else {
            group.run(Duration::from_secs(50)).await;
            assert_eq!(group.nodes[&3].log().commit(), commit);
            run_minutes(&mut group, 1).await;
            assert_eq!(
                group.nodes[&3].log().commit(),
                commit + 1,
                "the session is closed"
            );
        }
        assert_eq!(group.nodes[&2].store().trouble.borrow().resets, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_removal_leaves_a_member_that_returns_by_snapshot_its_minute() {
    // The node that is absent, whether it needs a snapshot, and whether it returns before node 3 is removed.
    for case @ (absent, is_behind, returns_first) in [
        (2, true, true),
        (2, true, false),
        (2, false, true),
        (3, true, false),
    ] {
        let (mut group, [first, _second, removed]) = slow_three(short_log()).await;
        burst(&mut group, &removed, 10).await;
        run_minutes(&mut group, 2).await;
        group.deaf = Some(absent);
        group.run(Duration::from_secs(30)).await;
        for _ in 0..4 * usize::from(is_behind) {
            group.until(first.write(pad(600_000))).await.unwrap();
            group.run(ms(200)).await;
        }
        if returns_first {
            group.deaf = None;
            group.run(Duration::from_secs(10)).await;
        }
        let before = group.nodes[&1].log().commit();
        let leader = group.nodes.get_mut(&1).unwrap();
        leader.set_nodes([1, 2]).unwrap();
        group.deaf.take_if(|id| *id == 2);
        // Neither a mere restart nor the absence of the removed node itself delays the sweep.
        for is_swept in [absent == 3 || !is_behind, true] {
            group.run(Duration::from_secs(40)).await;
            let closings = group.nodes[&1].log().commit() - before;
            assert_eq!(closings, u64::from(is_swept), "{case:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_member_that_serves_clients_keeps_its_session_until_it_restarts() {
    let limits = LogLimits::default();
    let (mut group, [_first, bank, _third]) = slow_three(limits).await;
    let (message, proposal) = sample(&mut group, &bank).await;
    burst(&mut group, &bank, 10).await;
    run_minutes(&mut group, 1).await;
    let mut client = Session::new(7);
    let request = client.request(&proposal[SessionRequest::OVERHEAD..]);
    let of_client = with_proposals(&message, vec![request.proposal().clone()]);
    assert_eq!(deliver(&mut group, 2, 1, &of_client), 1);
    run_minutes(&mut group, 21).await;
    assert_eq!(closed(&group, 1), [0_u64; 0]);

    let store = group.nodes.remove(&2).unwrap().into_store();
    let bank = start_slow(&mut group, 2, limits, store);
    burst(&mut group, &bank, 1).await;
    run_minutes(&mut group, 21).await;
    assert_eq!(closed(&group, 1), [session_of(&proposal)]);
}

#[tokio::test(start_paused = true)]
async fn the_session_of_a_removed_node_is_closed_and_its_late_copies_do_not_run() {
    // The leader that closes the session has seen it in use, or has not.
    for has_new_leader in [false, true] {
        let (mut group, [first, removed, third], [at_first, bank, at_third]) =
            three::<Bank>(LogLimits::default()).await;
        let (_, proposal) = sample(&mut group, &bank).await;
        burst(&mut group, &bank, 10).await;
        let (leader, follower, at_follower) = match has_new_leader {
            false => (first, third, &at_third),
            true => (third, first, &at_first),
        };
        make_leader(&mut group, leader).await;
        // The session of a member stays, and so do those of remote clients.
        run_clients(&mut group, follower, at_follower, 2, ClientKind::Vanishes).await;
        let (message, _) = sample(&mut group, at_follower).await;
        burst(&mut group, at_follower, 10).await;
        let node = group.nodes.get_mut(&leader).unwrap();
        node.set_nodes([leader, follower]).unwrap();
        group.run(ms(3_000)).await;
        assert_eq!(closed(&group, follower), [session_of(&proposal)]);

        let total = group.until(at_follower.read(Bank::total)).await.unwrap();
        let copy = with_proposals(&message, vec![proposal]);
        assert_eq!(deliver(&mut group, follower, leader, &copy), 1);
        let write = at_follower.write(deposit(1));
        assert_eq!(group.until(write).await, Ok(total + 1));
        assert!(!group.nodes[&leader].state().voters().contains(&removed));
    }
}

#[tokio::test(start_paused = true)]
async fn the_session_of_a_crashed_node_is_closed_within_twenty_minutes() {
    // Slow timers make the wait cheap.
    let new_node = |id, store| {
        let config = config(id, 1).election_timeout(ms(20_000));
        Raft::new(
            config.heartbeat_interval(ms(5_000)),
            LogLimits::default(),
            store,
        )
        .unwrap()
    };
    let mut group = Group::default();
    group.nodes.insert(1, new_node(1, Default::default()));
    let crashed = start::<Bank>(&mut group, 1).with_timeout(Duration::MAX);
    burst(&mut group, &crashed, 10).await;
    let log = group.nodes[&1].log();
    let last = log.committed(log.commit(), 1).unwrap();
    let session = session_of(&last.entries().next().unwrap().data);
    let store = group.nodes.remove(&1).unwrap().into_store();
    group.nodes.insert(1, new_node(1, store));
    let bank = start::<Bank>(&mut group, 1).with_timeout(Duration::MAX);
    burst(&mut group, &bank, 10).await;
    let (began, mut counts) = (group.nodes[&1].log().commit(), Vec::new());
    for _ in 0..4 {
        for _ in 0..18 {
            group.run(Duration::from_secs(30)).await;
        }
        counts.push(group.nodes[&1].log().commit() - began);
    }
    assert_eq!(
        counts,
        [0, 1, 1, 1],
        "entries after 9, 18, 27 and 36 minutes"
    );
    let batch = group.nodes[&1].log().committed(began + 1, 1).unwrap();
    let close = batch.entries().next().unwrap().data;
    assert_eq!(close, Session::new(session).close());
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn writes_keep_their_order_after_clients_have_evicted_the_session_of_their_node() {
    let (mut group, [_, via, _], [at_leader, bank, _]) = three::<Bank>(LogLimits::default()).await;
    burst(&mut group, &at_leader, 1).await;
    run_clients(&mut group, via, &bank, 4_096, ClientKind::Vanishes).await;
    // More writes than a node has in flight, so that later ones wait behind those that find the session gone.
    for bank in [at_leader, bank] {
        burst(&mut group, &bank, 1_100).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_is_repeated_in_a_new_session_only_if_it_cannot_have_run() {
    for needs_snapshot in [false, true] {
        let (mut group, [leader, follower, _], [at_leader, bank, _]) =
            three::<Bank>(short_log()).await;
        let (message, proposal) = sample(&mut group, &bank).await;
        let close = Session::new(session_of(&proposal)).close();
        // The log gets one write before the entry that closes the session, and one after it.
        group.starved = Some(follower);
        let mut before = pin!(bank.write(deposit(10)));
        forwarded(&mut group, &mut before).await;
        deliver(
            &mut group,
            follower,
            leader,
            &with_proposals(&message, vec![close]),
        );
        let mut after = pin!(bank.write(deposit(100)));
        forwarded(&mut group, &mut after).await;
        if needs_snapshot {
            group.deaf = Some(follower);
            for _ in 0..4 {
                group.until(at_leader.write(pad(600_000))).await.unwrap();
                group.run(ms(200)).await;
            }
        }
        (group.deaf, group.starved) = (None, None);
        let results = [group.until(before).await, group.until(after).await];
        let total = group.until(bank.write(deposit(0))).await;
        if needs_snapshot {
            let is_unknown = |it: &_| matches!(it, Err(RequestError::Unknown(_)));
            assert!(results.iter().all(is_unknown), "{results:?}");
            assert_eq!(total, Ok(12));
        } else {
            assert_eq!((results, total), ([Ok(12), Ok(112)], Ok(112)));
        }
    }
}
