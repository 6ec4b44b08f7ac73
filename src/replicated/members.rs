//! The leader's part of adding or removing a node: it checks an operator's [`Change`], requests it, and says how far it has come.
//!
//! The election takes the steps. The operator repeats its request until the change is done, so it also reaches a new leader.

use serde::{Deserialize, Serialize};

use super::RequestError;
use super::roster::{Edition, Roster};
use crate::raft::{DiskLog, Raft};
use crate::runtime::clock::now;
use crate::types::id::{NodeId, quoted};
use crate::types::membership::Membership;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Change {
    pub(super) id: NodeId,
    /// `None` removes the node.
    pub(super) address: Option<String>,
    /// The edition of the membership with which a leader has accepted this change. A later one may have undone it on purpose.
    pub(super) accepted: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Progress {
    /// The value for [`Change::accepted`].
    pub(super) accepted: u64,
    /// That of the node's entry in the roster.
    pub(super) edition: Edition,
    /// Why the change is not confirmed yet.
    pub(super) pending: Option<String>,
    /// A node catches up, or the leader's job drains, so the operator's time limit does not apply.
    pub(super) is_advancing: bool,
}

/// The error is `Unavailable` if another attempt may succeed, and otherwise `Invalid`.
pub(super) fn advance(
    raft: &mut Raft<DiskLog>,
    roster: &mut Roster,
    change: &Change,
) -> Result<Progress, RequestError> {
    let (me, state, id) = (raft.node_id(), raft.state(), &change.id);
    let membership = state.hard_state().membership();
    if state.leader() != Some(me) || !membership.is_founded() || raft.is_refusing() {
        return Err(RequestError::Unavailable(format!("{me} does not lead")));
    }
    if roster.address(me).is_none() {
        return Err(RequestError::Invalid(format!(
            "{me} has no peer list, so no other node can reach it: restart it with a list of only {me}=HOST:PORT and a peers' secret"
        )));
    }
    // A leader that has removed itself may have left before it passed on its roster.
    let is_known = change.accepted.is_some() || roster.is_removed(id);
    if change.address.is_none() && !is_known && !state.members().any(|it| it == id) {
        return Err(RequestError::Invalid(format!(
            "{:?} is not a member: choose one of {}",
            id.as_str(),
            quoted(state.target())
        )));
    }
    if change.accepted.is_none() {
        check_releases(raft)?;
    }
    if state.target().contains(id) != change.address.is_some() {
        request(raft, change)?;
    }
    let state = raft.state();
    let (membership, waiting_for) = (state.hard_state().membership(), state.waiting_for());
    let is_reached = match change.address {
        Some(_) => membership.is_voter(id),
        None => !state.members().any(|it| it == id),
    };
    let are_running = waiting_for.iter().all(|id| state.followers().contains(id));
    let is_catching_up = !waiting_for.is_empty() && are_running && raft.stuck_followers() == 0;
    let pending = match waiting_for {
        _ if is_reached && raft.log().is_membership_safe() => None,
        [] => Some("the voters have not confirmed it".to_owned()),
        ids => Some(format!("the leader is waiting for {}", quoted(ids))),
    };
    Ok(Progress {
        accepted: change
            .accepted
            .map_or(membership.edition, |it| it.max(membership.edition)),
        edition: roster.record(state.term(), id, change.address.as_deref()),
        pending,
        is_advancing: is_catching_up || state.is_draining(),
    })
}

/// A member of 0.3.0 would not keep the new addresses. A member that is down may be the one to replace, so it does not count.
fn check_releases(raft: &Raft<DiskLog>) -> Result<(), RequestError> {
    let mut followers = raft.state().followers().iter();
    match followers.find(|id| !raft.is_upgraded(id)) {
        Some(id) => Err(RequestError::Unavailable(format!(
            "{id} is stopping, or runs streamraft 0.3: update all nodes first"
        ))),
        None => Ok(()),
    }
}

fn request(raft: &mut Raft<DiskLog>, change: &Change) -> Result<(), RequestError> {
    let (me, state, id) = (raft.node_id(), raft.state(), &change.id);
    let membership = state.hard_state().membership();
    let unavailable = |reason| Err(RequestError::Unavailable(format!("{me} {reason}")));
    if change.accepted.is_some_and(|it| it < membership.edition) {
        return Err(RequestError::Invalid(format!(
            "another change has overtaken this one, and the requested voters are {}",
            quoted(state.target())
        )));
    }
    if state.is_draining() || state.transferring_to().is_some() {
        return unavailable("is handing over");
    }
    let mut nodes = Vec::from_iter(state.target().iter().filter(|it| *it != id).cloned());
    let is_running = |id: &NodeId| id == me || state.followers().contains(id);
    if change.address.is_some() {
        nodes.push(id.clone());
    } else if let Some(reason) = refuse_removal(membership, id, is_running) {
        return Err(RequestError::Invalid(reason));
    } else if id == me && raft.log().election().choose_successor(now()).is_none() {
        return unavailable("has no successor: no other voter is fit and allowed to lead");
    }
    let verb = change.address.as_ref().map_or("remove", |_| "add");
    (raft.set_nodes(nodes)).map_err(|error| RequestError::Invalid(error.to_string()))?;
    tracing::info!("an operator has asked this leader to {verb} {id:?}");
    Ok(())
}

/// Removing a node that is down, or that has no vote, takes nothing from the quorum.
fn refuse_removal(
    membership: &Membership<NodeId>,
    id: &NodeId,
    is_running: impl Fn(&NodeId) -> bool,
) -> Option<String> {
    let rest = Vec::from_iter(membership.target.iter().filter(|it| *it != id));
    let down = Vec::from_iter(rest.iter().copied().filter(|it| !is_running(it)));
    let problem = match () {
        () if rest.is_empty() => return Some(format!("{id} is the only member")),
        () if !membership.is_voter(id) || !is_running(id) => return None,
        () if down.len() * 2 >= rest.len() => "no majority of the remaining nodes would be running",
        // The election keeps a running voter until all new nodes have joined.
        () if down.iter().any(|it| !membership.is_voter(it)) => "a new node has not joined yet",
        () => return None,
    };
    Some(format!(
        "{id} cannot be removed, because {problem}: first start or remove {}",
        quoted(down)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_running_voter_is_removed_only_if_a_running_majority_remains() {
        let id = |name: char| NodeId::new(name.to_string()).unwrap();
        for (voters, target, running, removed, refusal) in [
            ("abc", "abc", "abc", 'c', None),
            ("abc", "abc", "ab", 'c', None),
            ("abc", "abc", "ab", 'b', Some("no majority")),
            ("abcd", "abcd", "abd", 'd', None),
            ("abcde", "abcde", "abc", 'a', Some("no majority")),
            ("ab", "ab", "ab", 'a', None),
            ("a", "a", "a", 'a', Some("only member")),
            ("abc", "abcd", "abc", 'c', Some("has not joined")),
            ("abc", "abcde", "ab", 'd', None),
            // The removal of c is under way.
            ("abc", "ab", "ac", 'a', Some("no majority")),
        ] {
            let mut membership = Membership::initial(voters.chars().map(id));
            membership.target = target.chars().map(id).collect();
            let found = refuse_removal(&membership, &id(removed), |it| {
                running.contains(it.as_str())
            });
            let is_right = match (&found, refusal) {
                (Some(found), Some(part)) => found.contains(part),
                (found, refusal) => found.is_none() && refusal.is_none(),
            };
            assert!(is_right, "{voters} {target} {running} {removed}: {found:?}");
        }
    }
}
