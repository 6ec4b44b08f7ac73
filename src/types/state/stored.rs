//! Reads a stored [`HardState`], in the current format or an earlier one.
//!
//! A store that reads an earlier format immediately rewrites it in the current one, so only this file needs to know
//! about both.

use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::HardState;
use crate::types::id::Id;
use crate::types::membership::{Membership, MembershipVersion};

/// A state that a store has read.
#[derive(Debug)]
pub(crate) struct StoredState<I> {
    pub(crate) state: HardState<I>,
    /// An earlier release wrote the state, so the store must rewrite it.
    pub(crate) is_outdated: bool,
}

/// The state before disks had ids. Vote files and logs already had their present version number then.
#[derive(Deserialize)]
#[serde(bound(deserialize = "I: DeserializeOwned"))]
struct WithoutDisk<I> {
    term: u64,
    voted_for: Option<I>,
    membership_version: MembershipVersion,
    voters: Vec<I>,
    learners: Vec<I>,
    target: Vec<I>,
    /// The number of the first membership with this target. Editions have replaced it.
    _target_number: u64,
}

/// Reads the state of a node of this cluster. `None`: the bytes have no known form.
///
/// No bytes can have both forms. They begin with the same fields, up to the number after the target. There the earlier form ends,
/// and today's continues with at least four bytes. Each form is read only if it ends where the bytes end.
pub(crate) fn read<I: Id + DeserializeOwned>(
    bytes: &[u8],
    cluster: &str,
) -> Option<StoredState<I>> {
    if let Some(state) = whole(bytes) {
        let is_outdated = false;
        return Some(StoredState { state, is_outdated });
    }
    let earlier: WithoutDisk<I> = whole(bytes)?;
    Some(StoredState {
        state: earlier.into_today(cluster),
        is_outdated: true,
    })
}

/// The value that takes all of the bytes.
fn whole<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Some(value),
        _ => None,
    }
}

impl<I: Id> WithoutDisk<I> {
    /// The node belongs to a founded cluster, or waits to join one. Its disk gets an id when the node starts. Then a leader lists the
    /// disks of all voters, as it does after [`force_nodes`](crate::TinyRaft::force_nodes).
    fn into_today(self, cluster: &str) -> HardState<I> {
        let MembershipVersion { term, number } = self.membership_version;
        // A founded cluster has a number above 1. A node that waits to join has 0.
        let number = number.saturating_add(u64::from(number > 0));
        let membership = Membership {
            version: MembershipVersion::new(term, number),
            voters: self.voters,
            learners: self.learners,
            target: self.target,
            // All nodes must get the same id without asking each other.
            cluster_id: crc32fast::hash(cluster.as_bytes()).max(1),
            ..Membership::none()
        };
        HardState::new(self.term, self.voted_for, membership)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};
    use serde::Serialize;

    use super::*;
    use crate::types::state::Request;

    fn bytes(value: &impl Serialize) -> Vec<u8> {
        postcard::to_vec(value).unwrap()
    }

    /// Small numbers and short lists, so that the bytes of one form look like those of the other as often as possible.
    #[test]
    fn no_state_has_both_forms() {
        let mut dice = SmallRng::seed_from_u64(1);
        for _ in 0..10_000 {
            let mut number = || dice.random_range(0..4_u64);
            let version = MembershipVersion::new(number(), number());
            let [voters, learners, target] = [(); 3].map(|()| (0..number()).collect::<Vec<u64>>());
            let (term, voted_for) = (number(), (number() > 1).then(&mut number));

            let earlier = (term, voted_for, version, &voters, &learners, &target);
            let earlier = bytes(&(earlier, number() << (number() * 16)));
            assert!(whole::<HardState<u64>>(&earlier).is_none());
            let read = read::<u64>(&earlier, "orders").unwrap();
            assert!(read.is_outdated && read.state.lacks_disk());
            assert_eq!((read.state.term, read.state.voted_for), (term, voted_for));

            let membership = Membership {
                version,
                voters,
                learners,
                target,
                cluster_id: number() as u32,
                disks: (0..number() as u32).collect(),
                edition: number(),
            };
            let mut today = HardState::new(term, voted_for, membership);
            today.lease_ms = number() as u32;
            if number() > 0 {
                today.update_own(|own| {
                    own.disk = number() as u32;
                    own.listed = (0..number()).collect();
                    own.request = (number() > 1).then(|| Request {
                        nodes: (0..number()).collect(),
                        edition: number(),
                        is_numbered: number() > 1,
                    });
                });
            }
            let today = bytes(&today);
            assert!(whole::<WithoutDisk<u64>>(&today).is_none());
            assert!(!super::read::<u64>(&today, "orders").unwrap().is_outdated);
        }
    }
}
