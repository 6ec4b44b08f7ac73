use std::{pin::pin, time::Duration};
use streamraft::{Command, Error, NodeHandle};
use tokio_stream::{StreamExt, wrappers::IntervalStream};

async fn report_health(node: NodeHandle, check: impl AsyncFn() -> bool) -> Result<(), Error> {
    let ticks = IntervalStream::new(tokio::time::interval(Duration::from_secs(1)));
    let mut results = pin!(ticks.then(|_| check()).timeout(Duration::from_secs(3)));
    while let Some(result) = results.next().await {
        node.send(Command::SetFit(result == Ok(true))).await?; // fails once the node has stopped
    }
    Ok(())
}
// end of the snippet

#[tokio::test(start_paused = true)]
async fn a_hanging_health_check_moves_the_leadership() {
    use std::cell::Cell;

    use futures::{FutureExt, channel::mpsc, future};
    use streamraft::transport::{Adapter, Both};
    use streamraft::{Config, NodeId, TinyRaft};

    let run = |me: &str, peer: &str, inbox: mpsc::Receiver<(NodeId, _)>, outlet| {
        let config = Config::new(me, ["a", "b"]).unwrap();
        let node = TinyRaft::new(config.leader_priority(u64::from(me == "a"))).unwrap();
        let (leadership, node) = (node.leadership(), node.stop_on(future::pending::<()>()));
        let peer = NodeId::new(peer).unwrap();
        let inbox = inbox.map(move |(_, message)| Ok::<_, Error>((peer.clone(), message)));
        let handle = node.handle();
        let adapter = Adapter::new(&node, Both::<_, mpsc::Sender<_>>::new(inbox, outlet));
        let (to_peers, from_peers) = futures::StreamExt::split(adapter);
        let (to_node, from_node) = futures::StreamExt::split(node);
        tokio::spawn(futures::StreamExt::forward(from_node, to_peers));
        tokio::spawn(futures::StreamExt::forward(from_peers, to_node));
        (leadership, handle)
    };
    let ((to_a, at_a), (to_b, at_b)) = (mpsc::channel(8), mpsc::channel(8));
    let ((a, handle), (b, _)) = (run("a", "b", at_a, to_b), run("b", "a", at_b, to_a));
    let hangs = Cell::new(false);
    let check = async || !hangs.get() || future::pending().await;
    let story = async {
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert!(a.is_leader());
        hangs.set(true);
        tokio::time::timeout(Duration::from_secs(10), b.elected()).await
    };
    let reports = report_health(handle, check).map(|ended| panic!("{ended:?}"));
    tokio::select! {
        moved = story => assert!(moved.is_ok(), "the other node leads"),
        () = reports => {}
    }
}
