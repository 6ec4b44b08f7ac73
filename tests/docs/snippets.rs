//! Tests the code that the README and the guide show.

use crate::read;

/// This module comes before the macro below, because its replicas are processes that really print.
#[cfg(unix)]
mod replica {
    use std::time::Duration;
    use streamraft::{Replica, ReplicaError};

    #[tokio::main]
    async fn main() -> Result<(), ReplicaError> {
        tracing_subscriber::fmt().init();
        let replica = Replica::from_env("ORDERS")?;
        let job = replica.leadership().each(async |mut term| {
            while term.tick(Duration::from_secs(1)).await {
                println!("your job, with fencing token {}", term.token().to_text());
            }
        });
        replica.run(job, Replica::stop_signal()).await
    }
    // end of the snippet

    use std::collections::BTreeMap;
    use std::env;
    use std::process::Stdio;
    use std::sync::mpsc::{Receiver, Sender, channel};

    use support::folder::Folder;
    use support::process::{Output, Process};
    use support::program::own_test;
    use support::reserved_port::ReservedPort;

    /// The limit of every wait. Nothing takes that long, even on a busy machine.
    const PATIENCE: Duration = Duration::from_secs(120);

    /// Set in the processes that run as replicas.
    const REPLICA: &str = "STREAMRAFT_TEST_REPLICA";

    /// Starts this test again as a replica, and passes on the tokens under which it works.
    fn start(id: &str, peers: &str, folder: &Folder, tokens: &Sender<(String, u64)>) -> Process {
        let mut command = own_test(module_path!(), "replicas_do_the_job_one_at_a_time");
        command
            .envs([("ORDERS_PEERS", peers), ("ORDERS_ID", id), (REPLICA, "yes")])
            .env("ORDERS_DATA_DIR", &**folder)
            .stdout(Stdio::piped());
        let mut child = Process::start(&mut command);
        let (id, tokens) = (id.to_owned(), tokens.clone());
        child.watch(move |output| {
            if let Output::Out(line) = output
                && let Some((_, token)) = line.split_once("your job, with fencing token ")
            {
                let _ = tokens.send((id.clone(), token.parse().expect("a number")));
            }
        });
        child
    }

    /// The next replica that works with a token other than this one.
    fn next(tokens: &Receiver<(String, u64)>, after: u64) -> (String, u64) {
        loop {
            let next = tokens.recv_timeout(PATIENCE).expect("somebody works");
            if next.1 != after {
                return next;
            }
        }
    }

    #[test]
    fn replicas_do_the_job_one_at_a_time() {
        if env::var_os(REPLICA).is_some() {
            return main().expect("good settings");
        }
        let ports = ["a", "b", "c"].map(|id| (id, ReservedPort::new().expect("a free port")));
        let peers = ports
            .each_ref()
            .map(|(id, port)| format!("{id}={}", port.address()));
        let folder = Folder::new();
        let (sender, tokens) = channel();
        let start = |id| start(id, &peers.join(","), &folder, &sender);
        let mut replicas: BTreeMap<_, _> = ports.iter().map(|(id, _)| (*id, start(id))).collect();
        let (first, token) = next(&tokens, 0);
        drop(replicas.remove(&*first));
        let (second, newer) = next(&tokens, token);
        assert!(second != first && newer > token);
    }
}

thread_local! {
    static PRINTED: std::cell::RefCell<Vec<String>> = const { std::cell::RefCell::new(Vec::new()) };
}

/// Records the output of the README's code, so that tests can check it.
macro_rules! println {
    ($($text:tt)*) => {
        crate::snippets::PRINTED.with_borrow_mut(|lines| lines.push(format!($($text)*)))
    };
}

/// The examples of the guide, word for word. `code_in_the_readme_and_guide_matches_the_code_tested_here` compares them.
mod over {
    use futures::TryStreamExt;
    use std::{collections::BTreeMap, error::Error, net::SocketAddr, path::Path};
    use streamraft::store::FileStore;
    use streamraft::transport::Mesh;
    use streamraft::{Config, Leadership, NodeId, TinyRaft};

