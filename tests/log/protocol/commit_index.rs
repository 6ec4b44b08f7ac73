//! Followers learn the commit index at once, and an idle cluster sends only heartbeats.

use std::pin::pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::join_all;
use streamraft::raft::{Applied, LogLimits, MemoryLog, Raft, RaftMessage, Recovered, Replication};
use streamraft::{MessageKind, MsgRouter};
use tokio_test::task;

use crate::node::config;
use crate::protocol::one::{One, at, entries};

const HEARTBEAT: Duration = Duration::from_millis(40);

/// The number of messages by kind: of the election, with entries, without entries, and responses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Said {
    heartbeats: u32,
    others: u32,
    entries: u32,
    empty: u32,
    answers: u32,
}

impl Said {
    fn count(&mut self, message: &RaftMessage<u64>) {
        *match message {
            RaftMessage::Election(message) => match message.kind {
                MessageKind::Heartbeat { .. } | MessageKind::HeartbeatResponse { .. } => {
                    &mut self.heartbeats
                }
                _ => &mut self.others,
            },
            RaftMessage::AppendEntries(append) if append.entries.is_some() => &mut self.entries,
            RaftMessage::AppendEntries(_) => &mut self.empty,
            RaftMessage::AppendEntriesResponse(_) => &mut self.answers,
            _ => &mut self.others,
        } += 1;
    }
}

/// Three nodes with immediate flushes and message delivery.
struct Three {
    now: Instant,
    nodes: Vec<Replication<u64>>,
    said: Said,
    loses_empty: bool,
}

impl Three {
    /// The first node leads, and there are no messages left.
    fn led() -> Self {
        let now = Instant::now();
        let node = |id| {
            let limits = LogLimits::default();
            Replication::new(
                config(id, 3).first_term(1),
                limits,
                Recovered::default(),
                now,
            )
            .unwrap()
        };
        let mut three = Self {
            now,
            nodes: (1..=3).map(node).collect(),
            said: Said::default(),
            loses_empty: false,
        };
        three.run(Duration::from_secs(1));
        assert!(three.nodes[0].state().lease().is_some());
        three.said = Said::default();
        three
    }

    fn settle(&mut self) {
        loop {
            let mut letters = Vec::new();
            for (node, from) in self.nodes.iter_mut().zip(1..) {
                while node.poll_write().is_some() {}
                node.begin_flush(self.now);
                node.flushed();
                node.announce_commit();
                while let Some(output) = node.poll_output() {
                    if let MsgRouter::ToNode(to, message) = output {
                        letters.push((from, to, message));
                    }
                }
            }
            if letters.is_empty() {
                return;
            }
            for (from, to, message) in letters {
                self.said.count(&message);
                let is_empty = matches!(&message, RaftMessage::AppendEntries(append) if append.entries.is_none());
                if !(is_empty && self.loses_empty) {
                    self.nodes[to as usize - 1].receive(self.now, &from, message);
                }
            }
        }
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            self.settle();
            let next = self.nodes.iter().filter_map(Replication::poll_timeout);
            let Some(next) = next.min().filter(|at| *at <= end) else {
                self.now = end;
                return;
            };
            self.now = self.now.max(next);
            for node in &mut self.nodes {
                node.handle_timeout(self.now);
            }
        }
    }

    fn commits(&self) -> Vec<u64> {
        self.nodes.iter().map(Replication::commit).collect()
    }
}

#[test]
fn a_new_commit_index_is_sent_at_once_and_not_acknowledged() {
    let mut three = Three::led();
    let index = three.nodes[0].propose(b"x").unwrap();
    three.settle();
    assert_eq!(three.commits(), [index; 3]);
    let expected = Said {
        entries: 2,
        answers: 2,
        empty: 2,
        ..Said::default()
    };
    assert_eq!(three.said, expected);
}

#[test]
fn an_idle_cluster_sends_only_heartbeats() {
    let mut three = Three::led();
    three.nodes[0].propose(b"x").unwrap();
    three.settle();
    // With the next heartbeat, the leader makes sure that the followers know the commit index.
    three.said = Said::default();
    three.run(HEARTBEAT * 2);
    assert_eq!((three.said.empty, three.said.answers), (2, 2));
    three.said = Said::default();
    three.run(HEARTBEAT * 10);
    let Said { heartbeats, .. } = three.said;
    let only_heartbeats = Said {
        heartbeats,
        ..Said::default()
    };
    assert!((36..=44).contains(&heartbeats), "{heartbeats}");
    assert_eq!(three.said, only_heartbeats);
}

