//! The rules of sessions, one test each.

use bytes::Bytes;

use super::*;
use crate::raft::{Batch, Entry};

/// A state machine, and the commands that it has run.
struct Machine {
    last: u64,
    sessions: Sessions,
    ran: Vec<Bytes>,
}

impl Machine {
    fn new(limits: SessionLimits) -> Self {
        Self {
            last: 0,
            sessions: Sessions::new(limits),
            ran: Vec::new(),
        }
    }

    /// The answer to a command is the number of commands before it, and its data. So a command that runs twice has two
    /// answers.
    fn apply(&mut self, proposal: impl Into<Bytes>) -> Option<Bytes> {
        self.try_apply(proposal).unwrap()
    }

    fn try_apply(&mut self, proposal: impl Into<Bytes>) -> Result<Option<Bytes>, SessionError> {
        self.last += 1;
        let entry = entry(self.last, &proposal.into());
        let ran = &mut self.ran;
        self.sessions.apply(&entry, |data| {
            let answer = format!("{}{}", ran.len(), String::from_utf8_lossy(&data));
            ran.push(data);
            answer.into()
        })
    }

    fn open(&mut self) -> Session {
        self.apply(Session::open());
        Session::new(self.last)
    }

    /// Restores the sessions from a snapshot.
    fn restore(&mut self) {
        let bytes = self.sessions.encode();
        let restored = Sessions::decode(self.sessions.limits(), &bytes).unwrap();
        assert_eq!(restored, self.sessions);
        assert_eq!(restored.encode(), bytes);
        self.sessions = restored;
    }
}

fn entry(index: u64, proposal: &Bytes) -> Entry {
    let batch = Batch::of_proposals(index, 1, [proposal]).unwrap();
    batch.entries().next().unwrap()
}

fn run(answer: &'static str) -> Option<Bytes> {
    Some(answer.into())
}

fn numbered(session: u64, serial: u64, settled: u64) -> SessionRequest {
    SessionRequest::new(session, serial, settled, serial.to_string()).unwrap()
}

/// The command did not run. Its answer says why.
const NOT_RUN: Option<Bytes> = None;

#[test]
fn a_session_id_is_the_index_of_its_opening_entry() {
    let mut machine = Machine::new(SessionLimits::default());
    for session in [1, 2] {
        assert_eq!(machine.apply(Session::open()), None);
        assert!(machine.sessions.contains(session));
    }
    assert_eq!(
        (machine.sessions.len(), machine.sessions.is_empty()),
        (2, false)
    );
}

#[test]
fn a_repeated_command_runs_once_and_gets_the_same_answer() {
    let mut machine = Machine::new(SessionLimits::default());
    let mut session = machine.open();
    let request = session.request("x");
    let not_yet = machine.sessions.answer(&request);
    assert_eq!(not_yet, Err(SessionError::NotRun));
    assert_eq!(machine.apply(&request), run("0x"));
    for _ in 0..3 {
        assert_eq!(machine.apply(&request), run("0x"));
        assert_eq!(machine.sessions.answer(&request), Ok("0x".into()));
        machine.restore();
    }
    // The same data is another command.
    assert_eq!(machine.apply(&session.request("x")), run("1x"));
    assert_eq!(machine.ran, ["x", "x"]);
}

#[test]
fn the_same_serial_of_another_session_is_another_command() {
    let mut machine = Machine::new(SessionLimits::default());
    let (mut one, mut other) = (machine.open(), machine.open());
    assert_eq!(machine.apply(&one.request("x")), run("0x"));
    assert_eq!(machine.apply(&other.request("x")), run("1x"));
}

#[test]
fn commands_may_overtake_each_other() {
    let mut machine = Machine::new(SessionLimits::default());
    let mut session = machine.open();
    let (a, b) = (session.request("a"), session.request("b"));
    assert_eq!(machine.apply(&b), run("0b"));
    assert_eq!(machine.apply(&a), run("1a"));
    assert_eq!(machine.apply(&b), run("0b"));
}

