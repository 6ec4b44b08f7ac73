//! Answers the requests of clients in other processes, through the node's own handle.

use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select, try_join_all};
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, timeout};

use super::patience::Patience;
use super::query_threads::{QueryThreads, Turn};
use super::reply_budget::{MAX_SMALL_REPLY, ReplyBudget};
use super::{
    IDLE_TIMEOUT, KEEPALIVE_INTERVAL, MAX_LANES, MAX_REQUEST, MAX_RESPONSE, Request, Response,
    SEND_TIMEOUT, check_len, frame, receive, send, send_frame,
};
use crate::leadership::Leadership;
use crate::raft::SessionRequest;
use crate::raft::relay::{Proposal, WriteResult};
use crate::replicated::{
    Queryable, ReplicatedHandle, RequestError, StateMachine, answer, document,
};
use crate::transport::{ClientSocket, accepts_keepalives};
use crate::types::id::NodeId;

/// How long a query keeps the state locked while it waits for a thread. Without this time, only one quick query per thread would run
/// between two batches of commands. Without its end, a backlog of slow queries would hold up the commands.
const MAX_LOCKED_WAIT: Duration = Duration::from_millis(10);

/// Answers an encoded query.
pub(in crate::replicated) type QueryFn<T> = fn(&T, &[u8]) -> Result<Vec<u8>, String>;

pub(in crate::replicated) fn answer_query<T: Queryable>(
    state: &T,
    query: &[u8],
) -> Result<Vec<u8>, String> {
    let query = document::decode(query)
        .map_err(|error| format!("the node cannot decode the query: {error}"))?;
    Ok(answer::encode(&state.query(query)))
}

pub(in crate::replicated) struct Server<T> {
    pub(super) handle: ReplicatedHandle<T>,
    leadership: Leadership,
    node_id: NodeId,
    queries: Arc<OnceLock<QueryFn<T>>>,
    query_threads: QueryThreads,
    reply_budget: ReplyBudget,
}

impl<T: StateMachine> Server<T> {
    pub(in crate::replicated) fn new(
        handle: ReplicatedHandle<T>,
        leadership: Leadership,
        node_id: NodeId,
        queries: Arc<OnceLock<QueryFn<T>>>,
    ) -> Self {
        Self {
            handle,
            leadership,
            node_id,
            queries,
            query_threads: QueryThreads::new(),
            reply_budget: ReplyBudget::new(),
        }
    }

    /// Reads the request that follows this length, and responds to it.
    pub(super) async fn serve(&self, socket: &mut ClientSocket, len: u32) -> io::Result<()> {
        let mut patience = Patience::new(IDLE_TIMEOUT, Some(Instant::now() + IDLE_TIMEOUT));
        let request = receive(socket, len, MAX_REQUEST, &mut patience).await?;
        let is_running = AtomicBool::new(false);
        let mut result = pin!(async {
            let mut turn = None;
            (self.respond(request, &is_running, &mut turn).await, turn)
        });
        let (result, turn) = loop {
            match select(
                &mut result,
                pin!(timeout(KEEPALIVE_INTERVAL, socket.read_u8())),
            )
            .await
            {
                Either::Left((result, _)) => break result,
                // A client closes the connection when it gives up, and repeats the request on another one. While there is no leader,
                // such requests would otherwise fill the node.
                Either::Right((Ok(_), _)) => {
                    return Err(io::Error::other("the client has given up"));
                }
                Either::Right((Err(_), _)) => {}
            }
            if is_running.load(Relaxed) && accepts_keepalives(socket) {
                timeout(SEND_TIMEOUT, send_frame(socket, &0_u32.to_be_bytes())).await??;
            }
        };
        if let Some(turn) = turn {
            let frame = frame(&self.response(result))?;
            return self
                .reply_budget
                .send(socket, &frame, turn, &self.query_threads)
                .await;
        }
        let mut patience = Patience::new(SEND_TIMEOUT, None);
        send(socket, &self.response(result), &mut patience).await
    }

    pub(super) fn response(&self, result: Result<Option<Bytes>, RequestError>) -> Response {
        Response {
            node: self.node_id.clone(),
            leader: self.leadership.state().leader().cloned(),
            result,
        }
    }

    /// Runs a query on another thread, so that this one keeps serving clients. Sets `is_running` when the query starts. Until then,
    /// the client can move to another node without running it twice. A large reply keeps the turn, for the [`ReplyBudget`].
    async fn run_query(
        &self,
        answer: QueryFn<T>,
        query: Bytes,
        is_running: &AtomicBool,
    ) -> Result<(Bytes, Option<Turn>), RequestError> {
        let stored = self.handle.confirmed_state().await?;
        let mut waiting = pin!(self.query_threads.turn());
        let (turn, stored) = match timeout(MAX_LOCKED_WAIT, &mut waiting).await {
            Ok(turn) => (turn, stored),
            Err(_) => {
                drop(stored);
                let turn = waiting.await;
                (turn, self.handle.lock_state(self.handle.deadline()).await?)
            }
        };
        is_running.store(true, Relaxed);
        let query = move |turn| {
            let reply = answer(&stored.state, &query).map_err(RequestError::Invalid)?;
            let turn = (reply.len() > MAX_SMALL_REPLY).then_some(turn);
            Ok((check_len("reply", reply, MAX_RESPONSE)?, turn))
        };
        let reply = self.query_threads.run(turn, query).await;
        reply.unwrap_or_else(|| Err(RequestError::Invalid("the query panicked".to_owned())))
    }

