//! Answers the requests of clients in other processes, through the node's own handle.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select, try_join_all};
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

use super::{
    IDLE_TIMEOUT, MAX_LANES, MAX_REQUEST, MAX_RESPONSE, Request, Response, check_len, receive, send,
};
use crate::leadership::Leadership;
use crate::raft::SessionRequest;
use crate::raft::relay::{Proposal, WriteResult};
use crate::replicated::{
    Queryable, ReplicatedHandle, RequestError, StateMachine, answer, document,
};
use crate::transport::ClientSocket;
use crate::types::id::NodeId;

/// How long a client may take to receive a response.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

/// Answers an encoded query.
pub(in crate::replicated) type QueryFn<T> = fn(&T, &[u8]) -> Result<Vec<u8>, String>;

pub(in crate::replicated) fn answer_query<T: Queryable>(
    state: &T,
    query: &[u8],
) -> Result<Vec<u8>, String> {
    let query = document::decode(query)
        .map_err(|error| format!("the node cannot decode the query: {error}"))?;
    // A query changes nothing, so its panic must not end the other connections.
    let reply = catch_unwind(AssertUnwindSafe(|| state.query(query)));
    let reply = reply.map_err(|_| "the query panicked".to_owned())?;
    Ok(answer::encode(&reply))
}

pub(in crate::replicated) struct Server<T> {
    pub(in crate::replicated) handle: ReplicatedHandle<T>,
    pub(in crate::replicated) leadership: Leadership,
    pub(in crate::replicated) node_id: NodeId,
    pub(in crate::replicated) queries: Arc<OnceLock<QueryFn<T>>>,
}

impl<T: StateMachine> Server<T> {
    /// Reads the request that follows this length, and responds to it.
    pub(super) async fn serve(&self, socket: &mut ClientSocket, len: u32) -> io::Result<()> {
        let request = timeout(IDLE_TIMEOUT, receive(socket, len, MAX_REQUEST)).await??;
        // A client closes the connection when it gives up, and repeats the request on another one. While there is no leader, such
        // requests would otherwise fill the node.
        let result = match select(pin!(self.respond(request)), pin!(socket.read_u8())).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => return Err(io::Error::other("the client has given up")),
        };
        timeout(SEND_TIMEOUT, send(socket, &self.response(result))).await?
    }

    pub(super) fn response(&self, result: Result<Option<Bytes>, RequestError>) -> Response {
        Response {
            node: self.node_id.clone(),
            leader: self.leadership.state().leader().cloned(),
            result,
        }
    }

    async fn respond(&self, request: Option<Request>) -> Result<Option<Bytes>, RequestError> {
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
                let reply = self.handle.read(|state| answer(state, &query)).await?;
                return check_len("reply", reply.map_err(RequestError::Invalid)?, MAX_RESPONSE)
                    .map(Some);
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
