//! More clients than a node has connections, and the sessions that clients leave behind.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::FutureExt;
use futures::future::{Either, select, try_join_all};
use serde::{Deserialize, Serialize, Serializer};
use streamraft::replicated::{
    RemoteClient, Replicated, ReplicatedHandle, RequestError, StateMachine,
};
use support::folder::Folder;
use support::program::in_own_process;
use tokio::net::TcpListener;
use tokio::task::unconstrained;

use super::nodes::{CLIENT_SECRET, PATIENCE, alone};
use super::samples::during;
use super::samples::socket::Socket;
use crate::ms;

/// Counts its commands. Each answer has the count, and as many bytes as the command asks for.
#[derive(Default, Serialize, Deserialize)]
struct Counter(u64);

impl StateMachine for Counter {
    type Command = usize;
    type Answer = (u64, String);

    fn apply(&mut self, len: usize, _: u32) -> (u64, String) {
        self.0 += 1;
        (self.0, "x".repeat(len))
    }
}

/// The length of an answer that a backup cannot hide.
const LARGE: usize = 10_000;

fn client<T: StateMachine>(address: SocketAddr) -> RemoteClient<T> {
    let client = RemoteClient::new("bank", [address.to_string()], CLIENT_SECRET);
    client.unwrap().with_timeout(PATIENCE)
}

async fn with_node(
    folder: &Folder,
    story: impl AsyncFnOnce(SocketAddr, ReplicatedHandle<Counter>),
) {
    let node = Replicated::<Counter>::new(alone(folder)).unwrap();
    let node = node.serve_clients("127.0.0.1:0", CLIENT_SECRET).unwrap();
    let (address, handle) = (node.client_addr().unwrap(), node.handle());
    during([node], async {
        handle.caught_up().await.unwrap();
        story(address, handle.with_timeout(PATIENCE)).await;
    })
    .await;
}

/// How many large answers the state holds.
async fn stored_answers(folder: &Folder, handle: &ReplicatedHandle<Counter>) -> usize {
    let file = folder.join("backup");
    handle.backup(&file).await.unwrap();
    std::fs::read(file).unwrap().len() / LARGE
}

type Outcome = Result<Option<Vec<u8>>, RequestError>;

impl Socket {
    async fn respond(&mut self, outcome: Outcome) {
        let bytes = postcard::to_vec(&("a", Some("a"), outcome)).unwrap();
        self.send(&bytes).await;
    }
}