#[test]
fn a_settled_command_has_no_answer_and_is_not_run() {
    let mut machine = Machine::new(SessionLimits::default());
    let mut session = machine.open();
    let answered = session.request("a");
    machine.apply(&answered);
    let given_up = session.request("b");
    let (first, second) = (numbered(1, 1, 0), numbered(1, 2, 0));
    let (repeated, late) = (Bytes::from(&answered), Bytes::from(&given_up));
    drop((answered, given_up));
    // The next command settles them.
    assert_eq!(machine.sessions.answer(&first), Ok("0a".into()));
    let next = session.request("c");
    assert_eq!(next.settled(), 2);
    assert_eq!(machine.apply(&next), run("1c"));
    for request in [first, second] {
        let answer = machine.sessions.answer(&request);
        assert_eq!(answer, Err(SessionError::Settled));
    }
    assert_eq!(machine.apply(repeated), NOT_RUN);
    assert_eq!(machine.apply(late), NOT_RUN);
    assert_eq!(machine.ran, ["a", "c"]);
    assert_eq!(machine.apply(&next), run("1c"));
}

#[test]
fn a_request_keeps_its_answer_until_all_clones_are_dropped() {
    let mut machine = Machine::new(SessionLimits::default());
    let mut session = machine.open();
    let held = session.request("a");
    let clone = held.clone();
    machine.apply(&held);
    drop(held);
    let later = [session.request("b"), session.request("c")];
    assert!(later.iter().all(|request| request.settled() == 0));
    for request in &later {
        machine.apply(request);
    }
    assert_eq!(machine.sessions.answer(&clone), Ok("0a".into()));
    drop(clone);
    assert_eq!(session.request("d").settled(), 1);
    drop(later);
    assert_eq!(session.request("e").settled(), 4);
}

#[test]
fn a_late_request_does_not_unsettle_commands() {
    let mut machine = Machine::new(SessionLimits::default());
    machine.open();
    assert_eq!(machine.apply(&numbered(1, 5, 3)), run("05"));
    // An older one comes late.
    assert_eq!(machine.apply(&numbered(1, 4, 0)), run("14"));
    let settled = numbered(1, 3, 0);
    assert_eq!(machine.apply(&settled), NOT_RUN);
    let answer = machine.sessions.answer(&settled);
    assert_eq!(answer, Err(SessionError::Settled));
}

#[test]
fn the_least_recently_used_session_is_evicted() {
    let mut machine = Machine::new(SessionLimits::default().sessions(2));
    let (mut first, mut second) = (machine.open(), machine.open());
    let request = first.request("a");
    machine.apply(&request);
    // A command that is not run is a use as well.
    let unused = second.request("b");
    machine.apply(&unused);
    machine.apply(&request);
    machine.restore();
    assert_eq!(machine.apply(Session::open()), None);
    let exists = [1, 2, 6].map(|session| machine.sessions.contains(session));
    assert_eq!(exists, [true, false, true]);
    assert_eq!(machine.sessions.len(), 2);
    assert_eq!(machine.apply(&unused), NOT_RUN);
    let answer = machine.sessions.answer(&unused);
    assert_eq!(answer, Err(SessionError::Expired));
    assert_eq!(machine.apply(&request), run("0a"));
    let stranger = numbered(99, 1, 0);
    assert_eq!(machine.apply(&stranger), NOT_RUN, "never opened");
    let answer = machine.sessions.answer(&stranger);
    assert_eq!(answer, Err(SessionError::Expired));
    assert_eq!(machine.ran, ["a", "b"]);
}

#[test]
fn a_closed_session_makes_room_and_runs_no_commands() {
    let mut machine = Machine::new(SessionLimits::default().sessions(2));
    let (mut first, mut second) = (machine.open(), machine.open());
    let (request, other) = (first.request("a"), second.request("b"));
    machine.apply(&request);
    let close = first.close();
    assert_eq!(machine.apply(close.clone()), None);
    assert!(!machine.sessions.contains(1));
    machine.restore();
    assert_eq!(machine.apply(close), NOT_RUN, "it is closed already");
    assert_eq!(machine.apply(&request), NOT_RUN);
    let answer = machine.sessions.answer(&request);
    assert_eq!(answer, Err(SessionError::Expired));
    assert_eq!(machine.sessions.len(), 1);
    assert_eq!(machine.apply(Session::open()), None);
    assert!(machine.sessions.contains(2), "it was not evicted");
    assert_eq!(machine.apply(&other), run("1b"));
}

