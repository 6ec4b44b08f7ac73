//! A `RemoteClient` waits for a slow node, and avoids a dead one. Only the tests advance the client's clock.

use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};

use serde::{Deserialize, Serialize};
use streamraft::ReplicaConfig;
use streamraft::replicated::{Queryable, RemoteClient, Replicated, RequestError, StateMachine};
use support::folder::Folder;
use support::program::in_own_process;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{spawn_blocking, yield_now};
use tokio::time::{Instant, advance};

use super::nodes::{CLIENT_SECRET, PATIENCE, alone, cluster};
use super::samples::during;
use super::samples::socket::Socket;
use crate::ms;

static QUERIES: AtomicU32 = AtomicU32::new(0);
static IS_RELEASED: AtomicBool = AtomicBool::new(false);

#[derive(Default, Serialize, Deserialize)]
struct Report;

impl StateMachine for Report {
    type Command = ();
    type Answer = ();

    fn apply(&mut self, (): (), _: u32) {}
}

/// The query that blocks until the test releases it.
const SLOW: usize = 0;

impl Queryable for Report {
    /// The length of the reply.
    type Query = usize;
    type Reply = String;

    fn query(&self, len: usize) -> String {
        QUERIES.fetch_add(1, SeqCst);
        while len == SLOW && !IS_RELEASED.load(SeqCst) {
            std::thread::sleep(ms(10));
        }
        "x".repeat(len)
    }
}

fn client<const N: usize>(addresses: [SocketAddr; N]) -> RemoteClient<Report> {
    let client = RemoteClient::new("bank", addresses.map(|it| it.to_string()), CLIENT_SECRET);
    client.unwrap().with_timeout(PATIENCE)
}

/// Runs a story on a paused clock, which blocking work keeps from advancing by itself.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn on_manual_clock(story: impl Future<Output = ()>) {
    let (_running, ended) = std::sync::mpsc::channel::<()>();
    tokio::select! {
        () = story => {}
        _ = spawn_blocking(move || ended.recv_timeout(PATIENCE / 2)) => panic!("the story is stuck"),
    }
}

async fn real_pause(millis: u64) {
    let pause = spawn_blocking(move || std::thread::sleep(ms(millis)));
    pause.await.unwrap();
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        real_pause(10).await;
    }
}

async fn with_node(config: ReplicaConfig, story: impl AsyncFnOnce(SocketAddr) + Send + 'static) {
    let node = Replicated::<Report>::new(config).unwrap().serve_queries();
    let node = node.serve_clients("127.0.0.1:0", CLIENT_SECRET).unwrap();
    let address = node.client_addr().unwrap();
    let story = spawn_blocking(move || on_manual_clock(story(address)));
    during([node], async { story.await.unwrap() }).await;
}

/// Relays one connection. Each part that the node sends takes 200 ms on the client's clock.
async fn slow_link(node: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (near, far) = (listener.accept().await?.0, TcpStream::connect(node).await?);
        near.set_nodelay(true)?;
        let (mut near, mut far) = (near.into_split(), far.into_split());
        tokio::spawn(async move { tokio::io::copy(&mut near.0, &mut far.1).await });
        let mut part = vec![0; 32 << 10];
        while let len @ 1.. = far.0.read(&mut part).await? {
            advance(ms(200)).await;
            near.1.write_all(&part[..len]).await?;
            real_pause(1).await;
        }
        io::Result::Ok(())
    });
    address
}

#[tokio::test]
async fn a_slow_query_runs_once_and_blocks_no_other_client() {
    if !in_own_process(256) {
        return;
    }
    let folder = Folder::new();
    with_node(alone(&folder), async |node| {
        let slow = client([slow_link(node).await]);
        let (reply, ()) = tokio::join!(slow.read(SLOW), async {
            until(|| QUERIES.load(SeqCst) == 1).await;
            let began = Instant::now();
            until(|| began.elapsed() > ms(1_100)).await;
            assert_eq!(QUERIES.load(SeqCst), 1);
            let mut other = Socket::dial(node).await;
            other.send_request(&read_request(3)).await;
            assert!(other.receive().await.windows(3).any(|it| it == b"xxx"));
            IS_RELEASED.store(true, SeqCst);
        });
        assert_eq!((reply, QUERIES.load(SeqCst)), (Ok(String::new()), 2));
    })
    .await;
}

#[tokio::test]
async fn a_query_that_waits_for_its_turn_is_answered_before_the_first_write() {
    if !in_own_process(256) {
        return;
    }
    let folder = Folder::new();
    with_node(alone(&folder), async |node| {
        let mut sockets = Vec::new();
        for _ in 0..9 {
            let mut socket = Socket::dial(node).await;
            socket.send_request(&read_request(SLOW)).await;
            sockets.push(socket);
        }
        until(|| QUERIES.load(SeqCst) == 8).await;
        real_pause(100).await;
        IS_RELEASED.store(true, SeqCst);
        for socket in &mut sockets {
            socket.receive().await;
        }
        assert_eq!(QUERIES.load(SeqCst), 9);
    })
    .await;
}

