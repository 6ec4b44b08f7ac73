use std::{pin::pin, time::Duration};
use streamraft::{Command, Error, NodeHandle};
use tokio_stream::{StreamExt, wrappers::IntervalStream};

async fn report_health(node: NodeHandle, check: impl AsyncFn() -> bool) -> Result<(), Error> {
    node.send(Command::SetFit(false)).await?; // until the first check has passed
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

#[tokio::test(start_paused = true)]
async fn a_node_does_not_get_the_job_before_its_first_check_has_passed() {
    use futures::future;
    use streamraft::transport::{Adapter, MemoryNetwork};
    use streamraft::{Config, TinyRaft};
    use tokio::time::{sleep, timeout};

    let network = MemoryNetwork::new();
    let start = |name: &str, warm_up: Duration| {
        let config = Config::new(name, ["a", "b", "c"]).unwrap();
        let node = TinyRaft::new(config.leader_priority(u64::from(name == "c"))).unwrap();
        let (view, transport) = (node.leadership(), network.connect(node.node_id().clone()));
        let node = node.stop_on(future::pending::<()>());
        let check = move || futures::FutureExt::map(sleep(warm_up), |()| true);
        tokio::spawn(report_health(node.handle(), check));
        let (to_peers, from_peers) = futures::StreamExt::split(Adapter::new(&node, transport));
        let (to_node, from_node) = futures::StreamExt::split(node);
        tokio::spawn(futures::StreamExt::forward(from_node, to_peers));
        tokio::spawn(futures::StreamExt::forward(from_peers, to_node));
        view
    };
    let healthy = ["a", "b"].map(|name| start(name, Duration::ZERO));
    sleep(Duration::from_secs(10)).await;
    assert!(healthy.iter().any(streamraft::Leadership::is_leader));
    let preferred = start("c", Duration::from_millis(2_900));
    let early = timeout(Duration::from_millis(2_800), preferred.elected()).await;
    assert!(early.is_err(), "its first check is still running");
    let late = timeout(Duration::from_secs(60), preferred.elected()).await;
    assert!(late.is_ok());
}
