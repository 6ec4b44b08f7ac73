//! How [`RaftMessage`]s wait for a slow peer, and how they are encoded.

use super::message::RaftMessage;
use crate::transport::driver::over::NodeMessage;
use crate::types::message::{Payload, Queueing};

impl<I> Payload for RaftMessage<I> {
    type Key = u8;

    /// Sends election messages first, so that heartbeats never wait behind entries. A replication message is discarded
    /// if the queue is full. The leader detects the loss from the next response, and sends the entries again.
    fn queueing(&self) -> Queueing<u8> {
        match self {
            Self::Election(message) => message.queueing(),
            _ => Queueing::InOrder { bytes: self.size() },
        }
    }

    /// Returns `true`, so a lagging follower causes no warning about a full queue.
    fn is_retransmitted(&self) -> bool {
        true
    }
}

impl<I> NodeMessage for RaftMessage<I> {
    fn is_timeout_now(&self) -> bool {
        matches!(self, Self::Election(message) if message.is_timeout_now())
    }
}

#[cfg(feature = "codec")]
mod bytes {
    use serde::Serialize;
    use serde::de::DeserializeOwned;

    use crate::codec::{CodecError, DEFAULT_MAX_FRAME_LEN, Reader, Wire, Writer};
    use crate::raft::entry::RECORD_HEADER;
    use crate::raft::{LogLimits, RaftMessage};
    use crate::types::id::Id;
    use crate::types::message::Message;

    /// The tag of an election message, and the number of known tags. Serde writes each variant's number as its tag.
    const ELECTION: u32 = 0;
    const TAGS: u32 = 12;

    impl<I: Id + Serialize + DeserializeOwned> Wire for RaftMessage<I> {
        const NAME: &'static str = "log";

        fn disconnected(&self, exited: bool) -> Option<Self> {
            Some(Self::Election(Message::disconnected(exited)))
        }

        fn expects_answer(&self) -> bool {
            matches!(self, Self::Election(message) if message.expects_answer())
        }

        fn cluster_id(&self) -> Option<u32> {
            let header = match self {
                Self::Election(message) => return Wire::cluster_id(message),
                Self::AppendEntries(message) => &message.header,
                Self::AppendEntriesResponse(message) => &message.header,
                Self::InstallSnapshot(message) => &message.header,
                Self::InstallSnapshotResponse(message) => &message.header,
                Self::Report(message) => &message.header,
                Self::Forward(message) => &message.header,
                Self::ReadIndexResponse(message) => &message.header,
                Self::Part(message) => &message.header,
                Self::Receipt(message) => &message.header,
                Self::Mark(message) => &message.header,
                Self::Note(message) => &message.header,
                Self::Unknown => return None,
            };
            // Only a founded cluster has a log.
            Some(header.cluster_id).filter(|id| *id != 0)
        }

        fn encode(&self, to: &mut Writer<'_>) -> Result<(), CodecError> {
            let Self::Election(message) = self else {
                return to.value(self);
            };
            // After the tag, an election message has the same bytes as without a log.
            to.value(&ELECTION)?;
            message.encode(to)
        }

        fn decode(from: &mut Reader<'_>) -> Result<Self, CodecError> {
            match from.peek()? {
                ELECTION => {
                    let _tag: u32 = from.value()?;
                    Message::decode(from).map(Self::Election)
                }
                1..TAGS => from.value(),
                _ => {
                    from.rest();
                    Ok(Self::Unknown)
                }
            }
        }
    }

    /// The longest frame without its entries or snapshot data: the version, the tag, and every number at its maximum.
    const MAX_OVERHEAD: usize = 103;

    impl LogLimits {
        /// Returns the length of the longest frame in bytes, if nodes with these limits send each message whole.
        ///
        /// A [`Raft`](crate::raft::Raft) sends long messages in parts, which fit the default limit of a codec. Messages
        /// stay whole only if either side is a bare [`Replication`](crate::raft::Replication).
        ///
        /// In that case, pass the result to [`max_frame_len`] of the [`Mesh`](crate::transport::Mesh) or the codec. With
        /// the default limits, it is slightly over 1 MiB. All nodes must use the same value, so while their limits
        /// differ, use the largest result.
        ///
        /// [`max_frame_len`]: crate::codec::MessageCodec::max_frame_len
        #[must_use]
        pub fn frame_len(&self) -> usize {
            let entry = self.proposal.saturating_add(RECORD_HEADER);
            let longest = self.message.max(entry).saturating_add(MAX_OVERHEAD);
            // Election messages carry the membership, so they need the default length.
            longest.max(DEFAULT_MAX_FRAME_LEN)
        }
    }
}
