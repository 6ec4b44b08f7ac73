//! `RemoteClient::changes`, over real sockets.

use std::collections::HashMap;
use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use example_support::reserved_port::ReservedPort;
use futures::future::{AbortHandle, Abortable, join_all};
use futures::{Stream, StreamExt, poll};
use serde::{Deserialize, Serialize};
use streamraft::ReplicaConfig;
use streamraft::replicated::{
    Queryable, RemoteClient, Replicated, ReplicatedHandle, RequestError, StateMachine,
};
use support::folder::Folder;
use support::program::in_own_process;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, timeout};

use super::clients::serving;
use super::nodes::{CLIENT_SECRET, PATIENCE, Running, alone, cluster, stop_all};
use super::samples::during;
use super::samples::socket::Socket;
use super::{Bank, deposit};
use crate::ms;

static RUNS: AtomicU32 = AtomicU32::new(0);

/// While the flag is set, this replica cannot finish a snapshot or a digest.
#[derive(Default, Serialize, Deserialize)]
struct Counter(u32, #[serde(skip)] Arc<AtomicBool>);

impl StateMachine for Counter {
    type Command = u32;
    type Answer = ();

    fn apply(&mut self, count: u32, _: u32) {
        self.0 = count;
    }

    fn cheap_copy(&self) -> Option<Self> {
        while self.1.load(SeqCst) {
            std::thread::sleep(ms(1));
        }
        None
    }
}

#[derive(Serialize, Deserialize)]
enum Query {
    Count,
    /// The count's tens, under this many keys.
    Tens(u32),
    Slow(Duration),
    PanicsAt(u32),
    Padded(String),
}

type Reply = HashMap<u32, u32>;

impl Queryable for Counter {
    type Query = Query;
    type Reply = Reply;

    fn query(&self, query: Query) -> Reply {
        RUNS.fetch_add(1, SeqCst);
        match query {
            Query::Tens(keys) => return (0..keys).map(|key| (key, self.0 / 10)).collect(),
            Query::Slow(time) => std::thread::sleep(time),
            Query::PanicsAt(count) => assert_ne!(self.0, count, "the test wants it"),
            Query::Count | Query::Padded(_) => {}
        }
        Reply::from([(0, self.0)])
    }
}

fn client<T: StateMachine>(addresses: &[SocketAddr]) -> RemoteClient<T> {
    let addresses = addresses.iter().map(ToString::to_string);
    let client = RemoteClient::new("bank", addresses, CLIENT_SECRET);
    client.unwrap().with_timeout(PATIENCE)
}

async fn next<R>(stream: &mut (impl Stream<Item = R> + Unpin)) -> R {
    timeout(PATIENCE, stream.next()).await.unwrap().unwrap()
}

async fn next_count(stream: &mut (impl Stream<Item = Result<Reply, RequestError>> + Unpin)) -> u32 {
    next(stream).await.unwrap()[&0]
}

async fn with_counter(story: impl AsyncFnOnce(SocketAddr, ReplicatedHandle<Counter>)) {
    let folder = Folder::new();
    let node = Replicated::<Counter>::new(alone(&folder)).unwrap();
    let node = node.serve_clients("127.0.0.1:0", CLIENT_SECRET).unwrap();
    let (address, handle) = (node.client_addr().unwrap(), node.handle());
    during([node.serve_queries()], async {
        handle.caught_up().await.unwrap();
        story(address, handle.with_timeout(PATIENCE)).await;
    })
    .await;
}

#[tokio::test]
async fn a_watcher_gets_the_current_reply_and_then_only_changes() {
    if !in_own_process(256) {
        return;
    }
    with_counter(async |address, counter| {
        counter.write(10).await.unwrap();
        let mut tens = client::<Counter>(&[address]).changes(Query::Tens(20));
        assert_eq!(next_count(&mut tens).await, 1);
        // These writes change only the order of the map. The second wait spans several polls.
        for (count, wait) in [(11, 100), (12, 2_500)] {
            counter.write(count).await.unwrap();
            assert!(timeout(ms(wait), tens.next()).await.is_err());
        }
        let (reply, _) = tokio::join!(next_count(&mut tens), counter.write(20));
        assert_eq!(reply, 2);
        for count in [30, 40, 50] {
            counter.write(count).await.unwrap();
        }
        sleep(ms(2)).await;
        assert_eq!(next_count(&mut tens).await, 5, "a slow consumer skips");
    })
    .await;
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_watcher_learns_of_an_outage_and_never_goes_back() {
    if !in_own_process(256) {
        return;
    }
    support::clock::ignore_stalls();
    let (folder, ports) = (
        Folder::new(),
        [(); 3].map(|()| ReservedPort::new().unwrap()),
    );
    let (configs, _ports) = cluster(&folder);
    let start = |at: usize| {
        let node = Replicated::<Bank>::new(configs[at].clone()).unwrap();
        let node = node.serve_clients(&ports[at].address().to_string(), CLIENT_SECRET);
        Running::new(node.unwrap().serve_queries())
    };
    let [a, b, behind] = [0, 1, 2].map(start);
    behind.bank.write(deposit(1)).await.unwrap();
    support::until_async(PATIENCE, async || behind.bank.is_ready()).await;
    let addresses = [&a, &behind].map(|it| it.client_addr.unwrap());
    behind.stop().await;
    a.bank.write(deposit(1)).await.unwrap();
    let bank = client::<Bank>(&addresses).with_timeout(ms(500));
    let mut balances = bank.changes("alice".into());
    while next(&mut balances).await != Ok(Some(2)) {}

    stop_all([a, b]).await;
    let behind = start(2);
    assert_eq!(behind.bank.read_stale(Bank::total).await, Ok(1));
    for _ in 0..2 {
        let outage = next(&mut balances).await;
        assert!(
            matches!(outage, Err(RequestError::Unavailable(_))),
            "{outage:?}"
        );
    }
    let b = start(1);
    let mut replies = balances.filter_map(|it| std::future::ready(it.ok()));
    assert_eq!(next(&mut replies).await, Some(2), "the end of the outage");
    stop_all([b, behind]).await;
}

#[tokio::test]
async fn clients_move_to_other_nodes_before_a_stopping_node_has_stored_its_state() {
    if !in_own_process(256) {
        return;
    }
    let folder = Folder::new();
    let (configs, _ports) = cluster(&folder);
    let [first, b, c] = configs.map(|config| {
        let node = Replicated::<Counter>::new(config).unwrap().serve_queries();
        node.serve_clients("127.0.0.1:0", CLIENT_SECRET).unwrap()
    });
    let counter = first.handle().with_timeout(PATIENCE);
    let client = client::<Counter>(&[&first, &b, &c].map(|it| it.client_addr().unwrap()));
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let first = tokio::spawn(first.run(pending::<()>(), stopped));
    during([b, c], async {
        let mut counts = client.changes(Query::Count);
        counter.write(1).await.unwrap();
        while next_count(&mut counts).await != 1 {}
        let is_held = counter.read(|it| Arc::clone(&it.1)).await.unwrap();
        is_held.store(true, SeqCst);
        drop(stop);
        support::until_async(PATIENCE, async || !counter.is_caught_up()).await;
        client.write(2).await.unwrap();
        assert_eq!(next_count(&mut counts).await, 2);
        is_held.store(false, SeqCst);
        first.await.unwrap().unwrap();
    })
    .await;
}

/// Relays one connection. After the abort, it keeps both sockets open, as a frozen process does.
async fn freezable(node: SocketAddr) -> (SocketAddr, AbortHandle) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, (freeze, frozen)) = (listener.local_addr().unwrap(), AbortHandle::new_pair());
    tokio::spawn(async move {
        let mut near = listener.accept().await.unwrap().0;
        let mut far = TcpStream::connect(node).await.unwrap();
        let _ = Abortable::new(tokio::io::copy_bidirectional(&mut near, &mut far), frozen).await;
        pending::<()>().await;
    });
    (address, freeze)
}

