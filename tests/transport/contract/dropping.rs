//! Everything that can be polled is dropped inside, outside and after its runtime. Even a panic that is caught fails a check, because it
//! would end a program that is built with `panic = "abort"`.

use std::time::Duration;

use futures::future::{self, BoxFuture, FutureExt};
use futures::{SinkExt, StreamExt, stream};
use streamraft::codec::{FrameCodec, Hello};
use streamraft::transport::{Acceptor, Adapter, Dialer, Mesh, Router};
use streamraft::{Config, Leadership, Over, Replica, ReplicaConfig, StopOn, TinyRaft};
use support::{PATIENCE, folder::Folder, panics};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{sleep, timeout};

use super::kinds::{Id, Kind, Message};
use super::{drivers::AnyTransport, network::Port};

const SECOND: Duration = Duration::from_secs(1);

/// Far below a lease, so only a handover is that fast.
const HANDOVER: Duration = Duration::from_millis(50);

type Program = BoxFuture<'static, ()>;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Place {
    Inside,
    Outside,
    /// As a task of a runtime that shuts down.
    During,
    After,
    AfterButEntered,
    AfterInAnother,
}

const PLACES: [Place; 6] = [
    Place::Inside,
    Place::Outside,
    Place::During,
    Place::After,
    Place::AfterButEntered,
    Place::AfterInAnother,
];

fn runtime(is_paused: bool) -> Runtime {
    let mut builder = Builder::new_current_thread();
    let runtime = builder.enable_all().start_paused(is_paused).build();
    runtime.unwrap()
}

/// Returns the runtime if it is still running.
fn drop_at(place: Place, program: Program, home: Runtime) -> Option<Runtime> {
    println!("{place:?}");
    let (before, handle) = (panics::count(), home.handle().clone());
    let (mut home, mut program) = (Some(home), Some(program));
    if place == Place::During {
        handle.spawn(program.take().unwrap());
    }
    home.take_if(|_| !matches!(place, Place::Inside | Place::Outside));
    let other = runtime(false);
    let _entered = match place {
        Place::Inside | Place::AfterButEntered => Some(handle.enter()),
        Place::AfterInAnother => Some(other.enter()),
        Place::Outside | Place::During | Place::After => None,
    };
    drop(program);
    assert_eq!(panics::count(), before, "{place:?}");
    home
}

/// Polls the programs until the condition holds.
async fn run_until(programs: &mut [Program], condition: impl Fn() -> bool) {
    let holds = async {
        while !condition() {
            sleep(HANDOVER).await;
        }
    };
    tokio::select! {
        _ = future::select_all(programs) => panic!("nobody stops a program"),
        held = timeout(PATIENCE, holds) => held.unwrap(),
    }
}

/// Its sink needs the runtime, like that of a client whose calls have a timeout.
fn with_timeouts<K: Kind>(port: Port<Id<K>, Message<K>>) -> AnyTransport<K> {
    let send = |item| timeout(SECOND, future::ready(item)).map(|it| Ok(it.unwrap()));
    Box::new(Box::pin(port.with(send)))
}

fn program<K: Kind>(is_over: bool, node: K::Node, transport: AnyTransport<K>) -> Program {
    if is_over {
        return Over::new(node, transport).count().map(drop).boxed();
    }
    let node = StopOn::new(node, future::pending::<()>());
    let (to_peers, from_peers) = Adapter::new(&node, transport).split();
    let (to_node, from_node) = node.split();
    let both = future::try_join(from_node.forward(to_peers), from_peers.forward(to_node));
    both.map(drop).boxed()
}

pub(super) fn no_drop_panics<K: Kind>() {
    for place in PLACES {
        for (is_over, is_leader) in [(true, true), (true, false), (false, true)] {
            drop_a_node::<K>(is_over, place, is_leader);
        }
    }
}

fn drop_a_node<K: Kind>(is_over: bool, place: Place, is_leader: bool) {
    let home = runtime(true);
    let (mut views, mut programs) = home.block_on(async {
        let nodes = K::cluster();
        let ports = Port::connect(nodes.each_ref().map(|(id, _)| id.clone()));
        let (mut views, mut programs) = (Vec::new(), Vec::new());
        for ((_, mut node), port) in nodes.into_iter().zip(ports) {
            views.push(K::leadership(&mut node));
            programs.push(program::<K>(is_over, node, with_timeouts::<K>(port)));
        }
        run_until(&mut programs, || views.iter().any(Leadership::is_leader)).await;
        let _ = timeout(2 * SECOND, future::select_all(&mut programs)).await;
        (views, programs)
    });
    let at = {
        let _entered = home.enter();
        views.iter().position(|it| it.is_leader() == is_leader)
    };
    let (view, program) = (views.remove(at.unwrap()), programs.remove(at.unwrap()));
    let Some(home) = drop_at(place, program, home) else {
        return;
    };
    home.block_on(async {
        assert!(!view.is_leader());
        let _ = timeout(HANDOVER, future::select_all(&mut programs)).await;
        let has_leader = views.iter().any(Leadership::is_leader);
        assert!(has_leader || !is_over, "`Over` hands over: {place:?}");
    });
}

/// A replica with a job, two nodes over meshes, and a transport from an acceptor and a dialer.
async fn programs_with_sockets(folder: &Folder) -> Vec<Program> {
    let config = ReplicaConfig::new("orders", ["a=127.0.0.1:7000"], &**folder);
    let replica = Replica::new(config.id("a").listen("127.0.0.1:0")).unwrap();
    let elected = replica.leadership();
    let job = elected.each(async |mut term| while term.tick(SECOND).await {});
    let replica = replica.run(job, future::pending::<()>());
    let mut programs = vec![replica.map(drop).boxed()];

    let mesh = |id| Mesh::builder("", id).listen("127.0.0.1:0").build().unwrap();
    let mut meshes = [1_u64, 2].map(mesh);
    let peers = [1, 2].map(|id| (id, meshes[id as usize - 1].local_addr().unwrap()));
    meshes.iter_mut().for_each(|mesh| mesh.set_peers(peers));
    let node = |id| TinyRaft::new(Config::with_id(id, [1_u64, 2]).unwrap()).unwrap();
    let mut views = Vec::new();
    for (id, mesh) in (1..).zip(meshes) {
        let node = node(id);
        views.push(node.leadership());
        programs.push(node.over(mesh).count().map(drop).boxed());
    }

    let greet = |socket| async {
        let greeted = Hello::new("", 1_u64).handshake(socket).await;
        greeted.map(|(peer, framed)| (peer, framed.map_codec(FrameCodec::new)))
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let dialed = Dialer::new(move |_, socket| greet(socket));
    let dialed = dialed.peers([(2, silent.local_addr().unwrap())]);
    let connections = stream::select(Acceptor::new(listener, greet), dialed);
    let over = node(1).over(Router::from_connections(connections));
    programs.push(over.count().map(|_| drop(silent)).boxed());

    let all_lead = || elected.is_leader() && views.iter().any(Leadership::is_leader);
    run_until(&mut programs, all_lead).await;
    programs
}

#[test]
fn no_drop_of_a_program_with_sockets_panics() {
    for place in PLACES {
        let (home, folder) = (runtime(false), Folder::new());
        let programs = home.block_on(programs_with_sockets(&folder));
        drop_at(place, future::join_all(programs).map(drop).boxed(), home);
    }
}
