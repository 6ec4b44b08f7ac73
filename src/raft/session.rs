//! Sessions: commands that run once, however often they are proposed (thesis 6.3).
//!
//! Sessions are a layer above the log. The client's [`Session`] numbers its commands, and the state machine's
//! [`Sessions`] remember which of them have run. The log sees only proposals.

mod encoding;
#[cfg(feature = "replicated")]
mod label;
mod limits;
mod request;
mod table;
#[cfg(test)]
mod tests;
#[cfg_attr(
    not(feature = "codec"),
    expect(dead_code, reason = "only `run` waits for a turn")
)]
mod window;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

pub use limits::SessionLimits;
pub(super) use request::SessionProposal;
pub use request::SessionRequest;
pub(super) use request::rules_proposal;
pub use table::Sessions;
#[cfg(feature = "codec")]
pub(super) use window::Attempt;
use window::Window;

use crate::types::error::debug_as_display;

/// The client side of a session.
///
/// A session numbers its commands, so that the state machine can recognize a retried command and run it only once.
///
/// Open a session with [`Client::session`](super::Client::session). You can propose its requests to any node,
/// sequentially or concurrently, and retry them as often as necessary. The state machine must apply them through
/// [`Sessions`].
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
    window: Window,
}

impl Session {
    /// Creates a handle for the session with the given [id](Self::id). Its serial numbers start at 1.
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

    /// Resumes a session after the serial number `serial`. Use this in a client that has stored both numbers and then
    /// restarted.
    ///
    /// All earlier commands are settled, as if their requests had been dropped.
    #[must_use]
    pub fn resume(id: u64, serial: u64) -> Self {
        Self {
            id,
            cluster_id: 0,
            serial,
            window: Window::new(),
        }
    }

    /// Returns the id of the session, which is the [id of the entry](Sessions::id_of) that opened it.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns the proposal that opens a session. [`Client::session`](super::Client::session) proposes it for you.
    #[must_use]
    pub fn open() -> Bytes {
        request::open()
    }

    /// Returns the proposal that closes the session and frees its slot. A session that is never closed is evicted when
    /// its slot is needed.
    #[must_use]
    pub fn close(self) -> Bytes {
        request::close(self.id)
    }

    /// Creates a command. The command has no effect until it is proposed.
    ///
    /// The state machine keeps the command's answer as long as the request, or a clone of it, exists. **Dropping the
    /// request settles the command** once all earlier requests have been dropped too, which lets the state machine
    /// discard the answer. A settled command that has not run yet can still run, but never after a request that you
    /// create, or pass to `run`, after you have settled it.
    ///
    /// At most [`SessionLimits::answers`] requests can be outstanding at once, and the total size of their answers must
    /// stay below [`SessionLimits::answer_bytes`]. Above these limits, `Client::run` and `LeaderFinder::run` wait until
    /// earlier requests are dropped. A command that you propose yourself is rejected with [`SessionError::NotRun`].
    pub fn request(&mut self, data: impl AsRef<[u8]>) -> SessionRequest {
        // State machines reject the number 0, which follows the last one.
        self.serial = self.serial.wrapping_add(1);
        let (ticket, settled) = self.window.insert(self.serial);
        let mut request = SessionRequest::unchecked(self.id, self.serial, settled, data.as_ref());
        request.ticket = Some(Arc::new(ticket));
        request.cluster_id = self.cluster_id;
        request
    }
}

/// The reason why the answer to a session's command is not available.
#[derive(Clone, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum SessionError {
    /// The session was closed, evicted or never opened, or the cluster was restored. It is unknown whether the command
    /// ran before that.
    Expired,
    /// The client has settled the command, so its answer was discarded. The command will not run in the future, but it
    /// is unknown whether it ran earlier.
    Settled,
    /// This state machine has not run the command, either because it was not committed yet or because the session held
    /// too many answers. In the second case, drop all of the session's requests and create new ones.
    NotRun,
    /// The bytes are not a valid session proposal, or are not valid encoded sessions with the same limits. The string
    /// gives the reason.
    Invalid(String),
}

impl fmt::Display for SessionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Expired => "the session was closed, evicted or never opened",
            Self::Settled => "the client has already settled this command, so its answer was discarded",
            Self::NotRun => {
                "this node has not run the command: either it has not been applied yet, or the session holds too many unsettled \
                 answers, because earlier requests were not dropped or their futures are not being polled"
            }
            Self::Invalid(reason) => reason,
        })
    }
}

impl std::error::Error for SessionError {}

debug_as_display!(SessionError);
