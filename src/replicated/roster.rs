//! [`Roster`]: the addresses of a node's peers. It combines the deployed peer list with what the node has learned since.
//!
//! The election decides who is a member. A roster only says where the members are, and which entries of the list are outdated.
//!
//! Absent here: files, messages and clocks.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::types::id::NodeId;

/// How many removed nodes a roster remembers. An older one counts again if it is still in the deployed list.
const MAX_REMOVED: usize = 64;

pub(super) type PeerList = BTreeMap<NodeId, String>;
pub(super) type Members = BTreeSet<NodeId>;

/// Orders the changes by operators: the term of the leader that accepted one, and a counter. An entry from a list has the default.
pub(super) type Edition = (u64, u64);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    address: String,
    edition: Edition,
    is_removed: bool,
}

/// It is stored and sent with the names of its fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Roster {
    /// The peer list of the last start.
    deployed: PeerList,
    /// The newest change that the node knew when the ids in that list were edited. The list overrules it, and all earlier ones.
    overruled: Edition,
    entries: BTreeMap<NodeId, Entry>,
}

impl Roster {
    /// Takes the list with which the node starts. An unedited list changes nothing, or each restart would revert the changes since.
    pub(super) fn deploy(&mut self, list: PeerList) {
        if list == self.deployed {
            return;
        }
        for (id, address) in &list {
            let entry = self.entries.entry(id.clone()).or_insert_with(|| Entry {
                address: String::new(),
                edition: Edition::default(),
                is_removed: false,
            });
            entry.address.clone_from(address);
        }
        // As in the election, only other ids are a request.
        if !list.keys().eq(self.deployed.keys()) {
            self.overruled = self.newest();
        }
        self.deployed = list;
    }

    /// Records that the leader of `term` has added or, without an address, removed a node. Returns the edition of its entry.
    pub(super) fn record(&mut self, term: u64, id: &NodeId, address: Option<&str>) -> Edition {
        let (newest, known) = (self.newest(), self.entries.get(id));
        let mut entry = Entry {
            address: (address.or(self.address(id))).map_or_default(str::to_owned),
            edition: known.map_or_default(|it| it.edition),
            is_removed: address.is_none(),
        };
        if known != Some(&entry) || entry.edition <= self.overruled {
            entry.edition = (term.max(newest.0), newest.1.saturating_add(1));
        }
        let edition = entry.edition;
        self.entries.insert(id.clone(), entry);
        edition
    }

    /// Takes the newer and the missing entries of another node's roster. Of two entries from lists, the own one stays, because two
    /// hosts can know one peer by different addresses.
    pub(super) fn merge(&mut self, other: Self) {
        for (id, entry) in other.entries {
            if self.edition(&id) < Some(entry.edition) {
                self.entries.insert(id, entry);
            }
        }
    }

    /// Forgets the nodes that are neither members nor listed, except those that were removed last.
    pub(super) fn prune(&mut self, members: &Members) {
        let removed = self.entries.values().filter(|it| it.is_removed);
        let removed = BTreeSet::from_iter(removed.map(|it| it.edition));
        let oldest = removed.iter().rev().take(MAX_REMOVED).min();
        self.entries.retain(|id, it| {
            let is_recent = it.is_removed && Some(&it.edition) >= oldest;
            is_recent || members.contains(id) || self.deployed.contains_key(id)
        });
    }

    fn newest(&self) -> Edition {
        let editions = self.entries.values().map(|it| it.edition);
        editions.fold(self.overruled, Edition::max)
    }

    pub(super) fn edition(&self, id: &NodeId) -> Option<Edition> {
        Some(self.entries.get(id)?.edition)
    }

    pub(super) fn address(&self, id: &NodeId) -> Option<&str> {
        Some(self.entries.get(id)?.address.as_str()).filter(|it| !it.is_empty())
    }

    /// Whether an operator's last change of this node has removed it. An edited list may have added it again since.
    pub(super) fn is_removed(&self, id: &NodeId) -> bool {
        self.entries.get(id).is_some_and(|it| it.is_removed)
    }

    /// The ids of the deployed list, as if the operator had edited it along with each later change.
    pub(super) fn listed(&self, members: &Members) -> Vec<NodeId> {
        let is_listed = |(id, it): &(&NodeId, &Entry)| {
            let is_deployed = self.deployed.contains_key(*id);
            match (it.edition > self.overruled, members.contains(*id)) {
                (true, true) => is_deployed || !it.is_removed,
                (true, false) => is_deployed && !it.is_removed,
                (false, _) => is_deployed,
            }
        };
        let listed = self.entries.iter().filter(is_listed);
        listed.map(|(id, _)| id.clone()).collect()
    }

