//! Reports to a node when a connection with a peer ends.

use streamraft::codec::Wire;

use crate::mesh::net::*;

/// The rounds of the heartbeats from a peer, with `None` for each report of an ended connection.
fn heard(site: &Site, from: u64) -> Vec<Option<u64>> {
    let from = site.heard.iter().filter(|(id, _)| *id == from);
    from.map(|(_, message)| match message.kind {
        MessageKind::Heartbeat { round, .. } => Some(round),
        MessageKind::Disconnected { exited: false } => None,
        _ => panic!("{message:?}"),
    })
    .collect()
}

#[tokio::test]
async fn a_disconnect_is_reported_between_old_and_new_messages() {
    let mut net = Net::of([builder(1)]);
    net.0[0].mesh.insert_peer(2, "127.0.0.1:1");
    let addr = net.0[0].addr();
    for round in [1, 3] {
        let mut peer = net.during("a handshake", fake(2, addr)).await;
        peer.send(heartbeat(round)).await.unwrap();
        peer.send(heartbeat(round + 1)).await.unwrap();
        net.until("messages", |net| net.0[0].heard_round(2, round + 1))
            .await;
        // The next connection opens before the mesh has seen the end of this one.
    }
    net.until("the end", |net| !net.0[0].is_connected(2)).await;
    net.during("a handshake", fake(2, addr)).await;
    let all = [Some(1), Some(2), None, Some(3), Some(4), None];
    assert_eq!(heard(&net.0[0], 2), all);
}

#[tokio::test]
async fn a_connection_without_a_message_ends_without_a_report() {
    let mut net = Net::of([builder(1)]);
    net.0[0].mesh.insert_peer(2, "127.0.0.1:1");
    let addr = net.0[0].addr();
    for losses in 1..4 {
        let peer = net.during("a handshake", fake(2, addr)).await;
        net.until("a connection", |net| net.0[0].is_connected(2))
            .await;
        // Only messages from the peer count, not messages to it.
        net.0[0].send(2, 7);
        drop(peer);
        net.until("the loss", |net| net.0[0].errors.len() == losses)
            .await;
    }
    let mut peer = net.during("a handshake", fake(2, addr)).await;
    peer.send(heartbeat(1)).await.unwrap();
    net.until("a message", |net| net.0[0].heard_round(2, 1))
        .await;
    assert_eq!(heard(&net.0[0], 2), [Some(1)]);
}

#[tokio::test]
async fn a_replaced_connection_is_reported_before_anything_from_the_new_one() {
    let mut net = Net::of([builder(1)]);
    net.0[0].mesh.insert_peer(2, "127.0.0.1:1");
    net.0[0].name_cluster();
    let addr = net.0[0].addr();
    let mut open = Vec::new();
    for round in 0..3 {
        let mut peer = TcpStream::connect(addr).await.unwrap();
        // The first message arrives together with the hello.
        let hello = hello_bytes(Hello::new(CLUSTER, 2));
        let bytes = [&hello[..], &heartbeat_bytes(round)].concat();
        peer.write_all(&bytes).await.unwrap();
        net.until("a message", |net| net.0[0].heard_round(2, round))
            .await;
        open.push(peer);
    }
    assert_eq!(net.0[0].mesh.stats().replaced, 2);
    let all = [Some(0), None, Some(1), None, Some(2)];
    assert_eq!(heard(&net.0[0], 2), all);
}

#[tokio::test]
async fn a_strangers_disconnect_is_reported() {
    let mut net = Net::of([builder(1).accept_strangers(1).report_transient(false)]);
    let addr = net.0[0].addr();
    let mut peer = net.during("a handshake", fake(2, addr)).await;
    peer.send(heartbeat(1)).await.unwrap();
    net.until("a message", |net| net.0[0].heard_round(2, 1))
        .await;
    drop(peer);
    net.until("the report", |net| net.0[0].heard.len() == 2)
        .await;
    assert_eq!(heard(&net.0[0], 2), [Some(1), None]);
    // The place of the stranger is free again.
    net.during("a handshake", fake(3, addr)).await;
    net.until("another stranger", |net| {
        net.0[0].mesh.stats().connected == 2
    })
    .await;
}

#[tokio::test]
async fn each_restart_of_a_peer_reports_one_disconnect() {
    let mut net = Net::of([1, 2].map(builder));
    for round in 0..3 {
        net.until("a connection", Net::is_settled).await;
        net.0[1].send(1, round);
        net.until("a message", |net| net.0[0].heard_round(2, round))
            .await;
        net.0.pop();
        net.0.push(Site::new(builder(2).build().unwrap()));
        net.acquaint();
    }
    net.until("a connection", Net::all_connected).await;
    let all = [Some(0), None, Some(1), None, Some(2), None];
    assert_eq!(heard(&net.0[0], 2), all);
}

/// Gives each of three meshes a node with an election timeout of a minute. Returns the leader when all follow it.
pub(crate) async fn led(net: &mut Net, lease_duration: Duration) -> u64 {
    for site in &mut net.0 {
        let config = Config::with_id(site.id(), 1..=3).unwrap().cluster(CLUSTER);
        let config = config.election_timeout(CALM).lease_duration(lease_duration);
        let config = config.heartbeat_interval(QUICK / 6).bootstrap();
        site.node = Some(TinyRaft::new(config).unwrap());
    }
    let follows = |site: &Site, leader| {
        let node = site.node.as_ref().unwrap();
        node.state().leader() == Some(&leader)
    };
    net.until("a leader of all", |net| {
        let leader = net.leader();
        leader.is_some_and(|leader| net.0.iter().all(|site| follows(site, leader)))
    })
    .await;
    net.leader().unwrap()
}

/// Without the report of the ended connection, this would take a minute.
#[tokio::test]
async fn a_leader_that_is_gone_is_replaced_when_its_lease_is_over() {
    let mut net = Net::of([1, 2, 3].map(builder));
    let first = led(&mut net, QUICK).await;
    let began = tokio::time::Instant::now();
    net.0.retain(|site| site.id() != first);
    net.until("another leader", |net| net.leader().is_some())
        .await;
    assert!(began.elapsed() < CALM / 2, "{:?}", began.elapsed());
}

#[tokio::test]
async fn group_and_log_payloads_report_disconnects() {
    async fn last_of<M: Wire + Clone + Debug>(message: M) -> M {
        let [mut here, mut there] = [1, 2].map(|id| {
            let builder = builder(id).report_transient(false).carrying::<M>();
            builder.build().unwrap()
        });
        here.insert_peer(2, there.local_addr().unwrap());
        there.insert_peer(1, here.local_addr().unwrap());
        there.send((1, message)).await.unwrap();
        let first = async {
            tokio::select! {
                heard = here.next() => heard,
                heard = there.next() => heard,
            }
        };
        timeout(PATIENCE, first).await.unwrap().unwrap().unwrap();
        drop(there);
        let last = timeout(PATIENCE, here.next()).await.unwrap();
        last.unwrap().unwrap().1
    }
    let report = Message::disconnected(false);
    assert_eq!(last_of((7_u64, heartbeat(1))).await, (7, report));
    let of_log = streamraft::raft::RaftMessage::Election(heartbeat(1));
    let last = last_of(of_log).await;
    assert!(
        matches!(&last, streamraft::raft::RaftMessage::Election(message)
            if *message == Message::disconnected(false)),
        "{last:?}"
    );
}