#[test]
fn a_session_at_its_answer_limit_runs_no_more_commands() {
    let mut machine = Machine::new(SessionLimits::default().answers(2));
    let mut session = machine.open();
    let (a, b, c) = (
        session.request("a"),
        session.request("b"),
        session.request("c"),
    );
    machine.apply(&a);
    machine.apply(&b);
    assert_eq!(machine.apply(&c), NOT_RUN);
    let answer = machine.sessions.answer(&c);
    assert_eq!(answer, Err(SessionError::NotRun));
    assert_eq!(machine.apply(&a), run("0a"));
    drop(a);
    // The new command settles the first one, which makes room.
    assert_eq!(machine.apply(&session.request("d")), run("2d"));
    assert_eq!(machine.apply(&c), NOT_RUN);
    drop(b);
    machine.apply(&session.request("e"));
    assert_eq!(machine.ran, ["a", "b", "d", "e"]);
}

#[test]
fn a_session_at_its_answer_bytes_limit_runs_no_more_commands() {
    for (most, second) in [(4, NOT_RUN), (5, run("1defghi"))] {
        let mut machine = Machine::new(SessionLimits::default().answer_bytes(most));
        let mut session = machine.open();
        let requests = ["abc", "defghi", "x"].map(|data| session.request(data));
        assert_eq!(machine.apply(&requests[0]), run("0abc"));
        // The first answer has 4 bytes: at the limit, or one byte below it.
        assert_eq!(machine.apply(&requests[1]), second);
        assert_eq!(machine.apply(&requests[2]), NOT_RUN);
        machine.restore();
        drop(requests);
        let next = machine.apply(&session.request("y"));
        assert!(next.is_some(), "{next:?}");
    }
}

#[test]
fn session_limits_are_at_least_one() {
    let limits = SessionLimits::default().sessions(0).answers(0);
    let mut machine = Machine::new(limits.answer_bytes(0));
    let mut session = machine.open();
    for data in ["a", "b"] {
        assert!(machine.apply(&session.request(data)).is_some());
    }
    let limits = machine.sessions.limits();
    assert_eq!(
        limits,
        SessionLimits::default()
            .sessions(1)
            .answers(1)
            .answer_bytes(1)
    );
    let ones = [
        limits.get_sessions(),
        limits.get_answers(),
        limits.get_answer_bytes(),
    ];
    assert_eq!(ones, [1; 3]);
}

#[test]
fn a_proposal_without_a_valid_session_is_not_run() {
    let mut machine = Machine::new(SessionLimits::default());
    let invalid = |outcome: Result<Option<Bytes>, SessionError>| match outcome {
        Err(SessionError::Invalid(reason)) => reason,
        other => panic!("{other:?}"),
    };
    assert!(invalid(machine.try_apply("x = 1")).contains("first byte 0x78"));
    let no_session = Session::new(0).request("x");
    let after_the_last = Session::resume(1, u64::MAX).request("x");
    for request in [no_session, after_the_last] {
        assert!(invalid(machine.try_apply(&request)).contains("must be greater than"));
    }
    assert!(machine.ran.is_empty());
}

#[test]
fn a_restarted_client_resumes_its_session() {
    let mut machine = Machine::new(SessionLimits::default());
    let mut session = machine.open();
    let lost = Bytes::from(&session.request("a"));
    let mut session = Session::resume(session.id(), 1);
    assert_eq!(machine.apply(&session.request("b")), run("0b"));
    assert_eq!(machine.apply(lost), NOT_RUN);
}

/// Sessions with and without answers.
fn some() -> Sessions {
    let mut machine = Machine::new(SessionLimits::default());
    let mut sessions = [machine.open(), machine.open(), machine.open()];
    for session in &mut sessions[..2] {
        let requests = ["a", "bc", ""].map(|data| session.request(data));
        for request in requests.iter().rev() {
            machine.apply(request);
        }
        drop(requests);
        machine.apply(&session.request("d"));
        machine.apply(&session.request("e"));
    }
    machine.sessions
}

fn damaged<T>(reason: &str) -> Result<T, SessionError> {
    let reason = format!("the stored sessions are damaged: {reason}");
    Err(SessionError::Invalid(reason))
}