    async fn respond(
        &self,
        request: Option<Request>,
        is_running: &AtomicBool,
        kept_turn: &mut Option<Turn>,
    ) -> Result<Option<Bytes>, RequestError> {
        let invalid = |problem: &str| RequestError::Invalid(problem.to_owned());
        let proposal = match request.ok_or_else(|| {
            invalid("the node does not know this kind of request: upgrade the node")
        })? {
            Request::Open => Proposal::Open,
            Request::Write {
                session,
                serial,
                command,
            } => {
                self.handle.check_len(&command)?;
                // A client with other types must not stop the whole cluster.
                document::decode::<T::Command>(&command).map_err(|error| {
                    invalid(&format!("the node cannot decode the command: {error}"))
                })?;
                let request =
                    SessionRequest::new(session, serial, serial.saturating_sub(1), command);
                Proposal::InSession(request.map_err(|error| invalid(&error.to_string()))?)
            }
            Request::Close { sessions } if sessions.len() > MAX_LANES => {
                return Err(invalid("the request closes too many sessions at once"));
            }
            Request::Close { sessions } => {
                let close = |id| (self.handle).submit(Proposal::Close(id), self.handle.deadline());
                try_join_all(sessions.into_iter().map(close)).await?;
                return Ok(Some(Bytes::new()));
            }
            Request::Rules => {
                let rules = self.handle.confirmed_state().await?.sessions.rules();
                return Ok(Some(Bytes::copy_from_slice(&rules.to_le_bytes())));
            }
            Request::Read { query } => {
                let answer = self.queries.get();
                let answer = answer.ok_or_else(|| {
                    invalid("the node serves no queries: call `Replicated::serve_queries` on it")
                })?;
                let (reply, turn) = self.run_query(*answer, query, is_running).await?;
                *kept_turn = turn;
                return Ok(Some(reply));
            }
        };
        match self.handle.submit(proposal, self.handle.deadline()).await? {
            WriteResult::Applied(answer) if answer.len() > MAX_RESPONSE => {
                Err(RequestError::UnreadableAnswer(format!(
                    "it exceeds the limit of {MAX_RESPONSE} bytes"
                )))
            }
            WriteResult::Applied(answer) => Ok(Some(answer)),
            WriteResult::Expired { may_have_run: true } => Err(RequestError::expired()),
            WriteResult::Expired { .. } => Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
    use serde::{Deserialize, Serialize};
    use tokio::io::{AsyncWriteExt, duplex};
    use tokio::time::sleep;

    use super::*;
    use crate::Config;
    use crate::raft::{LogLimits, MemoryLog, Raft};

    /// The length of each reply.
    #[derive(Default, Serialize, Deserialize)]
    struct Length(usize);

    impl StateMachine for Length {
        type Command = usize;
        type Answer = ();

        fn apply(&mut self, len: usize, _: u32) {
            self.0 = len;
        }
    }

    fn server() -> Server<Length> {
        let config = Config::new("a", ["a"]).unwrap();
        let mut raft = Raft::new(config, LogLimits::default(), MemoryLog::new()).unwrap();
        let ((handle, applying), id) = (raft.replicate(), raft.node_id().clone());
        let server = Server::new(handle, raft.leadership(), id, Arc::default());
        tokio::spawn(applying);
        tokio::spawn(raft.count());
        server
    }

    async fn query(server: &Server<Length>) -> (Bytes, Option<Turn>) {
        let is_running = AtomicBool::new(false);
        let reply = server.run_query(|it, _| Ok(vec![0; it.0]), Bytes::new(), &is_running);
        reply.await.unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_trickles_in_times_out() {
        let (near, mut far) = duplex(1);
        tokio::spawn(async move {
            while far.write_u8(0).await.is_ok() {
                sleep(IDLE_TIMEOUT / 3).await;
            }
        });
        let (mut socket, began): (ClientSocket, _) = (Box::new(near), Instant::now());
        server().serve(&mut socket, 8).await.unwrap_err();
        assert_eq!(began.elapsed(), IDLE_TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn a_command_overtakes_a_query_only_if_that_query_waits_long_for_a_thread() {
        for (wait, expected) in [(MAX_LOCKED_WAIT / 2, 1), (MAX_LOCKED_WAIT * 2, 2)] {
            let (server, mut turns) = (server(), Vec::new());
            server.handle.write(1).await.unwrap();
            while let Ok(turn) = timeout(wait, server.query_threads.turn()).await {
                turns.push(turn);
            }
            let write = async {
                sleep(Duration::from_millis(1)).await;
                server.handle.write(2).await.unwrap();
            };
            let other_queries = async {
                sleep(wait).await;
                drop(turns);
            };
            let ((reply, _), (), ()) = tokio::join!(query(&server), write, other_queries);
            assert_eq!(reply.len(), expected, "{wait:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_large_reply_can_make_other_queries_wait() {
        let server = server();
        for (len, keeps_turn) in [(MAX_SMALL_REPLY, false), (MAX_SMALL_REPLY + 1, true)] {
            server.handle.write(len).await.unwrap();
            assert_eq!(query(&server).await.1.is_some(), keeps_turn);
        }
    }
}
