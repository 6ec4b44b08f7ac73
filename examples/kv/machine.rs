//! The state machine. It applies the entries of the log to the keys, the values and the sessions of clients.

use std::convert::Infallible;
use std::fmt;

use axum::body::Bytes;
use postcard::{DeserializerError, SerializerError, UnexpectedEnd};
use serde::{Deserialize, Serialize};
use streamraft::raft::{Entry, SessionError, SessionLimits, SessionRequest, Sessions};

use super::values::{Change, Outcome, Values};

/// Identifies the request that waits for a change without a session. A node draws a new `process` number at each start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ticket {
    pub(crate) process: u64,
    pub(crate) number: u64,
}

/// The first byte of an entry without a session. Entries of sessions begin with other bytes.
const PLAIN: u8 = 0;

/// The first byte of a snapshot: its format. A release with a new format needs a new number, and must still read this one.
const FORM: u8 = 1;

/// The newest rules of this release. Under rules 1, sessions and values get ids that no other life of the cluster gives again. A release
/// that changes the effect of a command raises this number, and asks [`Sessions::rules`] for each command.
pub(crate) const RULES: u32 = 1;

/// The error of encoding into a vector.
pub(crate) type EncodeError = SerializerError<Infallible, Infallible>;

/// The state, and the index of the last entry in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Machine {
    /// The newest entry that was applied.
    pub(crate) applied: u64,
    pub(crate) values: Values,
    pub(crate) sessions: Sessions,
}

impl Default for Machine {
    fn default() -> Self {
        Self {
            applied: 0,
            values: Values::default(),
            sessions: Sessions::new(limits()),
        }
    }
}

/// The limits of sessions. They must be the same on every node, so they cannot be configured.
fn limits() -> SessionLimits {
    SessionLimits::default().rules(RULES)
}

/// The entry of a change without a session.
pub(crate) fn plain(ticket: Ticket, change: &Change) -> Result<Bytes, EncodeError> {
    Ok(postcard::serialize_with_flavor(&(ticket, change), vec![PLAIN])?.into())
}

/// The data of a change in a session. Such a change runs once, even if it is proposed again.
pub(crate) fn once(change: &Change) -> Result<Vec<u8>, EncodeError> {
    postcard::to_vec(change)
}

impl Machine {
    /// Applies an entry. Returns the outcome of a change without a session. [`outcome`](Self::outcome) returns that of a change
    /// in a session.
    pub(crate) fn apply(&mut self, entry: &Entry) -> Result<Option<(Ticket, Outcome)>, Unreadable> {
        self.applied = entry.index;
        let id = self.sessions.id_of(entry);
        if let Some((&PLAIN, rest)) = entry.data.split_first() {
            let (ticket, change) = read(rest)?;
            return Ok(Some((ticket, self.values.apply(id, change))));
        }
        let mut result = Ok(None);
        let run = |data: Bytes| {
            let outcome = run(&mut self.values, id, &data);
            outcome.unwrap_or_else(|error| {
                result = Err(error);
                Bytes::new()
            })
        };
        self.sessions
            .apply(entry, run)
            .map_err(Unreadable::Sessions)?;
        result
    }

    /// The outcome of a change of a session.
    pub(crate) fn outcome(&self, request: &SessionRequest) -> Result<Outcome, SessionError> {
        let answer = self.sessions.answer(request)?;
        postcard::from_bytes(&answer).map_err(|_| SessionError::NotRun)
    }

    /// Encodes the whole state.
    pub(crate) fn snapshot(&self) -> Result<Bytes, EncodeError> {
        let parts = (self.applied, &self.values, self.sessions.encode());
        Ok(postcard::serialize_with_flavor(&parts, vec![FORM])?.into())
    }

