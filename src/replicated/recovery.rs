//! The setting `recover_from`: its form, and the decision whether it applies.
//!
//! The setting can stay on every node forever, so a position must be valid only once. Its check digits cover the disk and the version of
//! the membership. A recovery stores a higher version, and versions never decrease. So the write that stores the new voters also uses up
//! the position, and the stored state needs no field that an earlier release could not read. A node that does not apply a valid setting
//! uses up its position by advancing its log, as soon as it has a leader.
//!
//! Absent here: the clock, the log lines, and the change of the voters.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::raft::Origin;
use crate::replica::config::parse::entries;
use crate::types::id::NodeId;
use crate::types::message::LogPosition;
use crate::types::state::HardState;

/// The end of one node's log, as an operator copies it: `TERM.INDEX-CHECK`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Position {
    last: LogPosition,
    check: u32,
}

impl Position {
    /// Returns `None` if the node has nothing from which a cluster could be recovered.
    pub(super) fn of(me: &NodeId, state: &HardState, last: LogPosition) -> Option<Self> {
        let membership = state.membership();
        let (cluster, disk, version) = (membership.cluster_id, state.disk(), membership.version);
        let covered = format!(
            "{me} {cluster} {disk} {version} {} {}",
            last.term, last.index
        );
        let check = crc32fast::hash(covered.as_bytes());
        (membership.is_founded() && last.index > 0).then_some(Self { last, check })
    }

    fn parse(text: &str) -> Option<Self> {
        let (term, rest) = text.split_once('.')?;
        let (index, check) = rest.split_once('-').filter(|(_, check)| check.len() == 8)?;
        Some(Self {
            last: LogPosition::new(term.parse().ok()?, index.parse().ok()?),
            check: u32::from_str_radix(check, 16).ok()?,
        })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}.{}-{:08x}",
            self.last.term, self.last.index, self.check
        )
    }
}

#[derive(Debug)]
pub(super) struct Recovery {
    /// The survivor with the most recent log. Only this node acts.
    pub(super) node: NodeId,
    position: Position,
    /// Includes `node`.
    pub(super) survivors: BTreeSet<NodeId>,
}

/// The facts that decide whether a node recovers.
pub(super) struct Situation<'a> {
    pub(super) me: &'a NodeId,
    pub(super) listed: &'a [NodeId],
    pub(super) state: &'a HardState,
    pub(super) last: LogPosition,
    pub(super) leader: Option<&'a NodeId>,
    /// The node has been without a leader for so long that every running peer has answered.
    pub(super) has_listened: bool,
    pub(super) origins: BTreeMap<&'a NodeId, &'a Origin>,
}

/// The texts are reasons for the log.
#[derive(Debug)]
pub(super) enum Verdict {
    TooEarly,
    /// The setting is meant for another node, or is left over from an earlier recovery.
    Needless(String),
    /// The setting is wrong. It stays without effect until the next start, or a later partition would trigger it.
    Refused(String),
    /// The position is valid, but the majority is not lost.
    Refuted(String),
    Waiting(String),
    Applies,
}

impl Recovery {
    /// Reads a list of `ID=POSITION`, in which a survivor may lack its position. Returns `None` if the list is empty.
    pub(super) fn parse(text: &str) -> Result<Option<Self>, String> {
        let fix = "copy ID=TERM.INDEX-CHECK from each survivor's last log line with \"the log position of this node is\", and separate \
                   the survivors with commas";
        let (mut survivors, mut positions) = (BTreeSet::new(), BTreeMap::new());
        for entry in entries(text) {
            let malformed = || format!("{entry:?} is not a survivor with its position: {fix}");
            let (id, position) = entry
                .split_once('=')
                .map_or((&*entry, None), |(id, it)| (id, Some(it)));
            // The log shows an id as it is.
            let id = NodeId::new(id)
                .ok()
                .filter(|_| !id.contains(char::is_control));
            let id = id.ok_or_else(malformed)?;
            if let Some(position) = position {
                let position = Position::parse(position).ok_or_else(malformed)?;
                if positions
                    .insert(id.clone(), position)
                    .is_some_and(|other| other != position)
                {
                    return Err(format!(
                        "{id:?} has two positions: keep the one that it has logged last"
                    ));
                }
            }
            survivors.insert(id);
        }
        // All nodes choose the same one among equals, in whatever order the survivors are listed.
        match positions.into_iter().rev().max_by_key(|(_, it)| it.last) {
            Some((node, position)) => Ok(Some(Self {
                node,
                position,
                survivors,
            })),
            None if survivors.is_empty() => Ok(None),
            None => Err(format!(
                "{text:?} has no position that follows an id: {fix}"
            )),
        }
    }

