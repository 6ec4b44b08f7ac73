//! A member's response to a question of the survey, in both of its forms.
//!
//! A leader with a typed state gets a [note](crate::raft::note), because a [`Report`] has room for only one hash. The note's previous
//! position is the term and the index of the digest, and its commit index is the rules.
//! Its part is empty if there is no digest. Otherwise it has the complete hash, and for a thorough digest also the fingerprint and the fields.

use bytes::{Buf, BufMut};

use crate::raft::history::{Digest, Fields, Verdict};
use crate::raft::message::{AppendEntries, LogHeader, RaftMessage, Report};
use crate::raft::note::Topic;
use crate::types::message::LogPosition;

pub(super) fn note<I>(header: LogHeader, rules: u32, digest: Option<&Digest>) -> RaftMessage<I> {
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
        rules.into(),
        Topic::Answer.entries([part]),
    ))
}

pub(super) fn report<I>(
    header: LogHeader,
    rules: u32,
    digest: Option<&Digest>,
    verdict: Verdict,
) -> RaftMessage<I> {
    // If an equal state can have the hash that the leader has named, that hash tells the leader that only defaults differ.
    let hash = |it: &Digest| Some((it.index, verdict.shared_with(it).or(it.fingerprint)?));
    RaftMessage::Report(Report {
        header,
        rules,
        digest: digest.and_then(hash),
    })
}

pub(super) struct Answer {
    pub(super) header: LogHeader,
    pub(super) rules: u32,
    pub(super) digest: Option<Digest>,
}

impl Answer {
    /// `counts_zero`: the state is not typed, or the leader's own has the hash 0.
    pub(super) fn read<I>(
        message: &RaftMessage<I>,
        counts_zero: impl Fn() -> bool,
    ) -> Option<Self> {
        if let RaftMessage::Report(report) = message {
            // Release 0.2 reports a failed digest as 0, which is also the hash of an empty state.
            let digest = report
                .digest
                .filter(|(_, hash)| *hash != 0 || counts_zero());
            return Some(Self {
                header: report.header,
                rules: report.rules,
                digest: digest.map(|(index, hash)| Digest::exact(index, hash)),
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
            rules: note.commit.try_into().ok()?,
            digest,
        })
    }
}
