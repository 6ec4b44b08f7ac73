//! The messages between nodes with a log.

use bytes::Bytes;

use super::entry::Batch;
use super::store::{Snapshot, SnapshotPart};
use crate::agreement::Note;
use crate::types::id::NodeId;
use crate::types::message::{ClusterTag, LogPosition, Message};

/// A message between two nodes of a replicated log.
///
/// Transports treat these messages as opaque, and may lose, duplicate or reorder them. The replication variants are
/// public only for this crate's tests, and may change in any version.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(bound(deserialize = "I: serde::de::DeserializeOwned"))
)]
#[non_exhaustive]
pub enum RaftMessage<I = NodeId> {
    /// An election message.
    Election(Message<I>),
    #[doc(hidden)]
    AppendEntries(AppendEntries),
    #[doc(hidden)]
    AppendEntriesResponse(AppendEntriesResponse),
    #[doc(hidden)]
    InstallSnapshot(InstallSnapshot),
    #[doc(hidden)]
    InstallSnapshotResponse(InstallSnapshotResponse),
    #[doc(hidden)]
    Report(Report),
    #[doc(hidden)]
    Forward(Forward),
    #[doc(hidden)]
    ReadIndexResponse(ReadIndexResponse),
    // Boxed, because it would make every message larger.
    #[doc(hidden)]
    Part(Box<Part>),
    #[doc(hidden)]
    Receipt(Receipt),
    #[doc(hidden)]
    Mark(Mark),
    #[doc(hidden)]
    Note(Envelope),
    /// A kind of message that this version does not know. A codec returns this variant for a message from a newer
    /// version. A node counts it in [`LogStats::unsupported`](super::LogStats::unsupported), and never sends it.
    #[cfg_attr(feature = "serde", serde(skip))]
    Unknown,
}

/// The first fields of every message about the log.
///
/// Nodes accept such messages only between the leader and its followers of the same term.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct LogHeader {
    /// The name of the sender's cluster.
    pub cluster: ClusterTag,
    /// The id of the sender's cluster.
    pub cluster_id: u32,
    /// The id of the sender's disk.
    pub disk: u32,
    /// The term of the sender.
    pub term: u64,
    /// From a leader: its newest read round. From a follower: the newest read round that it has received (thesis 6.4).
    pub round: u64,
}

impl LogHeader {
    /// Creates a header for a cluster without a name.
    #[must_use]
    pub fn new(term: u64, round: u64) -> Self {
        Self {
            cluster: ClusterTag::default(),
            cluster_id: 0,
            disk: 0,
            term,
            round,
        }
    }
}

/// The leader's `AppendEntries` request (paper 5.3, figure 2).
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct AppendEntries {
    pub header: LogHeader,
    /// The position before the entries. A follower whose log differs there rejects the entries.
    pub previous: LogPosition,
    /// The leader's commit index.
    pub commit: u64,
    /// `None` asks for the follower's position, or only announces the commit index.
    pub entries: Option<Batch>,
}

impl AppendEntries {
    #[must_use]
    pub fn new(
        header: LogHeader,
        previous: LogPosition,
        commit: u64,
        entries: Option<Batch>,
    ) -> Self {
        Self {
            header,
            previous,
            commit,
            entries,
        }
    }
}

/// A follower's response to [`AppendEntries`].
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct AppendEntriesResponse {
    pub header: LogHeader,
    /// Up to this index the follower's log is durable and equals the leader's.
    pub matched: u64,
    /// The follower's commit index.
    pub commit: u64,
    /// Set if the follower has rejected entries.
    pub conflict: Option<Conflict>,
}

impl AppendEntriesResponse {
    #[must_use]
    pub fn new(header: LogHeader, matched: u64, commit: u64, conflict: Option<Conflict>) -> Self {
        Self {
            header,
            matched,
            commit,
            conflict,
        }
    }
}

/// Why a follower has rejected entries.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Conflict {
    /// The index of the `previous` position that the follower does not have.
    pub previous: u64,
    /// The follower's last entry at which the two logs can match. Its index and its term are not above those of the rejected
    /// position.
    pub hint: LogPosition,
}

impl Conflict {
    #[must_use]
    pub fn new(previous: u64, hint: LogPosition) -> Self {
        Self { previous, hint }
    }
}

/// One part of the leader's snapshot, for a follower that needs purged entries (paper 7).
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct InstallSnapshot {
    pub header: LogHeader,
    /// How often the leader went back to an earlier part. The response repeats it.
    pub attempt: u32,
    /// A part without data asks whether everything before its offset has arrived.
    pub part: SnapshotPart,
}

impl InstallSnapshot {
    #[must_use]
    pub fn new(header: LogHeader, part: SnapshotPart) -> Self {
        Self {
            header,
            attempt: 0,
            part,
        }
    }
}

