//! [`RemoteClient`]: writes and reads from a process that runs no node.

use std::fmt;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::FutureExt;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::scheduler::Scheduler;
use super::server::IDLE_TIMEOUT;
use super::{MAX_REQUEST, MAX_RESPONSE, Request, Response, check_len, receive, send};
use crate::id::NodeId;
use crate::raft::LeaderFinder;
use crate::replica::ReplicaError;
use crate::replica::config::{invalid_setting, parse};
use crate::replicated::handle::{
    DEFAULT_TIMEOUT, MAX_TIMEOUT, PARKED, decode_answer, timed_out, was_parked,
};
use crate::replicated::{Queryable, RequestError, StateMachine, answer, document};
use crate::transport::{ClientSecret, ClientSocket, DialError};

/// How many requests of one client are in flight at once. Each has a connection and a session to itself.
const MAX_LANES: usize = 16;

/// How long the first node may take to respond, before the request goes to the next one. The time doubles with each node that is silent.
const FIRST_PATIENCE: Duration = Duration::from_secs(1);

/// Writes and reads a replicated state from another process. The nodes must [serve clients](crate::replicated::Replicated::serve_clients).
///
/// ```no_run
/// # use streamraft::replicated::StateMachine;
/// # #[derive(Default, serde::Serialize, serde::Deserialize)]
/// # struct Counter(u64);
/// # impl StateMachine for Counter {
/// #     type Command = u64;
/// #     type Answer = u64;
/// #     fn apply(&mut self, amount: u64, _: u32) -> u64 { self.0 += amount; self.0 }
/// # }
/// use streamraft::replicated::RemoteClient;
///
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let secret = std::env::var("COUNTER_CLIENT_SECRET")?;
/// let counter = RemoteClient::<Counter>::new(["counter-0:7001", "counter-1:7001", "counter-2:7001"], &secret)?;
/// println!("{}", counter.write(1).await?);
/// # Ok(()) }
/// ```
///
/// It gives the guarantees of a [`ReplicatedHandle`](crate::replicated::ReplicatedHandle). It connects on demand, follows the leader, and
/// tries the other addresses while a node is down. Any node serves it, so the address of a load balancer works too.
///
/// Clones share up to 16 connections, each with one request at a time, and further callers wait their turn. So concurrent writes are
/// applied in no particular order. A future that is no longer polled blocks nobody, because the waiting callers finish its request. The
/// client spawns no tasks. Use it within one tokio runtime.
pub struct RemoteClient<T> {
    shared: Arc<Shared>,
    timeout: Duration,
    state: PhantomData<fn() -> T>,
}

struct Shared {
    addresses: Vec<String>,
    secret: ClientSecret,
    scheduler: Scheduler<Result<Bytes, RequestError>>,
    pool: Mutex<Pool>,
}

struct Pool {
    idle: Vec<Lane>,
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

#[derive(Default)]
struct Lane {
    connection: Option<Connection>,
    /// The session's id, and its last serial number.
    session: Option<(u64, u64)>,
}

struct Connection {
    address: usize,
    socket: ClientSocket,
    used_at: Instant,
}

impl<T: StateMachine> RemoteClient<T> {
    /// Creates a client for the nodes at these addresses, each of the form `HOST:PORT`. One string can list several, separated by commas.
    ///
    /// # Errors
    /// Fails if there is no address, or if an address or the secret is malformed.
    pub fn new<A: AsRef<str>>(
        addresses: impl IntoIterator<Item = A>,
        secret: &str,
    ) -> Result<Self, ReplicaError> {
        let invalid = |name: &str, problem| invalid_setting(name.to_owned(), problem);
        let entries = addresses
            .into_iter()
            .flat_map(|list| parse::entries(list.as_ref()));
        let addresses = entries.map(|entry| match parse::Peer::parse(&entry) {
            Ok(peer) => Ok(peer.address.to_owned()),
            // The two arguments are easily swapped, so only an entry with a port is quoted.
            Err(problem) if entry.contains(':') => Err(format!("{entry:?}: {problem}")),
            Err(_) => Err("an entry has no port: write HOST:PORT".to_owned()),
        });
        let addresses = addresses.collect::<Result<Vec<_>, _>>();
        let addresses = addresses.map_err(|problem| invalid("addresses", problem))?;
        let finder = LeaderFinder::new(0..addresses.len()).ok_or_else(|| {
            invalid(
                "addresses",
                "the list is empty: give the HOST:PORT at which each node serves clients"
                    .to_owned(),
            )
        })?;
        let shared = Shared {
            secret: ClientSecret::parse(secret).map_err(|problem| invalid("secret", problem))?,
            scheduler: Scheduler::new(MAX_LANES),
            pool: Mutex::new(Pool {
                idle: Vec::new(),
                finder,
                nodes: vec![NodeAt::NotAsked; addresses.len()],
                leader: None,
            }),
            addresses,
        };
        Ok(Self {
            shared: Arc::new(shared),
            timeout: DEFAULT_TIMEOUT,
            state: PhantomData,
        })
    }

