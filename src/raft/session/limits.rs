//! Limits on what a state machine stores for its sessions.

/// Limits on the sessions and answers that [`Sessions`](super::Sessions) store.
///
/// All nodes of a cluster must use the same limits. Otherwise they would evict different sessions and run different
/// commands. With the defaults, the answers of all sessions take at most 64 MiB, plus one answer per session.
///
/// ```
/// use streamraft::raft::SessionLimits;
///
/// let limits = SessionLimits::default().sessions(1_000).answers(1);
/// assert_eq!(limits.get_sessions(), 1_000);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[must_use]
pub struct SessionLimits {
    pub(super) sessions: u64,
    pub(super) answers: u64,
    pub(super) answer_bytes: u64,
    pub(super) rules: u32,
}

impl Default for SessionLimits {
    fn default() -> Self {
        Self {
            sessions: 4_096,
            answers: 64,
            answer_bytes: 16 << 10,
            rules: 0,
        }
    }
}

impl SessionLimits {
    /// Sets the maximum number of sessions. Opening another one evicts the least recently used session. The default is
    /// 4,096, and the minimum is 1.
    pub fn sessions(mut self, sessions: u64) -> Self {
        self.sessions = sessions.max(1);
        self
    }

    /// Sets the maximum number of answers stored per session, which is also the number of commands that a session can
    /// have in flight. Further commands do not run until the client settles one. The default is 64, and the minimum is
    /// 1.
    pub fn answers(mut self, answers: u64) -> Self {
        self.answers = answers.max(1);
        self
    }

    /// Sets the total size of stored answers at which a session stops running commands until the client settles some.
    ///
    /// The size of an answer is only known after its command has run, so a session can exceed this limit by one answer.
    /// The default is 16 KiB, and the minimum is 1 byte.
    pub fn answer_bytes(mut self, bytes: u64) -> Self {
        self.answer_bytes = bytes.max(1);
        self
    }

    /// Sets the latest version of the [rules](crate::guide::replicated_state#change-the-rules) that this release
    /// supports. An entry or a snapshot with newer rules is an error. The default is 0. This is the only limit that may
    /// differ between nodes.
    pub fn rules(mut self, newest: u32) -> Self {
        self.rules = newest;
        self
    }

    /// Returns the value of [`rules`](Self::rules).
    #[must_use]
    pub fn get_rules(&self) -> u32 {
        self.rules
    }

    /// Returns the value of [`sessions`](Self::sessions).
    #[must_use]
    pub fn get_sessions(&self) -> u64 {
        self.sessions
    }

    /// Returns the value of [`answers`](Self::answers).
    #[must_use]
    pub fn get_answers(&self) -> u64 {
        self.answers
    }

    /// Returns the value of [`answer_bytes`](Self::answer_bytes).
    #[must_use]
    pub fn get_answer_bytes(&self) -> u64 {
        self.answer_bytes
    }
}
