//! `Client`, `Session` and `LeaderFinder`.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use streamraft::Config;
use streamraft::raft::{
    Client, ClientError, CompactError, LeaderFinder, LogLimits, MemoryLog, Raft, Session,
    SessionError, SessionRequest,
};
use tokio::time::{sleep, timeout};

use super::{Tasks, VIRTUAL, World, check, on_command, row};
use crate::ms;

pub(super) fn single_node(limits: LogLimits) -> Raft<MemoryLog<u64>, u64> {
    Raft::new(Config::with_id(1, [1]).unwrap(), limits, MemoryLog::new()).unwrap()
}

async fn until_leader(client: &Client<u64>) {
    while client.read().await.is_err() {
        sleep(ms(1)).await;
    }
}

/// A node with room for two proposals of [`VALUE`].
impl World for Client<u64> {
    async fn start(tasks: &mut Tasks) -> Self {
        let limits = LogLimits::default().proposal(1_000).window(2_128);
        let mut raft = single_node(limits.uncommitted(2_128));
        let client = raft.client();
        tasks.spawn(raft.applied(0).count());
        tasks.spawn(raft.count());
        until_leader(&client).await;
        client
    }

    async fn work(&self) {
        self.bulk().propose(VALUE).await.unwrap();
        let index = self.propose(VALUE).await.unwrap();
        assert!(self.read().await.unwrap() >= index);
    }
}

const VALUE: &[u8] = &[7; 1_000];

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn no_future_of_a_client_blocks_anyone() {
    let rows = [
        row("propose", 40, |client: Client<u64>| async move {
            client.propose(VALUE).await.unwrap();
        }),
        row("bulk", 40, |client: Client<u64>| async move {
            client.bulk().propose(VALUE).await.unwrap();
        }),
        row("read", 2_100, |client: Client<u64>| async move {
            client.read().await.unwrap();
        }),
        row("compact", 2_100, |client: Client<u64>| async move {
            // Only one of the calls can store this snapshot.
            assert_ne!(client.compact(1, "").await, Err(CompactError::Stopped));
        }),
    ];
    check(VIRTUAL, rows).await;
}

/// A node with a state machine, and one session that all callers share.
#[derive(Clone)]
struct InSession {
    client: Client<u64>,
    session: Arc<Mutex<Session>>,
}

impl InSession {
    fn request(&self) -> SessionRequest {
        self.session.lock().unwrap().request("count")
    }

    async fn run(&self) -> Result<Bytes, ClientError<u64>> {
        self.client.run(&self.request()).await
    }

    async fn run_remotely(&self) -> Result<Bytes, ClientError<u64>> {
        let exchange = |_, request| self.serve(request);
        finder().run(&self.request(), exchange).await
    }

    async fn serve(&self, request: Bytes) -> io::Result<Bytes> {
        Ok(self.client.serve(request, |_| "read").await)
    }
}

fn finder() -> LeaderFinder<u64> {
    LeaderFinder::new([1]).unwrap()
}

impl World for InSession {
    const HAS_COMMANDS: bool = true;

    async fn start(tasks: &mut Tasks) -> Self {
        let mut raft = single_node(LogLimits::default());
        let (_, applying) = raft.state_machine((), |(), _| {
            on_command();
            "done"
        });
        let client = raft.client();
        tasks.spawn(applying);
        tasks.spawn(raft.count());
        until_leader(&client).await;
        let session = Arc::new(Mutex::new(client.session().await.unwrap()));
        Self { client, session }
    }

    async fn work(&self) {
        assert_eq!(self.run().await.unwrap(), "done");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn no_future_of_a_session_or_a_leader_finder_blocks_anyone() {
    let rows = [
        row("Client::session", 40, |it: InSession| async move {
            it.client.session().await.unwrap();
        }),
        row("Client::run", 32, |it: InSession| async move {
            assert_eq!(it.run().await.unwrap(), "done");
        }),
        row("Client::serve", 40, |it: InSession| async move {
            assert!(!it.serve(Session::open()).await.unwrap().is_empty());
        }),
        row("LeaderFinder::ask", 40, |it: InSession| async move {
            finder().ask(|_| it.client.read()).await.unwrap();
        }),
        row("LeaderFinder::session", 40, |it: InSession| async move {
            let exchange = |_, request| it.serve(request);
            finder().session(exchange).await.unwrap();
        }),
        row("LeaderFinder::run", 32, |it: InSession| async move {
            assert_eq!(it.run_remotely().await.unwrap(), "done");
        }),
        row("LeaderFinder::read", 40, |it: InSession| async move {
            let exchange = |_, request| it.serve(request);
            assert_eq!(finder().read("", exchange).await.unwrap(), "read");
        }),
    ];
    check(VIRTUAL, rows).await;
}

/// Runs commands under `buffered(width)`, and `further` ones after each answer. Returns the errors of the further ones, each of
/// which must return within `limit`.
async fn import(
    width: usize,
    further: usize,
    is_remote: bool,
    limit: Duration,
) -> Vec<ClientError<u64>> {
    let mut tasks = Tasks::default();
    let world = InSession::start(&mut tasks).await;
    let run = async || match is_remote {
        true => world.run_remotely().await,
        false => world.run().await,
    };
    let (mut answers, mut errors) = (
        stream::iter(0..3 * width).map(|_| run()).buffered(width),
        vec![],
    );
    while answers.next().await.is_some() {
        for _ in 0..further {
            let answer = timeout(limit, run()).await;
            errors.extend(answer.expect("no call hangs").err());
        }
    }
    errors
}

#[tokio::test(start_paused = true)]
async fn a_session_has_room_for_one_more_call_beside_32_buffered_ones() {
    for is_remote in [false, true] {
        assert_eq!(import(32, 1, is_remote, ms(100)).await, []);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_session_that_is_full_of_parked_calls_refuses_the_next_one_and_says_why() {
    let (log, _guard) = support::traces::listen(tracing::Level::WARN);
    for (width, further, is_remote) in [(64, 1, false), (100, 1, true), (8, 80, false)] {
        for error in import(width, further, is_remote, ms(4_100)).await {
            assert_eq!(error, ClientError::Session(SessionError::NotRun));
            assert!(error.to_string().contains("not being polled"), "{error}");
        }
    }
    assert!(log.count("does not poll") > 0);
}
