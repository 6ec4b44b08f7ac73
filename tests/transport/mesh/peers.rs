//! Peers that are added and removed while the mesh runs.

use crate::mesh::net::*;

#[tokio::test]
async fn peers_come_and_go_at_run_time() {
    let builders = [1, 2].map(|id| builder(id).handshake_timeout(UNTIL_REFUSED));
    let mut net = Net(builders.map(|it| Site::new(it.build().unwrap())).into());
    let [one, two] = [0, 1].map(|site| net.0[site].addr());
    net.0[0].send(2, 0);
    assert_eq!(net.0[0].mesh.stats().unroutable, 1);
    net.0[0].mesh.insert_peer(1, one); // itself
    assert_eq!(net.0[0].mesh.peers().count(), 0);

    // The first address is wrong.
    net.0[0].mesh.insert_peer(2, "127.0.0.1:1");
    net.0[1].mesh.insert_peer(1, "localhost:1");
    net.until("a dial", |net| net.0[0].mesh.stats().unreachable > 1)
        .await;
    net.0[0]
        .mesh
        .insert_peer(2, format!("localhost:{}", two.port()));
    net.until("a connection", Net::all_connected).await;
    net.pass(0, 1, 1).await;
    // An open connection stays, even if the peer's address changes.
    net.0[0].mesh.insert_peer(2, "127.0.0.1:1");
    net.pass(1, 0, 2).await;
    assert!(net.0.iter().all(|site| site.errors.is_empty()));

    assert!(net.0[0].mesh.remove_peer(&2));
    assert!(!net.0[0].mesh.remove_peer(&2));
    net.until("the loss", |net| !net.0[1].is_connected(1)).await;
    net.0[1].mesh.insert_peer(1, one);
    net.until("a stranger", |net| net.0[0].mesh.stats().strangers > 0)
        .await;
    net.0[0].mesh.insert_peer(2, two);
    net.until("a connection", Net::all_connected).await;
    net.pass(0, 1, 3).await;
    // Another node runs at the address given for peer 7.
    net.0[0].mesh.insert_peer(7, two);
    net.until("the other one", |net| net.0[0].mesh.stats().wrong_id > 0)
        .await;
}

#[tokio::test]
async fn handles_wake_the_mesh_and_their_latest_change_for_each_peer_counts() {
    let mut mesh = Mesh::builder(CLUSTER, 1_u64).build().unwrap();
    let (handle, (waker, wakes)) = (mesh.handle(), new_count_waker());
    let listener = TcpListener::bind(any_port()).await.unwrap();
    let addr = listener.local_addr().unwrap();
    let peers = |mesh: &mut Mesh<u64>| -> Vec<u64> {
        let polled = mesh.poll_next_unpin(&mut Context::from_waker(&waker));
        assert!(polled.is_pending());
        mesh.peers().map(|(id, _)| *id).collect()
    };
    assert_eq!(peers(&mut mesh), support::NONE);
    handle.insert_peer(2, addr);
    assert_eq!(wakes.get(), 1);
    handle.clone().insert_peer(3, addr);
    handle.remove_peer(&3);
    mesh.insert_peer(4, addr);
    assert_eq!(peers(&mut mesh), [2, 4]);

    handle.insert_peer(5, addr);
    handle.set_peers([1, 4, 6, 7].map(|id| (id, addr)));
    handle.remove_peer(&7);
    handle.insert_peer(8, addr);
    assert_eq!(peers(&mut mesh), [4, 6, 8]);
    handle.remove_peer(&4);
    assert_eq!(peers(&mut mesh), [6, 8]);
    drop(mesh);
    handle.insert_peer(2, addr);
}