#[test]
fn a_lost_commit_index_is_sent_again_with_the_next_heartbeat() {
    let mut three = Three::led();
    three.loses_empty = true;
    let index = three.nodes[0].propose(b"x").unwrap();
    three.settle();
    assert_eq!(three.commits(), [index, index - 1, index - 1]);
    three.loses_empty = false;
    three.run(HEARTBEAT * 2);
    assert_eq!(three.commits(), [index; 3]);
}

#[test]
fn entries_committed_together_are_announced_once() {
    let mut three = Three::led();
    three.nodes[0].propose(b"x").unwrap();
    three.settle();
    three.said = Said::default();
    for _ in 0..3 {
        three.nodes[0].propose(b"y").unwrap();
    }
    three.settle();
    assert_eq!((three.said.entries, three.said.empty), (2, 2));
}

#[test]
fn for_each_committed_stops_at_the_commit_index_and_resumes_there() {
    let mut node = One::new(3).follow(2, 5);
    for (previous, first) in [(at(0, 0), 1), (at(5, 3), 4)] {
        let append = node.append(previous, 0, entries(first, 5, 3));
        node.receive(2, append);
    }
    let mut applied = 0;
    for (commit, expected) in [(2, vec![1, 2]), (2, vec![]), (6, vec![3, 4, 5, 6])] {
        let append = node.append(at(5, 6), commit, None);
        node.receive(2, append);
        let mut seen = Vec::new();
        applied = node.raft.for_each_committed(applied, |index, data| {
            assert_eq!(data, format!("5.{index}").as_bytes());
            seen.push(index);
        });
        assert_eq!((applied, seen), (commit, expected));
    }
}

#[test]
fn the_commit_index_goes_only_to_followers_that_responded() {
    let mut three = Three::led();
    let now = three.now;
    let said = |node: &mut Replication<u64>| {
        while node.poll_write().is_some() {}
        node.begin_flush(now);
        node.flushed();
        node.announce_commit();
        let outputs = std::iter::from_fn(|| node.poll_output());
        let letters = outputs.filter_map(|output| match output {
            MsgRouter::ToNode(to, message) => Some((to, message)),
            _ => None,
        });
        letters.collect::<Vec<_>>()
    };
    let index = three.nodes[0].propose(b"x").unwrap();
    let mut answers = Vec::new();
    for (to, message) in said(&mut three.nodes[0]) {
        let node = &mut three.nodes[to as usize - 1];
        node.receive(now, &1, message);
        answers.extend(said(node).into_iter().map(|(_, message)| (to, message)));
    }
    assert_eq!(answers.len(), 2);
    for (from, message) in answers {
        three.nodes[0].receive(now, &from, message);
        assert_eq!(three.nodes[0].commit(), index);
        let told = said(&mut three.nodes[0]);
        let to: Vec<u64> = told.iter().map(|(to, _)| *to).collect();
        assert_eq!(to, [from]);
    }
}