#[test]
fn session_bytes_either_fail_to_decode_or_round_trip() {
    let (limits, sessions) = (SessionLimits::default(), some());
    let bytes = sessions.encode().to_vec();
    assert_eq!(Sessions::decode(limits, &bytes).as_ref(), Ok(&sessions));
    for len in 0..bytes.len() {
        let cut = Sessions::decode(limits, &bytes[..len]);
        assert_eq!(cut, damaged("the data is truncated"), "{len}");
    }
    let longer = [&bytes[..], &[0]].concat();
    let after = damaged("there are trailing bytes after the last session");
    assert_eq!(Sessions::decode(limits, &longer), after);
    for at in 0..bytes.len() {
        for value in [0, 1, 0x7f, 0xff] {
            let mut other = bytes.clone();
            other[at] = value;
            if let Ok(decoded) = Sessions::decode(limits, &other) {
                assert_eq!(decoded.encode(), other, "equal sessions have equal bytes");
            }
        }
    }
}

#[test]
fn inconsistent_session_bytes_are_an_error() {
    let limits = SessionLimits::default()
        .sessions(2)
        .answers(2)
        .answer_bytes(4);
    let decode = |numbers: &[u64]| {
        let mut bytes = vec![1];
        for number in [2, 2, 4].iter().chain(numbers) {
            bytes.extend(number.to_le_bytes());
        }
        Sessions::decode(limits, &bytes).map(|sessions| sessions.len())
    };
    let order = damaged("the sessions are not in order");
    let answers = damaged("the answers of a session are not in order");
    let long = damaged("the answers of a session exceed the size limit");
    let cut = damaged("the data is truncated");
    assert_eq!(decode(&[0]), Ok(0));
    assert_eq!(decode(&[2, 1, 5, 0, 0, 2, 6, 0, 0]), Ok(2));
    // Counts.
    let many = damaged("there are more sessions than allowed");
    assert_eq!(decode(&[3]), many);
    assert_eq!(decode(&[u64::MAX]), many);
    let many = damaged("a session has more answers than allowed");
    assert_eq!(decode(&[1, 1, 5, 0, 3]), many);
    assert_eq!(decode(&[1, 1, 5, 0, 1, 1, u64::MAX]), cut);
    assert_eq!(decode(&[2, 1, 5, 0, 0]), cut);
    // A session with id 0, one used before it was opened, a duplicate, and a wrong order.
    assert_eq!(decode(&[1, 0, 5, 0, 0]), order);
    assert_eq!(decode(&[1, 6, 5, 0, 0]), order);
    assert_eq!(decode(&[2, 1, 5, 0, 0, 1, 6, 0, 0]), order);
    assert_eq!(decode(&[2, 1, 5, 0, 0, 2, 5, 0, 0]), order);
    // A settled answer, a duplicate, and too many bytes.
    assert_eq!(decode(&[1, 1, 5, 7, 1, 8, 0]), Ok(1));
    assert_eq!(decode(&[1, 1, 5, 7, 1, 7, 0]), answers);
    assert_eq!(decode(&[1, 1, 5, 7, 2, 8, 0, 8, 0]), answers);
    assert_eq!(decode(&[1, 1, 5, 7, 2, 8, 8, 0, 9, 8, 0]), long);
}

#[test]
fn decoding_with_other_limits_fails_and_names_the_limit() {
    let bytes = some().encode();
    let limits = SessionLimits::default();
    let others = [
        ("sessions", limits.sessions(7), 4_096),
        ("answers", limits.answers(7), 64),
        ("answer_bytes", limits.answer_bytes(7), 16 << 10),
    ];
    for (field, limits, stored) in others {
        let error = Sessions::decode(limits, &bytes).unwrap_err();
        let text = error.to_string();
        assert!(
            text.starts_with(&format!("{field}: 7: ")) && text.contains(&stored.to_string()),
            "{text}"
        );
    }
    let error = Sessions::decode(limits, &[3]).unwrap_err();
    assert_eq!(
        error.to_string(),
        "a newer release wrote the sessions in format version 3: run that release or a later one"
    );
}

#[test]
fn a_command_that_panicked_does_not_count_as_run() {
    let mut machine = Machine::new(SessionLimits::default());
    let request = machine.open().request("x");
    let entry = entry(2, request.proposal());
    let sessions = std::panic::AssertUnwindSafe(&mut machine.sessions);
    let caught =
        std::panic::catch_unwind(|| { sessions }.apply(&entry, |_| panic!("as it should")));
    assert!(caught.is_err());
    machine.restore();
    assert_eq!(machine.apply(&request), run("0x"));
}
