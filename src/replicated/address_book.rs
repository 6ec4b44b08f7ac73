//! [`AddressBook`]: keeps a node's [`Roster`] in the file `members`, exchanges it with the other members, and gives it to the mesh.
//!
//! The file is the roster in `MessagePack`, followed by its CRC-32 in little-endian order. It exists once the node knows more than its list.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures_util::FutureExt;
use serde::Serialize;

use super::backend::LogNode;
use super::roster::{Members, PeerList, Roster};
use crate::diagnostics::notices::Notices;
use crate::runtime::blocking::{self, Answer};
use crate::runtime::clock::now;
use crate::store::files::{open_patiently, private, sync_directory};
use crate::transport::PeerAddr;
use crate::types::id::NodeId;
use crate::types::state::NodeState;

const FILE: &str = "members";

/// A node sends its roster after each change, and again after this many ticks, because a member may have missed it.
const REPEAT_TICKS: u32 = 4;

pub(super) struct AddressBook {
    pub(super) roster: Roster,
    directory: PathBuf,
    /// The roster that a restart would load.
    stored: Roster,
    saving: Option<Answer<io::Result<Roster>>>,
    sent: Roster,
    ticks: u32,
    notices: Notices,
}

impl AddressBook {
    /// A node without a list has no peers and no address, so its book stays empty.
    pub(super) fn open(directory: &Path, list: PeerList) -> Self {
        let found = (!list.is_empty()).then(|| read(&directory.join(FILE)));
        let mut roster = found.clone().flatten().unwrap_or_default();
        roster.deploy(list);
        Self {
            stored: found.flatten().unwrap_or_else(|| roster.clone()),
            roster,
            directory: directory.to_owned(),
            saving: None,
            sent: Roster::default(),
            ticks: 0,
            notices: Notices::default(),
        }
    }

    pub(super) fn is_stored(&self) -> bool {
        self.stored == self.roster && self.saving.is_none()
    }

    /// The peer list with the operators' later changes.
    pub(super) fn listed(&self, state: &NodeState) -> Vec<NodeId> {
        self.roster.listed(&state.members().cloned().collect())
    }

    /// Poll the node afterwards.
    pub(super) fn tick(&mut self, node: &mut LogNode) {
        let raft = node.get_mut();
        if self.roster.address(raft.node_id()).is_none() {
            return;
        }
        for data in raft.take_rosters().into_values() {
            (self.roster).merge(rmp_serde::from_slice(&data).unwrap_or_default());
        }
        let members = Members::from_iter(raft.state().members().cloned());
        self.roster.prune(&members);
        self.ticks = self.ticks.wrapping_add(1);
        if self.sent != self.roster || self.ticks.is_multiple_of(REPEAT_TICKS) {
            self.send(node, &members);
        }
        self.dial(node, &members);
        self.save();
    }

    fn dial(&self, node: &mut LogNode, members: &Members) {
        let mesh = node.transport_mut();
        let wanted = (self.roster).list_of(self.roster.listed(members).iter().chain(members));
        let wanted = (wanted.into_iter()).map(|(id, it)| (id, PeerAddr::from(&*it)));
        // A removed node keeps its connection, because it may not know of its removal yet.
        let is_connected = |(id, _): &(&NodeId, _)| mesh.connected().any(|it| it == *id);
        let connected = mesh.peers().filter(is_connected);
        let connected = connected.map(|(id, address)| (id.clone(), address.clone()));
        let mut peers = BTreeMap::from_iter(connected.chain(wanted));
        peers.remove(&mesh.hello().node_id);
        if !mesh.peers().eq(&peers) {
            mesh.set_peers(peers);
            mesh.admit_operators_of_peers();
        }
    }

    fn send(&mut self, node: &mut LogNode, members: &Members) {
        self.sent.clone_from(&self.roster);
        if members.contains(node.get_ref().node_id()) {
            let (connected, data) = (
                node.transport().connected(),
                Bytes::from(encode(&self.sent)),
            );
            for id in Vec::from_iter(connected.filter(|id| members.contains(*id)).cloned()) {
                node.get_mut().send_roster(&id, data.clone());
            }
        }
    }

    fn save(&mut self) {
        self.notices.expire(now());
        if let Some(saving) = &mut self.saving {
            let Some(saved) = saving.now_or_never() else {
                return;
            };
            self.saving = None;
            match saved.unwrap_or_else(|it| Err(io::Error::other(it))) {
                Ok(roster) => self.stored = roster,
                Err(error) => self.warn(&error),
            }
        }
        if self.stored != self.roster {
            let (directory, roster) = (self.directory.clone(), self.roster.clone());
            let save = move || write(&directory, &roster).map(|()| roster);
            let started = blocking::run("state-members", save);
            self.saving = started.inspect_err(|error| self.warn(error)).ok();
        }
    }

    fn warn(&mut self, error: &io::Error) {
        let topic = "this node cannot store the addresses of the members, and tries again";
        let detail = format_args!("{:?}: {error}", self.directory.join(FILE));
        self.notices.warn_of(topic, &detail, now());
    }
}

pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    // Writing these types to memory cannot fail.
    rmp_serde::to_vec_named(value).unwrap_or_default()
}

/// The members send their rosters again, so a node starts without an unreadable one.
#[expect(clippy::disallowed_methods, reason = "runs before the node starts")]
fn read(file: &Path) -> Option<Roster> {
    let roster = fs::read(file).and_then(|bytes| {
        let (data, _) = (bytes.split_last_chunk())
            .filter(|(data, sum)| crc32fast::hash(data).to_le_bytes() == **sum)
            .ok_or_else(|| io::Error::other("its checksum is wrong"))?;
        rmp_serde::from_slice(data).map_err(io::Error::other)
    });
    if let Some(error) = (roster.as_ref().err()).filter(|it| it.kind() != ErrorKind::NotFound) {
        tracing::warn!(
            "this node knows only the addresses in its peer list until it reaches a member, because it cannot read {file:?}: {error}"
        );
    }
    roster.ok()
}

#[expect(clippy::disallowed_methods, reason = "runs on a thread of its own")]
fn write(directory: &Path, roster: &Roster) -> io::Result<()> {
    let (part, mut bytes) = (directory.join("members.new"), encode(roster));
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    let mut file = open_patiently(&part, |it| private().truncate(true).open(it))?;
    file.write_all(&bytes)?;
    file.sync_all()?;
    fs::rename(&part, directory.join(FILE))?;
    sync_directory(directory)
}
