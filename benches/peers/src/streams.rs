//! streamraft's nodes used through their streams and sinks, with tokio's timers. The clock is real, unless the feature `paused` is on.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::hint::black_box;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use allocation_counter::measure;
use futures::task::noop_waker_ref;
use futures::{Sink, Stream};
use streamraft::{Config, Inbound, Message, MsgRouter, NodeId, TinyRaft};
use tokio::runtime::{Builder, Runtime};
use tokio::task::{unconstrained, yield_now};

use crate::callgrind::measured;
use crate::election::core::{BenchId, configs};

/// Shorter than the default, to save waiting time. The cost of a round does not depend on it.
pub const HEARTBEAT: Duration = Duration::from_millis(50);

/// Longer than the default, so that a busy machine does not cause another election.
pub const PATIENCE: Duration = Duration::from_secs(60);

pub const SPREAD: Duration = Duration::from_secs(30);

/// After this time, the first node of a new cluster campaigns, and no other does yet.
const FIRST_TURN: Duration = Duration::from_millis(100);

/// tokio's default.
pub const EVENT_INTERVAL: u32 = 61;

/// tokio's timers can fire this much late.
const TICK: Duration = Duration::from_millis(2);

/// A runtime with one thread. It checks its timers when idle, or after `event_interval` turns of
/// tasks.
pub fn runtime(event_interval: u32) -> Runtime {
    let mut builder = Builder::new_current_thread();
    let builder = builder.enable_time().event_interval(event_interval);
    #[cfg(feature = "paused")]
    builder.start_paused(true);
    builder.build().expect("a runtime")
}

/// Lets time pass. The timers that become due fire only at the runtime's next turn.
pub fn pass(runtime: &Runtime, time: Duration) {
    let _guard = runtime.enter();
    #[cfg(feature = "paused")]
    futures::FutureExt::now_or_never(tokio::time::advance(time));
    #[cfg(not(feature = "paused"))]
    std::thread::sleep(time);
}

struct Cluster {
    ids: Vec<NodeId>,
    nodes: Vec<TinyRaft>,
    post: VecDeque<(usize, usize, Message)>,
}

impl Cluster {
    /// Creates a cluster without nodes. `start` adds them, so that their allocations can be counted separately.
    fn empty(nodes: u64) -> Self {
        Self {
            ids: (1..=nodes).map(NodeId::number).collect(),
            nodes: Vec::with_capacity(nodes as usize),
            post: VecDeque::with_capacity(4 * nodes as usize),
        }
    }

    fn start(&mut self) {
        let node = |config: Config| {
            let config = config.heartbeat_interval(HEARTBEAT);
            let config = config.election_timeout(PATIENCE).random_timeout(SPREAD);
            TinyRaft::new(config).expect("good settings")
        };
        let settings = configs(self.ids.len() as u64);
        self.nodes.extend(settings.into_iter().map(node));
    }

    /// Polls the first node, and every node that receives a message, until no messages are left.
    fn pump(&mut self, context: &mut Context<'_>) {
        self.poll(0, context);
        while let Some((from, to, message)) = self.post.pop_front() {
            put(&mut self.nodes[to], self.ids[from].clone(), message);
            self.poll(to, context);
        }
    }

    fn poll(&mut self, at: usize, context: &mut Context<'_>) {
        while let Some(output) = take(&mut self.nodes[at], context) {
            if let MsgRouter::ToNode(to, message) = output {
                self.post.push_back((at, to.place(), message));
            }
        }
    }

    fn round(&mut self, context: &mut Context<'_>) {
        let before = self.nodes[0].state().lease();
        self.pump(context);
        let after = self.nodes[0].state().lease();
        assert!(after > before, "a round prolongs the lease");
    }
}

pub fn put(node: &mut TinyRaft, from: NodeId, message: Message) {
    let mut context = Context::from_waker(noop_waker_ref());
    let ready = Pin::new(&mut *node).poll_ready(&mut context);
    assert!(matches!(ready, Poll::Ready(Ok(()))), "it always is");
    Pin::new(node)
        .start_send(Inbound::FromNode(from, message))
        .expect("a node that takes input");
}

/// The next item, or nothing if the stream is pending.
pub fn take(node: &mut TinyRaft, context: &mut Context<'_>) -> Option<MsgRouter> {
    match Pin::new(node).poll_next(context) {
        Poll::Ready(item) => Some(item.expect("a node that runs")),
        Poll::Pending => None,
    }
}

/// Clusters that all run in one task. The first node of each leads.
pub struct Clusters {
    runtime: Runtime,
    clusters: Vec<Cluster>,
}