/// Makes the limit of threads apply to this thread and to those that it starts. It does not apply to a privileged user.
#[cfg(target_os = "linux")]
fn drop_privileges() {
    use rustix::thread::{CapabilitySet, Uid, capabilities, set_capabilities, set_thread_res_uid};

    // The effective user stays, so files remain accessible. This fails if the user is not root.
    let _ = set_thread_res_uid(Uid::from_raw(65_534), Uid::ROOT, Uid::ROOT);
    let mut sets = capabilities(None).unwrap();
    sets.effective -= CapabilitySet::SYS_ADMIN | CapabilitySet::SYS_RESOURCE;
    set_capabilities(None, sets).unwrap();
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_node_that_cannot_start_a_thread_still_answers_queries() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    if !in_own_process(256) {
        return;
    }
    drop_privileges();
    let log = support::traces::listen_everywhere(tracing::Level::WARN);
    let folder = Folder::new();
    let node = Replicated::<Report>::new(alone(&folder)).unwrap();
    let node = node.serve_queries();
    let node = node.serve_clients("127.0.0.1:0", CLIENT_SECRET).unwrap();
    let client = client([node.client_addr().unwrap()]);
    during([node], async {
        client.write(()).await.unwrap();
        let (limit, current) = (getrlimit(Resource::Nproc), Some(0));
        setrlimit(Resource::Nproc, Rlimit { current, ..limit }).unwrap();
        let is_limited = std::thread::Builder::new().spawn(|| ()).is_err();
        if !is_limited {
            support::prerequisites::skip("nproc", "this system ignores the limit of threads");
        }
        let replies = [client.read(1).await, client.read(1).await];
        setrlimit(Resource::Nproc, limit).unwrap();
        assert_eq!(replies.map(Result::unwrap), ["x", "x"]);
        let warnings = log.count("cannot start a thread for a query");
        assert_eq!(warnings, usize::from(is_limited));
        assert_eq!(client.read(2).await.unwrap(), "xx");
    })
    .await;
}

fn read_request(len: usize) -> [u8; 3] {
    [2, 1, len.try_into().unwrap()]
}

#[tokio::test]
async fn a_large_reply_on_a_slow_link_is_sent_once() {
    if !in_own_process(256) {
        return;
    }
    let folder = Folder::new();
    with_node(alone(&folder), async |node| {
        let began = Instant::now();
        let reply = client([slow_link(node).await]).read(1 << 20).await;
        assert_eq!((reply.unwrap().len(), QUERIES.load(SeqCst)), (1 << 20, 1));
        assert!(began.elapsed() > ms(5_000));
    })
    .await;
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn more_large_queries_than_connections_leave_room_for_small_requests() {
    // On Linux, the node is then full with 72 connections.
    if !in_own_process(256) {
        return;
    }
    let log = support::traces::listen_everywhere(tracing::Level::WARN);
    let folder = Folder::new();
    with_node(alone(&folder), async move |node| {
        let mut stalled = Vec::new();
        for count in 1..=80 {
            let mut socket = Socket::dial(node).await;
            // Asks for 8 MiB, which is more than the kernel buffers.
            socket.send_request(&[2, 5, 0xce, 0, 0x80, 0, 0]).await;
            stalled.push(socket);
            until(|| QUERIES.load(SeqCst) >= count.min(20)).await;
            real_pause(20).await;
        }
        let small = client([node]);
        assert_eq!(log.count("refused a client"), 0);
        assert_eq!(small.read(1).await.unwrap(), "x");
        small.write(()).await.unwrap();
    })
    .await;
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_reply_of_the_largest_size_is_sent() {
    let folder = Folder::new();
    with_node(alone(&folder), async |node| {
        let largest = (64 << 20) - 5;
        assert_eq!(client([node]).read(largest).await.unwrap().len(), largest);
    })
    .await;
}

#[tokio::test]
async fn a_node_without_a_majority_does_not_keep_its_clients_waiting() {
    if !in_own_process(256) {
        return;
    }
    let folder = Folder::new();
    let ([config, ..], _ports) = cluster(&folder);
    with_node(config, async |node| {
        let (log, _guard) = support::traces::listen(tracing::Level::DEBUG);
        tokio::spawn(async move { client([node]).read(1).await });
        let began = Instant::now();
        while log.count("the node did not respond") == 0 {
            assert!(began.elapsed() < ms(3_000));
            real_pause(300).await;
            advance(ms(500)).await;
            yield_now().await;
        }
    })
    .await;
}

/// Answers the requests for the rules as the node `id`, with the number `id`, and names node 0 as the leader.
async fn serve(mut socket: Socket, id: u8) {
    let rules = Ok::<_, RequestError>(Some(vec![id, 0, 0, 0]));
    let response = postcard::to_vec(&(id.to_string(), Some("0"), rules)).unwrap();
    while socket.try_receive().await.is_some() {
        socket.send(&response).await;
    }
}

#[test]
fn an_unreachable_leader_is_avoided_for_a_growing_time_and_used_again_when_it_is_back() {
    on_manual_clock(async {
        let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (leader, follower) = (bind().await, bind().await);
        let client = client([&leader, &follower].map(|it| it.local_addr().unwrap()));
        let (began, attempts) = (Instant::now(), RefCell::new(Vec::new()));
        let is_back = Cell::new(false);
        let lead = async {
            serve(Socket::accept(&leader).await, 0).await;
            while attempts.borrow().len() < 4 {
                leader.accept().await.unwrap();
                attempts.borrow_mut().push(began.elapsed().as_secs());
            }
            let socket = Socket::accept(&leader).await;
            is_back.set(true);
            serve(socket, 0).await;
        };
        tokio::spawn(async move {
            loop {
                serve(Socket::accept(&follower).await, 1).await;
            }
        });
        let ask = async {
            assert_eq!(client.rules().await, Ok(0));
            client.close().await.unwrap();
            while !is_back.get() {
                client.rules().await.unwrap();
                advance(ms(1_000)).await;
            }
            assert_eq!(client.rules().await, Ok(0));
            client.close().await.unwrap();
        };
        tokio::join!(lead, ask);
        assert_eq!(attempts.take(), [0, 3, 8, 17]);
    });
}
