//! The checks on a cluster of three, whose nodes are all polled by the same driver.

use std::time::Duration;

use futures::channel::mpsc::unbounded;
use futures::{FutureExt, SinkExt, StreamExt, TryStreamExt};
use streamraft::codec::{FrameCodec, MessageCodec};
use streamraft::transport::Router;
use support::traces::listen;
use tokio::runtime::Handle;
use tokio::task::yield_now;
use tokio::time::{Instant, advance, sleep, timeout};
use tokio_util::codec::Framed;
use tracing::Level;

use super::drivers::{AnyTransport, Driver, Running};
use super::kinds::{Id, Kind, Message};
use super::network::Port;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const NEVER: Duration = Duration::from_secs(86_400);

/// Far below a lease, so only a handover is that fast.
const HANDOVER: Duration = Duration::from_millis(50);

struct Cluster([Running; 3]);

impl Cluster {
    /// Starts a cluster over the network in memory, and waits until it has had a leader for a while.
    async fn start<K: Kind>(
        driver: Driver,
        interruption: Duration,
    ) -> (Self, [Port<Id<K>, Message<K>>; 3]) {
        let nodes = K::cluster();
        let ports = Port::connect(nodes.each_ref().map(|(id, _)| id.clone()));
        let mut next = ports.iter().cloned();
        let cluster = Self(nodes.map(|(_, node)| {
            driver.start::<K>(node, Box::new(next.next().unwrap()), interruption)
        }));
        cluster.settle().await;
        (cluster, ports)
    }

    async fn settle(&self) {
        self.leader_after(0, MINUTE).await;
        sleep(5 * SECOND).await;
    }

    fn token(&self, node: usize) -> Option<u64> {
        *self.0[node].token.borrow()
    }

    /// The node with the newest token, and that token.
    fn leader(&self) -> Option<(usize, u64)> {
        let leaders = (0..3).filter_map(|node| Some((node, self.token(node)?)));
        leaders.max_by_key(|(_, token)| *token)
    }

    /// Waits for a leader whose token is newer than this one.
    async fn leader_after(&self, token: u64, limit: Duration) -> (usize, u64) {
        let since = Instant::now();
        loop {
            if let Some(leader) = self.leader().filter(|leader| leader.1 > token) {
                return leader;
            }
            assert!(since.elapsed() < limit, "no new leader within {limit:?}");
            sleep(Duration::from_millis(5)).await;
        }
    }

    fn stop(&mut self, node: usize) {
        self.0[node].stop.take().unwrap().send(()).unwrap();
    }

    async fn ended(&mut self, node: usize) {
        let ended = timeout(MINUTE, &mut self.0[node].task).await;
        ended.expect("the driver ends").unwrap();
        assert_eq!(self.token(node), None, "the last state has no lease");
    }
}

pub(super) async fn a_leader_stays_without_a_hidden_task_or_a_busy_loop<K: Kind>(driver: Driver) {
    let (cluster, ports) = Cluster::start::<K>(driver, NEVER).await;
    let (leader, token) = cluster.leader().unwrap();
    ports[leader].line(|line| (line.polls, line.sent) = (0, 0));
    sleep(10 * SECOND).await;
    assert_eq!(cluster.leader(), Some((leader, token)));
    let (polls, sent) = ports[leader].line(|line| (line.polls, line.sent));
    assert!(
        sent > 0 && polls < 10 * sent,
        "{polls} polls, {sent} messages"
    );
    let tasks = if driver == Driver::ForwardInTwoTasks {
        6
    } else {
        3
    };
    assert_eq!(Handle::current().metrics().num_alive_tasks(), tasks);
}