#[tokio::test]
async fn a_watcher_leaves_a_frozen_node_without_an_error() {
    if !in_own_process(256) {
        return;
    }
    support::clock::ignore_stalls();
    with_counter(async |address, counter| {
        let (relay, freeze) = freezable(address).await;
        let mut counts = client::<Counter>(&[relay, address]).changes(Query::Count);
        assert_eq!(next_count(&mut counts).await, 0);
        freeze.abort();
        counter.write(1).await.unwrap();
        assert_eq!(next_count(&mut counts).await, 1);
    })
    .await;
}

#[tokio::test]
async fn a_watcher_leaves_a_node_that_is_cut_off_from_its_peers() {
    if !in_own_process(256) {
        return;
    }
    let folder = Folder::new();
    let ([a, b, c], _ports) = cluster(&folder);
    let node = |config: &ReplicaConfig| serving(config).serve_queries();
    let (mut cut_off, others) = (node(&a), [&b, &c].map(|it| Running::new(node(it))));
    let addresses = [cut_off.client_addr(), others[0].client_addr].map(Option::unwrap);
    let mut balances = client::<Bank>(&addresses).changes("alice".into());
    let handle = cut_off.handle();
    let start = async {
        let is_ready = async || handle.is_ready() && others.iter().all(|it| it.bank.is_ready());
        support::until_async(PATIENCE, is_ready).await;
        next(&mut balances).await
    };
    tokio::select! {
        first = start => assert_eq!(first, Ok(None)),
        _ = cut_off.by_ref().count() => unreachable!(),
    }
    // From now on, the node hears no peer, but its thread for clients still responds.
    others[0].bank.write(deposit(1)).await.unwrap();
    assert_eq!(next(&mut balances).await, Ok(Some(1)));
    stop_all(others).await;
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn parked_watchers_run_no_queries_and_hold_up_no_write() {
    if !in_own_process(256) {
        return;
    }
    support::clock::ignore_stalls();
    with_counter(async |address, _| {
        let counter = client::<Counter>(&[address]);
        // More than the client's lanes, with replies that count as large.
        let mut all = Vec::from_iter((0..20).map(|_| counter.changes(Query::Tens(20_000))));
        for tens in &mut all {
            assert_eq!(next_count(tens).await, 0);
        }
        for tens in &mut all {
            assert!(poll!(tens.next()).is_pending());
        }
        let runs = RUNS.load(SeqCst);
        for count in 1..=100 {
            counter.write(10 * count).await.unwrap();
        }
        // A poll can run the query when it arrives, and at the change that ends it.
        assert!(RUNS.load(SeqCst) - runs <= 2 * 20);
        for tens in &mut all {
            let first = next_count(tens).await;
            assert!(first == 100 || next_count(tens).await == 100, "{first}");
        }
    })
    .await;
}

#[cfg(unix)] // Only Unix has a limit of open files. With 256 of them, a node takes 48 watchers.
#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_crowd_of_watchers_leaves_connections_for_writes() {
    if !in_own_process(256) {
        return;
    }
    support::clock::ignore_stalls();
    with_counter(async |address, _| {
        let counter = client::<Counter>(&[address]);
        let impatient = counter.with_timeout(ms(100));
        let mut crowd =
            futures::stream::select_all((0..80).map(|_| impatient.changes(Query::Count)));
        let is_full = |it: &RequestError| it.to_string().contains("already has 48 watchers");
        while !next(&mut crowd).await.is_err_and(|it| is_full(&it)) {}
        let watching = async { while !next(&mut crowd).await.is_ok_and(|it| it[&0] == 7) {} };
        let ((), written) = tokio::join!(watching, counter.write(7));
        written.unwrap();
    })
    .await;
}

