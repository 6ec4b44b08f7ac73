//! The proposals of a session, and how they are encoded.
//!
//! | bytes | meaning |
//! |---|---|
//! | 1 | [`OPEN`], [`COMMAND`], [`CLOSE`] or [`RULES`]; no UTF-8 text contains these bytes |
//! | 8, 8, 8 | of a command: session, serial number, settled |
//! | 8 | of `CLOSE`: the session |
//! | 8 | of `RULES`: the rules from this entry on |
//! | the rest | of a command: its data |
//!
//! Numbers are little-endian `u64`s.
//!
//! These layouts are final. A new layout needs a new first byte from [`OPEN`] upwards, because a state machine stops at such a byte,
//! but skips a malformed proposal of a kind that it knows.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::SessionError;
use super::window::Ticket;

const OPEN: u8 = 0xf8;
const COMMAND: u8 = 0xf9;
const CLOSE: u8 = 0xfa;
const RULES: u8 = 0xfc;

/// A command of a [`Session`](super::Session), which can be proposed as often as necessary.
///
/// Create one with [`Session::request`](super::Session::request). Pass it to
/// [`Client::propose`](crate::raft::Client::propose), and then to [`Sessions::answer`](super::Sessions::answer).
///
/// A client that cannot hold a `Session`, such as an HTTP client, sends the session id and the serial numbers along
/// with the data. The node that receives them creates the request with [`new`](Self::new):
///
/// ```
/// use streamraft::raft::SessionRequest;
///
/// let request = SessionRequest::new(7, 3, 2, "x = 1")?;
/// assert_eq!(request.proposal().len(), SessionRequest::OVERHEAD + 5);
/// # Ok::<(), streamraft::raft::SessionError>(())
/// ```
#[derive(Clone, Debug)]
#[must_use = "a command has no effect until it is proposed"]
pub struct SessionRequest {
    session: u64,
    serial: u64,
    settled: u64,
    proposal: Bytes,
    /// Tells the session that the request still exists.
    pub(super) ticket: Option<Arc<Ticket>>,
    /// The cluster of the session, or 0 if that is unknown. Not part of the proposal.
    pub(in crate::raft) cluster_id: u32,
}

impl SessionRequest {
    /// The number of bytes that a proposal takes in addition to its data. They count towards
    /// [`LogLimits::proposal`](crate::raft::LogLimits::proposal).
    pub const OVERHEAD: usize = 1 + 3 * size_of::<u64>();

    /// Creates a command from a session id and serial numbers.
    ///
    /// The client numbers a session's commands starting at 1. `settled` declares that the client no longer needs the
    /// answers to commands up to that number, and none of those commands runs after this one. A client that sends one
    /// command at a time passes `serial - 1`.
    ///
    /// # Errors
    /// Returns [`SessionError::Invalid`] if `session` is 0, or if `serial` is not greater than `settled`.
    pub fn new(
        session: u64,
        serial: u64,
        settled: u64,
        data: impl AsRef<[u8]>,
    ) -> Result<Self, SessionError> {
        check(session, serial, settled)?;
        Ok(Self::unchecked(session, serial, settled, data.as_ref()))
    }

    pub(super) fn unchecked(session: u64, serial: u64, settled: u64, data: &[u8]) -> Self {
        let mut proposal = BytesMut::with_capacity(Self::OVERHEAD + data.len());
        proposal.put_u8(COMMAND);
        for number in [session, serial, settled] {
            proposal.put_u64_le(number);
        }
        proposal.put_slice(data);
        Self {
            session,
            serial,
            settled,
            proposal: proposal.freeze(),
            ticket: None,
            cluster_id: 0,
        }
    }

    /// The proposal of the same command, which also settles the commands up to `settled`.
    pub(super) fn settling(&self, settled: u64) -> Bytes {
        if settled <= self.settled {
            return self.proposal.clone();
        }
        let data = self.proposal.get(Self::OVERHEAD..).unwrap_or_default();
        Self::unchecked(self.session, self.serial, settled, data).proposal
    }

    /// Returns the id of the session.
    #[must_use]
    pub fn session(&self) -> u64 {
        self.session
    }

    /// Returns the serial number of the command within its session. Proposals with the same session and serial number
    /// are the same command.
    #[must_use]
    pub fn serial(&self) -> u64 {
        self.serial
    }

    /// Returns the serial number up to which the client no longer needs answers.
    #[must_use]
    pub fn settled(&self) -> u64 {
        self.settled
    }

    /// Returns the bytes to propose.
    #[must_use]
    pub fn proposal(&self) -> &Bytes {
        &self.proposal
    }
}

impl From<&SessionRequest> for Bytes {
    fn from(request: &SessionRequest) -> Self {
        request.proposal.clone()
    }
}

fn check(session: u64, serial: u64, settled: u64) -> Result<(), SessionError> {
    if session > 0 && serial > settled {
        return Ok(());
    }
    Err(SessionError::Invalid(format!(
        "session {session}, serial {serial}, settled {settled}: session must be greater than 0, and serial must be greater than \
         settled"
    )))
}

pub(super) fn open() -> Bytes {
    Bytes::from_static(&[OPEN])
}

pub(super) fn close(session: u64) -> Bytes {
    let mut proposal = BytesMut::with_capacity(1 + size_of::<u64>());
    proposal.put_u8(CLOSE);
    proposal.put_u64_le(session);
    proposal.freeze()
}

