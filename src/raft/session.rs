//! Sessions: commands that run once, however often they are proposed (thesis 6.3).
//!
//! Sessions are a layer above the log. The client's [`Session`] numbers its commands, and the state machine's
//! [`Sessions`] remember which of them have run. The log sees only proposals.

mod encoding;
mod limits;
mod request;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Weak};

use bytes::Bytes;

pub use limits::SessionLimits;
#[cfg(feature = "codec")]
pub(super) use request::SessionProposal;
pub use request::SessionRequest;
pub(super) use request::rules_proposal;
pub use table::Sessions;

use crate::error::debug_as_display;

/// The client's side of a session. It numbers commands, so that the state machine recognises a command that is proposed
/// again.
///
/// Open a session with [`Client::session`](super::Client::session). Its requests can be proposed at any node, one after
/// the other or several at once, and as often as necessary. The state machine needs [`Sessions`].
///
/// ```
/// # use streamraft::Config;
/// # use streamraft::raft::{ClientError, LogLimits, MemoryLog, Raft};
/// use streamraft::raft::LeaderFinder;
/// # #[tokio::main(flavor = "current_thread", start_paused = true)] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # use futures::StreamExt;
/// # let mut raft = Raft::new(Config::with_id(1, [1])?, LogLimits::default(), MemoryLog::new())?;
/// # let clients = std::collections::BTreeMap::from([(1, raft.client())]);
/// # let node = async { while raft.next().await.is_some() {} };
/// # let program = async {
/// let mut leader_finder = LeaderFinder::new(clients.keys().copied()).ok_or("no nodes")?;
/// let mut session = leader_finder.ask(async |id| clients[&id].session().await).await?;
/// let request = session.request("x = 1");
/// // Proposes until a leader has committed it. The command runs once.
/// let index = leader_finder.ask(async |id| clients[&id].propose(&request).await).await?;
/// # assert_eq!(index, session.id() + 1);
/// # Ok(()) };
/// # tokio::select! { () = node => Ok(()), done = program => done } }
/// ```
#[derive(Debug)]
pub struct Session {
    id: u64,
    /// The cluster that has opened the session, or 0 if that is unknown.
    pub(super) cluster_id: u32,
    /// The newest serial number in use.
    serial: u64,
    /// The requests that still exist, by serial number.
    held: BTreeMap<u64, Weak<()>>,
}

impl Session {
    /// The session with this [id](Self::id). Its serial numbers begin with 1.
    #[must_use]
    pub fn new(id: u64) -> Self {
        Self::resume(id, 0)
    }

    /// A new session that remembers its cluster. Under rules 0, a restored cluster gives the same id to another client.
    pub(super) fn opened(id: u64, cluster_id: u32) -> Self {
        Self {
            cluster_id,
            ..Self::new(id)
        }
    }

    /// A session that continues after the serial number `serial`, for a client that has restarted and stored both
    /// numbers.
    ///
    /// All earlier commands are settled, as if their requests had been dropped.
    #[must_use]
    pub fn resume(id: u64, serial: u64) -> Self {
        Self {
            id,
            cluster_id: 0,
            serial,
            held: BTreeMap::new(),
        }
    }

    /// The id of the session: the [id of the entry](Sessions::id_of) that opened it.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The proposal that opens a session. [`Client::session`](super::Client::session) proposes it for you.
    #[must_use]
    pub fn open() -> Bytes {
        request::open()
    }

    /// The proposal that closes the session, which frees its place. Sessions that are never closed are evicted when
    /// others need their place.
    #[must_use]
    pub fn close(self) -> Bytes {
        request::close(self.id)
    }

    /// Creates a command. The command has no effect until it is proposed.
    ///
    /// The state machine keeps the answer while the request or a clone of it exists. **Dropping the request settles the
    /// command**, as soon as all earlier requests are dropped too. A settled command that has not run can still run, but never
    /// after a request that you create later. At most [`SessionLimits::answers`] requests can be in use at once.
    /// Their answers must stay below [`SessionLimits::answer_bytes`] together. Above these limits, commands are refused with
    /// [`SessionError::NotRun`].
    pub fn request(&mut self, data: impl AsRef<[u8]>) -> SessionRequest {
        self.held.retain(|_, held| held.strong_count() > 0);
        // State machines reject the number 0, which follows the last one.
        self.serial = self.serial.wrapping_add(1);
        let oldest = self.held.keys().next().copied();
        let settled = oldest.unwrap_or(self.serial).saturating_sub(1);
        let held = Arc::new(());
        self.held.insert(self.serial, Arc::downgrade(&held));
        let mut request = SessionRequest::held(self.id, self.serial, settled, data.as_ref(), held);
        request.cluster_id = self.cluster_id;
        request
    }
}

/// There is no answer to a command of a session.
#[derive(Clone, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum SessionError {
    /// The session was closed, evicted or never opened, or the cluster was restored. Whether the command ran before that is unknown.
    Expired,
    /// The client has settled the command, so its answer is gone. It will not run any more. Whether it ran earlier is
    /// unknown.
    Settled,
    /// This state machine has not run the command: it was not committed yet, or the session held too many answers. Then drop all requests
    /// of the session, and create new ones.
    NotRun,
    /// The bytes are not a valid proposal of a session, or not valid stored sessions with the same limits. The text
    /// names the reason.
    Invalid(String),
}

impl SessionError {
    fn invalid(reason: impl Into<String>) -> Self {
        Self::Invalid(reason.into())
    }
}

impl fmt::Display for SessionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Expired => "the session was closed, evicted or never opened",
            Self::Settled => "the client has already settled this command, so its answer was discarded",
            Self::NotRun => {
                "this node has not run the command: either it has not been applied yet, or the session holds too many unsettled \
                 answers"
            }
            Self::Invalid(reason) => reason,
        })
    }
}

impl std::error::Error for SessionError {}

debug_as_display!(SessionError);