/// Each group of clients has a burst of writes, and keeps its connections afterwards.
async fn serve_bursts(groups: usize, clients: usize, writes: usize) {
    with_node(&Folder::new(), async |address, _| {
        let (mut all, mut counts) = (Vec::new(), Vec::new());
        for _ in 0..groups {
            let group = Vec::from_iter((0..clients).map(|_| client::<Counter>(address)));
            let burst = group.iter().flat_map(|it| (0..writes).map(|_| it.write(0)));
            // Idle connections would time out after 30 s, so the node must make room before that.
            let answers = tokio::time::timeout(ms(20_000), try_join_all(burst)).await;
            counts.extend(answers.unwrap().unwrap().into_iter().map(|it| it.0));
            all.extend(group);
        }
        // The node has closed many of these connections since.
        for client in &all {
            counts.push(client.write(0).await.unwrap().0);
        }
        counts.sort_unstable();
        let total = groups * clients * (writes + 1);
        assert_eq!(counts, Vec::from_iter(1..=total as u64));
    })
    .await;
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_thousand_clients_share_a_node() {
    // The node keeps 512 connections, and the clients need a thousand more descriptors.
    if in_own_process(2_048) {
        support::clock::ignore_stalls();
        serve_bursts(125, 8, 1).await;
    }
}

/// Only Unix has a limit of open files. With 256 of them, a node keeps 64 connections, and is full with 72.
#[cfg(unix)]
mod limit {
    use super::super::nodes::{PEERS_SECRET, cluster};
    use super::*;

    const KEPT: usize = 64;
    const FULL: usize = 72;

    /// The first two kinds of requests.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Request {
        Open,
        /// The session, the serial number and the command.
        Write(u64, u64, Vec<u8>),
    }

    impl Socket {
        async fn request(&mut self, request: &Request) {
            self.send_request(&postcard::to_vec(request).unwrap()).await;
        }

        async fn outcome(&mut self) -> Outcome {
            let response = postcard::from_bytes(&self.receive().await).unwrap();
            let (_node, _leader, outcome): (String, Option<String>, _) = response;
            outcome
        }

        async fn ask(&mut self, request: &Request) -> Outcome {
            self.request(request).await;
            self.outcome().await
        }

        async fn open_session(&mut self) -> u64 {
            let id = self.ask(&Request::Open).await.unwrap().unwrap();
            u64::from_le_bytes(id.try_into().unwrap())
        }
    }

    /// A command that asks for an empty answer.
    fn write(session: u64, serial: u64) -> Request {
        Request::Write(session, serial, vec![0])
    }

    /// Opens connections that have each had a request, which the node has refused.
    async fn connect(address: SocketAddr, count: usize) -> Vec<Socket> {
        let mut sockets = Vec::new();
        for _ in 0..count {
            let mut socket = Socket::dial(address).await;
            assert_served(&mut socket).await;
            sockets.push(socket);
        }
        sockets
    }

    async fn assert_served(socket: &mut Socket) {
        let outcome = socket.ask(&write(0, 0)).await;
        assert!(
            matches!(outcome, Err(RequestError::Invalid(_))),
            "{outcome:?}"
        );
    }

    #[tokio::test]
    #[ignore = "second level: `tests/long` runs it"]
    async fn more_clients_than_connections_are_all_served_once() {
        if in_own_process(256) {
            support::clock::ignore_stalls();
            serve_bursts(6, 1, 16).await;
        }
    }

    /// As on macOS and the BSDs.
    #[cfg(target_os = "linux")]
    #[test]
    #[ignore = "second level: `tests/long` runs it"]
    fn a_node_knows_its_limit_without_proc() {
        if !support::can_unshare("-rm mount -t tmpfs tmpfs /proc") {
            return;
        }
        let test = "a_node_is_full_only_while_its_clients_wait_and_says_so";
        let test = support::program::own_test(module_path!(), test);
        let script = "mount -t tmpfs tmpfs /proc && ulimit -n 256 && exec \"$0\" \"$@\"";
        let mut command = std::process::Command::new("unshare");
        command.args(["-rm", "sh", "-c", script]);
        command.arg(test.get_program()).args(test.get_args());
        let output = command.env(support::program::INSIDE, "1").output().unwrap();
        let has_run = String::from_utf8_lossy(&output.stdout).contains("1 passed");
        assert!(output.status.success() && has_run, "{output:?}");
    }

    #[tokio::test]
    #[ignore = "second level: `tests/long` runs it"]
    async fn a_request_that_races_with_the_close_of_its_connection_is_told_that_it_had_no_effect() {
        if !in_own_process(256) {
            return;
        }
        with_node(&Folder::new(), async |address, handle| {
            let mut oldest = Socket::dial(address).await;
            let session = oldest.open_session().await;
            let answer = oldest.ask(&write(session, 1)).await;
            let mut others = connect(address, FULL).await;
            let error = oldest.ask(&write(session, 2)).await.unwrap_err();
            assert!(matches!(error, RequestError::Unavailable(_)), "{error}");
            // A client would use the connection again if it found no further bytes.
            assert_eq!(oldest.outcome().await, Err(error));
            drop(oldest);
            // The session outlives its connection.
            let newest = others.last_mut().unwrap();
            assert_eq!(newest.ask(&write(session, 1)).await, answer);
            assert_eq!(handle.read(|it| it.0).await, Ok(1));
        })
        .await;
    }

    #[tokio::test]
    #[ignore = "second level: `tests/long` runs it"]
    async fn connections_without_the_secret_displace_nobody() {
        if !in_own_process(256) {
            return;
        }
        with_node(&Folder::new(), async |address, _| {
            let mut sockets = connect(address, KEPT).await;
            let silent = (0..40).map(|_| tokio::net::TcpStream::connect(address));
            let _silent = try_join_all(silent).await.unwrap();
            let wrong =
                RemoteClient::<Counter>::new("bank", [address.to_string()], PEERS_SECRET).unwrap();
            for _ in 0..=(FULL - KEPT) / 2 {
                wrong.with_timeout(PATIENCE).write(0).await.unwrap_err();
            }
            for socket in &mut sockets {
                assert_served(socket).await;
            }
        })
        .await;
    }

    #[tokio::test]
    #[ignore = "second level: `tests/long` runs it"]
    async fn a_node_is_full_only_while_its_clients_wait_and_says_so() {
        if !in_own_process(256) {
            return;
        }
        // One node of three answers no write.
        let folder = Folder::new();
        let ([config, ..], _ports) = cluster(&folder);
        let node = Replicated::<Counter>::new(config).unwrap();
        let node = node.serve_clients("127.0.0.1:0", CLIENT_SECRET).unwrap();
        let address = node.client_addr().unwrap();
        during([node], async {
            let mut waiting = Vec::new();
            for _ in 0..FULL {
                let mut socket = Socket::dial(address).await;
                // The node waits for the rest of this request.
                socket.write(&9_u32.to_be_bytes()).await;
                waiting.push(socket);
            }
            let error = Socket::dial(address)
                .await
                .ask(&Request::Open)
                .await
                .unwrap_err();
            assert!(
                error
                    .to_string()
                    .contains("had no effect: the node is full"),
                "{error}"
            );
            for mut socket in waiting {
                socket.write(&[0; 9]).await;
            }
            // The clients have given up, so their requests must make room.
            connect(address, KEPT).await;
        })
        .await;
    }
}