#[tokio::test(start_paused = true)]
async fn followers_apply_entries_before_the_next_heartbeat() {
    let mut nodes: Vec<_> = (1..=3)
        .map(|id| Raft::new(config(id, 3), LogLimits::default(), MemoryLog::new()).unwrap())
        .collect();
    // State machines of the followers. A client of the leader would wait for the leader's own.
    let followers = nodes.iter_mut().skip(1);
    let mut machines: Vec<_> = followers.map(|node| node.applied(0)).collect();
    let client = nodes[0].client();
    let program = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        for number in 0..5_u8 {
            let start = tokio::time::Instant::now();
            client.propose(vec![number]).await.unwrap();
            for machine in &mut machines {
                let Some(Applied::Entry(entry)) = machine.next().await else {
                    panic!("it goes on");
                };
                assert_eq!(entry.data, vec![number]);
            }
            assert_eq!(start.elapsed(), Duration::ZERO);
            tokio::time::sleep(Duration::from_millis(7)).await;
        }
    };
    let mut program = pin!(program);
    std::future::poll_fn(|cx| {
        let over = program.as_mut().poll(cx);
        while poll_all(&mut nodes, cx) {}
        over
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_proposal_completes_only_after_its_entry_is_applied() {
    let raft = Raft::new(config(1, 1), LogLimits::default(), MemoryLog::new()).unwrap();
    let mut nodes = [raft];
    while nodes[0].log().commit() == 0 {
        nodes[0].next().await;
    }
    let (client, mut machine) = (nodes[0].client(), nodes[0].applied(0));
    let mut settle = |what: &mut dyn FnMut(&mut Context<'_>)| {
        let mut cx = Context::from_waker(std::task::Waker::noop());
        for _ in 0..3 {
            what(&mut cx);
            while poll_all(&mut nodes, &mut cx) {}
        }
    };
    let (first, second) = (client.propose("1"), client.propose("2"));
    let (mut first, mut second) = (task::spawn(first), task::spawn(second));
    let mut read = task::spawn(client.read());
    settle(&mut |_| {
        assert!(first.poll().is_pending() && second.poll().is_pending());
    });
    settle(&mut |_| assert!(read.poll().is_pending()));
    // The state machine has the first item, and has not asked for the next.
    let mut next = || {
        let mut cx = Context::from_waker(std::task::Waker::noop());
        machine.poll_next_unpin(&mut cx)
    };
    assert!(matches!(next(), Poll::Ready(Some(Applied::Entry(_)))));
    settle(&mut |_| assert!(first.poll().is_pending()));
    assert!(matches!(next(), Poll::Ready(Some(Applied::Entry(_)))));
    settle(&mut |_| {});
    let index = first.poll();
    assert!(matches!(index, Poll::Ready(Ok(2))), "{index:?}");
    assert!(second.poll().is_pending() && read.poll().is_pending());
    assert!(next().is_pending());
    settle(&mut |_| {});
    assert!(second.is_woken() && read.is_woken());
    assert!(matches!(second.poll(), Poll::Ready(Ok(3))));
    assert!(matches!(read.poll(), Poll::Ready(Ok(3))));
    // A dropped state machine delays nobody.
    let mut third = task::spawn(client.propose("3"));
    settle(&mut |_| assert!(third.poll().is_pending()));
    drop(machine);
    settle(&mut |_| {});
    assert!(third.is_woken() && matches!(third.poll(), Poll::Ready(Ok(4))));
}

#[tokio::test(start_paused = true)]
async fn queued_reads_complete_as_soon_as_there_is_capacity() {
    let mut raft = Raft::new(config(1, 1), LogLimits::default(), MemoryLog::new()).unwrap();
    let (client, mut machine) = (raft.client(), raft.applied(0));
    tokio::spawn(async move { while raft.next().await.is_some() {} });
    tokio::time::sleep(Duration::from_secs(1)).await;
    // More entries than the node and the channel can hold.
    let reads = join_all((0..5_000).map(|_| client.read()));
    let mut machine = pin!(async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let start = tokio::time::Instant::now();
        tokio::select! {
            _ = machine.next() => panic!("nothing was proposed"),
            () = std::future::pending() => start,
        }
    });
    let start = tokio::time::Instant::now();
    let read = tokio::select! { read = reads => read, _ = &mut machine => panic!("it goes on") };
    assert!(read.iter().all(|read| *read == Ok(1)));
    assert_eq!(start.elapsed(), Duration::from_secs(1));
}

/// Polls all nodes, and delivers their messages. Returns whether there were any.
fn poll_all(nodes: &mut [Raft<MemoryLog<u64>, u64>], cx: &mut Context<'_>) -> bool {
    let mut letters = Vec::new();
    for (node, from) in nodes.iter_mut().zip(1..) {
        while let Poll::Ready(Some(output)) = node.poll_next_unpin(cx) {
            if let Ok(MsgRouter::ToNode(to, message)) = output {
                letters.push((from, to, message));
            }
        }
    }
    let is_over = letters.is_empty();
    for (from, to, message) in letters {
        nodes[to as usize - 1].on_receive(from, message);
    }
    !is_over
}
