//! The standing of each node, while disks are replaced, releases change after a stop or a crash, any members take part in a comparison, and its verdicts arrive
//! at any time, repeatedly or never. A node has the acknowledged state, or that of a changed `apply`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use stateright::{Model, Property};
use streamraft::agreement::{Digest, History, Standing, Tally, Verdict};

use crate::run::{Search, check, is_large};

const RIGHT: u64 = 1;
const WRONG: u64 = 2;

fn digest(hash: u64) -> Arc<Digest> {
    Arc::new(Digest::exact(9, hash))
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Node {
    hash: u64,
    history: History,
    /// The verdicts that were sent to it, in a fixed order.
    verdicts: Vec<Verdict>,
}

impl Node {
    /// As in a member, a verdict counts only for the digest that it names.
    fn judge(&mut self, verdict: Verdict) {
        if verdict.hash() == Some(self.hash) {
            self.history.judge(&digest(self.hash), verdict, false);
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct World {
    nodes: Vec<Node>,
    changes: u8,
}

impl World {
    /// The verdicts for the members in `present`, which has a bit for each.
    fn compare(&self, present: u8) -> Vec<(usize, Verdict)> {
        let ids = Vec::from_iter(0..self.nodes.len());
        let answered = ids.iter().filter(|id| present & 1 << **id != 0);
        let digests = BTreeMap::from_iter(answered.map(|id| (*id, digest(self.nodes[*id].hash))));
        let own = digests.values().next().expect("the leader takes part");
        let is_confirmed = |id: &usize| self.nodes[*id].history.standing.is_confirmed();
        let confirmed = digests.keys().copied().filter(is_confirmed).collect();
        let tally = Tally::of(own, &digests, &confirmed, &BTreeSet::from_iter(&ids), &ids);
        Vec::from_iter(digests.keys().map(|id| (*id, tally.verdict_for(id, true))))
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Compare(u8),
    Deliver(usize, Verdict),
    NewDisk(usize, u64),
    /// Possible only if the replay reaches the node's checkpoint.
    Restart(usize, u64),
    /// A restart after a crash, so no checkpoint covers the last commands. The hash also identifies the executable.
    Crash(usize, u64),
}

#[derive(Debug, PartialEq)]
enum Fault {
    /// A node with the acknowledged state is outvoted, although it has never had another one.
    RightStateOutvoted,
    WrongStateConfirmed,
    /// A comparison of all members leaves one with the acknowledged state untrusted.
    NeverReady,
}

struct Bounds {
    name: &'static str,
    nodes: usize,
    /// How many nodes can have the changed `apply` at a time.
    max_wrong: usize,
    changes: u8,
}

impl Model for Bounds {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        let history = History {
            checkpoint: Some(digest(RIGHT)),
            standing: Standing::Trusted,
            executable: 0,
        };
        let node = Node {
            hash: RIGHT,
            history,
            verdicts: Vec::new(),
        };
        vec![World {
            nodes: vec![node; self.nodes],
            changes: 0,
        }]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        steps.extend((1..1 << self.nodes).map(Step::Compare));
        for (id, node) in world.nodes.iter().enumerate() {
            steps.extend(node.verdicts.iter().map(|it| Step::Deliver(id, *it)));
            for hash in [RIGHT, WRONG]
                .into_iter()
                .filter(|_| world.changes < self.changes)
            {
                steps.push(Step::NewDisk(id, hash));
                steps.push(Step::Crash(id, hash));
                let is_sealed = node.history.standing != Standing::Unchecked;
                if is_sealed && (node.history.checkpoint.iter()).all(|it| it.complete == hash) {
                    steps.push(Step::Restart(id, hash));
                }
            }
        }
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        let mut next = world.clone();
        match step {
            Step::Compare(present) => {
                for (id, verdict) in world.compare(present) {
                    let verdicts = &mut next.nodes[id].verdicts;
                    verdicts.extend(verdict.hash().map(|_| verdict));
                    verdicts.sort_by_cached_key(|it| format!("{it:?}"));
                    verdicts.dedup();
                }
            }
            Step::Deliver(id, verdict) => next.nodes[id].judge(verdict),
            Step::NewDisk(id, hash) | Step::Restart(id, hash) | Step::Crash(id, hash) => {
                let node = &mut next.nodes[id];
                if matches!(step, Step::Crash(..)) {
                    if node.history.standing != Standing::Unchecked {
                        node.history.executable = node.hash;
                    }
                    node.history.standing = node.history.standing.stored();
                    node.history.replay_unchecked(hash);
                }
                (node.hash, next.changes) = (hash, world.changes + 1);
                if matches!(step, Step::NewDisk(..)) {
                    node.history = History::default();
                    node.history.join();
                }
            }
        }
        Some(next)
    }

    fn within_boundary(&self, world: &World) -> bool {
        world.nodes.iter().filter(|it| it.hash == WRONG).count() <= self.max_wrong
    }

    fn properties(&self) -> Vec<Property<Self>> {
        <Self as Search>::properties()
    }
}

impl Search for Bounds {
    type Model = Self;
    type State = World;
    type Fault = Fault;

    fn model(self) -> (&'static str, Self) {
        (self.name, self)
    }

    fn judge(_: &Self, world: &World) -> Option<Fault> {
        let outvotes_right = |it: &Verdict| matches!(it, Verdict::Outvoted { hash: RIGHT, .. });
        let is_confirmed = |it: &Node| it.hash == WRONG && it.history.standing.is_confirmed();
        let stays_untrusted = |(id, verdict): (usize, Verdict)| {
            let mut node = world.nodes[id].clone();
            node.judge(verdict);
            node.hash == RIGHT && node.history.standing != Standing::Trusted
        };
        let is_healthy = world.nodes.iter().all(|it| it.hash == RIGHT);
        if world
            .nodes
            .iter()
            .flat_map(|it| &it.verdicts)
            .any(outvotes_right)
        {
            Some(Fault::RightStateOutvoted)
        } else if world.nodes.iter().any(is_confirmed) {
            Some(Fault::WrongStateConfirmed)
        } else {
            let is_stuck = is_healthy && world.compare(u8::MAX).into_iter().any(stays_untrusted);
            is_stuck.then_some(Fault::NeverReady)
        }
    }
}

#[test]
fn a_minority_with_a_changed_apply_is_never_confirmed_and_outvotes_nobody() {
    let changes = if is_large() { 4 } else { 3 };
    check(Bounds {
        name: "standing-three",
        nodes: 3,
        max_wrong: 1,
        changes,
    });
    check(Bounds {
        name: "standing-four",
        nodes: 4,
        max_wrong: 2,
        changes: 2,
    });
}

#[test]
fn a_majority_with_a_changed_apply_is_never_confirmed_and_outvotes_nobody() {
    check(Bounds {
        name: "standing-new-majority",
        nodes: 3,
        max_wrong: 2,
        changes: if is_large() { 4 } else { 3 },
    });
}