#[tokio::test]
async fn close_removes_the_answers_of_all_earlier_calls_and_fails_no_clone() {
    if !in_own_process(256) {
        return;
    }
    let folder = Folder::new();
    with_node(&folder, async |address, handle| {
        let counter = client::<Counter>(address);
        let clone = counter.clone();
        try_join_all((0..4).map(|_| counter.write(LARGE)))
            .await
            .unwrap();
        assert!(stored_answers(&folder, &handle).await > 0);
        // Some of these calls have a connection, the others wait for one, and none is polled.
        let mut parked = pin!(unconstrained(try_join_all(
            (0..20).map(|_| clone.write(LARGE))
        )));
        assert!(futures::poll!(&mut parked).is_pending());
        counter.close().await.unwrap();
        assert_eq!(stored_answers(&folder, &handle).await, 0);
        assert_eq!(parked.await.unwrap().len(), 20);

        assert_eq!(clone.write(LARGE).await.unwrap().0, 25);
        assert!(clone.close().now_or_never().is_none());
        let mut first = pin!(counter.close());
        assert!(futures::poll!(&mut first).is_pending());
        clone.close().await.unwrap();
        assert_eq!(stored_answers(&folder, &handle).await, 0);
        first.await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn restarts_leave_no_answers_of_a_nodes_own_handle() {
    if !in_own_process(256) {
        return;
    }
    let folder = Folder::new();
    for _ in 0..3 {
        with_node(&folder, async |_, handle| {
            assert_eq!(stored_answers(&folder, &handle).await, 0);
            try_join_all((0..4).map(|_| handle.write(LARGE)))
                .await
                .unwrap();
        })
        .await;
    }
}

/// Runs a client against a scripted node, on a clock that only the script advances.
async fn with_script(
    node: impl AsyncFnOnce(&mut Socket),
    story: impl AsyncFnOnce(RemoteClient<Counter>),
) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let node = async {
        let mut socket = Socket::accept(&listener).await;
        socket.receive().await;
        socket.respond(Ok(Some(7_u64.to_le_bytes().into()))).await;
        node(&mut socket).await;
        socket
    };
    let (_running, ended) = std::sync::mpsc::channel::<()>();
    let limit = tokio::task::spawn_blocking(move || ended.recv_timeout(PATIENCE / 4));
    tokio::select! {
        _ = futures::future::join(node, story(client(listener.local_addr().unwrap()))) => {}
        _ = limit => panic!("the conversation is stuck"),
    }
}

/// The one address stands for a load balancer, whose connections lead to several services.
#[tokio::test]
async fn a_client_that_another_service_refuses_opens_a_new_connection() {
    support::clock::ignore_stalls();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let counter = client::<Counter>(listener.local_addr().unwrap());
    let nodes = async {
        // More refusals than end a call if they are about the secret.
        for _ in 0..3 {
            let mut other = Socket::accept(&listener).await;
            other.receive().await;
            other
                .respond(Err(RequestError::OtherService("orders".into())))
                .await;
            assert_eq!(other.try_receive().await, None);
        }
        let mut own = Socket::accept(&listener).await;
        own.receive().await;
        own.respond(Ok(Some(3_u32.to_le_bytes().into()))).await;
        own
    };
    let ask = async { assert_eq!(counter.rules().await, Ok(3)) };
    tokio::join!(nodes, ask);
}

#[tokio::test(start_paused = true)]
async fn a_client_waits_longer_for_a_node_whose_responses_are_slow() {
    const DELAYS: [u64; 3] = [900, 1_700, 3_000];
    let node = async |socket: &mut Socket| {
        for delay in DELAYS {
            socket.receive().await;
            tokio::time::advance(ms(delay)).await;
            tokio::task::yield_now().await;
            socket.respond(Ok(Some(Vec::new()))).await;
        }
    };
    with_script(node, async |counter| {
        for _ in DELAYS {
            let error = counter.write(0).await.unwrap_err();
            assert!(
                matches!(error, RequestError::UnreadableAnswer(_)),
                "{error}"
            );
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_parked_call_does_not_make_later_calls_wait_longer_for_a_frozen_node() {
    let (log, _guard) = support::traces::listen(tracing::Level::DEBUG);
    let has_received = tokio::sync::Notify::new();
    let node = async |socket: &mut Socket| {
        socket.receive().await;
        socket.respond(Ok(Some(Vec::new()))).await;
        has_received.notify_one();
        socket.receive().await;
        has_received.notify_one();
    };
    with_script(node, async |counter| {
        // The first write is parked although its response has arrived. The second one gets no response.
        for (pause, is_answered) in [(60_000, true), (1_100, false)] {
            let mut write = pin!(counter.write(0));
            let first = select(Box::pin(has_received.notified()), &mut write).await;
            assert!(matches!(first, Either::Left(_)), "the write has ended");
            tokio::time::advance(ms(pause)).await;
            tokio::task::yield_now().await;
            assert_eq!(futures::poll!(write).is_ready(), is_answered);
        }
        assert_eq!(log.count("the node did not respond"), 1);
    })
    .await;
}

#[tokio::test]
async fn a_burst_of_callers_encodes_only_as_many_commands_as_the_client_has_connections() {
    static ENCODED: AtomicUsize = AtomicUsize::new(0);
    /// Holds whether it can be encoded.
    #[derive(Deserialize)]
    struct Counted(bool);
    impl Serialize for Counted {
        fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            ENCODED.fetch_add(1, Ordering::Relaxed);
            match self.0 {
                true => to.serialize_newtype_struct("Counted", &true),
                false => Err(serde::ser::Error::custom("the test wants it")),
            }
        }
    }
    #[derive(Default, Serialize, Deserialize)]
    struct Nothing;
    impl StateMachine for Nothing {
        type Command = Counted;
        type Answer = ();
        fn apply(&mut self, _: Counted, _: u32) {}
    }
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    for is_valid in [true, false] {
        let client = client::<Nothing>(silent.local_addr().unwrap());
        let mut writes =
            Vec::from_iter((0..1_000).map(|_| Box::pin(client.write(Counted(is_valid)))));
        writes.retain_mut(|write| write.now_or_never().is_none());
        // The checks of a command may encode it more than once.
        let encoded = ENCODED.swap(0, Ordering::Relaxed);
        assert!((16..100).contains(&encoded), "{encoded}");
    }
}
