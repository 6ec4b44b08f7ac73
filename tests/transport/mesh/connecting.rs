//! Which node dials, which of two connections is kept, and what happens when a connection breaks.

use futures::{future, stream};
use streamraft::transport::PeerAddr;

use crate::mesh::net::*;
use support::reserved_port::ReservedPort;

#[tokio::test]
async fn three_nodes_elect_a_new_leader_when_the_first_is_gone() {
    let mut net = Net::cluster([1, 2, 3], QUICK, |builder| builder);
    net.until("a leader", |net| net.leader().is_some()).await;
    let first = net.leader().unwrap();
    net.0.retain(|site| site.id() != first);
    net.until("another leader", |net| net.leader().is_some())
        .await;
    for site in &net.0 {
        let lost: Vec<_> = site.errors.iter().filter_map(MeshError::lost).collect();
        assert_eq!(lost, [&first], "once for each loss");
    }
}

#[tokio::test]
async fn listener_takes_a_bound_socket_and_the_last_setting_wins() {
    // Listeners from `std` are in blocking mode by default.
    let [first, second] = [(); 2].map(|()| std::net::TcpListener::bind(any_port()).unwrap());
    let at = [&first, &second].map(|listener| listener.local_addr().unwrap());
    let mut net = Net::of([
        builder(1).listen(any_port()).listener(first),
        builder(2).listener(second),
    ]);
    assert_eq!([net.0[0].addr(), net.0[1].addr()], at);
    net.until("a connection", Net::is_settled).await;
    net.pass(0, 1, 1).await;
    net.pass(1, 0, 2).await;

    let unused = std::net::TcpListener::bind(any_port()).unwrap();
    let at = unused.local_addr().unwrap();
    let other = builder(3).listener(unused).listen(any_port());
    assert_ne!(other.build().unwrap().local_addr(), Some(at));
}

#[tokio::test]
async fn a_mesh_reconnects_to_a_killed_peer_after_its_restart() {
    let port = ReservedPort::new().unwrap();
    let mut net = Net::of([builder(1), builder(2).listen(port.address())]);
    for round in 0..3 {
        net.until("a connection", Net::is_settled).await;
        net.pass(0, 1, round).await;
        net.pass(1, 0, round).await;
        drop(net.0.pop());
        net.until("the loss", |net| !net.0[0].is_connected(2)).await;
        // Linux refuses a connection to a reserved port. macOS drops it, so the dial times out.
        let failed = |net: &Net| {
            let stats = net.0[0].mesh.stats();
            stats.unreachable + stats.timed_out
        };
        let before = failed(&net);
        net.until("dials", |net| failed(net) > before + 1).await;
        // Messages to a disconnected peer wait until it is back. A newer message replaces an older one.
        net.0[0].send(2, 100);
        net.0[0].send(2, 101);
        // The restarted peer does not know the address of the first node.
        let back = builder(2).listen(port.address()).accept_strangers(1);
        net.0.push(Site::new(back.build().unwrap()));
        net.until("what waited", |net| net.0[1].heard_round(1, 101))
            .await;
        assert!(!net.0[1].heard_round(1, 100));
        net.acquaint();
    }
    let stats = net.0[0].mesh.stats();
    assert_eq!((stats.reconnected, stats.lost), (3, 3), "{stats:?}");
    assert_eq!(net.0[0].errors.len(), 3, "{:?}", net.0[0].errors);
}

#[tokio::test]
async fn both_sides_keep_the_same_connection_when_dials_cross() {
    let mut crossed = 0;
    for round in 0..30 {
        let mut net = Net::of([builder(1), builder(2)]);
        // Both nodes have dialled before either has accepted.
        net.until("dials", |net| {
            net.0.iter().all(|site| site.mesh.stats().dialled > 0)
        })
        .await;
        net.until("one connection", Net::is_settled).await;
        for message in 0..5 {
            net.pass(0, 1, message).await;
            net.pass(1, 0, message).await;
        }
        for site in &net.0 {
            let stats = site.mesh.stats();
            assert_eq!(
                stats.connected - stats.replaced - stats.lost,
                1,
                "round {round}: {stats:?}"
            );
            assert!(stats.dialled <= 2, "{stats:?}");
            crossed += stats.duplicates + stats.replaced + stats.broken_off;
        }
    }
    assert!(crossed > 0, "dials crossed");
}

