//! A member's response to a question of the survey, in both of its forms.
//!
//! A leader with a typed state gets a [note](crate::raft::note), because a [`Report`] has room for only one hash. The note's previous
//! position is the term and the index of the digest, and its commit index is the rules and [`IS_UNCONFIRMED`].
//! Its part is empty if there is no digest. Otherwise it has the complete hash, and for a thorough digest also the fingerprint and the fields.

use bytes::{Buf, BufMut};

use crate::raft::history::{Digest, Fields};
use crate::raft::message::{AppendEntries, LogHeader, RaftMessage, Report};
use crate::raft::note::Topic;
use crate::types::message::LogPosition;

const IS_UNCONFIRMED: u64 = 1 << 32;

pub(super) fn note<I>(
    header: LogHeader,
    rules: u32,
    digest: Option<&Digest>,
    is_unconfirmed: bool,
) -> RaftMessage<I> {
    let mut part = Vec::new();
    if let Some(digest) = digest {
        part.put_u64_le(digest.complete);
        if let Some(fingerprint) = digest.fingerprint {
            part.put_u64_le(fingerprint);
            digest.fields.encode(&mut part);
        }
    }
    RaftMessage::AppendEntries(AppendEntries::new(
        LogHeader { term: 0, ..header },
        LogPosition::new(header.term, digest.map_or(0, |it| it.index)),
        u64::from(rules) | if is_unconfirmed { IS_UNCONFIRMED } else { 0 },
        Topic::Answer.entries([part]),
    ))
}

pub(super) fn report<I>(header: LogHeader, rules: u32, digest: Option<&Digest>) -> RaftMessage<I> {
    RaftMessage::Report(Report {
        header,
        rules,
        digest: digest.map(|it| (it.index, it.complete)),
    })
}

pub(super) struct Answer {
    pub(super) header: LogHeader,
    pub(super) rules: u32,
    pub(super) is_unconfirmed: bool,
    pub(super) digest: Option<Digest>,
}

impl Answer {
    pub(super) fn read<I>(message: &RaftMessage<I>) -> Option<Self> {
        if let RaftMessage::Report(report) = message {
            return Some(Self {
                header: report.header,
                rules: report.rules,
                is_unconfirmed: false,
                digest: report
                    .digest
                    .map(|(index, hash)| Digest::exact(index, hash)),
            });
        }
        let (note, entries) = Topic::Answer.find(message)?;
        let (LogPosition { term, index }, mut part) =
            (note.previous, entries.entries().next()?.data);
        let digest = part.try_get_u64_le().ok().and_then(|complete| {
            Some(Digest {
                index,
                complete,
                fingerprint: part.try_get_u64_le().ok(),
                fields: Fields::decode(&part)?,
                executable: 0,
            })
        });
        Some(Self {
            header: LogHeader {
                term,
                ..note.header
            },
            rules: note.commit as u32,
            is_unconfirmed: note.commit & IS_UNCONFIRMED != 0,
            digest,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_keeps_its_format_and_a_truncated_one_has_no_thorough_digest() {
        let part = [&7_u64.to_le_bytes()[..], &8_u64.to_le_bytes(), &[1; 21]].concat();
        let message = |part: &[u8]| {
            let (header, previous) = (LogHeader::new(0, 4), LogPosition::new(3, 9));
            let entries = crate::raft::Batch::of_proposals(1, 2, [part]);
            RaftMessage::<u8>::AppendEntries(AppendEntries::new(
                header,
                previous,
                1 << 32 | 2,
                entries,
            ))
        };
        let answer = Answer::read(&message(&part)).unwrap();
        let digest = answer.digest.unwrap();
        assert_eq!((answer.header, answer.rules), (LogHeader::new(3, 4), 2));
        assert_eq!(
            (digest.index, digest.complete, digest.fingerprint),
            (9, 7, Some(8))
        );
        assert_eq!(
            note(answer.header, 2, Some(&digest), answer.is_unconfirmed),
            message(&part)
        );
        for len in (0..part.len()).filter(|len| *len != 16) {
            let digest = Answer::read(&message(&part[..len])).unwrap().digest;
            assert!(digest.is_none_or(|it| !it.is_thorough()), "{len}");
        }
    }
}