    /// The known addresses of these nodes.
    pub(super) fn list_of<'a>(&self, ids: impl IntoIterator<Item = &'a NodeId>) -> PeerList {
        let entry = |id: &NodeId| Some((id.clone(), self.address(id)?.to_owned()));
        ids.into_iter().filter_map(entry).collect()
    }

    /// Whether the node has a list, and that names other nodes or addresses than those of `voters`.
    pub(super) fn is_outdated(&self, voters: &[NodeId]) -> bool {
        let is_current = self.deployed.keys().eq(voters) && self.deployed == self.list_of(voters);
        !self.deployed.is_empty() && !is_current
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(name: char) -> NodeId {
        NodeId::new(name.to_string()).unwrap()
    }

    fn members(names: &str) -> Members {
        names.chars().map(id).collect()
    }

    fn list(names: &str, host: &str) -> PeerList {
        let entry = |name| (id(name), format!("{host}-{name}"));
        names.chars().map(entry).collect()
    }

    fn roster(names: &str, host: &str) -> Roster {
        let mut roster = Roster::default();
        roster.deploy(list(names, host));
        roster
    }

    fn listed(roster: &Roster, names: &str) -> String {
        let listed = roster.listed(&members(names));
        listed.iter().map(NodeId::as_str).collect()
    }

    #[test]
    fn changes_outlast_an_unedited_list_and_yield_to_an_edited_one() {
        let (mut leader, mut follower) = (roster("abc", "old"), roster("abc", "old"));
        leader.record(1, &id('d'), Some("new-d"));
        leader.record(1, &id('b'), Some("new-b"));
        leader.record(1, &id('c'), None);
        follower.merge(leader);
        follower.deploy(list("abc", "old"));
        assert_eq!(listed(&follower, "abd"), "abd");
        assert_eq!(listed(&follower, "abcd"), "abcd", "c has not left yet");
        assert_eq!(listed(&follower, "ab"), "ab", "a list has removed d");
        assert_eq!(follower.address(&id('b')), Some("new-b"));
        assert!(follower.is_outdated(&['a', 'b', 'd'].map(id)));

        let before = follower.clone();
        follower.deploy(list("abc", "edited"));
        follower.merge(before);
        assert_eq!(
            listed(&follower, "abd"),
            "abd",
            "only addresses were edited"
        );
        assert_eq!(follower.address(&id('b')), Some("edited-b"));
        follower.deploy(list("ac", "edited"));
        assert_eq!(listed(&follower, "abd"), "ac");
        assert_eq!(follower.address(&id('d')), Some("new-d"));
        assert!(!follower.is_outdated(&['a', 'c'].map(id)));
    }

    #[test]
    fn another_list_only_fills_gaps() {
        let mut own = roster("ab", "inner");
        own.merge(roster("abcd", "outer"));
        own.prune(&members("abc"));
        let known = ['b', 'c', 'd'].map(|name| own.address(&id(name)));
        assert_eq!(known, [Some("inner-b"), Some("outer-c"), None]);
        assert_eq!(listed(&own, "abc"), "ab");
    }

    #[test]
    fn a_repeated_change_keeps_its_edition_and_a_later_leader_wins() {
        let (mut first, mut second) = (roster("ab", "x"), roster("ab", "x"));
        first.record(1, &id('c'), None);
        let edition = first.record(1, &id('c'), Some("one"));
        assert_eq!(first.record(2, &id('c'), Some("one")), edition);
        second.record(2, &id('c'), Some("two"));
        second.merge(first.clone());
        first.merge(second.clone());
        assert_eq!((first.address(&id('c')), &first), (Some("two"), &second));
    }

    #[test]
    fn only_the_last_removals_are_remembered() {
        let mut roster = roster("a", "x");
        let ids = Vec::from_iter((0..100).map(|it| NodeId::new(format!("n{it}")).unwrap()));
        for id in &ids {
            roster.record(1, id, None);
            roster.prune(&members("a"));
        }
        let remembered = ids.iter().filter(|id| roster.is_removed(id));
        assert!(remembered.eq(&ids[100 - MAX_REMOVED..]));
    }
}
