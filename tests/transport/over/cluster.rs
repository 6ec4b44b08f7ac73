//! Three nodes in memory that crash, restart and wait for their disks.

use super::*;

const TIMEOUT: Duration = Duration::from_secs(1);

/// The network between the nodes. It records the candidate for each voter and term, to detect double votes.
#[derive(Default)]
struct Net {
    inboxes: BTreeMap<u64, UnboundedSender<(u64, Message<u64>)>>,
    votes: BTreeMap<(u64, u64), u64>,
}

/// The connection of one node to the network.
struct Port {
    me: u64,
    net: Arc<Mutex<Net>>,
    inbox: UnboundedReceiver<(u64, Message<u64>)>,
}

impl Stream for Port {
    type Item = Result<(u64, Message<u64>), Infallible>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.inbox.poll_next_unpin(cx).map(|item| item.map(Ok))
    }
}

impl Sink<(u64, Message<u64>)> for Port {
    type Error = Infallible;

    fn poll_ready(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn start_send(
        self: Pin<&mut Self>,
        (to, message): (u64, Message<u64>),
    ) -> Result<(), Infallible> {
        let mut net = self.net.lock().unwrap();
        if let MessageKind::VoteResponse { granted: true, .. } = message.kind {
            let (voter, term) = (self.me, message.term);
            let before = net.votes.insert((voter, term), to);
            assert!(
                before.is_none_or(|before| before == to),
                "{voter} votes twice in {term}"
            );
        }
        if let Some(inbox) = net.inboxes.get(&to) {
            let _ = inbox.unbounded_send((self.me, message));
        }
        Ok(())
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }
}

type Member = Over<Durable<TinyRaft<u64>, MemoryStore<u64>>, Port>;

/// Three nodes, their disks, which survive crashes, and the states that the nodes have shown.
struct Cluster {
    net: Arc<Mutex<Net>>,
    disks: [MemoryStore<u64>; 3],
    members: BTreeMap<u64, Member>,
    /// The last state that each node has shown.
    shown: BTreeMap<u64, NodeState<u64>>,
    leaders: BTreeMap<u64, u64>,
}

impl Cluster {
    fn new() -> Self {
        let mut cluster = Self {
            net: Arc::default(),
            disks: std::array::from_fn(|_| MemoryStore::new()),
            members: BTreeMap::new(),
            shown: BTreeMap::new(),
            leaders: BTreeMap::new(),
        };
        (1..=3).for_each(|id| cluster.start(id));
        cluster
    }

    fn disk(&self, id: u64) -> &MemoryStore<u64> {
        &self.disks[usize::try_from(id).unwrap() - 1]
    }

    fn start(&mut self, id: u64) {
        let mut config = Config::with_id(id, [1, 2, 3]).unwrap();
        config = config.election_timeout(TIMEOUT).seed(id);
        if let Some(saved) = self.disk(id).saved() {
            config = config.restore(saved);
        }
        let (outside, inbox) = mpsc::unbounded();
        self.net.lock().unwrap().inboxes.insert(id, outside);
        let net = Arc::clone(&self.net);
        let port = Port { me: id, net, inbox };
        let node = TinyRaft::new(config).unwrap();
        let member = node.durable(self.disk(id).clone()).over(port);
        self.members.insert(id, member);
    }

    /// Drops a node. None of its messages leave, not even those that it sends when dropped.
    fn crash(&mut self, id: u64) {
        if let Some(mut member) = self.members.remove(&id) {
            member.transport_mut().net = Arc::default();
        }
        self.shown.remove(&id);
        self.net.lock().unwrap().inboxes.remove(&id);
    }

    /// The nodes that hold a lease now.
    fn leading(&self) -> Vec<u64> {
        let nodes = self.members.iter();
        let leading = nodes.filter(|(_, member)| member.get_ref().get_ref().is_leader());
        leading.map(|(id, _)| *id).collect()
    }

    fn show(&mut self, id: u64, state: NodeState<u64>) {
        let saved = self.disk(id).saved().map_or(0, |saved| saved.term());
        assert!(saved >= state.term(), "{id} shows what is not saved");
        if state.node_type() == NodeType::Leader {
            let leader = *self.leaders.entry(state.term()).or_insert(id);
            assert_eq!(leader, id, "two leaders in term {}", state.term());
        }
        self.shown.insert(id, state);
    }