    /// Whether the setting names this node at its present position.
    pub(super) fn is_valid(&self, me: &NodeId, own: Option<Position>) -> bool {
        self.node == *me && own == Some(self.position)
    }

    pub(super) fn judge(&self, now: &Situation<'_>) -> Verdict {
        let Self { node, position, .. } = self;
        let own = Position::of(now.me, now.state, now.last);
        let is_valid = self.is_valid(now.me, own);
        if let Some(leader) = now.leader {
            let reason =
                format!("{leader:?} leads, so the majority is not lost: remove the setting");
            return if is_valid {
                Verdict::Refuted(reason)
            } else {
                Verdict::Needless(reason)
            };
        }
        if !now.has_listened {
            return Verdict::TooEarly;
        }
        if let Some(id) = self.survivors.iter().find(|id| !now.listed.contains(id)) {
            return Verdict::Refused(format!(
                "the survivor {id:?} is not in the peer list {:?}: correct one of the two",
                now.listed
            ));
        }
        match own {
            _ if is_valid => self.judge_peers(now),
            _ if node != now.me => Verdict::Needless(format!("{node:?} has the highest position, so only that node acts on it")),
            Some(own) => Verdict::Refused(format!(
                "the position {position} is used up, outdated, mistyped or from another disk: if the majority is lost, use {node}={own}"
            )),
            None => Verdict::Refused(
                "this node's log is empty, so it is not the survivor: mount the survivor's disk, or name another survivor".to_owned(),
            ),
        }
    }

    fn judge_peers(&self, now: &Situation<'_>) -> Verdict {
        let membership = now.state.membership();
        let has_disk = |id: &&NodeId| match now.origins.get(*id) {
            _ if *id == now.me => membership.has_vote(id, now.state.disk()),
            origin => origin.is_some_and(|it| {
                it.cluster_id == membership.cluster_id && membership.has_vote(id, it.disk)
            }),
        };
        let intact: Vec<_> = membership.voters.iter().filter(has_disk).collect();
        if intact.len() >= membership.quorum() {
            return Verdict::Refuted(format!(
                "{intact:?} are running with their disks, so the majority is not lost: remove the setting"
            ));
        }
        // A survivor that is left out may have newer entries, or a setting of its own that would create a second cluster.
        if let Some(id) = intact.iter().find(|id| !self.survivors.contains(**id)) {
            return Verdict::Refused(format!(
                "{id:?} has survived too: add its position to the setting"
            ));
        }
        // Nodes with empty disks could outvote the real survivors, and a silent one would leave the new voters without a majority.
        let mut others = self.survivors.iter().filter(|id| *id != now.me);
        if let Some(id) = others.find(|id| !intact.contains(id)) {
            return Verdict::Waiting(format!(
                "{id:?} has not answered as a voter with its disk: start that node, or remove it from the setting"
            ));
        }
        // Silent voters may only be cut off, and the setting may be a leftover. A voter is lost if it answers from another disk.
        let is_silent = |id: &&NodeId| {
            let disk = now.origins.get(*id).map_or(0, |it| it.disk);
            !intact.contains(id) && (disk == 0 || disk == membership.disk_of(id))
        };
        let silent: Vec<_> = membership.voters.iter().filter(is_silent).collect();
        // Only a list without any of them declares them lost. One that omits a few can be an ordinary removal.
        if silent.len() >= membership.quorum() && silent.iter().any(|id| now.listed.contains(id)) {
            return Verdict::Waiting(format!(
                "{silent:?} do not answer, and may have a leader of their own: if their disks are lost, start them with empty ones, or \
                 remove all of them from this node's peer list"
            ));
        }
        Verdict::Applies
    }
}