pub(super) async fn the_leaders_and_the_log_follow_a_handover<K: Kind>(driver: Driver) {
    let ((log, _guard), mut nodes) = (listen(Level::INFO), K::cluster());
    let mut streams = Vec::from_iter(nodes.iter_mut().map(|(_, it)| K::leadership(it).leaders()));
    let mut ports = Port::connect(nodes.each_ref().map(|(id, _)| id.clone())).into_iter();
    let start = |(_, node)| driver.start::<K>(node, Box::new(ports.next().unwrap()), NEVER);
    let mut cluster = Cluster(nodes.map(start));
    for running in [3, 2] {
        cluster.settle().await;
        let (leader, token) = cluster.leader().unwrap();
        let items = streams
            .iter_mut()
            .filter_map(|it| it.next().now_or_never().unwrap());
        let items = Vec::from_iter(items.map(|it| it.expect("a leader")));
        assert_eq!(items, vec![items[0].clone(); running]);
        assert_eq!(items[0].1.get(), token);

        let field = format!("token={token}");
        let mut lines = log.lines();
        lines.retain(|it| it.contains(" leads") && it.split(' ').any(|word| word == field));
        // A register node that hands over also names its successor.
        let expected = if K::ANNOUNCES_LEADERS {
            running..=3
        } else {
            0..=0
        };
        assert!(expected.contains(&lines.len()), "{lines:#?}");
        cluster.stop(leader);
    }
}

/// A follower answers each heartbeat once, so a lost input or output changes the count.
pub(super) async fn dropped_futures_lose_no_message<K: Kind>(driver: Driver) {
    let mut counts = Vec::new();
    for interruption in [NEVER, Duration::from_millis(7)] {
        let (cluster, ports) = Cluster::start::<K>(driver, interruption).await;
        let sent = || -> usize { ports.iter().map(|it| it.line(|line| line.sent)).sum() };
        let before = sent();
        sleep(3 * SECOND).await;
        counts.push(sent() - before);
        cluster.0.iter().for_each(|node| node.task.abort());
    }
    assert!(counts[0] > 0 && counts[0] == counts[1], "{counts:?}");
}

pub(super) async fn a_stopping_leader_hands_over_and_closes_its_transport<K: Kind>(driver: Driver) {
    let (mut cluster, ports) = Cluster::start::<K>(driver, NEVER).await;
    let (leader, token) = cluster.leader().unwrap();
    // These messages reach a stopped node, which ends a `forward` into the bare node with an error.
    ports[leader].line(|line| line.flood = 3);
    cluster.stop(leader);
    cluster.leader_after(token, K::NOTICE + HANDOVER).await;
    cluster.ended(leader).await;
    assert!(ports[leader].line(|line| line.is_closed));
}

pub(super) async fn a_stopping_leader_waits_for_a_full_transport<K: Kind>(driver: Driver) {
    let (mut cluster, ports) = Cluster::start::<K>(driver, NEVER).await;
    let (leader, token) = cluster.leader().unwrap();
    ports[leader].set(|line| line.is_full = true);
    cluster.stop(leader);
    sleep(K::NOTICE + HANDOVER).await;
    assert!(cluster.token(leader).is_none() && !cluster.0[leader].task.is_finished());
    ports[leader].set(|line| line.is_full = false);
    cluster.leader_after(token, HANDOVER).await;
    cluster.ended(leader).await;
}

pub(super) async fn timers_run_while_the_transport_is_full<K: Kind>(driver: Driver) {
    let (cluster, ports) = Cluster::start::<K>(driver, NEVER).await;
    let (leader, token) = cluster.leader().unwrap();
    let mut states = cluster.0[leader].token.clone();
    states.mark_unchanged();
    // Nobody can send, so only a timer can end the leadership, or make the leader drop its followers.
    ports
        .iter()
        .for_each(|port| port.set(|line| line.is_full = true));
    sleep(5 * SECOND).await;
    assert!(states.has_changed().unwrap());
    assert_eq!(cluster.token(leader) == Some(token), K::LEADS_ALONE);

    let sent = || ports[leader].line(|line| line.sent);
    let before = sent();
    ports[leader].set(|line| line.is_full = false);
    sleep(Duration::from_millis(1)).await;
    assert!(
        (1..=12).contains(&(sent() - before)),
        "room sends only the newest messages, at once"
    );
    ports
        .iter()
        .for_each(|port| port.set(|line| line.is_full = false));
    let outdated = token - u64::from(K::LEADS_ALONE);
    cluster.leader_after(outdated, MINUTE).await;
}