#[tokio::test]
async fn a_crossing_dial_from_the_greater_id_is_refused() {
    let listener = TcpListener::bind(any_port()).await.unwrap();
    let addr = listener.local_addr().unwrap();
    let mut net = Net::of([builder(1).peer(2, addr).handshake_timeout(PATIENCE)]);
    let target = net.0[0].addr();
    let mut dialled = net.during("the dial", fake_dialled(2, &listener)).await;
    net.until("the connection", |net| net.0[0].is_connected(2))
        .await;
    // The node with the greater id dials at the same time. Its connection is refused.
    let mut crossing = net.during("a handshake", fake(2, target)).await;
    assert!(net.during("the refusal", is_closed(&mut crossing)).await);
    assert_eq!(net.0[0].mesh.stats().duplicates, 1);
    // The first connection stays open.
    dialled.send(heartbeat(7)).await.unwrap();
    net.until("a message", |net| net.0[0].heard_round(2, 7))
        .await;
    assert!(net.0[0].errors.is_empty());
}

#[tokio::test]
async fn a_restarted_peer_replaces_its_dead_connection() {
    // The first connection is dialled by the smaller id, then by the greater id.
    for (here, there) in [(1, 2), (2, 1)] {
        let listener = TcpListener::bind(any_port()).await.unwrap();
        let addr = listener.local_addr().unwrap();
        let mut net = Net::of([builder(here).peer(there, addr).handshake_timeout(SHORT)]);
        let target = net.0[0].addr();
        net.0[0].name_cluster();
        // The peer vanishes without closing this connection.
        let mut dead = net.during("the dial", fake_dialled(there, &listener)).await;
        let mut tries = 0;
        let mut alive = loop {
            tries += 1;
            let mut alive = net.during("a handshake", fake(there, target)).await;
            alive.send(heartbeat(tries)).await.unwrap();
            let heard = net.during("an answer", async {
                let closed = timeout(SHORT / 10, alive.next()).await;
                closed.is_err()
            });
            if heard.await {
                break alive;
            }
        };
        assert!(there == 2 || tries == 1, "{tries}");
        assert!(
            net.during("the end of the old one", is_closed(&mut dead))
                .await
        );
        // The next connection replaces the second one with its first message.
        let mut next = net.during("a handshake", fake(there, target)).await;
        next.send(heartbeat(1000)).await.unwrap();
        assert!(
            net.during("the end of the second", is_closed(&mut alive))
                .await
        );
        net.until("a message", |net| net.0[0].heard_round(there, 1000))
            .await;
        assert!(
            net.0[0].errors.is_empty(),
            "a replaced connection is not lost"
        );
        assert_eq!(net.0[0].mesh.stats().replaced, 2);
    }
}

#[tokio::test]
async fn dials_to_an_unreachable_peer_back_off() {
    let ms = Duration::from_millis;
    let dialing = builder(1).handshake_timeout(UNTIL_REFUSED);
    let mut net = Net::of([dialing.peer(2, "127.0.0.1:1").backoff(ms(40), ms(160))]);
    let began = Instant::now();
    net.until("dials", |net| net.0[0].mesh.stats().unreachable == 6)
        .await;
    let least = (ms(40) + ms(80) + ms(160) * 3) / 2;
    assert!(began.elapsed() >= least, "{:?}", began.elapsed());
    assert_eq!(net.0[0].mesh.stats().dialled, 6);
    assert!(net.0[0].errors.is_empty());
}

/// For example, a name lookup hangs because the resolver is down.
#[tokio::test]
async fn a_hanging_dial_does_not_block_other_connections() {
    let listener = TcpListener::bind(any_port()).await.unwrap();
    let addr = listener.local_addr().unwrap();
    let incoming = stream::unfold(listener, |listener| async move {
        let accepted = listener.accept().await;
        Some((accepted.map(|(socket, _)| future::ok(socket)), listener))
    });
    let dial = |addr: PeerAddr| async move {
        match addr.as_socket_addr() {
            Some(addr) => TcpStream::connect(addr).await,
            None => future::pending().await,
        }
    };
    let stuck = Mesh::builder(CLUSTER, 1_u64).handshake_timeout(PATIENCE * 2);
    let stuck = stuck.peer(2, "never:7000").build_over(incoming, dial);
    let meshes = [stuck, builder(3).build(), builder(4).peer(1, addr).build()];
    let mut net = Net(meshes.map(|mesh| Site::new(mesh.unwrap())).into());
    // The node dials one peer, and another peer dials the node.
    let dialled = net.0[1].addr();
    net.0[0].mesh.insert_peer(3, dialled);
    net.0[1].mesh.insert_peer(1, "127.0.0.1:1");
    net.0[0].mesh.insert_peer(4, "never:7000");
    for (peer, id) in [(1, 3), (2, 4)] {
        net.until("a connection", |net| net.0[0].is_connected(id))
            .await;
        net.pass(0, peer, 1).await;
        net.pass(peer, 0, 2).await;
    }
    let mut stuck = net.0.remove(0);
    net.during("closing", stuck.mesh.close()).await.unwrap();
}
