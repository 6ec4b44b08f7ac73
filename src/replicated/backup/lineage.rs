//! Decides whether two backups hold the data of the same *founding*: a cluster that began empty, with all that were restored from it.
//!
//! The id of a founding is the [id](crate::Membership::cluster_id) of its first cluster, so every release has drawn one, and a recovery
//! keeps it. A restored cluster has a new id. The restore therefore records the founding's id in the [`Label`] of the sessions, which is
//! the only part of a snapshot that reaches later members.
//!
//! A backup in format 1 has no id, but its term tells: a cluster's first term comes from wall-clock time, and each election adds one.

use bytes::{Buf, BufMut, Bytes};

use super::BackupInfo;
use crate::raft::relay::Roots;

/// Terms that are closer than this belong to one cluster. Wall-clock time covers this distance in 8 s.
const NEAR: u64 = 4_096;

/// The label of a backup in format 1 begins with an index, and no entry has this one.
const LABEL_PREFIX: [u8; 8] = u64::MAX.to_le_bytes();

/// After more restores than this, a label forgets the first ones. It must fit the limit of earlier releases.
const MAX_ANCESTORS: usize = 48;

/// The origin of a snapshot. Numbers are little-endian, and 0.3 reads and writes only the first two rows.
///
/// | bytes | meaning |
/// |---|---|
/// | 8 | [`LABEL_PREFIX`] |
/// | 4, 8 | the founding, and the term of the last restored backup, or zeros |
/// | 1 | in a backup, 1 if it is confirmed, and 2 if it is stale. Otherwise 0. |
/// | 4, 8, 8 each | the ancestors |
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Label {
    founding: u32,
    restored_term: u64,
    pub(super) is_stale: Option<bool>,
    /// The backups from which this cluster and its predecessors were restored: the id of its cluster or 0, its term, and its index.
    ancestors: Vec<(u32, u64, u64)>,
}

impl Label {
    pub(super) fn decode(label: Option<&[u8]>) -> Self {
        let parse = |label: &[u8]| {
            let mut rest = label.strip_prefix(&LABEL_PREFIX)?;
            let (founding, restored_term) =
                (rest.try_get_u32_le().ok()?, rest.try_get_u64_le().ok()?);
            let is_stale = rest
                .try_get_u8()
                .ok()
                .filter(|it| *it > 0)
                .map(|it| it == 2);
            let ancestor = |mut it: &[u8]| (it.get_u32_le(), it.get_u64_le(), it.get_u64_le());
            let mut ancestors =
                Vec::from_iter(rest.as_chunks::<20>().0.iter().map(|it| ancestor(it)));
            if ancestors.is_empty() && restored_term > 0 {
                // A restore by 0.3 has recorded only the term.
                ancestors.push((0, restored_term, u64::MAX));
            }
            Some(Self {
                founding,
                restored_term,
                is_stale,
                ancestors,
            })
        };
        label.and_then(parse).unwrap_or_default()
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut label = LABEL_PREFIX.to_vec();
        label.put_u32_le(self.founding);
        label.put_u64_le(self.restored_term);
        label.put_u8(self.is_stale.map_or(0, |it| 1 + u8::from(it)));
        for (cluster_id, term, index) in self.ancestors.iter().rev().take(MAX_ANCESTORS).rev() {
            label.put_u32_le(*cluster_id);
            label.put_u64_le(*term);
            label.put_u64_le(*index);
        }
        label.into()
    }
}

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
    pub(super) fn of(roots: Roots, label: &Label) -> Self {
        Self {
            founding: match label.founding {
                0 => roots.cluster_id,
                inherited => inherited,
            },
            cluster_id: roots.cluster_id,
            first_term: roots.first_term,
            purged_term: roots.purged_term,
            restored_term: label.restored_term,
        }
    }
}

impl BackupInfo {
    /// The label of a cluster that is restored from this backup, and so is a part of its founding.
    pub(super) fn label_after_restore(&self) -> Label {
        let own = (self.lineage.cluster_id, self.term, self.index);
        Label {
            founding: self.lineage.founding,
            restored_term: self.term,
            is_stale: None,
            ancestors: [&self.label.ancestors[..], &[own]].concat(),
        }
    }

    /// Whether this backup is of a restored cluster, and `other` has entries that were not restored. The length of a log cannot tell,
    /// because the restored cluster fills the same indexes with other entries.
    pub(super) fn has_branched_before(&self, other: &Self) -> bool {
        let (ancestors, theirs) = (&self.label.ancestors, other.lineage.cluster_id);
        let includes = |&(id, term, index): &(u32, u64, u64)| {
            (id == theirs || id == 0 || theirs == 0) && other.term <= term && other.index <= index
        };
        !ancestors.is_empty()
            && theirs != self.lineage.cluster_id
            && !ancestors.iter().any(includes)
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