#[tokio::test]
async fn a_query_that_is_slower_than_a_poll_reaches_its_watchers() {
    if !in_own_process(256) {
        return;
    }
    with_counter(async |address, counter| {
        let client = client::<Counter>(&[address]);
        let mut all = [(); 2].map(|()| client.changes(Query::Slow(ms(2_500))));
        assert_eq!(join_all(all.each_mut().map(next_count)).await, [0, 0]);
        let writes = async {
            for count in 1..u32::MAX {
                counter.write(count).await.unwrap();
                sleep(ms(10)).await;
            }
        };
        tokio::select! {
            count = next_count(&mut all[0]) => assert!(count > 0),
            () = writes => {}
        }
    })
    .await;
}

#[tokio::test]
async fn a_refused_query_yields_its_cause_and_disturbs_no_other() {
    if !in_own_process(256) {
        return;
    }
    with_counter(async |address, counter| {
        let client = client::<Counter>(&[address]);
        let mut long = client.changes(Query::Padded("x".repeat(64 << 10)));
        let error = next(&mut long).await.unwrap_err().to_string();
        assert!(error.contains("the limit is 65536 bytes"), "{error}");

        let [mut panics, mut counts] =
            [Query::PanicsAt(1), Query::Count].map(|it| client.changes(it));
        assert_eq!(next_count(&mut panics).await, 0);
        counter.write(1).await.unwrap();
        let (error, count) = tokio::join!(next(&mut panics), next_count(&mut counts));
        let panicked = RequestError::Invalid("the query panicked".to_owned());
        assert_eq!((error, count), (Err(panicked), 1));
        counter.write(0).await.unwrap();
        assert_eq!(next_count(&mut panics).await, 0);
    })
    .await;

    let folder = Folder::new();
    let node = Running::new(serving(&alone(&folder)));
    let mut balances = client::<Bank>(&[node.client_addr.unwrap()]).changes("alice".into());
    let error = next(&mut balances).await.unwrap_err().to_string();
    assert!(error.contains("`Replicated::serve_queries`"), "{error}");

    let other_folder = Folder::new();
    let updated = Running::new(serving(&alone(&other_folder)).serve_queries());
    let both = client::<Bank>(&[&node, &updated].map(|it| it.client_addr.unwrap()));
    assert_eq!(next(&mut both.changes("alice".into())).await, Ok(None));
    stop_all([node, updated]).await;
}

