//! Notes: what the nodes of a typed state tell each other about their releases.
//!
//! A note is an [`AppendEntries`] of term 0, which no leader has, and its parts are the entries. A node without a typed state
//! discards it as stale, in silence.

use super::entry::Batch;
use super::message::{AppendEntries, LogHeader, RaftMessage};
use super::replication::Replication;
use crate::types::id::Id;
use crate::types::message::LogPosition;

/// Travels as the term of the entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Topic {
    /// A question of the survey. Its part says in one byte whether the digest must be thorough, and then names the complete hash that the
    /// verdict is about, if any.
    Question = 1,
    /// Replaces the report for such a question.
    Answer = 2,
    /// Names the sender's release. An empty part says that the sender is stopping.
    Greeting = 3,
    /// Commands that the receiver is asked to decode.
    Samples = 4,
    /// For each of those commands, whether it was decoded.
    Findings = 5,
}

pub(super) fn is_note<I>(message: &RaftMessage<I>) -> bool {
    matches!(message, RaftMessage::AppendEntries(it) if it.header.term == 0)
}

impl Topic {
    /// The entries of a note. `None`: it has no parts.
    pub(super) fn entries(
        self,
        parts: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Option<Batch> {
        Batch::of_proposals(1, self as u64, parts)
    }

    /// A note that belongs to no term. `number` travels as the commit index.
    pub(super) fn note<I: Id>(
        self,
        log: &Replication<I>,
        number: u64,
        parts: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> RaftMessage<I> {
        let header = LogHeader {
            term: 0,
            ..log.header()
        };
        RaftMessage::AppendEntries(AppendEntries::new(
            header,
            LogPosition::default(),
            number,
            self.entries(parts),
        ))
    }

    /// The message and its entries, if it is a note on this topic.
    pub(super) fn find<I>(self, message: &RaftMessage<I>) -> Option<(&AppendEntries, &Batch)> {
        match message {
            RaftMessage::AppendEntries(note) if note.header.term == 0 => Some((
                note,
                note.entries
                    .as_ref()
                    .filter(|it| it.term() == self as u64)?,
            )),
            _ => None,
        }
    }
}
