//! The steps from one set of voters to another. Each step changes one voter, so that every quorum before it overlaps
//! with every quorum after it (logless 4, thesis 4.1). Otherwise two leaders could be elected at the same time.

use super::Membership;
use crate::types::id::Id;

/// The next step to the target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step<I> {
    /// Nothing: the target is reached.
    Done,
    /// Install this membership.
    Install { voters: Vec<I>, learners: Vec<I> },
    /// The leader itself must leave. It hands over to a voter that stays, which removes it.
    HandOver,
    /// Wait until these nodes answer.
    Wait(Vec<I>),
}

impl<I: Id> Membership<I> {
    /// The next step for the leader `me`. It knows which other nodes are `live`, which have `confirmed` that they have this
    /// membership, and which voters have `lost` their disk.
    pub(crate) fn next_step(
        &self,
        me: &I,
        live: impl Fn(&I) -> bool,
        confirmed: impl Fn(&I) -> bool,
        lost: impl Fn(&I) -> bool,
    ) -> Step<I> {
        // A voter that has lost its disk could vote twice in one term. It is demoted to a learner, and later promoted
        // again like any new node.
        if let Some(lost) = self.voters.iter().find(|id| *id != me && lost(id)) {
            let voters: Vec<I> = self
                .voters
                .iter()
                .filter(|id| *id != lost)
                .cloned()
                .collect();
            let learners = self
                .target
                .iter()
                .filter(|id| !voters.contains(id))
                .cloned()
                .collect();
            return Step::Install { voters, learners };
        }
        let is_live = |id: &I| id == me || live(id);
        let in_target = |id: &I| self.target.binary_search(id).is_ok();
        let leavers = || self.voters.iter().filter(|id| !in_target(id) && *id != me);

        // A node whose disk hangs still answers heartbeats, but it never confirms a membership.
        let can_confirm = |id: &I| id == me || live(id) && confirmed(id);

        // Remove unreachable voters first, because they only make a quorum harder to reach.
        if let Some(dead) = leavers().find(|id| !is_live(id)) {
            return self.without(dead, can_confirm);
        }
        let learners: Vec<I> = self
            .target
            .iter()
            .filter(|id| !self.is_voter(id))
            .cloned()
            .collect();
        if learners != self.learners {
            return Step::Install {
                voters: self.voters.clone(),
                learners,
            };
        }
        if let Some(joiner) = learners.iter().find(|id| is_live(id) && confirmed(id)) {
            return self.with(joiner);
        }
        if !learners.is_empty() {
            return Step::Wait(learners);
        }
        let unable = leavers().find(|id| !can_confirm(id));
        if let Some(leaver) = unable.or_else(|| leavers().next()) {
            return self.without(leaver, can_confirm);
        }
        if !in_target(me) {
            let successors = || self.target.iter();
            return if successors().any(is_live) {
                Step::HandOver
            } else {
                Step::Wait(successors().cloned().collect())
            };
        }
        Step::Done
    }

    /// Removes this voter once a quorum of the others can confirm the next membership.
    fn without(&self, leaver: &I, can_confirm: impl Fn(&I) -> bool) -> Step<I> {
        let voters: Vec<I> = self
            .voters
            .iter()
            .filter(|id| *id != leaver)
            .cloned()
            .collect();
        let missing: Vec<I> = voters
            .iter()
            .filter(|id| !can_confirm(id))
            .cloned()
            .collect();
        let quorum = voters.len() / 2 + 1;
        if voters.len() - missing.len() < quorum {
            return Step::Wait(missing);
        }
        Step::Install {
            voters,
            learners: self.learners.clone(),
        }
    }