#[tokio::test]
async fn insert_peer_wakes_the_task_of_a_mesh() {
    let listener = TcpListener::bind(any_port()).await.unwrap();
    let mut mesh = Mesh::builder(CLUSTER, 1_u64).build().unwrap();
    let (mut count, mut peer) = (0, Some(listener.local_addr().unwrap()));
    let mut inserted = Box::pin(async { fake_dialled(2, &listener).await });
    let met = poll_fn(|cx| {
        count += 1;
        let _ = mesh.poll_next_unpin(cx);
        if let Some(peer) = peer.take() {
            mesh.insert_peer(2, peer);
        }
        inserted.as_mut().poll(cx)
    });
    timeout(PATIENCE, met).await.unwrap();
    assert!(count > 1);
}

#[tokio::test]
async fn a_mesh_dropped_at_any_point_leaves_its_peer_working() {
    let mut net = Net::of([builder(1)]);
    for polls in 0..25 {
        let other = builder(2).peer(1, net.0[0].addr()).build().unwrap();
        net.0[0].mesh.insert_peer(2, other.local_addr().unwrap());
        net.0.push(Site::new(other));
        let mut left = polls;
        let some = poll_fn(|cx| {
            if left == 0 {
                return Poll::Ready(());
            }
            left -= 1;
            for site in &mut net.0 {
                site.send(3 - site.id(), left);
                let _ = site.poll(cx);
            }
            cx.waker().wake_by_ref();
            Poll::Pending
        });
        timeout(PATIENCE, some).await.unwrap();
        net.0.truncate(1);
        net.until("the loss", |net| !net.0[0].is_connected(2)).await;
    }
    net.0.push(Site::new(builder(2).build().unwrap()));
    net.acquaint();
    net.until("a connection", Net::all_connected).await;
    net.0[1].heard.clear();
    net.pass(0, 1, 1000).await;
    net.pass(1, 0, 1000).await;
}

#[tokio::test]
async fn set_peers_keeps_the_connections_of_remaining_peers() {
    let mut net = Net::of([1, 2, 3].map(|id| builder(id).handshake_timeout(UNTIL_REFUSED)));
    net.until("connections", Net::all_connected).await;
    let [one, two, three] = [0, 1, 2].map(|site| net.0[site].addr());
    let ids = |mesh: &Mesh<u64>| mesh.peers().map(|(id, _)| *id).collect::<Vec<_>>();

    // Setting the same list again, now with the node itself, changes nothing.
    let dialled = net.0[0].mesh.stats().dialled;
    net.0[0].mesh.set_peers([(1, one), (2, two), (3, three)]);
    net.pass(0, 1, 1).await;
    net.pass(2, 0, 2).await;
    assert_eq!(ids(&net.0[0].mesh), [2, 3]);
    assert_eq!(net.0[0].mesh.stats().dialled, dialled);

    // One peer is removed, one is added, and one moves. If a peer has several addresses, the last one counts.
    let text = |addr: SocketAddr| addr.to_string();
    let new = [
        (4, "127.0.0.1:1".into()),
        (2, text(three)),
        (2, "127.0.0.1:1".into()),
    ];
    net.0[0].mesh.set_peers(new);
    assert_eq!(ids(&net.0[0].mesh), [2, 4]);
    assert!(net.0[0].is_connected(2) && !net.0[0].is_connected(3));
    net.until("the loss", |net| !net.0[2].is_connected(1)).await;
    net.until("dials", |net| net.0[0].mesh.stats().unreachable > 1)
        .await;
    net.pass(1, 0, 3).await;
    assert!(net.0[0].errors.is_empty() && net.0[1].errors.is_empty());

    // The dial in progress continues, and the pauses between dials keep growing.
    let pauses = net.0[0].mesh.stats().dialled;
    for _ in 0..100 {
        net.0[0]
            .mesh
            .set_peers([(2, "127.0.0.1:1"), (4, "127.0.0.1:1")]);
        net.pass(1, 0, 4).await;
    }
    let more = net.0[0].mesh.stats().dialled - pauses;
    assert!(more < 50, "{more} dials");

    let mut closing = net.0.remove(0);
    net.during("closing", closing.mesh.close()).await.unwrap();
    closing.mesh.set_peers([(2, two)]);
    assert_eq!(ids(&closing.mesh).len(), 0);
}