/// A follower's response to [`InstallSnapshot`].
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct InstallSnapshotResponse {
    pub header: LogHeader,
    pub snapshot: Snapshot,
    /// The number of bytes that the follower has.
    pub received: u64,
    /// The attempt of the newest message.
    pub attempt: u32,
    /// The newest message began after `received`, so an earlier message is lost.
    pub is_incomplete: bool,
}

impl InstallSnapshotResponse {
    #[must_use]
    pub fn new(header: LogHeader, snapshot: Snapshot, received: u64) -> Self {
        Self {
            header,
            snapshot,
            received,
            attempt: 0,
            is_incomplete: false,
        }
    }
}

/// No node sends it. It keeps the numbers of the later kinds.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Report {
    pub header: LogHeader,
}

/// The requests that a node passes on to its leader.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Forward {
    pub header: LogHeader,
    /// Entries to append. They belong to sessions, so a duplicate does no harm.
    pub proposals: Vec<Bytes>,
    /// The id of a request for the leader's read index.
    pub read: Option<u64>,
}

impl Forward {
    #[must_use]
    pub fn new(header: LogHeader, proposals: Vec<Bytes>, read: Option<u64>) -> Self {
        Self {
            header,
            proposals,
            read,
        }
    }
}

/// The leader's response to the read in a [`Forward`] (thesis 6.4).
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct ReadIndexResponse {
    pub header: LogHeader,
    pub id: u64,
    /// Everything that was committed before the request is at or below this index.
    pub index: u64,
}

impl ReadIndexResponse {
    #[must_use]
    pub fn new(header: LogHeader, id: u64, index: u64) -> Self {
        Self { header, id, index }
    }
}

/// A piece of a long message.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Part {
    /// The header of the long message.
    pub header: LogHeader,
    /// The receipt repeats it. A part that is sent again gets a new number.
    pub number: u64,
    /// The same for all parts of one message.
    pub id: u64,
    pub whole: Whole,
    /// The length of the data of all parts, and the position of this part's data.
    pub len: u64,
    pub offset: u64,
    pub data: Bytes,
}

impl Part {
    /// Creates a part that has all the data of its message.
    #[must_use]
    pub fn new(header: LogHeader, id: u64, whole: Whole, data: Bytes) -> Self {
        Self {
            header,
            number: 0,
            id,
            whole,
            len: data.len() as u64,
            offset: 0,
            data,
        }
    }
}

/// The kind and the other fields of the message to which a [`Part`] belongs.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum Whole {
    /// An [`AppendEntries`]. The data is the records of its batch.
    Entries {
        previous: LogPosition,
        commit: u64,
        term: u64,
    },
    /// An [`InstallSnapshot`].
    Snapshot {
        attempt: u32,
        snapshot: Snapshot,
        offset: u64,
    },
    /// A [`Forward`]. The data is its proposals, as the records of a batch.
    Proposals { read: Option<u64> },
    /// An [`Envelope`] with this format.
    Note { topic: u64 },
}

/// Says that a [`Part`] or a [`Mark`] has arrived. It promises nothing about the receiver's log or disk.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Receipt {
    pub header: LogHeader,
    pub number: u64,
}

impl Receipt {
    #[must_use]
    pub fn new(header: LogHeader, number: u64) -> Self {
        Self { header, number }
    }
}

/// Asks for a [`Receipt`].
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Mark {
    pub header: LogHeader,
    pub number: u64,
}

impl Mark {
    #[must_use]
    pub fn new(header: LogHeader, number: u64) -> Self {
        Self { header, number }
    }
}

/// Carries a [`Note`]. It is valid in any term.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Envelope {
    pub header: LogHeader,
    pub format: u64,
    pub data: Bytes,
}

impl Envelope {
    /// The format of [`Note::encode`].
    pub(super) const FORMAT: u64 = 0;

    #[must_use]
    pub fn new(header: LogHeader, note: &Note) -> Self {
        let (format, data) = (Self::FORMAT, note.encode());
        Self {
            header,
            format,
            data,
        }
    }
}

impl<I> RaftMessage<I> {
    /// Returns the approximate size in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        let payload = match self {
            Self::AppendEntries(append) => append.entries.as_ref().map_or(0, Batch::size),
            Self::InstallSnapshot(install) => install.part.data.len(),
            Self::Forward(forward) => forward.proposals.iter().map(Bytes::len).sum(),
            Self::Part(part) => part.data.len(),
            Self::Note(note) => note.data.len(),
            _ => 0,
        };
        64 + payload
    }
}

impl<I> From<Message<I>> for RaftMessage<I> {
    fn from(message: Message<I>) -> Self {
        Self::Election(message)
    }
}
