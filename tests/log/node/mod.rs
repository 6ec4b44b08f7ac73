//! The node as a stream and a sink, with its clients, its applied stream and its store.

mod disks;
mod group;
mod jobs;
mod misuse;
mod over;
mod parking;
mod queue;
mod stores;
mod troubled;

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt, StreamExt};
use streamraft::raft::{
    Applied, Client, ClientError, CompactError, LogLimits, LogStoreError, MemoryLog, Raft,
};
use streamraft::{Config, MsgRouter, NodeType};
use tokio::time::sleep;

use crate::ms;
pub(crate) use group::{Group, Node, SlowLink, config, plain_log};
pub(crate) use troubled::{Trouble, Troubled};

pub(crate) fn data(item: Option<Applied>) -> Bytes {
    match item {
        Some(Applied::Entry(entry)) => entry.data,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn proposals_are_applied_on_every_node_in_the_same_order() {
    let mut group = Group::new(3, LogLimits::default());
    let mut streams: Vec<_> = group
        .nodes
        .values_mut()
        .map(|node| node.applied(0))
        .collect();
    group.run(ms(100)).await;
    assert_eq!(group.leader(), Some(1));
    let client = group.client(1);
    let proposals: Vec<_> = (0..100_u8)
        .map(|number| {
            let client = client.clone();
            async move { client.propose(vec![number]).await }
        })
        .collect();
    let machines = streams.iter_mut().map(|stream| async {
        let mut seen = Vec::new();
        while seen.len() < 100 {
            seen.push(data(stream.next().await));
        }
        // Asks for the next item, so that the last one counts as applied.
        tokio::select! { _ = stream.next() => {}, () = sleep(ms(50)) => {} }
        seen
    });
    let all = async {
        tokio::join!(
            futures::future::join_all(proposals),
            futures::future::join_all(machines)
        )
    };
    let (indices, seen) = group.until(all).await;
    let numbers = (0..100_u8).map(|number| Bytes::from(vec![number]));
    let mut expected: Vec<_> = indices
        .into_iter()
        .map(Result::unwrap)
        .zip(numbers)
        .collect();
    expected.sort();
    let (indices, expected): (Vec<u64>, Vec<Bytes>) = expected.into_iter().unzip();
    assert_eq!(indices, (2..=101).collect::<Vec<_>>(), "after the no-op");
    assert!(seen.iter().all(|seen| *seen == expected));
    // One flush covers all proposals that arrive together.
    let flushes = group.nodes[&1].store().trouble.borrow().flushes;
    assert!(flushes < 12, "{flushes}");
}

#[tokio::test(start_paused = true)]
async fn an_unpolled_sole_voter_leads_until_a_second_voter_joins() {
    let (traced, _guard) = support::traces::listen(tracing::Level::INFO);
    let mut group = Group::new(1, LogLimits::default());
    group.run(ms(200)).await;
    let leadership = group.nodes[&1].leadership();
    let mut job = std::pin::pin!(leadership.run(|_| std::future::pending::<()>()));
    assert!(futures::poll!(job.as_mut()).is_pending());
    tokio::time::advance(ms(1_500)).await;
    assert!(futures::poll!(job.as_mut()).is_pending());

    let config = Config::join(2).election_timeout(ms(150));
    let config = config.heartbeat_interval(ms(40)).seed(2);
    let joining = Raft::new(config, LogLimits::default(), Troubled::default());
    group.nodes.insert(2, joining.unwrap());
    group.nodes.get_mut(&1).unwrap().set_nodes(1..=2).unwrap();
    for _ in 0..100 {
        group.run(ms(5)).await;
        assert!(futures::poll!(job.as_mut()).is_pending());
    }
    assert_eq!(group.nodes[&2].state().voters(), [1, 2]);
    assert!(
        traced.count("2 is now a voter") > 0,
        "{:#?}",
        traced.lines()
    );
    tokio::time::advance(ms(150)).await;
    let ended = futures::poll!(job);
    assert_eq!(ended, Poll::Ready(None), "the second one may lead");
}

#[tokio::test(start_paused = true)]
async fn a_follower_names_the_leader_to_its_clients() {
    let mut group = Group::new(3, LogLimits::default());
    group.run(ms(100)).await;
    let client = group.client(2);
    let error = group.until(client.propose("x")).await.unwrap_err();
    assert_eq!(error.leader(), Some(&1));
    let error = group.until(client.read()).await.unwrap_err();
    assert_eq!(error.to_string(), "this node is not the leader; ask 1");
    let long = vec![0; (1 << 20) + 1];
    let error = group.until(group_client(&group).propose(long)).await;
    assert!(matches!(error, Err(ClientError::TooLarge { .. })));
}

/// A new leader refuses requests for a moment. A client that was sent to it would ask it again and again.
#[tokio::test(start_paused = true)]
async fn a_new_leader_does_not_send_its_clients_to_itself() {
    // The first leader of a new cluster has no log when it is elected.
    let start = |id| {
        let config = Config::with_id(id, 1..=3).unwrap().seed(id);
        Raft::new(config, LogLimits::default(), Troubled::default()).unwrap()
    };
    let mut nodes: BTreeMap<u64, Node> = (1..=3).map(|id| (id, start(id))).collect();
    let mut letters = VecDeque::new();
    let drain = |letters: &mut VecDeque<_>, id: u64, node: &mut Node| {
        while let Some(output) = node.next().now_or_never() {
            if let Some(Ok(MsgRouter::ToNode(to, message))) = output {
                letters.push_back((id, to, message));
            }
        }
    };
    let mut accepted = 0;
    while accepted < 10 {
        match letters.pop_front() {
            Some((from, to, message)) => nodes.get_mut(&to).unwrap().on_receive(from, message),
            None => sleep(ms(1)).await,
        }
        for (id, node) in &mut nodes {
            drain(&mut letters, *id, node);
            if node.state().node_type() != NodeType::Leader {
                continue;
            }
            let client = node.client();
            let mut answer = std::pin::pin!(client.propose("x"));
            assert!(futures::poll!(answer.as_mut()).is_pending());
            drain(&mut letters, *id, node);
            match futures::poll!(answer) {
                Poll::Ready(Err(error)) => assert_ne!(error.leader(), Some(id)),
                _ => accepted += 1,
            }
        }
    }
}

fn group_client(group: &Group) -> Client<u64> {
    group.client(1)
}

#[tokio::test(start_paused = true)]
async fn a_slow_state_machine_delays_clients_but_no_heartbeats() {
    let limits = LogLimits::default()
        .proposal(1_000)
        .uncommitted(10_000)
        .window(10_000);
    let mut group = Group::new(3, limits);
    let mut slow = group.nodes.get_mut(&1).unwrap().applied(0);
    group.run(ms(100)).await;
    let client = group.client(1);
    let taken = Rc::new(RefCell::new(0));
    let proposing = async {
        for _ in 0..100 {
            let proposals = (0..20).map(|_| client.propose(vec![0; 1_000]));
            for result in futures::future::join_all(proposals).await {
                result.unwrap();
                *taken.borrow_mut() += 1;
            }
        }
    };
    let mut proposing = std::pin::pin!(proposing);
    let term = group.nodes[&1].state().term();
    let some = async { tokio::time::timeout(Duration::from_secs(10), proposing.as_mut()).await };
    assert!(group.until(some).await.is_err(), "nobody applies");
    assert_eq!(*taken.borrow(), 0);
    assert!(group.nodes[&1].log().last().index < 15, "bounded");
    assert_eq!(
        (group.leader(), group.nodes[&1].state().term()),
        (Some(1), term)
    );
    // The state machine continues.
    let applying = async { while slow.next().await.is_some() {} };
    let both = async {
        tokio::select! { () = applying => {}, () = proposing => {} }
    };
    group.until(both).await;
    assert_eq!(*taken.borrow(), 2_000);
}

#[tokio::test(start_paused = true)]
async fn reads_see_what_was_proposed_before() {
    let mut group = Group::new(3, LogLimits::default());
    group.run(ms(100)).await;
    let client = group.client(1);
    let both = async {
        let index = client.propose("x").await.unwrap();
        (index, client.read().await.unwrap())
    };
    let (index, read) = group.until(both).await;
    assert_eq!(index, read);
}

/// The leader's lease has run out, so the leader is elected again. Its clients do not notice.
#[tokio::test(start_paused = true)]
async fn requests_succeed_while_their_leader_takes_a_new_term() {
    let node = |id| {
        let config = config(id, 3).lease_duration(ms(70));
        Raft::new(config, LogLimits::default(), Troubled::default()).unwrap()
    };
    let mut group = Group {
        nodes: (1..=3).map(|id| (id, node(id))).collect(),
        ..Group::default()
    };
    group.run(ms(500)).await;
    let (leader, client) = (group.leader(), group.client(1));
    let term = group.nodes[&1].state().term();
    assert_eq!(leader, Some(1));

    group.deaf = leader;
    let mut early = pin!(async { futures::join!(client.propose("early"), client.read()) });
    let answered = group.until(tokio::time::timeout(ms(100), &mut early)).await;
    assert!(answered.is_err(), "{answered:?}");
    group.deaf = None;
    let later = async {
        for _ in 0..200 {
            client.propose("later").await.unwrap();
            client.read().await.unwrap();
            sleep(ms(1)).await;
        }
    };
    let ((proposed, read), ()) = group.until(futures::future::join(early, later)).await;
    assert!(proposed.is_ok() && read.is_ok(), "{proposed:?} {read:?}");
    assert_eq!(group.leader(), leader);
    assert_eq!(group.nodes[&1].state().term(), term + 1);
}

#[tokio::test(start_paused = true)]
async fn dropping_the_state_machine_fails_reads_but_not_proposals() {
    let mut group = Group::new(3, LogLimits::default());
    let applied = group.nodes.get_mut(&1).unwrap().applied(0);
    group.run(ms(100)).await;
    let client = group.client(1);
    let asking = async { tokio::join!(client.propose("x"), client.read()) };
    let going = async {
        sleep(ms(100)).await;
        drop(applied);
    };
    let both = async { tokio::join!(asking, going).0 };
    let (proposed, read) = group.until(both).await;
    assert_eq!(proposed, Ok(2), "it is committed");
    assert_eq!(read, Err(ClientError::NotApplied));
    let asking = async { tokio::join!(client.propose("y"), client.read()) };
    let (proposed, read) = group.until(asking).await;
    assert_eq!((proposed, read), (Ok(3), Err(ClientError::NotApplied)));
    // A new state machine replaces it.
    let mut applied = group.nodes.get_mut(&1).unwrap().applied(0);
    let reading = async {
        tokio::select! {
            read = client.read() => read,
            () = async { while applied.next().await.is_some() {} } => panic!("it goes on"),
        }
    };
    assert_eq!(group.until(reading).await, Ok(3));
}

#[tokio::test(start_paused = true)]
async fn a_stopped_leader_hands_over_and_refuses_its_clients() {
    let mut group = Group::new(3, LogLimits::default());
    group.run(ms(100)).await;
    let client = group.client(1);
    let index = group.until(client.propose("x")).await.unwrap();
    group.run(ms(100)).await;
    group.nodes.get_mut(&1).unwrap().stop();
    group.run(ms(60)).await;
    assert_eq!(group.ended, [1]);
    assert!(group.leader().is_some(), "at once");
    assert_eq!(client.propose("y").await, Err(ClientError::Stopped));
    assert_eq!(client.read().await, Err(ClientError::Stopped));
    let leader = group.leader().unwrap();
    let client = group.client(leader);
    assert!(group.until(client.propose("y")).await.unwrap() > index);
}

#[test]
fn raft_is_send_and_its_clients_are_send_and_sync() {
    fn is_send<T: Send>() {}
    fn is_sync<T: Send + Sync + Clone>() {}
    is_send::<Raft<MemoryLog>>();
    is_send::<streamraft::raft::AppliedStream>();
    is_sync::<Client>();
}

/// The folder of the log was replaced, and the state machine has kept its state and its index.
#[tokio::test(start_paused = true)]
async fn a_state_machine_that_is_ahead_of_its_log_is_refused_with_the_reason() {
    let mut group = Group::new(1, LogLimits::default());
    let mut applied = group.nodes.get_mut(&1).unwrap().applied(21);
    group.run(ms(200)).await;
    let client = group.client(1);
    let refused = Err(ClientError::AheadOfLog { applied: 21 });
    for _ in 0..30 {
        assert_eq!(group.until(client.propose("x")).await, refused);
    }
    assert_eq!(group.until(client.read()).await, refused);
    assert!(group.until(client.compact(1, "state")).await.is_err());
    assert_eq!(group.until(applied.next()).await, None);
    // An empty state machine goes on.
    let mut applied = group.nodes.get_mut(&1).unwrap().applied(0);
    let mut proposing = pin!(client.propose("y"));
    let first = group.until(async {
        tokio::select! { item = applied.next() => item, _ = &mut proposing => None }
    });
    assert_eq!(data(first.await), "y");
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_state_comes_from_another_log_does_not_lead() {
    let mut group = Group::new(3, LogLimits::default());
    let [mut first, mut second, mut third] = [(1, 21), (2, 21), (3, 0)]
        .map(|(id, after)| group.nodes.get_mut(&id).unwrap().applied(after));
    group.run(ms(2_000)).await;
    assert_eq!(group.leader(), Some(3));
    // A follower finds out before its log reaches the index.
    assert_eq!(first.next().now_or_never(), Some(None));
    assert_eq!(second.next().now_or_never(), Some(None));
    let refused = group.until(group_client(&group).propose("x")).await;
    assert_eq!(refused.unwrap_err().leader(), Some(&3));
    let client = group.client(3);
    let mut proposing = pin!(client.propose("x"));
    let item = group.until(async {
        tokio::select! { item = third.next() => item, _ = &mut proposing => None }
    });
    assert_eq!(data(item.await), "x");
}

#[tokio::test(start_paused = true)]
async fn a_state_from_another_log_and_the_owners_fitness_do_not_override_each_other() {
    let mut group = Group::new(3, LogLimits::default());
    let _foreign = [1, 2].map(|id| group.nodes.get_mut(&id).unwrap().applied(21));
    group.run(ms(2_000)).await;
    let set_fit = |group: &mut Group, id, is_fit| {
        let input = streamraft::Inbound::FromSelf(streamraft::Command::SetFit(is_fit));
        let node = Pin::new(group.nodes.get_mut(&id).unwrap());
        futures::Sink::start_send(node, input).unwrap();
    };
    set_fit(&mut group, 1, true);
    set_fit(&mut group, 2, false);
    let _repaired = group.nodes.get_mut(&2).unwrap().applied(0);
    set_fit(&mut group, 3, false);
    group.run(ms(3_000)).await;
    assert_eq!(group.leader(), Some(3));
    set_fit(&mut group, 2, true);
    group.run(ms(3_000)).await;
    assert_eq!(group.leader(), Some(2));
}

/// Only the log of the node is new. The other nodes have committed everything that its state machine knows.
#[tokio::test(start_paused = true)]
async fn a_state_machine_that_has_outlived_its_log_goes_on() {
    let mut group = Group::new(3, LogLimits::default());
    group.run(ms(100)).await;
    let client = group.client(1);
    for number in 2..=40_u8 {
        assert_eq!(
            group.until(client.propose(vec![number])).await,
            Ok(number.into())
        );
    }
    let new = Raft::new(config(3, 3), LogLimits::default(), Troubled::default());
    let mut new = new.unwrap();
    let mut applied = new.applied(30);
    group.nodes.insert(3, new);
    for number in 31..=40 {
        assert_eq!(data(group.until(applied.next()).await), vec![number]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_lost_its_majority_says_so_and_what_to_do() {
    let mut group = Group::new(3, LogLimits::default());
    group.run(ms(100)).await;
    let (traced, _guard) = support::traces::listen(tracing::Level::WARN);
    group.run(ms(5_000)).await;
    assert_eq!(traced.lines(), [""; 0]);
    group.nodes.retain(|id, _| *id == 3);
    group.run(ms(15_000)).await;
    let why = "s: no answer from 1, 2; 2 of 3 voters must answer, and 1 can: start the unreachable voters";
    let lines = traced.lines();
    assert_eq!(traced.count(why), lines.len(), "{lines:#?}");
    assert!((1..=3).contains(&lines.len()), "now and then: {lines:#?}");
}
