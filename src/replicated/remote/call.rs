//! One call of a [`RemoteClient`](super::RemoteClient), and the connections and sessions that its calls share.
#![expect(clippy::disallowed_types, reason = "clones share idle connections")]

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::FutureExt;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::scheduler::Scheduler;
use super::{IDLE_TIMEOUT, MAX_LANES, MAX_RESPONSE, Request, Response, receive, send};
use crate::raft::LeaderFinder;
use crate::replicated::RequestError;
use crate::replicated::handle::{PARKED, was_parked};
use crate::transport::{ClientSecret, ClientSocket, DialError};
use crate::types::id::NodeId;

/// The shortest time that the first node gets to respond, before the request goes to the next one. The time doubles with each node that
/// is silent.
const FIRST_PATIENCE: Duration = Duration::from_secs(1);

pub(super) struct Shared {
    pub(super) addresses: Vec<String>,
    secret: ClientSecret,
    pub(super) scheduler: Scheduler<Result<Bytes, RequestError>>,
    pool: Mutex<Pool>,
}

struct Pool {
    /// The connections and the sessions that no call uses.
    connections: Vec<Connection>,
    sessions: Vec<Session>,
    /// The sessions that must be closed, and whether a call is closing them. No write uses them again.
    retired: BTreeMap<u64, bool>,
    /// The longest time that a recent response took.
    latency: Duration,
    /// The finder with which the next call starts. It chooses among the indices of the addresses.
    finder: LeaderFinder<usize>,
    /// For each address, the node that last responded there.
    nodes: Vec<NodeAt>,
    /// The leader that the last response named.
    leader: Option<NodeId>,
}

#[derive(Clone, PartialEq)]
enum NodeAt {
    NotAsked,
    Silent,
    Is(NodeId),
}

/// The session's id, and its last serial number.
type Session = (u64, u64);

struct Connection {
    address: usize,
    socket: ClientSocket,
    used_at: Instant,
}

impl Pool {
    /// Starts the next calls at another address than this one, which has not served a request.
    fn avoid(&mut self, address: usize) {
        if let Some(node @ NodeAt::NotAsked) = self.nodes.get_mut(address) {
            *node = NodeAt::Silent;
        }
        if *self.finder.target() == address {
            self.finder.unreachable();
            self.finder.succeeded();
        }
    }
}

impl Shared {
    pub(super) fn new(
        addresses: Vec<String>,
        finder: LeaderFinder<usize>,
        secret: ClientSecret,
    ) -> Self {
        let pool = Pool {
            connections: Vec::new(),
            sessions: Vec::new(),
            retired: BTreeMap::new(),
            latency: Duration::ZERO,
            finder,
            nodes: vec![NodeAt::NotAsked; addresses.len()],
            leader: None,
        };
        Self {
            addresses,
            secret,
            scheduler: Scheduler::new(MAX_LANES),
            pool: Mutex::new(pool),
        }
    }

    /// Sets the idle sessions aside for [`Call::close`].
    pub(super) fn retire_sessions(&self) {
        let pool = &mut *self.pool();
        (pool.retired).extend(pool.sessions.drain(..).map(|(id, _)| (id, false)));
    }

    pub(super) fn has_retired_sessions(&self) -> bool {
        !self.pool().retired.is_empty()
    }

    pub(super) fn disconnect(&self) {
        self.pool().connections.clear();
    }

    fn pool(&self) -> MutexGuard<'_, Pool> {
        self.pool.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Points the next requests at the leader. If its address is unknown, they try one that has not been asked yet.
    fn follow_leader(&self, mut finder: LeaderFinder<usize>, response: &Response, took: Duration) {
        let (mut pool, address) = (self.pool(), *finder.target());
        pool.latency = took.max(pool.latency * 7 / 8);
        if let Some(node) = pool.nodes.get_mut(address) {
            *node = NodeAt::Is(response.node.clone());
        }
        finder.succeeded();
        if let Some(leader) = response.leader.clone().filter(|it| *it != response.node) {
            let find = |wanted: &NodeAt| pool.nodes.iter().position(|node| node == wanted);
            if let Some(next) = find(&NodeAt::Is(leader)).or_else(|| find(&NodeAt::NotAsked)) {
                finder.redirected(Some(&next));
                finder.succeeded();
            } else if pool.leader.as_ref() != response.leader.as_ref() {
                // The new leader may be at an address that was silent before.
                pool.nodes
                    .iter_mut()
                    .filter(|it| **it == NodeAt::Silent)
                    .for_each(|it| *it = NodeAt::NotAsked);
            }
        }
        pool.leader.clone_from(&response.leader);
        pool.finder = finder;
    }
}

