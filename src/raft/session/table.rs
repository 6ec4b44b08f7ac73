//! The state machine's side of sessions: which commands have run, and their answers.
//!
//! The result depends on the committed entries alone, so all nodes agree. There is no clock, no randomness, and no unordered
//! map.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;

use super::SessionError;
use super::limits::SessionLimits;
use super::request::{SessionProposal, SessionRequest};
use crate::raft::entry::{Entry, unique_id};

/// The state machine side of sessions.
///
/// It records which commands have run, so that no command runs twice (Raft thesis, section 6.3).
///
/// Keep this value alongside your state, apply every entry through it, and [store it in the snapshot](Self::encode).
///
/// ```
/// use streamraft::raft::{Batch, Session, SessionLimits, Sessions};
///
/// let mut sessions = Sessions::new(SessionLimits::default());
/// let mut sum = 0;
/// let mut session = Session::new(1); // the index of the entry that opens it
/// let request = session.request([5]);
/// let log = [Session::open(), request.proposal().clone(), request.proposal().clone()];
/// for entry in Batch::of_proposals(1, 1, log).unwrap().entries() {
///     sessions.apply(&entry, |data| {
///         sum += u64::from(data[0]);
///         sum.to_string().into()
///     })?;
/// }
/// assert_eq!(sum, 5, "the command was committed twice and has run once");
/// assert_eq!(sessions.answer(&request)?, "5");
/// # Ok::<(), streamraft::raft::SessionError>(())
/// ```
///
/// The default is an empty table with the default limits.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Sessions {
    limits: SessionLimits,
    /// By id.
    sessions: BTreeMap<u64, SessionState>,
    /// The ids by [`SessionState::last_used`], so that the first one is evicted.
    by_use: BTreeMap<u64, u64>,
    rules: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SessionState {
    /// The index of the session's newest entry.
    pub(super) last_used: u64,
    pub(super) settled: u64,
    /// By serial number. All are above `settled`.
    pub(super) answers: BTreeMap<u64, Bytes>,
    /// The size of all answers.
    pub(super) answer_bytes: u64,
}

impl SessionState {
    fn settle(&mut self, settled: u64) {
        self.settled = self.settled.max(settled);
        while let Some(first) = self.answers.first_entry()
            && *first.key() <= self.settled
        {
            self.answer_bytes -= first.remove().len() as u64;
        }
    }

    pub(super) fn insert(&mut self, serial: u64, answer: Bytes) {
        self.answer_bytes += answer.len() as u64;
        self.answers.insert(serial, answer);
    }

    fn is_full(&self, limits: &SessionLimits) -> bool {
        self.answers.len() as u64 >= limits.answers || self.answer_bytes >= limits.answer_bytes
    }

    fn answer(&self, serial: u64) -> Result<Bytes, SessionError> {
        if serial <= self.settled {
            return Err(SessionError::Settled);
        }
        let answer = self.answers.get(&serial);
        answer.cloned().ok_or(SessionError::NotRun)
    }
}

impl Sessions {
    /// Creates an empty session table, for a state machine that has not applied any entries.
    #[must_use]
    pub fn new(limits: SessionLimits) -> Self {
        Self {
            limits,
            ..Self::default()
        }
    }

    /// Applies a committed entry.
    ///
    /// If the entry holds a new command, `run` is called with the command's data, and the answer that it returns is
    /// stored.
    ///
    /// Returns the answer if the command has run, now or earlier. Returns `None` if the command does not run, and for
    /// an entry that opens or closes a session or changes the rules. Use [`answer`](Self::answer) to find out why a
    /// command did not run.
    ///
    /// Apply every entry, in order. `run` must be deterministic: its result may depend only on the data and the state.
    /// If `run` panics, the command counts as not having run.
    ///
    /// # Errors
    /// Returns [`SessionError::Invalid`] if the entry was not created by a session, in which case all nodes get the
    /// same error. It is also returned if the entry activates newer rules than [`SessionLimits::rules`].
    pub fn apply(
        &mut self,
        entry: &Entry,
        run: impl FnOnce(Bytes) -> Bytes,
    ) -> Result<Option<Bytes>, SessionError> {
        Ok(match SessionProposal::parse(&entry.data)? {
            SessionProposal::Open => {
                self.open(entry);
                None
            }
            SessionProposal::Command {
                session,
                serial,
                settled,
                data,
            } => self.command(entry.index, session, serial, settled, || run(data)),
            SessionProposal::Rules(rules) => {
                self.raise_rules(rules)?;
                None
            }
            SessionProposal::Close { session } => {
                self.remove(session);
                None
            }
        })
    }

