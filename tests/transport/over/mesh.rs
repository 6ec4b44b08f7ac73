//! Nodes over a mesh on the loopback interface.

use std::net::{Ipv4Addr, SocketAddr};

use futures::TryStreamExt;
use streamraft::transport::{Mesh, MeshBuilder, MeshError};

use super::*;

/// The limit of every wait. Nothing takes that long on a working machine.
const PATIENCE: Duration = Duration::from_secs(120);

type Member = Over<TinyRaft<u64>, Mesh<u64>>;

/// Nodes that know each other's addresses.
fn members<const N: usize>(
    ids: [u64; N],
    settings: impl Fn(u64, MeshBuilder<u64>) -> MeshBuilder<u64>,
) -> BTreeMap<u64, Member> {
    let mut members: BTreeMap<u64, Member> = BTreeMap::new();
    for id in ids {
        let builder = Mesh::builder("", id).listen(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
        let mut mesh = settings(id, builder).build().unwrap();
        for (peer, member) in &mut members {
            mesh.insert_peer(*peer, member.transport().local_addr().unwrap());
            let addr = mesh.local_addr().unwrap();
            member.transport_mut().insert_peer(id, addr);
        }
        let config = Config::with_id(id, ids).unwrap().bootstrap();
        let config = config.election_timeout(Duration::from_millis(300));
        let node = TinyRaft::new(config.heartbeat_interval(Duration::from_millis(30)));
        members.insert(id, node.unwrap().over(mesh));
    }
    members
}

type Fault = OverError<Infallible, MeshError<u64>, Infallible>;

/// Polls all members until one holds a lease, and returns its id.
async fn leader(members: &mut BTreeMap<u64, Member>) -> Result<u64, Fault> {
    let search = std::future::poll_fn(|cx| {
        for (id, member) in &mut *members {
            while let Poll::Ready(state) = member.try_poll_next_unpin(cx)? {
                if state.expect("nobody stops it").lease().is_some() {
                    return Poll::Ready(Ok(*id));
                }
            }
        }
        Poll::Pending
    });
    tokio::time::timeout(PATIENCE, search)
        .await
        .expect("a leader")
}

#[tokio::test]
async fn a_lost_connection_is_not_an_error_by_default() {
    support::clock::ignore_stalls();
    let mut members = members([1, 2, 3], |_, builder| builder);
    let first = leader(&mut members).await.unwrap();
    members.remove(&first);
    let second = leader(&mut members).await.unwrap();
    assert_ne!(first, second);
    let stats = members[&second].transport().stats();
    assert_eq!(stats.lost, 1, "{stats:?}");
}

#[tokio::test]
async fn report_transient_reports_lost_connections() {
    support::clock::ignore_stalls();
    let mut members = members([1, 2, 3], |_, builder| builder.report_transient(true));
    let first = leader(&mut members).await.unwrap();
    members.remove(&first);
    let Err(OverError::Receive(lost)) = leader(&mut members).await else {
        panic!("a leader before the loss was told");
    };
    assert_eq!((lost.lost(), lost.is_transient()), (Some(&first), true));
}

#[tokio::test]
async fn a_permanent_error_is_reported_and_the_stream_continues() {
    let limit = |id, builder: MeshBuilder<u64>| match id {
        1 => builder.max_frame_len(8),
        _ => builder,
    };
    let mut members = members([1, 2], limit);
    for _ in 0..2 {
        let Err(OverError::Receive(error)) = leader(&mut members).await else {
            panic!("it leads without a word");
        };
        assert!(matches!(error, MeshError::NotSent { peer: 2, .. }));
        assert!(!error.is_transient());
    }
}

fn heartbeat(round: u64) -> (u64, Message<u64>) {
    (2, super::heartbeat(round))
}

#[tokio::test]
async fn a_mesh_wakes_the_last_poller_and_ends_despite_a_cancelled_close() {
    let [mut one, mut two] = [1, 2].map(|id| {
        let builder = Mesh::builder("", id).listen(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
        builder.build().unwrap()
    });
    one.insert_peer(2, two.local_addr().unwrap());
    two.insert_peer(1, one.local_addr().unwrap());
    let both = std::future::poll_fn(|cx| {
        let polled = (one.poll_next_unpin(cx), two.poll_next_unpin(cx));
        assert!(polled.0.is_pending() && polled.1.is_pending());
        let connected = one.connected().count() + two.connected().count();
        if connected == 2 {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    });
    tokio::time::timeout(PATIENCE, both)
        .await
        .expect("connected");

    let tasks = (new_count_waker(), new_count_waker());
    for (waker, _) in [&tasks.0, &tasks.1] {
        assert!(
            two.poll_next_unpin(&mut Context::from_waker(waker))
                .is_pending()
        );
    }
    let before = (tasks.0.1.get(), tasks.1.1.get());
    assert_eq!(one.send(heartbeat(7)).now_or_never(), Some(Ok(())));
    let woken = async {
        while tasks.1.1.get() == before.1 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(PATIENCE, woken).await.expect("a wake");
    assert_eq!(tasks.0.1.get(), before.0, "the first task polled before");
    let heard = tokio::time::timeout(PATIENCE, two.try_next()).await;
    assert_eq!(heard.unwrap().unwrap(), Some((1, super::heartbeat(7))));

    // The other side is not polled, so its mesh does not close the connection.
    for _ in 0..3 {
        assert_eq!(one.close().now_or_never(), None);
        assert!(one.is_terminated());
        assert!(one.next().now_or_never().is_some_and(|item| item.is_none()));
    }
    let report = two.by_ref().map(|item| {
        let (from, message) = item.unwrap();
        assert_eq!((from, message), (1, Message::disconnected(false)));
    });
    tokio::select! {
        closed = one.close() => assert_eq!(closed, Ok(())),
        reports = report.count() => panic!("ended after {reports}"),
    }
}