/// One call of the client, which has a connection to itself.
pub(super) struct Call {
    shared: Arc<Shared>,
    connection: Option<Connection>,
    session: Option<Session>,
    /// The retired sessions that this call is closing.
    closing: Vec<u64>,
    timeout: Duration,
    deadline: Instant,
    /// A write was sent, and no response has ruled out that it ran.
    may_have_run: bool,
    /// The address whose response the call is waiting for.
    waits_for: Option<usize>,
}

impl Call {
    pub(super) fn begin(shared: Arc<Shared>, timeout: Duration, deadline: Instant) -> Self {
        let connection = shared.pool().connections.pop();
        Self {
            shared,
            connection,
            session: None,
            closing: Vec::new(),
            timeout,
            deadline,
            may_have_run: false,
            waits_for: None,
        }
    }

    pub(super) async fn write(mut self, command: Bytes) -> Result<Bytes, RequestError> {
        self.session = self.shared.pool().sessions.pop();
        loop {
            let (session, last) = match self.session {
                Some(session) => session,
                None => (self.open_session().await?, 0),
            };
            let (serial, command) = (last + 1, command.clone());
            self.session = Some((session, serial));
            match self
                .ask(&Request::Write {
                    session,
                    serial,
                    command,
                })
                .await?
            {
                Some(answer) => return Ok(answer),
                None => self.session = None,
            }
            if self.may_have_run {
                return Err(RequestError::expired());
            }
        }
    }

    pub(super) async fn read(mut self, request: Request) -> Result<Bytes, RequestError> {
        Ok(self.ask(&request).await?.unwrap_or_default())
    }

    /// Closes some of the retired sessions that no other call is closing.
    pub(super) async fn close(mut self) -> Result<Bytes, RequestError> {
        let claim = |(id, is_claimed): (&u64, &mut bool)| {
            (!std::mem::replace(is_claimed, true)).then_some(*id)
        };
        self.closing = {
            let retired = &mut self.shared.pool().retired;
            retired
                .iter_mut()
                .filter_map(claim)
                .take(MAX_LANES)
                .collect()
        };
        if !self.closing.is_empty() {
            let sessions = self.closing.clone();
            self.ask(&Request::Close { sessions }).await?;
            let closed = std::mem::take(&mut self.closing);
            (self.shared.pool().retired).retain(|id, _| !closed.contains(id));
        }
        Ok(Bytes::new())
    }

    async fn open_session(&mut self) -> Result<u64, RequestError> {
        let id = self.ask(&Request::Open).await?;
        let id = id.and_then(|mut id| id.try_get_u64_le().ok());
        id.ok_or_else(|| {
            RequestError::Invalid("the node's response contains no session id".to_owned())
        })
    }