const WATCH: u8 = 5;
const FOLLOW: u8 = 9;

/// The variant, the query `Count`, and the tag of the reply that the client has.
fn poll_request(variant: u8, seen: Option<u64>) -> Vec<u8> {
    postcard::to_vec(&(variant, &b"\xa5Count"[..], seen)).unwrap()
}

/// The reply in a node's next response, without its tag.
async fn receive_reply(node: &mut Socket) -> Option<Vec<u8>> {
    type Response = (String, Option<String>, Result<Option<Vec<u8>>, ()>);
    let (.., reply): Response = postcard::from_bytes(&node.receive().await).unwrap();
    reply.unwrap().map(|it| it[..it.len() - 8].to_vec())
}

#[tokio::test]
async fn one_poll_gets_several_changes_but_at_most_sixteen() {
    if !in_own_process(256) {
        return;
    }
    with_counter(async |address, counter| {
        let (mut node, deadline) = (Socket::dial(address).await, Instant::now() + PATIENCE);
        let mut replies = 0;
        // On a loaded machine, the poll's time can run out first.
        while replies < 2 && Instant::now() < deadline {
            replies = 0;
            counter.write(0).await.unwrap();
            node.send_request(&poll_request(FOLLOW, None)).await;
            while let Some(reply) = receive_reply(&mut node).await {
                assert_eq!(reply, [0x81, 0, replies]);
                replies += 1;
                counter.write(replies.into()).await.unwrap();
            }
        }
        assert!((2..=16).contains(&replies), "{replies}");
    })
    .await;
}

#[tokio::test]
async fn quick_and_slow_consumers_follow_a_stream_of_writes() {
    if !in_own_process(256) {
        return;
    }
    support::clock::ignore_stalls();
    with_counter(async |address, counter| {
        let follow = async |pause: Option<Duration>| {
            let mut counts = client::<Counter>(&[address]).changes(Query::Count);
            let mut last = next_count(&mut counts).await;
            while last < 100 {
                let mut oldest = last + 1;
                if let Some(pause) = pause {
                    sleep(pause).await;
                    oldest = oldest.max(counter.read(|it| it.0).await.unwrap());
                }
                last = next_count(&mut counts).await;
                assert!(last >= oldest, "{last} is older than {oldest}");
            }
        };
        let writes = async {
            for count in 1..=100 {
                counter.write(count).await.unwrap();
                sleep(ms(1)).await;
            }
        };
        let pauses = [None, Some(ms(10)), Some(ms(1_100))];
        tokio::join!(join_all(pauses.map(follow)), writes);
    })
    .await;
}

#[tokio::test]
async fn polls_and_their_responses_keep_their_format() {
    if !in_own_process(256) {
        return;
    }
    with_counter(async |address, _| {
        let mut node = Socket::dial(address).await;
        let poll = |seen| poll_request(WATCH, seen);
        node.send_request(&poll(None)).await;
        let changed = node.receive().await;
        let tag = u64::from_le_bytes(*changed.last_chunk().unwrap());
        node.send_request(&poll(Some(tag))).await;
        let exchanges = [poll(None), changed, poll(Some(tag)), node.receive().await];
        support::sample::assert_sample("payloads/watch.hex", &exchanges.concat());

        let follow = poll_request(FOLLOW, None);
        node.send_request(&follow).await;
        let exchange = [follow, node.receive().await, node.receive().await];
        support::sample::assert_sample("payloads/follow.hex", &exchange.concat());
    })
    .await;
}
