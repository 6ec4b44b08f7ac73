//! Proposals wait for room in the order of their arrival. The room returns whatever becomes of a proposal and its
//! client.

use std::pin::Pin;
use std::task::Poll;

use futures::StreamExt;
use streamraft::Config;
use streamraft::raft::{Applied, Client, ClientError, LogLimits, MemoryLog, Raft};
use tokio::task::unconstrained;
use tokio_test::task;

use crate::ms;
use crate::node::Group;

type Proposing = Pin<Box<dyn Future<Output = Result<u64, ClientError<u64>>>>>;

/// Room for two proposals of 1,000 bytes.
fn limits() -> LogLimits {
    LogLimits::default()
        .proposal(1_000)
        .window(2_128)
        .uncommitted(2_128)
}

fn proposals(group: &Group, node: u64, count: u8) -> Vec<Proposing> {
    let client = group.client(node);
    let propose = |number| -> Proposing {
        let client = client.clone();
        Box::pin(async move { client.propose(vec![number; 1_000]).await })
    };
    (0..count).map(propose).collect()
}

/// The proposals that are done after a while, with their numbers.
async fn settle(
    group: &mut Group,
    proposals: &mut Vec<(u8, Proposing)>,
) -> Vec<(u8, Result<u64, ClientError<u64>>)> {
    let mut done = Vec::new();
    for _ in 0..4 {
        group.run(ms(5)).await;
        let mut waiting = Vec::new();
        for (number, mut proposal) in proposals.drain(..) {
            match futures::poll!(&mut proposal) {
                Poll::Ready(result) => done.push((number, result)),
                Poll::Pending => waiting.push((number, proposal)),
            }
        }
        *proposals = waiting;
    }
    done
}

fn numbered(proposals: Vec<Proposing>) -> Vec<(u8, Proposing)> {
    (0..).zip(proposals).collect()
}

#[tokio::test(start_paused = true)]
async fn waiting_proposals_are_taken_in_order_unless_cancelled() {
    let mut group = Group::new(3, limits());
    let mut applied = group.nodes.get_mut(&1).unwrap().applied(0);
    group.run(ms(100)).await;
    let mut waiting = numbered(proposals(&group, 1, 6));
    assert_eq!(settle(&mut group, &mut waiting).await, [], "nobody applies");
    let last = group.nodes[&1].log().last().index;
    assert_eq!(last, 3, "the blank entry and two");
    // The clients of the first, third and fifth proposal go away. The first one is already in the log.
    waiting.retain(|(number, _)| ![0, 2, 4].contains(number));
    assert_eq!(settle(&mut group, &mut waiting).await, []);
    assert_eq!(
        group.nodes[&1].log().last().index,
        3,
        "what is in the log takes its room until it is applied"
    );
    let applying = async {
        let mut seen = Vec::new();
        while seen.len() < 4 {
            match applied.next().await {
                Some(Applied::Entry(entry)) => seen.push(entry.data[0]),
                other => panic!("{other:?}"),
            }
        }
        seen
    };
    let all = futures::future::join_all(waiting.into_iter().map(|(_, proposal)| proposal));
    let both = async {
        let (seen, ()) = tokio::join!(applying, async {
            // The last proposal waits until the stream is polled again or dropped.
            let _ = tokio::time::timeout(ms(50), all).await;
        });
        seen
    };
    assert_eq!(group.until(both).await, [0, 1, 3, 5]);
}

#[tokio::test(start_paused = true)]
async fn proposals_with_an_unknown_outcome_release_their_capacity() {
    let mut group = Group::new(3, limits());
    group.run(ms(100)).await;
    group.deaf = Some(1);
    let mut waiting = numbered(proposals(&group, 1, 4));
    assert_eq!(settle(&mut group, &mut waiting).await, []);
    assert_eq!(
        group.nodes[&1].log().last().index,
        3,
        "the blank entry and two"
    );
    // Without responses, the leader steps down.
    group.run(ms(1_000)).await;
    let mut done = settle(&mut group, &mut waiting).await;
    done.sort_by_key(|(number, _)| *number);
    let unknown = |result: &Result<u64, _>| matches!(result, Err(ClientError::Unknown { .. }));
    let not_taken = ClientError::NotLeader { leader: None };
    assert!(
        done[..2].iter().all(|(_, result)| unknown(result)),
        "{done:?}"
    );
    assert!(
        done[2..]
            .iter()
            .all(|(_, result)| *result == Err(not_taken.clone())),
        "they had room then, and were not taken: {done:?}"
    );
    assert_eq!(done.len(), 4);
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_proposal_frees_its_capacity_when_committed() {
    let mut group = Group::new(3, limits());
    group.run(ms(100)).await;
    group.deaf = Some(1);
    let mut waiting = numbered(proposals(&group, 1, 4));
    assert_eq!(settle(&mut group, &mut waiting).await, []);
    waiting.drain(..2);
    assert_eq!(settle(&mut group, &mut waiting).await, []);
    assert_eq!(
        group.nodes[&1].log().last().index,
        3,
        "their entries are there, and take their room"
    );
    group.deaf = None;
    // The next heartbeat makes the followers respond.
    group.run(ms(50)).await;
    let done = settle(&mut group, &mut waiting).await;
    assert_eq!(done, [(2, Ok(4)), (3, Ok(5))]);
}

#[tokio::test(start_paused = true)]
async fn waiting_reads_are_accepted_when_earlier_reads_complete() {
    let config = Config::with_id(1, [1]).unwrap();
    let mut raft = Raft::new(config, LogLimits::default(), MemoryLog::new()).unwrap();
    let client: Client<u64> = raft.client();
    // This test never yields to tokio, which would then keep everything pending.
    let mut node = task::spawn(unconstrained(async move {
        while raft.next().await.is_some() {}
    }));
    assert!(node.poll().is_pending());
    let mut drive = || while node.is_woken() && node.poll().is_pending() {};
    tokio::time::advance(ms(10_000)).await;
    drive();
    // More reads than the node and its channel can hold.
    let mut reads: Vec<_> = (0..3_000)
        .map(|_| task::spawn(unconstrained(client.read())))
        .collect();
    let mut left = reads.len();
    while left > 0 {
        let before = left;
        reads.retain_mut(|read| read.poll().is_pending());
        drive();
        left = reads.len();
        assert!(
            left < before || before == 3_000,
            "{left} wait, and nobody wakes the node"
        );
    }
}