    /// Sends the request to one node after the other, until one of them has a result.
    async fn ask(&mut self, request: &Request) -> Result<Option<Bytes>, RequestError> {
        let (mut finder, latency) = {
            let pool = self.shared.pool();
            (pool.finder.clone(), pool.latency)
        };
        // On a slow link, a fixed time would abort and repeat every large request.
        let mut patience = (latency * 2).min(self.timeout / 2).max(FIRST_PATIENCE);
        let mut refusals = 0;
        loop {
            let (address, had_run, began) = (*finder.target(), self.may_have_run, Instant::now());
            let until = self.deadline.min(began + patience);
            self.waits_for = Some(address);
            let attempt = timeout_at(until, self.exchange(address, request)).await;
            self.waits_for = None;
            let failure = match attempt {
                Ok(Ok(response)) => {
                    self.may_have_run &= had_run
                        || response
                            .result
                            .as_ref()
                            .is_err_and(RequestError::may_have_been_applied);
                    match response.result {
                        Err(RequestError::Invalid(cause)) if !self.closing.is_empty() => {
                            tracing::info!(
                                node = ?response.node, cause = ?cause,
                                "the node cannot close sessions, so this client's sessions stay until they are evicted"
                            );
                            return Ok(None);
                        }
                        Err(RequestError::Invalid(cause)) if !had_run => {
                            return Err(RequestError::Invalid(cause));
                        }
                        Err(error @ RequestError::UnreadableAnswer(_)) => return Err(error),
                        Err(error) => error.cause().to_owned(),
                        Ok(_) => {
                            // Only a parked call can overrun its attempt, and that time says nothing about the node.
                            let took = Some(began.elapsed()).filter(|it| *it <= patience);
                            (self.shared).follow_leader(
                                finder,
                                &response,
                                took.unwrap_or_default(),
                            );
                            return response.result;
                        }
                    }
                }
                Ok(Err(DialError::Refused)) => {
                    refusals += 1;
                    "the node does not accept the secret: use its client secret, and its address for clients".to_owned()
                }
                Ok(Err(DialError::Failed(cause))) => cause,
                Err(_) => {
                    patience = patience.saturating_mul(2).min(self.timeout);
                    "the node did not respond: it may be frozen, cut off from its peers, or not polled by its program".to_owned()
                }
            };
            let name = self
                .shared
                .addresses
                .get(address)
                .map_or("", String::as_str);
            tracing::debug!(address = name, "a request has failed: {failure}");
            if refusals >= 2 * self.shared.addresses.len() && !self.may_have_run {
                return Err(RequestError::Invalid(format!("{name}: {failure}")));
            }
            let next = Instant::now() + finder.unreachable();
            self.shared.pool().avoid(address);
            if next >= self.deadline {
                let timeout = self.timeout;
                let cause = if was_parked(self.deadline) {
                    format!("no result within {timeout:?}, because {PARKED}")
                } else {
                    format!(
                        "no result within {timeout:?}; the last attempt was at {name}: {failure}"
                    )
                };
                return Err(if self.may_have_run {
                    RequestError::Unknown(cause)
                } else {
                    RequestError::Unavailable(cause)
                });
            }
            sleep_until(next).await;
        }
    }

    /// One attempt. The connection returns to the call only after a complete response, so a cancelled attempt closes it.
    async fn exchange(&mut self, address: usize, request: &Request) -> Result<Response, DialError> {
        let is_usable =
            |it: &Connection| it.address == address && it.used_at.elapsed() < IDLE_TIMEOUT / 2;
        let open = self.connection.take().filter(is_usable).map(|it| it.socket);
        let mut socket = match open.and_then(still_open) {
            Some(socket) => socket,
            None => {
                let name = self
                    .shared
                    .addresses
                    .get(address)
                    .map_or("", String::as_str);
                self.shared.secret.dial(name.into()).await?
            }
        };
        let failed = |error: std::io::Error| DialError::Failed(error.to_string());
        send(&mut socket, request).await.map_err(failed)?;
        // A node runs a request only if it has received all of it.
        self.may_have_run |= matches!(request, Request::Write { .. });
        let len = socket.read_u32().await.map_err(failed)?;
        let response = (receive(&mut socket, len, MAX_RESPONSE).await).map_err(failed)?;
        let response = response.ok_or_else(|| {
            DialError::Failed("its response is unreadable: upgrade this client".to_owned())
        })?;
        self.connection = Some(Connection {
            address,
            socket,
            used_at: Instant::now(),
        });
        Ok(response)
    }
}

/// Drops a connection that the node has closed. A write that was sent on it would count as possibly applied.
fn still_open(mut socket: ClientSocket) -> Option<ClientSocket> {
    socket.read_u8().now_or_never().is_none().then_some(socket)
}

impl Drop for Call {
    fn drop(&mut self) {
        let mut pool = self.shared.pool();
        pool.connections.extend(self.connection.take());
        pool.sessions.extend(self.session.take());
        (pool.retired).extend(self.closing.iter().map(|id| (*id, false)));
        // If every caller gives up before the first attempt does, all calls would otherwise keep going to a frozen node.
        if let Some(address) = self.waits_for {
            pool.avoid(address);
        }
    }
}
