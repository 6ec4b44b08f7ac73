//! The entries of a log with a relay, and their outcomes.
//!
//! They are the proposals of sessions, with one exception. A session is opened by [`OPEN`] and a nonce of 8 bytes, by which the node that
//! asked for it recognizes the entry.

use bytes::{BufMut, Bytes, BytesMut};

use crate::agreement::CommandId;
use crate::raft::entry::Entry;
use crate::raft::session::{Session, SessionError, SessionLimits, SessionProposal, Sessions};

const OPEN: u8 = 0xfe;

/// How many commands of one session can be in flight. It is part of the stored format.
pub(super) const WINDOW: u64 = 1_024;

/// Identifies a request in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    Open { nonce: u64 },
    Command { session: u64, serial: u64 },
    Close { session: u64 },
}

impl Key {
    pub(super) fn command(self) -> Option<CommandId> {
        match self {
            Self::Command { session, serial } => Some(CommandId { session, serial }),
            Self::Open { .. } | Self::Close { .. } => None,
        }
    }

    /// `None` if no relay creates this proposal.
    pub(super) fn of(proposal: &Bytes) -> Option<Self> {
        if let Some(nonce) = nonce_of(proposal) {
            return Some(Self::Open { nonce });
        }
        match SessionProposal::parse(proposal).ok()? {
            SessionProposal::Command {
                session, serial, ..
            } => Some(Self::Command { session, serial }),
            SessionProposal::Close { session } => Some(Self::Close { session }),
            SessionProposal::Open | SessionProposal::Rules(_) => None,
        }
    }
}

/// The result of one entry.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(super) key: Key,
    /// The command's answer, or the id of the new session. `None`: the session has expired, so the command did not run.
    pub(super) answer: Option<Bytes>,
}

pub(super) fn open_proposal(nonce: u64) -> Bytes {
    let mut proposal = BytesMut::with_capacity(1 + size_of::<u64>());
    proposal.put_u8(OPEN);
    proposal.put_u64_le(nonce);
    proposal.freeze()
}

fn nonce_of(proposal: &[u8]) -> Option<u64> {
    let nonce = proposal.strip_prefix(&[OPEN])?;
    nonce.try_into().ok().map(u64::from_le_bytes)
}

/// The sessions of a new state machine that supports the rules up to `newest`.
///
/// They start under rules 1, which never reuse a session id. The window alone limits the stored answers, so no command is ever refused
/// for lack of room.
pub(crate) fn new_sessions(newest: u32) -> Sessions {
    let limits = SessionLimits::default()
        .answers(WINDOW)
        .answer_bytes(u64::MAX)
        .rules(newest.max(1));
    let mut sessions = Sessions::new(limits);
    // The limits support rules 1.
    let _ = sessions.raise_rules(1);
    sessions
}

/// Applies an entry, and calls `run` if it holds a new command. Returns `None` if nobody can be waiting for the entry.
///
/// # Errors
/// Fails if the entry was not written through a relay, or activates rules that this release lacks.
pub(crate) fn apply_entry(
    sessions: &mut Sessions,
    entry: &Entry,
    run: impl FnOnce(Bytes) -> Bytes,
) -> Result<Option<Outcome>, SessionError> {
    if let Some(nonce) = nonce_of(&entry.data) {
        let mut open = entry.clone();
        open.data = Session::open();
        sessions.apply(&open, run)?;
        let id = sessions.id_of(entry).to_le_bytes();
        return Ok(Some(Outcome {
            key: Key::Open { nonce },
            answer: Some(Bytes::copy_from_slice(&id)),
        }));
    }
    match SessionProposal::parse(&entry.data)? {
        SessionProposal::Open => Err(SessionError::Invalid(
            "this log was written through the byte-level API, which `Replicated` cannot read: move it aside, and \
             copy the state with a command of your own"
                .to_owned(),
        )),
        SessionProposal::Command {
            session, serial, ..
        } => {
            let answer = sessions.apply(entry, run)?;
            let is_settled = answer.is_none() && sessions.contains(session);
            let key = Key::Command { session, serial };
            Ok((!is_settled).then_some(Outcome { key, answer }))
        }
        SessionProposal::Close { session } => {
            sessions.apply(entry, run)?;
            Ok(Some(Outcome {
                key: Key::Close { session },
                answer: Some(Bytes::new()),
            }))
        }
        SessionProposal::Rules(_) => sessions.apply(entry, run).map(|_| None),
    }
}