    async fn run(&mut self, time: Duration) {
        let mut end = pin!(tokio::time::sleep(time));
        std::future::poll_fn(|cx| {
            loop {
                let mut items = Vec::new();
                for (id, member) in &mut self.members {
                    if let Poll::Ready(item) = member.poll_next_unpin(cx) {
                        items.push((*id, item.expect("it ended").expect("it failed")));
                    }
                }
                assert!(self.leading().len() < 2, "two leases at once");
                if items.is_empty() {
                    return end.as_mut().poll(cx);
                }
                items
                    .into_iter()
                    .for_each(|(id, state)| self.show(id, state));
            }
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn three_nodes_elect_a_leader_and_replace_it_when_it_stops() {
    let mut cluster = Cluster::new();
    cluster.run(4 * TIMEOUT).await;
    let [leader] = cluster.leading()[..] else {
        panic!("nobody leads: {:?}", cluster.shown);
    };
    for state in cluster.shown.values() {
        assert_eq!(state.leader(), Some(&leader));
    }
    let member = cluster.members.get_mut(&leader).unwrap();
    member.send(Command::Stop).await.unwrap();
    let last = member.next().await.unwrap().unwrap();
    assert_eq!((last.node_type(), last.lease()), (NodeType::Follower, None));
    assert!(member.next().await.is_none());
    cluster.crash(leader);
    cluster.run(TIMEOUT / 2).await;
    assert_eq!(cluster.leading().len(), 1, "it was handed over");
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_dropped_hands_over() {
    let mut cluster = Cluster::new();
    cluster.run(4 * TIMEOUT).await;
    let leader = cluster.leading()[0];
    drop(cluster.members.remove(&leader));
    cluster.run(Duration::from_millis(1)).await;
    assert_eq!(cluster.leading().len(), 1, "{:?}", cluster.shown);
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn nodes_that_restart_from_their_disks_never_vote_twice() {
    let mut random = 1_u64;
    let mut draw = |below: u64| {
        random = random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (random >> 33) % below
    };
    let mut cluster = Cluster::new();
    for _ in 0..1_500 {
        let id = 1 + draw(3);
        match draw(5) {
            0 | 1 => cluster.crash(id),
            2 => cluster.disk(id).stall(),
            _ => cluster.disk(id).recover(),
        }
        cluster.run(Duration::from_millis(draw(1_500))).await;
        if !cluster.members.contains_key(&id) && draw(2) == 0 {
            cluster.start(id);
        }
        for id in 1..=3 {
            if !cluster.members.contains_key(&id) && draw(4) == 0 {
                cluster.start(id);
            }
        }
    }
    for id in 1..=3 {
        cluster.crash(id);
        cluster.disk(id).recover();
        cluster.start(id);
    }
    cluster.run(5 * TIMEOUT).await;
    assert_eq!(cluster.leading().len(), 1);
    let (terms, votes) = (
        cluster.leaders.len(),
        cluster.net.lock().unwrap().votes.len(),
    );
    assert!(terms > 50 && votes > 50, "{terms} terms, {votes} votes");
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_a_stalled_disk_loses_its_lease_and_is_replaced() {
    let mut cluster = Cluster::new();
    cluster.run(4 * TIMEOUT).await;
    let old = cluster.leading()[0];
    let disk = cluster.disk(old).clone();
    let lease = |cluster: &Cluster| {
        let node = cluster.members[&old].get_ref().get_ref();
        node.state().lease()
    };

    disk.stall();
    cluster.run(4 * TIMEOUT).await;
    assert_eq!(cluster.leading(), [old], "there is nothing to save");

    // Removes one voter: a membership that must be saved.
    let member = cluster.members.get_mut(&old).unwrap();
    let stays = if old == 1 { 2 } else { 1 };
    member.get_mut().get_mut().set_nodes([old, stays]).unwrap();
    let latest = tokio::time::Instant::now().into_std() + TIMEOUT;
    cluster.run(3 * TIMEOUT).await;
    assert!(lease(&cluster).is_none_or(|end| end <= latest));
    let [new] = cluster.leading()[..] else {
        panic!("nobody took over: {:?}", cluster.shown);
    };
    assert_ne!(new, old);
    let shown = &cluster.shown[&old];
    assert_eq!(
        shown.node_type(),
        NodeType::Leader,
        "its disk holds that up"
    );
    assert!(!shown.is_leader_at(tokio::time::Instant::now().into_std()));

    disk.recover();
    cluster.run(2 * TIMEOUT).await;
    assert_eq!(cluster.shown[&old].leader(), Some(&new));
    assert_eq!(cluster.leading(), [new]);
}
