//! [`Report`]: a node's description of itself, as the content of its response.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::server::encode;
use crate::replicated::roster::Roster;
use crate::replicated::{RequestError, address_book};
use crate::types::id::NodeId;
use crate::types::membership::Membership;

/// It is sent in `postcard`, so its fields cannot change.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::replicated) struct Report {
    pub(in crate::replicated) id: NodeId,
    pub(in crate::replicated) version: String,
    pub(in crate::replicated) executable: u64,
    pub(in crate::replicated) max_rules: u32,
    /// The newest rules that the node knows to be active.
    pub(in crate::replicated) rules: u32,
    pub(in crate::replicated) term: u64,
    pub(in crate::replicated) leader: Option<NodeId>,
    /// The node leads, and may run its job.
    pub(in crate::replicated) has_lease: bool,
    pub(in crate::replicated) membership: Membership<NodeId>,
    pub(in crate::replicated) disk: u32,
    /// The highest commit index that the node has heard of.
    pub(in crate::replicated) commit: u64,
    pub(in crate::replicated) applied: u64,
    pub(in crate::replicated) position: Option<String>,
    /// Why the node is not ready.
    pub(in crate::replicated) unready: Option<String>,
    /// They follow the other fields. A node of 0.3.0 has none.
    #[serde(skip)]
    pub(in crate::replicated) details: Option<Details>,
}

/// It is sent in `MessagePack` with the names of its fields, so a later release can add more.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::replicated) struct Details {
    pub(in crate::replicated) roster: Roster,
    /// The roster is on the node's disk.
    pub(in crate::replicated) is_stored: bool,
    /// The other voters with which the node has no connection.
    pub(in crate::replicated) unreachable: Vec<NodeId>,
    /// On the leader, the nodes that a change of the voters waits for.
    pub(in crate::replicated) waiting_for: Vec<NodeId>,
    pub(in crate::replicated) can_lead: bool,
    pub(in crate::replicated) state_bytes: Option<u64>,
    pub(in crate::replicated) log_bytes: Option<u64>,
    pub(in crate::replicated) free_bytes: Option<u64>,
}

impl Report {
    pub(super) fn encode(&self) -> Result<Bytes, RequestError> {
        let details = self.details.as_ref().map_or_default(address_book::encode);
        Ok([&encode(self)?[..], &details].concat().into())
    }

    /// Also returns the bytes after the report.
    pub(super) fn decode(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (mut report, rest) = postcard::take_from_bytes::<Self>(bytes).ok()?;
        let mut after = rest;
        report.details = rmp_serde::from_read(&mut after).ok();
        let rest = report.details.as_ref().map_or(rest, |_| after);
        Some((report, rest))
    }

    pub(super) fn is_leader(&self) -> bool {
        self.leader.as_ref() == Some(&self.id)
    }
}
