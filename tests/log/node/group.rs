//! A cluster of `Raft` nodes that one task polls, and whose messages it carries.

use std::collections::{BTreeMap, VecDeque};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::StreamExt;
use streamraft::raft::{Client, LogLimits, LogStore, LogStoreError, MemoryLog, Raft, RaftMessage};
use streamraft::{Config, HardState, Membership, MsgRouter, NodeType};
use tokio::time::{Instant, sleep};

use super::troubled::Troubled;
use crate::ms;

pub(crate) type Node = Raft<Troubled, u64>;

pub(crate) fn config(id: u64, nodes: u64) -> Config<u64> {
    let config = Config::with_id(id, 1..=nodes).unwrap().bootstrap().seed(id);
    config.election_timeout(ms(150)).heartbeat_interval(ms(40))
}

/// The store of a node without an id for its disk. A test can play such a node's peers without founding a cluster.
pub(crate) fn plain_log(nodes: u64) -> MemoryLog<u64> {
    let mut log = MemoryLog::new();
    log.save(&HardState::new(0, None, Membership::initial(1..=nodes)));
    log
}

/// A link that carries this many bytes per millisecond. As in a `Mesh`, messages of the election overtake the others.
#[derive(Debug)]
pub(crate) struct SlowLink {
    to: u64,
    rate: usize,
    since: Instant,
    /// The bytes that the link could have carried since it was last empty.
    room: usize,
    election: VecDeque<(u64, RaftMessage<u64>)>,
    others: VecDeque<(u64, RaftMessage<u64>)>,
    /// All bytes so far.
    pub(crate) carried: usize,
}

impl SlowLink {
    pub(crate) fn new(to: u64, rate: usize) -> Self {
        Self {
            to,
            rate,
            since: Instant::now(),
            room: 0,
            election: VecDeque::new(),
            others: VecDeque::new(),
            carried: 0,
        }
    }

    fn put(&mut self, from: u64, message: RaftMessage<u64>) {
        match message {
            RaftMessage::Election(_) => self.election.push_back((from, message)),
            _ => self.others.push_back((from, message)),
        }
    }

    /// The next message that has arrived.
    fn take(&mut self) -> Option<(u64, RaftMessage<u64>)> {
        let millis = self.since.elapsed().as_millis() as usize;
        self.since += ms(millis as u64);
        self.room += millis * self.rate;
        let queue = match self.election.is_empty() {
            true => &mut self.others,
            false => &mut self.election,
        };
        let Some((_, next)) = queue.front() else {
            self.room = 0;
            return None;
        };
        let size = next.size();
        if size > self.room {
            return None;
        }
        self.room -= size;
        self.carried += size;
        queue.pop_front()
    }
}

/// Connected nodes, and the errors of their stores.
#[derive(Debug, Default)]
pub(crate) struct Group {
    pub(crate) nodes: BTreeMap<u64, Node>,
    pub(crate) failures: Vec<(u64, LogStoreError)>,
    pub(crate) ended: Vec<u64>,
    /// The stores of the nodes that have ended.
    pub(crate) stores: BTreeMap<u64, Troubled>,
    /// This node receives no messages.
    pub(crate) deaf: Option<u64>,
    /// This node receives no `AppendEntries`.
    pub(crate) starved: Option<u64>,
    /// This node receives no message above this size.
    pub(crate) mtu: Option<(u64, usize)>,
    pub(crate) slow: Option<SlowLink>,
}

impl Group {
    pub(crate) fn new(count: u64, limits: LogLimits) -> Self {
        let nodes = (1..=count).map(|id| {
            let node = Raft::new(config(id, count), limits, Troubled::default()).unwrap();
            (id, node)
        });
        Self {
            nodes: nodes.collect(),
            ..Self::default()
        }
    }

    /// Polls all nodes and delivers their messages until there are none.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) {
        let _ = self.poll_while(cx, |_, _| true);
    }

    /// Polls all nodes and delivers their messages while `goes_on` is true for each message and its receiver. Ready
    /// when it is false: the remaining messages are lost.
    pub(crate) fn poll_while(
        &mut self,
        cx: &mut Context<'_>,
        mut goes_on: impl FnMut(u64, &RaftMessage<u64>) -> bool,
    ) -> Poll<()> {
        loop {
            let mut letters: Vec<(u64, u64, RaftMessage<u64>)> = Vec::new();
            while let Some(slow) = &mut self.slow
                && let Some((from, message)) = slow.take()
            {
                if let Some(node) = self.nodes.get_mut(&slow.to) {
                    node.on_receive(from, message);
                }
            }
            let ids: Vec<u64> = self.nodes.keys().copied().collect();
            for id in ids {
                while let Some(node) = self.nodes.get_mut(&id)
                    && let Poll::Ready(output) = node.poll_next_unpin(cx)
                {
                    match output {
                        Some(Ok(MsgRouter::ToNode(to, message))) => letters.push((id, to, message)),
                        Some(Err(failure)) => {
                            self.failures.push((id, failure));
                        }
                        Some(_) => {}
                        None => {
                            let ended = self.nodes.remove(&id).unwrap();
                            self.stores.insert(id, ended.into_store());
                            self.ended.push(id);
                        }
                    }
                }
            }
            if letters.is_empty() {
                return Poll::Pending;
            }
            for (from, to, message) in letters {
                if self.starved == Some(to) && matches!(message, RaftMessage::AppendEntries(_)) {
                    continue;
                }
                if self
                    .mtu
                    .is_some_and(|(id, max)| id == to && message.size() > max)
                {
                    continue;
                }
                if !goes_on(to, &message) {
                    return Poll::Ready(());
                }
                if let Some(slow) = self.slow.as_mut().filter(|slow| slow.to == to) {
                    slow.put(from, message);
                } else if self.deaf != Some(to)
                    && let Some(node) = self.nodes.get_mut(&to)
                {
                    node.on_receive(from, message);
                }
            }
        }
    }

    /// Runs the nodes until the other future is ready.
    pub(crate) async fn until<T>(&mut self, other: impl Future<Output = T>) -> T {
        let mut other = std::pin::pin!(other);
        let done = std::future::poll_fn(|cx| {
            self.poll(cx);
            let value = other.as_mut().poll(cx);
            self.poll(cx);
            value
        });
        let done = tokio::time::timeout(Duration::from_secs(60), done).await;
        done.expect("it is done in time")
    }

    pub(crate) async fn run(&mut self, time: Duration) {
        self.until(sleep(time)).await;
    }

    pub(crate) fn leader(&self) -> Option<u64> {
        let mut nodes = self.nodes.values();
        let leader = nodes.find(|node| node.state().node_type() == NodeType::Leader);
        leader.map(|node| *node.node_id())
    }

    pub(crate) fn client(&self, id: u64) -> Client<u64> {
        self.nodes[&id].client()
    }
}
