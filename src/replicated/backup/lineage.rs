//! Decides whether two backups hold the data of the same *founding*: a cluster that began empty, with all that were restored from it.
//!
//! The id of a founding is the [id](crate::Membership::cluster_id) of its first cluster, so every release has drawn one, and a recovery
//! keeps it. A restored cluster has a new id. The restore therefore records the founding's id as the label of the sessions, which is the
//! only part of a snapshot that reaches later members.
//!
//! A backup in format 1 has no id, but its term tells: a cluster's first term comes from wall-clock time, and each election adds one.

use bytes::Buf;

use super::BackupInfo;
use crate::raft::Sessions;
use crate::raft::relay::Roots;

/// Terms that are closer than this belong to one cluster. Wall-clock time covers this distance in 8 s.
const NEAR: u64 = 4_096;

/// The label of a backup in format 1 begins with an index, and no entry has this one.
const LABEL_PREFIX: [u8; 8] = u64::MAX.to_le_bytes();

/// Where the data of a backup comes from. A field is 0 if it is unknown, or does not apply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Lineage {
    pub(super) founding: u32,
    pub(super) cluster_id: u32,
    /// The term of the first entry that the node's log still knew.
    pub(super) first_term: u64,
    /// The term of the entry before that one.
    pub(super) purged_term: u64,
    /// The term of the backup from which the cluster was restored.
    pub(super) restored_term: u64,
}

impl Lineage {
    pub(super) fn of(roots: Roots, sessions: &Sessions) -> Self {
        let parse = |label: &[u8]| {
            let mut rest = label.strip_prefix(&LABEL_PREFIX)?;
            Some((rest.try_get_u32_le().ok()?, rest.try_get_u64_le().ok()?))
        };
        let (founding, restored_term) = sessions.label().and_then(parse).unwrap_or_default();
        Self {
            founding: match founding {
                0 => roots.cluster_id,
                inherited => inherited,
            },
            cluster_id: roots.cluster_id,
            first_term: roots.first_term,
            purged_term: roots.purged_term,
            restored_term,
        }
    }
}

impl BackupInfo {
    /// Makes the cluster that is restored from this backup a part of its founding.
    pub(super) fn bequeath(&self, sessions: &mut Sessions) {
        let (founding, term) = (self.lineage.founding.to_le_bytes(), self.term.to_le_bytes());
        sessions.set_label([&LABEL_PREFIX[..], &founding, &term].concat().into());
    }

    /// Whether `other` is of this backup's founding.
    pub(super) fn shares_founding(&self, other: &Self) -> bool {
        let own = self.lineage;
        if other.lineage.founding != 0 {
            return other.lineage.founding == own.founding;
        }
        let is_near = |term: u64| term > 0 && term.abs_diff(other.term) < NEAR;
        own.first_term > 0 && (own.first_term..=self.term).contains(&other.term)
            || other.term <= own.purged_term && is_near(own.purged_term)
            || is_near(own.restored_term)
    }
}