    async fn run(
        me: NodeId,
        nodes: BTreeMap<NodeId, SocketAddr>, // all replicas, the same on each
        vote: &Path,                         // a file that survives restarts
        job: impl FnOnce(Leadership),        // starts your work
    ) -> Result<(), Box<dyn Error>> {
        let (store, saved) = FileStore::open(vote, me.clone(), "orders")?;
        let config = Config::with_id(me.clone(), nodes.keys().cloned())?.cluster("orders");
        let node = TinyRaft::new(config.restore(saved))?;
        let mesh = Mesh::builder("orders", me.clone())
            .listen(nodes[&me])
            .peers(nodes);
        job(node.leadership());
        let mut node = node.durable(store).over(mesh.build()?);
        while let Some(state) = node.try_next().await? {
            println!("{me}: {} in term {}", state.node_type(), state.term());
        }
        Ok(())
    }

    // end of the snippet

    use std::time::Duration;

    use futures::FutureExt;
    use futures::future::select_all;
    use streamraft::Token;
    use streamraft::store::FileStoreError;
    use tokio::sync::oneshot;
    use tokio::task::{JoinHandle, LocalSet};

    use support::folder::Folder;
    use support::reserved_port::ReservedPort;

    /// The limit of every wait. Nothing takes that long, even on a busy machine.
    const PATIENCE: Duration = Duration::from_secs(120);

    const NAMES: [&str; 3] = ["a", "b", "c"];