    /// Returns a client whose calls give up after `timeout`. The default is 10 s.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            timeout: timeout.min(MAX_TIMEOUT),
            ..self.clone()
        }
    }

    /// Applies a command on all nodes, at most once, and returns its answer. If the future is dropped, the command may still be applied.
    ///
    /// # Errors
    /// The error [says](RequestError::may_have_been_applied) whether the command may have been applied.
    pub async fn write(&self, command: T::Command) -> Result<T::Answer, RequestError> {
        let command = encode("command", &command)?;
        let answer = self.call(|call| call.write(command)).await?;
        decode_answer::<T>(&answer)
    }

    /// Answers a query from a state that includes every write that had completed before this call.
    ///
    /// # Errors
    /// Fails if no node responds in time, or if the nodes do not [serve queries](crate::replicated::Replicated::serve_queries).
    pub async fn read(&self, query: T::Query) -> Result<T::Reply, RequestError>
    where
        T: Queryable,
    {
        let query = encode("query", &query)?;
        let reply = self.call(|call| call.read(query)).await?;
        answer::decode(&reply).map_err(RequestError::UnreadableAnswer)
    }

    /// Makes a call as soon as a lane is free.
    async fn call<F>(
        &self,
        run: impl FnOnce(Call) -> F + Send + 'static,
    ) -> Result<Bytes, RequestError>
    where
        F: Future<Output = Result<Bytes, RequestError>> + Send,
    {
        let (shared, timeout) = (Arc::clone(&self.shared), self.timeout);
        let deadline = Instant::now() + timeout;
        let no_lane = move || {
            timed_out(
                timeout,
                deadline,
                "the client's earlier requests kept all its connections busy",
            )
        };
        let call = async move {
            // The caller may have been parked for longer than its timeout.
            if Instant::now() >= deadline {
                return Err(no_lane());
            }
            run(Call::begin(shared, timeout, deadline)).await
        };
        let result = self.shared.scheduler.run(deadline, call).await;
        result.unwrap_or_else(|| Err(no_lane()))
    }
}

fn encode<V: serde::Serialize + serde::de::DeserializeOwned>(
    what: &str,
    value: &V,
) -> Result<Bytes, RequestError> {
    let invalid = |error| RequestError::Invalid(format!("the {what} cannot be encoded: {error}"));
    check_len(what, document::encode(value).map_err(invalid)?, MAX_REQUEST)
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
    fn pool(&self) -> MutexGuard<'_, Pool> {
        self.pool.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Points the next requests at the leader. If its address is unknown, they try one that has not been asked yet.
    fn follow_leader(&self, mut finder: LeaderFinder<usize>, response: &Response) {
        let (mut pool, address) = (self.pool(), *finder.target());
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

/// One call of the client, which has a lane to itself.
struct Call {
    shared: Arc<Shared>,
    lane: Lane,
    timeout: Duration,
    deadline: Instant,
    /// A write was sent, and no response has ruled out that it ran.
    may_have_run: bool,
    /// The address whose response the call is waiting for.
    waits_for: Option<usize>,
}

impl Call {
    fn begin(shared: Arc<Shared>, timeout: Duration, deadline: Instant) -> Self {
        let lane = shared.pool().idle.pop().unwrap_or_default();
        Self {
            shared,
            lane,
            timeout,
            deadline,
            may_have_run: false,
            waits_for: None,
        }
    }

    async fn write(mut self, command: Bytes) -> Result<Bytes, RequestError> {
        loop {
            let (session, last) = match self.lane.session {
                Some(session) => session,
                None => (self.open_session().await?, 0),
            };
            let (serial, command) = (last + 1, command.clone());
            self.lane.session = Some((session, serial));
            match self
                .ask(&Request::Write {
                    session,
                    serial,
                    command,
                })
                .await?
            {
                Some(answer) => return Ok(answer),
                None => self.lane.session = None,
            }
            if self.may_have_run {
                return Err(RequestError::expired());
            }
        }
    }

    async fn read(mut self, query: Bytes) -> Result<Bytes, RequestError> {
        let reply = self.ask(&Request::Read { query }).await?;
        Ok(reply.unwrap_or_default())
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
        let mut finder = self.shared.pool().finder.clone();
        let (mut patience, mut refusals) = (FIRST_PATIENCE, 0);
        loop {
            let (address, had_run) = (*finder.target(), self.may_have_run);
            let until = self.deadline.min(Instant::now() + patience);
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
                        Err(RequestError::Invalid(cause)) if !had_run => {
                            return Err(RequestError::Invalid(cause));
                        }
                        Err(error @ RequestError::UnreadableAnswer(_)) => return Err(error),
                        Err(error) => error.cause().to_owned(),
                        Ok(_) => {
                            self.shared.follow_leader(finder, &response);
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

    /// One attempt. The connection returns to the lane only after a complete response, so a cancelled attempt closes it.
    async fn exchange(&mut self, address: usize, request: &Request) -> Result<Response, DialError> {
        let is_usable =
            |it: &Connection| it.address == address && it.used_at.elapsed() < IDLE_TIMEOUT / 2;
        let open = self
            .lane
            .connection
            .take()
            .filter(is_usable)
            .map(|it| it.socket);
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
        self.may_have_run |= matches!(request, Request::Write { .. });
        let failed = |error: std::io::Error| DialError::Failed(error.to_string());
        send(&mut socket, request).await.map_err(failed)?;
        let response = receive(&mut socket, MAX_RESPONSE).await.map_err(failed)?;
        let response = response.ok_or_else(|| {
            DialError::Failed("its response is unreadable: upgrade this client".to_owned())
        })?;
        self.lane.connection = Some(Connection {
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
        pool.idle.push(std::mem::take(&mut self.lane));
        // If every caller gives up before the first attempt does, all calls would otherwise keep going to a frozen node.
        if let Some(address) = self.waits_for {
            pool.avoid(address);
        }
    }
}

impl<T> Clone for RemoteClient<T> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
            timeout: self.timeout,
            state: PhantomData,
        }
    }
}

impl<T> fmt::Debug for RemoteClient<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RemoteClient")
            .field("addresses", &self.shared.addresses)
            .finish_non_exhaustive()
    }
}