    /// Decodes the bytes of [`snapshot`](Self::snapshot).
    pub(crate) fn restore(snapshot: &[u8]) -> Result<Self, Unreadable> {
        let (form, rest) = snapshot.split_first().ok_or(Unreadable::Empty)?;
        if *form != FORM {
            return Err(Unreadable::Form(*form));
        }
        let (applied, values, sessions): (_, _, Bytes) = read(rest)?;
        let sessions = Sessions::decode(limits(), &sessions).map_err(Unreadable::Sessions)?;
        Ok(Self {
            applied,
            values,
            sessions,
        })
    }
}

fn run(values: &mut Values, index: u64, data: &[u8]) -> Result<Bytes, Unreadable> {
    let outcome = values.apply(index, read(data)?);
    let answer = postcard::to_vec(&outcome);
    Ok(answer.map_err(Unreadable::Answer)?.into())
}

/// Decodes a value that must fill all of these bytes.
fn read<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, Unreadable> {
    match postcard::take_from_bytes(bytes).map_err(Unreadable::Content)? {
        (content, []) => Ok(content),
        (_, rest) => Err(Unreadable::Rest(rest.len())),
    }
}

/// Why an entry or a snapshot cannot be read. Most likely a newer release has written it. The node must not skip it, or its state
/// would differ from that of the other nodes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Unreadable {
    Empty,
    Form(u8),
    Content(DeserializerError<UnexpectedEnd, Infallible>),
    Answer(EncodeError),
    Rest(usize),
    Sessions(SessionError),
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty => f.write_str("it is empty"),
            Self::Form(form) => write!(f, "its format is {form}, but this program reads {FORM}"),
            Self::Content(error) => write!(f, "postcard cannot decode it: {error:?}"),
            Self::Answer(error) => write!(f, "postcard cannot encode its answer: {error}"),
            Self::Rest(len) => write!(f, "there are {len} extra bytes at its end"),
            Self::Sessions(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for Unreadable {}

#[cfg(test)]
mod tests {
    use super::super::values::Condition;
    use super::*;
    use streamraft::raft::{Batch, Session};

    const TICKET: Ticket = Ticket {
        process: 7,
        number: 8,
    };

    fn put(key: &str, value: &str) -> Change {
        Change {
            key: key.to_owned(),
            condition: Condition::Always,
            value: Some(value.to_owned().into()),
        }
    }

    fn request(session: u64, serial: u64, change: &Change) -> SessionRequest {
        let change = once(change).unwrap();
        SessionRequest::new(session, serial, serial - 1, change).unwrap()
    }

    fn entry(index: u64, proposal: Bytes) -> Entry {
        let batch = Batch::of_proposals(index, 1, [proposal]).unwrap();
        batch.entries().next().unwrap()
    }

    /// A machine with values of both kinds, and session 1.
    fn machine() -> Machine {
        let mut machine = Machine::default();
        machine.apply(&entry(1, Session::open())).unwrap();
        for index in 2..=1_000 {
            let change = put(
                &format!("key {}", index % 300),
                &"x".repeat(index as usize % 50),
            );
            let proposal = match index % 2 {
                0 => plain(TICKET, &change).unwrap(),
                _ => Bytes::from(&request(1, index, &change)),
            };
            let told = machine.apply(&entry(index, proposal)).unwrap();
            let outcome = Outcome::Written(index);
            assert_eq!(told, (index % 2 == 0).then_some((TICKET, outcome)));
        }
        machine
    }

    #[test]
    fn a_change_that_is_proposed_again_is_made_once_and_answered_as_before() {
        let mut machine = machine();
        let first = request(1, 2_001, &put("new", "value"));
        let proposal = Bytes::from(&first);
        for index in 1_001..=1_003 {
            assert_eq!(machine.apply(&entry(index, proposal.clone())), Ok(None));
            assert_eq!(machine.outcome(&first), Ok(Outcome::Written(1_001)));
        }
        let value = machine.values.get("new").unwrap();
        assert_eq!((value.index, value.version), (1_001, 1));
        assert_eq!(machine.applied, 1_003);

        // A machine that was restored from a snapshot does the same.
        let mut other = Machine::restore(&machine.snapshot().unwrap()).unwrap();
        other.apply(&entry(1_004, proposal.clone())).unwrap();
        assert_eq!(other.outcome(&first), Ok(Outcome::Written(1_001)));
        assert_eq!(other.values, machine.values);

        let later = request(1, 2_002, &put("new", "later"));
        machine.apply(&entry(1_004, Bytes::from(&later))).unwrap();
        machine.apply(&entry(1_005, proposal)).unwrap();
        assert_eq!(machine.outcome(&first), Err(SessionError::Settled));
        assert_eq!(machine.values.get("new").unwrap().bytes, "later");
    }

    #[test]
    fn a_change_of_a_session_that_was_never_opened_is_not_made() {
        let mut machine = machine();
        let stranger = request(999, 1, &put("new", "value"));
        let proposal = entry(1_001, Bytes::from(&stranger));
        assert_eq!(machine.apply(&proposal), Ok(None));
        assert_eq!(machine.outcome(&stranger), Err(SessionError::Expired));
        assert_eq!(machine.values.get("new"), None);
    }

    #[test]
    fn a_snapshot_holds_all_and_goes_on_where_it_was() {
        let mut machine = machine();
        let mut other = Machine::restore(&machine.snapshot().unwrap()).unwrap();
        assert_eq!(other, machine);
        let known = request(1, 999, &put("key", "value"));
        assert_eq!(other.outcome(&known), Ok(Outcome::Written(999)));
        let mut next = put("key 8", "y");
        next.condition = Condition::Index(908);
        let next = entry(1_001, plain(TICKET, &next).unwrap());
        for machine in [&mut other, &mut machine] {
            let told = machine.apply(&next);
            assert_eq!(told, Ok(Some((TICKET, Outcome::Written(1_001)))));
        }
        assert_eq!(other, machine);
    }

    #[test]
    fn a_snapshot_of_another_form_or_length_is_refused() {
        let mut machine = Machine::default();
        machine.apply(&entry(1, Session::open())).unwrap();
        let proposal = plain(TICKET, &put("key", "value")).unwrap();
        machine.apply(&entry(2, proposal)).unwrap();
        let good = machine.snapshot().unwrap().to_vec();
        for len in 1..good.len() {
            let cut = Machine::restore(&good[..len]);
            assert!(matches!(cut, Err(Unreadable::Content(_))), "{len}: {cut:?}");
        }
        assert_eq!(Machine::restore(&[]), Err(Unreadable::Empty));
        let longer = [&good[..], &[0]].concat();
        assert_eq!(Machine::restore(&longer), Err(Unreadable::Rest(1)));
        let newer = [&[2], &good[1..]].concat();
        assert_eq!(Machine::restore(&newer), Err(Unreadable::Form(2)));
    }

    #[test]
    fn an_entry_that_this_program_does_not_know_is_an_error_and_never_passed_over() {
        let good = plain(TICKET, &put("key", "value")).unwrap();
        let again = Bytes::from(&request(1, 1, &put("key", "value")));
        let longer = |bytes: &Bytes| Bytes::from([bytes, &b"!"[..]].concat());
        for (proposal, wrong) in [
            (good.slice(..4), None),
            (longer(&good), Some(Unreadable::Rest(1))),
            (again.slice(..30), None),
            (longer(&again), Some(Unreadable::Rest(1))),
            (Bytes::from("put"), None),
            (Bytes::new(), None),
        ] {
            let mut machine = Machine::default();
            machine.apply(&entry(1, Session::open())).unwrap();
            let error = machine.apply(&entry(2, proposal)).unwrap_err();
            if let Some(wrong) = wrong {
                assert_eq!(error, wrong);
            }
            assert_eq!(machine.values, Values::default());
        }
    }
}