pub(super) fn memory_is_bounded_while_the_transport_is_full<K: Kind>(driver: Driver) {
    let peak = |time| {
        let check = async {
            let (cluster, ports) = Cluster::start::<K>(driver, NEVER).await;
            let follower = (cluster.leader().unwrap().0 + 1) % 3;
            ports[follower].set(|line| line.is_full = true);
            sleep(K::WARM_UP + time).await;
        };
        allocation_counter::measure(|| super::run(check)).bytes_max
    };
    // The follower has an answer for each of at least 500 more heartbeats.
    let (short, long) = (peak(10 * SECOND), peak(MINUTE));
    assert!(
        long <= short + 2_048,
        "{driver:?}: {short} bytes, then {long}"
    );
}

pub(super) async fn errors_of_the_transport_end_nothing<K: Kind>(driver: Driver) {
    let (cluster, ports) = Cluster::start::<K>(driver, NEVER).await;
    let (leader, token) = cluster.leader().unwrap();
    ports[leader].set(|line| line.failures = (200, 1));
    sleep(5 * SECOND).await;
    assert_eq!(ports[leader].line(|line| line.failures), (0, 0));
    assert_eq!(cluster.leader(), Some((leader, token)));
    assert!(!cluster.0[leader].task.is_finished());
}

pub(super) async fn a_transport_that_ends_stops_the_node<K: Kind>(driver: Driver) {
    let (mut cluster, ports) = Cluster::start::<K>(driver, NEVER).await;
    let (leader, token) = cluster.leader().unwrap();
    ports[leader].set(|line| line.has_ended = true);
    cluster.ended(leader).await;
    cluster.leader_after(token, K::NOTICE + HANDOVER).await;
}

pub(super) async fn a_flood_of_messages_starves_neither_replies_nor_other_tasks<K: Kind>(
    driver: Driver,
) {
    let (cluster, ports) = Cluster::start::<K>(driver, NEVER).await;
    let follower = &ports[(cluster.leader().unwrap().0 + 1) % 3];
    follower.set(|line| (line.flood, line.sent) = (50_000, 0));
    // A register node does not answer a repeated heartbeat, so a new one must arrive during the flood.
    advance(Duration::from_millis(100)).await;
    while follower.line(|line| line.sent == 0 && line.flood > 0) {
        yield_now().await;
    }
    assert!(follower.line(|line| line.flood > 0));
}

pub(super) async fn a_stream_of_connections_carries_a_failover_and_a_reconnect<K: Kind>(
    driver: Driver,
) {
    let nodes = K::cluster();
    let ids = nodes.each_ref().map(|(id, _)| id.clone());
    let mut inlets = Vec::new();
    let mut cluster = Cluster(nodes.map(|(_, node)| {
        let (inlet, connections) = unbounded();
        inlets.push(inlet);
        let transport = Router::from_connections(connections).map_err(|lost| lost.to_string());
        let transport: AnyTransport<K> = Box::new(transport.sink_map_err(|never| match never {}));
        driver.start::<K>(node, transport, NEVER)
    }));
    // Each pair is connected through a relay, which the test can cut.
    let connect = |pair: [usize; 2]| {
        let [mut a, mut b] = [pair, [pair[1], pair[0]]].map(|[me, peer]| {
            let (here, relay) = tokio::io::duplex(4_096);
            let socket = Framed::new(here, FrameCodec::new(MessageCodec::new()));
            inlets[me]
                .unbounded_send((ids[peer].clone(), socket))
                .ok()
                .unwrap();
            relay
        });
        tokio::spawn(async move { tokio::io::copy_bidirectional(&mut a, &mut b).await })
    };
    let pairs = [[0, 1], [0, 2], [1, 2]];
    let relays = pairs.map(connect);
    cluster.settle().await;
    let (leader, token) = cluster.leader().unwrap();
    for (pair, relay) in pairs.iter().zip(&relays) {
        if pair.contains(&leader) {
            relay.abort();
        }
    }
    if K::LEADS_ALONE {
        sleep(10 * SECOND).await;
        assert_eq!(cluster.leader().unwrap().0, leader);
    } else {
        let (successor, _) = cluster.leader_after(token, SECOND).await;
        assert_ne!(successor, leader);
    }

    // With one of the other two nodes stopped, a new leader needs the node that has reconnected.
    let _relays = pairs.map(connect);
    sleep(10 * SECOND).await;
    let (leader, token) = cluster.leader().unwrap();
    cluster.stop(leader);
    cluster.leader_after(token, K::NOTICE + HANDOVER).await;
    cluster.ended(leader).await;
}
