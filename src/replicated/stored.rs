//! The state with its sessions, and the snapshot that stores them.
//!
//! | bytes | meaning |
//! |---|---|
//! | 8 | [`MAGIC`], whose last byte is the format version |
//! | 8 | the length of the sessions, little-endian |
//! | that many | the sessions, which include the active rules |
//! | the rest | the state, as a [document](super::document) |

use std::sync::Weak;

use bytes::{Buf, Bytes};

use super::capture::Capture;
use super::document::{self, Draft, Specimen};
use super::state::{State, StateType};
use super::twin::Twin;
use crate::raft::Sessions;
use crate::raft::relay::new_sessions;
use crate::types::message::LogPosition;

pub(super) const MAGIC: [u8; 8] = *b"SRSTATE1";

/// Everything that the log determines.
pub(super) struct Stored {
    pub(super) state: Box<dyn State>,
    pub(super) sessions: Sessions,
    /// The last entry that was applied.
    pub(super) position: LogPosition,
    /// A command has failed halfway, so nobody may read the state.
    pub(super) is_broken: bool,
    /// It has been sent every command that `state` has.
    pub(super) twin: Weak<Twin>,
}

impl Stored {
    pub(super) fn new(state: Box<dyn State>) -> Self {
        Self {
            sessions: new_sessions(state.state_type().rules),
            state,
            position: LogPosition::default(),
            is_broken: false,
            twin: Weak::new(),
        }
    }

    pub(super) fn decode(
        of: &StateType,
        snapshot: &[u8],
        position: LogPosition,
    ) -> Result<Self, String> {
        let refuse = |loss: &str| Err(undecodable(loss));
        Self::decode_dropping(of, snapshot, position, Some(refuse))
    }

    /// If the state's type would lose data of the snapshot, `may_drop` gets a description of that loss, and decides. Without
    /// `may_drop`, no loss is searched for.
    pub(super) fn decode_dropping(
        of: &StateType,
        snapshot: &[u8],
        position: LogPosition,
        may_drop: Option<impl FnOnce(&str) -> Result<(), String>>,
    ) -> Result<Self, String> {
        let (sessions, state) = split(snapshot)?;
        // The sessions come first, because newer rules explain a state that cannot be read.
        let sessions = Sessions::decode(new_sessions(of.rules).limits(), sessions);
        let sessions = sessions.map_err(|error| error.to_string())?;
        let limit = if may_drop.is_some() { usize::MAX } else { 0 };
        let (state, lost) = (of.decode)(state, limit).map_err(|error| undecodable(&error))?;
        if let Some(may_drop) = may_drop.filter(|_| !lost.is_empty()) {
            may_drop(&document::describe_loss(&lost))?;
        }
        Ok(Self {
            state,
            sessions,
            position,
            is_broken: false,
            twin: Weak::new(),
        })
    }

    pub(super) fn encode(&self) -> Result<Bytes, String> {
        let of = self.state.state_type();
        let state = Draft::new(&*self.state).and_then(|it| it.finish(of.decoder, of.id));
        let state = state.map_err(|error| unstorable(&error))?;
        Ok(join(&self.sessions.encode(), state))
    }

    /// Begins a snapshot that can be finished without the state. Its error is only the cause, without the words of [`unstorable`].
    ///
    /// It has these `sessions`. `inspect` gets the encoded state before it is checked, and returns whether it is still needed.
    /// Without `may_use_twin`, the serving copy is encoded.
    pub(super) fn capture(
        &self,
        sessions: &Sessions,
        may_use_twin: bool,
        inspect: impl FnOnce(&Specimen) -> bool + Send + 'static,
    ) -> Capture<Bytes> {
        let (sessions, of) = (sessions.encode(), self.state.state_type());
        let finish = move |state: Specimen| {
            if !inspect(&state) {
                return Err("nobody waits for it".to_owned());
            }
            Ok(join(&sessions, state.finish(of.decoder, of.id)?))
        };
        let begin = |state: &dyn State| Capture::new(state, Specimen::storable, finish);
        match may_use_twin {
            true => Capture::of(self, begin),
            false => begin(&*self.state),
        }
    }
}

/// The sessions and the state of a snapshot.
pub(super) fn split(snapshot: &[u8]) -> Result<(&[u8], &[u8]), &'static str> {
    let mut rest = snapshot.strip_prefix(&MAGIC).ok_or(
        "it was written by a newer release or through the byte-level API: run the program that wrote it",
    )?;
    let len = rest.try_get_u64_le().ok();
    let parts = len.and_then(|len| rest.split_at_checked(len.try_into().ok()?));
    parts.ok_or("it is truncated")
}

/// Replaces the sessions in a snapshot. The state keeps its bytes, so that all nodes that restore it get equal snapshots.
pub(super) fn with_sessions(snapshot: &[u8], sessions: &Sessions) -> Result<Bytes, &'static str> {
    Ok(join(&sessions.encode(), split(snapshot)?.1.to_vec()))
}

/// Reuses the state's buffer, because a copy of a large state would raise the peak of memory.
fn join(sessions: &[u8], mut state: Vec<u8>) -> Bytes {
    let len = (sessions.len() as u64).to_le_bytes();
    state.splice(..0, [&MAGIC[..], &len, sessions].concat());
    state.into()
}

pub(super) fn unstorable(cause: &str) -> String {
    format!("the state cannot be stored: {cause}")
}

pub(super) fn undecodable(cause: &str) -> String {
    format!(
        "the state cannot be decoded: {cause}: run a release whose types can read it, such as the one that stored it, which loses nothing"
    )
}