    /// Returns the version of the active [rules](crate::guide::replicated_state#change-the-rules), under which the next
    /// command must run.
    #[must_use]
    pub fn rules(&self) -> u32 {
        self.rules
    }

    /// Returns an id for something that this entry creates, such as a session or a version of a value. Call it while
    /// you apply the entry.
    ///
    /// Under rules 0, the id is the entry's index, which can be reused after a restore or
    /// [`force_nodes`](crate::raft::Raft::force_nodes). Under later rules, it is a number between 2^52 and 2^53, so
    /// JSON can represent it exactly. Such ids are not ordered. Two of them collide with a probability of 2^-52, even
    /// if the cluster was restored in between.
    #[must_use]
    pub fn id_of(&self, entry: &Entry) -> u64 {
        match self.rules {
            0 => entry.index,
            _ => unique_id(entry.term, entry.index),
        }
    }

    pub(in crate::raft) fn raise_rules(&mut self, rules: u64) -> Result<(), SessionError> {
        let newest = self.limits.rules;
        let Some(known) = u32::try_from(rules).ok().filter(|rules| *rules <= newest) else {
            return Err(SessionError::Invalid(format!(
                "the cluster uses rules {rules}, but this release only supports rules up to {newest}: run a release with rules \
                 {rules}"
            )));
        };
        self.rules = self.rules.max(known);
        Ok(())
    }

    fn open(&mut self, entry: &Entry) {
        let id = self.id_of(entry);
        self.make_room();
        let state = SessionState {
            last_used: entry.index,
            ..SessionState::default()
        };
        self.insert(id, state);
    }

    /// Evicts the least recently used session if the table is full.
    pub(super) fn make_room(&mut self) {
        if self.sessions.len() as u64 >= self.limits.sessions
            && let Some((_, evicted)) = self.by_use.pop_first()
        {
            self.sessions.remove(&evicted);
        }
    }

    #[cfg(feature = "replicated")]
    pub(super) fn get(&self, id: u64) -> Option<&SessionState> {
        self.sessions.get(&id)
    }

    pub(super) fn remove(&mut self, id: u64) -> Option<SessionState> {
        let state = self.sessions.remove(&id)?;
        self.by_use.remove(&state.last_used);
        Some(state)
    }

    pub(super) fn insert(&mut self, id: u64, state: SessionState) {
        self.by_use.insert(state.last_used, id);
        self.sessions.insert(id, state);
    }

    fn command(
        &mut self,
        index: u64,
        session: u64,
        serial: u64,
        settled: u64,
        run: impl FnOnce() -> Bytes,
    ) -> Option<Bytes> {
        let state = self.sessions.get_mut(&session)?;
        self.by_use.remove(&state.last_used);
        state.last_used = index;
        self.by_use.insert(index, session);
        state.settle(settled);
        match state.answer(serial) {
            Err(SessionError::NotRun) if !state.is_full(&self.limits) => {
                let answer = run();
                state.insert(serial, answer.clone());
                Some(answer)
            }
            known => known.ok(),
        }
    }

    /// Returns the answer to a command that this state machine has run. Call it after
    /// [`propose`](crate::raft::Client::propose) has returned.
    ///
    /// # Errors
    /// Returns [`SessionError::Expired`], [`SessionError::Settled`] or [`SessionError::NotRun`] if no answer is stored.
    pub fn answer(&self, request: &SessionRequest) -> Result<Bytes, SessionError> {
        let state = self.sessions.get(&request.session());
        state.ok_or(SessionError::Expired)?.answer(request.serial())
    }

    /// Returns `true` if a session with this id exists. State that belongs to a session, such as a lock, can be
    /// removed when the session no longer exists.
    #[must_use]
    pub fn contains(&self, session: u64) -> bool {
        self.sessions.contains_key(&session)
    }

    /// Returns the number of sessions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Returns `true` if there are no sessions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Returns the limits with which the table was created.
    pub fn limits(&self) -> SessionLimits {
        self.limits
    }

    /// The id and the number of answers of each session that has no entry after this index.
    pub(in crate::raft) fn idle_after(&self, index: u64) -> impl Iterator<Item = (u64, usize)> {
        let idle = self
            .by_use()
            .take_while(move |(_, it)| it.last_used <= index);
        idle.map(|(id, it)| (id, it.answers.len()))
    }

    /// All sessions with their ids, the least recently used first.
    pub(super) fn by_use(&self) -> impl Iterator<Item = (u64, &SessionState)> {
        let ids = self.by_use.values();
        ids.filter_map(|id| Some((*id, self.sessions.get(id)?)))
    }
}

impl fmt::Debug for Sessions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sessions")
            .field("limits", &self.limits)
            .field("len", &self.len())
            .finish_non_exhaustive()
    }
}
