//! The sessions as bytes, for a snapshot.
//!
//! | bytes | meaning |
//! |---|---|
//! | 1 | the format version: 1 under rules 0, otherwise 2 |
//! | 8 | in version 2: the rules in force |
//! | 8, 8, 8 | the limits: sessions, answers, bytes of answers |
//! | 8 | the number of sessions |
//! | | for each session, the least recently used first: |
//! | 8, 8, 8 | its id, the index of its newest entry, the highest settled serial number |
//! | 8 | the number of its answers |
//! | 8, 8, .. | for each answer, in order: the serial number, the length, the bytes |
//!
//! Numbers are little-endian `u64`s. Equal sessions have equal bytes.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::SessionError;
use super::limits::SessionLimits;
use super::table::{SessionState, Sessions};

const VERSION: u8 = 1;
pub(super) const WITH_RULES: u8 = 2;

impl Sessions {
    /// Encodes the sessions for a snapshot. All nodes that have applied the same entries produce the same bytes.
    ///
    /// The encoding does not include its own length, so store the length if other data follows.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let limits = self.limits();
        let mut to = BytesMut::new();
        if self.rules() == 0 {
            to.put_u8(VERSION);
        } else {
            to.put_u8(WITH_RULES);
            to.put_u64_le(self.rules().into());
        }
        to.put_u64_le(limits.sessions);
        to.put_u64_le(limits.answers);
        to.put_u64_le(limits.answer_bytes);
        to.put_u64_le(self.len() as u64);
        for (id, state) in self.by_use() {
            to.put_u64_le(id);
            to.put_u64_le(state.last_used);
            to.put_u64_le(state.settled);
            to.put_u64_le(state.answers.len() as u64);
            for (serial, answer) in &state.answers {
                to.put_u64_le(*serial);
                to.put_u64_le(answer.len() as u64);
                to.put_slice(answer);
            }
        }
        to.freeze()
    }

    /// Restores the sessions from the bytes that [`encode`](Self::encode) returned. Allocates little more memory than the size
    /// of `bytes`.
    ///
    /// # Errors
    /// Returns [`SessionError::Invalid`] if the bytes are damaged, or were written with other limits or newer rules.
    pub fn decode(limits: SessionLimits, bytes: &[u8]) -> Result<Self, SessionError> {
        let mut from = bytes;
        let version = from.try_get_u8().map_err(|_| cut_off())?;
        let mut sessions = Self::new(limits);
        if version == WITH_RULES {
            sessions.raise_rules(number(&mut from)?)?;
        } else if version != VERSION {
            return Err(SessionError::Invalid(format!(
                "a newer release wrote the sessions in format version {version}: run that release or a later one"
            )));
        }
        check_limit("sessions", limits.sessions, number(&mut from)?)?;
        check_limit("answers", limits.answers, number(&mut from)?)?;
        check_limit("answer_bytes", limits.answer_bytes, number(&mut from)?)?;
        let (count, mut last_used) = (number(&mut from)?, 0);
        if count > limits.sessions {
            return Err(damaged("there are more sessions than allowed"));
        }
        for _ in 0..count {
            let (id, state) = session(&limits, &mut from)?;
            let is_in_order = state.last_used > last_used;
            let is_ahead = sessions.rules() == 0 && id > state.last_used;
            if id == 0 || is_ahead || sessions.contains(id) || !is_in_order {
                return Err(damaged("the sessions are not in order"));
            }
            last_used = state.last_used;
            sessions.insert(id, state);
        }
        if from.has_remaining() {
            return Err(damaged("there are trailing bytes after the last session"));
        }
        Ok(sessions)
    }
}

fn damaged(reason: &str) -> SessionError {
    SessionError::Invalid(format!("the stored sessions are damaged: {reason}"))
}

fn cut_off() -> SessionError {
    damaged("the data is truncated")
}

fn number(from: &mut &[u8]) -> Result<u64, SessionError> {
    from.try_get_u64_le().map_err(|_| cut_off())
}

fn check_limit(field: &str, limit: u64, stored: u64) -> Result<(), SessionError> {
    if limit == stored {
        return Ok(());
    }
    Err(SessionError::Invalid(format!(
        "{field}: {limit}: the stored sessions were written with the limit {stored}; use the same limit on all nodes"
    )))
}

fn session(limits: &SessionLimits, from: &mut &[u8]) -> Result<(u64, SessionState), SessionError> {
    let id = number(from)?;
    let mut state = SessionState {
        last_used: number(from)?,
        settled: number(from)?,
        ..SessionState::default()
    };
    let (count, mut last, mut longest) = (number(from)?, state.settled, 0);
    if count > limits.answers {
        return Err(damaged("a session has more answers than allowed"));
    }
    for _ in 0..count {
        let (serial, len) = (number(from)?, number(from)?);
        if serial <= last {
            return Err(damaged("the answers of a session are not in order"));
        }
        let len = usize::try_from(len).map_err(|_| cut_off())?;
        let (answer, rest) = from.split_at_checked(len).ok_or_else(cut_off)?;
        state.insert(serial, Bytes::copy_from_slice(answer));
        (*from, last, longest) = (rest, serial, longest.max(len as u64));
    }
    // The newest answer was added while the others were below the limit, and it is at most as long as the longest one.
    if count > 0 && state.answer_bytes - longest >= limits.answer_bytes {
        return Err(damaged("the answers of a session exceed the size limit"));
    }
    Ok((id, state))
}