pub(in crate::raft) fn rules_proposal(rules: u32) -> Vec<u8> {
    [&[RULES][..], &u64::from(rules).to_le_bytes()].concat()
}

/// A committed proposal of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::raft) enum SessionProposal {
    Open,
    Rules(u64),
    Command {
        session: u64,
        serial: u64,
        settled: u64,
        data: Bytes,
    },
    Close {
        session: u64,
    },
}

impl SessionProposal {
    /// Whether no release, earlier or later, creates these bytes. The program must have proposed them without a session.
    #[cfg(feature = "codec")]
    pub(in crate::raft) fn is_stray(proposal: &Bytes) -> bool {
        match proposal.first() {
            Some(&(OPEN | COMMAND | CLOSE | RULES)) => Self::parse(proposal).is_err(),
            Some(&kind) => kind < OPEN,
            None => true,
        }
    }

    /// Refuses what a client must not put into the log of a state machine.
    pub(in crate::raft) fn check(proposal: &Bytes) -> Result<(), SessionError> {
        let reason = match Self::parse(proposal) {
            Ok(Self::Rules(_)) => "only the leader can activate new rules".to_owned(),
            Ok(_) => return Ok(()),
            Err(error) => error.to_string(),
        };
        Err(SessionError::Invalid(format!(
            "{reason}; this node has a state machine, so create each command with `Session::request`"
        )))
    }

    pub(in crate::raft) fn parse(proposal: &Bytes) -> Result<Self, SessionError> {
        let mut rest = proposal.clone();
        let Ok(kind) = rest.try_get_u8() else {
            return Err(SessionError::Invalid(
                "empty proposal: it was not created by a session".to_owned(),
            ));
        };
        let mut number = || {
            rest.try_get_u64_le().map_err(|_| {
                let len = proposal.len();
                SessionError::Invalid(format!("proposal of {len} bytes: it is truncated"))
            })
        };
        let parsed = match kind {
            OPEN => Self::Open,
            COMMAND => {
                let (session, serial, settled) = (number()?, number()?, number()?);
                check(session, serial, settled)?;
                let data = rest.split_to(rest.len());
                Self::Command {
                    session,
                    serial,
                    settled,
                    data,
                }
            }
            RULES => Self::Rules(number()?),
            CLOSE => Self::Close { session: number()? },
            _ => {
                return Err(SessionError::Invalid(format!(
                    "proposal with the first byte {kind:#04x}: it was not created by a session, or it comes from a newer \
                     release"
                )));
            }
        };
        if rest.is_empty() {
            return Ok(parsed);
        }
        Err(SessionError::Invalid(format!(
            "proposal of {} bytes: it has {} trailing bytes",
            proposal.len(),
            rest.len()
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reason(proposal: &Bytes) -> String {
        match SessionProposal::parse(proposal) {
            Err(SessionError::Invalid(reason)) => reason,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn session_proposals_round_trip() {
        for data in ["", "x", "a longer one"] {
            let (session, serial, settled) = (u64::MAX, u64::MAX, u64::MAX - 1);
            let request = SessionRequest::new(session, serial, settled, data).unwrap();
            let proposal = request.proposal();
            assert_eq!(proposal.len(), SessionRequest::OVERHEAD + data.len());
            let command = SessionProposal::Command {
                session,
                serial,
                settled,
                data: Bytes::from(data),
            };
            assert_eq!(SessionProposal::parse(proposal), Ok(command));
        }
        assert_eq!(SessionProposal::parse(&open()), Ok(SessionProposal::Open));
        let session = 7;
        assert_eq!(
            SessionProposal::parse(&close(session)),
            Ok(SessionProposal::Close { session })
        );
    }

    #[test]
    fn session_proposals_keep_their_byte_format() {
        let request = SessionRequest::new(1, 0x0203, 2, "x").unwrap();
        let expected = [
            &[0xf9, 1, 0, 0, 0, 0, 0, 0, 0][..],
            &[3, 2, 0, 0, 0, 0, 0, 0],
            &[2, 0, 0, 0, 0, 0, 0, 0, b'x'],
        ];
        assert_eq!(*request.proposal(), expected.concat());
        assert_eq!(&open()[..], [0xf8]);
        assert_eq!(&close(0x0203)[..], [0xfa, 3, 2, 0, 0, 0, 0, 0, 0]);
    }

    #[test]
    fn truncated_and_foreign_proposals_are_an_error() {
        let command = SessionRequest::new(7, 3, 2, "").unwrap();
        for whole in [Bytes::from(&command), close(7)] {
            for len in 1..whole.len() {
                assert!(reason(&whole.slice(..len)).contains("it is truncated"));
            }
        }
        let reason = |bytes: &'static [u8]| reason(&Bytes::from_static(bytes));
        assert!(reason(&[]).contains("empty"));
        assert!(reason(b"x = 1").contains("first byte 0x78"));
        assert!(reason(&[OPEN, 1]).contains("1 trailing bytes"));
        assert!(reason(&[CLOSE; 10]).contains("1 trailing bytes"));
    }

    #[test]
    fn invalid_session_serial_and_settled_numbers_are_refused() {
        for (session, serial, settled) in [(0, 1, 0), (1, 0, 0), (1, 2, 2), (1, 2, 3)] {
            let error = SessionRequest::new(session, serial, settled, "x").unwrap_err();
            let forged = SessionRequest::unchecked(session, serial, settled, b"x");
            assert_eq!(SessionProposal::parse(forged.proposal()), Err(error));
        }
    }
}
