//! [`Note`]: what nodes tell each other about their states and releases.
//!
//! A note is a `MessagePack` map with the names of its fields, inside the bytes of a message. So whatever codec the transport has, a
//! later release can add a field with `#[serde(default)]`, which this one ignores, or a kind, which this one counts as unsupported.

use std::ops::Not;
use std::{error, fmt};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Digest, Release, Verdict};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Note {
    Question(Question),
    Answer(Answer),
    Greeting {
        release: Release,
        wants_reply: bool,
        /// The sender has checked its replay, and no comparison doubts its state.
        #[serde(default, skip_serializing_if = "Not::not")]
        is_trusted: bool,
    },
    /// The sender is stopping.
    Farewell {},
    /// Asks the receiver to decode the commands in these proposals.
    Samples {
        proposals: Vec<Bytes>,
    },
    Findings {
        findings: Vec<Finding>,
    },
    /// The addresses that the sender knows. Only a `Replicated` reads them.
    Roster {
        data: Bytes,
    },
}

impl Note {
    pub fn encode(&self) -> Bytes {
        // Writing these types to memory cannot fail.
        rmp_serde::to_vec_named(self).unwrap_or_default().into()
    }

    /// `None` for a kind that this release does not know.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        rmp_serde::from_slice(bytes).ok()
    }

    /// Whether it can be long, and must not delay a heartbeat.
    pub fn is_bulk(&self) -> bool {
        matches!(self, Self::Samples { .. } | Self::Findings { .. })
    }
}

/// The digest that the leader wants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subject {
    /// The entry after which the states are compared, or 0.
    pub index: u64,
    /// The complete hashes have differed in the previous comparison, so this one also compares the fields.
    pub is_thorough: bool,
}

/// The leader sends it to each member in each round, and again whenever its comparison has moved on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    pub term: u64,
    pub round: u64,
    pub subject: Subject,
    /// On the digest that the receiver has reported for that subject.
    pub verdict: Verdict,
    /// The leader has no digest, or reaches no confirmed member. So waiting for a confirmation would be in vain.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_unconfirmable: bool,
}

/// A member sends it for each question, and again when it has finished the digest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// Those of the question.
    pub term: u64,
    pub round: u64,
    /// The newest rules that the member knows and allows.
    pub rules: u32,
    /// The member is not ready until a majority has shared its state.
    pub is_unconfirmed: bool,
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_outvoted: bool,
    /// Its latest digest, of whichever entry.
    pub digest: Option<Digest>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CommandId {
    pub session: u64,
    pub serial: u64,
}

/// Whether a member has decoded one command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    pub command: CommandId,
    /// The CRC-32 of the proposal, because a client may reuse the number of a refused command.
    pub checksum: u32,
    pub error: Option<Undecodable>,
}

impl Finding {
    pub(super) fn size(&self) -> usize {
        80 + self.error.as_ref().map_or(0, |it| it.cause.len())
    }
}

/// A release cannot decode a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Undecodable {
    /// In the words of its `Deserialize`.
    pub cause: String,
}

impl fmt::Display for Undecodable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = self.cause.replace(char::is_control, "_");
        write!(f, "cannot decode the command: {cause}")
    }
}

impl error::Error for Undecodable {}

/// Packs items into as few messages as `max_bytes` allows.
pub(crate) fn batches<T>(items: Vec<T>, max_bytes: usize, size: fn(&T) -> usize) -> Vec<Vec<T>> {
    let (mut batches, mut bytes) = (Vec::<Vec<T>>::new(), 0);
    for item in items {
        let len = size(&item);
        match batches.last_mut() {
            Some(batch) if bytes + len <= max_bytes => batch.push(item),
            _ => {
                bytes = 0;
                batches.push(vec![item]);
            }
        }
        bytes += len;
    }
    batches
}
