use futures::{prelude::*, stream::FusedStream};
use std::{error::Error, time::Duration};
use streamraft::transport::{Adapter, Mesh};
use streamraft::{Command, MsgRouter, TinyRaft, store::Durable, store::FileStore};
use tokio::sync::mpsc::Receiver;
use tokio_stream::wrappers::IntervalStream;
use tokio_util::sync::CancellationToken;

type Node = Durable<TinyRaft, FileStore>;

async fn serve(
    node: Node,
    mesh: Mesh,
    mut commands: Receiver<Command>, // from an operator
    stop: CancellationToken,
) -> Result<(), Box<dyn Error>> {
    let ticks = || IntervalStream::new(tokio::time::interval(Duration::from_millis(100)));
    let terms = node.leadership().terms();
    let mut work = terms.flat_map(|term| term.gate(ticks()));
    let mut node = node.stop_on(stop.cancelled());
    let mut peers = Adapter::new(&node, mesh);
    loop {
        tokio::select! {
            item = node.try_next() => {
                let Some(item) = item? else { break };
                if let MsgRouter::ToSelf(state) = &item { println!("{state:?}") }
                peers.send(item).await?; // a slow peer cannot block this
            }
            input = peers.next(), if !peers.is_terminated() => match input {
                Some(input) => node.send(input?).await?,
                None => node.close().await?, // the transport has ended, so stop the node
            },
            Some((term, _)) = work.next() => println!("one round, with token {}", term.token()),
            Some(command) = commands.recv() => println!("answer: {:?}", node.command(command)),
        }
    }
    peers.close().await?; // sends the last messages
    Ok(peers.outcome().await?) // an error if the transport has ended
}
// end of the snippet

fn no_commands() -> Receiver<Command> {
    tokio::sync::mpsc::channel(1).1
}

#[tokio::test(start_paused = true)]
async fn the_loop_survives_a_rejected_command_and_obeys_the_next() {
    let folder = support::folder::Folder::new();
    let id = streamraft::NodeId::new("a").expect("a name");
    let (store, saved) = FileStore::open(folder.join("a"), id.clone(), "").expect("a directory");
    let config = streamraft::Config::with_id(id.clone(), [id.clone()]).expect("a list");
    let node = TinyRaft::new(config.restore(saved)).expect("good settings");
    let (operator, commands) = tokio::sync::mpsc::channel(2);
    for command in [Command::SetNodes(Vec::new()), Command::Stop] {
        operator.try_send(command).expect("room");
    }
    let mesh = Mesh::builder("", id).build().expect("no sockets");
    let served = serve(
        node.durable(store),
        mesh,
        commands,
        CancellationToken::new(),
    );
    served.await.expect("a stop");
}

#[tokio::test]
async fn a_select_loop_leads_until_it_is_cancelled_and_then_another_node_leads() {
    let folder = support::folder::Folder::new();
    let [(a, mesh_a), (b, mesh_b), (c, mesh_c)] = super::three_nodes().map(|(node, mesh)| {
        let id = node.node_id().clone();
        let opened = FileStore::open(folder.join(id.as_str()), id, "");
        (node.durable(opened.expect("an empty directory").0), mesh)
    });
    let (first, second) = (a.leadership(), [b.leadership(), c.leadership()]);
    let others = future::try_join(
        serve(b, mesh_b, no_commands(), CancellationToken::new()),
        serve(c, mesh_c, no_commands(), CancellationToken::new()),
    );
    let story = async {
        let stop = CancellationToken::new();
        let cancel = first.elected().map(|_| stop.cancel());
        let (served, ()) = tokio::join!(serve(a, mesh_a, no_commands(), stop.clone()), cancel);
        served.expect("a stop");
        future::select_all(second.iter().map(|it| it.elected().boxed_local())).await;
    };
    tokio::select! {
        ended = others => panic!("nobody stops them: {ended:?}"),
        told = tokio::time::timeout(support::PATIENCE, story) => told.expect("two leaders"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_token_lets_the_job_drain() {
    let folder = support::folder::Folder::new();
    let id = streamraft::NodeId::new("a").expect("a name");
    let (store, saved) = FileStore::open(folder.join("a"), id.clone(), "").expect("a directory");
    let config = streamraft::Config::with_id(id.clone(), [id.clone()]).expect("a list");
    let config = config.restore(saved);
    let node = TinyRaft::new(config).expect("good settings").durable(store);
    let (stop, has_drained) = (CancellationToken::new(), std::cell::Cell::new(false));
    let job = node.leadership().each(async |_term| {
        stop.cancel();
        tokio::time::sleep(Duration::from_secs(5)).await;
        has_drained.set(true);
    });
    let mesh = Mesh::builder("", id).build().expect("no sockets");
    let (served, ()) = tokio::join!(serve(node, mesh, no_commands(), stop.clone()), job);
    assert!(served.is_ok() && has_drained.get());
}