impl Clusters {
    /// This many clusters without nodes, with only the buffers for their messages.
    pub fn empty(nodes: u64, count: usize) -> Self {
        Self {
            runtime: runtime(EVENT_INTERVAL),
            clusters: (0..count).map(|_| Cluster::empty(nodes)).collect(),
        }
    }

    pub fn at_work(nodes: u64, count: usize, rounds: usize) -> Self {
        let mut all = Self::empty(nodes, count);
        all.start();
        all.elect();
        all.settle(rounds);
        all
    }

    /// Starts the nodes, and waits until the first node of each cluster should campaign.
    pub fn start(&mut self) {
        self.each(|cluster, context| {
            cluster.start();
            for at in 0..cluster.nodes.len() {
                cluster.poll(at, context);
            }
        });
        pass(&self.runtime, FIRST_TURN);
    }

    pub fn settle(&mut self, rounds: usize) {
        for _ in 0..rounds {
            self.wait();
            self.rounds();
        }
    }

    /// Sleeps until every leader's heartbeat is due. Meanwhile the runtime and its timers stand still.
    pub fn wait(&self) {
        pass(&self.runtime, HEARTBEAT + TICK);
    }

    /// Lets all due timers fire, which wakes this task, and runs a round in each cluster.
    pub fn rounds(&mut self) {
        self.each(Cluster::round);
    }

    /// Runs a round in each cluster, and returns the number of allocations by the nodes. Those of the runtime are not
    /// counted.
    pub fn rounds_counted(&mut self) -> u64 {
        let mut allocations = 0;
        self.each(|cluster, context| {
            allocations += measure(|| cluster.round(context)).count_total;
        });
        allocations
    }

    /// Lets the first node of each cluster campaign and win.
    pub fn elect(&mut self) {
        self.each(|cluster, context| {
            cluster.pump(context);
            assert!(cluster.nodes[0].is_leader(), "nobody stands against it");
        });
    }

    /// Does this work for each cluster, in one task inside the runtime, after the runtime has checked its timers.
    fn each(&mut self, mut work: impl FnMut(&mut Cluster, &mut Context<'_>)) {
        let clusters = &mut self.clusters;
        let all = poll_fn(|context| {
            let each = clusters.iter_mut();
            each.for_each(|cluster| work(cluster, context));
            Poll::Ready(())
        });
        // This task polls more timers than tokio's budget allows at once.
        self.runtime.block_on(unconstrained(async {
            yield_now().await;
            all.await;
        }));
    }

    /// Takes one follower of each cluster, with its leader's next `Heartbeat`, which it has not received.
    pub fn followers(mut self) -> Followers {
        self.wait();
        let mut followers = Vec::new();
        self.each(|cluster, context| {
            cluster.poll(0, context);
            let mut heartbeats = cluster.post.drain(..);
            let (_, _, heartbeat) = heartbeats.find(|(_, to, _)| *to == 1).expect("one to each");
            drop(heartbeats);
            let leader = cluster.ids[0].clone();
            followers.push((cluster.nodes.swap_remove(1), leader, heartbeat));
        });
        Followers {
            runtime: self.runtime,
            followers,
        }
    }
}

/// Followers from separate clusters, each with a `Heartbeat` of its leader.
pub struct Followers {
    runtime: Runtime,
    followers: Vec<(TinyRaft, NodeId, Message)>,
}

impl Followers {
    /// Puts the `Heartbeat` into the sink of each follower.
    pub fn put(&mut self) {
        let _guard = self.runtime.enter();
        for (node, leader, heartbeat) in &mut self.followers {
            put(node, leader.clone(), heartbeat.clone());
        }
    }

    /// Takes the `HeartbeatResponse` from the stream of each follower.
    pub fn take(&mut self) {
        let _guard = self.runtime.enter();
        let mut context = Context::from_waker(noop_waker_ref());
        for (node, ..) in &mut self.followers {
            black_box(take(node, &mut context)).expect("an answer");
        }
    }
}

/// Runs a workload this many times, with the counted part inside [`measured`]. Returns `false` if the workload is
/// unknown.
pub fn repeat(work: &str, nodes: u64, times: usize) -> bool {
    const SETTLED: usize = 3;
    match work {
        "round" => {
            let mut clusters = Clusters::at_work(nodes, times, SETTLED);
            clusters.wait();
            measured(&mut || clusters.rounds());
        }
        "in" => {
            let mut followers = Clusters::at_work(nodes, times, SETTLED).followers();
            measured(&mut || followers.put());
        }
        "out" => {
            let mut followers = Clusters::at_work(nodes, times, SETTLED).followers();
            followers.put();
            measured(&mut || followers.take());
        }
        _ => return false,
    }
    true
}