    fn with(&self, joiner: &I) -> Step<I> {
        let mut voters = self.voters.clone();
        voters.push(joiner.clone());
        voters.sort();
        let learners = self
            .learners
            .iter()
            .filter(|id| *id != joiner)
            .cloned()
            .collect();
        Step::Install { voters, learners }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goes from `voters` to `target` under leader 1, while some nodes are dead. Returns the voters after each step.
    fn walk(voters: &[u8], target: &[u8], dead: &[u8]) -> (Vec<Vec<u8>>, Step<u8>) {
        let mut membership = Membership::initial(voters.to_vec());
        membership.target = target.to_vec();
        let mut steps = Vec::new();
        loop {
            let alive = |id: &u8| !dead.contains(id);
            match membership.next_step(&1, alive, alive, |_| false) {
                Step::Install { voters, learners } => {
                    if voters != membership.voters {
                        steps.push(voters.clone());
                    }
                    membership = Membership {
                        voters,
                        learners,
                        ..membership
                    };
                }
                end => return (steps, end),
            }
            assert!(steps.len() < 20, "it goes in circles: {steps:?}");
        }
    }

    /// Voters, target, dead, the voters of every step, the end.
    type Case = (
        &'static [u8],
        &'static [u8],
        &'static [u8],
        &'static [&'static [u8]],
        Step<u8>,
    );

    /// Node 2 answers heartbeats, but its disk hangs.
    #[test]
    fn a_voter_is_removed_only_if_the_others_keep_a_working_quorum() {
        let next = |voters: &[u8], target: &[u8]| {
            let mut membership = Membership::initial(voters.to_vec());
            membership.target = target.to_vec();
            membership.next_step(&1, |_| true, |id| *id != 2, |_| false)
        };
        let voters = |voters: &[u8]| Step::Install {
            voters: voters.to_vec(),
            learners: vec![],
        };
        assert_eq!(next(&[1, 2, 3], &[1, 2]), Step::Wait(vec![2]));
        assert_eq!(next(&[1, 2, 3, 4], &[1, 2, 4]), voters(&[1, 2, 4]));
        assert_eq!(next(&[1, 2, 3], &[1]), voters(&[1, 3]), "node 2 first");

        // The leader hears nobody any more. Node 2 may still be there, and node 3 is dead.
        let mut membership = Membership::initial(vec![1, 2, 3]);
        membership.target = vec![3];
        let step = membership.next_step(&1, |_| false, |id| *id == 2, |_| false);
        assert_eq!(step, Step::Wait(vec![3]));
    }

    #[test]
    fn a_membership_change_moves_one_voter_at_a_time() {
        let cases: &[Case] = &[
            (&[1, 2, 3], &[1, 2, 3], &[], &[], Step::Done),
            (&[1, 2, 3], &[1, 2, 3, 4], &[], &[&[1, 2, 3, 4]], Step::Done),
            (&[1, 2, 3], &[1, 2], &[], &[&[1, 2]], Step::Done),
            (
                &[1, 2, 3],
                &[1, 4],
                &[],
                &[&[1, 2, 3, 4], &[1, 3, 4], &[1, 4]],
                Step::Done,
            ),
            // The dead leave first.
            (
                &[1, 2, 3],
                &[1, 2, 4],
                &[3],
                &[&[1, 2], &[1, 2, 4]],
                Step::Done,
            ),
            // Node 3 stays until the new node answers.
            (&[1, 2, 3], &[1, 2, 4], &[4], &[], Step::Wait(vec![4])),
            // So does the leader, unless the election finds it a successor.
            (&[1, 2, 3], &[2, 3, 4], &[4], &[], Step::Wait(vec![4])),
            // Node 4 stays until the others have a quorum without it.
            (
                &[1, 2, 3, 4],
                &[1, 2],
                &[2],
                &[&[1, 2, 4]],
                Step::Wait(vec![2]),
            ),
            // The leader itself leaves last, by handing over.
            (&[1, 2, 3], &[2, 3], &[], &[], Step::HandOver),
            (
                &[1, 2, 3],
                &[4],
                &[],
                &[&[1, 2, 3, 4], &[1, 3, 4], &[1, 4]],
                Step::HandOver,
            ),
        ];
        for (voters, target, dead, steps, end) in cases {
            let found = walk(voters, target, dead);
            assert_eq!(
                found,
                (
                    steps.iter().map(|step| step.to_vec()).collect(),
                    end.clone()
                )
            );
        }
    }
}
