//! The forms of protocol 1. `tests/released/mixed` runs them against the release itself.

use std::time::Instant;

use super::*;
use crate::agreement::Field;
use crate::config::Config;
use crate::raft::{LogLimits, LogStore, MemoryLog};
use crate::types::membership::MembershipVersion;
use crate::types::message::Message;

fn log() -> Replication<u64> {
    let config = Config::with_id(1, [1, 2, 3]).unwrap().seed(1).first_term(1);
    let limits = LogLimits::default();
    Replication::new(config, limits, MemoryLog::new().recovered(), Instant::now()).unwrap()
}

fn sent(legacy: &mut Legacy<u64>, note: &Note) -> RaftMessage<u64> {
    let mut message = legacy.wrap(&log(), &2, note);
    legacy.outgoing(&log(), &2, &mut message);
    message
}

fn received(legacy: &mut Legacy<u64>, mut message: RaftMessage<u64>) -> Option<Note> {
    legacy.incoming(&log(), &2, &mut message);
    match message {
        RaftMessage::Note(envelope) => Note::decode(&envelope.data),
        _ => None,
    }
}

fn form(topic: u64, index: u64, commit: u64, part: Option<&[u8]>) -> RaftMessage<u64> {
    let (term, round) = if topic <= ANSWER { (3, 4) } else { (0, 0) };
    let header = LogHeader {
        term: 0,
        round,
        ..log().header()
    };
    let entries = Batch::of_proposals(1, topic, part);
    let previous = LogPosition::new(term, index);
    RaftMessage::AppendEntries(AppendEntries::new(header, previous, commit, entries))
}

fn question(is_thorough: bool, verdict: Verdict) -> Note {
    let subject = Subject {
        index: 9,
        is_thorough,
    };
    Note::Question(Question {
        term: 3,
        round: 4,
        subject,
        verdict,
        is_unconfirmable: false,
    })
}

fn answer(digest: Option<Digest>) -> Note {
    Note::Answer(Answer {
        term: 3,
        round: 4,
        rules: 2,
        is_unconfirmed: true,
        is_outvoted: false,
        digest,
    })
}

const RELEASE: &[u8] = b"\x01\0\0\0\0\0\0\0\x02\0\0\0\x03\0\0\0\x02\x01";

fn greeting() -> Note {
    let release = Release {
        executable: 1,
        platform: 2,
        rules: 3,
    };
    Note::Greeting {
        release,
        wants_reply: true,
        is_trusted: true,
    }
}

#[test]
fn each_note_has_the_form_of_protocol_1_and_is_read_back() {
    let (hash, binds, judged) = (0x207, true, b"\x01\x07\x02\0\0\0\0\0\0");
    let field = Field {
        path: 1,
        parent: 0,
        name: 2,
        hash: 3,
        is_default: Some(true),
    };
    let thorough = Digest {
        fingerprint: Some(8),
        fields: Fields::from_iter([field]),
        ..Digest::exact(9, 7)
    };
    let hashes = [7_u64, 8, 1].map(u64::to_le_bytes).concat();
    let hashes = [&hashes[..], b"\x02\0\0\0\x03\0\0\0\0\0\0\0\x02"].concat();
    let findings = vec![Finding {
        command: CommandId {
            session: 1,
            serial: 2,
        },
        checksum: 3,
        error: Some(Undecodable {
            cause: "no".to_owned(),
        }),
    }];
    let finding = b"\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0cannot decode the command: no";
    let proposals = vec![Bytes::from("order")];
    let notes: [(Note, u64, u64, u64, &[u8]); 11] = [
        (question(false, Verdict::Never), QUESTION, 9, 0, &[0]),
        (question(false, Verdict::Pending), QUESTION, 9, 1, &[0]),
        (
            question(true, Verdict::Shared { hash }),
            QUESTION,
            9,
            0x206,
            judged,
        ),
        (
            question(true, Verdict::Outvoted { hash, binds }),
            QUESTION,
            9,
            !0x201,
            judged,
        ),
        (
            question(true, Verdict::Split { hash, binds: false }),
            QUESTION,
            9,
            !0x204,
            judged,
        ),
        (answer(None), ANSWER, 0, 1 << 32 | 2, &[]),
        (answer(Some(thorough)), ANSWER, 9, 1 << 32 | 2, &hashes),
        (greeting(), GREETING, 0, 1, RELEASE),
        (Note::Farewell {}, GREETING, 0, 0, &[]),
        (Note::Samples { proposals }, SAMPLES, 0, 0, b"order"),
        (Note::Findings { findings }, FINDINGS, 0, 0, finding),
    ];
    for (note, topic, index, commit, part) in notes {
        let message = form(topic, index, commit, Some(part));
        assert_eq!(sent(&mut Legacy::new(), &note), message, "{note:?}");
        assert_eq!(received(&mut Legacy::new(), message), Some(note));
    }
}

#[test]
fn a_verdict_against_a_member_never_names_its_hash_or_zero() {
    for hash in [0, 1 << 63, u64::MAX >> 1, u64::MAX] {
        let verdict = Verdict::Outvoted { hash, binds: true };
        assert!(verdict_number(verdict) > FLAGS);
        assert_eq!(read_verdict(verdict_number(verdict), Some(hash)), verdict);
    }
}

#[test]
fn a_verdict_that_names_no_digest_is_about_the_last_answer() {
    let (mut legacy, asked) = (Legacy::new(), || form(QUESTION, 9, 0x206, None));
    assert_eq!(
        received(&mut legacy, asked()),
        Some(question(false, Verdict::Pending))
    );
    sent(&mut legacy, &answer(Some(Digest::exact(9, 0x207))));
    let shared = question(false, Verdict::Shared { hash: 0x207 });
    assert_eq!(received(&mut legacy, asked()), Some(shared));
}

#[test]
fn a_peer_gets_the_forms_of_the_protocol_that_it_has_shown_last() {
    let election = |kind, profile| {
        let message = Message::new(3, MembershipVersion::default(), kind);
        RaftMessage::Election(Message { profile, ..message })
    };
    let heartbeat = || MessageKind::Heartbeat {
        round: 1,
        succession: None,
        lease_ms: 0,
    };
    let upgrades = [
        election(heartbeat(), Some(Profile::CURRENT)),
        form(GREETING, 0, 1, Some(RELEASE)),
        RaftMessage::Note(Envelope::new(log().header(), &greeting())),
    ];
    let rollbacks = [
        election(heartbeat(), None),
        form(GREETING, 0, 1, Some(&RELEASE[..16])),
        form(GREETING, 0, 0, Some(&[])),
        RaftMessage::Note(Envelope::new(log().header(), &Note::Farewell {})),
        RaftMessage::Election(Message::disconnected(false)),
    ];
    let mut legacy = Legacy::new();
    for (upgrade, rollback) in upgrades
        .iter()
        .flat_map(|a| rollbacks.iter().map(move |b| (a, b)))
    {
        for (message, is_upgraded) in [(upgrade, true), (rollback, false)] {
            received(&mut legacy, message.clone());
            let mut mark = RaftMessage::Mark(Mark::new(log().header(), 5));
            legacy.outgoing(&log(), &2, &mut mark);
            let is_note = matches!(sent(&mut legacy, &greeting()), RaftMessage::Note(_));
            let is_mark = matches!(mark, RaftMessage::Mark(_));
            assert_eq!([is_note, is_mark], [is_upgraded; 2], "{message:?}");
        }
    }
}