    /// Runs a node in its own task. Returns the task and the node's view.
    async fn start(
        me: &NodeId,
        nodes: &BTreeMap<NodeId, SocketAddr>,
        folder: &Path,
    ) -> (JoinHandle<()>, Leadership) {
        loop {
            let (give, view) = oneshot::channel();
            let (me, nodes, vote) = (me.clone(), nodes.clone(), folder.join(me.as_str()));
            let task = tokio::task::spawn_local(async move {
                let job = |view| give.send(view).expect("the test waits for it");
                let error = run(me, nodes, &vote, job)
                    .await
                    .expect_err("nobody stops it");
                let error = error.downcast::<FileStoreError>().expect("a file");
                assert!(matches!(*error, FileStoreError::Locked { .. }), "{error}");
            });
            if let Ok(view) = view.await {
                return (task, view);
            }
            // The killed node may still be writing its file, which stays locked until then.
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    async fn another(views: &BTreeMap<NodeId, Leadership>) -> (NodeId, Token) {
        let leads = views.iter().map(|(id, view)| {
            let token = view.elected();
            async move { (id.clone(), token.await) }.boxed_local()
        });
        let (leader, ..) = tokio::time::timeout(PATIENCE, select_all(leads))
            .await
            .expect("a leader");
        leader
    }

    /// Kills the leader and restarts it from its file.
    async fn story(nodes: &BTreeMap<NodeId, SocketAddr>, folder: &Path) {
        let (mut tasks, mut views) = (BTreeMap::new(), BTreeMap::new());
        for id in nodes.keys() {
            let (task, view) = start(id, nodes, folder).await;
            tasks.insert(id.clone(), task);
            views.insert(id.clone(), view);
        }
        let (first, token) = another(&views).await;

        let killed = tasks.remove(&first).expect("it runs");
        killed.abort();
        assert!(killed.await.is_err_and(|ended| ended.is_cancelled()));
        views.remove(&first);
        let (second, newer) = another(&views).await;
        assert!(second != first && newer > token);

        let (_back, mut view) = start(&first, nodes, folder).await;
        assert!(view.state().term() >= token.get(), "its file has the term");
        let follows = async {
            while view.changed().await?.leader().is_none() {}
            Some(())
        };
        let follows = tokio::time::timeout(PATIENCE, follows).await;
        assert_eq!(follows, Ok(Some(())));
        for (id, task) in tasks {
            assert!(!task.is_finished(), "{id}: a lost connection is no error");
        }
    }

    #[tokio::test]
    async fn three_nodes_over_tcp_replace_a_killed_leader_which_rejoins() {
        let folder = Folder::new();
        let ports = NAMES.map(|_| ReservedPort::new().expect("a free port"));
        let names = NAMES.map(|name| name.parse().expect("a name"));
        let addresses = ports.each_ref().map(ReservedPort::address);
        let nodes = names.into_iter().zip(addresses).collect();
        LocalSet::new().run_until(story(&nodes, &folder)).await;
        let leads = |line: &String| line.contains(": leader in term ");
        assert!(crate::snippets::PRINTED.with_borrow(|lines| lines.iter().any(leads)));
    }
}

mod forward {
    use futures::{SinkExt, StreamExt, TryStreamExt};
    use streamraft::codec::Hello;
    use streamraft::transport::Lossy;
    use streamraft::{Config, Inbound, TinyRaft};
    use tokio::io::{AsyncRead, AsyncWrite};

    type Failure = Box<dyn std::error::Error>;

    async fn run(me: &str, socket: impl AsyncRead + AsyncWrite + Unpin) -> Result<(), Failure> {
        let node = TinyRaft::new(Config::new(me, ["a", "b"])?)?;
        let (peer, connection) = Hello::new("", me.parse()?).handshake(socket).await?;
        let (to_peer, from_peer) = connection.split();
        let (to_node, from_node) = node.split();
        let outgoing = from_node
            .inspect(|item| println!("{item:?}"))
            .map(Ok)
            .forward(Lossy::new(to_peer));
        let incoming = from_peer
            .map_ok(|message| Inbound::FromNode(peer.clone(), message))
            .err_into::<Failure>()
            .forward(to_node.sink_err_into());
        tokio::select! {
            done = outgoing => Ok(done?),
            done = incoming => done, // the socket has ended: `forward` closes the node
        }
    }

    // end of the snippet

    /// The connection breaks after ten virtual seconds.
    #[tokio::test(start_paused = true)]
    async fn two_nodes_elect_a_leader_over_one_socket() {
        let (at_a, mut tap_a) = tokio::io::duplex(64);
        let (at_b, mut tap_b) = tokio::io::duplex(64);
        let ten_seconds = std::time::Duration::from_secs(10);
        let wire = async {
            let copy = tokio::io::copy_bidirectional(&mut tap_a, &mut tap_b);
            tokio::time::timeout(ten_seconds, copy)
                .await
                .expect_err("it runs until it is cut");
            drop((tap_a, tap_b));
        };
        let (a, b, ()) = tokio::join!(run("a", at_a), run("b", at_b), wire);
        a.expect("an end is no error");
        b.expect("an end is no error");
        let leads =
            |line: &String| line.contains("node_type: Leader") && line.contains("lease: Some");
        assert!(crate::snippets::PRINTED.with_borrow(|lines| lines.iter().any(leads)));
    }
}

mod select {
    use futures::{Sink, SinkExt, StreamExt, channel::mpsc::Receiver};
    use streamraft::transport::Router;
    use streamraft::{Message, MsgRouter, NodeId, TinyRaft};

    async fn serve<S: Sink<Message> + Unpin>(
        mut node: TinyRaft,
        mut router: Router<NodeId, S>, // one sink per peer
        mut inbox: Receiver<(NodeId, Message)>,
        mut work: impl FnMut(u64),
    ) {
        let mut tick = tokio::time::interval(std::time::Duration::from_millis(100));
        loop {
            tokio::select! {
                Some(item) = node.next() => {
                    if let MsgRouter::ToSelf(it) = &item { println!("{} in term {}", it.node_type(), it.term()); }
                    let Ok(()) = router.send(item).await; // never waits
                }
                Some((from, message)) = inbox.next() => node.on_receive(from, message),
                (peer, _) = router.failed() => println!("lost {peer}"), // dial it, then `insert` its new sink
                _ = tick.tick() => if node.is_leader() { work(node.state().term()) }, // with the fencing token
            }
        }
    }

    // end of the snippet

    #[tokio::test(start_paused = true)]
    async fn one_of_three_nodes_works_and_another_takes_over() {
        let worked = std::cell::RefCell::new(Vec::new());
        let [a, b, c] = super::three_nodes();
        let work = |name: &'static str| {
            let worked = &worked;
            move |token| worked.borrow_mut().push((name, token))
        };
        let seconds = std::time::Duration::from_secs;
        let a = tokio::time::timeout(seconds(5), serve(a.0, a.1, a.2, work("a")));
        let b = tokio::time::timeout(seconds(10), serve(b.0, b.1, b.2, work("b")));
        let c = tokio::time::timeout(seconds(10), serve(c.0, c.1, c.2, work("c")));
        let _ = tokio::join!(a, b, c);

        let mut terms = worked.into_inner();
        terms.dedup();
        // On a cold start, the first node by name leads. When it stops, one other node works with a newer token.
        assert_eq!(terms[0], ("a", 1));
        assert_eq!(terms.len(), 2, "{terms:?}");
        assert!(terms[1].1 > 1);
        assert!(
            crate::snippets::PRINTED
                .with_borrow(|lines| lines.contains(&"leader in term 1".to_owned()))
        );
    }
}

type Outlet = std::pin::Pin<
    Box<dyn futures::Sink<streamraft::Message, Error = futures::channel::mpsc::SendError>>,
>;
pub(crate) type Parts = (
    streamraft::TinyRaft,
    streamraft::transport::Router<streamraft::NodeId, Outlet>,
    futures::channel::mpsc::Receiver<(streamraft::NodeId, streamraft::Message)>,
);

/// Three nodes, connected by bounded channels.
pub(crate) fn three_nodes() -> [Parts; 3] {
    use futures::SinkExt;
    use streamraft::transport::Router;
    use streamraft::{Config, NodeId, TinyRaft};

    let names = ["a", "b", "c"];
    let (outlets, inboxes): (Vec<_>, Vec<_>) = names
        .iter()
        .map(|_| futures::channel::mpsc::channel(16))
        .unzip();
    let mut inboxes = inboxes.into_iter();
    names.map(|me| {
        let id = NodeId::new(me).expect("a name");
        let mut router = Router::new();
        for (peer, outlet) in names.iter().zip(&outlets).filter(|(peer, _)| **peer != me) {
            let id = id.clone();
            let outlet = outlet
                .clone()
                .with(move |message| std::future::ready(Ok((id.clone(), message))));
            let outlet: Outlet = Box::pin(outlet);
            router.insert(NodeId::new(peer).expect("a name"), outlet);
        }
        let node =
            TinyRaft::new(Config::new(me, names).expect("good names")).expect("good settings");
        (node, router, inboxes.next().expect("one a node"))
    })
}

/// The code blocks that begin with this line, without the lines that the documentation hides.
pub(crate) fn snippets(path: &str, opening: &str) -> Vec<String> {
    let text = read(path);
    let blocks = text.split("\n```").skip(1).step_by(2);
    let blocks = blocks.filter_map(|block| block.strip_prefix(opening)?.split_once('\n'));
    let shown = |block: &str| {
        let lines = block.lines().filter(|line| !line.starts_with("# "));
        lines.collect::<Vec<_>>().join("\n")
    };
    blocks.map(|(_, block)| shown(block)).collect()
}

#[test]
fn code_in_the_readme_and_guide_matches_the_code_tested_here() {
    let here = read("tests/docs/snippets.rs");
    let readme = snippets("README.md", "rust");
    assert!(readme[0].lines().count() <= 15, "the short way");
    let guide = snippets("src/guide/compose.md", "");
    assert_eq!((readme.len(), guide.len()), (1, 3));
    let names = ["replica", "over", "forward", "select"];
    for (snippet, name) in readme.iter().chain(&guide).zip(names) {
        let module = here.split(&format!("\nmod {name} {{\n")).nth(1);
        let code = module.and_then(|rest| rest.split("\n    // end of the snippet").next());
        let lines = code.expect("a module of this name").lines();
        let dedented: Vec<&str> = lines
            .map(|line| line.strip_prefix("    ").unwrap_or(line))
            .collect();
        assert_eq!(snippet.trim(), dedented.join("\n").trim(), "{name}");
    }
}
